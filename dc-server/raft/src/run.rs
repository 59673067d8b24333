//! One run of Raft: from opening the log to closing it.
//!
//! A process has one run at a time, and a new one after each storage failure. To openraft and to
//! the other servers, each run looks like a restart of this server. The same rules apply: it
//! neither votes nor starts an election until a lease that it may have granted before has expired.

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
    Config, OpenRaft, StartError, compaction,
    disk::{Disk, DiskError},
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

/// How long openraft may take to finish its work, before the log stops responding to it.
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
    /// Read several times for each request: creating a receiver each time would cost more than that.
    pub(super) metrics: OrderedReceiver<RaftMetrics<TypeConfig>>,
    pub(super) inbound: InboundMessages,
    pub(super) health: RunHealth,
    pub(super) progress: FlushProgress,
    /// Cancelled when the log is closed.
    log_closed: CancellationToken,
    /// Cancelled when this run can no longer change the published state.
    machine_stopped: CancellationToken,
    /// Ends the run with the last handle to it.
    _end: DropGuard,
}

impl RaftRun {
    /// Restores the state from the disk and starts Raft. `number` counts the runs of this process.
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
        let (progress, log_closed) = (log.progress.clone(), log.closed.clone());
        let (meter, compactor) = compaction::channel(config.snapshot_entries);
        let state_machine =
            StateMachine::new(view.clone(), store.clone(), health.clone(), restored, meter);
        let machine_stopped = state_machine.stopped();
        let metrics = network::RaftMetricsCell::default();
        let local_leader = LocalLeader::new(timing, metrics.clone(), freshness.clone());
        let (transport, pace) = (transport.clone(), ElectionPace::new(config.seed));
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
        // A former leader has granted none to another server. If it is the only one, it leads at once.
        let has_led =
            stored.vote.is_some_and(|it| it.committed && it.leader_id.node_id == config.id);
        openraft_config.enable_elect = !may_have_lease || has_led;
        let started =
            OpenRaft::new(config.id, Arc::new(openraft_config), network, log, state_machine);
        let raft = Runtime::seeded(config.seed.wrapping_add(number), started)
            .await
            .map_err(|fatal| StartError::Raft(fatal.to_string()))?;
        // Nothing else sets it.
        let _ = metrics.set(raft.metrics());
        let metrics = raft.metrics();
        let (compacted, run_health) = (compactor.run(raft.clone()), health.clone());
        tokio::spawn(async move { run_health.unless_ended(compacted).await });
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
        let (raft, health) = (self.raft.clone(), self.health.clone());
        let (log_closed, machine_stopped) = (self.log_closed.clone(), self.machine_stopped.clone());
        tokio::spawn(async move {
            // Must complete before it is dropped: openraft relies on that.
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

/// Allows a restarted server to start elections after a lease that it may have granted. Returns that time.
fn delay_elections(raft: &OpenRaft, lease: Option<Duration>) -> Instant {
    let Some(lease) = lease else { return Instant::now() };
    let (raft, from) = (raft.clone(), Instant::now() + lease);
    tokio::spawn(async move {
        sleep_until(from).await;
        raft.runtime_config().elect(true);
    });
    from
}
