//! The changes below some prefixes since an index, to update a copy of these keys.
//!
//! Every entry and every tombstone has the index of its change, so no older version of the table is
//! needed. Everything is sent only if tombstones were removed since then, because these deletions
//! are not known any more. Pages end between indexes, the oldest changes first.

use serde::{Deserialize, Serialize};

use super::{KeyRow, KvKey, KvTable, TombstoneRow};
use crate::ChangeSet;

/// How up to date a copy is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvProgress {
    /// It has all changes up to this index; 0 for an empty copy.
    #[serde(rename = "i")]
    pub index: u64,
    /// The index up to which the source had removed tombstones, as of the last page.
    #[serde(rename = "r")]
    pub reaped: u64,
}

/// A page of changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvDiff {
    /// The index of the copy that it applies to; 0 for an empty copy.
    #[serde(rename = "s")]
    since: u64,
    /// The progress of the copy after this page.
    #[serde(rename = "u")]
    upto: KvProgress,
    /// The index that the last page leads to, if there are several. Before that, the copy may
    /// contain keys that were deleted meanwhile, and equals no past state of the source.
    #[serde(rename = "m", default, skip_serializing_if = "Option::is_none")]
    target: Option<u64>,
    #[serde(rename = "t", default, skip_serializing_if = "Vec::is_empty")]
    tombstones: Vec<TombstoneRow>,
    #[serde(rename = "e", default, skip_serializing_if = "Vec::is_empty")]
    entries: Vec<KeyRow>,
}

enum KvDiffRow {
    Entry(KeyRow),
    Tombstone(TombstoneRow),
}

impl KvDiff {
    /// Returns the index of the copy that it applies to; 0 for an empty copy.
    pub fn since(&self) -> u64 {
        self.since
    }

    /// Returns the progress of the copy after this page.
    pub fn upto(&self) -> KvProgress {
        self.upto
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.tombstones.is_empty()
    }

    /// Returns the index that the last page leads to, if this is not the only page.
    pub fn target(&self) -> Option<u64> {
        self.target
    }
}

impl KvTable {
    /// Returns whether anything below the prefixes has changed after an index.
    pub fn changed_since(&self, prefixes: &[String], index: u64) -> bool {
        let last_change = |prefix: &String| self.last_change(prefix, |_| true);
        self.index > index && prefixes.iter().filter_map(last_change).any(|last| last > index)
    }

    /// Returns the changes below the prefixes for a copy: about `len_aim` bytes, and at least one
    /// change. No prefix may be below another one.
    pub fn diff(&self, prefixes: &[String], from: KvProgress, len_aim: usize) -> KvDiff {
        let is_incomplete = from.index < self.reaped && from.reaped != self.reaped;
        let since = if is_incomplete || from.index > self.index { 0 } else { from.index };
        let mut page = KvDiff { since, ..KvDiff::default() };
        let mut len = 0;
        let mut upto = since;
        for (index, row) in self.changes_after(since, prefixes) {
            if len >= len_aim && index > upto {
                page.target = Some(self.index);
                break;
            }
            upto = index;
            match row {
                KvDiffRow::Entry(row) => {
                    len += row.size();
                    page.entries.push(row);
                }
                KvDiffRow::Tombstone(row) => {
                    len += row.size();
                    page.tombstones.push(row);
                }
            }
        }
        let index = if page.target.is_some() { upto } else { self.index };
        page.upto = KvProgress { index, reaped: self.reaped };
        page
    }

    /// Returns the changes below the prefixes after an index, in the order of their indexes.
    fn changes_after<'a>(
        &'a self,
        since: u64,
        prefixes: &'a [String],
    ) -> impl Iterator<Item = (u64, KvDiffRow)> + 'a {
        let is_below =
            move |(_, key): &(u64, &KvKey)| prefixes.iter().any(|prefix| key.starts_with(prefix));
        let mut changed = self.changed.after(since).filter(is_below).peekable();
        let mut deleted = self.deleted.after(since).filter(is_below).peekable();
        std::iter::from_fn(move || {
            let next_deletion = deleted.peek().map(|(index, _)| *index);
            let is_next = |(index, _): &(u64, &KvKey)| next_deletion.is_none_or(|it| *index <= it);
            if let Some((index, key)) = changed.next_if(is_next) {
                return Some((index, KvDiffRow::Entry(KeyRow::of(key, self.entries.get(key)?))));
            }
            let (index, key) = deleted.next()?;
            Some((index, KvDiffRow::Tombstone(TombstoneRow::of(key, index))))
        })
    }

    /// Applies a page to a copy. A page for an empty copy replaces it. Adds the changed keys to
    /// `touched`.
    pub fn patch(&mut self, page: KvDiff, touched: &mut ChangeSet) {
        if page.since == 0 {
            touched.keys.extend(self.entries.keys().cloned());
            *self = Self::default();
        }
        for row in page.tombstones {
            touched.keys.push(row.key().clone());
            self.remove(row.key());
            self.restore_tombstone(row);
        }
        for row in page.entries {
            touched.keys.push(row.key().clone());
            self.restore(row);
        }
        self.index = page.upto.index;
        self.reap(page.upto.reaped);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum KvTestChange {
        Set(KvKey),
        Lock(KvKey),
        Unlock(KvKey),
        Delete(KvKey),
        DeleteTree(KvKey),
        Reap,
        Pull { len_aim: usize },
    }

    fn changes() -> impl Strategy<Value = KvTestChange> {
        let key = prop::sample::select(&["a/1", "a/2", "a/3", "b/1", "b/2", "c", "a"][..]);
        let key = key.prop_map(KvKey::from);
        prop_oneof![
            4 => key.clone().prop_map(KvTestChange::Set),
            2 => key.clone().prop_map(KvTestChange::Lock),
            1 => key.clone().prop_map(KvTestChange::Unlock),
            2 => key.clone().prop_map(KvTestChange::Delete),
            1 => key.prop_map(KvTestChange::DeleteTree),
            1 => Just(KvTestChange::Reap),
            2 => prop_oneof![Just(1), Just(usize::MAX)].prop_map(|len_aim| KvTestChange::Pull { len_aim }),
        ]
    }

    /// Returns the expected copy of the prefixes.
    fn keys_below(table: &KvTable, prefixes: &[String]) -> KvTable {
        let is_below = |key: &KvKey| prefixes.iter().any(|prefix| key.starts_with(prefix));
        let mut copy = KvTable::default();
        let rows = table.rows_after(None).filter(|(key, _)| is_below(key));
        rows.for_each(|(_, row)| copy.restore(row));
        let tombstones = table.tombstones_after(None).filter(|(key, _)| is_below(key));
        tombstones.for_each(|(_, row)| copy.restore_tombstone(row));
        copy.restore_indexes(table.index, table.reaped);
        copy
    }

    proptest! {
        #[test]
        fn an_updated_copy_equals_the_keys_below_the_prefixes(
            changes in prop::collection::vec(changes(), 1..80),
        ) {
            let prefixes = ["a/".to_owned(), "b/".to_owned()];
            let mut table = KvTable::default();
            let mut copy = KvTable::default();
            let mut progress = KvProgress::default();
            let mut forgotten = 0;
            for (index, change) in (1..).zip(changes) {
                let mut touched = ChangeSet::default();
                match change {
                    KvTestChange::Set(key) => {
                        table.set(index, key, index.to_string().into(), 0, None, &mut touched);
                    }
                    KvTestChange::Lock(key) => {
                        let content = (index.to_string().into(), 0);
                        table.acquire(index, key, content, &"s".into(), &mut touched);
                    }
                    KvTestChange::Unlock(key) => table.unlock(index, &key, &mut touched),
                    KvTestChange::Delete(key) => drop(table.delete(index, &key, None, &mut touched)),
                    KvTestChange::DeleteTree(key) => {
                        table.delete_tree(index, &key, &mut touched);
                    }
                    KvTestChange::Reap => {
                        forgotten = table.index();
                        table.reap(forgotten);
                    }
                    KvTestChange::Pull { len_aim } => {
                        let changed = table.changed_since(&prefixes, progress.index);
                        let page = table.diff(&prefixes, progress, len_aim);
                        let bytes = primitives::msgpack::encode(&page).unwrap();
                        let page: KvDiff = primitives::msgpack::decode(&bytes).unwrap();
                        prop_assert!(page.since() == 0 || page.since() == progress.index);
                        let upto = page.upto();
                        let more = page.target().is_some();
                        let before = copy.clone();
                        copy.patch(page, &mut touched);
                        prop_assert!(changed || progress.index < forgotten || copy == before
                            || before.entries == copy.entries);
                        progress = upto;
                        if !more {
                            prop_assert_eq!(&copy, &keys_below(&table, &prefixes));
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn pages_end_between_indexes() {
        let mut table = KvTable::default();
        let mut touched = ChangeSet::default();
        for key in ["a/1", "a/2"] {
            table.set(1, key.into(), "x".into(), 0, None, &mut touched);
        }
        table.set(2, "a/3".into(), "x".into(), 0, None, &mut touched);
        let page = table.diff(&["a/".to_owned()], KvProgress::default(), 1);
        assert_eq!(page.target(), Some(2));
        assert_eq!((page.entries.len(), page.upto().index), (2, 1));
        let page = table.diff(&["a/".to_owned()], page.upto(), 1);
        assert_eq!((page.entries.len(), page.upto().index, page.target()), (1, 2, None));
    }
}
