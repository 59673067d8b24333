//! Pools that are created when a client first asks for a name.
//!
//! Each one holds a query at the agent, and clients can send any name. So pools of names without
//! instances are few, and are removed as soon as another one is needed. The pool of an idle service stays while there is
//! room, because its metrics end with it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use host::metrics::count_overflow;
use parking_lot::Mutex;
use tokio::time::Instant;

/// All pools of a gateway.
pub(crate) const POOLS_MAX: usize = 1024;

/// Pools that wait for their first instance.
const EMPTY_POOLS_MAX: usize = 64;

/// Time after which an unused pool may be removed, if it has lost all its instances or the cache is full.
const UNUSED_TIME: Duration = Duration::from_secs(3600);

/// One pool, or several for one name.
pub(crate) trait CachedPool {
    fn was_ever_filled(&self) -> bool;
    fn is_empty(&self) -> bool;
}

pub(crate) struct PoolCache<K, V>(Mutex<BTreeMap<K, (Arc<V>, Instant)>>);

impl<K: Ord + Clone, V: CachedPool> PoolCache<K, V> {
    pub(crate) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Returns `None` if too many pools are in use.
    pub(crate) fn get(&self, key: &K, create: impl FnOnce() -> Arc<V>) -> Option<Arc<V>> {
        let mut pools = self.0.lock();
        let now = Instant::now();
        if let Some((value, used_at)) = pools.get_mut(key) {
            *used_at = now;
            return Some(value.clone());
        }
        let exists = V::was_ever_filled;
        pools.retain(|_, (value, used_at)| {
            let has_ended = value.is_empty() && now >= *used_at + UNUSED_TIME;
            Arc::strong_count(value) > 1 || (exists(value) && !has_ended)
        });
        let empty = pools.values().filter(|(value, _)| !exists(value)).count();
        if empty >= EMPTY_POOLS_MAX {
            count_overflow("gateway_pools");
            return None;
        }

        if pools.len() >= POOLS_MAX {
            count_overflow("gateway_pools");
            // An idle service keeps its place for a while, so that more services than places do not displace each other.
            let replaceable = pools.iter().filter(|(_, (value, used_at))| {
                Arc::strong_count(value) == 1 && (value.is_empty() || now >= *used_at + UNUSED_TIME)
            });
            let oldest =
                replaceable.min_by_key(|(_, (value, used_at))| (!value.is_empty(), *used_at));
            let displaced = oldest?.0.clone();
            pools.remove(&displaced);
        }

        let value = create();
        pools.insert(key.clone(), (value.clone(), now));
        Some(value)
    }
}
