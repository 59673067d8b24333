//! The catalog as rows, for snapshots: nodes, services, checks, and the indexes of the services.
//! Everything else is computed from these.

use std::{ops::Bound, sync::Arc};

use api::catalog::{CatalogNode, CatalogService, HealthCheck};
use serde::{Deserialize, Serialize};

use super::{
    Catalog, CatalogHost, CatalogIndexes, CatalogInstance, FoldedKey, IndexedRecord, ServiceGroup,
    fold,
};
use crate::range_after;

/// The position of a service or a check: its node and its ID.
pub type RecordPosition = (FoldedKey, FoldedKey);

/// A node. `N` is a [`CatalogNode`], or a reference to one.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeRow<N> {
    #[serde(rename = "v")]
    node: N,
    #[serde(rename = "c")]
    create_index: u64,
    #[serde(rename = "m")]
    modify_index: u64,
    #[serde(rename = "i")]
    index: u64,
    #[serde(rename = "k")]
    checks_index: u64,
}

/// A service or a check on a node. `T` is the value, or a reference to one.
#[derive(Debug, Serialize, Deserialize)]
pub struct RecordRow<T> {
    #[serde(rename = "n")]
    node: FoldedKey,
    #[serde(rename = "v")]
    value: T,
    #[serde(rename = "c")]
    create_index: u64,
    #[serde(rename = "m")]
    modify_index: u64,
    #[serde(rename = "s", default, skip_serializing_if = "std::ops::Not::not")]
    is_starting: bool,
}

/// The indexes of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceGroupRow {
    #[serde(rename = "n")]
    name: FoldedKey,
    #[serde(rename = "i")]
    index: u64,
    #[serde(rename = "h")]
    health_index: u64,
    #[serde(rename = "k")]
    checks_index: u64,
}

/// A record whose node does not exist.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it has a record on node {0:?}, but not the node")]
pub struct OrphanRecord(FoldedKey);

impl<'a, T> RecordRow<&'a T> {
    fn of(node: &FoldedKey, record: &'a IndexedRecord<T>) -> Self {
        let IndexedRecord { create_index, modify_index, is_starting, .. } = *record;
        Self { node: node.clone(), value: &record.value, create_index, modify_index, is_starting }
    }
}

impl<T> RecordRow<T> {
    /// Returns the node of the record, and the record.
    pub fn into_parts(self) -> (FoldedKey, IndexedRecord<T>) {
        let Self { node, value, create_index, modify_index, is_starting } = self;
        (node, IndexedRecord { value, create_index, modify_index, is_starting })
    }
}

impl NodeRow<CatalogNode> {
    /// Returns the record of the node.
    pub fn into_record(self) -> IndexedRecord<CatalogNode> {
        let Self { node: value, create_index, modify_index, .. } = self;
        IndexedRecord::new(value, create_index, modify_index)
    }
}

impl ServiceGroupRow {
    pub(super) fn of(name: &FoldedKey, group: &ServiceGroup) -> Self {
        let ServiceGroup { index, health_index, checks_index, .. } = *group;
        Self { name: name.clone(), index, health_index, checks_index }
    }

    pub(super) fn name(&self) -> &FoldedKey {
        &self.name
    }
}

impl Catalog {
    /// Returns the indexes that are not part of a row.
    pub fn indexes(&self) -> &CatalogIndexes {
        &self.indexes
    }

    /// Returns the nodes after a position, each with its own position.
    pub fn nodes_after(
        &self,
        after: Option<&FoldedKey>,
    ) -> impl Iterator<Item = (FoldedKey, NodeRow<&CatalogNode>)> {
        self.hosts.range::<_, str>(range_after(after)).map(|(key, host)| {
            let IndexedRecord { value: node, create_index, modify_index, .. } = &*host.node;
            let create_index = *create_index;
            let modify_index = *modify_index;
            let index = host.index;
            let checks_index = host.checks_index;
            (key.clone(), NodeRow { node, create_index, modify_index, index, checks_index })
        })
    }

    /// Returns the services after a position, each with its own position.
    pub fn services_after(
        &self,
        after: Option<&RecordPosition>,
    ) -> impl Iterator<Item = (RecordPosition, RecordRow<&CatalogService>)> {
        let first = after.map(|(node, _)| node);
        self.hosts.range::<_, str>(range_from(first)).flat_map(move |(node, host)| {
            let after = after.filter(|(first, _)| first == node).map(|(_, id)| id);
            let instances = host.instances.range::<_, str>(range_after(after));
            instances.map(|(id, instance)| {
                ((node.clone(), id.clone()), RecordRow::of(node, &*instance.record))
            })
        })
    }

    /// Returns the checks after a position, each with its own position.
    pub fn checks_after(
        &self,
        after: Option<&RecordPosition>,
    ) -> impl Iterator<Item = (RecordPosition, RecordRow<&HealthCheck>)> {
        let first = after.map(|(node, _)| node);
        self.hosts.range::<_, str>(range_from(first)).flat_map(move |(node, host)| {
            let after = after.filter(|(first, _)| first == node).map(|(_, id)| id);
            let checks = host.checks.range::<_, str>(range_after(after));
            checks.map(|(id, check)| ((node.clone(), id.clone()), RecordRow::of(node, &**check)))
        })
    }

    /// Returns the indexes of the services after a name, each with its own name.
    pub fn groups_after(
        &self,
        after: Option<&FoldedKey>,
    ) -> impl Iterator<Item = (FoldedKey, ServiceGroupRow)> {
        let groups = self.groups.range::<_, str>(range_after(after));
        groups.map(|(name, group)| (name.clone(), ServiceGroupRow::of(name, group)))
    }

    pub fn restore_indexes(&mut self, indexes: CatalogIndexes) {
        self.indexes = indexes;
    }

    pub fn restore_node(&mut self, row: NodeRow<CatalogNode>) {
        let key = fold(&row.node.name);
        let index = row.index;
        let checks_index = row.checks_index;
        self.insert_node_record(&key, row.into_record(), index);
        if let Some(host) = self.host_mut(&key) {
            host.checks_index = checks_index;
        }
    }

    pub fn restore_service(&mut self, row: RecordRow<CatalogService>) -> Result<(), OrphanRecord> {
        let (node, record) = row.into_parts();
        let key = self.existing_node(node)?;
        self.insert_service_record(&key, record, 0);
        Ok(())
    }

    pub fn restore_check(&mut self, row: RecordRow<HealthCheck>) -> Result<(), OrphanRecord> {
        let (node, record) = row.into_parts();
        let key = self.existing_node(node)?;
        self.insert_check_record(&key, record);
        Ok(())
    }

    pub fn restore_group(&mut self, row: ServiceGroupRow) {
        if let Some(group) = self.group_mut(&row.name) {
            group.index = row.index;
            group.health_index = row.health_index;
            group.checks_index = row.checks_index;
        }
    }

    /// Returns the key of a node as stored in the table.
    pub(super) fn existing_node(&self, node: FoldedKey) -> Result<FoldedKey, OrphanRecord> {
        let key = self.interned_key(node);
        if self.hosts.contains_key(&key) { Ok(key) } else { Err(OrphanRecord(key)) }
    }
}

impl<T: Clone> IndexedRecord<T> {
    fn restored(&self, index: u64) -> Arc<Self> {
        Arc::new(Self { create_index: index, modify_index: index, ..self.clone() })
    }
}

impl Catalog {
    /// Returns the same records, created at `index`: they replace the state.
    pub fn restored(&self, index: u64) -> Self {
        let hosts =
            self.hosts.iter().map(|(key, host)| (key.clone(), Arc::new(host.restored(index))));
        let groups = self.groups.iter().map(|(key, group)| {
            let instances = group.instances.clone();
            let group = ServiceGroup { instances, ..ServiceGroup::new(index) };
            (key.clone(), Arc::new(group))
        });
        Self {
            hosts: hosts.collect(),
            groups: groups.collect(),
            indexes: CatalogIndexes::all_at(index),
            gateways: Default::default(),
            ..self.clone()
        }
    }
}

impl CatalogHost {
    fn restored(&self, index: u64) -> Self {
        let instances = self.instances.iter().map(|(id, instance)| {
            let CatalogInstance { record, checks } = instance;
            let instance =
                CatalogInstance { record: record.restored(index), checks: checks.clone() };
            (id.clone(), instance)
        });
        Self {
            node: self.node.restored(index),
            instances: instances.collect(),
            checks: self
                .checks
                .iter()
                .map(|(id, check)| (id.clone(), check.restored(index)))
                .collect(),
            own_checks: self.own_checks.clone(),
            index,
            checks_index: index,
        }
    }
}

fn range_from(first: Option<&FoldedKey>) -> (Bound<&str>, Bound<&str>) {
    (first.map_or(Bound::Unbounded, |first| Bound::Included(&**first)), Bound::Unbounded)
}
