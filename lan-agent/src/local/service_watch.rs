//! Wakes those who wait for changes of a single service. A node may have thousands of services, each
//! with a sidecar that follows its checks, and a change must not wake all of them.

use std::collections::{BTreeSet, HashMap};

use api::catalog::Text;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::LocalServices;

/// The watched services, with an empty ID for the checks of the node.
#[derive(Default)]
pub(super) struct ServiceWatchers(Mutex<HashMap<Text, watch::Sender<()>>>);

/// Waits for changes of a service and its checks. Dropping it removes the registration.
pub struct ServiceWatch {
    service: Text,
    changes: watch::Receiver<()>,
    local: LocalServices,
}

impl LocalServices {
    /// Watches a service on this node, or the checks of the node for an empty ID.
    pub fn watch(&self, service: &Text) -> ServiceWatch {
        let mut watchers = self.0.watchers.0.lock();
        let changes = watchers.entry(service.clone()).or_default().subscribe();
        ServiceWatch { service: service.clone(), changes, local: self.clone() }
    }
}

impl ServiceWatchers {
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(super) fn wake(&self, changed: &BTreeSet<Text>) {
        let watchers = self.0.lock();
        for watcher in changed.iter().filter_map(|service| watchers.get(service)) {
            watcher.send_replace(());
        }
    }
}

impl ServiceWatch {
    /// Ignores the changes so far. Call this before reading the state.
    pub fn mark_unchanged(&mut self) {
        self.changes.mark_unchanged();
    }

    /// Returns after the next change.
    pub async fn changed(&mut self) {
        // The sender exists as long as this registration.
        let _changed = self.changes.changed().await;
    }
}

impl Drop for ServiceWatch {
    fn drop(&mut self) {
        let mut watchers = self.local.0.watchers.0.lock();
        if watchers.get(&self.service).is_some_and(|watcher| watcher.receiver_count() == 1) {
            watchers.remove(&self.service);
        }
    }
}
