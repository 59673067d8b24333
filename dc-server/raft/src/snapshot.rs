//! Snapshots on disk, and in transfer to followers. [`state::snapshot`] is their format.
//!
//! A file gets its final name when it is complete and durable, so that a partially written or
//! received file is never mistaken for a snapshot. The newest two are kept.

pub mod receive;

mod store;

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use state::{ReplicatedState, snapshot::SnapshotEncoder};
use topology::Datacenter;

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
    /// The decoded state if the file was just received, so that installing it need not read the
    /// file again. Otherwise `None`.
    pub state: Option<Arc<ReplicatedState>>,
}

#[cfg(test)]
mod tests;

impl Raft {
    /// Returns an encoder for an archive of the published state, and that state's last applied log
    /// index. An archive is a snapshot that users save, and can restore in any datacenter. It omits
    /// recent requests, gossip keys, lock delays and a snapshot that is being uploaded, but
    /// contains all ACL tokens.
    pub fn archive(&self, datacenter: Datacenter) -> (SnapshotEncoder, u64) {
        let (state, meta) = self.archived();
        let index = state.applied();
        (SnapshotEncoder::with_datacenter(state, meta, Some(datacenter)), index)
    }

    /// Returns the state of [`Raft::archive`] with its metadata, for a snapshot in another format.
    pub fn archived(&self) -> (ReplicatedState, SnapshotMeta) {
        let state = self.view().load().archived();
        let index = state.applied();
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        // The metrics may be a moment ahead of the state or behind it, so the index is taken from
        // the state.
        let last_log_id = metrics.last_applied.map(|last| LogId { index, ..last });
        let last_membership = (*metrics.membership_config).clone();
        (state, SnapshotMeta { last_log_id, last_membership })
    }
}
