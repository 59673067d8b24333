//! Examples and properties of ceilings and shares.

use api::failover_policy::{InstanceCount, MinHealthy, ReturnMode};
use proptest::prelude::*;
use state::failovers::{CeilingCause, StoredCeiling};

use super::*;
use crate::failover::fixture::dc;

/// A target that normally has ten instances of weight 1, or more if more are healthy.
pub(in crate::failover) fn target(healthy: usize) -> TargetStatus {
    sized(healthy, healthy.max(10), 1)
}

pub(in crate::failover) fn sized(healthy: usize, total: usize, weight: u16) -> TargetStatus {
    let sum = |instances: usize| instances as u64 * u64::from(weight);
    let healthy_weight = sum(healthy);
    let total_weight = sum(total);
    let count = InstanceCount {
        healthy,
        total,
        healthy_weight,
        total_weight,
        weight_max: weight,
        ..InstanceCount::default()
    };
    TargetStatus {
        count,
        normal: total_weight,
        counted: total_weight,
        has_failures: healthy < total,
        reachable: true,
        ..TargetStatus::default()
    }
}

fn in_order(min: u32) -> FailoverPolicy {
    FailoverPolicy { min_healthy: MinHealthy::Instances(min), ..FailoverPolicy::default() }
}

fn by_capacity() -> FailoverPolicy {
    FailoverPolicy { mode: FailoverMode::ByCapacity, ..FailoverPolicy::default() }
}

/// Takes the healthy and the normal instances of each target.
fn shares_of<const N: usize>(policy: &FailoverPolicy, sizes: [(usize, usize); N]) -> Vec<u8> {
    percents(policy, sizes.map(|(healthy, all)| sized(healthy, all, 1)))
}

fn percents<const N: usize>(policy: &FailoverPolicy, targets: [TargetStatus; N]) -> Vec<u8> {
    divide(policy, &targets).into_iter().map(percent).collect()
}

fn weighted<const N: usize>(weights: [u32; N], mut targets: [TargetStatus; N]) -> Vec<u8> {
    zip(&mut targets, weights).for_each(|(target, weight)| target.weight = weight);
    percents(
        &FailoverPolicy { mode: FailoverMode::Weights([(dc(1), 1)].into()), ..in_order(1) },
        targets,
    )
}

fn drained(drained: u8, target: TargetStatus) -> TargetStatus {
    TargetStatus { drained, ..target }
}

fn stored(percent: u8, target: TargetStatus) -> TargetStatus {
    TargetStatus { stored: Some(percent), ..target }
}

#[test]
fn the_first_target_with_enough_instances_answers() {
    assert_eq!(percents(&in_order(1), [1, 5].map(target)), [100, 0]);
    assert_eq!(percents(&in_order(2), [1, 5, 5].map(target)), [0, 100, 0]);
    let lost = TargetStatus { reachable: false, ..target(3) };
    assert_eq!(percents(&in_order(1), [target(0), lost, target(2)]), [0, 0, 100]);
    assert_eq!(percents(&in_order(1), [0, 0].map(target)), [0, 0]);
}

#[test]
fn below_half_a_target_passes_on_what_it_cannot_carry() {
    let default = FailoverPolicy::default();
    let kept = [5, 4, 2, 1, 0].map(|healthy| shares_of(&default, [(healthy, 10), (10, 10)])[0]);
    assert_eq!(kept, [100, 50, 25, 12, 0]);
}

#[test]
fn moved_lookups_fill_the_other_targets_in_order() {
    let default = FailoverPolicy::default();
    assert_eq!(shares_of(&default, [(0, 10), (10, 10), (10, 10)]), [0, 100, 0]);
    assert_eq!(shares_of(&default, [(0, 10), (2, 2), (10, 10)]), [0, 20, 80]);
    assert_eq!(shares_of(&default, [(0, 10), (4, 10), (10, 10)]), [0, 24, 76]);
    assert_eq!(shares_of(&default, [(2, 10), (3, 3), (2, 2)]), [43, 34, 23]);
}

#[test]
fn a_failure_just_after_growth_moves_the_demand_of_all_instances() {
    let grown = TargetStatus { in_use: 20, ..target(0) };
    assert_eq!(percents(&FailoverPolicy::default(), [grown, target(10), target(10)]), [0, 50, 50]);
}

#[test]
fn senders_divide_the_room_of_a_target() {
    let sizes = [(0, 10), (10, 10), (0, 10), (30, 30)];
    assert_eq!(shares_of(&FailoverPolicy::default(), sizes), [0, 50, 0, 50]);

    let back_after = |cause| {
        let waiting = target(10).with_stored(Some(&StoredCeiling { cause, ..Default::default() }));
        percents(&FailoverPolicy::default(), [target(0), waiting, target(10)])
    };
    assert_eq!(back_after(CeilingCause::Failure), [0, 50, 50]);
    assert_eq!(back_after(CeilingCause::Connection), [0, 0, 100], "its own callers have stayed");
}

#[test]
fn a_number_or_a_manual_return_keeps_the_lookups_together() {
    let manual = FailoverPolicy { returns: ReturnMode::Manual, ..FailoverPolicy::default() };
    for policy in [in_order(1), manual] {
        assert_eq!(shares_of(&policy, [(1, 10), (10, 10)]), [100, 0]);
        assert_eq!(shares_of(&policy, [(0, 10), (1, 1), (10, 10)]), [0, 100, 0]);
    }
}

#[test]
fn a_percentage_moves_the_lookups_for_which_others_have_room() {
    let half = FailoverPolicy { min_healthy: MinHealthy::Percent(50), ..FailoverPolicy::default() };
    assert_eq!(shares_of(&half, [(4, 10), (10, 10)]), [0, 100]);
    assert_eq!(shares_of(&half, [(4, 10), (5, 5)]), [50, 50]);
    assert_eq!(shares_of(&half, [(4, 10), (1, 1)]), [88, 12], "both have a load of 2.2");
}

#[test]
fn a_hold_down_gives_way_to_an_overload_but_a_manual_return_does_not() {
    let waiting = TargetStatus { awaits_permission: true, ..stored(0, target(10)) };
    let manual = FailoverPolicy { returns: ReturnMode::Manual, ..FailoverPolicy::default() };
    let with = |policy, others| percents(policy, [waiting, sized(others, others, 1)])[0];
    let policies = [FailoverPolicy::default(), in_order(1), manual];
    assert_eq!(policies.each_ref().map(|policy| with(policy, 10)), [0, 0, 0]);
    assert_eq!(policies.each_ref().map(|policy| with(policy, 1)), [90, 90, 0]);
}

#[test]
fn if_all_targets_wait_for_an_operator_each_takes_what_it_can_carry() {
    let manual = FailoverPolicy { returns: ReturnMode::Manual, ..FailoverPolicy::default() };
    let waiting = |healthy| TargetStatus { awaits_permission: true, ..stored(0, target(healthy)) };
    assert_eq!(percents(&manual, [10, 10].map(waiting)), [100, 0]);
    assert_eq!(percents(&manual, [2, 10].map(waiting)), [25, 75]);
}

#[test]
fn targets_with_too_few_instances_answer_together() {
    assert_eq!(percents(&in_order(3), [2, 1, 2].map(target)), [40, 20, 40]);
    assert_eq!(percents(&in_order(3), [target(2), drained(100, target(2))]), [100, 0]);
}

#[test]
fn weights_of_a_policy_do_not_depend_on_the_weights_of_instances() {
    assert_eq!(weighted([90, 10], [target(10), sized(10, 10, 10)]), [90, 10]);
    assert_eq!(weighted([90, 10], [drained(50, target(10)), sized(10, 10, 10)]), [45, 55]);
}

#[test]
fn a_weighted_target_loses_its_share_in_proportion_to_its_damage() {
    assert_eq!(weighted([90, 10, 0], [8, 10, 10].map(target)), [90, 10, 0]);
    assert_eq!(weighted([90, 10, 0], [4, 10, 10].map(target)), [45, 55, 0]);
    assert_eq!(weighted([90, 10, 0], [10, 0, 10].map(target)), [100, 0, 0]);
}

#[test]
fn by_capacity_keeps_what_the_local_instances_can_take() {
    assert_eq!(percents(&by_capacity(), [8, 10, 40].map(target)), [100, 0, 0]);
    assert_eq!(percents(&by_capacity(), [4, 10, 40].map(target)), [50, 10, 40]);
    assert_eq!(percents(&by_capacity(), [target(6), sized(2, 2, 10)]), [75, 25]);
    assert_eq!(percents(&by_capacity(), [4, 0, 0].map(target)), [100, 0, 0]);
}

#[test]
fn spill_only_moves_the_part_of_the_missing_instances() {
    let spill = FailoverPolicy { mode: FailoverMode::Spill, ..in_order(4) };
    assert_eq!(percents(&spill, [4, 9].map(target)), [100, 0]);
    assert_eq!(percents(&spill, [1, 9].map(target)), [25, 75]);
    assert_eq!(percents(&spill, [1, 2, 9].map(target)), [25, 50, 25]);
    assert_eq!(percents(&spill, [1, 3, 9].map(target)), [25, 75, 0]);
    assert_eq!(percents(&spill, [1, 0].map(target)), [100, 0]);
}

#[test]
fn a_degraded_target_only_loses_what_its_substitute_can_carry() {
    let with = |substitute| {
        let degraded = TargetStatus { is_degraded: true, ..target(20) };
        percents(&in_order(1), [target(0), degraded, sized(substitute, substitute, 1)])
    };
    assert_eq!([0, 1, 16].map(with), [[0, 100, 0], [0, 94, 6], [0, 0, 100]]);
}

#[test]
fn ceilings_give_way_if_no_other_target_accepts_the_lookups() {
    let policy = in_order(1);
    assert_eq!(percents(&policy, [drained(100, target(10)), target(0)]), [100, 0]);
    assert_eq!(percents(&policy, [stored(0, target(10)), target(0)]), [100, 0]);
    assert_eq!(percents(&policy, [stored(0, target(10)), drained(100, target(10))]), [100, 0]);
    let manual = FailoverPolicy { returns: ReturnMode::Manual, ..in_order(1) };
    let waiting = TargetStatus { awaits_permission: true, ..stored(0, target(10)) };
    assert_eq!(percents(&manual, [waiting, drained(100, target(10))]), [0, 100]);
    assert_eq!(percents(&policy, [stored(0, target(1)), target(0), target(30)]), [0, 0, 100]);
    let damaged = stored(50, target(4));
    assert_eq!(percents(&by_capacity(), [damaged, drained(100, target(10))]), [100, 0]);
}

#[test]
fn a_target_that_callers_cannot_reach_only_answers_if_no_other_one_can() {
    let policy = in_order(5);
    let blocked = TargetStatus { is_blocked: true, ..target(10) };
    for other in [target(10), drained(100, target(10)), stored(0, target(10)), target(1)] {
        assert_eq!(percents(&policy, [target(0), blocked, other]), [0, 0, 100]);
    }
    assert_eq!(percents(&policy, [target(0), blocked, blocked]), [0, 100, 0]);
}

/// Something that makes a target worse.
#[derive(Debug, Clone, Copy)]
pub(in crate::failover) enum Damage {
    Failures(usize),
    Loss,
    Degradation,
    BlockedPath,
    Errors(u8),
    Drain(u8),
}

impl Damage {
    pub(in crate::failover) fn apply(self, target: &mut TargetStatus) {
        match self {
            Damage::Failures(failed) => {
                let count = &mut target.count;
                count.healthy = count.healthy.saturating_sub(failed);
                count.healthy_weight = count.healthy as u64 * u64::from(count.weight_max);
                target.has_failures = true;
            }
            Damage::Loss => target.reachable = false,
            Damage::Degradation => target.is_degraded = true,
            Damage::BlockedPath => target.is_blocked = true,
            Damage::Errors(kept) => target.errors = Some(kept.min(target.errors.unwrap_or(100))),
            Damage::Drain(percent) => target.drained = target.drained.max(percent),
        }
    }
}

pub(in crate::failover) fn any_damage() -> impl Strategy<Value = Damage> {
    prop_oneof![
        4 => (1..30_usize).prop_map(Damage::Failures),
        1 => Just(Damage::Loss),
        1 => Just(Damage::Degradation),
        1 => Just(Damage::BlockedPath),
        1 => (0..4_u8).prop_map(|step| Damage::Errors(25 * step)),
        1 => (1..=10_u8).prop_map(|step| Damage::Drain(10 * step)),
    ]
}

/// A policy with intact targets of different sizes.
pub(in crate::failover) fn any_federation()
-> impl Strategy<Value = (FailoverPolicy, Vec<TargetStatus>)> {
    let targets = proptest::collection::vec((0..30_usize, 1..12_u16, 0..4_u32), 2..5);
    let minimum = prop_oneof![
        (1..5_u32).prop_map(MinHealthy::Instances),
        (1..=100_u8).prop_map(MinHealthy::Percent)
    ];
    (0..4, minimum, targets).prop_map(|(kind, min_healthy, targets)| {
        let mode = match kind {
            0 => FailoverMode::InOrder,
            1 => FailoverMode::Weights([(dc(1), 1)].into()),
            2 => FailoverMode::Spill,
            _ => FailoverMode::ByCapacity,
        };
        let target = |(size, weight, part)| TargetStatus {
            weight: if kind == 1 { part } else { 0 },
            ..sized(size, size, weight)
        };
        let policy = FailoverPolicy { min_healthy, mode, ..Default::default() };
        (policy, targets.into_iter().map(target).collect())
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn only_usable_targets_answer_and_none_is_overloaded_beside_one_with_room(
        (policy, mut targets) in any_federation(),
        waiting in proptest::option::of((0..4_usize, 0..10_u8)),
        events in proptest::collection::vec((0..4_usize, any_damage()), 1..8),
    ) {
        let len = targets.len();
        if let Some((at, steps)) = waiting {
            targets[at % len].stored = Some(10 * steps);
        }
        for (at, damage) in events {
            damage.apply(&mut targets[at % len]);
            let ceilings = ceilings(&policy, &targets);
            let division = Division::new(&policy, &targets, &ceilings, LOAD_MAX);
            let loads = division.loads(&targets);
            let is_free = |at: &usize| Hold::of(&policy, &targets[*at], &ceilings[*at]) == Hold::default();
            let has_room = (0..len).filter(is_free).any(|at| loads[at] < LOAD_MAX - 1e-6);
            for at in 0..len {
                let share = division.shares[at];
                prop_assert!(share == 0.0 || targets[at].is_usable());
                let has_received = share > division.demand.offers[at] * ceilings[at].value() + 1e-6;
                if policy.overflows() && has_room && has_received {
                    prop_assert!(loads[at] <= LOAD_MAX + 1e-6, "{loads:?}: {targets:#?}");
                }
            }
        }
    }

    #[test]
    fn damage_to_other_targets_moves_nothing_from_an_intact_one(
        (policy, mut targets) in any_federation(),
        (at, damage) in (1..4_usize, any_damage()),
    ) {
        let before = divide(&policy, &targets);
        let is_intact = Ceiling::of(&policy, &targets[0]).value() == 1.0;
        if is_intact && policy.mode.weights().is_none() && at < targets.len() {
            damage.apply(&mut targets[at]);
            prop_assert_eq!(divide(&policy, &targets), before);
        }
    }

    #[test]
    fn each_step_of_a_drain_moves_its_own_part(
        (policy, mut targets) in any_federation(),
        (at, step) in (0..4_usize, 1..=10_u8),
    ) {
        let at = at % targets.len();
        let before = divide(&policy, &targets);
        targets[at].drained = 10 * step;
        let after = divide(&policy, &targets)[at];
        let expected = before[at] * f64::from(10 - step) / 10.0;
        if targets.iter().all(|it| it.is_sufficient(&policy)) {
            prop_assert!((after - expected).abs() < 1e-6, "{after} instead of {expected}");
        }
    }
}
