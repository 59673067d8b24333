//! Tells operators the sizes of the targets, and the loads that [`crate::failover::decision::shares`] estimates from them.

use answers::forecast::{Overload, ReportedSize};
use api::failover_policy::{FailoverPolicy, MinHealthy};

use crate::failover::{
    decision::{
        Decision,
        candidate::Candidate,
        ceiling::{TargetStatus, ceilings},
        shares::{Division, EPSILON, LOAD_MAX},
    },
    facts::view::FederationView,
};

/// A load that no target reaches, so that each has room for all lookups.
const ANY_LOAD: f64 = 1e9;

/// Returns the sizes of the targets that have or had instances. Without substitutes, a size decides nothing.
pub(super) fn sizes(
    view: &FederationView,
    targets: &[Candidate],
    decision: &Decision,
) -> Vec<ReportedSize> {
    let size = |Candidate { target, status, is_declared, .. }: &Candidate| ReportedSize {
        datacenter: target.datacenter(view).clone(),
        service: target.service.clone(),
        healthy: status.count.healthy_weight,
        normal: status.normal,
        declared: *is_declared,
    };
    let compared = targets.iter().filter(|_| decision.plan.targets.len() > 1).map(size);
    compared.filter(|size| size.normal > 0 || size.healthy > 0).collect()
}

/// Returns the present overload. If there is none, returns the overload that targets have prevented
/// by taking more than their ceilings.
pub(super) fn overload(view: &FederationView, decision: &Decision) -> Option<Overload> {
    if decision.candidates.len() < 2 {
        return None;
    }
    let policy = &decision.plan.policy;
    let passing = Vec::from_iter(decision.candidates.iter().map(|candidate| candidate.status));
    let ceilings = ceilings(policy, &passing);
    let statuses = Vec::from_iter((0..passing.len()).map(|at| decision.status(at)));
    let division = Division::new(policy, &statuses, &ceilings, LOAD_MAX);
    let loads = division.loads(&statuses);

    let present = highest_overload(&loads, &simplest_loads(&statuses));
    let avoided = || {
        let lacks_instances =
            |status: &TargetStatus| status.is_usable() && !status.is_complete(policy);
        if !division.relieves_others || !passing.iter().any(lacks_instances) {
            return None;
        }
        let unrelieved = Division::new(policy, &statuses, &ceilings, ANY_LOAD);
        highest_overload(&unrelieved.loads(&statuses), &loads)
    };
    let (target, load) = present.or_else(avoided)?;

    let dc = decision.candidates[target].target.datacenter(view);
    let text = match present {
        Some(_) => format!("{dc} gets {load:.1} times its normal load"),
        None if decision.moved > 0 => format!(
            "only some lookups move, because all would give {dc} {load:.1} times its normal load"
        ),
        None => {
            format!("lookups stay, because a move would give {dc} {load:.1} times its normal load")
        }
    };
    let percent = (100.0 * load).round() as u32;
    Some(Overload { datacenter: dc.clone(), percent, avoided: present.is_none(), text })
}

/// Returns the loads if all callers used their first target with a healthy instance.
fn simplest_loads(statuses: &[TargetStatus]) -> Vec<f64> {
    let unlimited = Vec::from_iter(statuses.iter().map(|status| {
        let TargetStatus { count, normal, reachable, is_blocked, .. } = *status;
        TargetStatus { count, normal, reachable, is_blocked, ..TargetStatus::default() }
    }));
    let policy = FailoverPolicy { min_healthy: MinHealthy::Instances(1), ..Default::default() };
    Division::new(&policy, &unlimited, &ceilings(&policy, &unlimited), LOAD_MAX).loads(&unlimited)
}

/// Returns the target with the highest of the `loads`, and that load, if it is above 2 and above all loads of the `alternative`.
fn highest_overload(loads: &[f64], alternative: &[f64]) -> Option<(usize, f64)> {
    let highest = loads.iter().copied().enumerate().max_by(|one, other| one.1.total_cmp(&other.1));
    let limit = alternative.iter().copied().fold(LOAD_MAX, f64::max);
    highest.filter(|(_, load)| *load > limit + EPSILON)
}
