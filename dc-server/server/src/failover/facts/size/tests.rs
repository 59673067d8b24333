//! Normal sizes over time.

use api::failover_policy::FailoverMode;
use proptest::prelude::*;

use super::*;

/// A service as a leader sees it. It begins with ten healthy instances of weight 1 that have run for an hour.
struct Service {
    policy: FailoverPolicy,
    /// The create index, the weight and the health of each instance, the oldest first.
    instances: Vec<(u64, u64, bool)>,
    size: TargetSize,
    timers: SizeTimers,
    index: u64,
    now: Duration,
}

impl Service {
    fn new(mode: FailoverMode) -> Self {
        let policy = FailoverPolicy { mode, ..FailoverPolicy::default() };
        let (instances, size, timers, index, now) = Default::default();
        let mut service = Self { policy, instances, size, timers, index, now };
        service.add(10, true).after(60);
        service
    }

    fn add(&mut self, count: usize, is_healthy: bool) -> &mut Self {
        for _ in 0..count {
            self.index += 1;
            self.instances.push((self.index, 1, is_healthy));
        }
        self
    }

    fn set(&mut self, range: std::ops::Range<usize>, is_healthy: bool) -> &mut Self {
        self.instances[range].iter_mut().for_each(|instance| instance.2 = is_healthy);
        self
    }

    fn remove(&mut self, range: std::ops::Range<usize>) -> &mut Self {
        self.instances.drain(range);
        self
    }

    /// Applies a generated change to at most `len` instances.
    fn change(&mut self, kind: i32, first: usize, len: usize) -> &mut Self {
        let registered = self.instances.len();
        let range = first.min(registered)..(first + len).min(registered);
        match kind {
            0 | 1 => self.add(len, kind == 0),
            2 | 3 => self.set(range, kind == 2),
            _ => self.remove(range),
        }
    }

    /// Gives all instances the same new index, as the restore of a snapshot does.
    fn restore(&mut self) -> &mut Self {
        self.index += 1;
        self.instances.iter_mut().for_each(|instance| instance.0 = self.index);
        self
    }

    fn count_since(&self, index: u64) -> InstanceCount {
        let mut count = InstanceCount::default();
        for (created, weight, is_healthy) in self.instances.iter().filter(|it| it.0 >= index) {
            count.total += 1;
            count.total_weight += weight;
            count.healthy += usize::from(*is_healthy);
            count.healthy_weight += weight * u64::from(*is_healthy);
            count.newest = *created;
            count.oldest = if count.total == 1 { *created } else { count.oldest };
        }
        count
    }

    /// Observes the changes, lets minutes pass, and returns the normal size.
    fn after(&mut self, minutes: u64) -> u64 {
        let count = self.count_since(0);
        let new = first_new_index(self.size, count).map(|index| self.count_since(index));
        let followed = follow(self.size, count, new.unwrap_or_default());
        self.size = self.timers.expire(Some(self.size), followed, &self.policy, self.now);
        let end = self.now + Duration::from_secs(60 * minutes);
        while let Some(due) = self.timers.next_check().filter(|due| *due <= end) {
            self.size = self.timers.expire(Some(self.size), self.size, &self.policy, due);
        }
        self.now = end;
        normal(self.size, &self.policy).weight
    }
}

#[test]
fn failed_instances_count_until_they_are_replaced() {
    let mut service = Service::new(FailoverMode::InOrder);
    assert_eq!(service.set(0..4, false).after(600), 10);
    assert_eq!(service.add(4, true).after(0), 10);
    assert!(!service.size.has_failed());
}

#[test]
fn failed_instances_count_for_ten_minutes_after_their_deregistration() {
    let mut service = Service::new(FailoverMode::InOrder);
    service.set(0..9, false).after(1);
    assert_eq!([service.remove(0..9).after(9), service.after(1)], [10, 1]);
}

#[test]
fn nothing_is_forgotten_while_no_instance_is_healthy() {
    let mut service = Service::new(FailoverMode::InOrder);
    service.set(0..10, false).after(1);
    service.remove(0..10).after(600);
    assert_eq!([service.add(1, true).after(9), service.after(1)], [10, 1]);
}

#[test]
fn only_proportional_policies_remember_instances_that_left_while_passing() {
    assert_eq!(Service::new(FailoverMode::InOrder).remove(0..6).after(0), 4);
    let mut service = Service::new(FailoverMode::ByCapacity);
    assert_eq!([service.remove(0..6).after(9), service.after(1)], [10, 4]);
}

#[test]
fn the_last_instance_has_failed_however_it_leaves() {
    let mut service = Service::new(FailoverMode::InOrder);
    assert_eq!(service.remove(0..10).after(600), 1);
    assert!(service.size.has_failed());
    assert_eq!(service.add(2, true).after(0), 2);
}

#[test]
fn the_unconfirmed_instances_of_a_backup_are_expected_back() {
    let failed = InstanceCount { total: 10, total_weight: 10, ..InstanceCount::default() };
    let restored = first(InstanceCount { unconfirmed: 10, ..failed }, 0);
    let none = InstanceCount::default();
    assert!(follow(restored, failed, none).has_failed(), "this is no first deployment");

    let one = InstanceCount { healthy: 1, healthy_weight: 1, unconfirmed: 9, ..failed };
    let size = follow(restored, one, none);
    assert_eq!((size.has_failed(), earlier(size, one)), (false, 10));
}

#[test]
fn only_registered_instances_of_a_backup_count_as_failed() {
    let count = |healthy: usize, unhealthy: usize, unconfirmed: usize| {
        let total = healthy + unhealthy + unconfirmed;
        let healthy_weight = healthy as u64;
        let total_weight = total as u64;
        InstanceCount {
            healthy,
            healthy_weight,
            total,
            total_weight,
            unconfirmed,
            ..Default::default()
        }
    };
    let policy = FailoverPolicy::default();
    let noted = TargetSize { in_backup: 4, ..TargetSize::default() };

    for (counts, expected) in [
        (vec![count(1, 5, 0)], 4),
        (vec![count(1, 0, 0), count(1, 3, 0)], 1),
        (vec![count(1, 2, 1)], 3),
        (vec![count(0, 0, 4), count(1, 3, 0)], 4),
        (vec![count(0, 0, 4), count(0, 4, 0)], 4),
        (vec![count(0, 3, 1), count(1, 0, 0)], 1),
    ] {
        let none = InstanceCount::default();
        let size = counts.iter().fold(noted, |size, count| follow(size, *count, none));
        assert_eq!((normal(size, &policy).instances, size.stopped), (expected, 0), "{counts:?}");
    }
}

#[test]
fn a_restore_changes_no_record_and_forgets_no_failure() {
    let mut service = Service::new(FailoverMode::InOrder);
    service.set(0..6, false).after(1);
    let before = service.size;
    assert_eq!(service.restore().after(0), 10);
    assert_eq!(service.size, before);

    assert_eq!(service.add(6, false).after(60), 10);
    assert_eq!(service.size.failed, 6);
}

#[test]
fn stopped_instances_are_expected_back_for_ten_minutes_after_a_drain() {
    let mut service = Service::new(FailoverMode::InOrder);
    service.remove(0..10).after(0);
    assert_eq!(service.add(1, true).after(0), 1);

    let mut size = TargetSize { awaits_stopped: true, ..service.size };
    for (minute, is_drained, expected) in
        [(0, true, 10), (60, false, 10), (69, false, 10), (70, false, 0)]
    {
        size = service.timers.expire_stopped(size, is_drained, Duration::from_secs(60 * minute));
        assert_eq!(earlier(size, service.count_since(0)), expected, "minute {minute}");
    }
}

#[test]
fn a_starting_instance_beside_one_that_leaves_is_no_failure() {
    let mut service = Service::new(FailoverMode::InOrder);
    assert_eq!(service.remove(0..6).add(6, false).after(0), 4);
    assert!(!service.size.has_failed());
}

#[test]
fn lower_weights_lower_the_size() {
    let mut service = Service::new(FailoverMode::ByCapacity);
    service.instances.iter_mut().for_each(|instance| instance.1 = 100);
    assert_eq!(service.set(0..1, false).after(1), 1000);
    service.instances.iter_mut().for_each(|instance| instance.1 = 10);
    assert_eq!(service.after(0), 100);
}

#[test]
fn the_old_set_of_a_blue_green_deployment_is_not_missing() {
    let mut service = Service::new(FailoverMode::ByCapacity);
    service.add(10, true).after(120);
    assert_eq!(service.remove(0..10).after(0), 10);

    service.after(60);
    service.add(10, true).after(5);
    assert_eq!(service.set(0..10, false).after(0), 10);
}

#[test]
fn a_size_has_lasted_since_its_instances_were_added() {
    let mut service = Service::new(FailoverMode::InOrder);
    service.add(10, true).after(10);
    service.add(20, true).after(5);
    assert_eq!(service.set(0..20, false).after(0), 20);
}

#[test]
fn replacing_a_machine_after_scaling_in_is_no_failure() {
    let mut service = Service::new(FailoverMode::ByCapacity);
    service.remove(0..6).after(1);
    service.add(2, true).after(1);
    assert_eq!(service.set(0..2, false).after(0), 10);
    assert!(!service.size.has_failed());
}

#[test]
fn instances_that_fail_right_after_a_rolling_deployment_are_missing() {
    let mut service = Service::new(FailoverMode::InOrder);
    for _ in 0..10 {
        service.remove(0..1).after(0);
        service.add(1, true).after(1);
    }
    assert!(service.set(0..6, false).after(0) >= 9);
}

#[test]
fn an_instance_that_has_replaced_a_removed_one_hides_no_failure() {
    let mut service = Service::new(FailoverMode::InOrder);
    service.remove(0..1).after(0);
    service.add(1, true).after(1);
    assert_eq!(service.set(0..1, false).after(0), 10);
    assert!(service.size.has_failed());
}

#[test]
fn a_larger_size_that_has_lasted_counts_against_failures() {
    let mut service = Service::new(FailoverMode::InOrder);
    service.add(10, true).after(10);
    assert_eq!(service.set(0..15, false).after(0), 20);
}

#[test]
fn a_size_that_keeps_changing_settles_too() {
    let mut service = Service::new(FailoverMode::ByCapacity);
    service.remove(0..7).after(1);
    for _ in 0..10 {
        service.add(1, true).after(1);
        service.remove(0..1).after(1);
    }
    assert!(service.after(0) <= 4);
}

proptest! {
    #[test]
    fn restores_do_not_change_the_normal_size(
        changes in proptest::collection::vec((0..5, 0..20_usize, 0..8_usize, 0..15_u64, any::<bool>()), 1..20),
    ) {
        let [mut plain, mut restored] = [FailoverMode::ByCapacity, FailoverMode::ByCapacity].map(Service::new);
        for (kind, first, len, minutes, restores) in changes {
            if restores {
                restored.restore().after(0);
            }
            let expected = plain.change(kind, first, len).after(minutes);
            prop_assert_eq!(restored.change(kind, first, len).after(minutes), expected);
        }
    }

    #[test]
    fn an_outage_right_after_a_growth_leaves_at_least_half_of_the_size(
        (added, at_once) in (0..200_usize, 1..50_usize),
    ) {
        let mut service = Service::new(FailoverMode::InOrder);
        let size = service.add(added, true).after(1);
        for first in (0..10 + added).step_by(at_once) {
            service.set(first..(first + at_once).min(10 + added), false).after(0);
        }
        prop_assert!(2 * service.after(0) >= size);
    }

    #[test]
    fn no_instance_is_missing_when_as_many_pass_as_ever(
        changes in proptest::collection::vec((0..5, 0..20_usize, 0..8_usize, 0..15_u64), 1..20),
    ) {
        let mut service = Service::new(FailoverMode::ByCapacity);
        let mut most = 10;
        for (kind, first, len, minutes) in changes {
            let normal = service.change(kind, first, len).after(minutes);
            most = most.max(service.size.healthy.weight);
            prop_assert!((service.size.healthy.weight..=most).contains(&normal));
        }
    }
}
