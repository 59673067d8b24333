//! History of instance changes and lookups, and a check that the lookups are consistent with the
//! changes.
//!
//! In each datacenter one writer makes one change at a time, so the number of the last change
//! identifies the state at any moment. A lookup is consistent if, for each datacenter it was served
//! by, its instances are exactly the passing instances after some change, and that state is no
//! older than the age that the answer reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use topology::Datacenter;

/// Relative error of reported ages if clocks drift by 2 %: up to one second of the age is measured
/// by the source's clock and the rest by the clock of the server that has the mirror.
const CLOCK_DRIFT_MAX: f64 = 0.04;

/// Number of an instance in its datacenter.
pub type InstanceNumber = u32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstanceChange {
    pub instance: InstanceNumber,
    /// Whether the instance passes after the change.
    pub passing: bool,
    pub requested_at: Duration,
    pub acknowledged_at: Option<Duration>,
}

/// The answer to a lookup of passing instances.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LookupRecord {
    /// The node that answered.
    pub node: usize,
    pub started_at: Duration,
    pub finished_at: Duration,
    /// Maximum age of the data, as reported by the answer.
    pub age: Duration,
    /// The datacenters that served the answer, as reported by it.
    pub served_by: Vec<Datacenter>,
    /// Each instance with the number of its last change, as the answer shows it.
    pub instances: BTreeSet<(Datacenter, InstanceNumber, usize)>,
}

/// All changes and lookups. Clones share the same history.
#[derive(Clone, Default)]
pub struct LookupHistory(Arc<Mutex<HistoryLog>>);

#[derive(Default)]
struct HistoryLog {
    changes: BTreeMap<Datacenter, Vec<InstanceChange>>,
    lookups: Vec<LookupRecord>,
}

impl LookupHistory {
    /// Records a change and returns its number, starting at 1.
    pub fn begin_change(
        &self,
        dc: &Datacenter,
        instance: InstanceNumber,
        passing: bool,
        now: Duration,
    ) -> usize {
        let mut log = self.0.lock();
        let changes = log.changes.entry(dc.clone()).or_default();
        changes.push(InstanceChange {
            instance,
            passing,
            requested_at: now,
            acknowledged_at: None,
        });
        changes.len()
    }

    pub fn acknowledge_change(&self, dc: &Datacenter, number: usize, now: Duration) {
        if let Some(changes) = self.0.lock().changes.get_mut(dc) {
            changes[number - 1].acknowledged_at = Some(now);
        }
    }

    /// Returns the last change of a datacenter and its number.
    pub fn last_change(&self, dc: &Datacenter) -> Option<(usize, InstanceChange)> {
        let log = self.0.lock();
        let changes = log.changes.get(dc)?;
        Some((changes.len(), *changes.last()?))
    }

    pub fn record_lookup(&self, lookup: LookupRecord) {
        self.0.lock().lookups.push(lookup);
    }

    /// Returns the lookups that started at or after `begin`, in order of their answers.
    pub fn lookups_since(&self, begin: Duration) -> Vec<LookupRecord> {
        self.0.lock().lookups.iter().filter(|lookup| lookup.started_at >= begin).cloned().collect()
    }

    /// Returns when the datacenter started or stopped having passing instances, by request time of
    /// the change. `true` means that it has some.
    pub fn availability_changes(&self, dc: &Datacenter) -> Vec<(Duration, bool)> {
        let log = self.0.lock();
        let changes = log.changes.get(dc).map_or(&[][..], Vec::as_slice);
        let mut availability = vec![(Duration::ZERO, false)];
        for (number, change) in (1..).zip(changes) {
            let some = !passing_instances(dc, changes, number).is_empty();
            if availability.last().is_some_and(|(_, before)| *before != some) {
                availability.push((change.requested_at, some));
            }
        }
        availability
    }

    /// Checks all lookups. Returns their number, and how many were served only by other datacenters
    /// than the node's own.
    ///
    /// # Panics
    ///
    /// If a lookup is inconsistent with the changes.
    pub fn check(&self, home: impl Fn(usize) -> Datacenter) -> (usize, usize) {
        let log = self.0.lock();
        for lookup in &log.lookups {
            for dc in &lookup.served_by {
                let changes = log.changes.get(dc).map_or(&[][..], Vec::as_slice);
                let changed = || {
                    changes.iter().take_while(|change| change.requested_at <= lookup.finished_at)
                };
                let changed =
                    || changed().map(|change| format!("\n{change:?}")).collect::<String>();
                assert!(
                    is_consistent(dc, changes, lookup),
                    "{lookup:?}\nis inconsistent with the changes in {dc}:{}",
                    changed()
                );
            }
            let unexpected =
                lookup.instances.iter().find(|(dc, ..)| !lookup.served_by.contains(dc));
            assert_eq!(unexpected, None, "{lookup:#?}");
        }
        let remote =
            log.lookups.iter().filter(|lookup| !lookup.served_by.contains(&home(lookup.node)));
        (log.lookups.len(), remote.count())
    }
}

/// Tells whether a lookup shows a state of the datacenter that is no older than the reported age.
fn is_consistent(dc: &Datacenter, changes: &[InstanceChange], lookup: &LookupRecord) -> bool {
    let shown: BTreeSet<_> = lookup.instances.iter().filter(|(of, ..)| of == dc).cloned().collect();
    let age = match lookup.age {
        Duration::ZERO => Duration::ZERO,
        age => {
            (age + Duration::from_secs(1)).mul_f64(1.0 + CLOCK_DRIFT_MAX) - Duration::from_secs(1)
        }
    };
    let as_of = lookup.started_at.saturating_sub(age);
    let acknowledged = |change: &InstanceChange| {
        change.acknowledged_at.is_some_and(|acknowledged| acknowledged < as_of)
    };
    let oldest = changes.iter().rposition(acknowledged).map_or(0, |last| last + 1);
    let newest =
        changes.iter().take_while(|change| change.requested_at <= lookup.finished_at).count();
    (oldest..=newest).any(|number| passing_instances(dc, changes, number) == shown)
}

/// Returns the instances that pass after the first `number` changes, each with the number of its
/// last change.
fn passing_instances(
    dc: &Datacenter,
    changes: &[InstanceChange],
    number: usize,
) -> BTreeSet<(Datacenter, InstanceNumber, usize)> {
    let mut last = BTreeMap::new();
    for (number, change) in (1..=number).zip(changes) {
        last.insert(change.instance, (number, change.passing));
    }
    let passing = last.into_iter().filter(|(_, (_, passing))| *passing);
    passing.map(|(instance, (number, _))| (dc.clone(), instance, number)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dc(name: &str) -> Datacenter {
        Datacenter::new(name).unwrap()
    }

    /// Instance 0 passes from second 1 to 3, instance 1 from second 2.
    fn changes() -> Vec<InstanceChange> {
        let at = |second, instance, passing| InstanceChange {
            instance,
            passing,
            requested_at: Duration::from_secs(second),
            acknowledged_at: Some(Duration::from_secs(second)),
        };
        vec![at(1, 0, true), at(2, 1, true), at(3, 0, false)]
    }

    /// A lookup half a second after `second`.
    fn lookup(second: u64, age: u64, shown: &[(InstanceNumber, usize)]) -> LookupRecord {
        let at = Duration::from_millis(second * 1000 + 500);
        LookupRecord {
            node: 0,
            started_at: at,
            finished_at: at,
            age: Duration::from_secs(age),
            served_by: vec![dc("dc2")],
            instances: shown
                .iter()
                .map(|(instance, number)| (dc("dc2"), *instance, *number))
                .collect(),
        }
    }

    #[test]
    fn lookup_is_consistent_if_correct_at_its_reported_age() {
        let dc = dc("dc2");
        let changes = changes();
        let is_valid = |lookup: LookupRecord| is_consistent(&dc, &changes, &lookup);
        assert!(is_valid(lookup(4, 0, &[(1, 2)])));
        assert!(!is_valid(lookup(4, 0, &[(0, 1), (1, 2)])), "an instance that no longer passes");
        assert!(is_valid(lookup(4, 2, &[(0, 1), (1, 2)])), "both passed two seconds ago");
        assert!(!is_valid(lookup(4, 2, &[(0, 1)])));
        assert!(!is_valid(lookup(4, 4, &[(0, 3), (1, 2)])), "these never passed together");
        assert!(!is_valid(lookup(4, 0, &[])));
        assert!(is_valid(lookup(4, 4, &[])));
    }

    #[test]
    fn availability_changes_list_first_and_last_passing_instance() {
        let history = LookupHistory::default();
        let secs = Duration::from_secs;
        for change in changes() {
            history.begin_change(&dc("dc2"), change.instance, change.passing, change.requested_at);
        }
        history.begin_change(&dc("dc2"), 1, false, secs(5));
        let availability = [(secs(0), false), (secs(1), true), (secs(5), false)];
        assert_eq!(history.availability_changes(&dc("dc2")), availability);
    }
}
