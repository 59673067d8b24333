//! Records as rows, for snapshots and for replication from the primary datacenter.
//!
//! After the first copy, the primary only sends the changes since the last response, and a digest of its whole table. The
//! receiver needs the whole table if its own would have another digest after these changes. So nothing depends on the
//! primary keeping its history: it may have been rebuilt, or started from an old disk.

use std::{collections::BTreeMap, ops::Bound};

use api::{catalog::Text, rpc::feed::KnownRecords};
use bytes::Bytes;
use primitives::{hash::hash, msgpack};
use serde::{Deserialize, Serialize};

use super::{Record, RecordDefinition, RecordKey, RecordTable, changes::ChangeTime};
use crate::range_after;

/// A record with its indexes. The body may contain secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("{kind}/{name} (modify index {modify_index})")]
pub struct StoredRecord {
    #[serde(rename = "k")]
    kind: Text,
    #[serde(rename = "n")]
    name: Text,
    #[serde(rename = "b")]
    body: Text,
    #[serde(rename = "c")]
    create_index: u64,
    #[serde(rename = "m")]
    modify_index: u64,
    /// The index of the last change here. Not included in replicated records.
    #[serde(rename = "i", default, skip_serializing_if = "crate::is_zero")]
    changed_index: u64,
    #[serde(rename = "ct", default, skip_serializing_if = "ChangeTime::is_unknown")]
    created: ChangeTime,
    #[serde(rename = "mt", default, skip_serializing_if = "ChangeTime::is_unknown")]
    modified: ChangeTime,
}

/// A definition that is only copied or compared, not used. The body may contain secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("{kind}/{name}")]
pub struct RecordText {
    #[serde(rename = "k")]
    pub(super) kind: Text,
    #[serde(rename = "n")]
    pub(super) name: Text,
    #[serde(rename = "b")]
    pub(super) body: Text,
}

/// The content of a table other than its records: indexes and deletions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableIndexes {
    #[serde(rename = "i", default)]
    index: u64,
    /// Includes kinds that have no records any more.
    #[serde(rename = "k", default)]
    kinds: BTreeMap<Text, u64>,
    /// The kind, name and deletion time of each remembered deletion.
    #[serde(rename = "d", default)]
    deletions: Vec<(Text, Text, ChangeTime)>,
    #[serde(rename = "f", default = "forgotten_by_earlier_versions")]
    forgotten: Option<ChangeTime>,
}

/// Everything that another datacenter needs to create the same table.
#[derive(Serialize, Deserialize)]
struct TableContents {
    #[serde(rename = "entries")]
    records: Vec<StoredRecord>,
    indexes: TableIndexes,
    /// Only set if the records and deletions that the receiver knows are left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    digest: Option<TableDigest>,
}

/// Identifies the records of a table, and its deletions after a time. Tables differ in which earlier deletions they have forgotten.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableDigest {
    records: u64,
    deletions_after: ChangeTime,
    deletions: u64,
}

/// Earlier versions remembered no deletions.
fn forgotten_by_earlier_versions() -> Option<ChangeTime> {
    Some(ChangeTime::UNKNOWN)
}

impl StoredRecord {
    pub fn of<D: RecordDefinition>(record: &Record<D>) -> Self {
        let definition = &record.definition;
        Self {
            kind: definition.kind().clone(),
            name: definition.name().clone(),
            body: definition.body().clone(),
            create_index: record.create_index,
            modify_index: record.modify_index,
            changed_index: record.changed_index,
            created: record.created,
            modified: record.modified,
        }
    }

    /// Returns the row of a record for replication, with the indexes of the datacenter that wrote
    /// it.
    pub fn replicated<D: RecordDefinition>(record: &Record<D>) -> Self {
        Self { changed_index: 0, ..Self::of(record) }
    }

    pub fn record<D: RecordDefinition>(self) -> Record<D> {
        let Self { kind, name, body, create_index, modify_index, changed_index, created, modified } =
            self;
        let definition = D::from_stored(kind, name, body);
        Record { definition, create_index, modify_index, changed_index, created, modified }
    }

    /// Returns the kind and the name.
    pub fn key(&self) -> RecordKey {
        RecordKey::new(&self.kind, &self.name)
    }

    /// Returns the approximate size in bytes.
    pub fn size(&self) -> usize {
        64 + self.kind.len() + self.name.len() + self.body.len()
    }
}

impl RecordDefinition for RecordText {
    const RECORDS: &'static str = "records";

    /// It is never checked: the table that they come from has a limit.
    const BYTES_MAX: usize = usize::MAX;

    fn kind(&self) -> &Text {
        &self.kind
    }

    fn name(&self) -> &Text {
        &self.name
    }

    fn body(&self) -> &Text {
        &self.body
    }

    fn from_stored(kind: Text, name: Text, body: Text) -> Self {
        Self { kind, name, body }
    }
}

impl<D: RecordDefinition> RecordTable<D> {
    /// Returns everything that is not part of a record.
    pub fn indexes(&self) -> TableIndexes {
        self.indexes_since(ChangeTime::CONFIGURED)
    }

    /// Leaves out the deletions before `first`.
    fn indexes_since(&self, first: ChangeTime) -> TableIndexes {
        let kinds = self.kinds.iter().map(|(name, kind)| (name.clone(), kind.index)).collect();
        let deletions = self.deletions().filter(|(_, time)| **time >= first);
        let deletions = deletions.map(|(key, time)| (key.kind.clone(), key.name.clone(), *time));
        let deletions = deletions.collect();
        TableIndexes { index: self.index, kinds, deletions, forgotten: self.forgotten }
    }

    /// Describes this table to the primary, whose table had `index` when both were last identical.
    pub fn known(&self, index: u64) -> KnownRecords {
        let forgotten_ms = self.forgotten.unwrap_or_default().ms();
        let last_deletion_ms = self.deletions.values().max().map_or(0, |time| time.ms());
        KnownRecords { index, forgotten_ms, last_deletion_ms }
    }

    /// Encodes the whole table for another datacenter.
    pub fn encode(&self) -> Bytes {
        self.encode_changes(None)
    }

    /// Encodes what a receiver lacks.
    pub fn encode_changes(&self, known: Option<KnownRecords>) -> Bytes {
        let is_new = |index: u64| known.is_none_or(|known| index > known.index);
        let kinds = self.kinds.values().filter(|kind| is_new(kind.index));
        let records = kinds.flat_map(|kind| kind.records.values());
        let records = records.filter(|record| is_new(record.changed_index));
        let records = records.map(|record| StoredRecord::of(&**record)).collect();

        let contents = match known {
            None => TableContents { records, indexes: self.indexes(), digest: None },
            Some(KnownRecords { forgotten_ms, last_deletion_ms, .. }) => {
                let after = ChangeTime::at(forgotten_ms).max(self.forgotten.unwrap_or_default());
                // The receiver may know only some of the deletions of its last millisecond.
                let indexes = self.indexes_since(ChangeTime::at(last_deletion_ms));
                TableContents { records, indexes, digest: Some(self.digest(after)) }
            }
        };
        msgpack::encode(&contents).expect("maps of text and numbers can always be encoded").into()
    }

    /// Decodes the result of [`Self::encode_changes`]. With a digest, the table only has the changes.
    pub fn decode(bytes: &[u8]) -> Result<(Self, Option<TableDigest>), msgpack::DecodeError> {
        let TableContents { records, indexes, digest } = msgpack::decode(bytes)?;
        let mut table = Self::default();
        records.into_iter().for_each(|row| table.restore(row));
        table.restore_indexes(indexes);
        Ok((table, digest))
    }

    /// Returns whether this table equals the table that has the digest.
    pub fn has_digest(&self, digest: TableDigest) -> bool {
        self.digest(digest.deletions_after) == digest
    }

    fn digest(&self, deletions_after: ChangeTime) -> TableDigest {
        let deletions = self.deletions().filter(|(_, time)| **time > deletions_after);
        let deletions = hash(deletions.flat_map(|(key, time)| {
            let names = key.kind.bytes().chain([0]).chain(key.name.bytes()).chain([0]);
            names.chain(time.ms().to_le_bytes())
        }));
        TableDigest { records: self.hash_sum, deletions_after, deletions }
    }

    pub fn restore(&mut self, row: StoredRecord) {
        self.put(row.record(), &mut Vec::new());
    }

    /// Sets everything that is not part of a record.
    pub fn restore_indexes(&mut self, indexes: TableIndexes) {
        self.index = indexes.index;
        self.forgotten = indexes.forgotten;
        let deletions = indexes.deletions.into_iter();
        self.deletions =
            deletions.map(|(kind, name, time)| (RecordKey::new(&kind, &name), time)).collect();
        for (name, index) in indexes.kinds {
            self.kinds.entry(name).or_default().index = index;
        }
    }

    /// Returns the records after a position, or all records, sorted by kind and name.
    pub fn after(
        &self,
        position: Option<&(Text, Text)>,
    ) -> impl Iterator<Item = ((Text, Text), &Record<D>)> {
        let kinds = position.map_or(Bound::Unbounded, |(kind, _)| Bound::Included(kind.clone()));
        self.kinds.range((kinds, Bound::Unbounded)).flat_map(move |(kind, records_of_kind)| {
            let after = position.filter(|(last_kind, _)| last_kind == kind).map(|(_, name)| name);
            let records = records_of_kind.records.range::<_, str>(range_after(after));
            records.map(|(name, record)| ((kind.clone(), name.clone()), &**record))
        })
    }
}
