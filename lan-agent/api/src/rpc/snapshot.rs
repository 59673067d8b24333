//! Requests to save and restore the replicated state of a datacenter.
//!
//! Snapshots are transferred in parts, so that no agent keeps a whole one in memory.
//!
//! ```text
//! save      Begin                    the first part, and the server that keeps the state
//!           Next, Next, ...          the other parts, from that server
//! restore   Upload, Upload, ...      the leader writes the parts to the Raft log
//!           Restore                  the snapshot replaces the state
//!           or Preview, Cancel       tells what that would do to the global records
//! convert   Import, Import, ...      the leader keeps the parts of a snapshot of Consul
//!           Convert                  the first part of a snapshot with the same content;
//!                                    Next returns the others, which are then restored
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use primitives::msgpack;
use serde::{Deserialize, Serialize};
use topology::Datacenter;
use uuid::Uuid;

use super::{RpcError, acl::Confidential};

/// Size at which a part is completed: large enough that round trips do not matter, and small enough
/// for a Raft log entry.
pub const PART_LEN_AIM: usize = 1024 * 1024;

/// The start of gzip files, such as the snapshots of Consul.
pub const GZIP: &[u8] = &[0x1f, 0x8b];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotRequest {
    /// Starts to save the current state, and returns the first [`SnapshotPart`].
    Begin,
    /// The same, with a snapshot for Consul.
    BeginForConsul,
    /// Returns another [`SnapshotPart`], or the last one again.
    Next {
        /// The server that keeps the state.
        server: u64,
        id: u64,
        /// The number of the part. The first one is 0.
        part: u32,
    },
    /// Transfers a part of a snapshot that will be restored. Has no effect on the data yet.
    Upload {
        /// Identifies the restore.
        id: Uuid,
        /// The number of the part. The first one is 0.
        part: u32,
        data: Confidential<Bytes>,
        /// A dry run is refused instead of replacing another upload.
        #[serde(default)]
        is_dry_run: bool,
    },
    /// Replaces the state with the uploaded snapshot, and returns [`GlobalChanges`].
    Restore(RestoreRequest),
    /// Returns what `Restore` would return, and changes nothing.
    Preview(RestoreRequest),
    /// Deletes the uploaded parts.
    Cancel { id: Uuid },
    /// Transfers a part of a snapshot of Consul that will be converted.
    Import {
        /// Identifies the snapshot.
        id: Uuid,
        /// The number of the part. The first one is 0.
        part: u32,
        data: Confidential<Bytes>,
        /// As for `Upload`.
        #[serde(default)]
        is_dry_run: bool,
    },
    /// Converts the snapshot of Consul, and returns the first [`SnapshotPart`] of the result.
    Convert {
        id: Uuid,
        /// The number of transferred parts.
        parts: u32,
    },
}

/// An uploaded snapshot, and what the operator has asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreRequest {
    pub id: Uuid,
    /// The number of uploaded parts.
    pub parts: u32,
    /// `global-records`: the snapshot replaces the global records although other datacenters have them.
    pub global: bool,
    /// `global-records=false`: other datacenters keep their global records although the snapshot is one of Consul.
    pub keeps_global: bool,
    /// `from-datacenter`: where the snapshot was saved. `None` stands for the datacenter that is restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Datacenter>,
}

/// A part of a snapshot that is being saved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPart {
    /// The server that keeps the state.
    pub server: u64,
    pub id: u64,
    /// Whether other parts follow.
    pub more: bool,
    pub data: Confidential<Bytes>,
    /// What was converted. Only in the first part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversion: Option<ConversionReport>,
}

/// Which records were converted from or to the format of Consul, by the name of their type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ConversionReport {
    pub converted: BTreeMap<String, u64>,
    /// Records that the other side does not know, or that are invalid.
    pub skipped: BTreeMap<String, u64>,
    /// Why records were skipped, or have no effect. Only the first [`NOTES_MAX`].
    pub notes: BTreeSet<String>,
}

/// How the global records have changed since a snapshot was saved, and what a restore does about
/// that. Global records are configuration entries, and the ACL records that all datacenters share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct GlobalChanges {
    pub outcome: GlobalOutcome,
    /// Whether datacenters that cannot be reached now may have further changes, which are kept, too.
    pub incomplete: bool,
    pub created: Vec<ChangedRecord>,
    pub changed: Vec<ChangedRecord>,
    pub deleted: Vec<ChangedRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ChangedRecord {
    pub kind: String,
    /// For ACL records, the ID that is not secret.
    pub name: String,
    /// The description of a token, or the name of a policy or a role. Empty for other records.
    pub description: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GlobalOutcome {
    /// The changes are undone in all datacenters.
    Undone,
    /// The changes stay, because other datacenters have them.
    Kept,
    /// The changes stay and are not listed, because another datacenter is the primary.
    #[default]
    NotPrimary,
}

/// The response to `PUT /v1/snapshot`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RestoreReport {
    /// Only for a snapshot of Consul.
    #[serde(flatten)]
    pub conversion: Option<ConversionReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub global_changes: Option<GlobalChanges>,
}

impl GlobalChanges {
    /// Returns whether it is certain that nothing has changed.
    pub fn is_empty(&self) -> bool {
        !self.incomplete
            && self.created.is_empty()
            && self.changed.is_empty()
            && self.deleted.is_empty()
    }
}

/// Maximum number of different notes in a [`ConversionReport`].
pub const NOTES_MAX: usize = 10_000;

impl ConversionReport {
    pub fn add_converted(&mut self, kind: impl ToString) {
        *self.converted.entry(kind.to_string()).or_default() += 1;
    }

    pub fn add_skipped(&mut self, kind: impl ToString, reason: &str) {
        *self.skipped.entry(kind.to_string()).or_default() += 1;
        self.add_note(format!("{}: {reason}", kind.to_string()));
    }

    pub fn add_note(&mut self, note: String) {
        if self.notes.len() < NOTES_MAX {
            self.notes.insert(note);
        }
    }
}

impl SnapshotRequest {
    pub fn is_read_only(&self) -> bool {
        match self {
            SnapshotRequest::Begin
            | SnapshotRequest::BeginForConsul
            | SnapshotRequest::Next { .. } => true,
            SnapshotRequest::Upload { .. }
            | SnapshotRequest::Restore(_)
            | SnapshotRequest::Preview(_)
            | SnapshotRequest::Cancel { .. }
            | SnapshotRequest::Import { .. }
            | SnapshotRequest::Convert { .. } => false,
        }
    }

    /// Returns the size of the data in bytes.
    pub fn written_len(&self) -> usize {
        match self {
            SnapshotRequest::Upload { data, .. } | SnapshotRequest::Import { data, .. } => {
                data.0.len()
            }
            SnapshotRequest::Begin
            | SnapshotRequest::BeginForConsul
            | SnapshotRequest::Next { .. }
            | SnapshotRequest::Restore(_)
            | SnapshotRequest::Preview(_)
            | SnapshotRequest::Cancel { .. }
            | SnapshotRequest::Convert { .. } => 0,
        }
    }
}

impl SnapshotPart {
    pub fn encode(&self) -> Bytes {
        msgpack::encode(self).expect("numbers and bytes can always be encoded").into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, RpcError> {
        msgpack::decode(bytes).map_err(|error| {
            RpcError::Failed(format!("cannot decode a part of the snapshot: {error}"))
        })
    }
}
