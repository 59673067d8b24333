//! Sends a snapshot to a follower, chunk by chunk ([`crate::snapshot::receive`]).
//!
//! A leader without a quorum is silent half of the time, so that others can start an election. openraft
//! then abandons its call, and repeats it later. But the quorum may depend on this very follower, and a
//! chunk may take longer than the leader speaks. So the transfer is a task that outlasts the calls. It
//! does not prevent an election, because only the last chunk counts as contact with a leader.

use std::time::Duration;

use bytes::Bytes;
use futures::{
    FutureExt,
    future::{RemoteHandle, Shared},
};
use openraft::{
    RaftNetworkV2,
    errors::Unreachable,
    network::RPCOption,
    raft::{AppendEntriesRequest, AppendError},
};

use super::{PeerConnection, SNAPSHOT, processing_time, unreachable_at};
use crate::{
    protocol::{SnapshotMeta, TypeConfig, Vote},
    snapshot::{
        CHUNK_LEN, StoredSnapshot,
        receive::{ChunkResponse, SnapshotChunk},
    },
};

/// Time limit for the response to a chunk of a snapshot. [`processing_time`] of the whole file is
/// added, because the last chunk is only answered after the snapshot has been checked and
/// installed.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// Delay before a chunk is sent again to a follower that is busy with another one.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The vote of the follower after the transfer.
type TransferResult = Result<Vote, Unreachable<TypeConfig>>;

/// A transfer whose result openraft has not got yet. Dropping it ends the task.
pub(super) struct SnapshotTransfer {
    vote: Vote,
    meta: SnapshotMeta,
    result: Shared<RemoteHandle<TransferResult>>,
}

impl PeerConnection {
    /// Sends a snapshot, or waits for the transfer that an abandoned call has started.
    pub(super) async fn transfer_snapshot(
        &mut self,
        vote: Vote,
        snapshot: StoredSnapshot,
        option: RPCOption,
    ) -> TransferResult {
        let meta = snapshot.meta.clone();
        let earlier =
            self.transfer.take().filter(|transfer| transfer.vote == vote && transfer.meta == meta);
        let is_resumed = earlier.is_some();
        let transfer = earlier.unwrap_or_else(|| self.start_transfer(vote, snapshot));

        let mut result = self.transfer.insert(transfer).result.clone().await;
        if is_resumed && result.as_ref().is_ok_and(|theirs| *theirs == vote) {
            result = self.confirm_snapshot(vote, &meta, option).await;
        }
        self.transfer = None;
        result
    }

    fn start_transfer(&self, vote: Vote, snapshot: StoredSnapshot) -> SnapshotTransfer {
        let meta = snapshot.meta.clone();
        let connection = Self {
            network: self.network.clone(),
            id: self.id,
            peer: self.peer.clone(),
            transfer: None,
        };
        let (task, result) =
            async move { connection.send_chunks(vote, snapshot).await }.remote_handle();
        tokio::spawn(task);
        SnapshotTransfer { vote, meta, result: result.shared() }
    }

    /// Asks the follower whether it has the snapshot and still follows this leader. openraft counts the
    /// leader's lease from the start of its call, so an earlier response would make that lease too long.
    async fn confirm_snapshot(
        &mut self,
        vote: Vote,
        meta: &SnapshotMeta,
        option: RPCOption,
    ) -> TransferResult {
        let prev_log_id = meta.last_log_id;
        let heartbeat =
            AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
        match self.append_entries(heartbeat, option).await {
            Ok(Ok(_)) => Ok(vote),
            Ok(Err(AppendError::HigherVote(higher))) => Ok(higher),
            Ok(Err(conflict)) => Err(unreachable_at(&self.peer, conflict)),
            Err(error) => Err(unreachable_at(&self.peer, error)),
        }
    }

    async fn send_chunks(&self, vote: Vote, snapshot: StoredSnapshot) -> TransferResult {
        let StoredSnapshot { meta, snapshot: file } = snapshot;
        let timeout = CHUNK_TIMEOUT + processing_time(file.len);
        let mut offset = 0;
        let mut data = Bytes::new();
        loop {
            let crc = crc32fast::hash(&data);
            let chunk =
                SnapshotChunk { vote, meta: meta.clone(), len: file.len, offset, data, crc };
            match self.call(SNAPSHOT, &chunk, timeout).await? {
                ChunkResponse::Done(vote) => return Ok(vote),
                ChunkResponse::GoOn(next) => offset = next,
                ChunkResponse::Busy => tokio::time::sleep(BUSY_RETRY_DELAY).await,
            }

            let read = self.network.store.disk().read(&file.name, offset, CHUNK_LEN).await;
            data = read.map_err(|error| unreachable_at(&self.peer, error))?;
            if data.is_empty() {
                return Err(unreachable_at(
                    &self.peer,
                    "the snapshot file is shorter than expected",
                ));
            }
        }
    }
}
