//! Limits how many entries of the cache are refreshed.
//!
//! Each refresh occupies a call on the link to a server and a blocking query there, which requests need,
//! too. An entry whose refresh has stopped keeps its answer for an outage, and the next request for it
//! starts the refresh again. A refresh for which a request waits never stops.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use host::metrics::count_overflow;
use parking_lot::Mutex;
use primitives::duration;
use tokio_util::sync::CancellationToken;

use super::{CachedRead, EVICTED_PART, entry::CacheEntry};

/// Enough for 10,000 services. A link carries at least 16,384 calls, and the rest is left for requests.
pub(super) const REFRESHES_MAX: usize = 10_240;

/// The number of refreshes that are stopped at once, so that not every start has to sort all of them.
const STOPPED_AT_ONCE: usize = REFRESHES_MAX / EVICTED_PART;

/// How long a lookup without a result is refreshed after its last use. Most of these names never exist,
/// and together the agents would use up the blocking queries of the servers.
pub(super) const EMPTY_UNUSED_MAX: Duration = Duration::from_hours(1);

#[derive(Default)]
pub(super) struct Refreshes(Mutex<RefreshList>);

#[derive(Default)]
struct RefreshList {
    /// May also contain refreshes whose entries have been evicted.
    running: Vec<Refresh>,
    /// How many refreshes the last attempt to make room has left, which is more than usual if requests
    /// wait for most of them. Delays the next attempt.
    remaining: usize,
}

struct Refresh {
    entry: Weak<CacheEntry>,
    stop: CancellationToken,
}

impl Refreshes {
    /// Adds a refresh, if necessary in place of others. It has to stop when the token is cancelled.
    pub(super) fn add(&self, entry: &Arc<CacheEntry>) -> CancellationToken {
        let mut list = self.0.lock();
        if list.running.len() >= REFRESHES_MAX.max(list.remaining + STOPPED_AT_ONCE) {
            list.make_room();
        }
        let stop = entry.evicted.child_token();
        list.running.push(Refresh { entry: Arc::downgrade(entry), stop: stop.clone() });
        stop
    }

    /// Stops the refreshes of lookups without a result that were not used for [`EMPTY_UNUSED_MAX`].
    pub(super) fn expire(&self, now_ms: u64) {
        let used_since_ms = now_ms.saturating_sub(duration::millis(EMPTY_UNUSED_MAX));
        let mut list = self.0.lock();
        for refresh in &list.running {
            refresh.stop_if(|entry| {
                let is_lookup = matches!(entry.key.lookup, CachedRead::Catalog(_));
                is_lookup && entry.is_empty() && entry.last_used_ms() < used_since_ms
            });
        }
        list.remove_stopped();
        list.remaining = 0;
    }
}

impl RefreshList {
    fn make_room(&mut self) {
        self.remove_stopped();
        let excess = self.running.len().saturating_sub(REFRESHES_MAX - STOPPED_AT_ONCE);
        if excess == 0 {
            return;
        }
        count_overflow("cache_refreshes");
        self.running.sort_by_cached_key(|it| it.entry.upgrade().map(|entry| entry.usefulness()));
        for refresh in &self.running[..excess] {
            refresh.stop_if(|_| true);
        }
        self.remove_stopped();
        self.remaining = self.running.len();
    }

    fn remove_stopped(&mut self) {
        self.running.retain(|refresh| !refresh.stop.is_cancelled());
    }
}

impl Refresh {
    /// Has no effect while a request waits for the entry.
    fn stop_if(&self, condition: impl FnOnce(&CacheEntry) -> bool) {
        if self.entry.upgrade().is_none_or(|entry| !entry.is_awaited() && condition(&entry)) {
            self.stop.cancel();
        }
    }
}
