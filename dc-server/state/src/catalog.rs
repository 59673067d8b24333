//! The catalog: nodes, services and checks.
//!
//! ```text
//! hosts           node ─▶ CatalogHost ──┬── the node itself
//!                                       ├── instances by ID, each with the IDs of its checks
//!                                       └── checks by ID
//! ids             ID of a node ─▶ node
//! groups          service ─▶ ServiceGroup: where its instances are, and where the ones are that
//!                 accept mesh connections for it
//! addresses       address ─▶ the nodes and instances that have it
//! names           service name, as registered ─▶ number of instances, and their tags
//! gateways        service ─▶ the ingress and terminating gateways whose entries name it
//! failing_checks  warning, critical ─▶ the checks with this status
//! ```
//!
//! Names and IDs are case-insensitive: tables use their [`fold`]ed form, records contain what was
//! registered. The content of answers is divided into [`CatalogPart`]s. A command raises the
//! indexes of exactly the parts that it has changed, and wakes their watchers. So a watcher of
//! `web` is not woken by a change of `db`. A command that changes nothing raises no index.
//!
//! The result depends only on the command and the state. A command is applied completely or not at
//! all: it is validated before anything is changed ([`WriteRejection`]). Rejections are part of the
//! replicated state, so their rules must be the same in all versions. Rules that may become
//! stricter are checked before a command is written to the log.

mod addresses;
mod change;
mod confirmation;
mod difference;
mod gateways;
mod names;
mod part;
mod register;
mod rows;

use std::{ops::Bound, sync::Arc};

use api::catalog::{
    CONNECT_PROXY, CatalogNode, CatalogService, CheckStatus, HealthCheck, MESH_GATEWAY,
    SERF_HEALTH, Text, fold,
};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use addresses::AddressTable;
pub use difference::{CatalogDiff, HostDiff};
pub use gateways::{GatewayLink, GatewayLinks};
pub use names::{ServiceNameTable, ServiceNameUsage};
pub use part::{CatalogIndexes, CatalogPart};
pub use rows::{NodeRow, OrphanRecord, RecordPosition, RecordRow, ServiceGroupRow};

/// A name or ID in the case-folded form that the tables use.
pub type FoldedKey = Text;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    hosts: OrdMap<FoldedKey, Arc<CatalogHost>>,
    ids: OrdMap<FoldedKey, FoldedKey>,
    groups: OrdMap<FoldedKey, Arc<ServiceGroup>>,
    addresses: AddressTable,
    names: ServiceNameTable,
    /// The checks that do not pass. Passing checks are found by scanning all checks.
    failing_checks: OrdSet<(CheckStatus, RecordKey)>,
    gateways: GatewayLinks,
    indexes: CatalogIndexes,
}

/// A registered item with its indexes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexedRecord<T> {
    #[serde(rename = "v")]
    pub value: T,
    #[serde(rename = "c")]
    pub create_index: u64,
    #[serde(rename = "m")]
    pub modify_index: u64,
    /// Only set for a check that was registered together with its instance, and has been critical ever since. Failover tells
    /// such an instance from one that has failed.
    #[serde(rename = "s", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_starting: bool,
}

/// A node with its instances and checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogHost {
    node: Arc<IndexedRecord<CatalogNode>>,
    instances: OrdMap<FoldedKey, CatalogInstance>,
    checks: OrdMap<FoldedKey, Arc<IndexedRecord<HealthCheck>>>,
    /// The IDs of the node's own checks, sorted.
    own_checks: Arc<[FoldedKey]>,
    index: u64,
    checks_index: u64,
}

/// An instance of a service on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogInstance {
    record: Arc<IndexedRecord<CatalogService>>,
    /// The IDs of its checks, sorted.
    checks: Arc<[FoldedKey]>,
}

/// The instances of a service, on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceGroup {
    instances: OrdSet<RecordKey>,
    index: u64,
    health_index: u64,
    checks_index: u64,
}

/// The position of an instance or a check.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct RecordKey {
    node: FoldedKey,
    id: FoldedKey,
}

/// Why a command was rejected. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteRejection {
    pub fault: RejectionCause,
    pub sentence: Text,
}

/// Determines the HTTP status of a rejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RejectionCause {
    /// The registration is invalid, whatever the catalog contains: 400.
    Registration,
    /// The registration conflicts with the catalog: 500, as in Consul.
    Catalog,
}

impl<T> IndexedRecord<T> {
    fn new(value: T, create_index: u64, modify_index: u64) -> Self {
        Self { value, create_index, modify_index, is_starting: false }
    }
}

impl Catalog {
    /// Returns the index of the last change; 0 before the first one. Servers of a datacenter with
    /// the same version have the same catalog.
    pub fn version(&self) -> u64 {
        self.indexes.last()
    }

    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty()
    }

    /// Returns the nodes, sorted by name.
    pub fn hosts(&self) -> impl Iterator<Item = &CatalogHost> {
        self.hosts.values().map(|host| &**host)
    }

    /// Returns a node by its name, which is case-insensitive.
    pub fn host(&self, name: &Text) -> Option<&CatalogHost> {
        self.hosts.get(&fold(name)).map(|host| &**host)
    }

    /// Returns the node whose ID starts with `start`, if there is exactly one.
    pub fn host_by_id(&self, start: &Text) -> Option<&CatalogHost> {
        let start = fold(start);
        let from = (Bound::Included(&*start), Bound::Unbounded);
        let mut found =
            self.ids.range::<_, str>(from).take_while(|(id, _)| id.starts_with(&*start));
        match (found.next(), found.next()) {
            (Some((_, key)), None) => self.hosts.get(key).map(|host| &**host),
            _ => None,
        }
    }

    /// Returns the instances of a service with their nodes, sorted by node name and then by
    /// instance ID.
    pub fn instances(
        &self,
        service: &Text,
    ) -> impl Iterator<Item = (&CatalogHost, &CatalogInstance)> + use<'_> {
        self.instances_in(&fold(service))
    }

    /// Returns the instances of a group with their nodes, in the same order.
    pub fn instances_in(
        &self,
        group: &FoldedKey,
    ) -> impl Iterator<Item = (&CatalogHost, &CatalogInstance)> + use<'_> {
        let group = self.groups.get(group);
        let positions = group.into_iter().flat_map(|group| group.instances.iter());
        positions.filter_map(|position| {
            let host = self.hosts.get(&position.node)?;
            Some((&**host, host.instances.get(&position.id)?))
        })
    }

    /// Returns the service names as registered, with their tags.
    pub fn names(&self) -> &ServiceNameTable {
        &self.names
    }

    /// Returns the checks with this status and their nodes, sorted by node name and then by check
    /// ID.
    pub fn checks_in(
        &self,
        status: CheckStatus,
    ) -> Box<dyn Iterator<Item = (&CatalogHost, &IndexedRecord<HealthCheck>)> + '_> {
        if status == CheckStatus::Passing {
            return Box::new(self.hosts().flat_map(|host| {
                let checks = host.checks();
                let passing = checks.filter(|check| check.value.status == CheckStatus::Passing);
                passing.map(move |check| (host, check))
            }));
        }
        let failing = self.failing_checks.range((status, RecordKey::default())..);
        let failing = failing.take_while(move |(other, _)| *other == status);
        Box::new(failing.filter_map(|(_, position)| {
            let host = self.hosts.get(&position.node)?;
            Some((&**host, &**host.checks.get(&position.id)?))
        }))
    }
}

impl CatalogHost {
    pub fn node(&self) -> &IndexedRecord<CatalogNode> {
        &self.node
    }

    /// Returns the instances on the node, sorted by ID.
    pub fn instances(&self) -> impl Iterator<Item = &CatalogInstance> {
        self.instances.values()
    }

    /// Returns an instance by its ID, which is case-insensitive.
    pub fn instance(&self, id: &Text) -> Option<&CatalogInstance> {
        self.instances.get(&fold(id))
    }

    /// Returns the checks of the node and of its services, sorted by ID.
    pub fn checks(&self) -> impl Iterator<Item = &IndexedRecord<HealthCheck>> {
        self.checks.values().map(|check| &**check)
    }

    /// Returns a check by its ID, which is case-insensitive.
    pub fn check(&self, id: &str) -> Option<&IndexedRecord<HealthCheck>> {
        self.checks.get(&fold(&id.into())).map(|check| &**check)
    }

    /// Returns the checks that belong to the node itself and to no service.
    pub fn own_checks(&self) -> impl Iterator<Item = &IndexedRecord<HealthCheck>> {
        self.own_checks.iter().filter_map(|id| self.checks.get(id)).map(|check| &**check)
    }

    /// Returns the checks of an instance on this node.
    pub fn checks_of<'a>(
        &'a self,
        instance: &'a CatalogInstance,
    ) -> impl Iterator<Item = &'a IndexedRecord<HealthCheck>> {
        instance.checks.iter().filter_map(|id| self.checks.get(id)).map(|check| &**check)
    }

    /// Returns whether the node has an agent that is not known to have failed.
    pub fn is_alive(&self) -> bool {
        let serf_health = self.check(SERF_HEALTH);
        serf_health.is_some_and(|check| check.value.status != CheckStatus::Critical)
    }
}

impl CatalogInstance {
    pub fn service(&self) -> &IndexedRecord<CatalogService> {
        &self.record
    }

    /// Returns a terminating gateway as it is shown among the proxies of a service.
    pub fn with_destination(&self, service: &str) -> Self {
        let mut record = IndexedRecord::clone(&self.record);
        record.value.kind = CONNECT_PROXY.into();
        let proxy = record.value.proxy.with("DestinationServiceName", service.into());
        // Callers distinguish it from a sidecar by this.
        record.value.proxy = proxy.with("LinkedServices", vec![service].into());
        Self { record: Arc::new(record), checks: self.checks.clone() }
    }
}

/// Returns the group of the instances that accept mesh connections for a service. No service name
/// contains the control character.
pub fn connect_group(service: &str) -> FoldedKey {
    fold(&format!("{service}\0connect").into())
}

/// Returns the group of the gateways of a kind.
pub fn kind_group(kind: &str) -> FoldedKey {
    format!("{kind}\0kind").into()
}

/// Returns the group of the terminating gateways that name a service in their registration.
fn linked_group(service: &str) -> FoldedKey {
    fold(&format!("{service}\0linked").into())
}

fn is_mesh_group(group: &FoldedKey) -> bool {
    group.contains('\0')
}

/// Returns the groups that an instance belongs to: that of its service, those of the services that it
/// accepts mesh connections for, and that of the mesh gateways.
fn groups_of(service: &CatalogService) -> impl Iterator<Item = FoldedKey> + use<> {
    let of_kind = (*service.kind == *MESH_GATEWAY).then(|| kind_group(MESH_GATEWAY));
    let of_mesh = service.connect_service().map(connect_group).or(of_kind);
    let linked = service.linked_services().flat_map(|it| [connect_group(it), linked_group(it)]);
    [Some(fold(&service.name)), of_mesh].into_iter().flatten().chain(Vec::from_iter(linked))
}

#[cfg(test)]
mod tests;
