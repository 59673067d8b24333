//! Limits requests to one datacenter: a circuit breaker and a maximum number in progress for each
//! kind of route.
//!
//! A datacenter that responds slowly can't use up the resources for requests to other datacenters.
//! A request holds a [`RequestPermit`] until its outcome is known; dropping it means that the
//! caller cancelled.
//!
//! Detours have their own limiter: its breaker opens if they fail, so that not every request for an
//! unreachable datacenter tries all the others.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    breaker::{Breaker, BreakerDecision, CallOutcome},
    hedge::Hedge,
};

/// The maximum number of requests in progress from this server to one datacenter. Blocking queries
/// take minutes, and several thousand of them are normal. Each needs about 10 KiB, so a datacenter
/// that does not respond uses up to 80 MiB.
pub const UNDER_WAY_MAX: usize = 8192;

/// The maximum number of requests in progress to one datacenter through detours. It is lower than
/// [`UNDER_WAY_MAX`], because detours use resources of the datacenter that relays them.
pub const DETOURS_UNDER_WAY_MAX: usize = 1024;

/// The maximum number of requests that this server relays to one datacenter. One sender may use all
/// of them.
pub const RELAYS_UNDER_WAY_MAX: usize = DETOURS_UNDER_WAY_MAX;

/// The limiters for all routes from this server to one datacenter.
#[derive(Debug, Clone)]
pub struct DatacenterLimiters {
    /// Requests sent directly.
    pub direct: Arc<RequestLimiter>,
    /// Requests relayed by other datacenters.
    pub detours: Arc<RequestLimiter>,
    /// Requests relayed for other datacenters.
    pub relays: Arc<RequestLimiter>,
    /// Response times, used for hedged requests.
    pub hedges: Arc<Mutex<Hedge>>,
}

impl Default for DatacenterLimiters {
    fn default() -> Self {
        Self {
            direct: RequestLimiter::new(UNDER_WAY_MAX),
            detours: RequestLimiter::new(DETOURS_UNDER_WAY_MAX),
            relays: RequestLimiter::new(RELAYS_UNDER_WAY_MAX),
            hedges: Arc::default(),
        }
    }
}

impl DatacenterLimiters {
    /// Returns the number of this server's requests to the datacenter in progress, direct and
    /// through detours.
    pub fn under_way(&self) -> usize {
        self.direct.under_way() + self.detours.under_way()
    }

    /// Closes all breakers, because the datacenter is known to be healthy.
    pub fn reset(&self) {
        [&self.direct, &self.detours, &self.relays].into_iter().for_each(|limiter| limiter.reset());
    }
}

/// Limits the requests on one kind of route to a datacenter.
#[derive(Debug)]
pub struct RequestLimiter {
    start: Instant,
    breaker: Mutex<Breaker>,
    under_way: AtomicUsize,
    answered: AtomicU64,
    under_way_max: usize,
}

/// Why a request was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum RequestRejection {
    #[display("circuit breaker open, next attempt in {} ms", retry_after.as_millis())]
    BreakerOpen {
        /// Time until the next probe.
        retry_after: Duration,
    },
    /// The maximum number of requests is in progress.
    #[display("{under_way} requests are already in progress")]
    Full { under_way: usize },
}

/// Held by a request while it is in progress.
#[derive(Debug)]
pub struct RequestPermit {
    limiter: Arc<RequestLimiter>,
    decision: BreakerDecision,
    outcome: CallOutcome,
}

impl RequestLimiter {
    pub fn new(bound: usize) -> Arc<Self> {
        Arc::new(Self {
            start: Instant::now(),
            breaker: Mutex::default(),
            under_way: AtomicUsize::new(0),
            answered: AtomicU64::new(0),
            under_way_max: bound,
        })
    }

    /// Admits or rejects a request.
    pub fn acquire(self: &Arc<Self>) -> Result<RequestPermit, RequestRejection> {
        let under_way = self.under_way.fetch_add(1, Ordering::AcqRel);
        if under_way >= self.under_way_max {
            self.under_way.fetch_sub(1, Ordering::AcqRel);
            return Err(RequestRejection::Full { under_way });
        }
        let admission = self.breaker.lock().admit(self.start.elapsed());
        match admission {
            BreakerDecision::Reject { retry_after } => {
                self.under_way.fetch_sub(1, Ordering::AcqRel);
                Err(RequestRejection::BreakerOpen { retry_after })
            }
            BreakerDecision::Allow { .. } | BreakerDecision::Probe => Ok(RequestPermit {
                limiter: self.clone(),
                decision: admission,
                outcome: CallOutcome::Abandoned,
            }),
        }
    }

    /// Closes the breaker, because the datacenter is known to be healthy.
    pub fn reset(&self) {
        self.breaker.lock().reset();
    }

    pub fn under_way(&self) -> usize {
        self.under_way.load(Ordering::Acquire)
    }

    /// Returns the number of requests that the datacenter has answered so far.
    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// Returns whether the breaker rejects requests.
    pub fn is_open(&self) -> bool {
        self.breaker.lock().is_open()
    }
}

impl RequestPermit {
    /// Ends the request with this outcome.
    pub fn finish(mut self, outcome: CallOutcome) {
        self.outcome = outcome;
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        self.limiter.under_way.fetch_sub(1, Ordering::AcqRel);
        if self.outcome == CallOutcome::Answered {
            self.limiter.answered.fetch_add(1, Ordering::Relaxed);
        }
        let now = self.limiter.start.elapsed();
        self.limiter.breaker.lock().record(now, self.decision, self.outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::breaker::FAILURES_MAX;

    #[tokio::test(start_paused = true)]
    async fn rejects_requests_over_limit_until_one_ends() {
        let limiter = RequestLimiter::new(1);
        let permit = limiter.acquire().unwrap();
        assert_eq!(limiter.acquire().unwrap_err(), RequestRejection::Full { under_way: 1 });
        drop(permit);
        assert!(limiter.acquire().is_ok());
        assert_eq!(limiter.under_way(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn failures_open_breaker_and_reset_closes_it() {
        let limiter = RequestLimiter::new(8);
        for _ in 0..FAILURES_MAX {
            limiter.acquire().unwrap().finish(CallOutcome::Failed);
        }
        assert!(matches!(limiter.acquire().unwrap_err(), RequestRejection::BreakerOpen { .. }));
        assert_eq!(limiter.under_way(), 0);
        limiter.reset();
        assert!(limiter.acquire().is_ok());
    }
}
