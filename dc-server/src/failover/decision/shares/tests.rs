//! Examples and invariants of the choice between failover targets.

use api::failover_policy::MinHealthy;
use proptest::prelude::*;

use super::*;

fn policy(min: u32) -> FailoverPolicy {
    FailoverPolicy { min_healthy: MinHealthy::Instances(min), ..FailoverPolicy::default() }
}

fn targets(healthy: &[usize]) -> Vec<TargetStatus> {
    let target = |healthy: &usize| TargetStatus {
        count: InstanceCount {
            healthy: *healthy,
            total: 10.max(*healthy),
            ..InstanceCount::default()
        },
        reachable: true,
        ..TargetStatus::default()
    };
    healthy.iter().map(target).collect()
}

/// Returns the number of instances of each target in the answer.
fn instances(parts: &[TargetPart], targets: &[TargetStatus]) -> Vec<usize> {
    let mut found = vec![0; targets.len()];
    for part in parts {
        let healthy = targets[part.target].count.healthy;
        found[part.target] = part.portion.limit.unwrap_or(healthy).min(healthy);
    }
    found
}

fn chosen(min: u32, healthy: &[usize], active: Option<ActiveFailover>) -> Vec<usize> {
    let targets = targets(healthy);
    instances(&choose(&policy(min), &targets, active.as_ref()), &targets)
}

fn active(target: usize, returning: Option<(usize, u8)>) -> Option<ActiveFailover> {
    Some(ActiveFailover { target, returning, ignores_checks: false })
}

#[test]
fn the_first_target_with_enough_instances_answers() {
    assert_eq!(chosen(1, &[1, 5], None), [1, 0]);
    assert_eq!(chosen(2, &[1, 5, 5], None), [0, 5, 0]);
    assert_eq!(chosen(2, &[0, 1, 2], None), [0, 0, 2]);
    assert_eq!(choose(&policy(2), &targets(&[0, 0]), None), [TargetPart::all(0)]);
}

#[test]
fn targets_with_too_few_instances_answer_together() {
    assert_eq!(chosen(3, &[2, 1, 2], None), [2, 1, 0], "as many as are needed");
    assert_eq!(chosen(9, &[2, 0, 2], None), [2, 0, 2]);
}

#[test]
fn an_unreachable_target_is_never_chosen() {
    let mut targets = targets(&[0, 3, 2]);
    targets[1].reachable = false;
    assert_eq!(choose(&policy(1), &targets, None), [TargetPart::all(2)]);
    assert_eq!(choose(&policy(3), &targets, None), [TargetPart::all(2)]);
}

#[test]
fn lookups_stay_away_until_they_may_return() {
    assert_eq!(chosen(1, &[9, 9, 9], active(1, None)), [0, 9, 0]);
    assert_eq!(chosen(1, &[9, 0, 9], active(1, None)), [9, 0, 0], "a needed move is immediate");
    assert_eq!(chosen(1, &[9, 9, 9], active(2, Some((1, 100)))), [0, 9, 0]);
}

#[test]
fn lookups_return_in_steps() {
    let at = |percent| chosen(1, &[10, 10], active(1, Some((0, percent))));
    assert_eq!([10, 50, 90].map(at), [[1, 9], [5, 5], [9, 1]]);
    let at = |percent| chosen(1, &[30, 10], active(1, Some((0, percent))));
    assert_eq!([10, 50].map(at), [[1, 10], [10, 10]]);
}

#[test]
fn weights_correct_the_rounding() {
    let parts = choose(&policy(1), &targets(&[1, 1]), active(1, Some((0, 20))).as_ref());
    let weights: Vec<_> = parts.iter().map(|part| part.portion.weight).collect();
    assert_eq!(weights, [Some(25), Some(100)], "a fifth of the lookups");
}

#[test]
fn weights_divide_the_lookups_while_all_are_healthy() {
    let divided = |healthy: &[usize], weights: &[u32]| {
        let mut targets = targets(healthy);
        targets.iter_mut().zip(weights).for_each(|(target, weight)| target.weight = *weight);
        instances(&choose(&policy(1), &targets, None), &targets)
    };
    assert_eq!(divided(&[9, 9, 9], &[9, 1, 0]), [9, 1, 0]);
    assert_eq!(divided(&[0, 9, 9], &[9, 1, 0]), [0, 9, 0], "the order decides on the rest");
    assert_eq!(divided(&[9, 0, 9], &[9, 1, 0]), [9, 0, 0]);
}

#[test]
fn drained_targets_answer_less_and_less() {
    let drained = |healthy: &[usize], percent| {
        let mut targets = targets(healthy);
        targets[0].drained = percent;
        instances(&choose(&policy(1), &targets, None), &targets)
    };
    assert_eq!(drained(&[10, 10], 10), [9, 1]);
    assert_eq!(drained(&[10, 10], 50), [5, 5]);
    assert_eq!(drained(&[10, 10], 100), [0, 10]);
    assert_eq!(drained(&[10, 0], 100), [10, 0], "there is nowhere else to go");
}

#[test]
fn spill_only_adds_missing_instances() {
    let spill = |min, healthy: &[usize]| {
        let targets = targets(healthy);
        let policy = FailoverPolicy { spill: true, ..policy(min) };
        instances(&choose(&policy, &targets, None), &targets)
    };
    assert_eq!(spill(2, &[2, 9]), [2, 0]);
    assert_eq!(spill(4, &[1, 2, 9]), [1, 2, 1]);
    assert_eq!(spill(4, &[1, 0, 0]), [1, 0, 0]);
}

#[test]
fn a_target_that_is_not_complete_yet_is_the_last_choice() {
    let mut targets = targets(&[1, 0, 30]);
    targets[0].is_recovering = true;
    let chosen = |targets: &[TargetStatus]| {
        instances(&choose(&policy(1), targets, active(1, None).as_ref()), targets)
    };
    assert_eq!(chosen(&targets), [0, 0, 30], "the one that answered until now has failed, too");
    targets[2].count.healthy = 0;
    assert_eq!(chosen(&targets), [1, 0, 0]);
}

#[test]
fn failing_instances_answer_only_while_they_exist() {
    let mut targets = targets(&[0, 5]);
    let limited = ActiveFailover { target: 0, returning: None, ignores_checks: true };
    let chosen = |targets: &[TargetStatus]| choose(&policy(1), targets, Some(&limited))[0].target;
    assert_eq!(chosen(&targets), 1, "all of them were deregistered");
    targets[0].count.failing = 5;
    assert_eq!(chosen(&targets), 0);
    let parts = choose(&policy(1), &targets, Some(&limited));
    assert!(parts.len() == 1 && parts[0].portion.ignores_checks);
    targets[0].drained = 100;
    assert_eq!(chosen(&targets), 1, "they were stopped for the maintenance");
}

#[test]
fn the_last_instances_of_a_weighted_target_get_only_their_part() {
    let mut targets = targets(&[1, 10]);
    targets.iter_mut().for_each(|target| target.weight = 50);
    let parts = choose(&policy(1), &targets, None);
    assert_eq!(instances(&parts, &targets), [1, 10]);
    assert!(parts[0].portion.weight < parts[1].portion.weight, "{parts:?}");
}

#[test]
fn a_drained_target_does_not_pass_lookups_back_to_the_last_instances() {
    let mut targets = targets(&[1, 10, 10]);
    (targets[0].weight, targets[2].weight) = (50, 50);
    targets[1].drained = 100;
    let parts = choose(&policy(1), &targets, None);
    targets[1].fail();
    assert_eq!(parts, choose(&policy(1), &targets, None));
}

#[test]
fn by_capacity_keeps_what_the_local_instances_can_take() {
    let by_capacity = FailoverPolicy { by_capacity: true, ..policy(1) };
    let divided = |healthy: &[usize], active: Option<ActiveFailover>| {
        let targets = targets(healthy);
        instances(&choose(&by_capacity, &targets, active.as_ref()), &targets)
    };
    assert_eq!(divided(&[8, 10, 40], None), [8, 0, 0]);
    assert_eq!(divided(&[4, 10, 40], None), [4, 1, 4]);
    assert_eq!(divided(&[0, 10, 40], active(1, None)), [0, 10, 40]);
    assert_eq!(divided(&[4, 0, 0], None), [4, 0, 0]);
}

fn any_target() -> impl Strategy<Value = TargetStatus> {
    let drained = prop_oneof![3 => Just(0), 1 => Just(100), 1 => 1..100_u8];
    (0..30_usize, prop::bool::weighted(0.8), drained, 0..3_u32).prop_map(
        |(healthy, reachable, drained, weight)| TargetStatus {
            count: InstanceCount { healthy, total: 30, ..InstanceCount::default() },
            reachable,
            drained,
            weight,
            ..TargetStatus::default()
        },
    )
}

proptest! {
    #[test]
    fn no_answer_is_empty_while_an_instance_is_healthy(
        min in 1..9_u32,
        targets in proptest::collection::vec(any_target(), 1..5),
        active in prop::option::of((0..5_usize, prop::option::of((0..5_usize, 0..=100_u8)))),
        (spill, by_capacity) in any::<(bool, bool)>(),
    ) {
        let count = targets.len();
        let active = active.map(|(target, returning)| ActiveFailover {
            target: target % count,
            returning: returning.map(|(target, percent)| (target % count, percent)),
            ignores_checks: false,
        });
        let policy = FailoverPolicy { spill, by_capacity, ..policy(min) };
        let parts = choose(&policy, &targets, active.as_ref());
        let found = instances(&parts, &targets);
        let sum = |reachable| -> usize {
            targets.iter().zip(&found).filter(|(it, _)| it.reachable == reachable).map(|it| it.1).sum()
        };
        prop_assert_eq!(sum(true) > 0, targets.iter().any(TargetStatus::is_usable));
        prop_assert!(sum(true) == 0 || sum(false) == 0, "unreachable instances: {found:?}");
        for part in &parts {
            prop_assert!(part.portion.limit.is_none_or(|limit| limit > 0));
        }
    }

    #[test]
    fn a_failure_removes_no_instances_of_other_targets(
        min in 1..9_u32,
        mut targets in proptest::collection::vec(any_target(), 2..5),
        (failing, failed, drained) in (0..4_usize, 1..30_usize, 0..4_usize),
        mode in 0..4,
    ) {
        let policy = FailoverPolicy { spill: mode == 1, by_capacity: mode == 2, ..policy(min) };
        for (at, target) in targets.iter_mut().enumerate() {
            target.weight *= u32::from(mode == 0);
            // One datacenter is drained at a time.
            target.drained *= u8::from(at == drained);
        }
        let before = instances(&choose(&policy, &targets, None), &targets);
        let failing = failing % targets.len();
        targets[failing].count.healthy = targets[failing].count.healthy.saturating_sub(failed);
        let after = instances(&choose(&policy, &targets, None), &targets);
        for at in (0..targets.len()).filter(|at| *at != failing && targets[*at].reachable) {
            prop_assert!(after[at] >= before[at], "{before:?}, then {after:?}");
        }
    }

    #[test]
    fn each_step_of_a_drain_moves_only_its_share(local in 5..40_usize, remote in 5..40_usize) {
        let mut before = 0.0;
        for percent in (0..=100).step_by(10) {
            let mut targets = targets(&[local, remote]);
            targets[0].drained = percent;
            let parts = choose(&policy(1), &targets, None);
            let load = |part: &TargetPart| {
                let all = targets[part.target].count.healthy;
                let weight = f64::from(part.portion.weight.unwrap_or(100));
                part.portion.limit.unwrap_or(all) as f64 * weight
            };
            let sum: f64 = parts.iter().map(load).sum();
            let moved: f64 = parts.iter().filter(|part| part.target == 1).map(load).sum();
            let share = 100.0 * moved / sum;
            prop_assert!((share - f64::from(percent)).abs() < 2.0, "{share} at {percent}");
            prop_assert!(share - before < 13.0, "{before} to {share}");
            before = share;
        }
    }
}
