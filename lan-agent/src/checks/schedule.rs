//! When checks are due: every check has a fixed schedule, and all share one timer.
//!
//! A [`CheckSchedule`] starts at a random time within the first interval, so that thousands of
//! checks that start together are spread evenly, and continues at that interval. A check that takes
//! longer than its interval skips runs and continues with the next one on its schedule. So checks
//! stay evenly spread, also after the machine was suspended. A [`TimerQueue`] holds all pending
//! runs; its driver sleeps until the first one is due.

use std::{collections::BTreeMap, time::Duration};

use api::definition::INTERVAL_MIN;
use rand::{Rng, RngExt};
use tokio::time::Instant;

/// Longest delay: ten years, so that sums of times do not overflow.
pub(super) const DELAY_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Within this time, a check with an old result runs again.
const RECHECK_SPREAD: Duration = Duration::from_secs(1);

/// The times at which one check is due.
#[derive(Debug, Clone, Copy)]
pub(super) struct CheckSchedule {
    pub(super) first: Instant,
    interval: Duration,
}

impl CheckSchedule {
    /// Chooses the first run at random within one interval from `now`.
    pub(super) fn new(interval: Duration, now: Instant, random: &mut impl Rng) -> Self {
        let interval = interval.clamp(INTERVAL_MIN, DELAY_MAX);
        Self { first: now + interval.mul_f64(random.random::<f64>()), interval }
    }

    /// Returns the time of the first run for a check whose last result is from before a restart of the agent or a change. Callers
    /// rely on that result, so it must not wait for a long interval. The later runs keep their times.
    pub(super) fn first_with_old_result(&self, now: Instant, random: &mut impl Rng) -> Instant {
        self.first.min(now + RECHECK_SPREAD.mul_f64(random.random::<f64>()))
    }

    /// Returns the first run after a moment.
    pub(super) fn next_after(&self, moment: Instant) -> Instant {
        let since_beat = match moment.checked_duration_since(self.first) {
            None => return self.first,
            Some(past) => past.as_nanos() % self.interval.as_nanos(),
        };
        let since_beat = u64::try_from(since_beat).map_or(Duration::ZERO, Duration::from_nanos);
        moment + (self.interval - since_beat)
    }
}

/// Pending items by time; items with the same time in insertion order.
#[derive(Debug)]
pub(super) struct TimerQueue<T> {
    entries: BTreeMap<TimerKey, T>,
    added: u64,
}

/// Identifies an item, to cancel it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TimerKey {
    at: Instant,
    order: u64,
}

impl<T> TimerQueue<T> {
    pub(super) fn new() -> Self {
        Self { entries: BTreeMap::new(), added: 0 }
    }

    /// Adds an item; returns the key to cancel it.
    pub(super) fn add(&mut self, at: Instant, item: T) -> TimerKey {
        self.added += 1;
        let key = TimerKey { at, order: self.added };
        self.entries.insert(key, item);
        key
    }

    /// Cancels an item; `None` if it has already expired.
    pub(super) fn cancel(&mut self, key: TimerKey) -> Option<T> {
        self.entries.remove(&key)
    }

    /// Returns when the first item is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.entries.first_key_value().map(|(key, _)| key.at)
    }

    /// Removes and returns the first item if it is due.
    pub(super) fn pop(&mut self, now: Instant) -> Option<T> {
        if self.next()? > now {
            return None;
        }
        self.entries.pop_first().map(|(_, item)| item)
    }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::SmallRng};

    use super::*;

    const TEN: Duration = Duration::from_secs(10);

    #[test]
    fn checks_that_start_together_spread_over_their_interval() {
        let mut random = SmallRng::seed_from_u64(7);
        let now = Instant::now();
        let mut due = [0; 10];
        for _ in 0..5_000 {
            let delay = CheckSchedule::new(TEN, now, &mut random).first - now;
            due[usize::try_from(delay.as_secs()).unwrap()] += 1;
        }
        assert!(due.iter().all(|due| (400..600).contains(due)), "{due:?}");
    }

    #[test]
    fn equal_seeds_give_equal_schedules() {
        let now = Instant::now();
        let firsts = |seed| {
            let mut random = SmallRng::seed_from_u64(seed);
            [(); 9].map(|()| CheckSchedule::new(TEN, now, &mut random).first)
        };
        assert_eq!(firsts(1), firsts(1));
        assert_ne!(firsts(1), firsts(2));
    }

    #[test]
    fn missed_runs_are_skipped_and_the_phase_is_kept() {
        let first = Instant::now();
        let schedule = CheckSchedule { first, interval: TEN };
        let after = |secs: f64| schedule.next_after(first + Duration::from_secs_f64(secs)) - first;
        assert_eq!(after(0.0), TEN);
        assert_eq!(after(0.2), TEN);
        assert_eq!(after(10.0), 2 * TEN);
        assert_eq!(after(37.5), 4 * TEN);
        let earlier = schedule.next_after(first.checked_sub(Duration::from_secs(1)).unwrap());
        assert_eq!(earlier, first);
    }

    #[test]
    fn interval_is_at_least_one_second() {
        let mut random = SmallRng::seed_from_u64(7);
        let schedule = CheckSchedule::new(Duration::ZERO, Instant::now(), &mut random);
        assert_eq!(schedule.next_after(schedule.first) - schedule.first, INTERVAL_MIN);
    }

    #[test]
    fn huge_interval_does_not_overflow() {
        let mut random = SmallRng::seed_from_u64(7);
        let schedule = CheckSchedule::new(Duration::MAX, Instant::now(), &mut random);
        assert!(schedule.next_after(schedule.first) > schedule.first);
    }

    #[test]
    fn timers_expire_by_time_then_insertion_order_unless_cancelled() {
        let start = Instant::now();
        let at = |secs| start + Duration::from_secs(secs);
        let mut timers = TimerQueue::new();
        let added = [(5, 'c'), (1, 'a'), (5, 'd'), (1, 'b'), (9, 'e')]
            .map(|(secs, item)| timers.add(at(secs), item));
        assert_eq!(timers.cancel(added[2]), Some('d'));
        let mut due = Vec::new();
        while let Some(item) = timers.pop(at(5)) {
            due.push(item);
        }
        assert_eq!(due, ['a', 'b', 'c']);
        assert_eq!(timers.next(), Some(at(9)));
        assert_eq!(timers.cancel(added[2]), None);
    }
}
