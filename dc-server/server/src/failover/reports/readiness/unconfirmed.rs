//! The rule `unconfirmed`: the effect of a loss on a service is unknown if it depends on unconfirmed instances,
//! or if the lease of its instances in the examined datacenter has expired.

use answers::{
    forecast::{LookupOutcome, ServiceReport, UnconfirmedInstances},
    readiness::Readiness,
};

use super::{Finding, ReadinessFacts, ReadinessRule};

/// Returns a finding if the examined datacenter has instances of the service, and either the instances that would take over
/// are unconfirmed, or its own ones are and nothing confirmed would remain. `is_lost` says that the forecast already has
/// lookups that would fail.
pub(super) fn finding(
    facts: &ReadinessFacts<'_>,
    service: &ServiceReport,
    is_lost: bool,
) -> Option<Finding> {
    // A datacenter that is lost now has a finding of its own.
    let groups = || {
        let all = service.all_lookups().flat_map(|caller| &caller.answers.unconfirmed);
        all.filter(|group| !facts.failover.disconnected.contains(&group.datacenter))
    };
    let own = groups().find(|group| group.datacenter == *facts.dc);
    let answers_now = service.all_lookups().any(|caller| caller.answers.uses(facts.dc.as_str()));
    let places =
        || facts.weights.get(&service.service).into_iter().flat_map(|places| places.keys());
    if own.is_none() && !answers_now && !places().any(|dc| dc == facts.dc) {
        return None;
    }

    let remaining = || service.all_lookups().filter(|caller| caller.outcome != LookupOutcome::Lost);
    let has_no_answer = remaining()
        .any(|caller| caller.answers.then.is_empty() && !caller.answers.unconfirmed.is_empty());
    let is_needed = |group: &&UnconfirmedInstances| {
        let mut receivers = remaining().flat_map(|caller| &caller.answers.then);
        group.datacenter != *facts.dc
            && (has_no_answer || receivers.any(|receiver| receiver.datacenter == group.datacenter))
    };

    let is_only_here = places().all(|dc| dc == facts.dc);
    let group =
        groups().find(is_needed).or(own.filter(|_| !is_lost && (has_no_answer || is_only_here)))?;
    Some(Finding::new(
        Readiness::Unknown,
        ReadinessRule::Unconfirmed,
        &service.service,
        &group.text,
    ))
}

/// Returns a finding if the lease of the service's instances in the examined datacenter has expired. The program that
/// registers them may also be the one that moves their callers, so the answers to lookups prove nothing.
pub(super) fn expired_lease(
    facts: &ReadinessFacts<'_>,
    service: &ServiceReport,
) -> Option<Finding> {
    let group = service.expired_lease(facts.dc)?;
    let text = format!(
        "{}: callers may not move until the program that holds the lease runs again",
        group.text
    );
    Some(Finding::new(Readiness::Unknown, ReadinessRule::Unconfirmed, &service.service, &text))
}
