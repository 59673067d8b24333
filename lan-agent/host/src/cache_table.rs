//! A cache with lock-free reads and a limit on its size in bytes.
//!
//! The table is set-associative, like the cache of a processor: the hash of a key selects a set of a few slots,
//! whose entries are compared. A new entry replaces the entry with the same key, or else takes a free slot, or
//! else the slots of its set take turns. While the table is too large, a clock hand moves around it and clears
//! slots. So any entry can vanish at any time, and users must be able to compute it again.

use std::{
    hash::{BuildHasher, Hash},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use arc_swap::ArcSwapOption;
use foldhash::quality::FixedState;

/// Slots per set: the number of keys with equal hashes that fit into the table.
const WAYS: usize = 4;

/// A single entry may use 1/4 of the limit, so that it does not evict all others.
const ENTRY_FRACTION: usize = 4;

/// A value together with its key.
pub trait CacheEntry {
    /// Borrows from the entry, so that a read needs no owned key.
    type Key<'a>: Hash
    where
        Self: 'a;

    fn key(&self) -> Self::Key<'_>;

    fn has_key(&self, key: &Self::Key<'_>) -> bool;

    /// Returns the bytes that the entry counts towards the limit.
    fn size(&self) -> usize;

    /// Tells whether this entry stays when `other` is inserted with the same key.
    fn is_newer_than(&self, _other: &Self) -> bool {
        false
    }
}

/// The slots for the keys with one hash. The first insertion creates them, because dropping even an empty slot
/// has to check every thread for readers.
type SlotSet<E> = OnceLock<[ArcSwapOption<E>; WAYS]>;

pub struct CacheTable<E> {
    /// Allocated at the first use, because many tables are never used.
    sets: OnceLock<Box<[SlotSet<E>]>>,
    set_count: usize,
    bytes_max: usize,
    /// The sum of the sizes of all entries.
    bytes: AtomicUsize,
    /// Advances with each insertion and each eviction, and so selects the slots in turn.
    hand: AtomicUsize,
}

impl<E: CacheEntry> CacheTable<E> {
    /// Returns a table with about `entries_max` slots.
    pub fn new(entries_max: usize, bytes_max: usize) -> Self {
        Self {
            sets: OnceLock::new(),
            set_count: (entries_max / WAYS).max(1),
            bytes_max,
            bytes: AtomicUsize::new(0),
            hand: AtomicUsize::new(0),
        }
    }

    /// Returns what `read` takes from the entry with this key; `None` if there is no such entry.
    pub fn get<T>(&self, key: &E::Key<'_>, read: impl Fn(&E) -> Option<T>) -> Option<T> {
        self.set(key).get()?.iter().find_map(|slot| {
            slot.load().as_deref().filter(|entry| entry.has_key(key)).and_then(&read)
        })
    }

    /// Adds an entry, unless it is too large or the table has a newer one.
    pub fn insert(&self, entry: E) {
        if entry.size() > self.bytes_max / ENTRY_FRACTION {
            return;
        }
        let Some(slot) = self.slot_for(&entry) else { return };
        self.replace(slot, Some(Arc::new(entry)));
        let slot_count = self.set_count * WAYS;
        for _ in 0..slot_count {
            if self.bytes() <= self.bytes_max {
                break;
            }
            let index = self.hand.fetch_add(1, Relaxed) % slot_count;
            if let Some(set) = self.sets()[index / WAYS].get() {
                self.replace(&set[index % WAYS], None);
            }
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    fn sets(&self) -> &[SlotSet<E>] {
        self.sets.get_or_init(|| (0..self.set_count).map(|_| SlotSet::new()).collect())
    }

    fn set(&self, key: &E::Key<'_>) -> &SlotSet<E> {
        // A fixed hash function is safe here: collisions only cause entries to be computed again.
        &self.sets()[FixedState::default().hash_one(key) as usize % self.set_count]
    }

    /// Returns `None` if the table has a newer entry with the same key.
    fn slot_for(&self, entry: &E) -> Option<&ArcSwapOption<E>> {
        let key = entry.key();
        let set = self.set(&key).get_or_init(Default::default);
        let mut chosen = &set[self.hand.fetch_add(1, Relaxed) % WAYS];
        for slot in set {
            match slot.load().as_deref() {
                Some(present) if present.has_key(&key) => {
                    return (!present.is_newer_than(entry)).then_some(slot);
                }
                Some(_) => {}
                None => chosen = slot,
            }
        }
        Some(chosen)
    }

    fn replace(&self, slot: &ArcSwapOption<E>, entry: Option<Arc<E>>) {
        self.bytes.fetch_add(entry.as_deref().map_or(0, E::size), Relaxed);
        let replaced = slot.swap(entry);
        self.bytes.fetch_sub(replaced.as_deref().map_or(0, E::size), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Entry {
        key: u32,
        version: u32,
        size: usize,
    }

    impl CacheEntry for Entry {
        type Key<'a> = u32;

        fn key(&self) -> u32 {
            self.key
        }

        fn has_key(&self, key: &u32) -> bool {
            self.key == *key
        }

        fn size(&self) -> usize {
            self.size
        }

        fn is_newer_than(&self, other: &Self) -> bool {
            self.version > other.version
        }
    }

    fn version_of(table: &CacheTable<Entry>, key: u32) -> Option<u32> {
        table.get(&key, |entry| Some(entry.version))
    }

    #[test]
    fn a_key_has_only_its_newest_entry() {
        let table = CacheTable::new(64, 1000);
        for version in [1, 3, 2] {
            table.insert(Entry { key: 7, version, size: 10 });
        }
        assert_eq!((version_of(&table, 7), version_of(&table, 8)), (Some(3), None));
        assert_eq!(table.bytes(), 10);
    }

    #[test]
    fn the_entries_stay_within_the_limit_and_use_most_of_it() {
        let table = CacheTable::new(1024, 1000);
        (0..200).for_each(|key| table.insert(Entry { key, version: 1, size: 20 }));
        let cached = (0..200).filter_map(|key| version_of(&table, key)).count();
        assert_eq!(table.bytes(), cached * 20);
        assert!((40..=50).contains(&cached), "{cached} entries are cached");
    }

    #[test]
    fn only_sets_with_an_entry_have_slots() {
        let table = CacheTable::new(1024, 1000);
        table.insert(Entry { key: 7, version: 1, size: 10 });
        assert_eq!((0..200).filter_map(|key| version_of(&table, key)).count(), 1);
        assert_eq!(table.sets().iter().filter_map(SlotSet::get).count(), 1);
    }

    #[test]
    fn an_entry_above_a_quarter_of_the_limit_is_not_cached() {
        let table = CacheTable::new(64, 1000);
        table.insert(Entry { key: 1, version: 1, size: 250 });
        table.insert(Entry { key: 2, version: 1, size: 251 });
        assert_eq!((version_of(&table, 1), version_of(&table, 2)), (Some(1), None));
    }
}
