//! Membership of the cluster: bootstrap, new and removed servers, leadership transfer.
//!
//! After the bootstrap, only the leader can change the membership, one change at a time; otherwise a change
//! fails with [`RaftError::NotLeader`]. The first change after a recovery with `peers.json` also fences the
//! locks, like [`Raft::log_membership`].
//!
//! Fencing makes sure that no new lock gets the fencing number of a lock that only the lost servers
//! knew. A witness is a server that votes, but only leads until another server can take over.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use openraft::{
    ChangeMembers,
    async_runtime::watch::WatchReceiver,
    errors::{ChangeMembershipError, ClientWriteError, RaftError as OpenRaftError},
};
use parking_lot::{Mutex, MutexGuard};
use state::{LogCommand, WriteOp};
use tokio::time::{Instant, timeout};
use tracing::info;

use super::{Raft, RaftError, RaftServer, protocol::RaftNode, protocol::TypeConfig};

/// How long a leadership transfer waits for the successor to become the leader before it fails.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long autopilot does not add a server again that an operator has removed, so that the
/// operator has time to stop it. Consul adds such a server again within a minute.
const REJOIN_DELAY: Duration = Duration::from_secs(60);

impl Raft {
    /// Returns whether this server already has a log entry, or has stored a vote. Then
    /// [`Raft::bootstrap`] fails.
    pub async fn is_bootstrapped(&self) -> Result<bool, RaftError> {
        let run = self.current_run();
        run.raft.is_initialized().await.map_err(|fatal| self.fatal(&run, &fatal))
    }

    /// Makes these servers, including this one, the first voters of a new cluster. Only one of them
    /// has to do this. It is harmless if several do it with the same servers, but the call fails
    /// with `Refused` on a server that already has a log entry or a vote.
    pub async fn bootstrap(&self, servers: BTreeMap<u64, RaftNode>) -> Result<(), RaftError> {
        let run = self.current_run();
        match run.raft.initialize(servers).await {
            Ok(()) => Ok(()),
            Err(OpenRaftError::Fatal(fatal)) => Err(self.fatal(&run, &fatal)),
            Err(OpenRaftError::APIError(error)) => Err(RaftError::Refused(error.to_string())),
        }
    }

    /// Adds a server as a learner, and does not wait until it has caught up. For a server that is
    /// already a member, updates its name, address, site and witness flag instead.
    pub async fn add_learner(&self, id: u64, peer: RaftNode) -> Result<(), RaftError> {
        let current = {
            let metrics = self.raft().metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.get_node(&id).cloned()
        };
        match current {
            Some(current) if current == peer => Ok(()),
            Some(_) => self.change(ChangeMembers::SetNodes([(id, peer)].into())).await,
            None => self.change(ChangeMembers::AddNodes([(id, peer)].into())).await,
        }
    }

    /// Returns whether the membership comes from a recovery with `peers.json` and has no log entry yet.
    /// While that is the case, [`Raft::write`] rejects commands for sessions and locks, and the leader
    /// has to call [`Raft::log_membership`].
    pub fn has_unlogged_membership(&self) -> bool {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_log_index.is_some() && metrics.membership_config.log_id().is_none()
    }

    /// Completes a recovery with `peers.json`: the leader calls this while
    /// [`Raft::has_unlogged_membership`] is true. First fences the locks that the lost servers may have
    /// granted ([`WriteOp::FenceLocks`]), then writes the membership to the log, so that all members
    /// learn it.
    pub async fn log_membership(&self) -> Result<(), RaftError> {
        self.change(ChangeMembers::AddNodes(BTreeMap::new())).await
    }

    /// Turns learners into voters.
    pub async fn promote(&self, ids: BTreeSet<u64>) -> Result<(), RaftError> {
        self.change(ChangeMembers::AddVoterIds(ids)).await
    }

    /// Makes exactly these members the voters, in one joint change. The others become learners.
    pub async fn set_voters(&self, ids: BTreeSet<u64>) -> Result<(), RaftError> {
        self.change(ChangeMembers::ReplaceAllVoters(ids)).await
    }

    /// Turns voters into learners. One voter has to remain.
    pub async fn demote(&self, ids: BTreeSet<u64>) -> Result<(), RaftError> {
        self.change(ChangeMembers::RemoveVoters(ids)).await
    }

    /// Removes servers. Voters are demoted first, so they may remain as learners after an error. The last
    /// voter cannot be removed.
    pub async fn remove(&self, ids: BTreeSet<u64>) -> Result<(), RaftError> {
        let voters: BTreeSet<u64> = self.raft().voter_ids().collect();
        if voters.difference(&ids).next().is_none() {
            return Err(RaftError::Refused("the last voter cannot be removed".to_owned()));
        }
        if !voters.is_disjoint(&ids) {
            self.demote(ids.clone()).await?;
        }
        self.change(ChangeMembers::RemoveNodes(ids)).await
    }

    /// Removes a server on behalf of an operator. If `voters` is given, these servers become the
    /// voters first. If the removed server is still running, autopilot adds it again after
    /// [`REJOIN_DELAY`], or when another server becomes the leader.
    pub async fn remove_by_operator(
        &self,
        id: u64,
        voters: Option<BTreeSet<u64>>,
    ) -> Result<(), RaftError> {
        // Recorded first: the removal has several steps, and autopilot must not undo them
        // meanwhile.
        self.removed.current().insert(id, Instant::now());
        let remove = async {
            if let Some(voters) = voters {
                self.set_voters(voters).await?;
            }
            self.remove([id].into()).await
        };
        let removed = remove.await;
        if removed.is_err() {
            self.removed.current().remove(&id);
        }
        removed
    }

    /// Returns whether [`Raft::remove_by_operator`] was called on this server for server `id` within
    /// [`REJOIN_DELAY`], and has not failed. Autopilot must not add that server meanwhile.
    pub fn was_removed(&self, id: u64) -> bool {
        self.removed.current().contains_key(&id)
    }

    async fn change(&self, change: ChangeMembers<u64, RaftNode>) -> Result<(), RaftError> {
        const RETAIN_AS_LEARNER: bool = true;
        if self.has_unlogged_membership() {
            // The first change after a recovery fences the locks that the lost servers may have
            // granted. The time of the recovery is the start of this server, which read
            // `peers.json` then.
            let written_ms = Some(self.stamps.lock().boot_ms());
            self.write(LogCommand { written_ms, ..LogCommand::new(None, &WriteOp::FenceLocks {}) })
                .await?;
        }
        let run = self.current_run();
        match run.raft.change_membership(change, RETAIN_AS_LEARNER).await {
            Ok(_) => Ok(()),
            Err(OpenRaftError::Fatal(fatal)) => Err(self.fatal(&run, &fatal)),
            Err(OpenRaftError::APIError(error)) => Err(self.write_error(error)),
        }
    }

    pub(super) fn write_error(&self, error: ClientWriteError<TypeConfig>) -> RaftError {
        match error {
            ClientWriteError::ForwardToLeader(forward) => RaftError::NotLeader {
                leader: forward
                    .leader_id
                    .zip(forward.leader_node.map(|peer| peer.addr))
                    .filter(|(id, _)| *id != self.id),
            },
            // Autopilot and an operator have made a change at the same time. `NotLeader` makes the
            // caller retry, and decide again with the new membership.
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => {
                RaftError::NotLeader { leader: None }
            }
            ClientWriteError::LogEntryDiscarded(_) => RaftError::OutcomeUnknown,
            other => RaftError::Refused(other.to_string()),
        }
    }

    /// Transfers leadership before this server stops. Does nothing unless this server is the leader
    /// and another voter responds.
    pub async fn step_down(&self) -> Result<(), RaftError> {
        if self.is_leader() && self.successor(None).is_some() {
            self.transfer_leadership(None).await
        } else {
            Ok(())
        }
    }

    /// Transfers leadership from this server to the voter `to`, which must be responsive. `None` selects
    /// the responsive voter with the longest log; a witness is the last choice. Returns when that server
    /// is the leader, and fails if that takes too long. Once the transfer has begun, this server gives up
    /// its lease and accepts no more writes in this term, even if the transfer fails.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<(), RaftError> {
        if !self.is_leader() {
            return Err(RaftError::NotLeader { leader: None });
        }
        let successor = self.successor(to).ok_or_else(|| {
            RaftError::Refused(match to {
                Some(_) => "the server does not respond, or does not vote yet".to_owned(),
                None => "no other voter responds".to_owned(),
            })
        })?;

        let mut leadership = self.leadership();
        // The successor can be elected before the lease has expired, so the lease is invalid from
        // now on.
        let run = self.current_run();
        let term = run.raft.metrics().borrow_watched().vote.leader_id().term;
        self.transferred_term.store(term, Ordering::Release);
        let triggered = run.raft.trigger().transfer_leader(successor.id).await;
        triggered.map_err(|fatal| self.fatal(&run, &fatal))?;

        let taken_over = leadership.wait_for(|status| status.leader == Some(successor.id));
        match timeout(TRANSFER_TIMEOUT, taken_over).await {
            Ok(Ok(_)) => {
                info!(to = %successor.name, "leadership transferred");
                Ok(())
            }
            Ok(Err(_closed)) => Err(RaftError::Shutdown),
            Err(_) => {
                Err(RaftError::Refused(format!("{} did not take over in time", successor.name)))
            }
        }
    }

    /// Selects a successor among the other voters that respond to this leader: `wanted` if it is
    /// given, or else the one with the longest log, and a witness last. `None` if none qualifies.
    fn successor(&self, wanted: Option<u64>) -> Option<RaftServer> {
        let can_lead = |server: &RaftServer| {
            server.voter
                && server.responsive
                && server.id != self.id
                && wanted.is_none_or(|id| id == server.id)
        };
        let servers = self.servers().into_iter().filter(can_lead);
        let with_lag = servers.filter_map(|server| Some((server.progress?.lag, server)));
        with_lag
            .min_by_key(|(lag, server)| (server.logged.is_witness, *lag))
            .map(|(_, server)| server)
    }
}

/// Servers that an operator has removed, and when. Autopilot would add them again at once if they
/// are still running.
#[derive(Clone, Default)]
pub(super) struct RemovedServers(Arc<Mutex<BTreeMap<u64, Instant>>>);

impl RemovedServers {
    /// Drops the removals that are older than [`REJOIN_DELAY`], and returns the remaining ones by
    /// server ID.
    fn current(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        let mut removed = self.0.lock();
        removed.retain(|_, when| when.elapsed() < REJOIN_DELAY);
        removed
    }
}
