//! The times of changes. They decide which change applies if two datacenters differ.
//!
//! Records are written in the primary datacenter and copied to all others. As long as the primary
//! keeps its state, it is authoritative. It loses state if it is rebuilt with empty disks, or
//! started with an old copy of them. Then other datacenters have changes that the primary no longer
//! has. The times show which change of each record is the latest, wherever it is known. A deletion
//! is a change like any other: it is remembered, to distinguish deleted records from lost ones.

use api::catalog::Text;
use bytes::Bytes;
use primitives::msgpack;
use serde::{Deserialize, Serialize};

use super::{Record, RecordDefinition, RecordKey, StoredRecord};

/// When a record was changed, in milliseconds since 1970 by the clock of the leader that accepted
/// the change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ChangeTime(u64);

/// The last known change of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Change {
    pub kind: ChangeKind,
    pub time: ChangeTime,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// The record was created or modified.
    Set,
    Delete,
}

/// Changes that a datacenter copies from another one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordChanges {
    #[serde(default)]
    set: Vec<StoredRecord>,
    /// Kinds and names of deleted records.
    #[serde(default)]
    gone: Vec<(Text, Text)>,
    /// Their deletion times, in the same order. Empty if an earlier version wrote this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    deletions: Vec<ChangeTime>,
    /// Whether only changes apply that were lost here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    recovered: bool,
}

impl ChangeTime {
    /// The record comes from the server's configuration (`config_entries.bootstrap`), and has not
    /// been changed since. Any other change counts as later.
    pub const CONFIGURED: Self = Self(0);

    /// An earlier version accepted the change, and did not record the time.
    pub const UNKNOWN: Self = Self(1);

    /// Later than every change.
    pub const MAX: Self = Self(u64::MAX);

    /// `ms`: milliseconds since 1970.
    pub fn at(ms: u64) -> Self {
        Self(ms).max(Self::UNKNOWN)
    }

    pub fn ms(self) -> u64 {
        self.0
    }

    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    pub fn is_unknown(&self) -> bool {
        *self == Self::UNKNOWN
    }
}

impl Default for ChangeTime {
    fn default() -> Self {
        Self::UNKNOWN
    }
}

impl RecordChanges {
    /// Marks the changes as recovered by another datacenter: they only apply if they were lost
    /// here.
    pub fn recovered(self) -> Self {
        Self { recovered: true, ..self }
    }

    /// Returns whether only changes apply that were lost here.
    pub fn is_recovered(&self) -> bool {
        self.recovered
    }

    /// Adds a created or modified record. Returns its approximate size in bytes.
    pub fn set<D: RecordDefinition>(&mut self, record: &Record<D>) -> usize {
        let row = StoredRecord::replicated(record);
        let size = row.size();
        self.set.push(row);
        size
    }

    /// Adds a deleted record. Returns its approximate size in bytes.
    pub fn delete(&mut self, kind: Text, name: Text, time: ChangeTime) -> usize {
        let size = 64 + kind.len() + name.len();
        self.gone.push((kind, name));
        self.deletions.push(time);
        size
    }

    /// Returns the created and modified records.
    pub fn records(&self) -> &[StoredRecord] {
        &self.set
    }

    /// Returns the kinds and names of the deleted records, and the deletion times if they are
    /// known.
    pub fn deleted(&self) -> impl Iterator<Item = (&Text, &Text, Option<ChangeTime>)> {
        let times = self.deletions.iter().copied().map(Some).chain(std::iter::repeat(None));
        self.gone.iter().zip(times).map(|((kind, name), time)| (kind, name, time))
    }

    /// Returns the keys of all changed records.
    pub fn keys(&self) -> impl Iterator<Item = RecordKey> {
        let deleted = self.gone.iter().map(|(kind, name)| RecordKey::new(kind, name));
        self.set.iter().map(StoredRecord::key).chain(deleted)
    }

    pub fn encode(&self) -> Bytes {
        msgpack::encode(self).expect("maps of text and numbers can always be encoded").into()
    }

    pub fn len(&self) -> usize {
        self.set.len() + self.gone.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
