//! Snapshots on disk, and in transfer to followers. [`state::snapshot`] is their format.
//!
//! A file gets its final name when it is complete and durable, so that a partially written or
//! received file is never mistaken for a snapshot. The newest two are kept.

pub mod receive;

mod store;

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use state::{ReplicatedState, snapshot::SnapshotEncoder};

pub use store::{CHUNK_LEN, SnapshotError, SnapshotStore};

use super::{
    Raft,
    protocol::{LogId, SnapshotMeta, TypeConfig},
};

/// A snapshot with its metadata.
pub type StoredSnapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// A complete snapshot file, with its state if that is in memory anyway.
#[derive(Debug, Clone)]
pub struct SnapshotFile {
    pub name: String,
    pub len: u64,
    /// The state in the file, if it was just read.
    pub state: Option<Arc<ReplicatedState>>,
}

#[cfg(test)]
mod tests;

impl Raft {
    /// Returns the published state as an archive, with the index of its last command: a snapshot that
    /// users save, and restore in any datacenter. It has no recent requests and gossip keys, but all
    /// tokens.
    pub fn archive(&self) -> (SnapshotEncoder, u64) {
        let (state, meta) = self.archived();
        let index = state.applied();
        (SnapshotEncoder::new(state, meta), index)
    }

    /// Returns the same state with its metadata, for a snapshot in another format.
    pub fn archived(&self) -> (ReplicatedState, SnapshotMeta) {
        let state = self.view().load().archived();
        let index = state.applied();
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        // The metrics may be a moment ahead of the state or behind it.
        let last_log_id = metrics.last_applied.map(|last| LogId { index, ..last });
        let last_membership = (*metrics.membership_config).clone();
        (state, SnapshotMeta { last_log_id, last_membership })
    }
}
