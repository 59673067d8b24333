//! Raft consensus between the servers of a datacenter, based on openraft.
//!
//! [`Raft`] is a handle; openraft runs as tasks behind it. This module provides what openraft
//! needs: the log and the snapshots on a [`disk::Disk`], the messages over a
//! [`network::RaftTransport`], and the state machine that publishes the [`ReplicatedState`]. Tests
//! and simulations replace the disk ([`disk::MemoryDisk`]) and the transport, and set the seed of
//! each server in [`Config`]. Nothing else uses randomness, or a clock other than tokio's.
//!
//! Failures: a server that cannot write its log stops participating. [`RaftError::Unavailable`]
//! says why, and the last state can still be read. The server participates again as soon as its
//! storage works ([`supervisor`]). If the outcome of a write is unknown
//! ([`RaftError::OutcomeUnknown`]), it may only be repeated with the same request ID. A leader that
//! was isolated or suspended for longer than its lease refuses reads and writes immediately, unless its
//! clock stood still as well, as in a paused virtual machine: only [`ReadConsistency::Index`] needs no clock. A
//! restarted server does not know whether it had granted a lease to a leader, so it neither votes
//! nor starts an election until such a lease has expired.
//!
//! A run of Raft lasts from opening the log to closing it; a new run follows each storage failure.
//! A stamp is the leader's time in a command, in milliseconds; the expiry of data is based on it.

mod compaction;
pub mod coordinates;
pub mod disk;
mod election_pace;
mod freshness;
mod health;
mod inbound;
mod known_commit;
mod leader_contact;
mod log;
mod membership;
mod metrics;
pub mod network;
pub mod protocol;
mod read_rounds;
pub mod recovery;
mod run;
mod runtime;
pub mod snapshot;
mod stamps;
mod state_machine;
mod status;
mod supervisor;
mod timing;

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use api::ordered_watch::OrderedReceiver;
use arc_swap::ArcSwap;
use bytes::Bytes;
use openraft::{
    LinearizerOption, ReadPolicy,
    errors::{ClientWriteError, Fatal, ForwardToLeader, LinearizableReadError},
};
use parking_lot::Mutex;
use primitives::backoff::{Backoff, RetryDelays};
use state::{
    ApplyResult, LogCommand, ReplicatedState,
    command::{COMMAND_LEN_MAX, CommandGroup},
    view::StateView,
};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use topology::NodeName;

use self::{
    disk::{Disk, DiskError},
    freshness::StateFreshness,
    leader_contact::LeaderContact,
    membership::RemovedServers,
    metrics::WriteMetrics,
    network::RaftTransport,
    protocol::TypeConfig,
    read_rounds::ReadRounds,
    run::{RaftRun, RunContext},
    snapshot::SnapshotError,
    stamps::Stamps,
    state_machine::StateMachine,
    supervisor::RaftSupervisor,
};

pub use compaction::SNAPSHOT_ENTRIES;
pub use inbound::RaftMessageError;
pub use status::{LeadershipStatus, LogProgress, RaftLeader, RaftRole, RaftServer, RaftStatus};
pub use timing::RaftTiming;

type OpenRaft = openraft::Raft<TypeConfig, StateMachine>;

/// Maximum number of entries in a message. [`network::APPEND_LEN_MAX`] limits their size.
const APPEND_ENTRIES_MAX: u64 = 1024;

/// How long a newly elected leader retries a read or a write while it has not reached a quorum yet.
/// Reaching one usually takes a few milliseconds.
const NEW_LEADER_WAIT: Duration = Duration::from_secs(1);

/// Delays between the attempts of a read or a write during [`NEW_LEADER_WAIT`].
const NEW_LEADER_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(1), Duration::from_millis(10));

/// How long a shutdown waits for the log to be closed. A disk that does not respond would block it
/// forever.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub struct Config {
    /// The server's ID, which must never be reused with another data directory.
    pub id: u64,
    pub name: NodeName,
    /// The address for Raft messages.
    pub addr: SocketAddr,
    /// Consul's `raft_multiplier`, 1 to 10. It multiplies the heartbeat interval, the election
    /// timeouts and the leases, but not the time limits for storage and snapshots.
    pub multiplier: u8,
    /// Number of applied entries after which a snapshot is due, unless their size requires one
    /// earlier. The default is [`SNAPSHOT_ENTRIES`].
    pub snapshot_entries: u64,
    /// Seed for the election timeouts: entropy, or the seed of a simulation.
    pub seed: u64,
    /// Start time of this server in milliseconds since 1970. If it becomes the first leader of the
    /// datacenter, the stamps of commands start from this value. After a recovery with
    /// `peers.json`, this value also counts as the time of the recovery.
    pub boot_ms: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot open the Raft log: {0}")]
    Disk(#[from] DiskError),
    #[error("cannot restore the state: {0}")]
    Snapshot(#[from] SnapshotError),
    #[error("cannot start Raft: {0}")]
    Raft(String),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftError {
    /// This server cannot act as the leader now, and the caller may retry. Either it is not the
    /// leader, or it has no quorum, or a membership change has to complete first. Nothing was
    /// changed, except by the earlier steps of a membership change.
    #[error("this server is not the leader")]
    NotLeader {
        /// ID and address of the leader. `None` if the leader is unknown or is this server, and
        /// also if the failed operation does not look the leader up.
        leader: Option<(u64, SocketAddr)>,
    },
    /// The write may have been applied, or may still be applied.
    #[error("the outcome of the write is unknown")]
    OutcomeUnknown,
    /// The request failed for the given reason. A refused write has changed nothing, but a
    /// leadership transfer that has timed out may still take effect.
    #[error("{0}")]
    Refused(String),
    /// Raft has stopped on this server, usually because its storage fails. It is restarted unless
    /// the failure is permanent. The write may have been applied, or another leader may still apply
    /// it.
    #[error("{0}")]
    Unavailable(String),
    #[error("Raft has been shut down")]
    Shutdown,
}

/// How a read makes sure that there is no other leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Rely on the leader's lease, which needs no messages but depends on clocks.
    Lease,
    /// Ask a quorum (ReadIndex), which takes a round trip but needs no clock.
    Index,
}

/// A handle to this server's Raft; clones share it.
#[derive(Clone)]
pub struct Raft {
    id: u64,
    timing: RaftTiming,
    /// The current run. The supervisor replaces it after each storage failure.
    current: Arc<ArcSwap<RaftRun>>,
    transport: Arc<dyn RaftTransport>,
    view: StateView,
    leader_contact: LeaderContact,
    freshness: StateFreshness,
    leadership: OrderedReceiver<LeadershipStatus>,
    /// The last term in which this server has started to transfer its leadership; 0 if it never
    /// has. The lease is not valid in that term, because the successor does not wait for it to
    /// expire.
    transferred_term: Arc<AtomicU64>,
    removed: RemovedServers,
    read_rounds: Arc<ReadRounds>,
    stamps: Arc<Mutex<Stamps>>,
    metrics: WriteMetrics,
    /// Its token is cancelled to stop Raft permanently: by [`Raft::shutdown`], or when the last
    /// handle is dropped.
    stop: Arc<DropGuard>,
}

impl Raft {
    /// Restores the state from the disk and starts Raft.
    ///
    /// A new server waits until a leader adds it, or for [`Raft::bootstrap`].
    pub async fn start(
        config: Config,
        disk: Arc<dyn Disk>,
        transport: Arc<dyn RaftTransport>,
    ) -> Result<Self, StartError> {
        let id = config.id;
        let timing = RaftTiming::new(config.multiplier);
        let stamps = Arc::new(Mutex::new(Stamps::new(config.boot_ms)));
        let view = StateView::default();
        let leader_contact = LeaderContact::new();
        let freshness = StateFreshness::default();
        let context = RunContext {
            config,
            timing,
            disk,
            transport: transport.clone(),
            view: view.clone(),
            leader_contact: leader_contact.clone(),
            freshness: freshness.clone(),
        };
        let run = RaftRun::start(&context, 0).await?;

        let (leadership_sender, leadership) = status::leadership_watch(&run.raft);
        let current = Arc::new(ArcSwap::from_pointee(run));
        let stop = CancellationToken::new();
        let supervisor = RaftSupervisor {
            context,
            current: current.clone(),
            leadership: leadership_sender,
            stop: stop.clone(),
        };
        tokio::spawn(supervisor.run());

        Ok(Self {
            id,
            timing,
            current,
            transport,
            view,
            leader_contact,
            freshness,
            leadership,
            transferred_term: Arc::default(),
            removed: RemovedServers::default(),
            read_rounds: Arc::default(),
            stamps,
            metrics: WriteMetrics::resolve(),
            stop: Arc::new(stop.drop_guard()),
        })
    }

    /// Returns the current run, or the last one while Raft is restarting.
    fn current_run(&self) -> Arc<RaftRun> {
        self.current.load_full()
    }

    fn raft(&self) -> OpenRaft {
        self.current.load().raft.clone()
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn timing(&self) -> RaftTiming {
        self.timing
    }

    /// Returns the published state and its watchers.
    pub fn view(&self) -> &StateView {
        &self.view
    }

    /// Returns the last published state.
    pub fn state(&self) -> ReplicatedState {
        ReplicatedState::clone(&self.view.load())
    }

    /// Handles a Raft message from another server, and returns the encoded response. `kind` is the
    /// message kind on the server link, which reserves 16 to 31 for Raft.
    pub async fn handle(&self, kind: u16, body: Bytes) -> Result<Bytes, RaftMessageError> {
        self.current_run().inbound.handle(kind, body).await
    }

    /// Stamps a command and writes it to the log. Returns its result when it is committed and applied
    /// here. Only the leader can write: other servers return [`RaftError::NotLeader`] and forward
    /// nothing. A command is rejected if it is too large, or if it concerns sessions or locks while [`Raft::has_unlogged_membership`] is true.
    ///
    /// There is no time limit. If the caller gives up, the outcome is unknown.
    pub async fn write(&self, command: LogCommand) -> Result<ApplyResult, RaftError> {
        if command.body.len() > COMMAND_LEN_MAX {
            let len = command.body.len();
            return Err(RaftError::Refused(format!(
                "the write has {len} bytes, more than the maximum of {COMMAND_LEN_MAX}"
            )));
        }
        // After a recovery, a new lock could get the fencing number of a lock that only the
        // lost servers knew. So these commands are refused until `WriteOp::FenceLocks` and then
        // the membership are in the log.
        if command.group() == Some(CommandGroup::Sessions) && self.has_unlogged_membership() {
            return Err(RaftError::NotLeader { leader: None });
        }

        let started = Instant::now();
        let deadline = started + NEW_LEADER_WAIT;
        let mut delays = NEW_LEADER_BACKOFF.delays();
        loop {
            let run = self.current_run();
            let stamp_ms = self.stamp();
            let command = LogCommand { stamp_ms, ..command.clone() };
            // Boxed, because this large future would otherwise enlarge the future of every request.
            let result = Box::pin(run.raft.client_write(command)).await;

            let forward = match result {
                Ok(result) => {
                    // Everything that was acknowledged before this write precedes it in the log, so
                    // the state is at least as fresh as the start of the write.
                    self.freshness.record(started, result.log_id.index);
                    self.metrics.commit_seconds.record(started.elapsed());
                    return Ok(result.data);
                }
                Err(openraft::errors::RaftError::Fatal(fatal)) => {
                    return Err(self.fatal(&run, &fatal));
                }
                Err(openraft::errors::RaftError::APIError(error)) => match error {
                    ClientWriteError::ForwardToLeader(forward) => forward,
                    other => return Err(self.write_error(other)),
                },
            };
            self.wait_or_redirect(forward, deadline, &mut delays).await?;
        }
    }

    /// Makes sure that this server is the leader, and that [`Raft::state`] contains everything that
    /// was acknowledged before this call. A leader that cannot confirm its quorum fails with
    /// `NotLeader`, like a follower.
    pub async fn confirm_leadership(&self, read: ReadConsistency) -> Result<(), RaftError> {
        match read {
            ReadConsistency::Lease if self.holds_lease() => Ok(()),
            // Boxed, because this large future would otherwise enlarge the future of every request.
            ReadConsistency::Lease => Box::pin(self.ask_for_confirmation(read)).await,
            ReadConsistency::Index => {
                let ask = || {
                    let raft = self.clone();
                    async move { raft.ask_for_confirmation(read).await }
                };
                self.read_rounds.join(ask).await
            }
        }
    }

    async fn ask_for_confirmation(&self, read: ReadConsistency) -> Result<(), RaftError> {
        let policy = match read {
            // Like openraft's own policy for leases, this does not wait for a quorum. It uses a
            // shorter lease, as a margin for clock drift.
            ReadConsistency::Lease => {
                LinearizerOption::new(Some(self.timing.leader_lease()), false)
                    .with_wait_timeout(Duration::ZERO)
            }
            ReadConsistency::Index => ReadPolicy::ReadIndex.into(),
        };

        let deadline = Instant::now() + NEW_LEADER_WAIT;
        let mut delays = NEW_LEADER_BACKOFF.delays();
        loop {
            let run = self.current_run();
            let forward = match run.raft.ensure_linearizable(policy.clone()).await {
                Ok(_) => return Ok(()),
                Err(openraft::errors::RaftError::Fatal(fatal)) => {
                    return Err(self.fatal(&run, &fatal));
                }
                Err(openraft::errors::RaftError::APIError(error)) => match error {
                    LinearizableReadError::ForwardToLeader(forward) => forward,
                    LinearizableReadError::QuorumNotEnough(_) => {
                        return Err(RaftError::NotLeader { leader: None });
                    }
                },
            };
            self.wait_or_redirect(forward, deadline, &mut delays).await?;
        }
    }

    /// Returns the stamp for a new command, which continues from the last stamp of earlier leaders.
    /// `None` unless this server is the leader and has applied their commands; a command is then
    /// written without a stamp.
    fn stamp(&self) -> Option<u64> {
        let term = self.applied_own_term()?;
        let last_ms = self.view.load().clock().stamp_ms();
        let now = Instant::now();
        // The status is copied, because borrowing it holds a lock. If it still shows an earlier
        // term, this term has just begun.
        let leadership = *self.leadership.borrow();
        let since = if leadership.term == term { leadership.since } else { now };
        let mut stamps = self.stamps.lock();
        Some(stamps.next(term, since, last_ms, now))
    }

    /// Handles openraft's refusal to act as the leader. If this server was just elected, waits for
    /// the next delay, so that the caller can retry. Otherwise, or after `deadline`, fails with
    /// [`RaftError::NotLeader`].
    async fn wait_or_redirect(
        &self,
        forward: ForwardToLeader<TypeConfig>,
        deadline: Instant,
        delays: &mut RetryDelays,
    ) -> Result<(), RaftError> {
        let leader = forward.leader_id.zip(forward.leader_node.map(|peer| peer.addr));
        let other = leader.filter(|(id, _)| *id != self.id);
        if other.is_some() || !self.is_new_leader() || Instant::now() >= deadline {
            return Err(RaftError::NotLeader { leader: other });
        }
        sleep(delays.next_delay()).await;
        Ok(())
    }

    /// Returns whether this server was elected within [`NEW_LEADER_WAIT`], or leads and has not
    /// reached a quorum yet.
    fn is_new_leader(&self) -> bool {
        // The status is copied, because borrowing it holds a lock, and a second borrow can
        // deadlock.
        let leadership = *self.leadership.borrow();
        leadership.role == RaftRole::Leader && leadership.since.elapsed() < NEW_LEADER_WAIT
            || self.raft().as_leader().is_ok_and(|leader| leader.last_quorum_acked().is_none())
    }

    fn fatal(&self, run: &RaftRun, fatal: &Fatal<TypeConfig>) -> RaftError {
        match run.health.failure() {
            _ if self.stop.token().is_cancelled() => RaftError::Shutdown,
            Some(failure) => RaftError::Unavailable(failure.message.clone()),
            None => {
                RaftError::Unavailable(format!("Raft stopped: {fatal}. It restarts automatically"))
            }
        }
    }

    /// Stops Raft permanently for all clones, and waits at most 2 s for the log to close. The state in
    /// memory can still be read. This does not transfer leadership: call [`Raft::step_down`] first.
    pub async fn shutdown(&self) {
        self.stop.token().cancel();
        if timeout(SHUTDOWN_TIMEOUT, self.current_run().stop()).await.is_err() {
            tracing::warn!("disk does not respond; stopping without closing the Raft log");
        }
    }
}

#[cfg(test)]
mod tests;
