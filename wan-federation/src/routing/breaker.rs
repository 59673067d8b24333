//! A circuit breaker for one datacenter: after several consecutive failures, requests are rejected
//! immediately instead of each waiting for its own failure; then one is let through to probe.
//!
//! ```text
//!            FAILURES_MAX consecutive           pause over: one probe
//!   Closed -----------------------> Open(pause) ----------------------> HalfOpen
//!     ^                               ^  pause doubled, up to PAUSE_MAX      |
//!     |                               +------------------ probe failed -----+
//!     +------------------------------------------------ probe succeeded ----+
//! ```
//!
//! Requests that fail together count once. They have one cause, which may be over: this server was
//! suspended, for example, and has not yet read the heartbeats that arrived meanwhile.
//!
//! A pure state machine: `now` is an argument. A probe whose outcome is never reported is forgotten
//! after [`PROBE_TIMEOUT`], so that the breaker can't stay open forever.

use std::time::Duration;

use primitives::backoff::{Backoff, RetryDelays};

/// Consecutive failures that open the breaker. Few, because each costs a caller up to 2 s, but more
/// than one request can cause.
pub const FAILURES_MAX: u32 = 5;

/// A failure is not counted if it follows the last counted one within this time, and its request
/// was already in progress then. This is about the interval of fast heartbeats.
const BURST: Duration = Duration::from_millis(300);

/// The first pause: about the duration of a leader election.
pub const PAUSE_MIN: Duration = Duration::from_millis(500);

/// The longest pause. Limits how late a recovery is noticed if nothing else reports it.
pub const PAUSE_MAX: Duration = Duration::from_secs(5);

/// How long a probe may take before another one is let through.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Breaker {
    state: BreakerState,
    /// How long the breaker stays open each time: 0.5, 1, 2, 4 and then 5 s, until it closes.
    pauses: RetryDelays,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum BreakerState {
    /// `failures` is the number of consecutive failures, and `counted_at` the time of the last one
    /// that was counted.
    Closed {
        failures: u32,
        counted_at: Duration,
    },
    Open {
        until: Duration,
    },
    /// A probe was let through at `since`, and its outcome is not known yet.
    HalfOpen {
        since: Duration,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BreakerDecision {
    /// The breaker is closed. The time of the admission tells later which requests failed together.
    Allow { at: Duration },
    /// The outcome of this request decides whether the breaker closes.
    Probe,
    Reject {
        /// Time until the next probe.
        retry_after: Duration,
    },
}

/// The outcome of a request that was let through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallOutcome {
    /// The datacenter responded, possibly with an error.
    Answered,
    Failed,
    /// The caller cancelled the request, which says nothing about the datacenter.
    Abandoned,
}

impl Default for Breaker {
    fn default() -> Self {
        let state = BreakerState::Closed { failures: 0, counted_at: Duration::ZERO };
        Self { state, pauses: Backoff::new(PAUSE_MIN, PAUSE_MAX).delays() }
    }
}

impl Breaker {
    /// Returns whether requests are rejected.
    pub fn is_open(&self) -> bool {
        !matches!(self.state, BreakerState::Closed { .. })
    }

    /// Decides whether a request is let through.
    pub fn admit(&mut self, now: Duration) -> BreakerDecision {
        match self.state {
            BreakerState::Closed { .. } => BreakerDecision::Allow { at: now },
            BreakerState::Open { until } if now < until => {
                BreakerDecision::Reject { retry_after: until - now }
            }
            BreakerState::HalfOpen { since } if now < since + PROBE_TIMEOUT => {
                BreakerDecision::Reject { retry_after: since + PROBE_TIMEOUT - now }
            }
            BreakerState::Open { .. } | BreakerState::HalfOpen { .. } => {
                self.state = BreakerState::HalfOpen { since: now };
                BreakerDecision::Probe
            }
        }
    }

    /// Records the outcome of a request that was let through with `admission`.
    pub fn record(&mut self, now: Duration, admission: BreakerDecision, outcome: CallOutcome) {
        match (outcome, &mut self.state) {
            (CallOutcome::Answered, _) => self.reset(),
            (CallOutcome::Failed, BreakerState::Closed { failures, counted_at }) => {
                let is_concurrent =
                    matches!(admission, BreakerDecision::Allow { at } if at < *counted_at);
                if is_concurrent && now < *counted_at + BURST {
                    return;
                }
                *failures += 1;
                *counted_at = now;
                if *failures >= FAILURES_MAX {
                    self.open(now);
                }
            }
            (CallOutcome::Failed, BreakerState::HalfOpen { .. })
                if admission == BreakerDecision::Probe =>
            {
                self.open(now);
            }
            (CallOutcome::Abandoned, BreakerState::HalfOpen { .. })
                if admission == BreakerDecision::Probe =>
            {
                self.state = BreakerState::Open { until: now };
            }
            // Requests from before the breaker opened carry no new information.
            (CallOutcome::Failed | CallOutcome::Abandoned, _) => {}
        }
    }

    /// Closes the breaker because the datacenter is known to be healthy.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    fn open(&mut self, now: Duration) {
        self.state = BreakerState::Open { until: now + self.pauses.next_delay() };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ZERO: Duration = Duration::ZERO;
    const ALLOW: BreakerDecision = BreakerDecision::Allow { at: ZERO };

    fn opened() -> Breaker {
        let mut breaker = Breaker::default();
        for _ in 0..FAILURES_MAX {
            let admission = breaker.admit(ZERO);
            breaker.record(ZERO, admission, CallOutcome::Failed);
        }
        breaker
    }

    #[test]
    fn opens_after_consecutive_failures() {
        let mut breaker = opened();
        assert_eq!(breaker.admit(ZERO), BreakerDecision::Reject { retry_after: PAUSE_MIN });
    }

    #[test]
    fn requests_that_fail_together_count_once() {
        let mut breaker = Breaker::default();
        for millis in 3000..3100 {
            breaker.record(Duration::from_millis(millis), ALLOW, CallOutcome::Failed);
        }
        assert!(!breaker.is_open());
    }

    #[test]
    fn opens_if_concurrent_requests_keep_failing() {
        let mut breaker = Breaker::default();
        for burst in 1..=FAILURES_MAX {
            breaker.record(BURST * burst, ALLOW, CallOutcome::Failed);
        }
        assert!(breaker.is_open());
    }

    #[test]
    fn success_resets_failure_count() {
        let mut breaker = Breaker::default();
        for _ in 0..3 * FAILURES_MAX {
            breaker.record(ZERO, ALLOW, CallOutcome::Failed);
            breaker.record(ZERO, ALLOW, CallOutcome::Answered);
        }
        assert!(!breaker.is_open());
    }

    #[test]
    fn allows_one_probe_at_a_time_after_pause() {
        let mut breaker = opened();
        assert_eq!(breaker.admit(PAUSE_MIN), BreakerDecision::Probe);
        assert!(matches!(breaker.admit(PAUSE_MIN), BreakerDecision::Reject { .. }));
    }

    #[test]
    fn successful_probe_closes_breaker() {
        let mut breaker = opened();
        let admission = breaker.admit(PAUSE_MIN);
        breaker.record(PAUSE_MIN, admission, CallOutcome::Answered);
        assert_eq!(breaker, Breaker::default());
    }

    #[test]
    fn failed_probe_doubles_pause_up_to_maximum() {
        let mut breaker = opened();
        let mut now = PAUSE_MIN;
        let mut pauses_ms = Vec::new();
        for _ in 0..10 {
            assert_eq!(breaker.admit(now), BreakerDecision::Probe);
            breaker.record(now, BreakerDecision::Probe, CallOutcome::Failed);
            let BreakerDecision::Reject { retry_after } = breaker.admit(now) else {
                panic!("open after a failed probe");
            };
            pauses_ms.push(retry_after.as_millis());
            now += retry_after;
        }
        assert_eq!(pauses_ms[..3], [1000, 2000, 4000]);
        assert_eq!(pauses_ms[3..], [PAUSE_MAX.as_millis(); 7]);
    }

    #[test]
    fn abandoned_probe_allows_next_one() {
        let mut breaker = opened();
        let admission = breaker.admit(PAUSE_MIN);
        breaker.record(PAUSE_MIN, admission, CallOutcome::Abandoned);
        assert_eq!(breaker.admit(PAUSE_MIN), BreakerDecision::Probe);
    }

    #[test]
    fn late_failures_of_earlier_requests_do_not_end_probe() {
        let mut breaker = opened();
        breaker.admit(PAUSE_MIN);
        breaker.record(PAUSE_MIN, ALLOW, CallOutcome::Failed);
        breaker.record(PAUSE_MIN, BreakerDecision::Probe, CallOutcome::Answered);
        assert!(!breaker.is_open());
    }

    fn outcome() -> impl Strategy<Value = CallOutcome> {
        prop_oneof![
            Just(CallOutcome::Answered),
            Just(CallOutcome::Failed),
            Just(CallOutcome::Abandoned)
        ]
    }

    proptest! {
        #[test]
        fn request_is_always_allowed_within_longest_pause(
            steps in proptest::collection::vec((0u64..8000, outcome(), any::<bool>()), 0..60)
        ) {
            let mut breaker = Breaker::default();
            let mut now = ZERO;
            for (millis, outcome, no_outcome) in steps {
                now += Duration::from_millis(millis);
                let admission = breaker.admit(now);
                match admission {
                    BreakerDecision::Reject { retry_after } => {
                        prop_assert!(retry_after <= PAUSE_MAX.max(PROBE_TIMEOUT));
                        let mut later = breaker.clone();
                        prop_assert_eq!(later.admit(now + retry_after), BreakerDecision::Probe);
                    }
                    // An outcome may never be reported.
                    BreakerDecision::Allow { .. } | BreakerDecision::Probe if no_outcome => {}
                    BreakerDecision::Allow { .. } | BreakerDecision::Probe => {
                        breaker.record(now, admission, outcome)
                    }
                }
            }
        }
    }
}
