//! The size of each target of each service with a failover policy: how many instances it normally has.
//!
//! The leader decides when a size changes. All servers follow it, also after a restart.

use std::collections::{BTreeMap, BTreeSet};

use api::catalog::{StrMap, Text};
use serde::{Deserialize, Serialize};

use crate::{ChangeSet, service_table::ServiceTable};

pub type SizeTable = ServiceTable<ServiceSizes>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceSizes {
    /// The parts of the service that callers look up. Each has sizes and ceilings of its own.
    #[serde(rename = "s", skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<LookupScope>,
    /// By the name of the target, as in its ceiling.
    #[serde(rename = "t")]
    pub targets: Vec<(Text, TargetSize)>,
}

/// The instances of a service that a lookup asks for. The default is the whole service, or its default subset.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct LookupScope {
    #[serde(rename = "s", skip_serializing_if = "Option::is_none")]
    pub subset: Option<Text>,
    #[serde(rename = "f", skip_serializing_if = "Option::is_none")]
    pub filter: Option<Box<InstanceFilter>>,
}

/// The conditions by which a caller selects instances. An instance must meet all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceFilter {
    pub tags: Vec<Text>,
    pub node_meta: StrMap,
    pub expression: Text,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TargetSize {
    pub instances: u64,
    /// The sum of the weights of that many instances, from the last time that none of them was missing in the catalog.
    pub weight: u64,
    /// The failed instances that the target has done without, because it had enough healthy ones.
    pub spare: u64,
    /// How far the target has been scaled in since its healthy instances last reached its size. `removed <= instances`.
    pub removed: u64,
}

impl SizeTable {
    /// Takes over the sizes in the snapshot of the cluster that this one replaces, unless a target has grown since.
    pub(super) fn adopt(&mut self, index: u64, snapshot: &Self, touched: &mut ChangeSet) {
        let mut changes = Vec::new();
        for (service, saved) in snapshot.all() {
            let present = self.get(service).cloned().unwrap_or_default();
            let mut targets = BTreeMap::from_iter(present.targets);
            for (name, size) in &saved.targets {
                let known = targets.entry(name.clone()).or_default();
                if size.instances >= known.instances {
                    *known = *size;
                }
            }

            let scopes = BTreeSet::from_iter(present.scopes.iter().chain(&saved.scopes).cloned());
            let sizes =
                ServiceSizes { scopes: Vec::from_iter(scopes), targets: Vec::from_iter(targets) };
            changes.push((service.clone(), sizes));
        }
        self.update(index, changes, touched);
    }
}

impl ServiceSizes {
    pub fn get(&self, target: &str) -> Option<TargetSize> {
        self.targets.iter().find(|(name, _)| **name == *target).map(|(_, size)| *size)
    }
}
