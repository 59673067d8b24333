//! The ceilings of the targets that lookups of a service have left, completely or in part.
//!
//! The leader decides them. All servers follow them, also after a restart.

use std::sync::Arc;

use api::catalog::Text;
use imbl::{OrdMap, ordmap::DiffItem};
use serde::{Deserialize, Serialize};

use crate::{ChangeSet, catalog::FoldedKey, range_after};

/// The failover of a service. Versions before 0.4 neither know nor keep `ceilings`; they follow `target`,
/// `returning`, `left` and `may_return`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceFailover {
    #[serde(rename = "c", default, skip_serializing_if = "Vec::is_empty")]
    pub ceilings: Vec<StoredCeiling>,
    /// The first target that answers and is not in `left`. Empty: the record is removed.
    #[serde(rename = "t")]
    pub target: Text,
    /// The better target that lookups are returning to.
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    pub returning: Option<ReturningLookups>,
    /// The targets that lookups have left, with the numbers of healthy instances that they had.
    #[serde(rename = "b", default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<(Text, u32)>,
    /// Whether a person has permitted the return, although the policy does not.
    #[serde(rename = "a", default, skip_serializing_if = "std::ops::Not::not")]
    pub may_return: bool,
    /// Whether the target's instances answer even if their checks fail: health checks alone would
    /// have removed too many instances.
    #[serde(rename = "k", default, skip_serializing_if = "std::ops::Not::not")]
    pub ignores_checks: bool,
}

/// The limit on the lookups of a target. It falls with the target's health, and only rises by the rules
/// for a return.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredCeiling {
    #[serde(rename = "t")]
    pub target: Text,
    /// Below 100.
    #[serde(rename = "p")]
    pub percent: u8,
    /// The sum of the weights of the target's healthy instances before they failed.
    #[serde(rename = "n")]
    pub normal: u64,
    /// Whether the hold-down time is over, and the steps have begun.
    #[serde(rename = "r", skip_serializing_if = "std::ops::Not::not")]
    pub is_rising: bool,
    /// Whether it may rise although the policy waits for an operator.
    #[serde(rename = "a", skip_serializing_if = "std::ops::Not::not")]
    pub may_return: bool,
    /// Whether only errors have lowered it. If a step of that move is taken back, it rises without a hold-down time.
    #[serde(rename = "e", skip_serializing_if = "std::ops::Not::not")]
    pub follows_errors: bool,
    /// How often in a row the target has failed again soon after a return.
    #[serde(rename = "f")]
    pub relapses: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturningLookups {
    #[serde(rename = "t")]
    pub target: Text,
    /// The percentage of the lookups that have returned.
    #[serde(rename = "p")]
    pub percent: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFailover {
    #[serde(rename = "f")]
    pub failover: ServiceFailover,
    /// The index of its last change.
    #[serde(rename = "m")]
    pub modify_index: u64,
}

/// By service, in lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FailoverTable {
    services: OrdMap<FoldedKey, Arc<StoredFailover>>,
}

impl FailoverTable {
    pub fn get(&self, service: &FoldedKey) -> Option<&StoredFailover> {
        self.services.get(service).map(|stored| &**stored)
    }

    pub fn all(&self) -> impl Iterator<Item = (&FoldedKey, &ServiceFailover)> {
        self.services.iter().map(|(service, stored)| (service, &stored.failover))
    }

    /// Returns the services whose records were written or removed since an earlier version of the table.
    pub fn changed_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a FoldedKey> {
        earlier.services.diff(&self.services).map(|change| match change {
            DiffItem::Add(service, _) | DiffItem::Remove(service, _) => service,
            DiffItem::Update { new: (service, _), .. } => service,
        })
    }

    pub(super) fn update(
        &mut self,
        index: u64,
        changes: Vec<(FoldedKey, ServiceFailover)>,
        touched: &mut ChangeSet,
    ) {
        for (service, failover) in changes {
            touched.failovers.push(service.clone());
            if failover.target.is_empty() {
                drop(self.services.remove(&service))
            } else {
                self.restore((service, StoredFailover { failover, modify_index: index }))
            }
        }
    }

    pub(super) fn restore(&mut self, (service, stored): (FoldedKey, StoredFailover)) {
        self.services.insert(service, Arc::new(stored));
    }

    pub(super) fn after(
        &self,
        last: Option<&FoldedKey>,
    ) -> impl Iterator<Item = (FoldedKey, (&FoldedKey, &StoredFailover))> {
        let rest = self.services.range::<_, str>(range_after(last));
        rest.map(|(service, stored)| (service.clone(), (service, &**stored)))
    }
}
