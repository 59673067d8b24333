//! Exponential backoff: the delay between attempts doubles with each failure, up to a maximum.
//!
//! A [`Backoff`] is the rule, usually a constant. [`RetryDelays`] also counts the failures, for retry loops
//! that have no other use for their number.

use std::time::Duration;

use rand::{Rng, RngExt};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
}

/// The delays of one series of attempts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryDelays {
    backoff: Backoff,
    failures: u32,
}

impl Backoff {
    /// Panics unless `0 < first <= max`. In a constant, that is a compile error.
    pub const fn new(first: Duration, max: Duration) -> Self {
        assert!(!first.is_zero(), "a backoff that starts at zero never grows");
        assert!(first.as_nanos() <= max.as_nanos(), "the first delay exceeds the maximum");
        Self { first, max }
    }

    pub const fn first(self) -> Duration {
        self.first
    }

    pub const fn max(self) -> Duration {
        self.max
    }

    /// Returns the delay after `failures` consecutive failures: `first * 2^(failures - 1)`, at most `max`.
    ///
    /// From 1 s to 5 s, the failures 1 to 4 give 1, 2, 4 and 5 s. Zero failures count as one.
    pub fn delay(self, failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        self.first.saturating_mul(factor).min(self.max)
    }

    /// Returns 50 to 100 % of [`Self::delay`], so that nodes that failed together do not retry together.
    pub fn jittered_delay(self, failures: u32, random: &mut impl Rng) -> Duration {
        self.delay(failures).mul_f64(random.random_range(0.5..1.0))
    }

    /// Starts a series of attempts.
    pub const fn delays(self) -> RetryDelays {
        RetryDelays { backoff: self, failures: 0 }
    }
}

impl RetryDelays {
    /// Counts a failure, and returns how long to wait before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.backoff.delay(self.failures)
    }

    /// Makes the next delay the first one again, usually after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::SmallRng};

    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));

    #[test]
    fn delays_double_up_to_the_maximum() {
        let seconds = [0, 1, 2, 3, 4, 33, u32::MAX].map(|count| BACKOFF.delay(count).as_secs());
        assert_eq!(seconds, [1, 1, 2, 4, 5, 5, 5]);
    }

    #[test]
    fn jitter_shortens_a_delay_by_at_most_half() {
        let mut random = SmallRng::seed_from_u64(7);
        for failures in 1..100 {
            let full = BACKOFF.delay(failures);
            let delay = BACKOFF.jittered_delay(failures, &mut random);
            assert!(delay >= full / 2 && delay < full, "{failures}: {delay:?}");
        }
    }

    #[test]
    fn a_reset_starts_the_series_again() {
        let mut delays = BACKOFF.delays();
        assert_eq!([(); 3].map(|()| delays.next_delay().as_secs()), [1, 2, 4]);
        delays.reset();
        assert_eq!(delays.next_delay(), BACKOFF.first());
    }

    #[test]
    #[should_panic(expected = "exceeds the maximum")]
    fn the_first_delay_cannot_exceed_the_maximum() {
        Backoff::new(Duration::from_secs(2), Duration::from_secs(1));
    }
}
