//! The basic changes that registrations and deregistrations consist of. Each one adds or removes a
//! record, keeps the tables consistent, and marks the parts that have changed.

use std::sync::Arc;

use api::catalog::{CatalogNode, CatalogService, CheckStatus, HealthCheck, Text};
use imbl::OrdSet;

use super::{
    Catalog, CatalogHost, CatalogInstance, FoldedKey, IndexedRecord, RecordKey, ServiceGroup, fold,
    groups_of,
    part::{CatalogChanges, CatalogPart},
};

impl Catalog {
    /// Adds or replaces a node.
    pub(super) fn put_node(
        &mut self,
        changes: &mut CatalogChanges,
        node: CatalogNode,
        create_index: u64,
    ) {
        let record = IndexedRecord::new(node, create_index, changes.index);
        self.put_node_record(changes, record);
    }

    pub(super) fn put_node_record(
        &mut self,
        changes: &mut CatalogChanges,
        record: IndexedRecord<CatalogNode>,
    ) {
        let name = record.value.name.clone();
        let key = fold(&name);
        let previous = self.insert_node_record(&key, record, changes.index);
        changes.add(CatalogPart::Nodes);
        changes.add(CatalogPart::Node(key.clone()));
        let Some(host) = self.hosts.get(&key) else { return };
        host.mark_services_changed(changes);
        if previous.is_some_and(|previous| previous.value.name != name) {
            // Checks show the name of their node as it was registered.
            host.checks().for_each(|check| host.mark_check_changed(changes, &key, &check.value));
        }
    }

    /// Removes a node with everything on it, if it exists.
    pub(super) fn remove_node(&mut self, changes: &mut CatalogChanges, key: &FoldedKey) {
        let Some(host) = self.hosts.get(key).cloned() else { return };
        host.checks.keys().for_each(|id| self.remove_check(changes, key, id));
        host.instances.keys().for_each(|id| self.remove_service(changes, key, id));
        self.hosts.remove(key);
        self.remove_id(&host.node.value.id, key);
        let address = &host.node.value.address;
        self.addresses.replace((key, &FoldedKey::default()), Some(address), None);
        changes.add(CatalogPart::Nodes);
        changes.add(CatalogPart::Node(key.clone()));
    }

    /// Adds or replaces an instance on a node. Does nothing if it is unchanged.
    pub(super) fn put_service(
        &mut self,
        changes: &mut CatalogChanges,
        key: &FoldedKey,
        service: CatalogService,
    ) {
        let Some(host) = self.hosts.get(key) else { return };
        let previous = host.instances.get(&fold(&service.id)).cloned();
        if previous.as_ref().is_some_and(|previous| previous.record.value == service) {
            return;
        }
        let create_index = previous.as_ref().map_or(changes.index, |b| b.record.create_index);
        let record = IndexedRecord::new(service, create_index, changes.index);
        let (instance, names_changed) = self.insert_service_record(key, record, changes.index);
        changes.add(CatalogPart::Instances);
        changes.add(CatalogPart::Node(key.clone()));
        if names_changed {
            changes.add(CatalogPart::Names);
        }
        for CatalogInstance { record, .. } in previous.iter().chain([&instance]) {
            changes.add_groups(&record.value);
        }
        if let Some(previous) = previous {
            self.update_service_checks(changes, key, &previous.record.value, &instance);
        }
    }

    /// Removes an instance with its checks, if it exists.
    pub(super) fn remove_service(
        &mut self,
        changes: &mut CatalogChanges,
        key: &FoldedKey,
        id: &FoldedKey,
    ) {
        let Some(host) = self.hosts.get(key) else { return };
        let Some(instance) = host.instances.get(id).cloned() else { return };
        instance.checks.iter().for_each(|check| self.remove_check(changes, key, check));
        let service = &instance.record.value;
        if let Some(host) = self.host_mut(key) {
            host.instances.remove(id);
        }
        groups_of(service).for_each(|group| self.remove_from_group(&group, key, id));
        self.addresses.replace((key, id), Some(&service.address), None);
        if self.names.remove(service) {
            changes.add(CatalogPart::Names);
        }
        changes.add(CatalogPart::Instances);
        changes.add(CatalogPart::Node(key.clone()));
        changes.add_groups(service);
    }

    /// Adds or replaces a check on a node. Does nothing if it is unchanged. The service of the
    /// check must exist.
    pub(super) fn put_check(
        &mut self,
        changes: &mut CatalogChanges,
        key: &FoldedKey,
        mut check: HealthCheck,
    ) {
        let Some(host) = self.hosts.get(key) else { return };
        let previous = host.checks.get(&fold(&check.id)).cloned();
        host.fill_in_service(&mut check);
        if previous.as_ref().is_some_and(|previous| previous.value == check) {
            return;
        }
        let create_index =
            previous.as_ref().map_or(changes.index, |previous| previous.create_index);
        let is_with_instance = || {
            let instance = host.instances.get(&fold(&check.service_id));
            instance.is_some_and(|instance| instance.record.create_index == changes.index)
        };
        let is_starting = check.status == CheckStatus::Critical
            && previous.as_ref().map_or_else(is_with_instance, |previous| previous.is_starting);

        let record =
            IndexedRecord { is_starting, ..IndexedRecord::new(check, create_index, changes.index) };
        let record = self.insert_check_record(key, record);
        if let Some(host) = self.hosts.get(key) {
            for check in previous.iter().chain([&record]) {
                host.mark_check_changed(changes, key, &check.value);
            }
        }
    }

    /// Marks those checks of a node as started that `has_started` selects. The same command must have written them.
    pub(super) fn end_start(
        &mut self,
        key: &FoldedKey,
        has_started: impl Fn(&FoldedKey, &IndexedRecord<HealthCheck>) -> bool,
    ) {
        let Some(host) = self.hosts.get(key).cloned() else { return };
        for (id, check) in &host.checks {
            if check.is_starting && has_started(id, check) {
                let started = IndexedRecord { is_starting: false, ..IndexedRecord::clone(check) };
                self.insert_check_record(key, started);
            }
        }
    }

    /// Removes a check, if it exists.
    pub(super) fn remove_check(
        &mut self,
        changes: &mut CatalogChanges,
        key: &FoldedKey,
        id: &FoldedKey,
    ) {
        let Some(host) = self.hosts.get(key) else { return };
        let Some(check) = host.checks.get(id).cloned() else { return };
        host.mark_check_changed(changes, key, &check.value);
        if let Some(host) = self.host_mut(key) {
            host.detach_check(&check.value.service_id, id);
            host.checks.remove(id);
        }
        let position = RecordKey { node: key.clone(), id: id.clone() };
        self.failing_checks.remove(&(check.value.status, position));
    }

    /// Inserts the record of a node and its ID, and returns the previous record. A new host starts with
    /// `index`.
    pub(super) fn insert_node_record(
        &mut self,
        key: &FoldedKey,
        record: IndexedRecord<CatalogNode>,
        index: u64,
    ) -> Option<Arc<IndexedRecord<CatalogNode>>> {
        let id = fold(&record.value.id);
        let address = record.value.address.clone();
        let record = Arc::new(record);
        let previous = match self.host_mut(key) {
            Some(host) => Some(std::mem::replace(&mut host.node, record)),
            None => {
                self.hosts.insert(key.clone(), Arc::new(CatalogHost::new(record, index)));
                None
            }
        };
        previous.iter().for_each(|previous| self.remove_id(&previous.value.id, key));
        let previous_address = previous.as_ref().map(|previous| &previous.value.address);
        self.addresses.replace((key, &FoldedKey::default()), previous_address, Some(&address));
        if !id.is_empty() {
            self.ids.insert(id, key.clone());
        }
        previous
    }

    /// Inserts the record of an instance on its node, into its group and into the names. Returns
    /// the instance with the checks of the previous one, and whether the names have changed.
    pub(super) fn insert_service_record(
        &mut self,
        key: &FoldedKey,
        mut record: IndexedRecord<CatalogService>,
        index: u64,
    ) -> (CatalogInstance, bool) {
        self.names.intern(&mut record.value);
        let id = fold(&record.value.id);
        let groups: Vec<FoldedKey> = groups_of(&record.value).collect();
        let mut names_changed = self.names.add(&record.value);
        let previous = self.hosts.get(key).and_then(|host| host.instances.get(&id)).cloned();
        let checks =
            previous.as_ref().map_or_else(Default::default, |previous| previous.checks.clone());
        let instance = CatalogInstance { record: Arc::new(record), checks };
        if let Some(host) = self.host_mut(key) {
            host.instances.insert(id.clone(), instance.clone());
        }
        let previous_address = previous.as_ref().map(|previous| &previous.record.value.address);
        let address = &instance.record.value.address;
        self.addresses.replace((key, &id), previous_address, Some(address));
        if let Some(previous) = &previous {
            let service = &previous.record.value;
            names_changed |= self.names.remove(service);
            groups_of(service)
                .filter(|group| !groups.contains(group))
                .for_each(|group| self.remove_from_group(&group, key, &id));
        }
        for group in groups {
            let group =
                self.groups.entry(group).or_insert_with(|| Arc::new(ServiceGroup::new(index)));
            let position = RecordKey { node: key.clone(), id: id.clone() };
            Arc::make_mut(group).instances.insert(position);
        }
        (instance, names_changed)
    }

    /// Inserts the record of a check on its node, and into the failing checks if it does not pass.
    pub(super) fn insert_check_record(
        &mut self,
        key: &FoldedKey,
        mut record: IndexedRecord<HealthCheck>,
    ) -> Arc<IndexedRecord<HealthCheck>> {
        let id = fold(&record.value.id);
        let Some(host) = self.host_mut(key) else { return Arc::new(record) };
        host.fill_in_service(&mut record.value);
        let record = Arc::new(record);
        let previous = host.checks.insert(id.clone(), record.clone());
        let previous = previous.as_ref().map(|previous| &previous.value);
        let check = &record.value;
        if previous.is_none_or(|previous| fold(&previous.service_id) != fold(&check.service_id)) {
            previous.iter().for_each(|previous| host.detach_check(&previous.service_id, &id));
            host.attach_check(&check.service_id, &id);
        }
        if previous.is_none_or(|previous| previous.status != check.status) {
            let position = RecordKey { node: key.clone(), id };
            if let Some(previous) = previous {
                self.failing_checks.remove(&(previous.status, position.clone()));
            }
            if check.status != CheckStatus::Passing {
                self.failing_checks.insert((check.status, position));
            }
        }
        record
    }

    /// Updates the checks of an instance, which show its name and its tags.
    fn update_service_checks(
        &mut self,
        changes: &mut CatalogChanges,
        key: &FoldedKey,
        previous: &CatalogService,
        current: &CatalogInstance,
    ) {
        let service = &current.record.value;
        if previous.name == service.name && previous.tags == service.tags {
            return;
        }
        let Some(host) = self.hosts.get(key).cloned() else { return };
        for check in host.checks_of(current) {
            host.mark_check_changed(changes, key, &check.value);
            let record = IndexedRecord { modify_index: changes.index, ..check.clone() };
            let record = self.insert_check_record(key, record);
            host.mark_check_changed(changes, key, &record.value);
        }
    }

    fn remove_from_group(&mut self, group_key: &FoldedKey, key: &FoldedKey, id: &FoldedKey) {
        let Some(group) = self.group_mut(group_key) else { return };
        group.instances.remove(&RecordKey { node: key.clone(), id: id.clone() });
        if group.instances.is_empty() {
            self.groups.remove(group_key);
        }
    }

    /// Removes the ID of a node, unless the ID now belongs to another one.
    pub(super) fn remove_id(&mut self, id: &Text, key: &FoldedKey) {
        let id = fold(id);
        if self.ids.get(&id) == Some(key) {
            self.ids.remove(&id);
        }
    }

    /// Returns the key of a node as stored in the table, so that it exists in memory only once.
    pub(super) fn interned_key(&self, key: FoldedKey) -> FoldedKey {
        self.hosts.get_key_value(&key).map_or(key, |(shared, _)| shared.clone())
    }

    pub(super) fn host_mut(&mut self, key: &FoldedKey) -> Option<&mut CatalogHost> {
        self.hosts.get_mut(key).map(Arc::make_mut)
    }

    pub(super) fn group_mut(&mut self, key: &FoldedKey) -> Option<&mut ServiceGroup> {
        self.groups.get_mut(key).map(Arc::make_mut)
    }
}

impl CatalogHost {
    fn new(node: Arc<IndexedRecord<CatalogNode>>, index: u64) -> Self {
        let (instances, checks, own_checks) = Default::default();
        Self { node, instances, checks, own_checks, index, checks_index: index }
    }

    /// Sets the fields of a check that depend on its service.
    fn fill_in_service(&self, check: &mut HealthCheck) {
        let instance = self.instances.get(&fold(&check.service_id));
        match instance.filter(|_| !check.service_id.is_empty()) {
            Some(instance) => {
                let service = &instance.record.value;
                check.service_name = service.name.clone();
                if check.service_id == service.id {
                    check.service_id = service.id.clone();
                }
            }
            None => check.service_name = Text::default(),
        }
    }

    /// Adds a check to the list of a service, or of the node if the service ID is empty.
    fn attach_check(&mut self, service_id: &Text, id: &FoldedKey) {
        let Some(ids) = self.check_list(service_id) else { return };
        if let Err(at) = ids.binary_search(id) {
            *ids = [&ids[..at], std::slice::from_ref(id), &ids[at..]].concat().into();
        }
    }

    fn detach_check(&mut self, service_id: &Text, id: &FoldedKey) {
        let Some(ids) = self.check_list(service_id) else { return };
        if let Ok(at) = ids.binary_search(id) {
            *ids = [&ids[..at], &ids[at + 1..]].concat().into();
        }
    }

    fn check_list(&mut self, service_id: &Text) -> Option<&mut Arc<[FoldedKey]>> {
        if service_id.is_empty() {
            return Some(&mut self.own_checks);
        }
        self.instances.get_mut(&fold(service_id)).map(|instance| &mut instance.checks)
    }

    /// Marks the services on the node as changed, because their instances show the node.
    fn mark_services_changed(&self, changes: &mut CatalogChanges) {
        self.instances().for_each(|instance| changes.add_groups(&instance.record.value));
    }

    /// Marks everything that shows a check as changed.
    fn mark_check_changed(
        &self,
        changes: &mut CatalogChanges,
        key: &FoldedKey,
        check: &HealthCheck,
    ) {
        changes.add(CatalogPart::NodeChecks(key.clone()));
        changes.add(CatalogPart::Checks(None));
        changes.add(CatalogPart::Checks(Some(check.status)));
        if check.service_id.is_empty() {
            let groups = self.instances().flat_map(|instance| groups_of(&instance.record.value));
            return groups.for_each(|group| changes.add(CatalogPart::Health(group)));
        }
        let group = fold(&check.service_name);
        changes.add(CatalogPart::ServiceChecks(group.clone()));
        changes.add(CatalogPart::Health(group));
        let instance = self.instances.get(&fold(&check.service_id));
        let groups = instance.into_iter().flat_map(|instance| groups_of(&instance.record.value));
        groups.for_each(|group| changes.add(CatalogPart::Health(group)));
    }
}

impl ServiceGroup {
    pub(super) fn new(index: u64) -> Self {
        let instances = OrdSet::new();
        Self { instances, index, health_index: index, checks_index: index }
    }
}
