//! Services whose recent lookups get no working instance. Services with the same cause share a finding.
//!
//! The last known instances of a lost datacenter do not count: callers still get these addresses, but they only work if
//! no more than the servers or the link has failed.

use std::collections::BTreeMap;

use answers::{
    forecast::{LookupOutcome, Reason, lookup_name},
    report::{CALLER_MINUTES, LookupReport, Place, StatusReport, UnknownTarget},
    status::Health,
};

use crate::{
    Finding, State, Step, Topic,
    facts::is_reachable,
    lookups::{describe_checks, explanation, last_resort, shortage, traffic},
    policies::Owner,
    wording::{count, count_shown, distinct, enumerate, name_or_count, sentence, shell_word},
};

/// How many further services a finding names without describing them.
const LISTED_MAX: usize = 30;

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

/// Why a lookup does not use the instances that work in another place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle<'a> {
    /// The callers name this datacenter.
    Named(&'a str),
    /// A policy names a datacenter that does not exist.
    Unknown { name: &'a str, owner: Owner<'a> },
    /// A redirect or a default subset leads to no instance.
    Resolver,
    /// The policy lacks this datacenter.
    NotListed { dc: &'a str, owner: Owner<'a> },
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
    let mut groups = BTreeMap::<(Cause<'_>, Option<Obstacle<'_>>), Vec<&LookupReport>>::new();
    for mut lookups in services.into_values() {
        lookups.sort_by_key(|lookup| cause(report, lookup));
        let obstacle = lookups.iter().find_map(|lookup| obstacle(report, lookup));
        groups.entry((cause(report, lookups[0]), obstacle)).or_default().extend(lookups);
    }
    groups.into_iter().map(|(key, lookups)| describe(report, key, &lookups)).collect()
}

fn cause<'a>(report: &StatusReport, lookup: &'a LookupReport) -> Cause<'a> {
    let answers = &lookup.caller.answers;
    let unreachable = answers.ceilings.iter().find(|it| {
        it.reason == Reason::Unreachable && report.status.position(it.datacenter.as_str()).is_some()
    });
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
fn describe(
    report: &StatusReport,
    (cause, obstacle): (Cause<'_>, Option<Obstacle<'_>>),
    lookups: &[&LookupReport],
) -> Finding {
    let by_service = Vec::from_iter(lookups.chunk_by(|a, b| a.service == b.service));
    let names = Vec::from_iter(by_service.iter().map(|same| {
        let selections = same.iter().map(|it| &*it.caller.answers.lookup);
        lookup_name(&same[0].service, selections.min_by_key(|it| it.len()).unwrap_or_default())
    }));
    let subject = name_or_count(names.iter().map(String::as_str), "service");
    let callers =
        name_or_count(lookups.iter().map(|it| it.caller.datacenter.as_str()), "datacenter");

    let verb = if names.len() == 1 { "is" } else { "are" };
    let mut title = format!("{subject} {verb} down");
    if lookups.iter().any(|lookup| working_places(report, lookup).next().is_some()) {
        title.push_str(&format!(" for callers in {callers}"));
    }
    let shown = count_shown(names.len());
    let mut evidence =
        Vec::from_iter(by_service[..shown].iter().map(|same| evidence(report, same[0])));
    if names.len() > shown {
        let others = Vec::from_iter(names[shown..].iter().take(LISTED_MAX).map(String::as_str));
        let more = if names.len() > shown + LISTED_MAX { ", among others" } else { "" };
        evidence.push(format!("Also down: {}{more}.", enumerate(&others)));
    }
    Finding {
        code: Finding::SERVICE_DOWN,
        state: State::Critical,
        title,
        topic: Topic::Failover,
        services: distinct(lookups.iter().map(|lookup| &*lookup.service)),
        callers: distinct(lookups.iter().map(|lookup| lookup.caller.datacenter.as_str())),
        evidence,
        affected: vec![format!("Applications in {callers} that call {subject}.")],
        traffic: traffic(lookups),
        action: action(cause, obstacle, &subject, &lookups[0].service),
        ..Finding::default()
    }
}

fn evidence(report: &StatusReport, lookup: &LookupReport) -> String {
    let obstacle = obstacle(report, lookup);
    let redirect = lookup
        .resolved
        .as_ref()
        .filter(|target| target.service != lookup.service && obstacle != Some(Obstacle::Resolver));
    let service = redirect.map_or(&lookup.service, |target| &target.service);
    let name = lookup_name(service, &lookup.caller.answers.lookup);
    let mut sentences =
        Vec::from_iter(redirect.map(|_| format!("{} is redirected to {service}.", lookup.service)));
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

    if let Some(obstacle) = obstacle {
        let working = enumerate(&Vec::from_iter(working_places(report, lookup)));
        sentences
            .push(format!("{name} is healthy in {working}, but {}.", obstacle.describe(lookup)));
    }
    if sentences.len() == usize::from(redirect.is_some()) {
        sentences
            .push(format!("{name} ran until lately, but all its instances were deregistered."));
    }
    sentences.join(" ")
}

fn obstacle<'a>(report: &'a StatusReport, lookup: &'a LookupReport) -> Option<Obstacle<'a>> {
    let dc = working_places(report, lookup).next()?;
    let own = lookup.caller.datacenter.as_str();
    let applies = |target: &&UnknownTarget| {
        let is_of_service =
            target.service.is_empty() || target.service.eq_ignore_ascii_case(&lookup.service);
        is_of_service
            && target.query == lookup.query
            && (target.source.is_empty() || target.source == own)
    };
    // A resolver overrides the default policy, which has no service.
    let unknown = report.unknown_targets.iter().filter(applies).max_by_key(|it| it.service.len());

    Some(if let Some(named) = &lookup.named {
        Obstacle::Named(named.as_str())
    } else if let Some(target) = unknown {
        Obstacle::Unknown { name: &target.datacenter, owner: Owner::of(target) }
    } else if lookup.resolved.is_some() && working_places(report, lookup).any(|dc| dc == own) {
        Obstacle::Resolver
    } else {
        let owner = if lookup.query { Owner::Query(own) } else { Owner::Resolver };
        Obstacle::NotListed { dc, owner }
    })
}

impl Obstacle<'_> {
    fn describe(self, lookup: &LookupReport) -> String {
        let answers = &lookup.caller.answers;
        match self {
            Self::Named(dc) if dc == lookup.caller.datacenter.as_str() => {
                format!("callers name {dc}, read its catalog or switch failover off")
            }
            Self::Named(dc) => format!("callers name {dc}, and such lookups do not fail over"),
            Self::Unknown { name, owner } => {
                format!("{owner} names {name}, and there is no such datacenter")
            }
            Self::Resolver => {
                let target = lookup.resolved.as_ref().map_or("", |target| &target.text);
                format!("its service-resolver leads to {target}, which has no healthy instance")
            }
            Self::NotListed { owner: Owner::Query(_), .. } => {
                "the query does not fail over there".to_owned()
            }
            Self::NotListed { .. } if !answers.policy => "it has no failover policy".to_owned(),
            Self::NotListed { .. }
                if answers.failed_paths.is_empty() && answers.pending_return.is_none() =>
            {
                "its failover policy does not lead there".to_owned()
            }
            Self::NotListed { .. } => explanation(answers),
        }
    }

    fn repair(self, subject: &str) -> Step {
        match self {
            Self::Named(dc) => Step::say(format!(
                "Let the callers look up the health of {subject} with failover and without naming {dc}, so that a policy applies."
            )),
            Self::Unknown { name, owner } => owner.change(&format!("Correct the name {name}")),
            Self::Resolver => Owner::Resolver.change("Correct the redirect or the default subset"),
            Self::NotListed { dc, owner } => {
                owner.change(&format!("Add {dc} to the failover of {subject}"))
            }
        }
    }
}

fn action(
    cause: Cause<'_>,
    obstacle: Option<Obstacle<'_>>,
    subject: &str,
    first: &str,
) -> Vec<Step> {
    let mut steps = Vec::from_iter(obstacle.map(|obstacle| obstacle.repair(subject)));
    let repair = match cause {
        Cause::Unreachable(dc) if obstacle.is_some() => format!("bring {dc} back"),
        Cause::Unreachable(dc) => format!(
            "bring {dc} back, or start {subject} in another datacenter. Lookups need a failover policy to find it there"
        ),
        Cause::Failed => format!("repair or replace the instances of {subject}"),
        Cause::Unrouted => format!("start instances of {subject} where the callers look for them"),
        Cause::Deregistered => format!("start {subject} again, or repair the registration"),
    };
    steps.push(Step::say(if steps.is_empty() {
        sentence(&repair)
    } else {
        format!("Or {repair}.")
    }));
    if matches!(cause, Cause::Unrouted | Cause::Deregistered) {
        steps.push(Step::say(format!(
            "If these lookups are a mistake, stop the callers. This finding ends {CALLER_MINUTES} minutes after their last lookup."
        )));
    } else {
        steps.push(Step::run(
            format!("Details of {first}:"),
            format!("causeway failover explain -service={}", shell_word(first)),
        ));
    }
    steps
}
