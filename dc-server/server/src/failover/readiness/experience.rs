//! Findings about what callers would experience at the instances that take over ([`crate::failover::signals`]).
//!
//! Callers may be unable to connect (rule `path`), or their requests may fail (rule `errors`). A
//! *path* leads from the callers' datacenter to the instances of a service in another datacenter.

use std::collections::BTreeSet;

use answers::{
    forecast::{CallerReport, FailedPath, ServiceReport},
    readiness::Readiness,
};
use api::catalog::{Text, fold};
use topology::Datacenter;

use super::{Finding, ReadinessFacts, ReadinessRule};
use crate::failover::signals::evidence::{CLEARLY_WORSE, Evidence};

/// How many samples (periods of reported requests) in a row must have errors before instances that
/// would take over are a finding. Their error rate must also be clearly worse than that of the
/// examined datacenter. Moving lookups because of errors needs three samples, but pausing a drain
/// costs less, so the finding comes one sample sooner.
const ERROR_SAMPLES: usize = 2;

pub(super) fn findings(facts: &ReadinessFacts<'_>, service: &ServiceReport) -> BTreeSet<Finding> {
    let finding = |rule, text: String| Finding::new(Readiness::No, rule, &service.service, &text);
    let is_user =
        |it: &&CallerReport| it.answers.uses(facts.dc.as_str()) || it.answers.has_left(facts.dc);
    let mut findings = BTreeSet::new();
    for CallerReport { datacenter: callers, answers, .. } in service.all_lookups().filter(is_user) {
        for FailedPath { datacenter, error, .. } in &answers.failed_paths {
            if datacenter != facts.dc {
                let text = format!(
                    "callers in {callers} cannot reach its instances in {datacenter}: {error}"
                );
                findings.insert(finding(ReadinessRule::Path, text));
            }
        }
        let usual = evidence(facts, callers, &service.service, facts.dc).last_known_rate();
        let receivers =
            answers.then.iter().chain(answers.drained.iter().flat_map(|it| &it.instances));
        for receiver in receivers.filter(|it| it.datacenter != *facts.dc) {
            let rate = evidence(facts, callers, &receiver.service, &receiver.datacenter)
                .lasting_errors(ERROR_SAMPLES);
            if let Some(rate) = rate.ok().filter(|rate| *rate > usual * CLEARLY_WORSE) {
                let dc = &receiver.datacenter;
                let percent = (rate * 100.0).round();
                let text = format!(
                    "its instances in {dc} would take over, and fail {percent} % of their requests"
                );
                findings.insert(finding(ReadinessRule::Errors, text));
            }
        }
    }
    findings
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
        targets.iter().find(|target| target.key == key).map(|target| &*target.observers)
    };
    let remote = reported_in(dc).filter(|_| dc != callers);
    Evidence::new(reported_in(callers).unwrap_or_default(), remote.unwrap_or_default())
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
                let cause = match coverage.denied {
                    0 => String::new(),
                    denied => format!(
                        " (for {denied}, the agent token needs service:read in the other datacenter)"
                    ),
                };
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
