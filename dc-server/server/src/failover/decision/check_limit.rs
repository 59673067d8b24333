//! `failover.max_failing`: when health checks alone have removed too much of the federation, the local instances
//! of a service without any healthy target answer although their checks fail. Pure functions, called by the leader.

use api::failover_policy::{FailoverPolicy, Percentage};
use state::failovers::ServiceFailover;

use super::candidate::Candidate;
use crate::failover::facts::{size, view::FederationView};

/// Returns the record to store for a service whose requested instances must answer although their
/// checks fail; `None` if the checks apply as usual. `known` is the present record.
///
/// The protection begins when no target meets `min_healthy`, and at least half of the requested target's normal instances
/// fail their checks, while the federation exceeds `max_failing`. A broken check would not spare another datacenter, so
/// the protection ends as soon as any target meets `min_healthy`. It also ends when the requested target is
/// drained, when the federation no longer exceeds `max_failing`, or when an operator accepts the present size.
///
/// `failing_percent` is a closure because [`failing_percent()`] visits all services, and is rarely
/// needed.
pub(crate) fn ignoring_checks(
    policy: &FailoverPolicy,
    candidates: &[Candidate],
    known: Option<&ServiceFailover>,
    failing_percent: impl FnOnce() -> usize,
) -> Option<ServiceFailover> {
    let Percentage(max) = policy.max_failing?;
    let Candidate { name, status, size, .. } = &candidates[0];
    let failing = size::failed(*size, status.count).min(status.count.failing as u64);
    let has_begun = known.is_some_and(|known| known.unchecked_target.is_some());
    let is_failing = failing > 0 && (has_begun || 2 * failing >= size.instances);

    let can_answer = |candidate: &Candidate| {
        candidate.status.is_sufficient(policy) && !candidate.status.is_blocked
    };
    let is_last_resort = status.drained == 0 && !candidates.iter().any(can_answer);
    let applies = is_failing && is_last_resort && failing_percent() > usize::from(max);
    applies.then(|| ServiceFailover { ceilings: Vec::new(), unchecked_target: Some(name.clone()) })
}

/// Returns the percentage of the federation's instances that health checks alone have removed. Instances do not count if
/// they are starting or spare, if their datacenter accepts no requests, or if a drain moves lookups away from them.
///
/// Example: two services had 10 healthy instances each. One now has 4 healthy and 5 failing instances,
/// and has lost one with its node. The result is 5 / 20 = 25 %.
pub(crate) fn failing_percent(view: &FederationView) -> usize {
    let mut failing = 0;
    let mut all = 0;
    for (service, entry) in view.counts().all() {
        if view.health(&entry.dc).accepts_requests()
            && view.drained_percent(&entry.dc, service) == 0
        {
            let failed = view.failed_instances(service, &entry.dc, entry.count) as usize;
            all += entry.count.healthy + failed;
            failing += failed.min(entry.count.failing);
        }
    }
    failing * 100 / all.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::{decision::shares::tests::target, fixture::candidate};

    #[test]
    fn checks_are_only_distrusted_while_no_target_is_healthy() {
        let policy = FailoverPolicy { max_failing: Some(Percentage(30)), ..Default::default() };
        let ignores = |healthy: [usize; 2], percent| {
            let mut candidates =
                [1, 2].map(|number| candidate(number, target(healthy[number - 1])));
            let count = &mut candidates[0].status.count;
            count.failing = count.total - count.healthy;
            candidates[0].size = size::first(candidates[0].status.count, 10);
            let known =
                ServiceFailover { unchecked_target: Some("web".into()), ..Default::default() };
            [None, Some(&known)]
                .map(|known| ignoring_checks(&policy, &candidates, known, || percent).is_some())
        };
        assert_eq!(ignores([0, 0], 31), [true; 2]);
        assert_eq!(
            [ignores([0, 0], 30), ignores([0, 1], 90), ignores([5, 0], 90)],
            [[false; 2]; 3]
        );
    }
}
