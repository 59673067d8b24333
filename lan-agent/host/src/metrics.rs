//! Collects the metrics of a process, and renders them in Consul's JSON format, for Prometheus
//! ([`render`]) and for [`statsd`].
//!
//! [`MetricsRegistry`] is a recorder for the `metrics` crate, based on atomics. `main` installs it.
//! Processes without it, such as simulations, record nothing.
//!
//! A series exists until its owner removes it ([`primitives::series::Series::remove`]). Each metric has
//! its own limit of series, so a metric with too many cannot hide another one.

pub mod prefix_filter;
pub mod statsd;

mod histogram;
mod render;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicU64},
};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use parking_lot::Mutex;
pub use primitives::overflow::count_overflow;
use primitives::series::REMOVAL_TARGET;

use histogram::HistogramSeries;

/// Maximum number of series of one metric. A safeguard against labels with unbounded values.
const SERIES_MAX: usize = 10_000;

#[derive(Clone, Default)]
pub struct MetricsRegistry {
    tables: Arc<Mutex<MetricsTables>>,
}

#[derive(Default)]
struct MetricsTables {
    help: BTreeMap<String, String>,
    counters: SeriesTable<AtomicU64>,
    /// The bits of floating-point numbers.
    gauges: SeriesTable<AtomicU64>,
    histograms: SeriesTable<HistogramSeries>,
}

/// The series of all metrics of one kind.
struct SeriesTable<T> {
    series: BTreeMap<SeriesKey, Arc<T>>,
    /// The number of series of each metric.
    counts: BTreeMap<String, usize>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SeriesKey {
    name: String,
    labels: Vec<(String, String)>,
}

impl MetricsRegistry {
    /// Installs this registry as the recorder of the process.
    ///
    /// Returns an error if there is one already.
    pub fn install(&self) -> Result<(), String> {
        metrics::set_global_recorder(self.clone()).map_err(|error| error.to_string())
    }

    /// Returns all metrics in the format of `/v1/agent/metrics`. `now_ms` is the time in
    /// milliseconds since 1970.
    pub fn json(&self, now_ms: u64) -> serde_json::Value {
        render::json(&self.tables.lock(), now_ms)
    }

    /// Returns all metrics in Prometheus' text format.
    pub fn prometheus(&self) -> String {
        render::prometheus(&self.tables.lock())
    }

    fn describe(&self, key: &KeyName, help: &SharedString) {
        self.tables.lock().help.insert(key.as_str().to_owned(), help.to_string());
    }

    /// Returns an existing or new series; `None` if its metric has too many, or if `metadata` asks for
    /// its removal.
    fn resolve<T: Default>(
        &self,
        key: &Key,
        metadata: &Metadata<'_>,
        table: impl FnOnce(&mut MetricsTables) -> &mut SeriesTable<T>,
    ) -> Option<Arc<T>> {
        let key = SeriesKey {
            name: key.name().to_owned(),
            labels: key.labels().map(|l| (l.key().to_owned(), l.value().to_owned())).collect(),
        };
        let mut tables = self.tables.lock();
        if metadata.target() == REMOVAL_TARGET {
            table(&mut tables).remove(&key);
            return None;
        }
        let series = table(&mut tables).get_or_insert(key);

        // Counting takes the same lock.
        drop(tables);
        if series.is_none() {
            count_overflow("metric_series");
        }
        series
    }
}

impl<T: Default> SeriesTable<T> {
    fn get_or_insert(&mut self, key: SeriesKey) -> Option<Arc<T>> {
        if let Some(series) = self.series.get(&key) {
            return Some(series.clone());
        }
        let count = self.counts.entry(key.name.clone()).or_default();
        if *count >= SERIES_MAX {
            return None;
        }
        *count += 1;
        Some(self.series.entry(key).or_default().clone())
    }

    fn remove(&mut self, key: &SeriesKey) {
        if self.series.remove(key).is_some()
            && let Some(count) = self.counts.get_mut(&key.name)
        {
            *count -= 1;
        }
    }
}

impl<T> Default for SeriesTable<T> {
    fn default() -> Self {
        Self { series: BTreeMap::new(), counts: BTreeMap::new() }
    }
}

impl Recorder for MetricsRegistry {
    fn describe_counter(&self, key: KeyName, _unit: Option<Unit>, help: SharedString) {
        self.describe(&key, &help);
    }

    fn describe_gauge(&self, key: KeyName, _unit: Option<Unit>, help: SharedString) {
        self.describe(&key, &help);
    }

    fn describe_histogram(&self, key: KeyName, _unit: Option<Unit>, help: SharedString) {
        self.describe(&key, &help);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        let series = self.resolve(key, metadata, |tables| &mut tables.counters);
        series.map_or_else(Counter::noop, Counter::from_arc)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        let series = self.resolve(key, metadata, |tables| &mut tables.gauges);
        series.map_or_else(Gauge::noop, Gauge::from_arc)
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        let series = self.resolve(key, metadata, |tables| &mut tables.histograms);
        series.map_or_else(Histogram::noop, Histogram::from_arc)
    }
}

#[cfg(test)]
mod tests {
    use primitives::series::Series;

    use super::*;

    pub(super) fn gauge_by_service(name: &'static str) -> Series<Gauge, 1> {
        Series::new(name, ["service"], "")
    }

    fn filled() -> MetricsRegistry {
        let registry = MetricsRegistry::default();
        metrics::with_local_recorder(&registry, || {
            metrics::describe_counter!("causeway.http.ok", "Answers.");
            metrics::counter!("causeway.http.ok").increment(3);
            metrics::gauge!("causeway.members", "status" => "a\"b").set(2.5);
            let seconds = metrics::histogram!("causeway.http.seconds");
            for value in [0.0001, 0.003, 700.0] {
                seconds.record(value);
            }
        });
        registry
    }

    #[test]
    fn prometheus_text_is_complete() {
        let text = filled().prometheus();
        assert!(text.contains("# HELP causeway_http_ok Answers.\n"), "{text}");
        assert!(text.contains("# TYPE causeway_http_ok counter\ncauseway_http_ok 3\n"), "{text}");
        assert!(text.contains("causeway_members{status=\"a\\\"b\"} 2.5\n"), "{text}");
        assert!(text.contains("causeway_http_seconds_bucket{le=\"0.0001\"} 1\n"), "{text}");
        assert!(text.contains("causeway_http_seconds_bucket{le=\"+Inf\"} 3\n"), "{text}");
        assert!(text.contains("causeway_http_seconds_count 3\n"), "{text}");
    }

    #[test]
    fn removed_series_leave_room_for_new_ones() {
        let registry = MetricsRegistry::default();
        metrics::with_local_recorder(&registry, || {
            let checks = gauge_by_service("checks");
            for number in 0..2 * SERIES_MAX {
                let service = format!("job-{number}");
                checks.with([&service]).set(1.0);
                checks.remove([&service]);
            }
            checks.remove(["unknown"]);
            checks.with(["web"]).set(1.0);
        });
        let text = registry.prometheus();
        assert!(text.ends_with("# TYPE checks gauge\nchecks{service=\"web\"} 1\n"), "{text}");
    }

    #[test]
    fn full_metric_is_counted_and_hides_no_other_metric() {
        let registry = MetricsRegistry::default();
        metrics::with_local_recorder(&registry, || {
            let junk = gauge_by_service("junk");
            for number in 0..2 * SERIES_MAX {
                junk.with([&number.to_string()]).set(1.0);
            }
            gauge_by_service("checks").with(["web"]).set(1.0);
        });
        let text = registry.prometheus();
        assert!(text.contains("checks{service=\"web\"} 1\n"));
        assert!(text.contains(&format!("overflows{{table=\"metric_series\"}} {SERIES_MAX}\n")));
    }

    #[test]
    fn json_fields_match_consul() {
        let json = filled().json(1_795_221_870_000);
        assert_eq!(json["Timestamp"], "2026-11-21 00:44:30 +0000 UTC");
        assert_eq!(json["Counters"][0]["Name"], "causeway.http.ok");
        assert_eq!(json["Counters"][0]["Count"], 3);
        assert_eq!(json["Gauges"][0]["Labels"]["status"], "a\"b");
        assert_eq!(json["Samples"][0]["Max"], 700.0);
        assert_eq!(json["Points"], serde_json::json!([]));
    }
}
