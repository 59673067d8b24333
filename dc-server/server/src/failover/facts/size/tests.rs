//! Sizes over time.

use api::failover_policy::SCALE_IN_DELAY;
use proptest::prelude::*;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// A target as the leader sees it. Its instances have a weight of 1.
#[derive(Default)]
struct Target {
    size: TargetSize,
    timers: SizeTimers,
    now: Duration,
}

fn count(healthy: usize, failed: usize, starting: usize) -> InstanceCount {
    let total = healthy + failed + starting;
    InstanceCount {
        healthy,
        healthy_weight: healthy as u64,
        starting,
        starting_weight: starting as u64,
        total,
        total_weight: total as u64,
        ..InstanceCount::default()
    }
}

impl Target {
    fn with_size(instances: usize) -> Self {
        Self { size: first(count(instances, 0, 0), 0), ..Self::default() }
    }

    /// Keeps these healthy, failed and starting instances for some minutes. Returns the size, and the counted instances.
    fn after(&mut self, minutes: u32, [healthy, failed, starting]: [usize; 3]) -> (u64, u64) {
        let count = count(healthy, failed, starting);
        let end = self.now + minutes * MINUTE;
        loop {
            let delay = (healthy > 0).then_some(SCALE_IN_DELAY);
            self.size = self.timers.settle(present(self.size, count), count, delay, self.now);
            let Some(next) = self.timers.next_check().filter(|next| *next <= end) else { break };
            self.now = next;
        }
        self.now = end;
        (self.size.instances, weighted(self.size, count).counted)
    }
}

#[test]
fn the_size_rises_to_a_number_that_has_lasted_ten_minutes() {
    let mut target = Target::with_size(4);
    target.after(2, [6, 0, 0]);
    target.after(1, [16, 0, 0]);
    assert_eq!(target.after(6, [8, 0, 0]).0, 4);
    assert_eq!(target.after(1, [8, 0, 0]).0, 6);
    assert_eq!(target.after(2, [8, 0, 0]).0, 8);
    assert_eq!(target.timers.next_check(), None);
}

#[test]
fn the_size_of_a_new_target_rises_at_once_while_its_instances_start() {
    let mut target = Target::with_size(1);
    target.timers.begin_new_target(Duration::ZERO);
    for healthy in 2..30 {
        target.now += MINUTE / 2;
        assert_eq!(target.after(0, [healthy, 0, 0]).0, healthy as u64);
    }
}

#[test]
fn a_rolling_update_soon_after_the_start_does_not_raise_the_size() {
    let mut target = Target::with_size(1);
    target.timers.begin_new_target(Duration::ZERO);
    target.after(1, [2, 0, 0]);
    target.after(1, [3, 0, 0]);
    assert_eq!(target.after(0, [2, 0, 0]), (2, 2));
}

#[test]
fn the_size_falls_ten_minutes_after_scaling_in() {
    let mut target = Target::with_size(10);
    target.after(1, [7, 0, 0]);
    assert_eq!(target.after(8, [3, 0, 0]), (10, 3));
    assert_eq!(target.after(1, [3, 0, 0]), (3, 3));
}

#[test]
fn failed_instances_count_for_as_long_as_they_are_registered() {
    let mut target = Target::with_size(10);
    assert_eq!(target.after(600, [2, 8, 0]), (10, 10));
    assert_eq!(target.after(9, [2, 0, 0]), (10, 2));
    assert_eq!(target.after(1, [2, 0, 0]), (2, 2));
}

#[test]
fn an_outage_does_not_lower_the_size() {
    let mut target = Target::with_size(10);
    target.after(600, [0, 0, 0]);
    assert_eq!(target.after(9, [1, 0, 9]), (10, 1));
    assert_eq!(target.after(600, [10, 0, 0]), (10, 10));
}

#[test]
fn replaced_instances_stay_spare() {
    let mut target = Target::with_size(10);
    target.after(1, [20, 0, 0]);
    target.after(1, [10, 10, 0]);
    assert_eq!(target.after(1, [3, 10, 0]), (10, 3));
    assert_eq!(target.after(1, [1, 12, 0]), (10, 3));
}

#[test]
fn instances_that_are_replaced_after_scaling_in_are_spare() {
    let mut target = Target::with_size(10);
    for numbers in [[2, 0, 0], [4, 0, 0], [2, 2, 0], [4, 2, 0]] {
        target.after(1, numbers);
    }
    assert_eq!(target.after(1, [2, 4, 0]), (10, 2));
    assert_eq!(target.after(1, [1, 5, 0]), (10, 2));
    assert_eq!(target.after(9, [2, 4, 0]), (2, 2));
}

#[test]
fn failures_count_while_an_emptied_target_grows_back() {
    let mut target = Target::with_size(10);
    for numbers in [[0, 0, 0], [1, 0, 0], [9, 0, 0]] {
        target.after(1, numbers);
    }
    assert_eq!(target.after(1, [1, 8, 0]), (10, 9));
}

#[test]
fn instances_count_by_their_present_weights() {
    let size = TargetSize { instances: 5, weight: 500, ..TargetSize::default() };
    let count = InstanceCount { healthy_weight: 4, total_weight: 8, ..count(1, 4, 0) };
    assert_eq!(weighted(present(size, count), count), WeightedSize { normal: 8, counted: 8 });
}

#[test]
fn deregistered_instances_count_by_the_weights_that_they_had() {
    let size = TargetSize { instances: 3, weight: 12, ..TargetSize::default() };
    let small = count(2, 0, 0);
    assert_eq!(weighted(present(size, small), small), WeightedSize { normal: 12, counted: 2 });
}

#[test]
fn new_weights_count_once_the_size_is_complete_again() {
    let mut target = Target::with_size(4);
    target.size.weight = 400;
    target.after(1, [3, 0, 0]);
    assert_eq!(target.size.weight, 400);
    target.after(0, [4, 0, 0]);
    assert_eq!(target.size.weight, 4);
}

#[test]
fn instances_that_fail_just_after_growth_stay_in_use_but_replaced_ones_do_not() {
    let in_use_after = |numbers @ [healthy, failed, starting]: [usize; 3]| {
        let mut target = Target::with_size(10);
        target.after(1, [20, 0, 0]);
        target.after(1, numbers);
        in_use(target.size, count(healthy, failed, starting))
    };
    assert_eq!([[0, 20, 0], [10, 10, 5]].map(in_use_after), [20, 10]);
}

#[test]
fn an_operator_accepts_the_healthy_instances_if_they_are_half_of_the_registered_ones() {
    let size = Target::with_size(10).size;
    let instances =
        [[3, 3, 0], [1, 3, 2], [0, 4, 0], [0, 0, 0]].map(|[healthy, failed, starting]| {
            accepted(size, count(healthy, failed, starting)).instances
        });
    assert_eq!(instances, [3, 6, 4, 0]);
}

proptest! {
    #[test]
    fn any_history_ends_with_the_size_that_lasts(
        history in proptest::collection::vec((0..15_u32, proptest::array::uniform3(0..20_usize)), 0..12),
        last in 1..20_usize,
    ) {
        let mut target = Target::with_size(10);
        for (minutes, numbers) in history {
            let (size, counted) = target.after(minutes, numbers);
            let healthy = numbers[0] as u64;
            prop_assert!(healthy <= counted && counted <= size.max(healthy));
        }
        prop_assert_eq!(target.after(10, [last, 0, 0]), (last as u64, last as u64));
        prop_assert_eq!(target.timers.next_check(), None);
    }
}
