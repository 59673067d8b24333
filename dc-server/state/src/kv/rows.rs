//! Keys and tombstones as rows, for snapshots and for mirrors in other datacenters.

use std::sync::Arc;

use api::catalog::Text;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{KeyLock, KvEntry, KvKey, KvTable, LockHolder};
use crate::range_after;

/// A key with its value and indexes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRow {
    #[serde(rename = "k")]
    key: KvKey,
    #[serde(rename = "v")]
    value: Bytes,
    #[serde(rename = "f", default)]
    flags: u64,
    #[serde(rename = "c")]
    create_index: u64,
    #[serde(rename = "m")]
    modify_index: u64,
    #[serde(rename = "l", default, skip_serializing_if = "Option::is_none")]
    lock: Option<Arc<KeyLock>>,
}

/// A key that was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TombstoneRow {
    #[serde(rename = "k")]
    key: KvKey,
    #[serde(rename = "i")]
    index: u64,
}

impl KeyRow {
    /// Returns the key and its entry.
    pub fn into_parts(self) -> (KvKey, KvEntry) {
        let Self { key, value, flags, create_index, modify_index, lock } = self;
        (key, KvEntry { value, flags, create_index, modify_index, lock })
    }

    pub fn of(key: &KvKey, entry: &KvEntry) -> Self {
        let KvEntry { value, flags, create_index, modify_index, lock } = entry.clone();
        Self { key: key.clone(), value, flags, create_index, modify_index, lock }
    }

    pub fn key(&self) -> &KvKey {
        &self.key
    }

    /// Returns the approximate size in bytes.
    pub fn size(&self) -> usize {
        64 + self.key.len() + self.value.len()
    }
}

impl TombstoneRow {
    pub fn of(key: &KvKey, index: u64) -> Self {
        Self { key: key.clone(), index }
    }

    pub fn key(&self) -> &KvKey {
        &self.key
    }

    /// Returns the index of the deletion.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the approximate size in bytes.
    pub fn size(&self) -> usize {
        32 + self.key.len()
    }
}

impl KvTable {
    /// Returns the entries after a key, or all entries, each with its key.
    pub fn rows_after(&self, key: Option<&KvKey>) -> impl Iterator<Item = (KvKey, KeyRow)> {
        let entries = self.entries.range::<_, str>(range_after(key));
        entries.map(|(key, entry)| (key.clone(), KeyRow::of(key, entry)))
    }

    /// Returns the tombstones after a key, or all tombstones, each with its key.
    pub fn tombstones_after(
        &self,
        key: Option<&KvKey>,
    ) -> impl Iterator<Item = (KvKey, TombstoneRow)> {
        let tombstones = self.tombstones.range::<_, str>(range_after(key));
        tombstones.map(|(key, index)| (key.clone(), TombstoneRow::of(key, *index)))
    }

    pub fn restore(&mut self, row: KeyRow) {
        let (key, entry) = row.into_parts();
        self.insert(key, entry);
    }

    pub fn restore_tombstone(&mut self, row: TombstoneRow) {
        self.insert_tombstone(row.key, row.index);
    }

    /// Sets the index of the table, and the index up to which tombstones were removed.
    pub fn restore_indexes(&mut self, index: u64, reaped: u64) {
        self.index = index;
        self.reaped = reaped;
    }

    pub fn fence_offset(&self) -> u64 {
        self.fence_offset
    }

    pub fn restore_fence_offset(&mut self, offset: u64) {
        self.fence_offset = offset;
    }

    /// Returns the locked keys with the sessions that have locked them.
    pub fn locked(&self) -> impl Iterator<Item = (&Text, &KvKey)> {
        self.locked.iter().map(|(session, key)| (session, key))
    }

    /// Returns the same keys, created at `index` in place of those in `previous`: they replace the state.
    pub fn restored(&self, index: u64, previous: &Self, fence_offset: u64) -> Self {
        let restore = |(key, entry): (&KvKey, &Arc<KvEntry>)| {
            let lock = entry.lock.as_ref().map(|lock| {
                let is_held = |holder| previous.get(key).and_then(|it| it.holder()) == Some(holder);
                match &lock.holder {
                    // Somebody else may have had a higher number since the snapshot.
                    Some(holder) if !is_held(holder) => {
                        let fence = index.saturating_add(fence_offset);
                        let holder = Some(LockHolder { fence, ..holder.clone() });
                        Arc::new(KeyLock { holder, ..KeyLock::clone(lock) })
                    }
                    _ => lock.clone(),
                }
            });
            let value = entry.value.clone();
            let flags = entry.flags;
            let entry = KvEntry { value, flags, create_index: index, modify_index: index, lock };
            (key.clone(), entry)
        };
        // The index of the table stands for all earlier deletions.
        let mut restored = Self { index, reaped: index, fence_offset, ..Self::default() };
        for (key, entry) in self.entries.iter().map(restore) {
            restored.insert(key, entry);
        }
        restored
    }
}
