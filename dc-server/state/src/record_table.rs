//! A table of records that datacenters replicate, by kind and name: configuration entries, and the
//! records of access control.
//!
//! A record has two kinds of indexes. Clients see and compare `CreateIndex` and `ModifyIndex`. These
//! come from the datacenter where the record was written, and are the same everywhere: a record that
//! was read in one datacenter can be compared in another. Blocking queries use the indexes of this
//! datacenter's log. Each kind has the index of its last change or removal. Names are
//! case-insensitive. Deletions are remembered for datacenters that were unreachable ([`changes`]).

pub mod changes;
pub mod definition_fields;

mod restore;
mod rows;

use std::{borrow::Cow, fmt, sync::Arc};

use api::{catalog::Text, rpc::RpcError};
use imbl::{OrdMap, OrdSet};
use primitives::hash::hash;
use serde::{Deserialize, Serialize};
use topology::letter_case::comparable;

pub use rows::{RecordText, StoredRecord, TableDigest, TableIndexes};

use super::catalog::FoldedKey;
use changes::{Change, ChangeKind, ChangeTime, RecordChanges};

/// Maximum number of deletions that are remembered. Each takes about as much memory as a name.
/// Beyond that, the earliest are forgotten, and a datacenter that has been unreachable since then
/// cannot find out what was deleted.
const DELETIONS_MAX: usize = 4096;

/// Approximate size of a record without its text.
const RECORD_FRAME_LEN: usize = 128;

/// What users write: the content of a record without the indexes that the table assigns.
pub trait RecordDefinition: Clone + PartialEq + fmt::Debug {
    /// What the records of a table are called in error messages, in the plural.
    const RECORDS: &'static str;

    /// Maximum size of all records of a table together, in bytes. They are all in memory.
    const BYTES_MAX: usize;

    fn kind(&self) -> &Text;

    /// Unique within the kind, ignoring case.
    fn name(&self) -> &Text;

    /// The whole definition in its stored form.
    fn body(&self) -> &Text;

    /// The names that the record refers to, by which [`RecordTable::linked_to`] finds it.
    fn links(&self) -> Vec<Text> {
        Vec::new()
    }

    /// Restores a definition from storage. It may come from a later version, so it is never
    /// rejected.
    fn from_stored(kind: Text, name: Text, body: Text) -> Self;
}

/// A definition with its indexes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record<D> {
    pub definition: D,
    /// The index of its creation, where it was written.
    pub create_index: u64,
    /// The index of its last change, where it was written.
    pub modify_index: u64,
    /// The index of its last change in this datacenter.
    pub changed_index: u64,
    /// When it was created.
    pub created: ChangeTime,
    /// When it was last changed.
    pub modified: ChangeTime,
}

/// Identifies a record of a table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(Text, Text)", into = "(Text, Text)")]
pub struct RecordKey {
    pub kind: Text,
    /// The name in lower case.
    pub name: FoldedKey,
}

/// A name that records refer to, in the form in which names are compared.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link(Text);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordTable<D> {
    kinds: OrdMap<Text, RecordsOfKind<D>>,
    index: u64,
    bytes: usize,
    /// The wrapping sum of the hashes of all records.
    hash_sum: u64,
    /// Each record, under each of its links.
    links: OrdSet<(Link, RecordKey)>,
    /// The deletion times of records that no longer exist.
    deletions: OrdMap<RecordKey, ChangeTime>,
    /// Records that were last changed at this time or earlier may have been deleted without a
    /// record here. `None`: no deletion was forgotten.
    forgotten: Option<ChangeTime>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct RecordsOfKind<D> {
    records: OrdMap<FoldedKey, Arc<Record<D>>>,
    index: u64,
}

impl RecordKey {
    /// `name` is case-insensitive.
    pub fn new(kind: &Text, name: &str) -> Self {
        Self { kind: kind.clone(), name: folded(name).into() }
    }
}

impl Link {
    pub fn new(name: &str) -> Self {
        Self(String::from_iter(comparable(name)).into())
    }
}

impl From<(Text, Text)> for RecordKey {
    fn from((kind, name): (Text, Text)) -> Self {
        Self::new(&kind, &name)
    }
}

impl From<RecordKey> for (Text, Text) {
    fn from(RecordKey { kind, name }: RecordKey) -> Self {
        (kind, name)
    }
}

impl<D: RecordDefinition> Record<D> {
    /// Returns its last change.
    pub fn change(&self) -> Change {
        Change { kind: ChangeKind::Set, time: self.modified }
    }

    pub fn key(&self) -> RecordKey {
        RecordKey::new(self.definition.kind(), self.definition.name())
    }

    fn len(&self) -> usize {
        RECORD_FRAME_LEN + self.definition.body().len()
    }

    fn links(&self) -> impl Iterator<Item = Link> + use<D> {
        self.definition.links().into_iter().map(|name| Link::new(&name))
    }

    /// Returns a hash that is the same in all datacenters that have this version of the record.
    fn version_hash(&self) -> u64 {
        let texts = [self.definition.kind(), self.definition.name(), self.definition.body()];
        let indexes = [self.create_index, self.modify_index].map(u64::to_le_bytes);
        hash(
            texts
                .iter()
                .flat_map(|text| text.bytes().chain([0]))
                .chain(indexes.into_iter().flatten()),
        )
    }
}

impl<D> Default for RecordTable<D> {
    fn default() -> Self {
        Self {
            kinds: OrdMap::default(),
            index: 0,
            bytes: 0,
            hash_sum: 0,
            links: OrdSet::default(),
            deletions: OrdMap::default(),
            forgotten: None,
        }
    }
}

impl<D> Default for RecordsOfKind<D> {
    fn default() -> Self {
        Self { records: OrdMap::default(), index: 0 }
    }
}

impl<D: RecordDefinition> RecordTable<D> {
    /// Returns the index of the last change of any record; 0 before the first one.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the index of the last change of a kind, or of any record if the kind is unknown.
    pub fn index_of_kind(&self, kind: &str) -> u64 {
        self.last_change_of_kind(kind).unwrap_or(self.index)
    }

    /// Returns the index of the last change of a kind; `None` if there never was a record.
    pub fn last_change_of_kind(&self, kind: &str) -> Option<u64> {
        self.kinds.get(kind).map(|kind| kind.index)
    }

    /// Returns the approximate size of the records in bytes.
    pub fn size(&self) -> usize {
        self.bytes
    }

    /// Returns the size as a percentage of the limit.
    pub fn used_percent(&self) -> usize {
        100 * self.bytes / D::BYTES_MAX
    }

    pub fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }

    /// Returns a record. `name` is case-insensitive.
    pub fn get(&self, kind: &str, name: &str) -> Option<&Arc<Record<D>>> {
        self.kinds.get(kind)?.records.get(&*folded(name))
    }

    /// Returns the records of a kind, sorted by name.
    pub fn of_kind<'a>(
        &'a self,
        kind: &str,
    ) -> impl Iterator<Item = &'a Arc<Record<D>>> + use<'a, D> {
        self.kinds.get(kind).into_iter().flat_map(|kind| kind.records.values())
    }

    /// Returns the records of a kind that refer to a name, sorted by their own names.
    pub fn linked_to(&self, kind: &str, name: &str) -> Vec<&Arc<Record<D>>> {
        let first = (Link::new(name), RecordKey::new(&kind.into(), ""));
        let following = self.links.range(first.clone()..);
        let linked = following.take_while(|(link, key)| *link == first.0 && &*key.kind == kind);
        linked.filter_map(|(_, key)| self.get(kind, &key.name)).collect()
    }

    /// Returns the links of the records with these keys.
    pub(super) fn links_of(&self, keys: &[RecordKey]) -> impl Iterator<Item = Link> {
        keys.iter()
            .filter_map(|key| self.get(&key.kind, &key.name))
            .flat_map(|record| record.links())
    }

    /// Returns all records, sorted by kind and name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Record<D>>> {
        self.kinds.values().flat_map(|kind| kind.records.values())
    }

    /// Returns the last known change of a record; `None` if there was none, or if it was forgotten.
    pub fn latest_change(&self, key: &RecordKey) -> Option<Change> {
        let change = self.get(&key.kind, &key.name).map(|record| record.change());
        change.or_else(|| {
            let time = *self.deletions.get(key)?;
            Some(Change { kind: ChangeKind::Delete, time })
        })
    }

    /// Returns the deletion times of records that no longer exist, as far as they are remembered.
    pub fn deletions(&self) -> impl Iterator<Item = (&RecordKey, &ChangeTime)> {
        self.deletions.iter()
    }

    /// Returns the times of the known changes of a kind, with the deletions.
    pub fn change_times(&self, kind: &str) -> impl Iterator<Item = ChangeTime> {
        let deleted = self.deletions().filter(move |(key, _)| &*key.kind == kind);
        self.of_kind(kind).map(|record| record.modified).chain(deleted.map(|(_, time)| *time))
    }

    /// Returns whether a record that was last changed at `time` may have been deleted without a
    /// record here.
    pub fn may_have_forgotten(&self, time: ChangeTime) -> bool {
        self.forgotten.is_some_and(|forgotten| time <= forgotten)
    }

    /// Refuses changes that were recovered from another datacenter, if they do not fit.
    pub fn check_capacity_for(&self, changes: &RecordChanges) -> Result<(), RpcError> {
        let added = changes.records().iter().map(StoredRecord::size).sum::<usize>();
        check_len::<D>(self.bytes + added)
    }

    /// Refuses a record that does not fit.
    pub fn check_capacity(&self, definition: &D) -> Result<(), RpcError> {
        let replaced =
            self.get(definition.kind(), definition.name()).map_or(0, |record| record.len());
        check_len::<D>(self.bytes - replaced + RECORD_FRAME_LEN + definition.body().len())
    }

    /// Sets a record. Returns `false` if `cas` does not match.
    ///
    /// Setting an unchanged record changes no index and wakes no blocking query. `cas` 0 requires
    /// that the record does not exist.
    pub fn set(
        &mut self,
        index: u64,
        time: ChangeTime,
        definition: &D,
        cas: Option<u64>,
        touched: &mut Vec<RecordKey>,
    ) -> bool {
        let current = self.get(definition.kind(), definition.name());
        if cas.is_some_and(|cas| cas != current.map_or(0, |record| record.modify_index)) {
            return false;
        }
        if current.is_some_and(|record| record.definition == *definition) {
            return true;
        }
        let time = self.time_after(&RecordKey::new(definition.kind(), definition.name()), time);
        let record = Record {
            definition: definition.clone(),
            create_index: current.map_or(index, |record| record.create_index),
            // Another datacenter may have assigned a higher index while it was the primary.
            modify_index: current.map_or(index, |record| index.max(record.modify_index + 1)),
            changed_index: index,
            created: current.map_or(time, |record| record.created),
            modified: time,
        };
        self.put(record, touched);
        true
    }

    /// Deletes a record. Returns `false` if `cas` does not match.
    pub fn delete(
        &mut self,
        index: u64,
        time: ChangeTime,
        key: &RecordKey,
        cas: Option<u64>,
        touched: &mut Vec<RecordKey>,
    ) -> bool {
        let current = self.get(&key.kind, &key.name);
        if cas.is_some() && current.map(|record| record.modify_index) != cas {
            return false;
        }
        if current.is_some() {
            self.remove(index, key, self.time_after(key, time), touched);
        }
        true
    }

    /// Applies changes from another datacenter. Those of the primary are applied as they are. The
    /// primary itself only applies changes that it has lost.
    pub fn replicate(&mut self, index: u64, changes: &RecordChanges, touched: &mut Vec<RecordKey>) {
        for (kind, name, time) in changes.deleted() {
            let key = RecordKey::new(kind, name);
            // Earlier versions do not include the time.
            let time = time.unwrap_or_else(|| self.time_after(&key, ChangeTime::UNKNOWN));
            if self.accepts(changes, &key, time) {
                self.remove(index, &key, time, touched);
            }
        }
        for row in changes.records() {
            let record: Record<D> = Record { changed_index: index, ..row.clone().record() };
            let current = self.get(record.definition.kind(), record.definition.name());
            let is_unchanged = current.is_some_and(|current| {
                Record { changed_index: index, ..Record::clone(current) } == record
            });
            if !is_unchanged && self.accepts(changes, &record.key(), record.modified) {
                self.put(record, touched);
            }
        }
    }

    /// Returns whether a change from another datacenter applies here.
    fn accepts(&self, changes: &RecordChanges, key: &RecordKey, time: ChangeTime) -> bool {
        !changes.is_recovered() || self.latest_change(key).is_none_or(|known| known.time < time)
    }

    /// Returns the time of a new change. It is later than that of the previous one, whatever the
    /// leaders' clocks say.
    fn time_after(&self, key: &RecordKey, time: ChangeTime) -> ChangeTime {
        self.latest_change(key).map_or(time, |known| time.max(known.time.next()))
    }

    fn put(&mut self, record: Record<D>, touched: &mut Vec<RecordKey>) {
        let key = record.key();
        self.deletions.remove(&key);
        let kind = self.kinds.entry(key.kind.clone()).or_default();
        kind.index = kind.index.max(record.changed_index);
        self.index = self.index.max(record.changed_index);

        let record = Arc::new(record);
        if let Some(replaced) = kind.records.insert(key.name.clone(), record.clone()) {
            self.subtract(&key, &replaced);
        }
        self.bytes += record.len();
        self.hash_sum = self.hash_sum.wrapping_add(record.version_hash());
        self.links.extend(record.links().map(|link| (link, key.clone())));
        touched.push(key);
    }

    /// Takes a record that is no longer stored out of the size, the hash and the links.
    fn subtract(&mut self, key: &RecordKey, record: &Record<D>) {
        self.bytes -= record.len();
        self.hash_sum = self.hash_sum.wrapping_sub(record.version_hash());
        for link in record.links() {
            self.links.remove(&(link, key.clone()));
        }
    }

    fn remove(
        &mut self,
        index: u64,
        key: &RecordKey,
        time: ChangeTime,
        touched: &mut Vec<RecordKey>,
    ) {
        self.record_deletion(key, time);
        let Some(kind) = self.kinds.get_mut(&key.kind) else { return };
        let Some(removed) = kind.records.remove(&key.name) else { return };
        kind.index = index;
        self.index = index;
        self.subtract(key, &removed);
        touched.push(key.clone());
    }

    /// Forgets all deletions. Only for tables that are never replicated.
    pub fn forget_deletions(&mut self) {
        (self.deletions, self.forgotten) = (OrdMap::default(), None);
    }

    /// Records a deletion. Forgets the earliest one if there are too many.
    fn record_deletion(&mut self, key: &RecordKey, time: ChangeTime) {
        self.deletions.insert(key.clone(), time);
        if self.deletions.len() <= DELETIONS_MAX {
            return;
        }
        let earliest = self.deletions.iter().min_by_key(|(_, time)| **time);
        if let Some((key, time)) = earliest.map(|(key, time)| (key.clone(), *time)) {
            self.deletions.remove(&key);
            self.forgotten = self.forgotten.max(Some(time));
        }
    }
}

fn check_len<D: RecordDefinition>(len: usize) -> Result<(), RpcError> {
    if len <= D::BYTES_MAX {
        return Ok(());
    }
    Err(RpcError::TooLarge(format!(
        "too many {}: together they would have {len} bytes, the maximum is {}",
        D::RECORDS,
        D::BYTES_MAX,
    )))
}

/// Returns a name in lower case.
fn folded(name: &str) -> Cow<'_, str> {
    if name.is_ascii() && !name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Cow::Borrowed(name);
    }
    Cow::Owned(name.to_lowercase())
}

#[cfg(test)]
mod tests;
