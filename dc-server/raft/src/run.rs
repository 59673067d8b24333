//! One run of Raft: from opening the log to closing it.
//!
//! A process has one run at a time, and a new one after each storage failure. To openraft and to
//! the other servers, each run looks like a restart of this server. The same rules apply: it
//! neither votes nor starts an election until a lease that it may have granted before has expired.
//!
//! Such a lease is a follower's promise to the leader to vote for no other server for a while.

use std::{sync::Arc, time::Duration};

use api::ordered_watch::OrderedReceiver;
use openraft::RaftMetrics;
use state::view::StateView;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    Config, OpenRaft, StartError,
    compaction::{self, LogCompactor},
    disk::{Disk, DiskError, StoredLogState},
    election_pace::ElectionPace,
    freshness::StateFreshness,
    health::RunHealth,
    inbound::InboundMessages,
    known_commit::KnownCommit,
    leader_contact::LeaderContact,
    log::{FlushProgress, LogStore},
    network::{self, LocalLeader, RaftNetwork, RaftTransport},
    protocol::TypeConfig,
    runtime::Runtime,
    snapshot::{SnapshotStore, receive::SnapshotReceiver},
    state_machine::StateMachine,
    timing::RaftTiming,
};

/// How long openraft may take to shut down. Then the log is closed, which fails the operations that
/// openraft still waits for.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_millis(500);

/// What all runs share.
pub(super) struct RunContext {
    pub(super) config: Config,
    pub(super) timing: RaftTiming,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) transport: Arc<dyn RaftTransport>,
    pub(super) view: StateView,
    pub(super) leader_contact: LeaderContact,
    pub(super) freshness: StateFreshness,
}

pub(super) struct RaftRun {
    pub(super) raft: OpenRaft,
    /// A receiver of openraft's metrics. It is kept, because each request reads the metrics several
    /// times, and creating a receiver costs more than reading.
    pub(super) metrics: OrderedReceiver<RaftMetrics<TypeConfig>>,
    pub(super) inbound: InboundMessages,
    pub(super) health: RunHealth,
    pub(super) progress: FlushProgress,
    /// Cancelled when the log is closed.
    log_closed: CancellationToken,
    /// Cancelled when this run can no longer change the published state.
    machine_stopped: CancellationToken,
    /// Ends the run when this value is dropped.
    _end: DropGuard,
}

impl RaftRun {
    /// Restores the state from the disk and starts Raft. `number` is 0 for the first run of this
    /// process and higher for each later attempt, so that each has its own seed and partial files.
    pub(super) async fn start(context: &RunContext, number: u64) -> Result<Self, StartError> {
        let RunContext { config, timing, disk, transport, view, leader_contact, freshness } =
            context;
        let health = RunHealth::default();
        let end_guard = health.end_with_guard();

        let unreadable = |source| DiskError::Io { path: disk.location(""), source };
        let mut log = LogStore::open(config.id, disk, health.clone()).await?;
        let stored = log.stored_state().await.map_err(unreadable)?;
        let store = SnapshotStore::new(disk.clone(), number);
        let restored = store.restore(&stored).await?;
        let snapshot = restored.as_ref().and_then(|(meta, _)| meta.last_log_id);
        log.start_after(snapshot).await.map_err(unreadable)?;

        let progress = log.progress.clone();
        let log_closed = log.closed.clone();
        let (meter, compactor) = compaction::channel(config.snapshot_entries);
        let state_machine =
            StateMachine::new(view.clone(), store.clone(), health.clone(), restored, meter);
        let machine_stopped = state_machine.stopped();

        let metrics = network::RaftMetricsCell::default();
        let local_leader = LocalLeader::new(timing, metrics.clone(), freshness.clone());
        let transport = transport.clone();
        let pace = ElectionPace::new(config.seed);
        log.pace = Some(pace.clone());
        let known_commit = KnownCommit::default();
        let network = RaftNetwork {
            transport,
            store: store.clone(),
            local_leader,
            pace: pace.clone(),
            known_commit: known_commit.clone(),
        };

        let mut openraft_config = timing.openraft_config()?;
        // A server that has never voted or written cannot have granted a lease.
        let may_have_lease = stored.vote.is_some() || stored.last.is_some();
        openraft_config.enable_elect = !may_have_lease || has_led(&stored, config.id);
        let started =
            OpenRaft::new(config.id, Arc::new(openraft_config), network, log, state_machine);
        let raft = Runtime::seeded(config.seed.wrapping_add(number), started)
            .await
            .map_err(|fatal| StartError::Raft(fatal.to_string()))?;

        // This cannot fail, because nothing else fills the cell.
        let _ = metrics.set(raft.metrics());
        let metrics = raft.metrics();
        spawn_compactor(compactor, &raft, health.clone());

        let votes_from = delay_elections(&raft, may_have_lease.then(|| timing.follower_lease()));
        let inbound = InboundMessages {
            id: config.id,
            raft: raft.clone(),
            leader_contact: leader_contact.clone(),
            freshness: freshness.clone(),
            pace,
            known_commit,
            receiver: Arc::new(SnapshotReceiver::new(store)),
            votes_from,
        };
        Ok(Self {
            raft,
            metrics,
            inbound,
            health,
            progress,
            log_closed,
            machine_stopped,
            _end: end_guard,
        })
    }

    /// Returns the error that stopped openraft, if any.
    pub(super) fn fatal(&self) -> Option<openraft::errors::Fatal<TypeConfig>> {
        self.metrics.borrow().running_state.clone().err()
    }

    /// Ends the run: first openraft, then the log. This continues even if nothing waits for it, and
    /// takes as long as the disk needs to respond.
    pub(super) fn stop(&self) -> JoinHandle<()> {
        let raft = self.raft.clone();
        let health = self.health.clone();
        let log_closed = self.log_closed.clone();
        let machine_stopped = self.machine_stopped.clone();
        tokio::spawn(async move {
            // openraft requires that this future completes, so the timeout below must not drop it.
            let mut finish = std::pin::pin!(raft.shutdown());
            let finished = tokio::select! {
                biased;
                finished = &mut finish => finished,
                () = sleep(SHUTDOWN_GRACE_PERIOD) => {
                    health.end();
                    finish.await
                }
            };
            if let Err(error) = finished {
                tracing::warn!(%error, "Raft did not stop cleanly");
            }

            health.end();
            log_closed.cancelled().await;
            machine_stopped.cancelled().await;
        })
    }
}

/// Returns whether server `id` was the leader according to its last vote. It has then granted no
/// lease to another server, and may start an election without delay. So a single server leads at
/// once after a restart.
fn has_led(stored: &StoredLogState, id: u64) -> bool {
    stored.vote.is_some_and(|vote| vote.committed && vote.leader_id.node_id == id)
}

/// Compacts the log in a task of its own until the run ends.
fn spawn_compactor(compactor: LogCompactor, raft: &OpenRaft, health: RunHealth) {
    let compacted = compactor.run(raft.clone());
    tokio::spawn(async move { health.unless_ended(compacted).await });
}

/// Enables elections when a `lease` that this server may have granted before its restart has
/// expired. Returns that time, from which the server may also vote; without a lease, that is now.
fn delay_elections(raft: &OpenRaft, lease: Option<Duration>) -> Instant {
    let Some(lease) = lease else { return Instant::now() };
    let raft = raft.clone();
    let from = Instant::now() + lease;
    tokio::spawn(async move {
        sleep_until(from).await;
        raft.runtime_config().elect(true);
    });
    from
}
