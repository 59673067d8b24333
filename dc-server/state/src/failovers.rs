//! The ceilings of the targets that lookups of a service have left, completely or in part.
//!
//! The leader decides them. All servers follow them, also after a restart. The module `migrations` encodes them.

use api::catalog::Text;

use crate::{ChangeSet, catalog::FoldedKey, service_table::ServiceTable};

pub type FailoverTable = ServiceTable<ServiceFailover>;

/// The failover of a service. The default removes the record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceFailover {
    pub ceilings: Vec<StoredCeiling>,
    /// The target whose instances answer even if their checks fail, because health checks alone would have removed too
    /// many instances.
    pub unchecked_target: Option<Text>,
}

/// The limit on the lookups of a target. It falls with the target's health, and only rises by the rules
/// for a return.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredCeiling {
    pub target: Text,
    /// Below 100.
    pub percent: u8,
    pub cause: CeilingCause,
    pub phase: ReturnPhase,
    /// How often in a row the target has failed again soon after a return.
    pub relapses: u8,
}

/// Why a ceiling has fallen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CeilingCause {
    #[default]
    Failure,
    /// A failure of the connection to the target. The callers beside it have not noticed that.
    Connection,
    /// Only errors that callers report. If a step of that move is taken back, the ceiling rises without a hold-down time.
    Errors,
    /// The target lacks instances, but has not failed. That needs no alert and no operator.
    Deployment,
    /// The target is healthy, but waits for an operator in its own datacenter.
    RemoteWait,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReturnPhase {
    /// Waits for the target to recover, for an operator if the return is manual, and for the hold-down time.
    #[default]
    Waiting,
    /// The same, but needs no operator any more.
    Permitted,
    /// The hold-down time is over, and the steps have begun.
    Rising,
}

impl FailoverTable {
    /// Adds the waits of the cluster that this one replaces.
    pub(super) fn adopt(&mut self, index: u64, earlier: &Self, touched: &mut ChangeSet) {
        let changes = self.with_waits_of(earlier.all());
        self.update(index, changes, touched);
    }

    /// Returns the records that change if this table gets the ceilings of the `earlier` records that wait after a failure.
    /// No ceiling rises by that, and no wait ends.
    pub fn with_waits_of<'a>(
        &self,
        earlier: impl Iterator<Item = (&'a FoldedKey, &'a ServiceFailover)>,
    ) -> Vec<(FoldedKey, ServiceFailover)> {
        let mut changes = Vec::new();
        for (service, saved) in earlier {
            let present = self.get(service).cloned().unwrap_or_default();
            let mut record = present.clone();
            for wait in saved.ceilings.iter().filter(|stored| stored.awaits_permission()) {
                match record.ceilings.iter_mut().find(|stored| stored.target == wait.target) {
                    Some(own) => {
                        let percent = own.percent.min(wait.percent);
                        *own = StoredCeiling { percent, ..wait.clone() };
                    }
                    None => record.ceilings.push(wait.clone()),
                }
            }
            changes.extend((record != present).then(|| (service.clone(), record)));
        }
        changes
    }
}

impl ServiceFailover {
    pub fn ceiling(&self, target: &str) -> Option<&StoredCeiling> {
        self.ceilings.iter().find(|stored| *stored.target == *target)
    }

    /// Returns whether lookups have moved because something has failed. The alert counts such services.
    pub fn is_failover(&self) -> bool {
        self.ceilings.iter().any(|stored| stored.cause != CeilingCause::Deployment)
    }

    /// Returns whether all lookups are moving back, so that no hold-down time and no operator can delay them.
    pub fn is_returning(&self) -> bool {
        self.unchecked_target.is_none()
            && self.ceilings.iter().all(|stored| stored.phase == ReturnPhase::Rising)
    }
}

impl StoredCeiling {
    /// Returns whether the ceiling waits for an operator if its return is manual.
    pub fn awaits_permission(&self) -> bool {
        self.phase == ReturnPhase::Waiting && self.cause != CeilingCause::Deployment
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_waits_of_an_earlier_cluster_raise_no_ceiling_and_end_no_wait() {
        let record = |percent, phase| ServiceFailover {
            ceilings: vec![StoredCeiling { percent, phase, ..Default::default() }],
            unchecked_target: None,
        };
        let web = FoldedKey::from("web");
        let merged = |present: ServiceFailover, earlier: ServiceFailover| {
            let mut table = FailoverTable::default();
            table.update(1, vec![(web.clone(), present)], &mut ChangeSet::default());
            table.with_waits_of([(&web, &earlier)].into_iter()).pop().map(|(_, record)| record)
        };

        let waiting = |percent| record(percent, ReturnPhase::Waiting);
        let rising = |percent| record(percent, ReturnPhase::Rising);
        assert_eq!(merged(ServiceFailover::default(), waiting(0)), Some(waiting(0)));
        assert_eq!(merged(rising(30), waiting(50)), Some(waiting(30)));
        assert_eq!(merged(waiting(0), waiting(50)), None);
        assert_eq!(merged(waiting(0), rising(50)), None);
    }
}
