//! Caches answers about the catalog and the service mesh, to answer repeated lookups and lookups while
//! the servers are unavailable.
//!
//! ```text
//! look_up ──▶ Cache ──▶ CacheEntry ◀── refresh    a blocking query for each refreshed entry
//!               ▲            ◀── answers          every answer received from the servers
//!               └── file                          loaded at start, written in the background
//! ```
//!
//! An entry requested with `?cached` is refreshed until it has not been used for three days, or
//! until other entries need its place (`refreshes`). Other answers are only stored.
//!
//! The table is a persistent map behind an atomic pointer, so that reads take no lock. Its size is
//! limited; the least recently used entries are evicted first. [`rules`] and [`prune`] contain the
//! decisions as pure functions.

pub mod entry;
pub mod prune;
pub mod rows;
pub mod rules;

mod file;
mod refreshes;
mod restored;

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicIsize, Ordering::Relaxed},
    },
    time::Duration,
};

use api::{
    acl::Secret,
    catalog::{CatalogLookup, Text},
    rpc::{Answer, Operation, RecordRead, mesh::MeshRead},
};
use arc_swap::ArcSwap;
use imbl::OrdMap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use topology::Datacenter;

use self::{
    entry::CacheEntry,
    file::CacheFile,
    prune::KnownFailures,
    refreshes::Refreshes,
    restored::RestoredAnswers,
    rules::{EntryFreshness, RefreshState},
};
use crate::{
    metrics::{CacheMetrics, CacheStats},
    servers::server_status::DETECTION_TIME_MAX,
};

/// Maximum size of all entries: 10,000 services with a dozen instances each.
pub const BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum number of entries: three times as many as a busy agent needs.
pub const ENTRIES_MAX: usize = 32_768;

/// The part of the limit that is freed at once, so that not every insertion evicts.
const EVICTED_PART: usize = 8;

/// Unused entries expire after this time, as in Consul.
pub const UNUSED_MAX: Duration = Duration::from_hours(72);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CacheKey {
    /// `None` for the local datacenter.
    #[serde(rename = "dc", default, skip_serializing_if = "Option::is_none")]
    pub dc: Option<Datacenter>,
    #[serde(rename = "token", default, skip_serializing_if = "Secret::is_empty")]
    pub token: Secret,
    #[serde(rename = "lookup")]
    pub lookup: CachedRead,
}

/// The requests whose answers are cached.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[derive(derive_more::From)]
#[serde(untagged)]
#[expect(clippy::large_enum_variant, reason = "most reads are lookups")]
pub enum CachedRead {
    #[from]
    Catalog(CatalogLookup),
    #[from]
    Mesh(MeshRead),
    /// A configuration entry, or all of a kind.
    Config { kind: Text, name: Option<Text> },
}

impl CachedRead {
    pub fn operation(&self) -> Operation {
        match self {
            Self::Catalog(lookup) => Operation::Lookup(lookup.clone()),
            Self::Mesh(read) => Operation::Read(RecordRead::MeshRead(read.clone())),
            Self::Config { kind, name } => Operation::Read(RecordRead::ConfigRead {
                kind: Some(kind.clone()),
                name: name.clone(),
                replicate: false,
                known: None,
            }),
        }
    }
}

/// The cache. Clones share the same entries.
#[derive(Clone)]
pub struct Cache(Arc<CacheInner>);

type CacheTable = OrdMap<CacheKey, Arc<CacheEntry>>;

struct CacheInner {
    table: ArcSwap<CacheTable>,
    /// Answers from the cache file that belong to tokens.
    restored: RestoredAnswers,
    refreshes: Refreshes,
    write_lock: Mutex<()>,
    bytes: AtomicIsize,
    bytes_max: usize,
    /// `None` if the cache is not preserved.
    file: Option<CacheFile>,
    known_failures: ArcSwap<KnownFailures>,
    metrics: CacheMetrics,
}

impl Cache {
    /// Creates a cache of the usual size with the answers in a file.
    pub fn open(file: Option<PathBuf>, now_ms: u64) -> Self {
        let cache = Self::new(BYTES_MAX, file);
        cache.load(now_ms);
        cache
    }

    fn new(bytes_max: usize, file: Option<PathBuf>) -> Self {
        Self(Arc::new(CacheInner {
            table: ArcSwap::default(),
            restored: RestoredAnswers::default(),
            refreshes: Refreshes::default(),
            write_lock: Mutex::default(),
            bytes: AtomicIsize::new(0),
            bytes_max,
            file: file.map(|path| CacheFile { path, failed: Mutex::default() }),
            known_failures: ArcSwap::default(),
            metrics: CacheMetrics::resolve(),
        }))
    }

    pub fn get(&self, key: &CacheKey) -> Option<Arc<CacheEntry>> {
        self.0.table.load().get(key).cloned()
    }

    pub fn get_or_insert(&self, key: &CacheKey, now_ms: u64) -> Arc<CacheEntry> {
        if let Some(entry) = self.get(key) {
            return entry;
        }
        let _writing = self.0.write_lock.lock();
        if let Some(entry) = self.get(key) {
            return entry;
        }
        let entry = Arc::new(CacheEntry::new(key.clone(), now_ms));
        if let Some(saved) = self.0.restored.take(key) {
            entry.restore(&saved, now_ms);
        }
        self.0.table.store(Arc::new(self.0.table.load().update(key.clone(), entry.clone())));
        self.count_bytes(entry.size() as isize);
        self.evict_excess(&entry);
        entry
    }

    /// Reserves the refresh of an entry for the caller; `None` if another task refreshes it already.
    /// When the token is cancelled, the caller has to stop and call [`CacheEntry::end_refresh`].
    pub(crate) fn start_refresh(&self, entry: &Arc<CacheEntry>) -> Option<CancellationToken> {
        entry.start_refresh().then(|| self.0.refreshes.add(entry))
    }

    /// Removes the answer to a request that is no longer permitted.
    pub(crate) fn forget(&self, key: &CacheKey) {
        let _writing = self.0.write_lock.lock();
        let mut left = CacheTable::clone(&self.0.table.load());
        if let Some(entry) = left.get(key).cloned() {
            self.evict(&mut left, &entry);
            self.0.table.store(Arc::new(left));
            entry.clear();
        }
    }

    /// Removes all answers, because they are from another installation.
    pub(crate) fn forget_all(&self) {
        self.0.restored.expire(u64::MAX);
        self.0.table.load().keys().for_each(|key| self.forget(key));
    }

    /// Removes the answer of an entry, because the servers know that none of its instances is left.
    pub(crate) fn discard(&self, entry: &Arc<CacheEntry>) {
        self.change(entry, || entry.clear());
    }

    /// Stores an answer in an entry.
    pub(crate) fn update(&self, entry: &Arc<CacheEntry>, answer: &Answer, now_ms: u64) {
        self.change(entry, || entry.update_unless_older(answer, now_ms));
    }

    /// Stores an answer received by the refresh of an entry.
    pub(crate) fn replace(&self, entry: &Arc<CacheEntry>, answer: &Answer, now_ms: u64) {
        self.change(entry, || entry.replace(answer, now_ms));
    }

    pub fn known_failures(&self) -> Arc<KnownFailures> {
        self.0.known_failures.load_full()
    }

    /// Replaces the known failures. An unchanged pointer keeps pruned answers valid.
    pub(crate) fn set_known_failures(&self, known_failures: KnownFailures) {
        if **self.0.known_failures.load() != known_failures {
            self.0.known_failures.store(Arc::new(known_failures));
        }
    }

    pub fn metrics(&self) -> &CacheMetrics {
        &self.0.metrics
    }

    pub fn stats(&self, now_ms: u64) -> CacheStats {
        let mut stats = CacheStats { bytes: self.bytes(), ..CacheStats::default() };
        for entry in self.0.table.load().values().filter(|entry| entry.answer().is_some()) {
            stats.entries += 1;
            stats.fresh += usize::from(entry.refresh_state() == RefreshState::Active);
            stats.age_max = stats.age_max.max(freshness(entry, now_ms, None).age);
        }
        stats
    }

    fn bytes(&self) -> usize {
        usize::try_from(self.0.bytes.load(Relaxed)).unwrap_or(0)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.table.load().len()
    }

    /// Changes an entry and counts its new size, unless it was removed from the table.
    fn change(&self, entry: &Arc<CacheEntry>, change: impl FnOnce()) {
        let _writing = self.0.write_lock.lock();
        if !entry.evicted.is_cancelled() {
            let before = entry.size();
            change();
            self.count_bytes(entry.size() as isize - before as isize);
            self.evict_excess(entry);
        }
    }

    /// Evicts the least recently used entries while the cache exceeds its limits. The caller holds
    /// the write lock.
    fn evict_excess(&self, keep: &Arc<CacheEntry>) {
        if self.bytes() <= self.0.bytes_max && self.len() <= ENTRIES_MAX {
            return;
        }
        let enough = |max: usize| max - max / EVICTED_PART;
        let table = self.0.table.load_full();
        let mut by_age: Vec<_> = table.values().filter(|it| !Arc::ptr_eq(it, keep)).collect();
        by_age.sort_by_cached_key(|entry| entry.usefulness());
        let mut left = CacheTable::clone(&table);
        for entry in by_age {
            if self.bytes() <= enough(self.0.bytes_max) && left.len() <= enough(ENTRIES_MAX) {
                break;
            }
            self.evict(&mut left, entry);
        }
        self.0.table.store(Arc::new(left));
    }

    /// Removes entries that have not been used for [`UNUSED_MAX`], and stops useless refreshes.
    pub(crate) fn expire(&self, now_ms: u64) {
        let unused_max = UNUSED_MAX.as_millis() as u64;
        let _writing = self.0.write_lock.lock();
        let table = self.0.table.load_full();
        let mut left = CacheTable::clone(&table);
        let is_unused =
            |it: &&Arc<CacheEntry>| now_ms.saturating_sub(it.last_used_ms()) > unused_max;
        table.values().filter(is_unused).for_each(|entry| self.evict(&mut left, entry));
        self.0.table.store(Arc::new(left));
        self.0.restored.expire(now_ms.saturating_sub(unused_max));
        self.0.refreshes.expire(now_ms);
    }

    fn evict(&self, table: &mut CacheTable, entry: &Arc<CacheEntry>) {
        table.remove(&entry.key);
        entry.evicted.cancel();
        self.count_bytes(-(entry.size() as isize));
        self.0.metrics.evicted.increment(1);
    }

    fn count_bytes(&self, bytes: isize) {
        self.0.bytes.fetch_add(bytes, Relaxed);
    }
}

/// Returns the refresh state and age of an entry. `leaderless_since_ms` is when the servers lost
/// their leader or became unreachable, if they did.
pub(crate) fn freshness(
    entry: &CacheEntry,
    now_ms: u64,
    leaderless_since_ms: Option<u64>,
) -> EntryFreshness {
    let last_confirmed_ms = entry.last_confirmed_ms();
    let (refresh, confirmed_ms) = match (entry.refresh_state(), leaderless_since_ms) {
        (RefreshState::Active, None) => (RefreshState::Active, now_ms),
        // The query still waits, but at a server that receives no changes.
        (RefreshState::Active, Some(since_ms)) => {
            let last_certain_ms = since_ms.saturating_sub(DETECTION_TIME_MAX.as_millis() as u64);
            (RefreshState::Interrupted, last_confirmed_ms.clamp(last_certain_ms, since_ms))
        }
        (refresh, since_ms) => (refresh, last_confirmed_ms.min(since_ms.unwrap_or(u64::MAX))),
    };

    EntryFreshness { refresh, age: Duration::from_millis(now_ms.saturating_sub(confirmed_ms)) }
}

#[cfg(test)]
mod tests;
