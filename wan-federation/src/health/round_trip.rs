//! The usual round-trip time to a datacenter, and when the present one is far above it.
//!
//! The usual time is the shortest one of the last hour or two, so that a new route becomes normal. With a usual
//! 80 ms, a datacenter is slow from 2 × 80 + 500 = 660 ms on, and no longer below 2 × 80 + 250 = 410 ms.

use std::time::Duration;

/// The shortest round trip is forgotten after one to two periods of this length.
const PERIOD: Duration = Duration::from_secs(3600);

/// Upper limit of the usual round trip: enough for the other side of the globe, or a satellite.
/// Without it, a line that has always taken seconds would count as normal.
const USUAL_MAX: Duration = Duration::from_millis(600);

/// How much a round trip must exceed twice the usual one to be slow. Busy machines and queues add
/// less than this.
const MARGIN: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct UsualRoundTrip {
    /// The shortest round trip of the previous [`PERIOD`], and of the current one.
    shortest: [Duration; 2],
    period_end: Duration,
}

impl UsualRoundTrip {
    pub(super) fn new(now: Duration) -> Self {
        Self { shortest: [USUAL_MAX; 2], period_end: now + PERIOD }
    }

    pub(super) fn record(&mut self, now: Duration, rtt: Duration) {
        if now >= self.period_end {
            self.shortest = [self.shortest[1], USUAL_MAX];
            self.period_end = now + PERIOD;
        }
        self.shortest[1] = self.shortest[1].min(rtt);
    }

    pub(super) fn get(&self) -> Duration {
        self.shortest[0].min(self.shortest[1])
    }

    /// Returns whether a round trip is too long. A datacenter that is already slow has a lower
    /// limit, so that its health does not flap.
    pub(super) fn is_slow(&self, rtt: Duration, was_slow: bool) -> bool {
        rtt >= self.get() * 2 + if was_slow { MARGIN / 2 } else { MARGIN }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn a_longer_route_becomes_usual_and_a_round_trip_of_seconds_never() {
        let mut usual = UsualRoundTrip::new(Duration::ZERO);
        usual.record(Duration::ZERO, 80 * MILLISECOND);
        assert!(
            !usual.is_slow(659 * MILLISECOND, false) && usual.is_slow(660 * MILLISECOND, false)
        );
        assert!(!usual.is_slow(409 * MILLISECOND, true) && usual.is_slow(410 * MILLISECOND, true));
        for hour in 1..=2 {
            usual.record(PERIOD * hour, 700 * MILLISECOND);
        }
        assert!(!usual.is_slow(700 * MILLISECOND, true));
        assert!(usual.is_slow(2000 * MILLISECOND, false));
    }
}
