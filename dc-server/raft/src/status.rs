//! The status of Raft: leader, members, and progress of the log.
//!
//! The leader timeout (`RaftTiming::leader_timeout`) is the time without contact after which a
//! follower considers the leader gone, and a leader its quorum. The lease is the shorter time for
//! which a leader relies on a response of its quorum.

use std::{collections::BTreeSet, net::SocketAddr, sync::atomic::Ordering, time::Duration};

use api::ordered_watch::{self, OrderedReceiver, OrderedSender};
use openraft::{
    Instant as _, RaftMetrics, ServerState,
    async_runtime::watch::{WatchReceiver, WatchSender},
    metrics::RaftServerMetrics,
};
use tokio::time::Instant;
use topology::NodeName;

use super::{
    OpenRaft, Raft,
    protocol::{RaftNode, TypeConfig},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftLeader {
    pub id: u64,
    pub name: NodeName,
    /// The address for Raft messages and forwarded requests.
    pub addr: SocketAddr,
}

primitives::named_enum! {
    /// The role of a server in Raft. The texts are those that Consul's `info` shows, except for
    /// `Learner`, which Consul does not have.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum RaftRole {
        Leader = "Leader",
        Candidate = "Candidate",
        /// Follows and votes.
        Follower = "Follower",
        /// Follows, but does not vote.
        Learner = "Learner",
        Stopped = "Shutdown",
    }
}

/// The leader and the role of this server, as published to watchers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeadershipStatus {
    /// The role of this server.
    pub role: RaftRole,
    /// The ID of the leader, if it is known.
    pub leader: Option<u64>,
    pub term: u64,
    /// When the role, the leader or the term last changed.
    pub since: Instant,
    /// When this server learned of the latest leaders, newest first. The first leader after its start does not count.
    pub elections: [Option<Instant>; 5],
    /// The last term in which this server has known a leader.
    led_term: Option<u64>,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftServer {
    pub id: u64,
    pub name: NodeName,
    /// The address for Raft messages.
    pub addr: SocketAddr,
    /// The server's entry in the Raft membership. Unlike `name` and `addr`, it stays outdated after
    /// a change until a leader has updated it.
    pub logged: RaftNode,
    pub voter: bool,
    pub leader: bool,
    /// Whether the server has responded to this leader within the leader timeout. Always `false`
    /// unless this server is the leader. It can also be `false` for the leader itself.
    pub responsive: bool,
    /// How much of the log the server has; `None` unless this server is the leader.
    pub progress: Option<LogProgress>,
}

/// How much of the leader's log a server has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogProgress {
    /// The term of the last entry that the server has acknowledged; 0 if there is none.
    pub term: u64,
    /// The index of the last entry that the server has acknowledged; 0 if there is none.
    pub index: u64,
    /// The number of entries in the leader's log after `index`.
    pub lag: u64,
    /// The time since the last message that the server has acknowledged was sent; `None` if there
    /// was none. 0 for the leader itself.
    pub contact: Option<Duration>,
}

/// Statistics for metrics and `info`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    pub role: RaftRole,
    pub term: u64,
    pub last_index: u64,
    /// The last entry known to be committed.
    pub commit_index: u64,
    pub applied_index: u64,
    /// The index of the last entry in the newest snapshot; 0 without a snapshot.
    pub snapshot_index: u64,
    /// The term of the last entry in the newest snapshot; 0 without a snapshot.
    pub snapshot_term: u64,
    /// The number of other voters.
    pub peers: usize,
    /// The number of other voters that have not responded to this leader within the leader timeout.
    /// 0 on other servers.
    pub unresponsive: usize,
    /// The maximum age of this server's state ([`Raft::last_contact`]).
    pub last_contact: Duration,
    /// The failure that keeps this server from participating in Raft; `None` if there is none.
    pub failure: Option<String>,
}

fn role(state: ServerState) -> RaftRole {
    match state {
        ServerState::Leader => RaftRole::Leader,
        ServerState::Candidate => RaftRole::Candidate,
        ServerState::Follower => RaftRole::Follower,
        ServerState::Learner => RaftRole::Learner,
        ServerState::Shutdown => RaftRole::Stopped,
    }
}

/// Creates a watch of the leadership with openraft's current values.
pub(super) fn leadership_watch(
    raft: &OpenRaft,
) -> (OrderedSender<LeadershipStatus>, OrderedReceiver<LeadershipStatus>) {
    let metrics = raft.server_metrics();
    let (role, leader, term) = current_leadership(&metrics.borrow_watched());
    let led_term = leader.map(|_| term);
    let since = Instant::now();
    ordered_watch::channel(LeadershipStatus {
        role,
        leader,
        term,
        since,
        elections: [None; _],
        led_term,
    })
}

fn current_leadership(metrics: &RaftServerMetrics<TypeConfig>) -> (RaftRole, Option<u64>, u64) {
    (role(metrics.state), metrics.current_leader, metrics.vote.leader_id().term)
}

/// Publishes changes of the leadership until openraft stops.
pub(super) async fn forward_leadership(raft: &OpenRaft, sender: &OrderedSender<LeadershipStatus>) {
    let mut metrics = raft.server_metrics();
    loop {
        let current = current_leadership(&metrics.borrow_and_update());
        publish(sender, current, |leader| name_of(raft, leader));
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Publishes that this server does not participate.
pub(super) fn publish_stopped(sender: &OrderedSender<LeadershipStatus>) {
    let term = sender.borrow_watched().term;
    publish(sender, (RaftRole::Stopped, None, term), |_| None);
}

/// Returns the name of a server of the cluster.
fn name_of(raft: &OpenRaft, id: u64) -> Option<NodeName> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.membership_config.get_node(&id).map(|node| node.name.clone())
}

fn publish(
    sender: &OrderedSender<LeadershipStatus>,
    current: (RaftRole, Option<u64>, u64),
    name_of: impl Fn(u64) -> Option<NodeName>,
) {
    let (role, leader, term) = current;
    sender.send_if_modified(|last| {
        let unchanged = (last.role, last.leader, last.term) == (role, leader, term);
        if !unchanged {
            let name = leader.and_then(&name_of).map(|name| name.to_string());
            tracing::info!(role = role.as_str(), leader = name, term, "Raft leadership changed");
            *last = LeadershipStatus { role, leader, term, since: Instant::now(), ..*last };
            if leader.is_some() && last.led_term.replace(term).is_some_and(|before| before < term) {
                last.elections.rotate_right(1);
                last.elections[0] = Some(last.since);
            }
        }
        !unchanged
    });
}

fn applied_own_term(metrics: &RaftMetrics<TypeConfig>) -> Option<u64> {
    let term = metrics.vote.leader_id().term;
    let applied = metrics.last_applied.is_some_and(|last| last.committed_leader_id().term == term);
    (applied && metrics.state == ServerState::Leader).then_some(term)
}

/// Returns whether a server is the leader, has reached a quorum within the lease or is the only
/// voter, and has applied what earlier leaders have acknowledged.
pub(super) fn is_confirmed_leader(metrics: &RaftMetrics<TypeConfig>, lease: Duration) -> bool {
    let acked = metrics.last_quorum_acked.as_ref().map(|acked| acked.elapsed());
    // A single voter gets no responses, so its last contact with a quorum is never renewed.
    let is_single_voter = || metrics.membership_config.voter_ids().eq([metrics.id]);
    applied_own_term(metrics).is_some()
        && (acked.is_some_and(|elapsed| elapsed < lease) || is_single_voter())
        && metrics.running_state.is_ok()
}

impl Raft {
    /// Returns a watch of the leadership. Unlike [`Raft::leader`] and [`Raft::is_leader`], it ignores the
    /// leader timeout, so it can still name a leader that is unreachable or has lost its quorum.
    pub fn leadership(&self) -> OrderedReceiver<LeadershipStatus> {
        self.leadership.clone()
    }

    /// Returns whether this server is the leader, its storage works, and its quorum has responded
    /// within the leader timeout. A single voter needs no response, and a new leader has that time
    /// for its first one. Another leader may exist nevertheless: only
    /// [`Raft::confirm_leadership`] rules that out.
    pub fn is_leader(&self) -> bool {
        let run = self.current.load();
        let Ok(leader) = run.raft.as_leader() else { return false };
        // A single voter gets no responses, so its last contact with a quorum is never renewed.
        let is_single_voter = || {
            let metrics = run.metrics.borrow();
            let configs = metrics.membership_config.membership().get_joint_config();
            !configs.is_empty() && configs.iter().all(|voters| voters.iter().eq([&self.id]))
        };
        let silence = match leader.last_quorum_acked() {
            Some(acked) => acked.elapsed(),
            None => self.time_in_office(leader.leader_id().term),
        };
        (silence < self.timing.leader_timeout() || is_single_voter())
            && run.health.failure().is_none()
    }

    /// Returns how long this server has been the leader of a term; 0 until its election is published.
    fn time_in_office(&self, term: u64) -> Duration {
        let status = *self.leadership.borrow();
        let is_published = status.role == RaftRole::Leader && status.term == term;
        if is_published { status.since.elapsed() } else { Duration::ZERO }
    }

    /// Returns whether this server is certainly the leader and has applied everything that was
    /// acknowledged before this call. Uses the last metrics that openraft has published, and does
    /// not ask its task.
    ///
    /// A quorum that responded has promised not to vote for another server for longer than the
    /// lease, counted from the request. A leadership transfer ends that promise, so the result is
    /// `false` for the rest of that term. What earlier leaders acknowledged is applied as soon as
    /// an entry of the current term is.
    pub fn holds_lease(&self) -> bool {
        let run = self.current.load();
        let metrics = run.metrics.borrow();
        is_confirmed_leader(&metrics, self.timing.leader_lease())
            && self.transferred_term.load(Ordering::Acquire) != metrics.vote.leader_id().term
    }

    /// Returns the current term if this server is its leader and has applied an entry of it, and so
    /// everything that earlier leaders have acknowledged.
    pub fn applied_own_term(&self) -> Option<u64> {
        let run = self.current.load();
        let metrics = run.metrics.borrow();
        applied_own_term(&metrics)
    }

    /// Returns the leader; `None` if it is unknown, has lost its quorum, or was not heard from
    /// within the leader timeout. If openraft has stopped here, for example after a storage
    /// failure, the leader is the sender of the last heartbeat or entries.
    pub fn leader(&self) -> Option<RaftLeader> {
        let (id, peer) = {
            // The metrics are locked while they are borrowed: nothing in this block may borrow them
            // again.
            let run = self.current.load();
            let metrics = run.metrics.borrow();
            let id = match &metrics.running_state {
                Ok(()) => metrics.current_leader,
                Err(_) => self.leader_contact.leader().filter(|id| *id != self.id),
            }?;
            (id, metrics.membership_config.get_node(&id)?.clone())
        };
        let is_leading = if id == self.id {
            self.is_leader()
        } else {
            self.leader_contact.is_led(self.timing.leader_timeout())
        };
        let RaftNode { name, addr, .. } = self.transport.locate(id, &peer);
        is_leading.then_some(RaftLeader { id, name, addr })
    }

    /// Returns the maximum age of the state, as far as this server knows: the time since it was
    /// last known to contain everything that was committed. 0 on a leader that has applied an entry
    /// of its term, until it has been without a quorum for the leader timeout.
    ///
    /// Before this server has caught up with any leader, the age is unknown. The result is then the
    /// time since the last message of a leader, or since the start if there was none.
    pub fn last_contact(&self) -> Duration {
        let applied_own_term = self.applied_own_term().is_some();
        if applied_own_term && self.is_leader() {
            return Duration::ZERO;
        }
        let received = self.freshness.age(self.view.load().applied());
        let leader = self.raft().as_leader().ok().filter(|_| applied_own_term);
        let quorum = leader.and_then(|leader| leader.last_quorum_acked());
        let quorum = quorum.map(|acked| acked.elapsed());
        received.into_iter().chain(quorum).min().unwrap_or_else(|| self.leader_contact.elapsed())
    }

    /// Records that the state is current, if this server considers itself the leader and has
    /// applied an entry of its term. When it no longer leads, and has no contact with another
    /// leader, this determines the age of its state. Has to be called regularly.
    pub fn refresh_own_contact(&self) {
        // The time is taken before the check, because another server may be elected right after it.
        let now = Instant::now();
        if self.applied_own_term().is_some() && self.is_leader() {
            self.freshness.record(now, self.view.load().applied());
        }
    }

    /// Returns whether this server has caught up with a leader since it started, or has applied an
    /// entry of its own term as the leader. Until then, its state can have any age, and stale reads
    /// are refused.
    pub fn ever_contacted(&self) -> bool {
        self.freshness.age(self.view.load().applied()).is_some()
            || self.applied_own_term().is_some()
    }

    pub fn term(&self) -> u64 {
        self.leadership.borrow().term
    }

    /// Returns the last applied log index.
    pub fn applied(&self) -> u64 {
        self.view.load().applied()
    }

    /// Returns the failure that currently keeps this server from participating in Raft: what
    /// failed, why, and what to do. `None` if there is none; a shutdown is not a failure.
    pub fn failure(&self) -> Option<String> {
        self.current_run().health.failure().map(|failure| failure.message.clone())
    }

    /// Tells whether the cause of the current [`Raft::failure`] is a full disk or an exhausted quota.
    pub fn is_disk_full(&self) -> bool {
        self.current_run().health.failure().is_some_and(|failure| failure.is_disk_full)
    }

    /// Returns the members, sorted by ID.
    pub fn servers(&self) -> Vec<RaftServer> {
        let leader = self.leader().map(|leader| leader.id);
        let run = self.current.load();
        let metrics = run.metrics.borrow();
        let membership = &metrics.membership_config;
        let voters: Vec<u64> = membership.voter_ids().collect();
        let last = metrics.last_log_index.unwrap_or(0);

        let progress = |id: &u64| {
            let matched = metrics.replication.as_ref()?.get(id).copied();
            if *id == self.id {
                // The last entry of a leader is one of its own term.
                let term = metrics.current_term;
                let contact = Some(Duration::ZERO);
                return Some(LogProgress { term, index: last, lag: 0, contact });
            }
            let (term, index) = matched?.map_or((0, 0), |id| (id.leader_id.term, id.index));
            let contact = self.last_response(&metrics, *id);
            Some(LogProgress { term, index, lag: last.saturating_sub(index), contact })
        };

        let server = |(id, logged): (&u64, &RaftNode)| {
            let RaftNode { name, addr, .. } = self.transport.locate(*id, logged);
            let voter = voters.contains(id);
            let leader = leader == Some(*id);
            let progress = progress(id);
            let responsive = self.is_responsive(&metrics, *id);
            RaftServer {
                id: *id,
                name,
                addr,
                logged: logged.clone(),
                voter,
                leader,
                responsive,
                progress,
            }
        };
        membership.nodes().map(server).collect()
    }

    /// Returns the sets of voters of which a write needs a majority: two during a joint change, the new
    /// one last.
    pub fn voter_sets(&self) -> Vec<BTreeSet<u64>> {
        let run = self.current.load();
        let metrics = run.metrics.borrow();
        metrics.membership_config.membership().get_joint_config().clone()
    }

    /// Returns whether server `id` has acknowledged a message that this leader sent within the
    /// leader timeout. Always `false` if this server is not the leader.
    fn is_responsive(&self, metrics: &RaftMetrics<TypeConfig>, id: u64) -> bool {
        self.last_response(metrics, id).is_some_and(|time| time < self.timing.leader_timeout())
    }

    /// Returns the time since this leader sent the last message that a server has acknowledged.
    /// `None` if there was none, or if this server is not the leader.
    fn last_response(&self, metrics: &RaftMetrics<TypeConfig>, id: u64) -> Option<Duration> {
        metrics.heartbeat.as_ref()?.get(&id)?.as_ref().map(|at| at.elapsed())
    }

    /// Returns statistics for metrics and `info`.
    pub fn status(&self) -> RaftStatus {
        let failure = self.failure();
        let last_contact = self.last_contact();
        let run = self.current.load();
        let metrics = run.metrics.borrow();
        let index = |id: &Option<super::protocol::LogId>| id.map_or(0, |id| id.index);
        let others = || metrics.membership_config.voter_ids().filter(|id| *id != self.id);
        let unresponsive = match metrics.heartbeat {
            None => 0,
            Some(_) => others().filter(|id| !self.is_responsive(&metrics, *id)).count(),
        };

        RaftStatus {
            role: role(metrics.state),
            term: metrics.current_term,
            last_index: metrics.last_log_index.unwrap_or(0),
            commit_index: index(&metrics.local_committed),
            applied_index: index(&metrics.last_applied),
            snapshot_index: index(&metrics.snapshot),
            snapshot_term: metrics.snapshot.as_ref().map_or(0, |id| id.leader_id.term),
            peers: others().count(),
            unresponsive,
            last_contact,
            failure,
        }
    }
}
