//! Tells operators what lookups wait for before they move back after a failover, by the rules of
//! [`crate::failover::returns::progress`].
//!
//! A *target* is the instances of a service in one datacenter. After a failure, the leader stores a
//! *ceiling*, a limit on the target's lookups. The target is *complete* once it is reachable, and has enough
//! healthy instances to take all lookups back.

use answers::forecast::PendingReturn;
use api::failover_policy::{FailoverMode, FailoverPolicy, InstanceCount, MinHealthy};
use primitives::duration;
use state::failovers::{ReturnPhase, StoredCeiling};
use topology::Datacenter;

use crate::failover::{
    decision::{
        Decision,
        candidate::Candidate,
        ceiling::{Evidence, TargetStatus, ceilings},
        shares::percent,
    },
    facts::view::FederationView,
    returns::progress::{hold_down, needs_permission},
};

/// Describes the return to the first target with a stored ceiling that is complete again, or else to the
/// first with a stored ceiling at all; `None` if no target has one.
pub(super) fn describe(view: &FederationView, decision: &Decision) -> Option<PendingReturn> {
    let policy = &decision.plan.policy;
    let candidates = &decision.candidates;
    let statuses = Vec::from_iter(candidates.iter().map(|candidate| candidate.status));
    let left = (0..candidates.len()).filter(|at| candidates[*at].stored.is_some());
    let (complete, incomplete): (Vec<_>, Vec<_>) =
        left.partition(|at| statuses[*at].is_complete(policy));
    let at = *complete.first().or(incomplete.first())?;

    let datacenter = |at: usize| candidates[at].target.datacenter(view);
    let dc = datacenter(at);
    let status = &statuses[at];
    let stored = candidates[at].stored.as_ref()?;
    let present = ceilings(policy, &statuses)[at];
    let lacks_evidence = status.evidence == Evidence::Awaited
        || (status.evidence == Evidence::Missing && complete.is_empty());

    let is_at_limit = present.instances <= present.stored;

    let mut needs_operator = false;
    let text = if lacks_evidence {
        format!("lookups move back when the instances in {dc} are confirmed")
    } else if !status.reachable {
        format!("lookups move back when {dc} is reachable")
    } else if !status.has_recovered(policy) || (complete.is_empty() && is_at_limit) {
        let Candidate { size, is_declared, .. } = candidates[at];
        let instances = if is_declared { status.normal } else { size.instances };
        shortage(policy, dc, status, instances as usize)
    } else if status.is_blocked {
        format!("lookups move back when the path checks to {dc} pass")
    } else if present.errors <= present.stored {
        format!("lookups move back when the errors in {dc} end")
    } else if present.degraded <= present.stored {
        format!("lookups move back when {dc} is healthy")
    } else if is_at_limit {
        format!("lookups move back when {dc} has more healthy instances")
    } else if needs_permission(policy, stored) {
        needs_operator = true;
        if decision.moved == 0 && status.drained == 0 {
            format!(
                "{dc} answers because no other datacenter may; the wait ends when an operator runs causeway failover return"
            )
        } else {
            "lookups move back when an operator runs causeway failover return".to_owned()
        }
    } else {
        let part = decision.parts.iter().find(|part| part.target == at);
        delay(policy, status, stored, part.map_or(0, |part| percent(part.share)))
    };

    Some(PendingReturn {
        text,
        incomplete: incomplete.into_iter().map(datacenter).cloned().collect(),
        needs_operator,
    })
}

/// Describes what an incomplete target needs before lookups return: a sum of weights if its
/// instances have different weights and their sum is too low, and otherwise a number of instances.
/// `before` is the normal number of instances.
fn shortage(
    policy: &FailoverPolicy,
    dc: &Datacenter,
    status: &TargetStatus,
    before: usize,
) -> String {
    let InstanceCount { healthy, healthy_weight, total, total_weight, .. } = status.count;
    let part = |weight: u64, percent: u8| (weight * u64::from(percent)).div_ceil(100);
    let (instances, weight) = match policy.min_healthy {
        _ if policy.mode == FailoverMode::Spill => (1, 0),
        MinHealthy::Instances(instances) => (u64::from(instances), 0),
        MinHealthy::Percent(percent) => (1, part(status.counted, percent)),
    };
    let weight = weight.max(part(status.normal, policy.return_healthy.0));

    let each = (total_weight / total.max(1) as u64).max(1);
    let is_even = total_weight == each * total as u64
        && healthy_weight == each * healthy as u64
        && status.normal <= each * before.max(total) as u64;
    if !is_even && healthy_weight < weight {
        return format!(
            "lookups move back when the weights of the healthy instances in {dc} add up to {weight} (now {healthy_weight})"
        );
    }

    let required = if is_even { instances.max(weight.div_ceil(each)) } else { instances };
    if required == 1 {
        return format!("lookups move back when {dc} has a healthy instance");
    }
    format!("lookups move back when {dc} has {required} healthy instances (now {healthy})")
}

/// Describes what still delays the return to a target that has recovered: a drain, the steps or the hold-down time.
/// `share` is the percentage of the lookups that it gets.
fn delay(
    policy: &FailoverPolicy,
    status: &TargetStatus,
    stored: &StoredCeiling,
    share: u8,
) -> String {
    if stored.phase == ReturnPhase::Rising && status.drained == 100 {
        "lookups move back when the drain ends".to_owned()
    } else if stored.phase == ReturnPhase::Rising {
        format!("{} % of the lookups have moved back", stored.percent.max(share))
    } else if stored.relapses > 0 {
        let time = duration::format(hold_down(policy, stored));
        format!(
            "lookups move back after the hold-down time, which is {time} because of repeated failures"
        )
    } else {
        "lookups move back after the hold-down time".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use api::failover_policy::ReturnMode;
    use serde_json::json;
    use state::failovers::ServiceFailover;

    use super::*;
    use crate::failover::{
        fixture::TestFederation,
        reports::forecast::{Services, forecast},
    };

    #[test]
    fn only_a_manual_return_to_a_recovered_target_needs_an_operator() {
        for (returns, phase, passing, expected) in [
            (ReturnMode::Manual, ReturnPhase::Waiting, 2, true),
            (ReturnMode::Manual, ReturnPhase::Waiting, 0, false),
            (ReturnMode::Manual, ReturnPhase::Permitted, 2, false),
            (ReturnMode::Auto, ReturnPhase::Waiting, 2, false),
        ] {
            let mut federation = TestFederation::new(2);
            federation.policy = Some(FailoverPolicy { returns, ..FailoverPolicy::default() });
            federation.register(1, "web", "v1", passing, 2 - passing);
            federation.register(2, "web", "v1", 2, 0);
            let ceilings =
                vec![StoredCeiling { target: "web in dc1".into(), phase, ..Default::default() }];
            let failover = ServiceFailover { ceilings, ..Default::default() };
            federation.store_failover(1, "web", failover);

            let answer = json!(forecast(&federation.views()[0], Services::All, &[], &[]).unwrap());
            let pending = &answer["Services"][0]["PendingReturn"];
            assert!(pending.is_object(), "{answer}");
            assert_eq!(pending["NeedsOperator"].as_bool().unwrap_or(false), expected, "{pending}");
        }
    }
}
