//! Records as rows, for snapshots and for replication from the primary datacenter.
//!
//! Thousands of deletions can be much larger than the records. So the primary replaces the deletions that the
//! receiver already knows with their digest. The receiver inserts its own, and needs the whole table if they differ.

use std::{collections::BTreeMap, ops::Bound};

use api::catalog::Text;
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
    /// Only set if the receiver has asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    omitted: Option<OmittedDeletions>,
}

/// Stands for all deletions with `after < time < before`. Both limits are exclusive, because a table may know
/// only some of the deletions of one millisecond.
#[derive(Serialize, Deserialize)]
struct OmittedDeletions {
    after: ChangeTime,
    before: ChangeTime,
    digest: u64,
}

impl OmittedDeletions {
    fn contains(&self, time: ChangeTime) -> bool {
        self.after < time && time < self.before
    }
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
        let kinds = self.kinds.iter().map(|(name, kind)| (name.clone(), kind.index));
        let deletions =
            self.deletions().map(|(key, time)| (key.kind.clone(), Text::from(&*key.name), *time));
        let kinds = kinds.collect();
        let deletions = deletions.collect();
        TableIndexes { index: self.index, kinds, deletions, forgotten: self.forgotten }
    }

    /// Encodes the table for another datacenter.
    pub fn encode(&self) -> Bytes {
        self.encode_without(None)
    }

    /// Returns the times of the earliest and the latest deletion in milliseconds; `None` if there is none.
    pub fn deletion_period(&self) -> Option<(u64, u64)> {
        let times = || self.deletions.values().map(|time| time.ms());
        times().min().zip(times().max())
    }

    /// Encodes the table without the deletions within the [`Self::deletion_period`] of the receiver.
    pub fn encode_without(&self, known_period: Option<(u64, u64)>) -> Bytes {
        let mut indexes = self.indexes();
        let omitted = known_period.map(|(first_ms, last_ms)| {
            // The receiver still has deletions that this table has forgotten.
            let after = ChangeTime::at(first_ms).max(self.forgotten.unwrap_or_default());
            let period = OmittedDeletions { after, before: ChangeTime::at(last_ms), digest: 0 };
            OmittedDeletions { digest: self.digest_of(&period), ..period }
        });
        if let Some(omitted) = &omitted {
            indexes.deletions.retain(|(_, _, time)| !omitted.contains(*time));
        }

        let records = self.all().map(|record| StoredRecord::of(&**record)).collect();
        msgpack::encode(&TableContents { records, indexes, omitted })
            .expect("maps of text and numbers can always be encoded")
            .into()
    }

    /// Decodes the result of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, msgpack::DecodeError> {
        let TableContents { records, indexes, .. } = msgpack::decode(bytes)?;
        Ok(Self::from_rows(records, indexes))
    }

    /// Decodes the result of [`Self::encode_without`], and takes the omitted deletions from `local`. Returns
    /// `None` if `local` has other deletions in that period.
    pub fn decode_with<L: RecordDefinition>(
        bytes: &[u8],
        local: &RecordTable<L>,
    ) -> Result<Option<Self>, msgpack::DecodeError> {
        let TableContents { records, indexes, omitted } = msgpack::decode(bytes)?;
        let mut table = Self::from_rows(records, indexes);
        let Some(omitted) = omitted else { return Ok(Some(table)) };
        if local.digest_of(&omitted) != omitted.digest {
            return Ok(None);
        }
        for (key, time) in local.deletions().filter(|(_, time)| omitted.contains(**time)) {
            table.deletions.insert(key.clone(), *time);
        }
        Ok(Some(table))
    }

    fn from_rows(records: Vec<StoredRecord>, indexes: TableIndexes) -> Self {
        let mut table = Self::default();
        records.into_iter().for_each(|row| table.restore(row));
        table.restore_indexes(indexes);
        table
    }

    /// Returns the digest of this table's deletions in a period.
    fn digest_of(&self, period: &OmittedDeletions) -> u64 {
        let deletions = self.deletions().filter(|(_, time)| period.contains(**time));
        hash(deletions.flat_map(|(key, time)| {
            let names = key.kind.bytes().chain([0]).chain(key.name.bytes()).chain([0]);
            names.chain(time.ms().to_le_bytes())
        }))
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
