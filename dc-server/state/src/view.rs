//! The published state of this server, and its watchers.
//!
//! One task applies the log and publishes the state. Any number of readers load it without a lock.

use std::{collections::VecDeque, sync::Arc};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::{ReplicatedState, catalog::Catalog, watch::WatchRegistry};

/// Maximum number of earlier versions of the catalog, which are kept to calculate differences. Each
/// one takes only the memory of what has changed. At a hundred changes per second, they last for
/// seconds.
const VERSIONS_MAX: usize = 256;

/// The published state and its watchers; clones share it.
#[derive(Debug, Clone, Default)]
pub struct StateView {
    current: Arc<ArcSwap<CurrentState>>,
    watches: WatchRegistry,
    versions: Arc<Mutex<VecDeque<Catalog>>>,
}

/// The state that readers currently see.
#[derive(Debug, Default, derive_more::Deref)]
pub struct CurrentState {
    #[deref]
    state: ReplicatedState,
    lineage: u64,
}

impl CurrentState {
    /// Returns how often the state was replaced by one that does not continue it. Earlier indexes
    /// are invalid after that.
    pub fn lineage(&self) -> u64 {
        self.lineage
    }
}

impl From<ReplicatedState> for CurrentState {
    fn from(state: ReplicatedState) -> Self {
        Self { state, lineage: 0 }
    }
}

impl StateView {
    /// Returns the last published state.
    pub fn load(&self) -> Arc<CurrentState> {
        self.current.load_full()
    }

    /// Returns the watchers.
    pub fn watches(&self) -> &WatchRegistry {
        &self.watches
    }

    /// Returns an earlier version of the catalog, if it is still available.
    pub fn version(&self, version: u64) -> Option<Catalog> {
        let versions = self.versions.lock();
        let at = versions.binary_search_by_key(&version, Catalog::version).ok()?;
        versions.get(at).cloned()
    }

    fn save_version(&self, catalog: &Catalog) {
        let mut versions = self.versions.lock();
        if versions.back().is_some_and(|newest| newest.version() >= catalog.version()) {
            return;
        }
        if versions.len() == VERSIONS_MAX {
            versions.pop_front();
        }
        versions.push_back(catalog.clone());
    }

    /// Publishes the state after a batch of commands. The caller has to wake the watchers
    /// afterwards, with [`WatchRegistry::wake`].
    pub fn publish(&self, state: ReplicatedState) {
        let lineage = self.current.load().lineage;
        self.save_version(state.catalog());
        self.current.store(Arc::new(CurrentState { state, lineage }));
    }

    /// Publishes a state that does not continue the previous one, and wakes all watchers.
    pub fn replace(&self, state: ReplicatedState) {
        let lineage = self.current.load().lineage + 1;
        self.versions.lock().clear();
        self.save_version(state.catalog());
        self.current.store(Arc::new(CurrentState { state, lineage }));
        self.watches.wake_all();
    }
}
