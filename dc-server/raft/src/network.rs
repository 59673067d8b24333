//! Raft messages to other servers.
//!
//! They are sent over a [`RaftTransport`]: the server link, or whatever a test or a simulation
//! provides. A message consists of its kind, a MessagePack map with field names, and the ID of the
//! intended server; the response is such a map, too. An unreachable peer is an error for every
//! message. This includes the pre-vote, which would otherwise count as granted.

mod commits;
pub(super) mod messages;
mod snapshots;

use std::{
    future::Future,
    sync::{Arc, OnceLock},
};

use api::{ordered_watch::OrderedReceiver, rpc::SendFuture};
use bytes::Bytes;
use futures::Stream;
use openraft::{
    Instant as _, OptionalSend, RaftMetrics, RaftNetworkFactory, RaftNetworkV2,
    async_runtime::watch::WatchReceiver,
    base::{BoxFuture, BoxStream},
    entry::RaftEntry,
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{RPCOption, stream_append_sequential},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use primitives::msgpack;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::{Duration, Instant};
use tracing::warn;

use self::{
    messages::{AppendResponse, VoteMessage},
    snapshots::SnapshotTransfer,
};
use super::{
    disk::{entry_size, size_limit},
    election_pace::ElectionPace,
    freshness::StateFreshness,
    known_commit::KnownCommit,
    protocol::{LogEntry, LogId, RaftNode, TypeConfig, Vote},
    snapshot::{SnapshotFile, SnapshotStore, StoredSnapshot},
    status::is_confirmed_leader,
    timing::RaftTiming,
};

/// Message kind: new log entries, or a heartbeat or commit index without entries.
pub const APPEND: u16 = 16;
/// Message kind: a candidate asks for a vote.
pub const VOTE: u16 = 17;
/// Message kind: a server asks whether it would get a vote (pre-vote).
pub const PRE_VOTE: u16 = 18;
/// Message kind: a chunk of a snapshot.
pub const SNAPSHOT: u16 = 19;
/// Message kind: the leader asks a server to take over.
pub const TRANSFER: u16 = 20;

/// Maximum estimated size in bytes of the entries in one message, well below the link's limit of 16
/// MiB. A single larger entry is sent alone.
pub const APPEND_LEN_MAX: usize = 8 * 1024 * 1024;

/// Time limit for the response to entries or to a request for a vote, which the peer has to store first.
/// openraft suggests less than a heartbeat interval. With a slower disk, every response would be too
/// late, and no write would be committed.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// Additional time for each KiB that a follower has to receive and to store.
const TIME_PER_KIB: Duration = Duration::from_millis(1);

/// Why a message got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftTransportError {
    /// The message was certainly not delivered.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The message may have been delivered.
    #[error("no response: {0}")]
    NoResponse(String),
    /// The peer rejected the message.
    #[error("rejected: {0}")]
    Refused(String),
}

/// Sends messages to other servers. Dropping a call cancels it. A call without a response must fail at
/// its deadline, unless its message is still being transferred.
pub trait RaftTransport: Send + Sync + 'static {
    /// Returns the current name and address of server `id`. If they are unknown, returns `logged`,
    /// the entry in the Raft membership, which may be outdated.
    fn locate(&self, _id: u64, logged: &RaftNode) -> RaftNode {
        logged.clone()
    }

    /// Sends a message to server `id` and returns the response.
    fn call(
        &self,
        id: u64,
        peer: &RaftNode,
        kind: u16,
        body: Bytes,
        deadline: Instant,
    ) -> SendFuture<Result<Bytes, RaftTransportError>>;
}

/// The metrics of this server's Raft. Empty until openraft has started, because it needs the
/// network before it can provide metrics.
pub(super) type RaftMetricsCell = Arc<OnceLock<OrderedReceiver<RaftMetrics<TypeConfig>>>>;

/// What this server has to know about itself to send messages as the leader.
#[derive(Clone, Default)]
pub(super) struct LocalLeader {
    /// How long a response of the quorum confirms the leadership ([`RaftTiming::leader_lease`]).
    lease: Duration,
    /// Time without a response after which the quorum is lost ([`RaftTiming::leader_timeout`]).
    timeout: Duration,
    metrics: RaftMetricsCell,
    freshness: StateFreshness,
    /// Origin of the send times in messages; `None` only in the default value, which tests use.
    start: Option<Instant>,
}

impl LocalLeader {
    pub(super) fn new(
        timing: &RaftTiming,
        metrics: RaftMetricsCell,
        freshness: StateFreshness,
    ) -> Self {
        let lease = timing.leader_lease();
        let timeout = timing.leader_timeout();
        Self { lease, timeout, metrics, freshness, start: Some(Instant::now()) }
    }

    /// Returns the send time for a message, in microseconds since Raft was last started on this
    /// server. It is at least 1, because release 0.6 takes 0 for a missing time.
    fn time_us(&self) -> u64 {
        let elapsed = self.start.map(|start| start.elapsed()).unwrap_or_default();
        u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX - 1) + 1
    }

    /// Returns whether followers must not take a message with this commit index as proof of a fresh
    /// state. That is the case if this server may be leading without a quorum, or has not applied
    /// what earlier leaders have acknowledged.
    ///
    /// It is also the case if an entry beyond `leader_commit` has been applied: the message was
    /// created a moment ago, and more may have been acknowledged since, for example the entry that
    /// has just confirmed a new leader.
    ///
    /// On a confirmed leader, this also records the last response of the quorum as the freshness of
    /// its own state, for the time when it is no longer the leader.
    fn is_uncertain(&self, leader_commit: Option<LogId>) -> bool {
        let Some(metrics) = self.metrics.get() else { return false };
        let metrics = metrics.borrow_watched();
        let is_sure = is_confirmed_leader(&metrics, self.lease);
        if is_sure
            && let Some(acked) = metrics.last_quorum_acked
            && let Some(applied) = metrics.last_applied
        {
            self.freshness.record(Instant::now() - acked.elapsed(), applied.index);
        }
        !is_sure || leader_commit < metrics.last_applied
    }

    /// Returns the last entry that follower `id` has acknowledged to this leader; `None` if there
    /// is none, or if this server is not the leader.
    fn acknowledged_by(&self, id: u64) -> Option<LogId> {
        *self.metrics.get()?.borrow_watched().replication.as_ref()?.get(&id)?
    }

    /// Returns whether the last response of a quorum is older than the leader timeout, so that this
    /// server no longer reports itself as the leader. openraft still sends messages in that state.
    fn lacks_quorum(&self) -> bool {
        self.metrics.get().is_some_and(|metrics| {
            let metrics = metrics.borrow_watched();
            metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() >= self.timeout)
                && !is_confirmed_leader(&metrics, self.lease)
        })
    }
}

/// Creates connections to other servers.
#[derive(Clone)]
pub struct RaftNetwork {
    pub(super) transport: Arc<dyn RaftTransport>,
    /// The snapshots to send.
    pub(super) store: SnapshotStore,
    pub(super) local_leader: LocalLeader,
    pub(super) pace: ElectionPace,
    pub(super) known_commit: KnownCommit,
}

/// Sends openraft's messages to one server. It holds no socket: each message looks up the server's
/// current address and is a separate call of the transport.
pub struct PeerConnection {
    network: RaftNetwork,
    id: u64,
    peer: RaftNode,
    transfer: Option<SnapshotTransfer>,
}

/// openraft's message, with additional fields for the freshness of the followers' state
/// ([`StateFreshness`]) and for the loss of the leader's quorum.
#[derive(Serialize, Deserialize)]
pub(super) struct AppendMessage {
    vote: Vote,
    prev_log_id: Option<LogId>,
    entries: Vec<LogEntry>,
    leader_commit: Option<LogId>,
    /// Whether more than `leader_commit` may have been acknowledged
    /// ([`LocalLeader::is_uncertain`]). The receiver then does not count the message for the
    /// freshness of its state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) unsure: bool,
    /// Whether the sender has lost its quorum, so that the receiver must not name it as the leader.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) lacks_quorum: bool,
    /// When the message was sent, in microseconds on a clock of the leader; 0 from earlier
    /// versions. If the message took longer than others, the receiver's state is older by the
    /// difference.
    #[serde(default)]
    pub(super) sent_us: u64,
}

impl AppendMessage {
    fn new(
        rpc: AppendEntriesRequest<TypeConfig>,
        sent_us: u64,
        unsure: bool,
        lacks_quorum: bool,
    ) -> Self {
        let AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = rpc;
        Self { vote, prev_log_id, entries, leader_commit, unsure, lacks_quorum, sent_us }
    }

    /// Returns the term and the ID of the leader.
    pub(super) fn leader(&self) -> (u64, u64) {
        let leader = self.vote.leader_id();
        (leader.term, leader.node_id)
    }

    /// Returns the last committed index that the leader knew; 0 if it knew none.
    pub(super) fn committed(&self) -> u64 {
        self.leader_commit.map_or(0, |id| id.index)
    }

    /// Returns openraft's part of the message.
    pub(super) fn into_request(self) -> AppendEntriesRequest<TypeConfig> {
        let AppendMessage { vote, prev_log_id, entries, leader_commit, .. } = self;
        AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }
    }
}

impl RaftNetworkFactory<TypeConfig> for RaftNetwork {
    type Network = PeerConnection;

    async fn new_client(&mut self, target: u64, node: &RaftNode) -> PeerConnection {
        PeerConnection { network: self.clone(), id: target, peer: node.clone(), transfer: None }
    }
}

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

fn unreachable_at(peer: &RaftNode, reason: impl ToString) -> Unreachable<TypeConfig> {
    Unreachable::from_string(format!("{peer}: {}", reason.to_string()))
}

impl PeerConnection {
    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: u16,
        message: &Q,
        timeout: Duration,
    ) -> Result<A, Unreachable<TypeConfig>> {
        let transport = &self.network.transport;
        let peer = transport.locate(self.id, &self.peer);
        let body = encode(message, self.id).map_err(|e| unreachable_at(&peer, e))?;
        let deadline = Instant::now() + timeout;
        let answer = transport.call(self.id, &peer, kind, body.into(), deadline).await;
        let answer = answer.map_err(|error| unreachable_at(&peer, error))?;
        msgpack::decode(&answer).map_err(|error| unreachable_at(&peer, error))
    }

    /// Asks the peer for a vote or a pre-vote. If this server's log lacks an entry that it knows to
    /// be committed, sends nothing and reports the peer as unreachable.
    async fn request_vote(
        &self,
        kind: u16,
        rpc: VoteRequest<TypeConfig>,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        if !self.network.known_commit.is_in_log(rpc.last_log_id) {
            return Err(unreachable_at(&self.peer, "this server lacks committed entries").into());
        }
        Ok(self.call(kind, &VoteMessage::from(rpc), STORE_TIMEOUT).await?)
    }
}

impl RaftNetworkV2<TypeConfig> for PeerConnection {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        mut rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let mut fits = size_limit(APPEND_LEN_MAX);
        let sent_len = rpc.entries.iter().take_while(|entry| fits(entry)).count();
        rpc.entries.truncate(sent_len);
        let len: usize = rpc.entries.iter().map(entry_size).sum();
        let timeout = STORE_TIMEOUT + processing_time(len as u64);

        let previous = rpc.prev_log_id;
        let last = rpc.entries.last().map(RaftEntry::log_id).or(previous);
        // Taken before the check below, so that the state is at least as fresh as this time.
        let sent_us = self.network.local_leader.time_us();
        let unsure = self.network.local_leader.is_uncertain(rpc.leader_commit);
        let message =
            AppendMessage::new(rpc, sent_us, unsure, self.network.local_leader.lacks_quorum());

        let acknowledged = self.network.local_leader.acknowledged_by(self.id);
        let response: AppendResponse = self.call(APPEND, &message, timeout).await?;
        if matches!(response, AppendResponse::Conflict) && previous <= acknowledged {
            let server = &self.peer.name;
            let index = acknowledged.map(|id| id.index);
            warn!(%server, index, "a server has lost log entries that it had acknowledged; sending them again. Check whether its disk was reverted, or ignores flushes");
        }

        let invalid = || unreachable_at(&self.peer, "conflict before the first entry").into();
        response.into_result(previous, last).ok_or_else(invalid)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        stream_append_sequential(self, commits::join_commits(input), option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let started = Instant::now();
        let response = self.request_vote(VOTE, rpc).await?;
        self.network.pace.record_vote(started);
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        if self.network.pace.is_paused() {
            return Err(unreachable_at(&self.peer, "a slow election is in progress").into());
        }
        self.request_vote(PRE_VOTE, rpc).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: StoredSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.transfer_snapshot(vote, snapshot, option) => Ok(SnapshotResponse::new(sent?)),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        Ok(self.call(TRANSFER, &req, option.soft_ttl()).await?)
    }
}

/// Encodes a message and, after it, the ID of the intended server. That server's address may now
/// belong to a new server with an empty disk, which must not respond in its place.
fn encode<Q: Serialize>(message: &Q, target: u64) -> Result<Vec<u8>, msgpack::EncodeError> {
    let mut body = msgpack::encode(message)?;
    msgpack::append(&mut body, &target)?;
    Ok(body)
}

/// Returns the additional time that a follower gets to receive and store `len` bytes: about 1 s for
/// each MiB.
fn processing_time(len: u64) -> Duration {
    TIME_PER_KIB * u32::try_from(len / 1024).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
