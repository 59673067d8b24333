//! The checks of a node, with indexes that keep the cost of a change independent of their number.

use std::collections::{BTreeMap, BTreeSet};

use api::catalog::{CheckStatus, Text};
use imbl::OrdMap;
use tokio::time::Instant;

use super::{spellings::Spellings, state::LocalCheck};

/// Numbers of critical checks. Copies share memory, and comparing two of them is as fast as their
/// differences are few.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CriticalChecks {
    /// By the ID of the service, which is empty for checks of the node.
    pub by_service_id: OrdMap<Text, u32>,
    /// By the name of the service, which is empty for checks of the node.
    pub by_service_name: OrdMap<Text, u32>,
}

/// IDs of checks by the ID of their service, which is empty for checks of the node.
#[derive(Debug, Default)]
struct IdsByService(BTreeMap<Text, BTreeSet<Text>>);

#[derive(Debug, Default)]
pub(super) struct CheckTable {
    entries: BTreeMap<Text, LocalCheck>,
    spellings: Spellings,
    by_service: IdsByService,
    /// The checks that the catalog does not match.
    unsynced: IdsByService,
    deadlines: BTreeSet<(Instant, Text)>,
    pub(super) critical: CriticalChecks,
    /// The statuses of the checks that have had a result. Copies share memory.
    pub(super) reported: OrdMap<Text, CheckStatus>,
}

impl CheckTable {
    pub(super) fn get(&self, id: &str) -> Option<&LocalCheck> {
        self.entries.get(id)
    }

    pub(super) fn get_ignoring_case(&self, id: &str) -> Option<&LocalCheck> {
        self.spellings.find(&self.entries, id)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &LocalCheck> {
        self.entries.values()
    }

    pub(super) fn ids(&self) -> Vec<Text> {
        self.entries.keys().cloned().collect()
    }

    /// Returns the checks of a service, or of the node for an empty ID.
    pub(super) fn of_service(&self, service: &str) -> impl Iterator<Item = &LocalCheck> {
        self.by_service.get(service).filter_map(|id| self.entries.get(id))
    }

    /// Returns the checks of a service that the catalog does not match.
    pub(super) fn unsynced_of(&self, service: &str) -> impl Iterator<Item = &LocalCheck> {
        self.unsynced.get(service).filter_map(|id| self.entries.get(id))
    }

    /// Returns the IDs of the services with such checks.
    pub(super) fn unsynced_services(&self) -> impl Iterator<Item = &Text> {
        self.unsynced.0.keys()
    }

    /// Returns the earliest deadline of a check.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Returns the checks with a deadline that has passed.
    pub(super) fn due(&self, now: Instant) -> Vec<Text> {
        let due = self.deadlines.iter().take_while(|(at, _)| *at <= now);
        due.map(|(_, id)| id.clone()).collect()
    }

    /// Adds a check. Replaces the one with the same ID.
    pub(super) fn insert(&mut self, entry: LocalCheck) {
        let id = entry.check.id.clone();
        self.remove(&id);
        self.spellings.insert(&id);
        self.by_service.insert(&entry.check.service_id, &id);
        if !entry.in_sync {
            self.unsynced.insert(&entry.check.service_id, &id);
        }
        if let Some(at) = entry.deadline() {
            self.deadlines.insert((at, id.clone()));
        }
        if entry.check.status == CheckStatus::Critical {
            increment(&mut self.critical.by_service_id, &entry.check.service_id);
            increment(&mut self.critical.by_service_name, &entry.check.service_name);
        }
        if entry.has_result() {
            self.reported.insert(id.clone(), entry.check.status);
        }
        self.entries.insert(id, entry);
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<LocalCheck> {
        let entry = self.entries.remove(id)?;
        self.spellings.remove(&entry.check.id);
        self.reported.remove(id);
        self.by_service.remove(&entry.check.service_id, id);
        self.unsynced.remove(&entry.check.service_id, id);
        if let Some(at) = entry.deadline() {
            self.deadlines.remove(&(at, entry.check.id.clone()));
        }
        if entry.check.status == CheckStatus::Critical {
            decrement(&mut self.critical.by_service_id, &entry.check.service_id);
            decrement(&mut self.critical.by_service_name, &entry.check.service_name);
        }
        Some(entry)
    }

    /// Changes a check. Returns `None` if it does not exist.
    pub(super) fn update<T>(
        &mut self,
        id: &str,
        change: impl FnOnce(&mut LocalCheck) -> T,
    ) -> Option<T> {
        let mut entry = self.remove(id)?;
        let result = change(&mut entry);
        self.insert(entry);
        Some(result)
    }
}

impl IdsByService {
    fn get(&self, service: &str) -> impl Iterator<Item = &Text> {
        self.0.get(service).into_iter().flatten()
    }

    fn insert(&mut self, service: &Text, id: &Text) {
        self.0.entry(service.clone()).or_default().insert(id.clone());
    }

    fn remove(&mut self, service: &str, id: &str) {
        if let Some(ids) = self.0.get_mut(service) {
            ids.remove(id);
            if ids.is_empty() {
                self.0.remove(service);
            }
        }
    }
}

fn increment(counts: &mut OrdMap<Text, u32>, key: &Text) {
    *counts.entry(key.clone()).or_default() += 1;
}

fn decrement(counts: &mut OrdMap<Text, u32>, key: &Text) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => drop(counts.remove(key)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use api::{acl::Secret, catalog::HealthCheck, definition::CheckDefinition};
    use proptest::prelude::*;

    use super::*;
    use crate::local::state::DefinitionSource;

    /// A check with the number of its service, 0 for the node.
    fn entry(id: u8, service: u8, status: CheckStatus) -> LocalCheck {
        let service = if service == 0 { Text::default() } else { service.to_string().into() };
        let definition = CheckDefinition::maintenance(None, "");
        LocalCheck {
            check: HealthCheck {
                id: id.to_string().into(),
                service_id: service.clone(),
                service_name: service,
                status,
                ..HealthCheck::default()
            },
            definition: CheckDefinition { token: Secret::default(), ..definition },
            source: DefinitionSource::Api,
            in_sync: false,
            output_sync_at: None,
            reported_use: Default::default(),
            expires_at: None,
            critical_since: None,
            has_reported: true,
            has_started: true,
        }
    }

    /// Returns the IDs that a scan of all checks finds, and those that the table returns.
    fn ids<'a>(
        table: &'a CheckTable,
        found: impl Iterator<Item = &'a LocalCheck>,
        is_wanted: impl Fn(&LocalCheck) -> bool,
    ) -> [Vec<&'a Text>; 2] {
        let scanned = table.all().filter(|entry| is_wanted(entry)).map(|entry| &entry.check.id);
        [scanned.collect(), found.map(|entry| &entry.check.id).collect()]
    }

    proptest! {
        #[test]
        fn indexes_match_the_checks(
            steps in prop::collection::vec((0..6u8, 0..3u8, 0..5u8, 0..4u64), 0..40),
        ) {
            let start = Instant::now();
            let mut table = CheckTable::default();
            for (id, service, action, seconds) in steps {
                let at = start + Duration::from_secs(seconds);
                match action {
                    0 => drop(table.remove(&id.to_string())),
                    1 => table.insert(entry(id, service, CheckStatus::Critical)),
                    2 => table.insert(entry(id, service, CheckStatus::Passing)),
                    3 => drop(table.update(&id.to_string(), |entry| {
                        (entry.in_sync, entry.expires_at) = (true, Some(at));
                    })),
                    _ => drop(table.update(&id.to_string(), |entry| {
                        (entry.check.status, entry.output_sync_at) = (CheckStatus::Critical, Some(at));
                    })),
                }
            }
            for service in ["", "1", "2"] {
                let is_own = |entry: &LocalCheck| *entry.check.service_id == *service;
                let [scanned, found] = ids(&table, table.of_service(service), is_own);
                prop_assert_eq!(scanned, found);
                let is_unsynced = |entry: &LocalCheck| is_own(entry) && !entry.in_sync;
                let [scanned, found] = ids(&table, table.unsynced_of(service), is_unsynced);
                prop_assert_eq!(&scanned, &found);
                let is_listed = table.unsynced_services().any(|id| **id == *service);
                prop_assert_eq!(is_listed, !found.is_empty());
                let is_critical =
                    |it: &&LocalCheck| is_own(it) && it.check.status == CheckStatus::Critical;
                let critical = table.all().filter(is_critical).count();
                let counts = &table.critical;
                for counts in [&counts.by_service_id, &counts.by_service_name] {
                    prop_assert_eq!(counts.get(service).map_or(0, |count| *count as usize), critical);
                }
            }
            prop_assert_eq!(table.next_deadline(), table.all().filter_map(LocalCheck::deadline).min());
            let now = start + Duration::from_secs(1);
            let due = table.all().filter(|it| it.deadline().is_some_and(|at| at <= now)).count();
            prop_assert_eq!(table.due(now).len(), due);
        }
    }
}
