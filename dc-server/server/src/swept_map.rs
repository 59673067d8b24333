//! A cache whose entries end with their subject, such as a service or a token.
//!
//! Nobody tells the cache that a subject has ended. Instead, an insertion sweeps it whenever it has doubled in size: the
//! caller says which entries are still alive, and the others are removed. So the size follows the number of live
//! subjects, and a sweep costs each insertion a constant time on average.
//!
//! The keys are spread over shards, so that a sweep is short and delays few readers. Live entries are only evicted if
//! they exceed the limit by themselves, which counts as an overflow. Users must be able to compute every entry again.

use std::{
    collections::HashMap,
    hash::{BuildHasher, Hash},
};

use foldhash::quality::FixedState;
use host::metrics::count_overflow;
use parking_lot::RwLock;

const SHARDS: usize = 32;

/// The size in bytes up to which a cache is not swept. Requests for a few thousand names that do not exist are cached too.
pub(crate) const UNSWEPT_BYTES: usize = 4 * 1024 * 1024;

#[derive(derive_more::Debug)]
#[debug("SweptMap({name})")]
pub(crate) struct SweptMap<K, V> {
    /// The label of its overflows.
    name: &'static str,
    shards: Box<[RwLock<Shard<K, V>>]>,
    shard_bytes_max: usize,
}

struct Shard<K, V> {
    /// The values with their sizes.
    entries: HashMap<K, (V, usize)>,
    /// The sum of the sizes.
    bytes: usize,
    /// The same sum after the last sweep.
    swept_bytes: usize,
}

impl<K: Hash + Eq, V> SweptMap<K, V> {
    pub(crate) fn new(name: &'static str, bytes_max: usize) -> Self {
        let shard = |_| RwLock::new(Shard { entries: HashMap::new(), bytes: 0, swept_bytes: 0 });
        Self { name, shards: (0..SHARDS).map(shard).collect(), shard_bytes_max: bytes_max / SHARDS }
    }

    /// Returns what `read` takes from the value of a key. `read` runs under a lock, so it must be short.
    pub(crate) fn get<T>(&self, key: &K, read: impl FnOnce(&V) -> Option<T>) -> Option<T> {
        self.shard(key).read().entries.get(key).and_then(|(value, _)| read(value))
    }

    /// Adds or replaces an entry of about `size` bytes. If a sweep is due, `is_alive` selects the other entries that stay.
    pub(crate) fn insert(&self, key: K, value: V, size: usize, is_alive: impl Fn(&K, &V) -> bool) {
        // The rest of the limit is room for new entries, so that a full shard is not swept at every insertion.
        let live_bytes_max = self.shard_bytes_max / 4 * 3;
        let mut shard = self.shard(&key).write();
        if let Some((_, replaced)) = shard.entries.remove(&key) {
            shard.bytes -= replaced;
        }
        if size > self.shard_bytes_max - live_bytes_max {
            count_overflow(self.name);
            return;
        }

        let sweep_at =
            (2 * shard.swept_bytes).max(UNSWEPT_BYTES / SHARDS).min(self.shard_bytes_max);
        if shard.bytes + size > sweep_at && shard.sweep(live_bytes_max, is_alive) > 0 {
            count_overflow(self.name);
        }
        shard.entries.insert(key, (value, size));
        shard.bytes += size;
    }

    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.shards.iter().map(|shard| shard.read().bytes).sum()
    }

    fn shard(&self, key: &K) -> &RwLock<Shard<K, V>> {
        &self.shards[FixedState::default().hash_one(key) as usize % SHARDS]
    }
}

impl<K: Hash + Eq, V> Shard<K, V> {
    /// Removes the dead entries, and the live ones beyond `bytes_max`. Returns how many live entries it has removed.
    fn sweep(&mut self, bytes_max: usize, is_alive: impl Fn(&K, &V) -> bool) -> usize {
        let mut bytes = 0;
        let mut evicted = 0;
        self.entries.retain(|key, (value, size)| {
            if !is_alive(key, value) {
                return false;
            }
            if bytes + *size > bytes_max {
                evicted += 1;
                return false;
            }
            bytes += *size;
            true
        });
        self.entries.shrink_to(2 * self.entries.len());
        self.bytes = bytes;
        self.swept_bytes = bytes;
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 4 * UNSWEPT_BYTES;
    const SIZE: usize = 4096;
    const CAPACITY: usize = BYTES_MAX / SIZE;

    /// Each value says whether its entry is alive.
    fn insert(map: &SweptMap<usize, bool>, key: usize, is_alive: bool) {
        map.insert(key, is_alive, SIZE, |_, is_alive| *is_alive);
    }

    fn contains(map: &SweptMap<usize, bool>, key: usize) -> bool {
        map.get(&key, |_| Some(())).is_some()
    }

    #[test]
    fn dead_entries_neither_fill_the_cache_nor_displace_live_ones() {
        let map = SweptMap::new("test", BYTES_MAX);
        let last = 2 * CAPACITY;
        (0..=last).for_each(|key| insert(&map, key, key == 0 || key == last));
        assert!(contains(&map, 0) && contains(&map, last));
        assert!(map.bytes() <= UNSWEPT_BYTES, "{}", map.bytes());
    }

    #[test]
    fn live_entries_stay_within_the_limit_and_admit_new_ones() {
        let map = SweptMap::new("test", BYTES_MAX);
        for key in 0..2 * CAPACITY {
            insert(&map, key, true);
            assert!(contains(&map, key));
        }
        assert!((BYTES_MAX / 2..=BYTES_MAX).contains(&map.bytes()), "{}", map.bytes());
    }

    #[test]
    fn an_oversized_entry_removes_the_one_that_it_would_replace() {
        let map = SweptMap::new("test", BYTES_MAX);
        insert(&map, 1, true);
        map.insert(1, true, BYTES_MAX / SHARDS, |_, _| true);
        assert_eq!((contains(&map, 1), map.bytes()), (false, 0));
    }
}
