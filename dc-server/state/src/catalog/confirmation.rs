//! Marks the nodes that their source has not confirmed ([`Unconfirmed`]).
//!
//! The mark is a part of the node's record, so snapshots and mirrors have it, and its change wakes the watchers of the
//! node's services. An agent removes the mark by registering its node, which it does when the record differs from its own.
//! Only the leader sets and removes the [`SyncFailure`] of a node.

use api::{
    catalog::{CatalogNode, CheckStatus, SyncFailure, Text, Unconfirmed},
    rpc::rebuild::InstanceState,
};

use super::{
    Catalog, CatalogHost, FoldedKey, IndexedRecord, SERF_HEALTH, fold, part::CatalogChanges,
};
use crate::ChangeSet;

impl Catalog {
    /// Sets or removes the marks of the nodes that exist.
    pub fn mark_nodes(
        &mut self,
        index: u64,
        marks: &[(Text, Option<Unconfirmed>)],
        touched: &mut ChangeSet,
    ) {
        let mut changes = CatalogChanges::at(index);
        for (name, unconfirmed) in marks {
            let record = self.host(name).map(|host| host.node.clone());
            if let Some(record) = record.filter(|it| it.value.unconfirmed != *unconfirmed) {
                self.put_mark(&mut changes, &record, *unconfirmed);
            }
        }
        self.commit_changes(changes, touched);
    }

    /// Sets or removes the sync failures of the nodes that exist. They keep their modify index, as with a mark.
    pub fn set_sync_failures(
        &mut self,
        index: u64,
        failures: &[(Text, Option<SyncFailure>)],
        touched: &mut ChangeSet,
    ) {
        let mut changes = CatalogChanges::at(index);
        for (name, failure) in failures {
            let record = self.host(name).map(|host| host.node().clone());
            if let Some(mut record) = record.filter(|it| it.value.sync_failure != *failure) {
                record.value.sync_failure.clone_from(failure);
                self.put_node_record(&mut changes, record);
            }
        }
        self.commit_changes(changes, touched);
    }

    /// The node keeps its modify index. A server of an earlier version has no marks, and must still get the same result for
    /// a transaction that compares this index.
    pub(super) fn put_mark(
        &mut self,
        changes: &mut CatalogChanges,
        record: &IndexedRecord<CatalogNode>,
        unconfirmed: Option<Unconfirmed>,
    ) {
        let value = CatalogNode { unconfirmed, ..record.value.clone() };
        self.put_node_record(changes, IndexedRecord { value, ..record.clone() });
    }

    /// Corrects a restored catalog by the `replaced` one. A backup only knows what ran when it was taken, so its nodes are
    /// unconfirmed. Nodes whose agents run now keep what these agents have registered.
    pub(crate) fn keep_current_evidence(
        &mut self,
        index: u64,
        replaced: &Self,
        touched: &mut ChangeSet,
    ) {
        let mark = |host: &CatalogHost| {
            let node = &host.node.value;
            let reason = match node.lease() {
                Some(_) => Unconfirmed::LeaseExpired,
                None => host.check(SERF_HEALTH).map(|_| Unconfirmed::AgentMissing)?,
            };
            Some((node.name.clone(), Some(reason)))
        };
        let marks = Vec::from_iter(self.hosts().filter_map(mark));
        self.mark_nodes(index, &marks, touched);

        let mut changes = CatalogChanges::at(index);
        for (key, host) in replaced.hosts.iter().filter(|(_, host)| host.has_synced_agent()) {
            let saved = self.hosts.get(key).cloned();
            let former_name = self.ids.get(&fold(&host.node.value.id)).cloned();
            for outdated in former_name.iter().chain([key]) {
                self.remove_node(&mut changes, outdated);
            }
            self.put_host(&mut changes, host, host.node.value.clone());
            if let Some(saved) = saved {
                self.recall_started_checks(key, &saved);
            }
        }
        self.commit_changes(changes, touched);
    }

    /// Returns the catalog of a rebuilt datacenter, together with the nodes of the `previous` one that have not registered
    /// again. Those nodes are unconfirmed. The result is only for lookups: no server has a catalog with its version.
    ///
    /// The other nodes are removed from `previous`, so that a node does not come back after it has left.
    pub fn with_missing_nodes(&self, previous: &mut Self) -> Self {
        let mut completed = self.clone();
        let mut changes = CatalogChanges::at(self.last_change().max(1));
        let mut removals = CatalogChanges::at(previous.last_change().max(1));
        for (key, host) in &previous.hosts.clone() {
            let node = &host.node.value;
            let is_renamed =
                !self.hosts.contains_key(key) && self.ids.contains_key(&fold(&node.id));
            if self.lacks_node(&node.name) && !is_renamed {
                completed.remove_node(&mut changes, key);
                let unconfirmed = Some(Unconfirmed::AgentMissing);
                completed.put_host(&mut changes, host, CatalogNode { unconfirmed, ..node.clone() });
            } else {
                previous.remove_node(&mut removals, key);
            }
        }
        previous.commit_changes(removals, &mut ChangeSet::default());
        completed.commit_changes(changes, &mut ChangeSet::default());
        completed
    }

    /// Returns what the catalog of a rebuilt datacenter knows about an instance of the earlier cluster.
    pub fn instance_state(&self, node: &Text, id: &Text) -> InstanceState {
        let Some(host) = self.host(node) else { return InstanceState::Unknown };
        let Some(instance) = host.instance(id) else {
            // New servers can mark an agent as failed until it has their gossip key, so that mark proves nothing.
            let may_run = match &host.node.value.sync_failure {
                Some(failure) => !failure.affects(id),
                None => host.is_unsynced_agent(),
            };
            return if may_run { InstanceState::Unknown } else { InstanceState::Absent };
        };
        let mut checks = host.own_checks().chain(host.checks_of(instance));
        if checks.any(|check| check.value.status == CheckStatus::Critical) {
            InstanceState::Critical
        } else {
            InstanceState::Healthy
        }
    }

    /// Tells whether a node has not registered yet. The leader may have added it without its services.
    pub fn lacks_node(&self, name: &Text) -> bool {
        self.host(name).is_none_or(|host| host.is_alive() && host.is_unsynced_agent())
    }

    /// Adds a node with the services and checks of a host of another catalog.
    fn put_host(&mut self, changes: &mut CatalogChanges, host: &CatalogHost, node: CatalogNode) {
        let key = fold(&node.name);
        let index = changes.index;
        self.put_node(changes, node, index);
        for instance in host.instances() {
            self.put_service(changes, &key, instance.record.value.clone());
        }
        for check in host.checks() {
            self.put_check(changes, &key, check.value.clone());
        }
        self.recall_started_checks(&key, host);
    }

    /// Ends the start of the checks of a node that have already started on the same node of another catalog.
    fn recall_started_checks(&mut self, key: &FoldedKey, other: &CatalogHost) {
        self.end_start(key, |id, _| other.checks.get(id).is_some_and(|known| !known.is_starting));
    }
}

impl CatalogHost {
    /// Tells whether only the leader has registered the node so far.
    fn is_unsynced_agent(&self) -> bool {
        self.check(SERF_HEALTH).is_some()
            && self.node.value.tagged_addresses.is_empty()
            && self.instances().next().is_none()
    }

    /// The leader registers a new member without tagged addresses. Its agent adds them with its first sync.
    pub fn has_synced_agent(&self) -> bool {
        let node = &self.node.value;
        self.is_alive()
            && node.unconfirmed.is_none()
            && node.lease().is_none()
            && !node.tagged_addresses.is_empty()
    }
}
