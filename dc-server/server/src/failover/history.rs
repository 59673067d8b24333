//! The normal capacity of each service in each datacenter: the sum of the weights of its instances
//! when none has failed. Every server tracks it. Points in time count from the start of the server.
//!
//! - When a server first sees a service, its registered instances are the normal capacity.
//! - A larger healthy capacity becomes normal when it has lasted as long as the previous one, at
//!   most for [`SETTLING_TIME`]. So neither starting instances nor the surge of a blue-green
//!   deployment count.
//! - A smaller registered size becomes normal after the settling time. So the normal capacity
//!   survives the failure of instances, and their deregistration until a scheduler has replaced
//!   them. The highest registered capacity within the settling time is the settled size.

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

use crate::query::{self, StateVersion};

/// How long a smaller registered size must last to become the normal capacity, and the longest that
/// a larger healthy capacity must last. This is longer than most deployments pause, and than a
/// scheduler needs to replace instances.
pub const SETTLING_TIME: Duration = Duration::from_secs(10 * 60);

/// The number of periods whose extreme values are kept: the current one, and five of two minutes that cover
/// the settling time. A value is therefore forgotten after 10 to 12 minutes.
const PERIODS: usize = 6;
const PERIOD: Duration = Duration::from_secs(SETTLING_TIME.as_secs() / (PERIODS as u64 - 1));

/// The recent capacity of each service in each datacenter. Clones share their data, so each view can have
/// one.
#[derive(Debug, Clone, Default)]
pub struct HealthHistory {
    /// Each decision reads several entries of a service, so they are stored together, behind a fast hash.
    services: GenericHashMap<FoldedKey, Arc<Vec<HistoryEntry>>, RandomState, DefaultSharedPtr>,
    /// The time of the last update.
    now: Duration,
}

/// The history of a service in one datacenter.
#[derive(Debug, Clone)]
struct HistoryEntry {
    dc: Datacenter,
    health: RecentHealth,
    /// The version of the service's instances and checks when they were last counted.
    counted: StateVersion,
}

/// Keeps a [`HealthHistory`] up to date.
#[derive(Debug, Default)]
pub struct HistoryWriter {
    pub history: HealthHistory,
    /// The catalog of each datacenter at the last update, to find the services that have changed
    /// since. The number is the lineage of its state, which changes when the whole state is
    /// replaced; all services of both states are then counted again.
    catalogs: BTreeMap<Datacenter, (u64, Catalog)>,
    period_began: Duration,
}

/// The present and recent capacity of one service in one datacenter.
#[derive(Debug, Clone, Copy)]
pub struct RecentHealth {
    count: InstanceCount,
    /// When the healthy capacity has last changed.
    changed_at: Duration,
    /// The normal capacity as of `changed_at`, and the time since which it has been normal.
    /// [`Self::normal_at`] returns the present value.
    normal: (u64, Duration),
    /// The lowest healthy capacity in each period, the current one first. Periods that were not fully
    /// observed have 0, so that they cannot raise the normal capacity.
    lowest: [u64; PERIODS],
    /// The highest registered capacity in each period. Periods before the service was first seen have
    /// `u64::MAX`, so that they cannot lower the normal capacity.
    registered: [u64; PERIODS],
    /// The highest number of healthy instances in each period.
    healthy: [usize; PERIODS],
}

impl HistoryWriter {
    /// Records the present counts of the services that have changed in `state`, the state of `dc`, since the
    /// last call, and adds these services to `changed`. `count` must count all instances of a service in
    /// `dc`.
    pub async fn update(
        &mut self,
        dc: &Datacenter,
        state: &CurrentState,
        count: impl Fn(&FoldedKey) -> InstanceCount,
        now: Duration,
        changed: &mut BTreeSet<FoldedKey>,
    ) {
        let empty = Catalog::default();
        let known = self.catalogs.get(dc).filter(|(lineage, _)| *lineage == state.lineage());
        let before = known.map_or(&empty, |(_, catalog)| catalog);
        if before.version() == state.catalog().version() && known.is_some() {
            return;
        }
        let mut services = Vec::from_iter(state.catalog().changed_services(before).cloned());
        if let Some((_, replaced)) = self.catalogs.get(dc).filter(|_| known.is_none()) {
            // The new state may lack services of the replaced one. Counting a service twice does no harm.
            services.extend(replaced.changed_services(&empty).cloned());
        }
        for service in services {
            consume_budget().await;
            let count = count(&service);
            let counted = health_version(state, &service);
            let entries = Arc::make_mut(self.history.services.entry(service.clone()).or_default());
            let at = entries.iter().position(|entry| entry.dc == *dc).unwrap_or_else(|| {
                let health = RecentHealth::new(count, now);
                entries.reserve_exact(1);
                entries.push(HistoryEntry { dc: dc.clone(), health, counted });
                entries.len() - 1
            });
            entries[at].health.update(count, now);
            entries[at].counted = counted;
            changed.insert(service);
        }
        self.catalogs.insert(dc.clone(), (state.lineage(), state.catalog().clone()));
    }

    /// Advances the history's time to `now`, and begins a new period if one is due. That forgets the oldest
    /// period, and the services that had no instances for the settling time. Returns the services whose
    /// settled size has changed. Call it before [`Self::update`], so that new counts go into the new period.
    pub fn expire(&mut self, now: Duration) -> BTreeSet<FoldedKey> {
        let mut changed = BTreeSet::new();
        self.history.now = now;
        if now < self.period_began + PERIOD {
            return changed;
        }
        self.period_began = now;
        for (service, entries) in std::mem::take(&mut self.history.services) {
            let mut entries = Arc::unwrap_or_clone(entries);
            entries.retain_mut(|HistoryEntry { health, .. }| {
                let before = health.settled_size();
                health.begin_period();
                if health.settled_size() != before {
                    changed.insert(service.clone());
                }
                health.settled_size() > 0
            });
            if !entries.is_empty() {
                self.history.services.insert(service, Arc::new(entries));
            }
        }
        changed
    }

    /// Lowers the normal capacity of a service to `size` at once, because an operator has accepted that size.
    /// Returns whether the capacity was higher before.
    pub fn accept_size(&mut self, dc: &Datacenter, service: &FoldedKey, size: u64) -> bool {
        let Some(entries) = self.history.services.get_mut(service) else { return false };
        let entry = Arc::make_mut(entries).iter_mut().find(|entry| entry.dc == *dc);
        let health = entry.map(|entry| &mut entry.health);
        let Some(health) = health.filter(|health| size < health.normal.0) else { return false };
        health.normal.0 = size;
        true
    }
}

impl HealthHistory {
    pub fn get(&self, dc: &Datacenter, service: &FoldedKey) -> Option<&RecentHealth> {
        self.entry(dc, service).map(|entry| &entry.health)
    }

    /// Returns the count of all instances of a service in `state`, the state of `dc`; `None` if the
    /// history lacks the service, or its instances have changed since the last update.
    pub fn current_count(
        &self,
        dc: &Datacenter,
        state: &CurrentState,
        service: &FoldedKey,
    ) -> Option<InstanceCount> {
        let entry = self.entry(dc, service)?;
        (entry.counted == health_version(state, service)).then_some(entry.health.count)
    }

    /// Returns the normal capacity of a service; `None` if this server has not seen it in `dc` yet,
    /// or has forgotten it after the settling time without instances.
    pub fn normal(&self, dc: &Datacenter, service: &FoldedKey) -> Option<u64> {
        self.get(dc, service).map(|health| health.normal_at(self.now).0)
    }

    /// Returns the numbers of instances of each service in each datacenter as of the last update,
    /// in no particular order.
    pub fn counts(&self) -> impl Iterator<Item = (&FoldedKey, &Datacenter, InstanceCount)> {
        self.entries().map(|(service, entry)| (service, &entry.dc, entry.health.count))
    }

    /// Returns the percentage of the recently healthy instances that health checks alone have removed.
    /// `counts` selects the services to include. `recorded` returns a service's healthy instances from before
    /// a failure that is older than the history, or 0.
    ///
    /// Example: two services had 10 healthy instances each. One now has 4 healthy and 5 failing instances,
    /// and has lost one with its node. The result is 5 / 20 = 25 %.
    pub fn failing_percent(
        &self,
        counts: impl Fn(&Datacenter, &FoldedKey) -> bool,
        recorded: impl Fn(&Datacenter, &FoldedKey) -> usize,
    ) -> usize {
        let mut failing = 0;
        let mut all = 0;
        for (service, HistoryEntry { dc, health, .. }) in
            self.entries().filter(|(service, entry)| counts(&entry.dc, service))
        {
            let before = health.healthy_before().max(recorded(dc, service));
            all += before;
            failing += before.saturating_sub(health.count.healthy).min(health.count.failing);
        }
        failing * 100 / all.max(1)
    }

    fn entry(&self, dc: &Datacenter, service: &FoldedKey) -> Option<&HistoryEntry> {
        self.services.get(service)?.iter().find(|entry| entry.dc == *dc)
    }

    fn entries(&self) -> impl Iterator<Item = (&FoldedKey, &HistoryEntry)> {
        let services = self.services.iter();
        services.flat_map(|(service, entries)| entries.iter().map(move |entry| (service, entry)))
    }
}

fn health_version(state: &CurrentState, service: &FoldedKey) -> StateVersion {
    query::version(state, &CatalogPart::Health(service.clone()))
}

impl RecentHealth {
    fn new(count: InstanceCount, now: Duration) -> Self {
        let mut registered = [u64::MAX; PERIODS];
        registered[0] = 0;
        let normal = (count.total_weight, now);
        let lowest = [0; PERIODS];
        let healthy = [0; PERIODS];
        Self { count, changed_at: now, normal, lowest, registered, healthy }
    }

    /// Returns the highest registered capacity within the settling time; `u64::MAX` until the service has
    /// been observed for that long.
    pub fn settled_size(&self) -> u64 {
        self.registered.into_iter().max().unwrap_or(0)
    }

    /// Returns the highest number of healthy instances within the settling time.
    pub fn healthy_before(&self) -> usize {
        self.healthy.into_iter().max().unwrap_or(0)
    }

    /// Returns the normal capacity at `now`, and since when it has been normal.
    ///
    /// A larger healthy capacity becomes normal once it has lasted as long as the previous one had, at most
    /// [`SETTLING_TIME`]. If a service has 10 for three minutes and then grows to 20, then 20 is normal three
    /// minutes later.
    fn normal_at(&self, now: Duration) -> (u64, Duration) {
        let (normal, since) = self.normal;
        let required = self.changed_at.saturating_sub(since).min(SETTLING_TIME);
        let has_lasted = normal == 0 || now >= self.changed_at + required;
        match self.count.healthy_weight {
            larger if larger > normal && has_lasted => (larger, self.changed_at),
            _ => self.normal,
        }
    }

    fn update(&mut self, count: InstanceCount, now: Duration) {
        if count.healthy_weight != self.count.healthy_weight {
            self.normal = self.normal_at(now);
            self.changed_at = now;
        }
        self.count = count;
        self.lowest[0] = self.lowest[0].min(count.healthy_weight);
        self.registered[0] = self.registered[0].max(count.total_weight);
        self.healthy[0] = self.healthy[0].max(count.healthy);
    }

    fn begin_period(&mut self) {
        // A growing service may never keep one size for long, so the lowest capacity of all periods becomes
        // normal, too.
        let lasting = self.lowest.into_iter().min().unwrap_or(0);
        self.lowest.rotate_right(1);
        self.registered.rotate_right(1);
        self.healthy.rotate_right(1);
        let InstanceCount { healthy, healthy_weight, total_weight, .. } = self.count;
        self.lowest[0] = healthy_weight;
        self.registered[0] = total_weight;
        self.healthy[0] = healthy;
        self.normal.0 = self.normal.0.max(lasting).min(self.settled_size());
    }
}

#[cfg(test)]
mod tests {
    use state::{ReplicatedState, view::StateView};

    use super::*;
    use crate::failover::fixture::{TestFederation, dc};

    fn count(healthy: usize, total: usize) -> InstanceCount {
        let healthy_weight = healthy as u64;
        let total_weight = total as u64;
        let failing = total - healthy;
        InstanceCount {
            healthy,
            failing,
            total,
            healthy_weight,
            total_weight,
            ..Default::default()
        }
    }

    /// Takes the minute of each change, with the healthy and the registered instances.
    fn normal_at(minute: u64, changes: &[(u64, usize, usize)]) -> u64 {
        let mut health = RecentHealth::new(count(changes[0].1, changes[0].2), Duration::ZERO);
        for now in 0..=minute {
            if now % (PERIOD.as_secs() / 60) == 0 {
                health.begin_period();
            }
            for (_, healthy, total) in changes.iter().filter(|change| change.0 == now) {
                health.update(count(*healthy, *total), Duration::from_secs(60 * now));
            }
        }
        health.normal_at(Duration::from_secs(60 * minute)).0
    }

    #[test]
    fn failed_instances_count_as_long_as_they_are_registered() {
        assert_eq!(normal_at(600, &[(0, 10, 10), (30, 1, 10)]), 10);
    }

    #[test]
    fn deregistered_instances_count_for_the_settling_time() {
        let changes = [(0, 10, 10), (30, 1, 1)];
        assert_eq!([39, 42].map(|minute| normal_at(minute, &changes)), [10, 1]);
    }

    #[test]
    fn a_size_that_keeps_changing_settles_too() {
        let small =
            (30..60).map(|minute| (minute, 5 + minute as usize % 2, 5 + minute as usize % 2));
        assert_eq!(normal_at(50, &Vec::from_iter([(0, 20, 20)].into_iter().chain(small))), 6);
    }

    #[test]
    fn a_blue_green_deployment_changes_nothing() {
        let changes = [(0, 10, 10), (30, 10, 20), (31, 20, 20), (35, 10, 20), (55, 10, 10)];
        assert_eq!([30, 34, 35, 54, 55].map(|minute| normal_at(minute, &changes)), [10; 5]);
    }

    #[test]
    fn a_restarted_server_counts_instances_that_have_failed_before() {
        assert_eq!(normal_at(600, &[(0, 6, 10)]), 10);
    }

    #[test]
    fn a_larger_size_becomes_normal_although_an_instance_flaps() {
        let large = (30..60).map(|minute| (minute, 19 + minute as usize % 2, 20));
        assert_eq!(normal_at(50, &Vec::from_iter([(0, 10, 10)].into_iter().chain(large))), 19);
    }

    #[test]
    fn a_larger_size_that_lasts_becomes_normal() {
        assert_eq!(normal_at(45, &[(0, 10, 10), (30, 20, 20), (45, 10, 10)]), 20);
    }

    #[tokio::test]
    async fn a_count_is_current_until_its_own_service_changes() {
        let mut federation = TestFederation::new(1);
        federation.register(1, "web", "a", 2, 0);
        federation.register(1, "db", "a", 2, 0);
        let mut writer = HistoryWriter::default();
        let view = federation.views().remove(0);
        let mut changed = BTreeSet::new();
        writer.update(&dc(1), view.rules(), |_| count(2, 2), Duration::ZERO, &mut changed).await;

        federation.register(1, "db", "a", 1, 1);
        let view = federation.views().remove(0);
        let current = |name: &str| writer.history.current_count(&dc(1), view.rules(), &name.into());
        assert_eq!(["web", "db"].map(current), [Some(count(2, 2)), None]);
    }

    #[tokio::test]
    async fn a_service_that_a_replaced_state_lacks_has_no_instances() {
        let mut federation = TestFederation::new(1);
        federation.register(1, "web", "a", 2, 0);
        let mut writer = HistoryWriter::default();
        let view = federation.views().remove(0);
        let mut changed = BTreeSet::new();
        writer.update(&dc(1), view.rules(), |_| count(2, 2), Duration::ZERO, &mut changed).await;

        let replaced = StateView::default();
        replaced.replace(ReplicatedState::default());
        let state = replaced.load();
        writer.update(&dc(1), &state, |_| count(0, 0), Duration::ZERO, &mut changed).await;
        let counts = writer.history.counts().map(|(_, _, count)| count);
        assert_eq!(Vec::from_iter(counts), [count(0, 0)]);
    }

    #[test]
    fn only_instances_that_were_healthy_count_as_removed_by_checks() {
        let percent = |counts: &[InstanceCount]| {
            let mut health = RecentHealth::new(counts[0], Duration::ZERO);
            counts.iter().for_each(|count| health.update(*count, Duration::ZERO));
            let counted = StateVersion { lineage: 0, index: 0 };
            let entry = HistoryEntry { dc: dc(1), health, counted };
            let mut history = HealthHistory::default();
            history.services.insert("web".into(), Arc::new(vec![entry]));
            history.failing_percent(|_, _| true, |_, _| 0)
        };
        assert_eq!(percent(&[count(1, 4)]), 0);
        assert_eq!(percent(&[count(4, 4), count(1, 4)]), 75);
    }
}
