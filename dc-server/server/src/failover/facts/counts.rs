//! The number of instances of each service in each datacenter. Every server updates it when a catalog changes, because
//! visiting the instances would be most of the cost of a decision.
//!
//! A short history lets the status tell a restart from a failure. Points in time count from the start of the server.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::failover_policy::InstanceCount;
use foldhash::fast::RandomState;
use imbl::{GenericHashMap, shared_ptr::DefaultSharedPtr};
use state::{
    catalog::{Catalog, CatalogPart, FoldedKey},
    view::CurrentState,
};
use tokio::task::coop::consume_budget;
use topology::Datacenter;

use super::{target::FailoverTarget, view::FederationView};
use crate::query::{self, StateVersion};

/// How long an instance may be away for a restart. This is below a minute, so that the status shows every failure within one.
pub(crate) const RESTART_TIME: Duration = Duration::from_secs(45);

/// The instance counts of all services. Clones share their data, so each view can cheaply have its own.
#[derive(Debug, Clone, Default)]
pub struct InstanceCounts {
    /// Each decision reads several entries of a service, so they are stored together, behind a fast hash.
    services: GenericHashMap<FoldedKey, Arc<Vec<CountEntry>>, RandomState, DefaultSharedPtr>,
}

/// A service with instances in one datacenter.
#[derive(Debug, Clone)]
pub struct CountEntry {
    pub dc: Datacenter,
    pub count: InstanceCount,
    /// When this server first saw the newest instance.
    pub registered_at: Duration,
    /// Until when the failed instances may only be restarting; `None` if there are none.
    restart_end: Option<Duration>,
    /// Recent numbers of healthy instances above the present one, each with the time when it ended.
    peaks: Vec<(usize, Duration)>,
    /// The version of the service's instances and checks when they were counted.
    counted: StateVersion,
}

/// Keeps [`InstanceCounts`] up to date.
#[derive(Debug, Default)]
pub struct CountWriter {
    pub counts: InstanceCounts,
    /// The catalog of each datacenter at the last update, to find the services that have changed
    /// since. The number is the lineage of its state, which changes when the whole state is
    /// replaced; all services of both states are then counted again.
    catalogs: BTreeMap<Datacenter, (u64, Catalog)>,
}

impl CountWriter {
    /// Counts the services that have changed in any datacenter since the last call, and returns them.
    pub async fn update(&mut self, view: &FederationView, now: Duration) -> BTreeSet<FoldedKey> {
        let mut changed = BTreeSet::new();
        for (dc, (_, catalog)) in self.catalogs.extract_if(.., |dc, _| view.state(dc).is_none()) {
            for service in catalog.changed_services(&Catalog::default()) {
                self.counts.set(service, &dc, None);
                changed.insert(service.clone());
            }
        }

        for datacenter in view.datacenters() {
            let Some(state) = &datacenter.state else { continue };
            for service in self.changed_services(&datacenter.name, state) {
                consume_budget().await;
                let entry = self.count(view, &datacenter.name, state, &service, now);
                self.counts.set(&service, &datacenter.name, entry);
                changed.insert(service);
            }
        }
        changed
    }

    fn changed_services(&mut self, dc: &Datacenter, state: &CurrentState) -> BTreeSet<FoldedKey> {
        let catalog = state.catalog();
        let empty = Catalog::default();
        match self.catalogs.insert(dc.clone(), (state.lineage(), catalog.clone())) {
            Some((lineage, before)) if lineage == state.lineage() => {
                let has_changed = before.version() != catalog.version();
                let services = has_changed.then(|| catalog.changed_services(&before));
                services.into_iter().flatten().cloned().collect()
            }
            // The new state may lack services of the replaced one.
            replaced => {
                let catalogs = replaced.iter().map(|(_, before)| before).chain([catalog]);
                catalogs.flat_map(|all| all.changed_services(&empty)).cloned().collect()
            }
        }
    }

    /// Returns `None` for a service without instances.
    fn count(
        &self,
        view: &FederationView,
        dc: &Datacenter,
        state: &CurrentState,
        service: &FoldedKey,
        now: Duration,
    ) -> Option<CountEntry> {
        // Counting fails only for invalid filters.
        let lookup = FailoverTarget::local(service.clone()).count_lookup(None);
        let count = query::count(state, dc, &lookup, view.trust(dc))
            .ok()
            .filter(|count| count.total > 0)?;

        let known = self.counts.get(dc, service);
        let unchanged = known.filter(|entry| entry.count.newest >= count.newest);
        let registered_at = unchanged.map_or(now, |entry| entry.registered_at);
        // If instances have already failed when the service is first counted, the age of the
        // failure is unknown, so it is not a restart.
        let restart_end =
            known.map_or(now, |entry| entry.restart_end.unwrap_or(now + RESTART_TIME));
        let levels = known.into_iter().flat_map(|entry| entry.recent_levels(now));
        Some(CountEntry {
            dc: dc.clone(),
            count,
            registered_at,
            restart_end: (count.failed() > 0).then_some(restart_end),
            peaks: levels.filter(|(healthy, _)| *healthy > count.healthy).collect(),
            counted: health_version(state, service),
        })
    }
}

impl CountEntry {
    /// Returns whether `expected` instances were healthy within the [`RESTART_TIME`] before `now`, and failures began no earlier.
    pub fn may_be_restarting(&self, expected: usize, now: Duration) -> bool {
        self.restart_end.is_none_or(|end| now < end)
            && self.recent_levels(now).any(|(healthy, _)| healthy >= expected)
    }

    /// Returns the peaks within the [`RESTART_TIME`] before `now`, and the present number.
    fn recent_levels(&self, now: Duration) -> impl Iterator<Item = (usize, Duration)> {
        let recent = self.peaks.iter().filter(move |(_, end)| now < *end + RESTART_TIME);
        recent.copied().chain([(self.count.healthy, now)])
    }
}

impl InstanceCounts {
    pub fn get(&self, dc: &Datacenter, service: &FoldedKey) -> Option<&CountEntry> {
        self.services.get(service)?.iter().find(|entry| entry.dc == *dc)
    }

    /// Returns the count of all instances of a service in `state`, the state of `dc`; `None` if the
    /// service has no entry, or its instances have changed since the last update.
    pub fn current(
        &self,
        dc: &Datacenter,
        state: &CurrentState,
        service: &FoldedKey,
    ) -> Option<InstanceCount> {
        let entry = self.get(dc, service)?;
        (entry.counted == health_version(state, service)).then_some(entry.count)
    }

    /// Returns whether a service has an instance in any datacenter.
    pub fn contains(&self, service: &FoldedKey) -> bool {
        self.services.contains_key(service)
    }

    /// Returns the services with their entries, in no particular order.
    pub fn by_service(&self) -> impl Iterator<Item = (&FoldedKey, &[CountEntry])> {
        self.services.iter().map(|(service, entries)| (service, entries.as_slice()))
    }

    /// Returns all entries with their services, in no particular order.
    pub fn all(&self) -> impl Iterator<Item = (&FoldedKey, &CountEntry)> {
        let services = self.by_service();
        services.flat_map(|(service, entries)| entries.iter().map(move |entry| (service, entry)))
    }

    fn set(&mut self, service: &FoldedKey, dc: &Datacenter, entry: Option<CountEntry>) {
        let others = self.services.get(service).into_iter().flat_map(|entries| entries.iter());
        let mut entries =
            Vec::from_iter(others.filter(|known| known.dc != *dc).cloned().chain(entry));
        entries.shrink_to_fit();
        if entries.is_empty() {
            self.services.remove(service);
        } else {
            self.services.insert(service.clone(), Arc::new(entries));
        }
    }
}

fn health_version(state: &CurrentState, service: &FoldedKey) -> StateVersion {
    query::version(state, &CatalogPart::Health(service.clone()))
}

#[cfg(test)]
mod tests {
    use state::{ReplicatedState, view::StateView};

    use super::*;
    use crate::failover::fixture::{TestFederation, dc};

    #[tokio::test]
    async fn a_count_is_current_until_its_own_service_changes() {
        let mut federation = TestFederation::new(1);
        federation.register(1, "web", "a", 2, 0);
        federation.register(1, "db", "a", 2, 0);
        let mut writer = CountWriter::default();
        writer.update(&federation.views()[0], Duration::ZERO).await;

        federation.register(1, "db", "a", 1, 1);
        let view = federation.views().remove(0);
        let current = |name: &str| writer.counts.current(&dc(1), view.rules(), &name.into());
        assert_eq!(["web", "db"].map(|name| current(name).map(|it| it.healthy)), [Some(2), None]);
    }

    #[tokio::test]
    async fn entries_end_with_their_state_and_their_datacenter() {
        let mut federation = TestFederation::new(2);
        federation.register(1, "web", "a", 2, 0);
        federation.register(2, "db", "a", 2, 0);
        let mut writer = CountWriter::default();
        writer.update(&federation.views()[0], Duration::ZERO).await;

        let replaced = StateView::default();
        replaced.replace(ReplicatedState::default());
        let changed = writer
            .update(&FederationView::new(dc(1), replaced.load(), None, []), Duration::ZERO)
            .await;
        assert_eq!((changed.len(), writer.counts.all().count()), (2, 0));
    }
}
