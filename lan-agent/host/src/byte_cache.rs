//! A cache with a limit on its size in bytes. Any entry can vanish at any time, so users must be able to compute it
//! again.

use quick_cache::{OptionsBuilder, Weighter, sync::Cache};

/// Approximate size of a key and of the cache's own data for an entry. It also limits the number of small entries.
const ENTRY_LEN: usize = 1024;

pub type ByteCache<K, V> = Cache<K, V, ValueLen<V>>;

/// Returns the bytes that a value holds on the heap.
#[derive(Clone)]
pub struct ValueLen<V>(fn(&V) -> usize);

pub fn byte_cache<K: Eq + std::hash::Hash, V: Clone>(
    bytes_max: usize,
    len: fn(&V) -> usize,
) -> ByteCache<K, V> {
    // Each shard would only get its part of the limit, so that long values would not fit on a machine with many cores.
    let options = OptionsBuilder::new()
        .shards(1)
        .estimated_items_capacity(bytes_max / (16 * ENTRY_LEN))
        .weight_capacity(bytes_max as u64)
        .build()
        .expect("both capacities are set");
    Cache::with_options(options, ValueLen(len), Default::default(), Default::default())
}

impl<K, V> Weighter<K, V> for ValueLen<V> {
    fn weight(&self, _key: &K, value: &V) -> u64 {
        (ENTRY_LEN + self.0(value)) as u64
    }
}
