//! How ceilings fall and rise, at given times.

use api::failover_policy::{FailoverMode, MinHealthy};
use proptest::prelude::*;

use super::*;
use crate::failover::{
    decision::shares::{
        percent,
        tests::{any_damage, any_federation, sized},
    },
    fixture::{candidate, dc},
};

/// A leader, and a service that normally has 30 instances in each datacenter.
struct Timeline {
    policy: FailoverPolicy,
    memory: ProgressMemory,
    stored: Vec<StoredCeiling>,
    statuses: Vec<TargetStatus>,
}

impl Timeline {
    fn new(policy: FailoverPolicy) -> Self {
        let (memory, stored, statuses) = Default::default();
        Self { policy, memory, stored, statuses }
    }

    fn manual() -> Self {
        Self::new(FailoverPolicy { returns: ReturnMode::Manual, ..FailoverPolicy::default() })
    }

    /// Returns the percentages of the targets, given their healthy instances at a time in seconds.
    fn at<const N: usize>(&mut self, now: u64, healthy: [usize; N]) -> Vec<u8> {
        self.advance(now, &healthy.map(|healthy| sized(healthy, 30, 1)))
    }

    fn advance(&mut self, now: u64, statuses: &[TargetStatus]) -> Vec<u8> {
        self.statuses = statuses.to_vec();
        let candidates = self.candidates();
        let now = Duration::from_secs(now);
        self.stored = advance(&self.policy, &candidates, &mut self.memory, now);
        let statuses = Vec::from_iter(self.candidates().iter().map(|it| it.status));
        divide(&self.policy, &statuses).into_iter().map(percent).collect()
    }

    fn candidates(&self) -> Vec<Candidate> {
        let with_record = |(number, status): (usize, &TargetStatus)| {
            let plain = candidate(number, *status);
            let stored = self.stored.iter().find(|it| it.target == plain.name).cloned();
            Candidate { status: status.with_stored(stored.as_ref()), stored, ..plain }
        };
        (1..).zip(&self.statuses).map(with_record).collect()
    }

    /// Decides again, after the leader has learned that dc2 waits for an operator too.
    fn adopt_wait_of_dc2(&mut self) {
        let mut candidates = self.candidates();
        adopt_waits(&self.policy, &mut candidates, &["web in dc2".into()].into());
        self.stored = advance(&self.policy, &candidates, &mut self.memory, Duration::ZERO);
    }

    fn permit(&mut self) {
        self.stored = self.stored.iter().map(permit_return).collect();
    }
}

#[test]
fn lookups_return_in_steps_as_far_as_instances_are_back() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    assert_eq!(timeline.at(0, [0, 30]), [0, 100]);
    assert_eq!(timeline.at(100, [6, 30]), [0, 100]);
    assert_eq!([130, 133, 136, 200].map(|now| timeline.at(now, [6, 30])[0]), [10, 20, 25, 25]);
    assert_eq!([201, 230, 231, 260].map(|now| timeline.at(now, [24, 30])[0]), [25, 25, 35, 100]);
    assert_eq!(timeline.stored, []);
}

#[test]
fn without_overflow_lookups_only_return_when_most_instances_are_back() {
    let min_healthy = MinHealthy::Instances(1);
    let mut timeline = Timeline::new(FailoverPolicy { min_healthy, ..FailoverPolicy::default() });
    assert_eq!(timeline.at(0, [30, 30]), [100, 0]);
    assert_eq!(timeline.at(1, [0, 30]), [0, 100]);
    assert_eq!(timeline.at(100, [1, 30]), [0, 100], "1 of 30 is not enough");
    assert_eq!(timeline.at(200, [24, 30]), [0, 100]);
    assert_eq!(timeline.memory.next_check(), Some(Duration::from_secs(230)));
    assert_eq!(timeline.at(229, [24, 30]), [0, 100]);
    assert_eq!(timeline.at(230, [24, 30]), [10, 90]);
    assert_eq!(timeline.at(245, [25, 30]), [60, 40]);
    assert_eq!(timeline.at(257, [25, 30]), [100, 0]);
    assert_eq!(timeline.stored, []);
}

#[test]
fn a_partial_failover_returns_by_the_same_rules() {
    let mut timeline = Timeline::manual();
    timeline.policy.mode = FailoverMode::ByCapacity;
    assert_eq!(timeline.at(0, [18, 30]), [75, 25]);
    assert_eq!(timeline.at(1000, [30, 30]), [75, 25]);
    timeline.permit();
    assert_eq!(timeline.at(1001, [30, 30]), [75, 25]);
    assert_eq!(timeline.at(1031, [30, 30]), [85, 15]);
}

#[test]
fn a_weighted_target_returns_by_the_same_rules() {
    let mut timeline = Timeline::new(FailoverPolicy {
        mode: FailoverMode::Weights([(dc(1), 1)].into()),
        ..Default::default()
    });
    let mut at = |now, healthy| {
        let with = |healthy, weight| TargetStatus { weight, ..sized(healthy, 30, 1) };
        timeline.advance(now, &[with(30, 10), with(healthy, 90)])[1]
    };
    assert_eq!([at(0, 0), at(1, 30), at(31, 30), at(60, 30)], [0, 0, 9, 90]);
}

#[test]
fn with_spill_lookups_return_to_a_target_that_is_always_below_the_minimum() {
    let min_healthy = MinHealthy::Instances(4);
    let mut timeline = Timeline::new(FailoverPolicy {
        mode: FailoverMode::Spill,
        min_healthy,
        ..Default::default()
    });
    let mut at = |now, healthy| timeline.advance(now, &[sized(healthy, 2, 1), sized(30, 30, 1)])[0];
    assert_eq!([at(0, 2), at(1, 0), at(2, 2), at(100, 2)], [50, 0, 0, 50]);
    assert_eq!(timeline.stored, []);
}

#[test]
fn each_failure_soon_after_a_return_doubles_the_hold_down_time() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    let mut now = 0;
    for (pause, expected) in [(1, 30), (1, 60), (299, 120), (1, 240), (1, 240), (301, 30)] {
        now += pause;
        timeline.at(now, [0, 30]);
        let recovered = now;
        while timeline.at(now, [30, 30])[0] == 0 {
            now += 1;
        }
        assert_eq!(now - recovered, expected);
        now += 27;
        assert_eq!(timeline.at(now, [30, 30]), [100, 0]);
    }
}

#[test]
fn a_failure_during_the_return_is_a_relapse() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    timeline.at(0, [0, 30]);
    timeline.at(10, [30, 30]);
    assert_eq!(timeline.at(55, [30, 30]), [60, 40]);
    assert_eq!(timeline.at(56, [0, 30]), [0, 100]);
    timeline.at(57, [30, 30]);
    assert_eq!(timeline.at(116, [30, 30]), [0, 100]);
    assert_eq!(timeline.at(117, [30, 30]), [10, 90]);
}

#[test]
fn instances_that_fail_one_by_one_during_the_return_cancel_the_permission() {
    for failure_at in [20, 45] {
        let mut timeline = Timeline::manual();
        timeline.at(0, [0, 30]);
        timeline.permit();
        timeline.at(1, [30, 30]);
        timeline.at(failure_at, [30, 30]);
        (0..30).rev().for_each(|healthy| drop(timeline.at(failure_at, [healthy, 30])));
        timeline.at(50, [30, 30]);
        assert_eq!(timeline.at(1000, [30, 30]), [0, 100]);
    }
}

#[test]
fn a_new_leader_continues_the_return() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    timeline.at(0, [0, 30]);
    timeline.at(10, [30, 30]);
    assert_eq!(timeline.at(55, [30, 30]), [60, 40]);
    timeline.memory = ProgressMemory::default();
    assert_eq!(timeline.at(2, [30, 30]), [60, 40], "its clock has just started");
    assert_eq!(timeline.at(5, [30, 30]), [70, 30]);
}

#[test]
fn a_complete_target_keeps_the_lookups_that_it_had_to_take_back() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    timeline.at(0, [0, 30]);
    assert_eq!(timeline.at(1, [30, 0]), [100, 0]);
    assert_eq!(timeline.stored, []);
}

#[test]
fn the_first_target_answers_if_all_wait_for_an_operator() {
    let mut timeline = Timeline::manual();
    timeline.at(0, [0, 30]);
    assert_eq!(timeline.at(100, [30, 30]), [0, 100]);
    assert_eq!(timeline.at(101, [30, 0]), [100, 0]);
    assert_eq!(timeline.at(106, [30, 30]), [100, 0]);
    assert_eq!(timeline.at(1000, [30, 30]), [100, 0]);
    assert_eq!(timeline.stored.len(), 2, "the operator is still needed");
}

#[test]
fn a_target_that_waits_for_an_operator_avoids_substitutes_that_do_the_same() {
    let mut timeline = Timeline::manual();
    timeline.at(0, [0, 30, 30]);
    assert_eq!(timeline.at(1, [30, 30, 30]), [0, 100, 0]);
    timeline.adopt_wait_of_dc2();
    assert_eq!(timeline.at(1000, [30, 30, 30]), [0, 0, 100]);
}

#[test]
fn a_waiting_substitute_is_also_avoided_if_it_lacks_instances() {
    let mut timeline = Timeline::manual();
    timeline.at(0, [0, 30]);
    assert_eq!(timeline.at(1, [30, 10]), [0, 100]);
    timeline.adopt_wait_of_dc2();
    assert_eq!(timeline.at(2, [30, 10]), [100, 0]);
}

#[test]
fn two_damaged_targets_that_wait_for_an_operator_do_not_swap_their_callers() {
    let mut timeline = Timeline::manual();
    timeline.at(0, [0, 30]);
    assert_eq!(timeline.at(1, [12, 15]), [0, 100]);
    timeline.adopt_wait_of_dc2();
    assert_eq!(timeline.at(2, [12, 15]), [58, 42]);
}

#[test]
fn lookups_do_not_swing_between_a_waiting_substitute_and_the_next_one() {
    let mut timeline = Timeline::manual();
    let with_local = |healthy| [sized(healthy, 10, 1), sized(5, 5, 1), sized(10, 10, 1)];
    timeline.advance(0, &with_local(0));
    timeline.advance(1, &with_local(5));
    for now in 2..6 {
        timeline.adopt_wait_of_dc2();
        assert_eq!(timeline.advance(now, &with_local(5)), [0, 0, 100], "at {now} s");
    }
}

#[test]
fn two_partial_moves_that_wait_for_an_operator_do_not_cross() {
    let mut timeline = Timeline::manual();
    timeline.policy.mode = FailoverMode::ByCapacity;
    timeline.at(0, [12, 30]);
    timeline.at(1, [30, 15]);
    let mut with_remote_wait = |healthy: [usize; 2]| {
        timeline.at(2, healthy);
        timeline.adopt_wait_of_dc2();
        timeline.at(2, healthy)
    };
    assert_eq!(with_remote_wait([30, 30]), [100, 0]);
    assert_eq!(with_remote_wait([6, 30]), [25, 75]);
}

#[test]
fn a_return_does_not_wait_for_more_instances_while_a_small_substitute_is_overloaded() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    let mut at = |now, healthy| timeline.advance(now, &[sized(healthy, 30, 1), sized(5, 5, 1)])[0];
    assert_eq!([at(0, 0), at(100, 2)], [0, 33], "both have a load of 5");
    assert_eq!([at(101, 21), at(300, 21)], [83, 88]);
}

#[test]
fn lookups_return_at_once_when_their_substitute_collapses() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    timeline.at(0, [0, 30]);
    assert_eq!(timeline.at(1, [30, 30]), [0, 100]);
    assert_eq!(timeline.at(2, [30, 3]), [100, 0]);
    assert_eq!(timeline.at(3, [30, 30]), [100, 0]);
}

#[test]
fn a_first_deployment_needs_no_operator_and_is_no_failover() {
    let mut timeline = Timeline::manual();
    let starting = TargetStatus { has_failures: false, normal: 0, counted: 0, ..sized(0, 30, 1) };
    assert_eq!(timeline.advance(0, &[starting, sized(30, 30, 1)]), [0, 100]);
    assert_eq!(timeline.at(1, [30, 30]), [0, 100]);
    assert_eq!(timeline.stored[0].cause, CeilingCause::Deployment);
    assert_eq!(timeline.at(60, [30, 30]), [100, 0]);
}

#[test]
fn a_wait_for_an_operator_outlasts_the_instances_of_the_requested_target() {
    let mut timeline = Timeline::manual();
    timeline.at(0, [0, 30]);
    timeline.advance(1, &[sized(0, 0, 1), sized(30, 30, 1)]);
    assert_eq!(timeline.at(1000, [30, 30]), [0, 100]);

    timeline.permit();
    timeline.advance(1001, &[sized(0, 0, 1), sized(30, 30, 1)]);
    assert_eq!(timeline.stored, [], "the service was removed here");
}

#[test]
fn without_a_pause_all_lookups_return_after_the_hold_down_time() {
    let policy = FailoverPolicy { return_over: Some(Duration::ZERO), ..FailoverPolicy::default() };
    let mut timeline = Timeline::new(policy);
    timeline.at(0, [0, 30]);
    timeline.at(1, [30, 30]);
    assert_eq!(timeline.at(30, [30, 30]), [0, 100]);
    assert_eq!(timeline.at(31, [30, 30]), [100, 0]);
}

#[test]
fn a_second_failure_does_not_lead_to_the_few_instances_that_are_back() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    assert_eq!(timeline.at(0, [0, 30, 30]), [0, 100, 0]);
    assert_eq!(timeline.at(2, [1, 0, 30]), [8, 0, 92]);
    assert_eq!(timeline.at(3, [1, 0, 0]), [100, 0, 0]);
    timeline.at(4, [1, 0, 30]);
    assert_eq!(timeline.at(100, [1, 0, 30]), [8, 0, 92]);
}

#[test]
fn only_ceilings_that_move_lookups_are_stored() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    for statuses in [[30, 0], [15, 30], [0, 0]].map(|all| all.map(|it| sized(it, 30, 1))) {
        timeline.advance(0, &statuses);
        assert_eq!(timeline.stored, [], "{statuses:?}");
    }
    timeline.advance(0, &[sized(0, 0, 1), sized(30, 30, 1)]);
    assert_eq!(timeline.stored, [], "the service only runs in dc2");
}

#[test]
fn a_return_goes_on_while_its_datacenter_is_not_the_nearest() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    let intact = sized(30, 30, 1);
    let lost = TargetStatus { reachable: false, ..intact };
    let unconfirmed = TargetStatus { evidence: Evidence::Missing, ..sized(0, 30, 1) };
    // The callers have no instances of their own, so the substitute is not overloaded.
    let none = sized(0, 0, 1);
    timeline.advance(0, &[none, lost, intact]);

    for (now, second) in [(1, lost), (2, unconfirmed), (3, intact)] {
        timeline.statuses[1] = second;
        let mut candidates = timeline.candidates();
        candidates.swap(1, 2);
        let now = Duration::from_secs(now);
        timeline.stored = advance(&timeline.policy, &candidates, &mut timeline.memory, now);
    }
    assert_eq!(timeline.advance(32, &[none, intact, intact]), [0, 0, 100]);
    assert_eq!(timeline.advance(33, &[none, intact, intact]), [0, 10, 90]);
}

#[test]
fn instances_that_are_stopped_during_a_drain_limit_its_return() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    let mut at = |now, healthy, drained| {
        let preferred = TargetStatus { drained, ..sized(healthy, 30, 1) };
        (timeline.advance(now, &[preferred, sized(30, 30, 1)])[0], timeline.stored.len())
    };
    assert_eq!(at(0, 30, 100), (0, 0), "the drain alone moves the lookups");
    assert_eq!(at(1, 3, 100), (0, 1));
    assert_eq!(at(100, 3, 0), (12, 1));
    assert_eq!(at(200, 30, 0), (13, 1));
    assert_eq!(at(260, 30, 0), (100, 0));
}

#[test]
fn stopping_a_drained_substitute_does_not_shorten_the_hold_down() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    let mut at = |now, own, substitute, drained| {
        let substitute = TargetStatus { drained, ..sized(substitute, 30, 1) };
        timeline.advance(now, &[sized(own, 30, 1), substitute, sized(60, 60, 1)])
    };
    assert_eq!(at(0, 0, 30, 0), [0, 100, 0]);
    assert_eq!(at(1, 30, 30, 100), [0, 0, 100]);
    assert_eq!(at(10, 30, 0, 100), [0, 0, 100]);
    assert_eq!(at(31, 30, 0, 100), [10, 0, 90]);
}

proptest! {
    /// One target fails and recovers again and again, while the others can take its lookups.
    #[test]
    fn no_share_returns_faster_than_the_policy_permits(
        (policy, mut intact) in any_federation(),
        (at, is_manual) in (0..4_usize, any::<bool>()),
        events in proptest::collection::vec((1..80_u64, proptest::option::of(any_damage())), 1..12),
    ) {
        intact.iter_mut().for_each(|it| *it = TargetStatus { weight: it.weight, ..sized(30, 30, 1) });
        let returns = if is_manual { ReturnMode::Manual } else { ReturnMode::Auto };
        let at = at % intact.len();

        // With weights, one substitute can get the callers of all datacenters. Only a manual return then still waits.
        let mut without = intact.clone();
        without[at] = without[at].failed();
        let load = divide(&policy, &without).into_iter().fold(0.0, f64::max) * intact.len() as f64;
        prop_assume!(is_manual || policy.mode.weights().is_none() || load <= 2.0);

        let mut timeline = Timeline::new(FailoverPolicy { returns, ..policy });
        let usual = timeline.advance(0, &intact);
        let mut now = 0;
        let mut share = usual[at];
        let mut fell_at = 0;
        for (seconds, damage) in events {
            let mut statuses = intact.clone();
            damage.into_iter().for_each(|damage| damage.apply(&mut statuses[at]));
            // A drain and a move because of errors have steps of their own.
            statuses[at].drained = 0;
            statuses[at].errors = None;
            for _ in 0..seconds {
                now += 1;
                let next = timeline.advance(now, &statuses)[at];
                fell_at = if next < share { now } else { fell_at };
                // Stored ceilings are whole percentages.
                if next > share + 1 {
                    prop_assert!(!is_manual && now - fell_at >= 30, "{share} to {next} at {now}");
                    prop_assert!(next - share <= STEP_PERCENT + 1, "{share} to {next} at {now}");
                }
                share = next;
            }
        }
        timeline.advance(now, &intact);
        timeline.permit();
        timeline.advance(now, &intact);
        prop_assert_eq!(timeline.advance(now + 60, &intact), usual);
        prop_assert_eq!(timeline.stored, []);
    }
}
