//! Applies committed entries, and publishes the state once per batch.
//!
//! After a storage failure, a new state machine restores the state from the disk. That state is
//! older than what readers have already seen, so nothing is published until it has caught up.
//!
//! To publish the state means to make it visible to readers, through the `StateView`. A run of Raft
//! lasts from opening the log to closing it; a new run follows each storage failure.

use std::{future::Future, io, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::{FutureExt, Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot,
    entry::RaftEntry,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
};
use primitives::backoff::Backoff;
use state::{ApplyError, ApplyResult, ChangeSet, ReplicatedState, view::StateView};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    compaction::{LogMeter, ReplacedEntries},
    health::RunHealth,
    protocol::{LogEntry, LogId, Membership, SnapshotMeta, TypeConfig},
    snapshot::{SnapshotFile, SnapshotStore, StoredSnapshot},
};

/// Maximum number of entries between two publications, so that readers and writers do not have to
/// wait while a long log is replayed.
const BATCH_MAX: usize = 1024;

/// Delays between attempts to write a snapshot. The maximum is low, because the log grows until an
/// attempt succeeds.
const SNAPSHOT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The state machine. Nothing else changes the state.
pub(super) struct StateMachine {
    view: StateView,
    state: ReplicatedState,
    last_applied: Option<LogId>,
    membership: Membership,
    log: LogMeter,
    store: SnapshotStore,
    health: RunHealth,
    /// Cancels its token when the state machine is dropped ([`StateMachine::stopped()`]).
    stopped: DropGuard,
}

/// Applied commands. Their callers get a response when the state is published.
#[derive(Default)]
struct AppliedBatch {
    touched: ChangeSet,
    responses: Vec<(ApplyResponder<TypeConfig>, ApplyResult)>,
    /// Number of applied entries, including those for which no caller waits here.
    len: usize,
}

impl StateMachine {
    /// Starts from the `restored` snapshot, or empty for `None`. Publishes that state to `view`, unless
    /// readers have already seen a newer one.
    pub(super) fn new(
        view: StateView,
        store: SnapshotStore,
        health: RunHealth,
        restored: Option<(SnapshotMeta, Arc<ReplicatedState>)>,
        log: LogMeter,
    ) -> Self {
        let (meta, state) = restored.unwrap_or_default();
        let state_machine = Self {
            view,
            state: ReplicatedState::clone(&state),
            last_applied: meta.last_log_id,
            membership: meta.last_membership,
            log,
            store,
            health,
            stopped: CancellationToken::new().drop_guard(),
        };
        state_machine.replace();
        state_machine
    }

    /// Returns a token that is cancelled when this state machine is dropped.
    pub(super) fn stopped(&self) -> CancellationToken {
        self.stopped.token().clone()
    }

    /// Publishes a state that comes from a snapshot, unless readers have already seen a newer one.
    fn replace(&self) {
        if self.state.applied() >= self.view.load().applied() {
            self.view.replace(self.state.clone());
        }
    }

    fn apply_entry(
        &mut self,
        entry: LogEntry,
        batch: &mut AppliedBatch,
    ) -> io::Result<ApplyResult> {
        let id = entry.log_id();
        self.log.record(&entry);

        let applied = match entry.payload {
            EntryPayload::Normal(command) => self
                .state
                .apply(id.index, &command, &mut batch.touched)
                .map_err(|refused| self.fail_permanently(id, &refused))?,
            EntryPayload::Blank => {
                self.state.skip_to(id.index);
                ApplyResult::Nothing
            }
            EntryPayload::Membership(membership) => {
                self.state.skip_to(id.index);
                self.membership = Membership::new(Some(id), membership);
                ApplyResult::Nothing
            }
        };

        self.last_applied = Some(id);
        batch.len += 1;
        debug_assert_eq!(self.state.applied(), id.index, "every entry advances the state's index");
        Ok(applied)
    }

    /// Ends the run with a permanent failure, because another run could not apply entry `id`
    /// either. Returns the error that stops openraft.
    fn fail_permanently(&self, id: LogId, refused: &ApplyError) -> io::Error {
        self.health.fail_permanently(format!(
            "cannot apply entry {} of the Raft log: {refused}",
            id.index
        ));
        io::Error::new(io::ErrorKind::InvalidData, refused.to_string())
    }

    fn publish(&mut self, batch: AppliedBatch) {
        if batch.touched.replaced {
            self.log.record_restore(self.state.applied());
        }
        self.log.request_snapshot(self.store.newest_len());

        let is_newer = self.state.applied() > self.view.load().applied();
        if is_newer && batch.touched.replaced {
            // A user has restored a snapshot, so all readers have to read the state again.
            self.view.replace(self.state.clone());
        } else if is_newer {
            self.view.publish(self.state.clone());
        }
        debug_assert!(
            self.view.load().applied() >= self.state.applied(),
            "readers see a write before it is acknowledged"
        );

        // The writers get their responses first, because waking a thousand watchers would delay
        // them.
        for (responder, applied) in batch.responses {
            responder.send(applied);
        }
        if is_newer {
            self.view.watches().wake(&batch.touched);
        }
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last_applied, last_membership: self.membership.clone() }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), io::Error> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batch = AppliedBatch::default();
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let applied = self.apply_entry(entry, &mut batch)?;
            batch.responses.extend(responder.map(|responder| (responder, applied)));
            if batch.len >= BATCH_MAX {
                self.publish(std::mem::take(&mut batch));
            }
        }
        self.publish(batch);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            store: self.store.clone(),
            health: self.health.clone(),
            state: self.state.clone(),
            meta: self.meta(),
            replaced: self.log.start_interval(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        file: SnapshotFile,
    ) -> Result<(), io::Error> {
        let state = match file.state {
            Some(state) => state,
            None => Arc::new(self.store.read(&file.name).await?.0),
        };
        self.state = ReplicatedState::clone(&state);
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        // The result is not needed: openraft itself purges the entries that a received snapshot
        // replaces.
        let _replaced = self.log.start_interval();
        self.replace();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<StoredSnapshot>, io::Error> {
        Ok(self.store.newest().map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Writes a snapshot of a state while the state machine continues.
pub(super) struct SnapshotBuilder {
    store: SnapshotStore,
    health: RunHealth,
    state: ReplicatedState,
    meta: SnapshotMeta,
    replaced: ReplacedEntries,
}

/// Turns a panic into an error. openraft would wait forever for a snapshot whose task has panicked.
async fn catch_panic<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let finished = AssertUnwindSafe(work).catch_unwind().await;
    finished.unwrap_or_else(|_| Err(io::Error::other("the task has panicked")))
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    /// Writes the snapshot, and then requests the purge of obsolete log entries. Retries until the write
    /// succeeds or the run ends: an error would stop openraft, although a missing snapshot only makes the
    /// log grow.
    async fn build_snapshot(&mut self) -> Result<StoredSnapshot, io::Error> {
        let mut delays = SNAPSHOT_BACKOFF.delays();
        let oldest = catch_panic(async { Ok(self.store.next_replaced().await) });
        let oldest = self.health.unless_ended(oldest).await?.unwrap_or_default();
        loop {
            let delay = delays.next_delay();
            let built = catch_panic(self.store.build(self.state.clone(), self.meta.clone()));
            match self.health.unless_ended(built).await? {
                Ok(snapshot) => {
                    tracing::info!(name = %snapshot.name, len = snapshot.len, "snapshot written");
                    self.replaced.remove(self.state.applied(), oldest);
                    return Ok(Snapshot { meta: self.meta.clone(), snapshot });
                }
                Err(error) => tracing::warn!(%error, retry_in = ?delay, "cannot write a snapshot"),
            }
            self.health.unless_ended(sleep(delay)).await?;
        }
    }
}
