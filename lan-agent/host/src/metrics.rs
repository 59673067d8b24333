//! Collects the metrics of a process, and renders them in Consul's JSON format, for Prometheus
//! ([`render`]) and for [`statsd`].
//!
//! [`MetricsRegistry`] is a recorder for the `metrics` crate, based on atomics. `main` installs it.
//! Processes without it, such as simulations, record nothing.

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

use histogram::HistogramSeries;

/// Maximum number of series. A safeguard against labels with unbounded values.
const SERIES_MAX: usize = 10_000;

#[derive(Clone, Default)]
pub struct MetricsRegistry {
    tables: Arc<Mutex<MetricsTables>>,
}

#[derive(Default)]
struct MetricsTables {
    help: BTreeMap<String, String>,
    counters: BTreeMap<SeriesKey, Arc<AtomicU64>>,
    /// The bits of floating-point numbers.
    gauges: BTreeMap<SeriesKey, Arc<AtomicU64>>,
    histograms: BTreeMap<SeriesKey, Arc<HistogramSeries>>,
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
}

/// Returns an existing or new series; `None` if there are too many.
fn resolve<T: Default>(table: &mut BTreeMap<SeriesKey, Arc<T>>, key: &Key) -> Option<Arc<T>> {
    let name = SeriesKey {
        name: key.name().to_owned(),
        labels: key.labels().map(|l| (l.key().to_owned(), l.value().to_owned())).collect(),
    };
    if table.len() >= SERIES_MAX && !table.contains_key(&name) {
        return None;
    }
    Some(table.entry(name).or_default().clone())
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

    fn register_counter(&self, key: &Key, _metadata: &Metadata<'_>) -> Counter {
        resolve(&mut self.tables.lock().counters, key).map_or_else(Counter::noop, Counter::from_arc)
    }

    fn register_gauge(&self, key: &Key, _metadata: &Metadata<'_>) -> Gauge {
        resolve(&mut self.tables.lock().gauges, key).map_or_else(Gauge::noop, Gauge::from_arc)
    }

    fn register_histogram(&self, key: &Key, _metadata: &Metadata<'_>) -> Histogram {
        resolve(&mut self.tables.lock().histograms, key)
            .map_or_else(Histogram::noop, Histogram::from_arc)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
