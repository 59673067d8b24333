//! Keys and values, with the indexes that blocking queries need.
//!
//! Every change has the log index at which it happened. A key has the indexes of its creation and
//! of its last change. A deletion leaves a tombstone with its index, so that the index of a watched
//! prefix grows although fewer keys are left. Tombstones are removed later by a command
//! ([`KvTable::reap`]). Watchers that have missed a deletion until then notice it by the index of
//! the whole table, which never decreases.

mod difference;
mod lock;
mod recency;
mod rows;

use std::{ops::Bound, sync::Arc};

use api::catalog::Text;
use bytes::Bytes;
use imbl::{OrdMap, OrdSet};

pub use difference::{KvDiff, KvProgress};
pub(crate) use lock::fence_by_clock;
pub use lock::{FENCE_GAP, KeyLock, LockHolder};
pub use rows::{KeyRow, TombstoneRow};

use super::ChangeSet;
use recency::KeysByIndex;

/// A key in UTF-8. By convention, it has no leading slash.
pub type KvKey = Arc<str>;

/// The value of a key, with its indexes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvEntry {
    pub value: Bytes,
    /// An arbitrary number that the client has chosen.
    pub flags: u64,
    pub create_index: u64,
    /// The index of the last change of value, flags or lock.
    pub modify_index: u64,
    /// `None` if the key was never locked.
    pub lock: Option<Arc<KeyLock>>,
}

/// Keys and values, and the tombstones of deleted keys.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct KvTable {
    entries: OrdMap<KvKey, Arc<KvEntry>>,
    tombstones: OrdMap<KvKey, u64>,
    /// The entries by the index of their last change.
    changed: KeysByIndex,
    /// The tombstones by their index.
    deleted: KeysByIndex,
    /// Sessions and the keys that they have locked.
    locked: OrdSet<(Text, KvKey)>,
    index: u64,
    reaped: u64,
    /// Added to the log index of a new lock, because snapshots of other clusters may contain higher
    /// fencing numbers.
    fence_offset: u64,
}

impl KvTable {
    /// Returns the index of the last change of any key; 0 before the first one.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the index up to which tombstones were removed.
    pub fn reaped(&self) -> u64 {
        self.reaped
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn get(&self, key: &str) -> Option<&Arc<KvEntry>> {
        self.entries.get(key)
    }

    /// Returns the entries from a key on, sorted by key.
    pub fn entries_from<'a>(
        &'a self,
        from: &str,
    ) -> impl Iterator<Item = (&'a KvKey, &'a Arc<KvEntry>)> + Clone + use<'a> {
        self.entries.range::<_, str>((Bound::Included(from), Bound::Unbounded))
    }

    /// Returns the keys below a prefix that are not before `from`.
    pub fn keys_from<'a>(
        &'a self,
        from: &'a str,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a KvKey> {
        self.entries_from(from).map(|(key, _)| key).take_while(move |key| key.starts_with(prefix))
    }

    /// Returns the entries below a prefix, sorted by key.
    pub fn entries_below<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a KvKey, &'a Arc<KvEntry>)> + Clone {
        self.entries_from(prefix).take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// Returns the first key below `prefix` that is greater than all keys that start with `passed`.
    /// This allows iterating over groups of keys without visiting each key.
    pub fn first_after_group<'a>(&'a self, prefix: &str, passed: &str) -> Option<&'a KvKey> {
        let next = successor(passed)?;
        self.entries_from(&next).next().map(|(key, _)| key).filter(|key| key.starts_with(prefix))
    }

    /// Returns the tombstones below a prefix, with the indexes of the deletions.
    pub fn tombstones<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a KvKey, u64)> + 'a {
        self.tombstones_from(prefix).take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// Returns the tombstones from a key on, sorted by key.
    pub fn tombstones_from<'a>(
        &'a self,
        from: &str,
    ) -> impl Iterator<Item = (&'a KvKey, u64)> + use<'a> {
        let from = (Bound::Included(from), Bound::Unbounded);
        self.tombstones.range::<_, str>(from).map(|(key, index)| (key, *index))
    }

    /// Sets a key, and keeps its lock. Returns `false` if `cas` does not match.
    ///
    /// Setting an unchanged value changes no index and wakes no blocking query, as in Consul. `cas`
    /// 0 requires that the key does not exist.
    pub fn set(
        &mut self,
        index: u64,
        key: KvKey,
        value: Bytes,
        flags: u64,
        cas: Option<u64>,
        touched: &mut ChangeSet,
    ) -> bool {
        let current = self.entries.get(&key);
        if cas.is_some_and(|cas| cas != current.map_or(0, |entry| entry.modify_index)) {
            return false;
        }
        let lock = current.and_then(|entry| entry.lock.clone());
        self.put(index, key, (value, flags), lock, touched);
        true
    }

    /// Sets a key with its lock, unless both are unchanged.
    fn put(
        &mut self,
        index: u64,
        key: KvKey,
        (value, flags): (Bytes, u64),
        lock: Option<Arc<KeyLock>>,
        touched: &mut ChangeSet,
    ) {
        let current = self.entries.get(&key);
        let create_index = current.map_or(index, |entry| entry.create_index);
        if current
            .is_some_and(|entry| entry.flags == flags && entry.value == value && entry.lock == lock)
        {
            return;
        }

        let entry = KvEntry { value, flags, create_index, modify_index: index, lock };
        let holders = [current.and_then(|entry| entry.session()), entry.session()];
        debug_assert!(
            holders.contains(&None) || holders[0] == holders[1],
            "a lock is released before another session acquires it"
        );
        if holders[0] != holders[1] {
            touched.lock_holders.extend(holders.into_iter().flatten().cloned());
        }

        touched.keys.push(key.clone());
        self.insert(key, entry);
        self.index = index;
    }

    fn insert(&mut self, key: KvKey, entry: KvEntry) {
        let session = entry.session().cloned();
        let index = entry.modify_index;
        let previous = self.entries.insert(key.clone(), Arc::new(entry));
        self.changed.replace(&key, previous.as_ref().map(|it| it.modify_index), index);
        self.update_locked(&key, previous.as_deref(), session);
    }

    fn remove(&mut self, key: &KvKey) {
        let Some(previous) = self.entries.remove(key) else { return };
        self.changed.remove(key, previous.modify_index);
        self.update_locked(key, Some(&previous), None);
    }

    fn insert_tombstone(&mut self, key: KvKey, index: u64) {
        let previous = self.tombstones.insert(key.clone(), index);
        self.deleted.replace(&key, previous, index);
    }

    /// Deletes a key. Returns `false` if `cas` does not match.
    pub fn delete(
        &mut self,
        index: u64,
        key: &str,
        cas: Option<u64>,
        touched: &mut ChangeSet,
    ) -> bool {
        let Some((key, entry)) = self.entries.get_key_value(key) else {
            return true;
        };
        if cas.is_some_and(|cas| cas != entry.modify_index) {
            return false;
        }
        let key = key.clone();
        self.replace_with_tombstone(index, key, touched);
        true
    }

    /// Deletes all keys below a prefix, and returns their number.
    pub fn delete_tree(&mut self, index: u64, prefix: &str, touched: &mut ChangeSet) -> usize {
        let keys: Vec<KvKey> = self.entries_below(prefix).map(|(key, _)| key.clone()).collect();
        let count = keys.len();
        for key in keys {
            self.replace_with_tombstone(index, key, touched);
        }
        count
    }

    fn replace_with_tombstone(&mut self, index: u64, key: KvKey, touched: &mut ChangeSet) {
        touched.lock_holders.extend(self.get(&key).and_then(|entry| entry.session()).cloned());
        self.remove(&key);
        self.insert_tombstone(key.clone(), index);
        self.index = index;
        touched.keys.push(key);
    }

    /// Removes the tombstones up to and including an index. The index of the table stays the same.
    pub fn reap(&mut self, upto: u64) {
        let expired: Vec<KvKey> = self.deleted.up_to(upto).cloned().collect();
        for key in expired {
            if let Some(index) = self.tombstones.remove(&key) {
                self.deleted.remove(&key, index);
            }
        }
        // Later deletions keep their tombstones, even if `upto` is higher than the current index.
        self.reaped = self.reaped.max(upto.min(self.index));
    }

    /// Returns the index for an answer about a key: that of its last change, or that of the table
    /// if the key does not exist.
    pub fn index_of(&self, key: &str) -> u64 {
        self.get(key).map_or(self.index, |entry| entry.modify_index)
    }

    /// Returns the index for an answer about a prefix: that of the last change or deletion below
    /// it, or that of the table if nothing is known below it or the prefix is empty.
    pub fn index_below(&self, prefix: &str) -> u64 {
        if prefix.is_empty() {
            return self.index;
        }
        self.last_change(prefix, |_| true).unwrap_or(self.index)
    }

    /// Returns the index of the last known change or deletion below a prefix, among the keys that
    /// `is_visible` accepts.
    pub fn last_change(&self, prefix: &str, is_visible: impl Fn(&str) -> bool) -> Option<u64> {
        let matches = |key: &KvKey| key.starts_with(prefix) && is_visible(key);
        let entries = self.entries_below(prefix).filter(|(key, _)| is_visible(key));
        let changed = self.changed.last(matches, entries.map(|(_, entry)| entry.modify_index));
        let tombstones = self.tombstones(prefix).filter(|(key, _)| is_visible(key));
        let deleted = self.deleted.last(matches, tombstones.map(|(_, index)| index));
        changed.max(deleted)
    }
}

/// Returns the smallest string that is greater than all strings that start with `prefix`.
fn successor(prefix: &str) -> Option<String> {
    let mut chars: Vec<char> = prefix.chars().collect();
    while let Some(last) = chars.pop() {
        if let Some(next) = (u32::from(last) + 1..=0x10_FFFF).find_map(char::from_u32) {
            chars.push(next);
            return Some(chars.into_iter().collect());
        }
    }
    None
}
