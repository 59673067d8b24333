//! The watchers of keys, prefixes and parts of the catalog. A write wakes only those that it
//! affects.
//!
//! Watchers of the same topic share a notifier. A watcher registers, then reads the state, then
//! waits. The writer publishes the state, then notifies. So no change is missed. The registry has a
//! lock that is only held for lookups, and never across an await. Ten thousand watchers only cost
//! memory: a write looks up what it has changed, and the watched prefixes of its keys.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use api::catalog::{Text, fold};
use futures::future::{BoxFuture, FutureExt, select_all};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{
    ChangeSet,
    catalog::{self, CatalogPart},
    kv::KvKey,
    record_table::{Link, RecordKey},
};

/// What a watcher waits for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum WatchTopic {
    Key(KvKey),
    /// All keys below a prefix.
    Prefix(KvKey),
    Catalog(CatalogPart),
    ConfigEntry(RecordKey),
    /// The configuration entries of a kind.
    ConfigKind(Text),
    ConfigEntries,
    /// The coordinate of a node.
    Coordinate(catalog::FoldedKey),
    /// The coordinates of all nodes.
    Coordinates,
    Queries,
    /// All records of access control. They rarely change.
    Acl,
    /// The records of access control of a kind.
    AclKind(Text),
    /// The intentions from a service, or the tokens and roles that have a policy or a role.
    Link(Link),
    /// A session, by its ID.
    Session(Text),
    /// The sessions of a node.
    NodeSessions(catalog::FoldedKey),
    Sessions,
    /// The failover of a service, by its name in lower case.
    Failover(catalog::FoldedKey),
    /// The drains of all datacenters.
    Drains,
    /// The certificate authority of the service mesh.
    MeshCa,
}

/// The registry of watchers; clones share it.
#[derive(Debug, Clone, Default)]
pub struct WatchRegistry {
    registry: Arc<Mutex<WatcherTable>>,
}

/// A registered watcher. Dropping it removes the registration.
#[derive(Debug)]
pub struct StateWatch {
    watches: WatchRegistry,
    topics: Vec<(WatchTopic, Arc<Notify>)>,
}

#[derive(Debug, Default)]
struct WatcherTable {
    by_topic: BTreeMap<WatchTopic, TopicNotifier>,
}

#[derive(Debug, Default)]
struct TopicNotifier {
    notify: Arc<Notify>,
    watchers: usize,
}

impl WatchRegistry {
    /// Registers a watcher for changes of any of these topics.
    pub fn watch(&self, topics: Vec<WatchTopic>) -> StateWatch {
        let mut registry = self.registry.lock();
        let topics = topics.into_iter().map(|topic| {
            let notifier = registry.by_topic.entry(topic.clone()).or_default();
            notifier.watchers += 1;
            (topic, notifier.notify.clone())
        });
        StateWatch { topics: topics.collect(), watches: self.clone() }
    }

    /// Wakes the watchers that the changes affect. The new state must already be published.
    pub fn wake(&self, touched: &ChangeSet) {
        let mut woken = Vec::new();
        {
            let registry = self.registry.lock();
            if registry.by_topic.is_empty() {
                return;
            }
            for key in &touched.keys {
                registry.collect(&WatchTopic::Key(key.clone()), &mut woken);
                registry.collect_prefixes(key, &mut woken);
            }
            for part in &touched.catalog_parts {
                registry.collect(&WatchTopic::Catalog(part.clone()), &mut woken);
            }
            for entry in &touched.config_entries {
                registry.collect(&WatchTopic::ConfigKind(entry.kind.clone()), &mut woken);
                registry.collect(&WatchTopic::ConfigEntry(entry.clone()), &mut woken);
                registry.collect(&WatchTopic::ConfigEntries, &mut woken);
            }
            for node in &touched.coordinates {
                registry.collect(&WatchTopic::Coordinate(node.clone()), &mut woken);
            }
            if !touched.coordinates.is_empty() {
                registry.collect(&WatchTopic::Coordinates, &mut woken);
            }
            if !touched.acl.is_empty() {
                registry.collect(&WatchTopic::Acl, &mut woken);
            }
            for record in &touched.acl {
                registry.collect(&WatchTopic::AclKind(record.kind.clone()), &mut woken);
            }
            for link in &touched.links {
                registry.collect(&WatchTopic::Link(link.clone()), &mut woken);
            }
            if touched.queries {
                registry.collect(&WatchTopic::Queries, &mut woken);
            }
            for service in &touched.failovers {
                registry.collect(&WatchTopic::Failover(service.clone()), &mut woken);
            }
            if touched.drains {
                registry.collect(&WatchTopic::Drains, &mut woken);
            }
            if touched.mesh_ca {
                registry.collect(&WatchTopic::MeshCa, &mut woken);
            }
            for session in &touched.sessions {
                let node = fold(&session.definition.node);
                registry.collect(&WatchTopic::Session(session.id.clone()), &mut woken);
                registry.collect(&WatchTopic::NodeSessions(node), &mut woken);
            }
            if !touched.sessions.is_empty() {
                registry.collect(&WatchTopic::Sessions, &mut woken);
            }
        }
        for notifier in woken {
            notifier.notify_waiters();
        }
    }

    /// Wakes all watchers, because the state was replaced.
    pub fn wake_all(&self) {
        let woken: Vec<_> = self
            .registry
            .lock()
            .by_topic
            .values()
            .map(|notifier| notifier.notify.clone())
            .collect();
        for notifier in woken {
            notifier.notify_waiters();
        }
    }

    /// Returns the number of watchers, each counted once for each of its topics.
    pub fn len(&self) -> usize {
        self.registry.lock().by_topic.values().map(|notifier| notifier.watchers).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.registry.lock().by_topic.is_empty()
    }
}

impl StateWatch {
    /// Returns whether this watches exactly these topics, in this order.
    pub fn is_for(&self, topics: &[WatchTopic]) -> bool {
        self.topics.iter().map(|(topic, _)| topic).eq(topics)
    }

    /// Returns a future that completes at the next change. Changes count from this call on, not
    /// from the first poll: call this, read the state, then await the future. Without topics, it
    /// never completes.
    pub fn changed(&self) -> BoxFuture<'static, ()> {
        let mut notifiers =
            self.topics.iter().map(|(_, notifier)| notifier.clone().notified_owned().boxed());
        match (notifiers.len(), notifiers.next()) {
            (1, Some(only)) => only,
            (_, Some(first)) => {
                select_all([first].into_iter().chain(notifiers)).map(|_| ()).boxed()
            }
            (_, None) => std::future::pending().boxed(),
        }
    }
}

impl Drop for StateWatch {
    fn drop(&mut self) {
        let mut registry = self.watches.registry.lock();
        for (topic, _) in &self.topics {
            if let Some(notifier) = registry.by_topic.get_mut(topic) {
                notifier.watchers -= 1;
                if notifier.watchers == 0 {
                    registry.by_topic.remove(topic);
                }
            }
        }
    }
}

impl WatcherTable {
    fn collect(&self, topic: &WatchTopic, woken: &mut Vec<Arc<Notify>>) {
        woken.extend(self.by_topic.get(topic).map(|notifier| notifier.notify.clone()));
    }

    /// Collects the notifiers of all watched prefixes of a key. Searches downwards from the key:
    /// the greatest topic that is not above it is either a prefix of the key, or has so few bytes
    /// in common with it that there can be no longer prefix.
    fn collect_prefixes(&self, key: &str, woken: &mut Vec<Arc<Notify>>) {
        let mut upper = Bound::Included(WatchTopic::Prefix(key.into()));
        while let Some((WatchTopic::Prefix(prefix), notifier)) =
            self.by_topic.range((Bound::Unbounded, upper)).next_back()
        {
            upper = if key.starts_with(&**prefix) {
                woken.push(notifier.notify.clone());
                Bound::Excluded(WatchTopic::Prefix(prefix.clone()))
            } else {
                let common = &key[..common_prefix_len(key, prefix)];
                Bound::Included(WatchTopic::Prefix(common.into()))
            };
        }
    }
}

/// Returns the length in bytes of the characters that two strings start with in common.
fn common_prefix_len(a: &str, b: &str) -> usize {
    let difference = a.char_indices().zip(b.chars()).find(|((_, a), b)| a != b);
    difference.map_or(a.len().min(b.len()), |((at, _), _)| at)
}
