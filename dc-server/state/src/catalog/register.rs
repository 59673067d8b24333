//! Registration and deregistration: validation, and the resulting changes.
//!
//! A node is identified by its ID. If its name changes, everything that was registered under the
//! old name is removed. A name belongs to its node as long as the agent there is alive. If the node
//! has no agent, or its agent has failed, another node can take the name, together with the
//! services there.

use api::catalog::{
    CatalogNode, Deregistration, DeregistrationTarget, HealthCheck, Registration, Text,
};

use super::{Catalog, FoldedKey, RejectionCause, WriteRejection, fold, part::CatalogChanges};
use crate::ChangeSet;

impl Catalog {
    /// Registers a node with a service and checks, completely or not at all.
    pub fn register(
        &mut self,
        index: u64,
        registration: &Registration,
        touched: &mut ChangeSet,
    ) -> Result<(), WriteRejection> {
        self.validate(registration)?;
        let Registration { node, service, checks, .. } = registration;
        let key = self.interned_key(fold(&node.name));
        let mut changes = CatalogChanges::at(index);
        if self.changes_node(&key, registration) {
            self.register_node(&mut changes, &key, node);
        }
        if let Some(service) = service {
            self.put_service(&mut changes, &key, service.clone());
        }
        for check in checks {
            self.put_check(&mut changes, &key, check.clone());
        }
        if registration.has_started {
            // Only new checks, because a command that changes no record must not change the catalog.
            self.end_start(&key, |_, check| check.create_index == index);
        }
        self.commit_changes(changes, touched);
        Ok(())
    }

    /// Removes a node with everything on it, a service with its checks, or a check. Does nothing if
    /// it does not exist.
    pub fn deregister(&mut self, index: u64, what: &Deregistration, touched: &mut ChangeSet) {
        let key = fold(&what.node);
        let mut changes = CatalogChanges::at(index);
        match &what.target {
            DeregistrationTarget::Node => self.remove_node(&mut changes, &key),
            DeregistrationTarget::Service(id) => self.remove_service(&mut changes, &key, &fold(id)),
            DeregistrationTarget::Check(id) => self.remove_check(&mut changes, &key, &fold(id)),
        }
        self.commit_changes(changes, touched);
    }

    /// Replaces checks that a node has.
    pub(crate) fn update_checks(
        &mut self,
        index: u64,
        node: &Text,
        checks: Vec<HealthCheck>,
        touched: &mut ChangeSet,
    ) {
        let key = self.interned_key(fold(node));
        let mut changes = CatalogChanges::at(index);
        checks.into_iter().for_each(|check| self.put_check(&mut changes, &key, check));
        self.commit_changes(changes, touched);
    }

    fn register_node(&mut self, changes: &mut CatalogChanges, key: &FoldedKey, node: &CatalogNode) {
        let node = &self.with_mark(key, node);
        if let Some(record) = self.hosts.get(key).map(|host| host.node.clone())
            && *node == (CatalogNode { unconfirmed: node.unconfirmed, ..record.value.clone() })
        {
            return self.put_mark(changes, &record, node.unconfirmed);
        }

        let known = match self.key_by_id(node) {
            Some(known) => self.hosts.get(&known),
            None => self.hosts.get(key),
        };
        let create_index = known.map_or(changes.index, |host| host.node.create_index);
        if let Some(old_key) = self.key_by_id(node).filter(|old_key| old_key != key) {
            self.remove_node(changes, &old_key);
        }
        self.put_node(changes, node.clone(), create_index);
    }

    /// Returns the record that a registration stores. Registering confirms a node, unless only its lease can do that.
    fn with_mark(&self, key: &FoldedKey, node: &CatalogNode) -> CatalogNode {
        let known = self.hosts.get(key).map(|host| &host.node.value);
        let unconfirmed = known.filter(|_| node.lease().is_some()).and_then(|it| it.unconfirmed);
        let sync_failure = known.and_then(|known| known.sync_failure.clone());
        CatalogNode { unconfirmed, sync_failure, ..node.clone() }
    }

    /// Validates a registration before anything is changed.
    fn validate(&self, registration: &Registration) -> Result<(), WriteRejection> {
        let Registration { node, service, checks, .. } = registration;
        if node.name.is_empty() {
            return Err(WriteRejection::invalid("Must provide node"));
        }
        let key = fold(&node.name);
        if self.changes_node(&key, registration) {
            self.check_name_available(&key, node)?;
        }
        if service.as_ref().is_some_and(|service| service.id.is_empty() || service.name.is_empty())
        {
            return Err(WriteRejection::invalid("Must provide service name with ID"));
        }
        let host = self.hosts.get(&key);
        for check in checks {
            if check.id.is_empty() {
                return Err(WriteRejection::invalid("Must provide a name or an id for a check"));
            }
            let id = fold(&check.service_id);
            let registered = service.as_ref().is_some_and(|service| fold(&service.id) == id);
            let known = registered || host.is_some_and(|host| host.instances.contains_key(&id));
            if !id.is_empty() && !known {
                return Err(WriteRejection::conflict(format!(
                    "Missing service registration: check {:?} belongs to service {:?}, which is not registered on node {:?}",
                    check.id, check.service_id, node.name,
                )));
            }
        }
        Ok(())
    }

    /// Returns whether the registration changes the node.
    fn changes_node(&self, key: &FoldedKey, registration: &Registration) -> bool {
        match self.hosts.get(key) {
            Some(_) if registration.skip_node_update => false,
            Some(host) => host.node.value != self.with_mark(key, &registration.node),
            None => true,
        }
    }

    /// Rejects a node with the name of another node that is alive.
    fn check_name_available(
        &self,
        key: &FoldedKey,
        node: &CatalogNode,
    ) -> Result<(), WriteRejection> {
        let known = self.key_by_id(node);
        let Some(holder) = self.hosts.get(key).filter(|_| known.as_ref() != Some(key)) else {
            return Ok(());
        };
        // A node without an ID can get one, but not from a node that has another name.
        let adds_id = holder.node.value.id.is_empty() && known.is_none();
        if node.id.is_empty() || adds_id || !holder.is_alive() {
            return Ok(());
        }
        let CatalogNode { id, address, .. } = &holder.node.value;
        Err(WriteRejection::conflict(format!(
            "node name {:?} belongs to node ID {id:?} at {address}, which is alive: node ID {:?} cannot use it",
            node.name, node.id,
        )))
    }

    /// Returns the name under which the ID of a node is registered.
    fn key_by_id(&self, node: &CatalogNode) -> Option<FoldedKey> {
        if node.id.is_empty() { None } else { self.ids.get(&fold(&node.id)).cloned() }
    }
}

impl WriteRejection {
    pub(crate) fn invalid(sentence: impl Into<Text>) -> Self {
        Self { fault: RejectionCause::Registration, sentence: sentence.into() }
    }

    pub(crate) fn conflict(sentence: impl Into<Text>) -> Self {
        Self { fault: RejectionCause::Catalog, sentence: sentence.into() }
    }
}
