//! Timers sorted by time. Timers for the same time expire in the order in which they were
//! scheduled.

use std::{collections::BTreeMap, time::Duration};

use rand::{Rng, RngExt};

/// Timers of one task. Times are relative to any fixed moment.
#[derive(Debug)]
pub struct Timers<T> {
    /// The key is the time of expiry and a sequence number, which orders timers for the same time.
    pending: BTreeMap<(Duration, u64), T>,
    /// Number of timers that were ever scheduled: the next sequence number.
    scheduled: u64,
}

impl<T> Default for Timers<T> {
    fn default() -> Self {
        Self { pending: BTreeMap::new(), scheduled: 0 }
    }
}

impl<T> Timers<T> {
    pub fn schedule(&mut self, at: Duration, value: T) {
        self.pending.insert((at, self.scheduled), value);
        self.scheduled += 1;
    }

    /// Returns when the next timer expires.
    pub fn next(&self) -> Option<Duration> {
        self.pending.first_key_value().map(|((at, _), _)| *at)
    }

    /// Removes the next expired timer.
    pub fn pop(&mut self, now: Duration) -> Option<T> {
        if self.next()? > now {
            return None;
        }
        self.pending.pop_first().map(|(_, value)| value)
    }
}

/// Varies a time by ±25 %, so that nodes that started together do not stay synchronised.
pub(super) fn jittered(time: Duration, rng: &mut impl Rng) -> Duration {
    time * 3 / 4 + rng.random_range(Duration::ZERO..=time / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_expire_by_time_then_in_scheduling_order() {
        let at = Duration::from_millis;
        let mut timers = Timers::default();
        for (millis, what) in [(5, 'c'), (1, 'a'), (5, 'd'), (1, 'b'), (9, 'e')] {
            timers.schedule(at(millis), what);
        }
        let mut expired = Vec::new();
        while let Some(what) = timers.pop(at(5)) {
            expired.push(what);
        }
        assert_eq!(expired, ['a', 'b', 'c', 'd']);
        assert_eq!(timers.next(), Some(at(9)));
    }
}
