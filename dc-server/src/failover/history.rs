//! How many healthy instances each service has had in the last minutes, in all datacenters.
//!
//! When lookups leave a target, this is the number that it had before, even if its instances failed one
//! after the other. Every server follows it, because each may become the leader.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use api::failover_policy::InstanceCount;
use state::{
    catalog::{Catalog, FoldedKey},
    view::CurrentState,
};
use topology::Datacenter;

/// The highest numbers of the current and the last period are kept. Long enough for a failure that
/// spreads, short enough for a service that was made smaller.
const PERIOD: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Default)]
pub struct HealthHistory {
    services: HashMap<FoldedKey, BTreeMap<Datacenter, RecentHealth>>,
    /// The catalogs at the last update, with their lineages.
    catalogs: BTreeMap<Datacenter, (u64, Catalog)>,
    period_began: Duration,
}

#[derive(Debug, Clone, Copy, Default)]
struct RecentHealth {
    now: InstanceCount,
    /// The highest number of healthy instances in the current period and in the last one.
    highest: [usize; 2],
}

impl HealthHistory {
    /// Counts the instances of all services that have changed, and adds these services to `changed`.
    pub fn update(
        &mut self,
        dc: &Datacenter,
        state: &CurrentState,
        count: impl Fn(&FoldedKey) -> InstanceCount,
        changed: &mut BTreeSet<FoldedKey>,
    ) {
        let empty = Catalog::default();
        let known = self.catalogs.get(dc).filter(|(lineage, _)| *lineage == state.lineage());
        let before = known.map_or(&empty, |(_, catalog)| catalog);
        if before.version() == state.catalog().version() && known.is_some() {
            return;
        }
        for service in state.catalog().changed_services(before) {
            let datacenters = self.services.entry(service.clone()).or_default();
            let health = datacenters.entry(dc.clone()).or_default();
            health.now = count(service);
            health.highest[0] = health.highest[0].max(health.now.healthy);
            changed.insert(service.clone());
        }
        self.catalogs.insert(dc.clone(), (state.lineage(), state.catalog().clone()));
    }

    /// Forgets numbers that are too old.
    pub fn expire(&mut self, now: Duration) {
        if now < self.period_began + PERIOD {
            return;
        }
        self.period_began = now;
        self.services.retain(|_, datacenters| {
            datacenters.retain(|_, health| {
                health.highest = [health.now.healthy, health.highest[0]];
                health.now.total > 0 || health.highest[1] > 0
            });
            !datacenters.is_empty()
        });
    }

    /// Returns the highest number of healthy instances in the last minutes.
    pub fn healthy_before(&self, dc: &Datacenter, service: &FoldedKey) -> usize {
        let health = self.services.get(service).and_then(|datacenters| datacenters.get(dc));
        health.map_or(0, RecentHealth::healthy_before)
    }

    /// Returns the present numbers of instances, by service and datacenter.
    pub fn counts(&self) -> impl Iterator<Item = (&FoldedKey, &Datacenter, InstanceCount)> {
        self.services.iter().flat_map(|(service, datacenters)| {
            datacenters.iter().map(move |(dc, health)| (service, dc, health.now))
        })
    }

    /// Returns the percentage of the instances that count which health checks alone have
    /// removed in the last minutes, or longer ago if `recorded` returns the earlier number of a service.
    pub fn failing_percent(
        &self,
        counts: impl Fn(&Datacenter, &FoldedKey) -> bool,
        recorded: impl Fn(&Datacenter, &FoldedKey) -> usize,
    ) -> usize {
        let (mut failing, mut all) = (0, 0);
        for (service, datacenters) in &self.services {
            for (dc, health) in datacenters.iter().filter(|(dc, _)| counts(dc, service)) {
                let before = health.healthy_before().max(recorded(dc, service));
                all += before;
                failing += before.saturating_sub(health.now.healthy).min(health.now.failing);
            }
        }
        failing * 100 / all.max(1)
    }
}

impl RecentHealth {
    fn healthy_before(&self) -> usize {
        self.highest[0].max(self.highest[1])
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::catalog::{CatalogService, Registration};
    use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp, view::StateView};

    use super::*;

    #[test]
    fn the_number_before_a_failure_is_remembered_for_some_minutes() {
        let view = StateView::default();
        let mut state = ReplicatedState::default();
        let mut registration = Registration::default();
        registration.node.name = "n1".into();
        registration.service = Some(CatalogService {
            id: "web".into(),
            name: "Web".into(),
            ..CatalogService::default()
        });
        let command = LogCommand::new(None, &WriteOp::Register(Arc::new(registration)));
        let mut register = || {
            state.apply(state.applied() + 1, &command, &mut ChangeSet::default()).unwrap();
            view.publish(state.clone());
        };
        let (mut history, dc) = (HealthHistory::default(), "dc1".parse().unwrap());
        let update = |history: &mut HealthHistory, healthy| {
            let count = |_: &FoldedKey| InstanceCount {
                healthy,
                failing: 4 - healthy,
                total: 4,
                ..InstanceCount::default()
            };
            let mut changed = BTreeSet::new();
            history.update(&dc, &view.load(), count, &mut changed);
            (changed.len(), history.healthy_before(&dc, &"web".into()))
        };
        register();
        assert_eq!(update(&mut history, 4), (1, 4));
        assert_eq!(update(&mut history, 0), (0, 4), "nothing has changed");
        assert_eq!(history.failing_percent(|_, _| true, |_, _| 0), 0);
        history.catalogs.clear();
        assert_eq!(update(&mut history, 1), (1, 4));
        assert_eq!(history.failing_percent(|_, _| true, |_, _| 0), 75);
        history.expire(PERIOD);
        assert_eq!(history.healthy_before(&dc, &"web".into()), 4);
        history.expire(2 * PERIOD);
        assert_eq!(history.healthy_before(&dc, &"web".into()), 1);
    }
}
