//! Whether the *receivers*, the datacenters that would get the load of a service after the loss of
//! the examined datacenter, can take that load. The capacity of instances is the sum of their
//! weights.
//!
//! It is not known which callers cause the load of a datacenter. So the callers of each datacenter
//! count as if they caused all of it, and the receiver that would be used most decides. The load of
//! callers in the lost datacenter goes where a drain would send it. If no lookup would move, the
//! users are assumed to move instead, and all remaining datacenters of the service share the load.
//!
//! Lookups with a tag, a filter or a subset only get some instances, so each of them is examined as if it caused all the
//! load of its instances.

use answers::{
    forecast::{AnsweringInstances, Answers, CallerReport, ServiceReport},
    readiness::Readiness,
};
use api::catalog::{Text, fold};
use topology::Datacenter;

use super::{Finding, ReadinessFacts, ReadinessRule};

/// A datacenter that would get load.
struct Receiver<'a> {
    dc: &'a Datacenter,
    /// The load that the receiver would get, as a part of its own capacity, if the lost instances were fully
    /// used. It is 0.5 if a capacity of 10 moves entirely to a receiver with a capacity of 20.
    added: f64,
    /// What the lookups select; empty for the whole service.
    lookup: &'a str,
}

/// Returns a finding that tells whether the receivers can carry the load of a service; `None` if no load moves.
///
/// Example: a capacity of 10 moves to a receiver with 20. If both are 60 % used, the receiver would be 60 +
/// 60 * 0.5 = 90 % used. Above 100 %, the answer is no. Without measurements, the answer is yes, and
/// `use_max` states the highest use that is safe: 100 / (1 + 0.5) = 66 %.
pub(super) fn finding(facts: &ReadinessFacts<'_>, service: &ServiceReport) -> Option<Finding> {
    let name = &service.service;
    let receivers = receivers(facts, service);
    let measured = facts.measured_use.get(&fold(name));
    let measurement = |dc: &Datacenter| measured.and_then(|uses| uses.get(dc)).copied();
    let use_in = |dc: &Datacenter| measurement(dc)?.percent.map(f64::from);
    let busiest = receivers.iter().filter_map(|receiver| use_in(receiver.dc)).reduce(f64::max);

    // Returns the receiver's use after the loss and the present use of the lost instances, in percent. If
    // only one of the two datacenters is measured, both are assumed to be equally busy. If neither is, both
    // count as busy as the busiest receiver, so that all receivers can be compared.
    let use_then = |receiver: &Receiver<'_>| {
        let moved = use_in(facts.dc).or(use_in(receiver.dc)).or(busiest)?;
        Some((use_in(receiver.dc).unwrap_or(moved) + moved * receiver.added, moved))
    };
    let load =
        |receiver: &Receiver<'_>| use_then(receiver).map_or(receiver.added, |(percent, _)| percent);
    let worst = receivers.iter().max_by(|one, other| load(one).total_cmp(&load(other)))?;

    let max = (100.0 / (1.0 + worst.added) + 1e-9) as u8;
    let (answer, text) = match use_then(worst) {
        Some((then, now)) => (
            if then > 100.0 + 1e-9 { Readiness::No } else { Readiness::Yes },
            format!(
                "uses {now} % of its capacity; {} would use {} %",
                worst.dc,
                (then - 1e-9).ceil()
            ),
        ),
        None => (Readiness::Yes, format!("if it uses less than {max} % of its capacity now")),
    };

    let mut involved = receivers.iter().map(|receiver| receiver.dc).chain([facts.dc]);
    let incomplete = involved.find(|dc| measurement(dc).is_some_and(|it| it.missing > 0));
    if let Some(dc) = incomplete.filter(|_| answer == Readiness::Yes) {
        let text = format!(
            "instances in {dc} have no current utilization: their agent cannot report, or their check prints no number"
        );
        return Some(Finding::new(Readiness::Unknown, ReadinessRule::Capacity, name, &text));
    }

    let text = if worst.lookup.is_empty() { text } else { format!("{text} ({})", worst.lookup) };
    let text = match facts.traffic.get(&fold(name)) {
        Some(traffic) => format!(
            "{text}; {} requests per second and {} open connections would move",
            traffic.rate(),
            traffic.open_connections
        ),
        None => text,
    };

    let finding = Finding::new(answer, ReadinessRule::Capacity, name, &text);
    Some(Finding { use_max: use_then(worst).is_none().then_some(max), ..finding })
}

/// Returns the receivers for each datacenter whose callers use the examined one, or did before a
/// drain, so a receiver may appear several times. If none of their lookups would move, all
/// remaining datacenters of the service are receivers. Empty without such callers.
fn receivers<'a>(facts: &ReadinessFacts<'a>, service: &'a ServiceReport) -> Vec<Receiver<'a>> {
    let weights = facts.weights.get(&service.service);
    let here = weights.and_then(|weights| weights.get(facts.dc)).map(|weight| *weight as f64);
    let is_user = |caller: &&CallerReport| {
        caller.answers.uses(facts.dc.as_str()) || caller.answers.has_left(facts.dc)
    };
    // Lookups of the whole service come last, so that they are named if a selection is just as bad.
    let selections = service.lookups.iter().filter(|caller| !caller.answers.proxies);
    let users: Vec<_> = selections.chain(&service.callers).filter(is_user).collect();

    let mut receivers = Vec::new();
    for caller in &users {
        let drained = caller.answers.drained.as_ref().map_or(&[][..], |drained| &drained.instances);
        let groups = if caller.datacenter == *facts.dc { drained } else { &caller.answers.then };

        // Only the increase of a receiver's share is load that moves. If a drain has already moved the
        // lookups, the whole share counts.
        let now = if caller.answers.uses(facts.dc.as_str()) { &*caller.answers.now } else { &[] };
        let increase = |group: &AnsweringInstances| {
            let is_same = |other: &&AnsweringInstances| {
                other.datacenter == group.datacenter && other.service == group.service
            };
            let before = now.iter().find(is_same).map_or(0.0, |known| known.share_among(now));
            (group.share_among(groups) - before).max(0.0)
        };

        let lookup = &*caller.answers.lookup;
        let is_selection = !lookup.is_empty() || selects_part(facts, &caller.answers, groups);
        // A redirect to a whole service needs no finding of its own: the destination service is checked itself.
        let moving =
            if is_selection { Some(selected_capacity(&caller.answers, facts.dc)) } else { here };
        let Some(moving) = moving else { continue };

        let groups =
            || groups.iter().filter(|group| group.datacenter != *facts.dc && increase(group) > 0.0);
        let all: f64 = groups().map(increase).sum();
        for group in groups() {
            let whole =
                whole_capacity(facts, &group.service, &group.datacenter).filter(|_| !is_selection);
            let capacity = whole.unwrap_or(group.capacity());
            let added = moving * increase(group) / all / capacity.max(1.0);
            receivers.push(Receiver { dc: &group.datacenter, added, lookup });
        }
    }

    let is_whole = |caller: &&CallerReport| caller.answers.lookup.is_empty();
    if let Some((weights, here)) = weights.zip(here)
        && receivers.iter().all(|receiver| !receiver.lookup.is_empty())
        && users.iter().any(is_whole)
    {
        let others = || weights.iter().filter(|(dc, _)| !facts.failover.lost.contains(dc));
        let added = here / others().map(|(_, weight)| *weight as f64).sum::<f64>().max(1.0);
        receivers.extend(others().map(|(dc, _)| Receiver { dc, added, lookup: "" }));
    }
    receivers
}

fn whole_capacity(facts: &ReadinessFacts<'_>, service: &Text, dc: &Datacenter) -> Option<f64> {
    Some(*facts.weights.get(service)?.get(dc)? as f64)
}

/// Returns whether a lookup of a whole service only gets some of the instances in a datacenter, now or `then`, as with a
/// default subset or a redirect to a subset.
fn selects_part(
    facts: &ReadinessFacts<'_>,
    answers: &Answers,
    then: &[AnsweringInstances],
) -> bool {
    let is_part = |group: &AnsweringInstances| {
        whole_capacity(facts, &group.service, &group.datacenter)
            .is_some_and(|all| group.capacity() < all)
    };
    !answers.proxies && answers.now.iter().chain(then).any(is_part)
}

/// Returns the healthy capacity of the instances in `dc` that a lookup selects.
fn selected_capacity(answers: &Answers, dc: &Datacenter) -> f64 {
    let sizes = answers.sizes.iter().filter(|size| size.datacenter == *dc);
    let answering = answers.now.iter().filter(|group| group.datacenter == *dc);
    sizes
        .map(|size| size.healthy as f64)
        .chain(answering.map(|group| group.capacity()))
        .fold(0.0, f64::max)
}
