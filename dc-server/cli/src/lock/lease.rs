//! How long the session of a lock certainly exists. The servers end it after twice its TTL, but Consul's API
//! only promises one TTL.
//!
//! ```text
//! 0 s       renewal sent
//! 3 s       next renewal is due
//! 9 s       no renewal has succeeded: SIGTERM
//! 14 s      SIGKILL
//! 15 s      TTL: the end of that promise
//! 30 s      the servers may give the lock to somebody else
//! ```

use std::time::Duration;

use tokio::time::Instant;

pub(super) const TTL: Duration = Duration::from_secs(15);

/// Renewals are frequent, so that the child survives an election, or the restart of the agent.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

/// Time between SIGTERM and SIGKILL, as in Consul.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Time that the kernel may take to end a killed process.
const KILL_TIME: Duration = Duration::from_secs(1);

/// Starts when a successful renewal is sent: the servers count from a later time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lease {
    sent: Instant,
}

impl Lease {
    /// Starts when the session was created or renewed.
    pub(super) fn new(sent: Instant) -> Self {
        Self { sent }
    }

    pub(super) fn renew_at(self) -> Instant {
        self.sent + RENEWAL_INTERVAL
    }

    /// Returns when the child must be asked to exit.
    pub(super) fn stop_at(self) -> Instant {
        self.kill_at() - GRACE_PERIOD
    }

    pub(super) fn kill_at(self) -> Instant {
        self.end() - KILL_TIME
    }

    pub(super) fn end(self) -> Instant {
        self.sent + TTL
    }
}
