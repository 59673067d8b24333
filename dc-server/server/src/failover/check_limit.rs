//! `failover.max_failing`: when health checks alone have removed too much of the federation, the local instances
//! of further services answer although their checks fail. Pure functions, called by the leader.

use api::{
    catalog::fold,
    failover_policy::{FailoverPolicy, Percentage},
};
use state::{catalog::FoldedKey, failovers::ServiceFailover};
use topology::Datacenter;

use super::{decision::Candidate, view::FederationView};

/// Returns the record to store for a service whose requested instances must answer although their
/// checks fail; `None` if the checks apply as usual. `known` is the present record.
///
/// The protection begins when a service falls below `min_healthy` and at least half of its recently
/// healthy instances fail their checks, while the federation exceeds `max_failing`. It does not
/// begin if the stored ceiling is already 0, and never applies to a drained target. It ends when the
/// service has recovered or has no healthy or failing instance left, when the federation no longer
/// exceeds `max_failing`, or when an operator permits the return.
///
/// `failing_percent` is a closure because [`failing_percent()`] visits all services, and is rarely
/// needed.
pub(super) fn ignoring_checks(
    view: &FederationView,
    policy: &FailoverPolicy,
    Candidate { target, name, status, .. }: &Candidate,
    known: Option<&ServiceFailover>,
    failing_percent: impl FnOnce() -> usize,
) -> Option<ServiceFailover> {
    let Percentage(max) = policy.max_failing?;
    let history = view.history().get(target.datacenter(view), &fold(&target.service))?;
    let count = status.count;
    let is_sufficient = status.is_sufficient(policy);
    let known = known.filter(|known| known.ignores_checks);
    let recorded = known.and_then(|known| known.left.first()).map(|(_, before)| *before as usize);
    let before = recorded.unwrap_or_else(|| history.healthy_before());
    let is_failing = match known {
        None => {
            let has_moved = status.stored == Some(0);
            !is_sufficient && !has_moved && count.failing > 0 && 2 * count.failing >= before
        }
        Some(known) => {
            let is_back = count.healthy * 100 >= before * usize::from(policy.return_healthy.0);
            let is_settled = history.settled_size() == count.healthy_weight;
            let has_recovered = is_sufficient && (is_back || is_settled);
            !known.may_return && !has_recovered && count.healthy + count.failing > 0
        }
    };
    (is_failing && status.drained == 0 && failing_percent() > usize::from(max)).then(|| {
        ServiceFailover {
            target: name.clone(),
            left: vec![(name.clone(), u32::try_from(before).unwrap_or(u32::MAX))],
            ignores_checks: true,
            ..ServiceFailover::default()
        }
    })
}

/// Returns the percentage of the federation's recently healthy instances that health checks alone
/// have removed. Instances do not count if their datacenter accepts no requests, or if a drain
/// moves lookups away from them.
pub(super) fn failing_percent(view: &FederationView) -> usize {
    let counts = |dc: &Datacenter, service: &FoldedKey| {
        view.health(dc).accepts_requests() && view.drained_percent(dc, service) == 0
    };
    // The history forgets the numbers from before a long failure, and a restarted server has none.
    let recorded = |dc: &Datacenter, service: &FoldedKey| {
        let stored = view.failover(service).filter(|it| it.ignores_checks && dc == view.home());
        stored.and_then(|it| it.left.first()).map_or(0, |(_, before)| *before as usize)
    };
    view.history().failing_percent(counts, recorded)
}
