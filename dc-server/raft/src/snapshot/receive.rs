//! Receives a snapshot from the leader, chunk by chunk.
//!
//! ```text
//! leader                                 follower
//!   Chunk { offset 0, no data }    ->      GoOn(3 MiB), because it already has that much
//!   Chunk { offset 3 MiB, data }   ->      GoOn(4 MiB)
//!   ...                                    complete: read, check, install
//!   Chunk { last }                 ->      Done(vote)
//! ```
//!
//! If a chunk does not start where the last one ended, or if its checksum is wrong, the response is
//! the offset to continue from. There is one transfer at a time; another snapshot starts a new one.

use std::io;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{SnapshotFile, SnapshotStore, store::file_name};
use crate::protocol::{SnapshotMeta, Vote};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SnapshotChunk {
    pub vote: Vote,
    pub meta: SnapshotMeta,
    /// Length of the whole file.
    pub len: u64,
    /// Offset of the data in the file.
    pub offset: u64,
    /// A part of the file. The leader sends none to ask for the offset to continue from.
    pub data: Bytes,
    /// CRC-32 of `data`.
    pub crc: u32,
}

/// The response to a chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChunkResponse {
    /// Continue from this offset.
    GoOn(u64),
    /// The transfer is over: the snapshot is installed, the follower no longer needs it, or the
    /// sender is no longer the leader. Contains the follower's vote.
    Done(Vote),
    /// Another chunk is being processed. Try again.
    Busy,
}

/// The result of processing a chunk.
pub enum TransferProgress {
    /// More data is needed, from this offset.
    Incomplete(u64),
    /// The snapshot is complete, valid and durable under its final name, but not installed yet.
    Complete(SnapshotMeta, SnapshotFile),
    /// Another chunk is being processed.
    Busy,
}

/// The snapshot that this server is receiving.
pub struct SnapshotReceiver {
    store: SnapshotStore,
    slot: Mutex<TransferSlot>,
}

enum TransferSlot {
    Free,
    Busy,
    Partial(PartialSnapshot),
}

struct PartialSnapshot {
    meta: SnapshotMeta,
    /// Length of the whole file in bytes.
    len: u64,
    /// Number of bytes that are stored so far.
    offset: u64,
}

impl SnapshotReceiver {
    pub fn new(store: SnapshotStore) -> Self {
        Self { store, slot: Mutex::new(TransferSlot::Free) }
    }

    pub async fn take(&self, chunk: SnapshotChunk) -> io::Result<TransferProgress> {
        let partial = match self.swap(TransferSlot::Busy) {
            TransferSlot::Busy => return Ok(TransferProgress::Busy),
            TransferSlot::Partial(partial)
                if partial.meta == chunk.meta && partial.len == chunk.len =>
            {
                partial
            }
            TransferSlot::Partial(_) | TransferSlot::Free => {
                PartialSnapshot { meta: chunk.meta.clone(), len: chunk.len, offset: 0 }
            }
        };
        let guard = SlotGuard { receiver: self, slot: Some(TransferSlot::Free) };
        self.advance(partial, chunk, guard).await
    }

    fn swap(&self, slot: TransferSlot) -> TransferSlot {
        let mut current = self.slot.lock();
        std::mem::replace(&mut *current, slot)
    }

    async fn advance(
        &self,
        mut partial: PartialSnapshot,
        chunk: SnapshotChunk,
        mut guard: SlotGuard<'_>,
    ) -> io::Result<TransferProgress> {
        let name = self.store.partial_name("receiving");
        let is_valid = crc32fast::hash(&chunk.data) == chunk.crc;
        if is_valid && chunk.offset == partial.offset && !chunk.data.is_empty() {
            let end = partial.offset + chunk.data.len() as u64;
            self.store.disk().append(&name, partial.offset, chunk.data).await?;
            partial.offset = end;
        }
        if partial.offset < partial.len {
            let offset = partial.offset;
            guard.slot = Some(TransferSlot::Partial(partial));
            return Ok(TransferProgress::Incomplete(offset));
        }
        let (state, meta, len) = self.store.read(&name).await?;
        let file = SnapshotFile { name: file_name(&meta), len, state: Some(state.into()) };
        self.store.publish(&name, meta.clone(), file.clone()).await?;
        Ok(TransferProgress::Complete(meta, file))
    }
}

/// Ends the busy state of the receiver when a chunk is done, even if that fails or is cancelled.
struct SlotGuard<'a> {
    receiver: &'a SnapshotReceiver,
    /// What the receiver's slot becomes: free, unless the transfer continues.
    slot: Option<TransferSlot>,
}

impl Drop for SlotGuard<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            self.receiver.swap(slot);
        }
    }
}
