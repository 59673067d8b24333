//! The parts into which the content of answers is divided, each with the index of its last change.
//!
//! A removed part has the index of the last removal of its kind. It is higher than all indexes that
//! the part had, and usually does not change when other parts do.

use std::collections::BTreeSet;

use api::catalog::{CatalogService, CheckStatus};
use serde::{Deserialize, Serialize};

use super::{Catalog, FoldedKey, groups_of};
use crate::ChangeSet;

/// A part of the catalog that changes as a unit and can be watched.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum CatalogPart {
    /// The nodes, without what runs on them.
    Nodes,
    /// A node with its services, without checks.
    Node(FoldedKey),
    /// The checks of a node and of its services.
    NodeChecks(FoldedKey),
    /// The names of all services, with their tags.
    Names,
    /// All instances of all services.
    Instances,
    /// The instances of a service with their nodes.
    Service(FoldedKey),
    /// The same with the checks of both.
    Health(FoldedKey),
    /// The checks of a service's instances.
    ServiceChecks(FoldedKey),
    /// The checks with this status, or all checks.
    Checks(Option<CheckStatus>),
    /// The links between gateways and services.
    Gateways,
}

/// The indexes of the parts that belong to no single node or service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogIndexes {
    #[serde(rename = "n", default)]
    nodes: u64,
    #[serde(rename = "sn", default)]
    names: u64,
    #[serde(rename = "i", default)]
    instances: u64,
    #[serde(rename = "c", default)]
    checks: u64,
    #[serde(rename = "p", default)]
    passing: u64,
    #[serde(rename = "w", default)]
    warning: u64,
    #[serde(rename = "cr", default)]
    critical: u64,
    /// The index of the last removal of a node.
    #[serde(rename = "gn", default)]
    last_node_removal: u64,
    /// The index of the last removal of a service, that is, of its last instance.
    #[serde(rename = "gs", default)]
    last_service_removal: u64,
}

/// The parts that a command changes, collected while it is applied.
#[derive(Debug)]
pub(super) struct CatalogChanges {
    pub(super) index: u64,
    parts: BTreeSet<CatalogPart>,
}

impl CatalogIndexes {
    /// Returns the indexes after everything has changed.
    pub(super) fn all_at(index: u64) -> Self {
        Self {
            nodes: index,
            names: index,
            instances: index,
            checks: index,
            passing: index,
            warning: index,
            critical: index,
            last_node_removal: index,
            last_service_removal: index,
        }
    }

    /// Returns the index of the last change.
    pub fn last(&self) -> u64 {
        let Self { nodes, names, instances, checks, .. } = self;
        // Every change raises one of these.
        *nodes.max(names).max(instances).max(checks)
    }

    /// Returns the parts whose indexes differ from `previous`.
    pub(super) fn differing(&self, previous: &Self) -> impl Iterator<Item = CatalogPart> {
        let statuses = [CheckStatus::Passing, CheckStatus::Warning, CheckStatus::Critical];
        let checks = [None].into_iter().chain(statuses.map(Some)).map(CatalogPart::Checks);
        let parts = [CatalogPart::Nodes, CatalogPart::Names, CatalogPart::Instances];
        parts.into_iter().chain(checks).filter(|part| self.get(part) != previous.get(part))
    }

    fn get(&self, part: &CatalogPart) -> u64 {
        *self.clone().get_mut(part)
    }

    /// Returns the index of a part, or that of the last removal of such a part if it belongs to a
    /// single node or service.
    fn get_mut(&mut self, part: &CatalogPart) -> &mut u64 {
        match part {
            CatalogPart::Nodes => &mut self.nodes,
            CatalogPart::Names => &mut self.names,
            CatalogPart::Gateways | CatalogPart::Instances => &mut self.instances,
            CatalogPart::Checks(None) => &mut self.checks,
            CatalogPart::Checks(Some(CheckStatus::Passing)) => &mut self.passing,
            CatalogPart::Checks(Some(CheckStatus::Warning)) => &mut self.warning,
            CatalogPart::Checks(Some(CheckStatus::Critical)) => &mut self.critical,
            CatalogPart::Node(_) | CatalogPart::NodeChecks(_) => &mut self.last_node_removal,
            CatalogPart::Service(_) | CatalogPart::Health(_) | CatalogPart::ServiceChecks(_) => {
                &mut self.last_service_removal
            }
        }
    }
}

impl CatalogChanges {
    pub(super) fn at(index: u64) -> Self {
        Self { index, parts: BTreeSet::new() }
    }

    /// Marks a part as changed.
    pub(super) fn add(&mut self, part: CatalogPart) {
        self.parts.insert(part);
    }

    /// Marks everything that shows an instance of this service as changed.
    pub(super) fn add_groups(&mut self, service: &CatalogService) {
        for group in groups_of(service) {
            self.add(CatalogPart::Service(group.clone()));
            self.add(CatalogPart::Health(group));
        }
    }
}

impl Catalog {
    /// Returns the index of the last change of a part; 0 if there was none.
    pub fn index_of(&self, part: &CatalogPart) -> u64 {
        let own_index = match part {
            CatalogPart::Node(key) => self.hosts.get(key).map(|host| host.index),
            CatalogPart::NodeChecks(key) => self.hosts.get(key).map(|host| host.checks_index),
            CatalogPart::Service(key) => self.groups.get(key).map(|group| group.index),
            CatalogPart::Health(key) => self.groups.get(key).map(|group| group.health_index),
            CatalogPart::ServiceChecks(key) => self.groups.get(key).map(|group| group.checks_index),
            CatalogPart::Gateways => Some(self.gateways.index()),
            _ => None,
        };
        own_index.unwrap_or_else(|| self.indexes.get(part))
    }

    /// Raises the indexes of the changed parts, and adds the parts to `touched`.
    pub(super) fn commit_changes(&mut self, changes: CatalogChanges, touched: &mut ChangeSet) {
        for part in &changes.parts {
            match self.own_index_mut(part) {
                Some(index) => *index = changes.index,
                None => *self.indexes.get_mut(part) = changes.index,
            }
        }
        touched.catalog_parts.extend(changes.parts);
    }

    /// Returns the index of a part of an existing node or service.
    fn own_index_mut(&mut self, part: &CatalogPart) -> Option<&mut u64> {
        match part {
            CatalogPart::Node(key) => Some(&mut self.host_mut(key)?.index),
            CatalogPart::NodeChecks(key) => Some(&mut self.host_mut(key)?.checks_index),
            CatalogPart::Service(key) => Some(&mut self.group_mut(key)?.index),
            CatalogPart::Health(key) => Some(&mut self.group_mut(key)?.health_index),
            CatalogPart::ServiceChecks(key) => Some(&mut self.group_mut(key)?.checks_index),
            _ => None,
        }
    }
}
