//! Findings about what callers would experience at the instances that take over ([`crate::failover::signals`]).
//!
//! Callers may be unable to connect (rule `path`), or their requests may fail (rule `errors`). A
//! *path* leads from the callers' datacenter to the instances of a service in another datacenter.

use std::collections::{BTreeMap, BTreeSet};

use answers::{
    forecast::{CallerReport, FailedPath, ServiceReport},
    readiness::Readiness,
};
use api::{
    catalog::{Text, fold},
    rpc::mesh::Traffic,
};
use topology::Datacenter;

use super::{Finding, ReadinessFacts, ReadinessRule};
use crate::failover::{
    signals::evidence::{Evidence, ReceiverErrors},
    usage::requests::traffic_to,
};

/// With at least this many open requests, a report without any response is unlikely to be a coincidence.
const WAITING_MIN: u64 = 30;

/// A service whose mean latency is below this is assumed not to serve mainly long polls.
const QUICK_LATENCY_MS: f64 = 1000.0;

pub(super) fn findings(facts: &ReadinessFacts<'_>, service: &ServiceReport) -> BTreeSet<Finding> {
    let is_user = |caller: &&CallerReport| {
        caller.answers.uses(facts.dc.as_str()) || caller.answers.has_left(facts.dc)
    };
    let mut findings = BTreeSet::new();
    for CallerReport { datacenter: callers, answers, .. } in service.all_lookups().filter(is_user) {
        for FailedPath { datacenter, error, .. } in &answers.failed_paths {
            if datacenter != facts.dc {
                let text = format!(
                    "callers in {callers} cannot reach its instances in {datacenter}: {error}"
                );
                findings.insert(Finding::new(
                    Readiness::No,
                    ReadinessRule::Path,
                    &service.service,
                    &text,
                ));
            }
        }

        let replaced = evidence(facts, callers, &service.service, facts.dc);
        let receivers = answers
            .then
            .iter()
            .chain(answers.drained.iter().flat_map(|drained| &drained.instances));
        for receiver in receivers.filter(|group| group.datacenter != *facts.dc) {
            let evidence = evidence(facts, callers, &receiver.service, &receiver.datacenter);
            if let Some(errors) = evidence.errors_beyond(&replaced) {
                findings.insert(errors_finding(&service.service, &receiver.datacenter, errors));
            }
            let target = (&receiver.service, &receiver.datacenter);
            findings.extend(unanswered_requests(facts, callers, &service.service, target));
        }
    }
    findings
}

/// Returns a finding if requests pile up at a receiver and none completes, which shows no errors if
/// the callers have no timeout. The requests may be long polls, so the finding only refuses a drain
/// if the service itself reports them and answers quickly in the examined datacenter.
fn unanswered_requests(
    facts: &ReadinessFacts<'_>,
    callers: &Datacenter,
    service: &Text,
    (receiver, dc): (&Text, &Datacenter),
) -> Option<Finding> {
    let totals = |dc: &Datacenter| Some(&facts.usage.get(dc)?.as_ref().ok()?.traffic);
    let inbound =
        |dc: &Datacenter, service: &Text| Some(totals(dc)?.inbound.get(&fold(service))?.1);

    let is_piling_up = |traffic: &Traffic| {
        traffic.open_connections >= WAITING_MIN
            && traffic.per_minute > 0
            && traffic.counts.is_empty()
    };
    let own = inbound(dc, receiver).filter(is_piling_up);
    let sent =
        || totals(callers)?.outbound.get(dc)?.get(&fold(receiver)).copied().filter(is_piling_up);
    let waiting = own.or_else(sent)?.open_connections;

    let usual_latency = inbound(facts.dc, service).and_then(|traffic| traffic.counts.latency_ms());
    let is_confirmed =
        own.is_some() && usual_latency.is_some_and(|latency| latency < QUICK_LATENCY_MS);
    let rule = if is_confirmed { ReadinessRule::Unconfirmed } else { ReadinessRule::Errors };
    let text = format!(
        "its instances in {dc} would take over, and have {waiting} open requests but answer none"
    );
    Some(Finding::new(Readiness::Unknown, rule, service, &text))
}

fn errors_finding(service: &str, dc: &Datacenter, errors: ReceiverErrors) -> Finding {
    let percent = |rate: f64| (rate * 100.0).round();
    let (answer, rule, text) = match errors {
        ReceiverErrors::Confirmed(rate) => (
            Readiness::No,
            ReadinessRule::Errors,
            format!("fail {} % of their requests", percent(rate)),
        ),
        ReceiverErrors::LastKnown(rate) => (
            Readiness::Unknown,
            ReadinessRule::Unconfirmed,
            format!("no report shows that they have recovered from {} % errors", percent(rate)),
        ),
        ReceiverErrors::Claimed(rate) => (
            Readiness::Unknown,
            ReadinessRule::Errors,
            format!(
                "a report that is not confirmed says that {} % of their requests fail",
                percent(rate)
            ),
        ),
    };

    Finding::new(
        answer,
        rule,
        service,
        &format!("its instances in {dc} would take over, and {text}"),
    )
}

/// Returns the error reports about `service` in `dc` that count for the callers in the datacenter
/// `callers`. They come from the usage reports of these two datacenters; a missing report adds
/// nothing.
fn evidence(
    facts: &ReadinessFacts<'_>,
    callers: &Datacenter,
    service: &Text,
    dc: &Datacenter,
) -> Evidence {
    let key = (fold(service), dc.clone());
    let reported_in = |place: &Datacenter| {
        let targets = &facts.usage.get(place)?.as_ref().ok()?.errors;
        targets.iter().find(|target| target.key == key)
    };
    Evidence::of_all(BTreeSet::from([callers, dc]).into_iter().filter_map(reported_in))
}

/// Returns texts for the report's list of what is not checked, about the services whose requests proxies report: the
/// failures that these proxies cannot see, and the receivers about which nothing is reported.
pub(super) fn unreported_errors(facts: &ReadinessFacts<'_>) -> Vec<String> {
    let mut gaps: BTreeMap<&str, BTreeSet<Text>> = BTreeMap::new();
    for totals in facts.usage.values().flatten().map(|usage| &usage.traffic) {
        for (service, traffic) in totals.outbound.values().flatten() {
            if let Some(gap) = traffic.counts.coverage.not_checked() {
                gaps.entry(gap).or_default().insert(service.clone());
            }
        }
    }

    let traffic =
        BTreeMap::from_iter(facts.usage.keys().map(|dc| (dc, traffic_to(dc, facts.usage))));
    let has_requests = |dc: &Datacenter, service: &Text| {
        traffic
            .get(dc)
            .and_then(|services| services.get(&fold(service)))
            .is_some_and(|sum| sum.per_minute > 0)
    };
    for service in
        facts.failover.services.iter().filter(|report| has_requests(facts.dc, &report.service))
    {
        let mut receivers = service.all_lookups().flat_map(|caller| &caller.answers.then);
        if receivers.any(|group| !has_requests(&group.datacenter, &group.service)) {
            let gap = "errors of instances that would take over, because no requests to them are reported";
            gaps.entry(gap).or_default().insert(service.service.clone());
        }
    }

    let describe = |(gap, services): (&str, BTreeSet<Text>)| match services.len() {
        1 => format!("{gap} (1 service)"),
        count => format!("{gap} ({count} services)"),
    };
    gaps.into_iter().map(describe).collect()
}

/// Returns texts for the report's list of what is not checked: one for each datacenter with
/// untested paths, and one that names the datacenters where no agent checks paths. A federation of
/// one datacenter does not get the latter. Datacenters that have not answered are left out.
pub(super) fn untested_paths(facts: &ReadinessFacts<'_>) -> Vec<String> {
    let mut without_agents = Vec::new();
    let mut texts = Vec::new();
    for (dc, usage) in facts.usage {
        match usage.as_ref().map(|usage| usage.paths.unwrap_or_default()) {
            Ok(coverage) if coverage.agents == 0 => without_agents.push(dc.as_str()),
            Ok(coverage) if coverage.untested > 0 => {
                let causes = [
                    (coverage.denied, "the agent token needs service:read in the other datacenter"),
                    (
                        coverage.skipped,
                        "all addresses are link-local or outside of path_checks.networks",
                    ),
                    (coverage.udp, "the instances only listen on UDP"),
                ];
                let causes = causes.into_iter().filter(|(count, _)| *count > 0);
                let cause = String::from_iter(
                    causes.map(|(count, cause)| format!(" (for {count}, {cause})")),
                );
                texts.push(format!(
                    "{} of {} paths from {dc}{cause}",
                    coverage.untested, coverage.paths
                ));
            }
            Ok(_) | Err(_) => {}
        }
    }

    let datacenters = match &*without_agents {
        [] => return texts,
        _ if facts.usage.len() == 1 => return texts,
        [only] => (*only).to_owned(),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    };
    texts.push(format!(
        "whether callers in {datacenters} can reach the instances that would take over (set \
         path_checks.enabled on their agents)"
    ));
    texts
}
