//! What the leader has observed of the instances of each service with a failover policy, in all datacenters.
//!
//! The catalog only says which instances are unhealthy now. These records add whether they have ever passed, whether
//! others have replaced them, and how many are gone. All servers compute the same normal sizes from them, also after a
//! restart.

use std::collections::BTreeMap;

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

/// The instances of a target when they were last counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TargetSize {
    #[serde(rename = "h")]
    pub healthy: Amount,
    #[serde(rename = "u", skip_serializing_if = "Amount::is_empty")]
    pub unhealthy: Amount,
    /// Instances with a higher create index have not been counted, except for the oldest ones.
    #[serde(rename = "i")]
    pub newest: u64,
    /// The unhealthy instances that have passed before, and that no other instance has replaced.
    /// `failed <= unhealthy.instances`.
    #[serde(rename = "f", skip_serializing_if = "crate::is_zero")]
    pub failed: u64,
    /// Instances that were deregistered after they had failed.
    #[serde(rename = "g", skip_serializing_if = "Amount::is_empty")]
    pub lost: Amount,
    /// Instances that were deregistered while passing.
    #[serde(rename = "l", skip_serializing_if = "Amount::is_empty")]
    pub left: Amount,
    /// Healthy instances that have made the target larger lately. Each may turn out to replace one that is deregistered while passing.
    #[serde(rename = "a", skip_serializing_if = "crate::is_zero")]
    pub added: u64,
    /// Healthy instances that are so new that each may turn out to replace an older one that fails.
    #[serde(rename = "j", skip_serializing_if = "crate::is_zero")]
    pub just_added: u64,
    /// Instances that were deregistered while passing in the last minutes, under any policy, and that none has replaced.
    #[serde(rename = "s", skip_serializing_if = "crate::is_zero")]
    pub stopped: u64,
    /// Whether the `stopped` instances are expected back, because the target has been drained or empty since.
    #[serde(rename = "e", skip_serializing_if = "std::ops::Not::not")]
    pub awaits_stopped: bool,
    /// How many instances had passed according to the backup of a rebuilt datacenter. The restored catalog alone cannot tell
    /// failed instances from ones that have never passed. 0 once all instances are confirmed.
    #[serde(rename = "b", skip_serializing_if = "crate::is_zero")]
    pub in_backup: u64,
}

/// A number of instances, and the sum of their weights.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    #[serde(rename = "n")]
    pub instances: u64,
    #[serde(rename = "w")]
    pub weight: u64,
}

impl SizeTable {
    /// Sets [`TargetSize::in_backup`] from the `snapshot` of an earlier cluster.
    pub(super) fn note_backup(&mut self, index: u64, snapshot: &Self, touched: &mut ChangeSet) {
        let mut changes = Vec::new();
        for (service, saved) in snapshot.all() {
            let present = self.get(service).cloned().unwrap_or_default();
            let mut targets = BTreeMap::from_iter(present.targets);
            for (name, size) in &saved.targets {
                let passed = size.in_backup.max(size.healthy.instances + size.failed);
                targets.entry(name.clone()).or_default().in_backup = passed;
            }

            let targets = Vec::from_iter(targets);
            changes.push((service.clone(), ServiceSizes { targets, ..present }));
        }
        self.update(index, changes, touched);
    }
}

impl ServiceSizes {
    pub fn get(&self, target: &str) -> Option<TargetSize> {
        self.targets.iter().find(|(name, _)| **name == *target).map(|(_, size)| *size)
    }
}

impl TargetSize {
    /// Returns whether an instance is missing because it has failed.
    pub fn has_failed(self) -> bool {
        self.failed > 0 || !self.lost.is_empty()
    }
}

impl Amount {
    pub fn is_empty(&self) -> bool {
        self.instances == 0
    }

    /// Returns some of the instances, at their mean weight. `instances` may exceed their number.
    pub fn part(self, instances: u64) -> Self {
        let instances = instances.min(self.instances);
        Self { instances, weight: self.weight * instances / self.instances.max(1) }
    }

    pub fn plus(self, other: Self) -> Self {
        Self { instances: self.instances + other.instances, weight: self.weight + other.weight }
    }

    pub fn minus(self, other: Self) -> Self {
        let instances = self.instances.saturating_sub(other.instances);
        Self { instances, weight: self.weight.saturating_sub(other.weight) }
    }
}
