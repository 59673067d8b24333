//! A token bucket: permits a steady rate of events, and bursts above it.
//!
//! Times are durations since any fixed start that the owner chooses.

use std::time::Duration;

/// Holds up to `burst` tokens, and receives `rate` tokens per second.
#[derive(Debug, Clone, Copy)]
pub struct TokenBucket {
    rate: f64,
    burst: f64,
    /// The tokens at the time `counted_at`.
    tokens: f64,
    counted_at: Duration,
}

impl TokenBucket {
    /// Returns a full bucket. It holds at least one token, because it would otherwise reject everything.
    pub fn new(rate: f64, burst: f64) -> Self {
        let burst = burst.max(1.0);
        Self { rate, burst, tokens: burst, counted_at: Duration::ZERO }
    }

    /// Takes a token. If there is none, returns the time until there is one.
    pub fn take(&mut self, now: Duration) -> Result<(), Duration> {
        self.tokens = self.tokens_at(now);
        self.counted_at = self.counted_at.max(now);
        if self.tokens < 1.0 {
            let wait = Duration::try_from_secs_f64((1.0 - self.tokens) / self.rate);
            return Err(wait.unwrap_or(Duration::MAX));
        }
        self.tokens -= 1.0;
        Ok(())
    }

    /// A full bucket behaves like a new one, so its owner may forget it.
    pub fn is_full(&self, now: Duration) -> bool {
        self.tokens_at(now) >= self.burst
    }

    fn tokens_at(&self, now: Duration) -> f64 {
        let passed = now.saturating_sub(self.counted_at).as_secs_f64();
        (self.tokens + passed * self.rate).min(self.burst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn take_all(bucket: &mut TokenBucket, now: Duration) -> usize {
        (0..100).filter(|_| bucket.take(now).is_ok()).count()
    }

    #[test]
    fn tokens_return_at_the_rate_up_to_the_burst() {
        let mut bucket = TokenBucket::new(2.0, 5.0);
        let taken = [0, 1, 60].map(|seconds| take_all(&mut bucket, SECOND * seconds));
        assert_eq!(taken, [5, 2, 5]);
        assert!(!bucket.is_full(SECOND * 62) && bucket.is_full(SECOND * 63));
    }

    #[test]
    fn an_empty_bucket_says_when_it_has_a_token() {
        for (rate, wait) in [(4.0, SECOND / 4), (0.0, Duration::MAX)] {
            let mut bucket = TokenBucket::new(rate, 0.0);
            assert_eq!([bucket.take(SECOND), bucket.take(SECOND)], [Ok(()), Err(wait)]);
        }
    }

    #[test]
    fn an_earlier_time_adds_no_tokens() {
        let mut bucket = TokenBucket::new(1.0, 3.0);
        let taken = [10, 5, 10].map(|seconds| take_all(&mut bucket, SECOND * seconds));
        assert_eq!(taken, [3, 0, 0]);
    }
}
