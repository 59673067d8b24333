//! Tracks whether requests are sent to a datacenter, because its servers are then monitored more
//! closely.
//!
//! Each attempt at a request holds an [`ActiveRequest`], which only updates counters. The first one
//! after a pause wakes the federation's task, which then connects to all servers of the datacenter
//! and sends heartbeats more often. Requests can then go directly to the leader, and fail quickly
//! when their server fails. [`ACTIVITY_TIMEOUT`] after the last request, the extra connections are
//! closed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use primitives::duration;
use tokio::{sync::Notify, time::Instant};

/// How long after its last request a datacenter counts as active.
pub(crate) const ACTIVITY_TIMEOUT: Duration = Duration::from_secs(10);

/// Counts the requests in progress to one datacenter.
#[derive(Debug)]
pub(crate) struct RequestActivity {
    start: Instant,
    active: AtomicUsize,
    /// When a request last began or ended, in milliseconds since `start` plus 1; 0 if there was no
    /// request yet.
    last_request_ms: AtomicU64,
    wake: Arc<Notify>,
}

/// Held while a request to the datacenter is in progress.
#[derive(Debug)]
pub(crate) struct ActiveRequest(Arc<RequestActivity>);

impl RequestActivity {
    /// `wake` is notified when requests start after a pause.
    pub(crate) fn new(wake: Arc<Notify>) -> Arc<Self> {
        Arc::new(Self {
            start: Instant::now(),
            active: AtomicUsize::new(0),
            last_request_ms: AtomicU64::new(0),
            wake,
        })
    }

    /// Registers a request.
    pub(crate) fn begin(self: &Arc<Self>) -> ActiveRequest {
        if !self.is_recent() {
            self.wake.notify_one();
        }
        self.active.fetch_add(1, Ordering::Relaxed);
        self.touch();
        ActiveRequest(self.clone())
    }

    /// Returns whether there are requests now, or were within [`ACTIVITY_TIMEOUT`].
    pub(crate) fn is_recent(&self) -> bool {
        let asked_ms = self.last_request_ms.load(Ordering::Relaxed);
        let since = Duration::from_millis(self.now_ms().saturating_sub(asked_ms));
        self.active.load(Ordering::Relaxed) > 0 || (asked_ms > 0 && since < ACTIVITY_TIMEOUT)
    }

    fn touch(&self) {
        self.last_request_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    fn now_ms(&self) -> u64 {
        duration::millis(self.start.elapsed()).saturating_add(1)
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.0.active.fetch_sub(1, Ordering::Relaxed);
        self.0.touch();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, timeout};

    use super::*;

    async fn is_woken(wake: &Notify) -> bool {
        timeout(Duration::from_millis(1), wake.notified()).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn only_first_request_after_pause_wakes_task() {
        let wake = Arc::new(Notify::new());
        let activity = RequestActivity::new(wake.clone());
        assert!(!activity.is_recent() && !is_woken(&wake).await);
        drop(activity.begin());
        assert!(activity.is_recent() && is_woken(&wake).await);
        for _ in 0..3 {
            advance(ACTIVITY_TIMEOUT / 2).await;
            drop(activity.begin());
            assert!(activity.is_recent() && !is_woken(&wake).await);
        }
        advance(ACTIVITY_TIMEOUT).await;
        assert!(!activity.is_recent());
        drop(activity.begin());
        assert!(activity.is_recent() && is_woken(&wake).await);
    }

    #[tokio::test(start_paused = true)]
    async fn long_request_counts_until_it_ends() {
        let activity = RequestActivity::new(Arc::default());
        let request = activity.begin();
        advance(ACTIVITY_TIMEOUT * 60).await;
        assert!(activity.is_recent());
        drop(request);
        advance(ACTIVITY_TIMEOUT / 2).await;
        assert!(activity.is_recent());
        advance(ACTIVITY_TIMEOUT / 2).await;
        assert!(!activity.is_recent());
    }
}
