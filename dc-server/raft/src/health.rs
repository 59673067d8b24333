//! Whether a run of Raft can write, and why it ended if it cannot.
//!
//! A run is the time between opening the log and closing it. The first storage failure ends it:
//! everything that waits for the log gets an error, and the [supervisor](super::supervisor) stops
//! openraft and starts the next run. After a permanent failure, there is no next run.

use std::{future::Future, io, sync::Arc};

use arc_swap::ArcSwapOption;
use tokio_util::sync::{CancellationToken, DropGuard};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RunFailure {
    /// What failed, why, and what to do.
    pub(super) message: String,
    /// Whether the disk has no space left, or the user's quota is exhausted.
    pub(super) is_disk_full: bool,
    /// Whether another run can succeed.
    pub(super) retry: bool,
}

impl RunFailure {
    /// Returns a failure that another run cannot fix.
    pub(super) fn permanent(message: String) -> Self {
        Self { message, is_disk_full: false, retry: false }
    }
}

/// The health of a run; clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct RunHealth {
    failure: Arc<ArcSwapOption<RunFailure>>,
    ended: CancellationToken,
}

impl RunHealth {
    pub(super) fn failure(&self) -> Option<Arc<RunFailure>> {
        self.failure.load_full()
    }

    /// Ends the run because of a failure that may be temporary: a storage error, or a crash of
    /// openraft. Only the first failure is recorded.
    pub(super) fn fail(&self, what: &str, error: &io::Error) {
        let message = format!(
            "{what}: {error}. This server acknowledges no writes until its storage works again. It retries automatically"
        );
        let is_disk_full =
            matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        if self.set(RunFailure { message, is_disk_full, retry: true }) {
            tracing::error!(%error, what, "Raft storage failed; retrying");
        }
    }

    /// Ends the run because of a failure that another run cannot fix. An operator has to act, for
    /// example upgrade this server or delete its data.
    pub(super) fn fail_permanently(&self, message: String) {
        if self.set(RunFailure::permanent(message.clone())) {
            tracing::error!(reason = message, "Raft stopped");
        }
    }

    /// Records a failure unless there already is one, and ends the run. Returns whether it was the
    /// first.
    fn set(&self, failure: RunFailure) -> bool {
        let failure = Some(Arc::new(failure));
        let first = self.failure.compare_and_swap(&None::<Arc<RunFailure>>, failure).is_none();
        self.end();
        first
    }

    /// Replaces the recorded failure, when an attempt to restart has found a permanent one.
    pub(super) fn replace(&self, failure: RunFailure) {
        self.failure.store(Some(Arc::new(failure)));
    }

    /// Returns a guard that ends the run when it is dropped.
    pub(super) fn end_with_guard(&self) -> DropGuard {
        self.ended.clone().drop_guard()
    }

    pub(super) fn end(&self) {
        self.ended.cancel();
    }

    pub(super) async fn ended(&self) {
        self.ended.cancelled().await;
    }

    /// Waits for `outcome`, but fails when the run ends. An `outcome` that is ready at once is
    /// returned even if the run has already ended.
    pub(super) async fn unless_ended<T>(&self, outcome: impl Future<Output = T>) -> io::Result<T> {
        tokio::select! {
            biased;
            outcome = outcome => Ok(outcome),
            () = self.ended() => Err(self.error()),
        }
    }

    /// Returns the error for operations on the log of an ended run.
    pub(super) fn error(&self) -> io::Error {
        match self.failure() {
            Some(failure) => io::Error::other(failure.message.clone()),
            None => io::Error::other("the Raft log is closed"),
        }
    }
}
