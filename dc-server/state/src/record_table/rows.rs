//! Records as rows, for snapshots and for replication from the primary datacenter.

use std::{collections::BTreeMap, ops::Bound};

use api::catalog::Text;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use topology::msgpack;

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
        let records = self.all().map(|record| StoredRecord::of(&**record)).collect();
        let encoded = msgpack::encode(&TableContents { records, indexes: self.indexes() });
        assert!(encoded.is_ok(), "maps of text and numbers can always be encoded: {encoded:?}");
        encoded.unwrap_or_default().into()
    }

    /// Creates the table of a datacenter whose version does not remember deletions.
    pub fn without_deletions(records: impl IntoIterator<Item = StoredRecord>, index: u64) -> Self {
        let mut table = Self::default();
        records.into_iter().for_each(|row| table.restore(row));
        Self { index, forgotten: Some(ChangeTime::MAX), ..table }
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, msgpack::DecodeError> {
        let TableContents { records, indexes } = msgpack::decode(bytes)?;
        let mut table = Self::default();
        records.into_iter().for_each(|row| table.restore(row));
        table.restore_indexes(indexes);
        Ok(table)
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
