//! Exports the number of critical checks of each service, so that alerts can refer to them.
//!
//! The series of a service begins with its first critical check, and ends when the service is
//! deregistered.

use std::{collections::BTreeSet, time::Duration};

use api::catalog::Text;
use imbl::{OrdMap, ordmap::DiffItem};
use primitives::series;
use tokio::time::{MissedTickBehavior, interval};

use super::LocalServices;

/// How often the series of deregistered services are removed. That reads all services, which is too slow
/// for every change.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(1);

series! {
    struct CheckMetrics {
        /// Critical checks of this node, by service; empty for checks of the node itself.
        critical: Gauge by service = "causeway.agent.critical_checks",
    }
}

struct CheckSeries {
    metrics: CheckMetrics,
    /// The series above 0, by the name of the service.
    critical: OrdMap<Text, u32>,
    /// The services whose series is 0.
    recovered: BTreeSet<Text>,
}

/// Runs until the agent stops.
pub async fn run(local: LocalServices) {
    let mut series = CheckSeries::new();
    let mut changes = local.changes();
    let mut removals = interval(REMOVAL_INTERVAL);
    removals.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        changes.mark_unchanged();
        series.update(local.read(|state| state.critical_checks().by_service_name.clone()));
        tokio::select! {
            biased;
            _ = removals.tick(), if !series.recovered.is_empty() => {
                local.read(|state| series.retain(state.services().map(|it| &it.service.name)));
            }
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

impl CheckSeries {
    fn new() -> Self {
        let metrics = CheckMetrics::resolve();
        // The series of the node always exists, so that the metric does not disappear with the last service.
        metrics.critical.with([""]).set(0.0);
        Self { metrics, critical: OrdMap::new(), recovered: BTreeSet::new() }
    }

    fn update(&mut self, critical: OrdMap<Text, u32>) {
        for difference in self.critical.diff(&critical) {
            let (service, count): (&Text, u32) = match difference {
                DiffItem::Add(service, count) => (service, *count),
                DiffItem::Update { new: (service, count), .. } => (service, *count),
                DiffItem::Remove(service, _) => (service, 0),
            };
            self.metrics.critical.with([&**service]).set(count);
            // The empty name stands for the node, which never ends.
            if count == 0 && !service.is_empty() {
                self.recovered.insert(service.clone());
            } else {
                self.recovered.remove(service);
            }
        }
        self.critical = critical;
    }

    /// Removes the series of all services that are not `registered`.
    fn retain<'a>(&mut self, registered: impl Iterator<Item = &'a Text>) {
        let mut ended = std::mem::take(&mut self.recovered);
        self.recovered = registered.filter_map(|service| ended.take(service)).collect();
        for service in ended {
            self.metrics.critical.remove([&*service]);
        }
    }
}

#[cfg(test)]
mod tests {
    use host::metrics::MetricsRegistry;

    use super::*;

    #[test]
    fn series_end_with_their_services() {
        let registry = MetricsRegistry::default();
        metrics::with_local_recorder(&registry, || {
            let mut series = CheckSeries::new();
            let web = Text::from("web");
            series.update(OrdMap::unit(web.clone(), 1));
            for number in 0..20_000 {
                series.update(OrdMap::unit(format!("job-{number}").into(), 1));
                series.retain(std::iter::once(&web));
            }
            series.update(OrdMap::unit("backup".into(), 1));
            series.retain(std::iter::once(&web));
        });
        let text = registry.prometheus();
        let samples: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            "causeway_agent_critical_checks{service=\"\"} 0",
            "causeway_agent_critical_checks{service=\"backup\"} 1",
            "causeway_agent_critical_checks{service=\"web\"} 0",
        ];
        assert_eq!(samples, expected);
    }
}
