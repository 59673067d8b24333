//! When this server last received a message from a leader, and from which one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

/// The last contact with a leader; clones share it.
#[derive(Debug, Clone)]
pub(super) struct LeaderContact {
    start: Instant,
    /// Time of the last contact in nanoseconds since `start`; 0 if there was none.
    nanos: Arc<AtomicU64>,
    leader: Arc<AtomicU64>,
    /// Whether the leader said in its last message that it has lost its quorum.
    lacks_quorum: Arc<AtomicBool>,
}

impl LeaderContact {
    pub(super) fn new() -> Self {
        Self {
            start: Instant::now(),
            nanos: Arc::default(),
            leader: Arc::default(),
            lacks_quorum: Arc::default(),
        }
    }

    pub(super) fn record(&self, leader: u64, now: Instant, lacks_quorum: bool) {
        let nanos = (now - self.start).as_nanos() as u64;
        self.leader.store(leader, Ordering::Relaxed);
        self.lacks_quorum.store(lacks_quorum, Ordering::Relaxed);
        self.nanos.fetch_max(nanos.max(1), Ordering::Relaxed);
    }

    /// Returns the time since the last contact, or since the start if there was none.
    pub(super) fn elapsed(&self) -> Duration {
        let last_contact = Duration::from_nanos(self.nanos.load(Ordering::Relaxed));
        self.start.elapsed().saturating_sub(last_contact)
    }

    /// Returns whether there was any contact with a leader.
    pub(super) fn has_occurred(&self) -> bool {
        self.nanos.load(Ordering::Relaxed) > 0
    }

    /// Returns whether a leader with a quorum has sent a message within the timeout.
    pub(super) fn is_led(&self, timeout: Duration) -> bool {
        self.has_occurred()
            && self.elapsed() <= timeout
            && !self.lacks_quorum.load(Ordering::Relaxed)
    }

    /// Returns the ID of the leader that sent the last message; `None` if there was none.
    pub(super) fn leader(&self) -> Option<u64> {
        self.has_occurred().then(|| self.leader.load(Ordering::Relaxed))
    }
}
