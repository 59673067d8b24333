//! Raft messages from other servers.

use std::sync::Arc;

use bytes::Bytes;
use openraft::{Snapshot, raft::VoteRequest};
use primitives::msgpack;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::{
    OpenRaft,
    election_pace::ElectionPace,
    freshness::StateFreshness,
    known_commit::KnownCommit,
    leader_contact::LeaderContact,
    network::{
        APPEND, AppendMessage, PRE_VOTE, SNAPSHOT, TRANSFER, VOTE,
        messages::{AppendResponse, VoteMessage},
    },
    protocol::TypeConfig,
    snapshot::receive::{ChunkResponse, SnapshotChunk, SnapshotReceiver, TransferProgress},
};

/// Why a message was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftMessageError {
    /// This version does not know this kind of message.
    #[error("unknown kind {0} of Raft message: upgrade this server")]
    UnknownKind(u16),
    #[error("invalid Raft message of kind {kind}: {why}")]
    Malformed { kind: u16, why: String },
    /// The message was meant for another server, usually a previous one at this address.
    #[error("the Raft message is for server ID {to}, but this server has ID {me}")]
    WrongServer {
        /// The ID of the intended server.
        to: u64,
        /// The ID of this server.
        me: u64,
    },
    /// This server has just restarted, and may have granted a lease to a leader before.
    #[error("this server has just restarted and does not vote yet")]
    JustStarted,
    /// This server knows of a committed entry that neither the candidate's log nor its own state
    /// contains ([`crate::known_commit`]).
    #[error("the candidate lacks committed entries")]
    OutdatedCandidate,
    #[error("Raft has stopped on this server: {0}")]
    Stopped(String),
}

/// Handles messages from other servers.
#[derive(Clone)]
pub(super) struct InboundMessages {
    pub(super) id: u64,
    pub(super) raft: OpenRaft,
    pub(super) leader_contact: LeaderContact,
    pub(super) freshness: StateFreshness,
    pub(super) pace: ElectionPace,
    pub(super) known_commit: KnownCommit,
    pub(super) receiver: Arc<SnapshotReceiver>,
    /// This server grants no votes before this time, when any lease that it granted before its
    /// restart has expired.
    pub(super) votes_from: Instant,
}

fn stopped(error: impl ToString) -> RaftMessageError {
    RaftMessageError::Stopped(error.to_string())
}

fn encode_response<T: Serialize>(answer: &T) -> Result<Bytes, RaftMessageError> {
    msgpack::encode(answer).map(Bytes::from).map_err(stopped)
}

impl InboundMessages {
    /// Decodes a message, and rejects it if the ID after it names another server.
    fn read<T: DeserializeOwned>(&self, kind: u16, body: &[u8]) -> Result<T, RaftMessageError> {
        let malformed = |error: msgpack::DecodeError| RaftMessageError::Malformed {
            kind,
            why: error.to_string(),
        };
        let (message, rest) = msgpack::decode_first(body).map_err(malformed)?;
        match msgpack::decode::<u64>(rest).map_err(malformed)? {
            to if to != self.id => Err(RaftMessageError::WrongServer { to, me: self.id }),
            _ => Ok(message),
        }
    }

    /// Reads a request for a vote, and rejects a candidate that lacks an entry which is known to be
    /// committed. If this server has applied that entry itself, the request passes: openraft then
    /// refuses the vote, and its response tells the candidate the current term.
    fn read_candidacy(
        &self,
        kind: u16,
        body: &[u8],
    ) -> Result<VoteRequest<TypeConfig>, RaftMessageError> {
        let request = VoteRequest::from(self.read::<VoteMessage>(kind, body)?);
        let has_caught_up = self.known_commit.is_in_log(self.raft.metrics().borrow().last_applied);
        if !has_caught_up && !self.known_commit.is_in_log(request.last_log_id) {
            return Err(RaftMessageError::OutdatedCandidate);
        }
        Ok(request)
    }

    pub(super) async fn handle(&self, kind: u16, body: Bytes) -> Result<Bytes, RaftMessageError> {
        match kind {
            APPEND => self.append(&body).await,
            VOTE | PRE_VOTE if Instant::now() < self.votes_from => {
                Err(RaftMessageError::JustStarted)
            }
            VOTE => {
                let request = self.read_candidacy(kind, &body)?;
                encode_response(&self.raft.vote(request).await.map_err(stopped)?)
            }
            PRE_VOTE => {
                let request = self.read_candidacy(kind, &body)?;
                encode_response(&self.raft.pre_vote(request).await.map_err(stopped)?)
            }
            SNAPSHOT => self.snapshot(self.read(kind, &body)?).await,
            TRANSFER => {
                let request = self.read(kind, &body)?;
                encode_response(&self.raft.handle_transfer_leader(request).await.map_err(stopped)?)
            }
            kind => Err(RaftMessageError::UnknownKind(kind)),
        }
    }

    async fn append(&self, body: &[u8]) -> Result<Bytes, RaftMessageError> {
        let received = Instant::now();
        let append: AppendMessage = self.read(APPEND, body)?;
        let committed = (!append.unsure).then(|| append.committed());
        let (term, leader_id) = append.leader();
        let lacks_quorum = append.lacks_quorum;
        let sent = self.freshness.estimate_sent((term, leader_id), append.sent_us, received);

        let request = append.into_request();
        let leader_commit = request.leader_commit;
        let result = self.raft.append_entries(request).await.map_err(|fatal| {
            // Raft has stopped here, but this server must still know the leader to forward requests
            // to it.
            self.leader_contact.record(leader_id, received, lacks_quorum);
            stopped(fatal)
        })?;

        let answer = AppendResponse::from(result);
        if !matches!(answer, AppendResponse::HigherVote(_)) {
            self.leader_contact.record(leader_id, received, lacks_quorum);
            self.pace.resume();
            self.known_commit.record(leader_commit);
            if let Some(committed) = committed {
                self.freshness.record(sent, committed);
            }
        }
        encode_response(&answer)
    }

    async fn snapshot(&self, chunk: SnapshotChunk) -> Result<Bytes, RaftMessageError> {
        // A stored snapshot replaces the older ones, which an operator may need after a permanent failure.
        self.raft.metrics().borrow().running_state.clone().map_err(stopped)?;
        let vote = chunk.vote;
        encode_response(&match self.receiver.take(chunk).await.map_err(stopped)? {
            TransferProgress::Incomplete(offset) => ChunkResponse::GoOn(offset),
            TransferProgress::Busy => ChunkResponse::Busy,
            TransferProgress::Complete(meta, snapshot) => {
                let snapshot = Snapshot { meta, snapshot };
                let installed = self.raft.install_full_snapshot(vote, snapshot).await;
                ChunkResponse::Done(installed.map_err(stopped)?.vote)
            }
        })
    }
}
