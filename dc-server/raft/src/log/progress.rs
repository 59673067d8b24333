//! Limits the entries that are not durable yet, and detects a disk that makes no progress.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum size of the entries that wait to become durable, in KiB. Beyond it, appending waits, so
/// that a slow disk slows down the clients instead of filling the memory.
const PENDING_KIB_MAX: usize = 64 * 1024;

/// Counts the requests to the log writer that end with a flush (entries, votes and purges), and
/// limits the size of the pending entries; clones share it. Other requests say nothing about the
/// disk: a leader with a stalled disk still commits what its followers have stored.
#[derive(Debug, Clone)]
pub(crate) struct FlushProgress {
    counts: Arc<FlushCounts>,
    /// One permit for each KiB of entries that may still be added ([`PENDING_KIB_MAX`]).
    room: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct FlushCounts {
    started: AtomicU64,
    done: AtomicU64,
}

/// A pending request. Dropping it counts it as done.
#[derive(Debug)]
pub(super) struct PendingRequest {
    counts: Arc<FlushCounts>,
    _room: Option<OwnedSemaphorePermit>,
}

impl Default for FlushProgress {
    fn default() -> Self {
        Self { counts: Arc::default(), room: Arc::new(Semaphore::new(PENDING_KIB_MAX)) }
    }
}

impl FlushProgress {
    /// Counts a request of negligible size as pending until the result is dropped. Never waits.
    pub(super) fn begin(&self) -> PendingRequest {
        self.counts.started.fetch_add(1, Ordering::Relaxed);
        PendingRequest { counts: self.counts.clone(), _room: None }
    }

    /// Counts a request of `len` bytes as pending from now until the result is dropped. Waits until
    /// the request fits within `PENDING_KIB_MAX`.
    pub(super) async fn begin_with(&self, len: usize) -> PendingRequest {
        let mut pending = self.begin();
        // A request that is larger than the limit waits until it is the only one.
        let kib = (len / 1024 + 1).min(PENDING_KIB_MAX) as u32;
        pending._room = self.room.clone().acquire_many_owned(kib).await.ok();
        pending
    }

    /// Returns the number of completed requests, or `None` if none is pending.
    fn done_while_pending(&self) -> Option<u64> {
        let done = self.counts.done.load(Ordering::Relaxed);
        (self.counts.started.load(Ordering::Relaxed) > done).then_some(done)
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.counts.done.fetch_add(1, Ordering::Relaxed);
    }
}

/// Detects that requests are pending but none completes.
///
/// It counts observations instead of time: a process that was suspended makes only one observation
/// when it resumes, although much time has passed. So the disk gets a chance to respond.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    /// Number of completed requests at the last observation; `None` if no request was pending.
    done: Option<u64>,
    /// Number of consecutive observations in which requests were pending and none had completed.
    unchanged: u32,
}

impl StallDetector {
    /// Makes an observation. Returns for how many observations in a row requests have stayed
    /// pending and none has completed; 0 if none is pending now or was at the previous observation.
    pub(crate) fn observe(&mut self, progress: &FlushProgress) -> u32 {
        let done = progress.done_while_pending();
        self.unchanged = if done.is_some() && done == self.done { self.unchanged + 1 } else { 0 };
        self.done = done;
        self.unchanged
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;

    use futures::{FutureExt, pin_mut};

    use super::*;

    #[test]
    fn a_log_stalls_when_something_is_pending_and_nothing_is_done() {
        let progress = FlushProgress::default();
        let mut detector = StallDetector::default();
        assert_eq!([0, 0], [detector.observe(&progress), detector.observe(&progress)], "idle");
        let first = progress.begin();
        let second = progress.begin();
        assert_eq!([0, 1, 2], [(); 3].map(|()| detector.observe(&progress)));
        drop(first);
        assert_eq!([0, 1], [(); 2].map(|()| detector.observe(&progress)), "slow, but not stalled");
        drop(second);
        assert_eq!(detector.observe(&progress), 0);
    }

    #[test]
    fn entries_wait_for_room() {
        fn ready<T>(future: impl Future<Output = T>) -> Option<T> {
            pin_mut!(future);
            future.now_or_never()
        }
        let progress = FlushProgress::default();
        let largest = ready(progress.begin_with(usize::MAX)).expect("a single request always fits");
        assert!(ready(progress.begin_with(1024)).is_none());
        drop(largest);
        assert!(ready(progress.begin_with(1024)).is_some());
    }
}
