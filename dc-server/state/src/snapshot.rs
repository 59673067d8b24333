//! The format of snapshots: of Raft, and of those that users save.
//!
//! ```text
//! "CWSNAP\0\x01"
//! frame*      kind u8 | len u32 BE | crc32 u32 BE of kind and payload | payload (named map)
//! end frame   totals of all frames before: count, bytes, crc32 of their crcs
//! ```
//!
//! The first frame is the header: the Raft metadata and the indexes of the state. The frames of all
//! [`sections`] follow. A frame of an unknown kind is an error, unless the top bit of the kind is set. Unknown fields are ignored, so new state of which earlier
//! versions must not lose anything needs a new kind of frame. Every byte is covered by a checksum,
//! and a file without an end frame is not a snapshot. Saved files are compressed ([`gzip`]).

pub mod frames;
pub mod gzip;
pub mod sections;

mod columns;
mod decode;
mod encode;

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use topology::Datacenter;
use uuid::Uuid;

pub use decode::SnapshotDecoder;
pub use encode::SnapshotEncoder;
pub use frames::SnapshotFormatError;

use super::{
    acl::AclIndexes, autopilot::AutopilotRecord, catalog::CatalogIndexes, clock::ReplicatedClock,
    gossip_keys::GossipKeys, primary::PrimaryRecord, rebuild::RebuildRecord,
    record_table::TableIndexes, requests::RequestAge,
};

/// The start of every snapshot. The last byte is the version of the frame format.
pub const MAGIC: &[u8; 8] = b"CWSNAP\0\x01";

/// Size at which a frame is completed. A single value may make it larger.
pub const FRAME_LEN_AIM: usize = 128 * 1024;

/// Largest accepted frame. An entry with the largest value fits, and so do the results of a
/// transaction.
pub const FRAME_LEN_MAX: usize = 80 * 1024 * 1024;

/// Set in the kind of a frame that older versions may ignore.
pub const OPTIONAL: u8 = 0x80;

pub const HEADER: u8 = 1;

pub const END: u8 = 0x7f;

/// Length of a frame's kind, length and checksum.
pub const FRAME_HEAD_LEN: usize = 1 + 4 + 4;

/// Everything about a snapshot that is not a record. `M` is the metadata of Raft.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SnapshotHeader<M> {
    meta: M,
    applied: u64,
    kv_index: u64,
    #[serde(default)]
    kv_reaped: u64,
    #[serde(default)]
    clock: ReplicatedClock,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<Uuid>,
    #[serde(default, skip_serializing_if = "PrimaryRecord::is_default")]
    primary: PrimaryRecord,
    #[serde(default, skip_serializing_if = "RebuildRecord::is_default")]
    rebuild: RebuildRecord,
    #[serde(default)]
    ages: Vec<RequestAge>,
    #[serde(default)]
    catalog: CatalogIndexes,
    #[serde(default)]
    config_entries: TableIndexes,
    #[serde(default)]
    coordinates_index: u64,
    #[serde(default)]
    queries_index: u64,
    #[serde(default, skip_serializing_if = "AclIndexes::is_default")]
    acl: AclIndexes,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sessions_index: Option<NonZeroU64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    datacenter: Option<Datacenter>,
}

/// The gossip keys, the settings of autopilot, and the state of restores. Only written if it is not the default.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct MaintenanceFrame {
    #[serde(default)]
    gossip_keys: GossipKeys,
    #[serde(default)]
    autopilot: AutopilotRecord,
    #[serde(default)]
    fence_offset: u64,
    /// The snapshot that is being restored: its ID, and when its last part arrived. Its parts have
    /// frames of their own.
    #[serde(default)]
    staged: Option<(Uuid, u64)>,
}

impl<M> SnapshotHeader<M> {
    pub fn meta(&self) -> &M {
        &self.meta
    }

    /// Returns where a user has saved the snapshot; `None` for the snapshots of Raft, and of versions before 0.5.
    pub fn datacenter(&self) -> Option<&Datacenter> {
        self.datacenter.as_ref()
    }
}

impl MaintenanceFrame {
    pub fn autopilot(&self) -> &AutopilotRecord {
        &self.autopilot
    }
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrameTotals {
    frames: u64,
    bytes: u64,
    crc: u32,
}

impl FrameTotals {
    pub fn add(&mut self, frame_len: usize, crc: u32) {
        self.frames += 1;
        self.bytes += frame_len as u64;
        let mut hasher = crc32fast::Hasher::new_with_initial(self.crc);
        hasher.update(&crc.to_be_bytes());
        self.crc = hasher.finalize();
    }
}

pub fn checksum(kind: u8, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[kind]);
    hasher.update(payload);
    hasher.finalize()
}

#[cfg(test)]
mod tests;
