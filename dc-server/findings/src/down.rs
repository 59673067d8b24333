//! Services that are down for somebody who asks for them. Services with the same cause share a finding.
//!
//! The last known instances of a lost datacenter do not count: callers still get these addresses, but they only work if
//! no more than the servers or the link has failed.

use std::collections::BTreeMap;

use answers::{
    forecast::{LookupOutcome, Reason, lookup_name},
    report::{CALLER_MINUTES, LookupReport, Place, StatusReport},
    status::Health,
};

use crate::{
    Finding, State, Step, Topic,
    facts::is_reachable,
    lookups::{describe_checks, explanation, last_resort, shortage, traffic},
    wording::{count, distinct, enumerate, first_lines, name_or_count, sentence, shell_word},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause<'a> {
    /// The instances that the lookup could use are in a datacenter that cannot be reached.
    Unreachable(&'a str),
    /// The instances fail their checks.
    Failed,
    /// Working instances exist, but the lookup does not lead to them.
    Unrouted,
    Deregistered,
}

/// Tells whether real callers get no working instance.
pub(crate) fn is_down(report: &StatusReport, lookup: &LookupReport) -> bool {
    let is_gone =
        |dc| matches!(report.status.health(dc).known(), Some(Health::Lost | Health::Left));
    lookup.asked
        && lookup.caller.outcome == LookupOutcome::Nowhere
        && last_resort(&lookup.caller.answers).is_none_or(is_gone)
}

pub(crate) fn find(report: &StatusReport) -> Vec<Finding> {
    // All callers of a service share the finding for its most serious cause.
    let mut services = BTreeMap::<&str, Vec<&LookupReport>>::new();
    for lookup in report.lookups.iter().filter(|lookup| is_down(report, lookup)) {
        services.entry(&lookup.service).or_default().push(lookup);
    }
    let mut groups = BTreeMap::<Cause<'_>, Vec<&LookupReport>>::new();
    for mut lookups in services.into_values() {
        lookups.sort_by_key(|lookup| cause(report, lookup));
        groups.entry(cause(report, lookups[0])).or_default().extend(lookups);
    }
    groups.into_iter().map(|(cause, lookups)| describe(report, cause, &lookups)).collect()
}

fn cause<'a>(report: &StatusReport, lookup: &'a LookupReport) -> Cause<'a> {
    let answers = &lookup.caller.answers;
    let unreachable = answers.ceilings.iter().find(|it| it.reason == Reason::Unreachable);
    let used = last_resort(answers)
        .or(lookup.named.as_ref().map(|dc| dc.as_str()))
        .or(unreachable.map(|ceiling| ceiling.datacenter.as_str()));
    let is_unreachable = |dc: &&str| !is_reachable(report.status.health(dc));

    if let Some(dc) = used.filter(is_unreachable) {
        Cause::Unreachable(dc)
    } else if failed_places(report, lookup).next().is_some() {
        Cause::Failed
    } else if working_places(report, lookup).next().is_some() {
        Cause::Unrouted
    } else {
        lookup
            .places
            .first()
            .map_or(Cause::Deregistered, |place| Cause::Unreachable(&place.datacenter))
    }
}

fn failed_places<'a>(
    report: &StatusReport,
    lookup: &'a LookupReport,
) -> impl Iterator<Item = &'a Place> {
    lookup
        .places
        .iter()
        .filter(|it| it.usable == 0 && is_reachable(report.status.health(&it.datacenter)))
}

fn working_places<'a>(
    report: &StatusReport,
    lookup: &'a LookupReport,
) -> impl Iterator<Item = &'a str> {
    let working = lookup.places.iter().filter(|place| place.usable > 0);
    working.map(|place| &*place.datacenter).filter(|dc| is_reachable(report.status.health(dc)))
}

/// `lookups` are sorted by service.
fn describe(report: &StatusReport, cause: Cause<'_>, lookups: &[&LookupReport]) -> Finding {
    let by_service = Vec::from_iter(lookups.chunk_by(|a, b| a.service == b.service));
    let names = Vec::from_iter(by_service.iter().map(|same| {
        let first = &same[0].caller.answers.lookup;
        let has_one_selection = same.iter().all(|it| it.caller.answers.lookup == *first);
        lookup_name(&same[0].service, if has_one_selection { first } else { "" })
    }));
    let subject = name_or_count(names.iter().map(String::as_str), "service");
    let callers =
        name_or_count(lookups.iter().map(|it| it.caller.datacenter.as_str()), "datacenter");

    let verb = if names.len() == 1 { "is" } else { "are" };
    let mut title = format!("{subject} {verb} down");
    if lookups.iter().any(|lookup| working_places(report, lookup).next().is_some()) {
        title.push_str(&format!(" for callers in {callers}"));
    }
    let evidence =
        names.iter().zip(&by_service).map(|(name, same)| evidence(report, name, same[0]));
    Finding {
        code: Finding::SERVICE_DOWN,
        state: State::Critical,
        title,
        topic: Topic::Failover,
        services: distinct(lookups.iter().map(|lookup| &*lookup.service)),
        callers: distinct(lookups.iter().map(|lookup| lookup.caller.datacenter.as_str())),
        evidence: first_lines(evidence, "service"),
        affected: vec![format!("Applications in {callers} that call {subject}.")],
        traffic: traffic(lookups),
        action: action(report, cause, &subject, lookups),
        ..Finding::default()
    }
}

fn evidence(report: &StatusReport, name: &str, lookup: &LookupReport) -> String {
    let mut sentences = Vec::new();
    if let Cause::Unreachable(dc) = cause(report, lookup) {
        let health = report.status.health(dc);
        let state =
            if *health == Health::Left { "has left".to_owned() } else { format!("is {health}") };
        sentences.push(format!("{name} runs in {dc}, which {state}."));
    }
    for Place { datacenter: dc, registered, .. } in failed_places(report, lookup) {
        let checks = shortage(report, &lookup.service, dc).map(describe_checks).unwrap_or_default();
        let instances = count(*registered, "instance");
        sentences.push(format!("{name} has {instances} in {dc}, and none is healthy.{checks}"));
    }

    let working = Vec::from_iter(working_places(report, lookup));
    if !working.is_empty() {
        let obstacle = obstacle(report, lookup);
        sentences.push(format!("{name} is healthy in {}, but {obstacle}.", enumerate(&working)));
    }
    if sentences.is_empty() {
        sentences
            .push(format!("{name} ran until lately, but all its instances were deregistered."));
    }
    sentences.join(" ")
}

/// Says why a lookup does not use the instances that work.
fn obstacle(report: &StatusReport, lookup: &LookupReport) -> String {
    let answers = &lookup.caller.answers;
    match (&lookup.named, unknown_target(report, lookup)) {
        (Some(dc), _) if *dc == lookup.caller.datacenter => {
            format!("callers name {dc} or read its catalog, and such lookups do not fail over")
        }
        (Some(dc), _) => format!("callers name {dc}, and such lookups do not fail over"),
        (None, Some(dc)) => {
            format!("its failover policy names {dc}, and there is no such datacenter")
        }
        (None, None) if !answers.policy => "it has no failover policy".to_owned(),
        (None, None) if answers.failed_paths.is_empty() && answers.pending_return.is_none() => {
            "its failover policy does not lead there".to_owned()
        }
        (None, None) => explanation(answers),
    }
}

fn unknown_target<'a>(report: &'a StatusReport, lookup: &LookupReport) -> Option<&'a str> {
    let mut unknown = report.unknown_targets.iter();
    let target = unknown
        .find(|it| it.service.is_empty() || it.service.eq_ignore_ascii_case(&lookup.service));
    target.map(|target| &*target.datacenter)
}

fn action(
    report: &StatusReport,
    cause: Cause<'_>,
    subject: &str,
    lookups: &[&LookupReport],
) -> Vec<Step> {
    let mut steps = Vec::new();
    let with_alternative =
        lookups.iter().find_map(|it| Some((*it, working_places(report, it).next()?)));
    if let Some((lookup, dc)) = with_alternative {
        steps.push(match (&lookup.named, unknown_target(report, lookup)) {
            (Some(named), _) => Step::say(format!(
                "Let the callers look up the health of {subject} without naming {named}, so that a failover policy applies."
            )),
            (None, Some(name)) => Step::run(format!("Correct the name {name} in the failover policy, and run"), "causeway config write FILE"),
            (None, None) => Step::run(format!("Add {dc} to the failover policy of {subject}, and run"), "causeway config write FILE"),
        });
    }

    let repair = match cause {
        Cause::Unreachable(dc) => format!(
            "bring {dc} back, or start {subject} in another datacenter. Lookups need a failover policy to find it there"
        ),
        Cause::Failed => format!("repair or replace the instances of {subject}"),
        Cause::Unrouted => format!("start instances of {subject} where the lookups go"),
        Cause::Deregistered => format!("start {subject} again, or repair what registers it"),
    };
    steps.push(Step::say(if steps.is_empty() {
        sentence(&repair)
    } else {
        format!("Or {repair}.")
    }));
    if matches!(cause, Cause::Unrouted | Cause::Deregistered) {
        steps.push(Step::say(format!(
            "If nobody should ask for {subject}, stop the callers. This finding ends {CALLER_MINUTES} minutes after their last lookup."
        )));
    }
    if cause != Cause::Deregistered {
        let service = &lookups[0].service;
        steps.push(Step::run(
            format!("Details of {service}:"),
            format!("causeway failover explain -service={}", shell_word(service)),
        ));
    }
    steps
}
