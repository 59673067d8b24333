//! How failovers begin and end, at given times.

use proptest::prelude::*;

use super::*;
use crate::failover::plan::FailoverTarget;

const HOLD: Duration = Duration::from_secs(30);

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn target(name: &str, healthy: usize, total: usize, before: u32) -> NamedTarget {
    let count = InstanceCount { healthy, total, ..InstanceCount::default() };
    let status = TargetStatus { count, reachable: true, ..TargetStatus::default() };
    NamedTarget { name: name.into(), status, healthy_before: before }
}

/// A service with 30 instances in each datacenter before anything fails.
struct Timeline {
    policy: FailoverPolicy,
    memory: ProgressMemory,
    known: Option<ServiceFailover>,
}

impl Timeline {
    fn new(policy: FailoverPolicy) -> Self {
        Self { policy, memory: ProgressMemory::default(), known: None }
    }

    /// Returns who answers, and what percentage has returned, given the healthy instances of `dc1` and
    /// `dc2` at a time in seconds.
    fn at(&mut self, now: u64, healthy: [usize; 2]) -> (String, u8) {
        let targets = [target("dc1", healthy[0], 30, 30), target("dc2", healthy[1], 30, 30)];
        self.advance(now, &targets)
    }

    fn advance(&mut self, now: u64, targets: &[NamedTarget]) -> (String, u8) {
        let known = self.known.take();
        self.memory.next_check = None;
        self.known = advance(&self.policy, targets, known.as_ref(), &mut self.memory, seconds(now));
        match &self.known {
            None => ("dc1".to_owned(), 100),
            Some(known) => {
                let percent = known.returning.as_ref().map_or(0, |returning| returning.percent);
                (known.target.to_string(), percent)
            }
        }
    }
}

fn away(percent: u8) -> (String, u8) {
    ("dc2".to_owned(), percent)
}

fn local() -> (String, u8) {
    ("dc1".to_owned(), 100)
}

#[test]
fn lookups_return_in_steps_when_most_instances_are_back() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    assert_eq!(timeline.at(0, [30, 30]), local());
    assert_eq!(timeline.at(1, [0, 30]), away(0));
    assert_eq!(timeline.at(100, [1, 30]), away(0), "1 of 30 is not enough");
    assert_eq!(timeline.at(200, [24, 30]), away(0));
    assert_eq!(timeline.memory.next_check, Some(seconds(230)));
    assert_eq!(timeline.at(229, [24, 30]), away(0));
    assert_eq!(timeline.at(230, [24, 30]), away(10));
    assert_eq!(timeline.at(245, [25, 30]), away(60));
    assert_eq!(timeline.at(257, [25, 30]), local());
    assert_eq!(timeline.known, None);
}

#[test]
fn another_failure_restarts_the_hold_down_time() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    timeline.at(0, [0, 30]);
    timeline.at(10, [30, 30]);
    assert_eq!(timeline.at(41, [30, 30]), away(10));
    assert_eq!(timeline.at(42, [3, 30]), away(0));
    assert_eq!(timeline.at(43, [30, 30]), away(0));
    assert_eq!(timeline.at(72, [30, 30]), away(0));
    assert_eq!(timeline.at(73, [30, 30]), away(10));
}

#[test]
fn a_new_leader_continues_the_return() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    timeline.at(0, [0, 30]);
    timeline.at(10, [30, 30]);
    assert_eq!(timeline.at(55, [30, 30]), away(60));
    timeline.memory = ProgressMemory::default();
    assert_eq!(timeline.at(2, [30, 30]), away(60), "its clock has just started");
    assert_eq!(timeline.at(5, [30, 30]), away(70));
    timeline.memory = ProgressMemory::default();
    timeline.known.as_mut().unwrap().returning = None;
    assert_eq!(timeline.at(6, [30, 30]), away(0), "the hold-down time begins again");
}

#[test]
fn lookups_return_at_once_if_the_other_target_fails() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    timeline.at(0, [0, 30]);
    assert_eq!(timeline.at(1, [2, 30]), away(0));
    assert_eq!(timeline.at(2, [2, 0]), local());
}

#[test]
fn a_manual_return_waits_for_a_person() {
    let policy = FailoverPolicy { returns: ReturnMode::Manual, ..FailoverPolicy::default() };
    let mut timeline = Timeline::new(policy);
    timeline.at(0, [0, 30]);
    assert_eq!(timeline.at(1000, [30, 30]), away(0));
    assert!(timeline.memory.next_check.is_some());
    timeline.known.as_mut().unwrap().may_return = true;
    timeline.at(1001, [30, 30]);
    assert_eq!(timeline.at(1031, [30, 30]), away(10));
}

#[test]
fn a_smaller_service_is_complete_after_a_while() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    let smaller = [target("dc1", 10, 10, 30), target("dc2", 30, 30, 30)];
    timeline.at(0, [0, 30]);
    assert_eq!(timeline.advance(100, &smaller), away(0));
    let settled = 100 + SIZE_SETTLED.as_secs();
    assert_eq!(timeline.memory.next_check, Some(seconds(settled)));
    assert_eq!(timeline.advance(settled, &smaller), away(0));
    assert_eq!(timeline.advance(settled + 30, &smaller), away(10));
}

#[test]
fn a_permitted_return_ends_the_failover_of_a_service_that_was_removed() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    let removed = [target("dc1", 0, 0, 30), target("dc2", 30, 30, 30)];
    assert_eq!(timeline.advance(0, &removed), away(0));
    let candidates = removed.clone().map(|NamedTarget { name, status, .. }| Candidate {
        target: FailoverTarget::local("web".into()),
        name,
        status,
    });
    timeline.known = timeline.known.take().map(|known| permit_return(&known, &candidates));
    timeline.advance(1, &removed);
    assert_eq!(timeline.known, None);
}

#[test]
fn stopping_a_drained_substitute_does_not_shorten_the_hold_down() {
    let targets = |own, drained| {
        let mut substitute = target("dc2", drained, 30, 30);
        substitute.status.drained = if own == 0 { 0 } else { 100 };
        [target("dc1", own, 30, 30), substitute, target("dc3", 30, 30, 30)]
    };
    let mut timeline = Timeline::new(FailoverPolicy::default());
    assert_eq!(timeline.advance(0, &targets(0, 30)), away(0));
    assert_eq!(timeline.advance(1, &targets(30, 30)), away(0));
    assert_eq!(timeline.advance(10, &targets(30, 0)), ("dc3".to_owned(), 0));
    assert_eq!(timeline.advance(31, &targets(30, 0)), ("dc3".to_owned(), 10));
}

#[test]
fn ignored_checks_count_again_when_instances_recover() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    timeline.known = Some(ServiceFailover {
        target: "dc1".into(),
        left: vec![("dc1".into(), 30)],
        ignores_checks: true,
        ..ServiceFailover::default()
    });
    timeline.at(0, [3, 30]);
    assert!(timeline.known.is_some());
    timeline.at(1, [24, 30]);
    assert_eq!(timeline.known, None);
}

#[test]
fn without_a_pause_all_lookups_return_after_the_hold_down_time() {
    let policy = FailoverPolicy { return_over: Some(Duration::ZERO), ..FailoverPolicy::default() };
    let mut timeline = Timeline::new(policy);
    timeline.at(0, [0, 30]);
    timeline.at(1, [30, 30]);
    assert_eq!(timeline.at(HOLD.as_secs(), [30, 30]), away(0));
    assert_eq!(timeline.at(HOLD.as_secs() + 1, [30, 30]), local());
}

#[test]
fn a_second_failure_does_not_lead_to_the_few_instances_that_are_back() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    let mut at = |now, healthy: [usize; 3]| {
        let names = ["dc1", "dc2", "dc3"];
        let mut targets: Vec<NamedTarget> = names
            .iter()
            .zip(healthy)
            .map(|(name, healthy)| target(name, healthy, 30, 30))
            .collect();
        for target in &mut targets {
            let (name, healthy) = (&target.name, target.status.count.healthy);
            let is_recovering =
                is_recovering(&timeline.policy, timeline.known.as_ref(), name, healthy);
            target.status.is_recovering = is_recovering;
        }
        timeline.advance(now, &targets).0
    };
    assert_eq!(at(0, [0, 30, 30]), "dc2");
    assert_eq!(at(1, [1, 30, 30]), "dc2");
    assert_eq!(at(2, [1, 0, 30]), "dc3");
    assert_eq!(at(3, [1, 0, 0]), "dc3", "the record stays until a target is complete");
    assert_eq!(at(100, [30, 0, 0]), "dc1");
}

#[test]
fn a_service_that_only_runs_elsewhere_has_not_failed_over() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    let elsewhere = target("dc2", 30, 30, 30);
    assert_eq!(timeline.advance(0, &[target("dc1", 0, 0, 0), elsewhere.clone()]), local());
    assert_eq!(timeline.advance(0, &[target("dc1", 0, 1, 0), elsewhere]), away(0));
}

#[test]
fn callers_without_local_instances_return_by_the_same_rules() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    let mut at = |now, healthy| {
        let targets =
            [target("dc1", 0, 0, 0), target("dc2", healthy, 30, 30), target("dc3", 30, 30, 30)];
        timeline.advance(now, &targets);
        timeline.known.as_ref().map(|known| known.target.to_string())
    };
    assert_eq!(at(0, 30), None);
    for (now, healthy) in [(1, 0), (100, 1), (200, 30), (229, 30)] {
        assert_eq!(at(now, healthy).as_deref(), Some("dc3"), "{healthy} at {now}");
    }
    assert_eq!(at(260, 30), None);
}

#[test]
fn instances_that_are_stopped_during_a_drain_must_be_back_first() {
    let mut timeline = Timeline::new(FailoverPolicy::default());
    let mut at = |now, healthy, drained| {
        let mut targets = [target("dc1", healthy, healthy, 30), target("dc2", 30, 30, 30)];
        targets[0].status.drained = drained;
        timeline.advance(now, &targets)
    };
    assert_eq!(at(0, 30, 100), local(), "the drain alone moves the lookups");
    assert_eq!(at(1, 3, 100), away(0));
    assert_eq!(at(100, 3, 0), away(0));
    at(200, 30, 0);
    assert_eq!(at(260, 30, 0), local());
}

proptest! {
    /// With `is_remote`, the callers have no instances, and `dc1` is their first choice.
    #[test]
    fn lookups_only_return_after_the_hold_down_time_and_in_steps(
        changes in proptest::collection::vec(
            (1..25_u64, prop_oneof![1 => Just(0), 1 => 0..24_usize, 6 => 24..=30_usize]),
            1..40,
        ),
        (is_manual, is_remote, was_drained) in any::<(bool, bool, bool)>(),
    ) {
        let returns = if is_manual { ReturnMode::Manual } else { ReturnMode::Auto };
        let mut timeline = Timeline::new(FailoverPolicy { returns, ..FailoverPolicy::default() });
        let targets = |healthy, drained| {
            let mut preferred = target("dc1", healthy, 30, 30);
            preferred.status.drained = drained;
            let callers = is_remote.then(|| target("dc0", 0, 0, 0));
            Vec::from_iter(callers.into_iter().chain([preferred, target("dc2", 30, 30, 30)]))
        };
        // Lookups leave a drained datacenter for good when a part of its instances stops.
        let first = if was_drained { targets(5, 100) } else { targets(0, 0) };
        prop_assert_eq!(timeline.advance(0, &first), away(0));
        let (mut now, mut ready_since) = (0, None);
        for (pause, healthy) in changes {
            now += pause;
            ready_since = (healthy >= 24).then(|| ready_since.unwrap_or(now));
            let returning = ready_since.and_then(|since| (now - since).checked_sub(HOLD.as_secs()));
            let steps = returning.filter(|_| !is_manual).map_or(0, |time| 1 + time / 3);
            let found = timeline.advance(now, &targets(healthy, 0));
            if steps >= 10 {
                prop_assert_eq!(found, local());
                break;
            }
            prop_assert_eq!(found, away(steps as u8 * 10));
        }
    }
}
