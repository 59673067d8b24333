//! Formats metrics for statsd, statsite and DogStatsD.
//!
//! ```text
//! causeway.http.ok:12|c                  counter: the increase since the last report
//! causeway.node1.lan.alive:3|g           gauge: its value
//! causeway.http.ms:0.8|ms|@0.1           timing: one value that stands for ten requests
//! causeway.http.ok:12|c|#dc:dc1,env:x    labels and tags, in the format of DogStatsD
//! ```
//!
//! The names of gauges contain the name of the node, as in Consul: otherwise, nodes would overwrite
//! each other's values. DogStatsD adds the host itself.
//!
//! Histograms count values by buckets. A report contains quantiles of the new values, evenly
//! spaced, so that the receiver computes the right rates and percentiles from few lines.

use std::{
    array,
    collections::BTreeMap,
    fmt::{Display, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use super::{
    MetricsRegistry, SeriesKey,
    histogram::{BOUNDS, HistogramSnapshot},
    prefix_filter::PrefixFilter,
};

/// Maximum length of a packet, as in Consul. Fits into the MTU of Ethernet, also in a tunnel.
const PACKET_LEN_MAX: usize = 1400;

/// Maximum number of quantiles per histogram and report: enough for the 99th percentile.
const QUANTILES_MAX: u64 = 100;

/// First part of all names in the registry.
pub const NAME_PREFIX: &str = "causeway";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatsdDialect {
    /// The values of labels are parts of the name.
    Plain,
    /// Labels are tags.
    DogStatsd,
}

#[derive(Debug, Clone, PartialEq)]
pub struct StatsdFormat {
    pub dialect: StatsdDialect,
    /// First part of all names, instead of [`NAME_PREFIX`]; may be empty.
    pub prefix: String,
    /// Second part of the names of gauges; `None` for none.
    pub node: Option<String>,
    /// Tags of all metrics, for DogStatsD.
    pub tags: Vec<String>,
    /// Compares names without the node and without labels.
    pub filter: PrefixFilter,
}

/// Creates reports about what changed since the last one.
pub struct StatsdReporter {
    format: StatsdFormat,
    counters: BTreeMap<SeriesKey, u64>,
    /// The gauges of the last report. statsd keeps the last value that it has received, so a removed
    /// gauge is reported once more, with its final value.
    gauges: BTreeMap<SeriesKey, Arc<AtomicU64>>,
    histograms: BTreeMap<SeriesKey, [u64; BOUNDS.len() + 1]>,
}

impl StatsdReporter {
    pub fn new(format: StatsdFormat) -> Self {
        Self {
            format,
            counters: BTreeMap::new(),
            gauges: BTreeMap::new(),
            histograms: BTreeMap::new(),
        }
    }

    /// Returns the lines of the next report.
    pub fn next_report(&mut self, registry: &MetricsRegistry) -> Vec<String> {
        let tables = registry.tables.lock();
        self.counters.retain(|series, _| tables.counters.series.contains_key(series));
        self.histograms.retain(|series, _| tables.histograms.series.contains_key(series));
        let mut gauges = std::mem::replace(&mut self.gauges, tables.gauges.series.clone());
        gauges.extend(self.gauges.clone());

        let mut lines = Vec::new();
        for (series, number) in &tables.counters.series {
            let Some(head) = self.format.head(series, None) else { continue };
            let count = number.load(Relaxed);
            let before = self.counters.insert(series.clone(), count).unwrap_or_default();
            // A lower count belongs to a new series with the labels of a removed one.
            let increase = count.checked_sub(before).unwrap_or(count);
            if increase > 0 {
                lines.push(self.format.line(&head, increase, "c", series));
            }
        }
        for (series, number) in &gauges {
            let Some(head) = self.format.head(series, self.format.node.as_deref()) else {
                continue;
            };
            let value = f64::from_bits(number.load(Relaxed));
            let mut line = String::new();
            if value < 0.0 && self.format.dialect == StatsdDialect::Plain {
                // A sign means a change of the gauge, so it must be 0 before.
                line = self.format.line(&head, 0, "g", series);
            }
            if value.is_finite() {
                lines.push(line + &self.format.line(&head, value, "g", series));
            }
        }
        for (series, histogram) in &tables.histograms.series {
            let Some(head) = self.format.head(series, None) else { continue };
            let head = milliseconds_name(&head);
            let now = histogram.read();
            let before = self.histograms.insert(series.clone(), now.cumulative).unwrap_or_default();
            let (values, rate) = quantiles(&before, &now);
            let kind = if rate < 1.0 { format!("ms|@{rate}") } else { "ms".to_owned() };
            let milliseconds = values.map(|seconds| (seconds * 1e6).round() / 1e3);
            lines.extend(milliseconds.map(|ms| self.format.line(&head, ms, &kind, series)));
        }
        lines
    }
}

impl StatsdFormat {
    /// Returns the name of a metric without labels; `None` if it is filtered out.
    fn head(&self, series: &SeriesKey, node: Option<&str>) -> Option<String> {
        let own = series.name.strip_prefix(NAME_PREFIX).and_then(|name| name.strip_prefix('.'));
        let own = own.unwrap_or(&series.name);
        let join = |parts: [&str; 3]| {
            parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(".")
        };
        let is_allowed = self.filter.allows(&join([&self.prefix, "", own]));
        is_allowed.then(|| join([&self.prefix, &clean(node.unwrap_or_default()), own]))
    }

    /// Formats a line, including the line break.
    fn line(&self, head: &str, value: impl Display, kind: &str, series: &SeriesKey) -> String {
        let labels = series.labels.iter().map(|(key, value)| (key, clean(value)));
        let mut line = head.to_owned();
        let mut tags = Vec::new();
        match self.dialect {
            StatsdDialect::Plain => {
                labels.filter(|(_, value)| !value.is_empty()).for_each(|(_, value)| {
                    line.push('.');
                    line.push_str(&value);
                });
            }
            StatsdDialect::DogStatsd => {
                tags.extend(labels.map(|(key, value)| format!("{key}:{value}")));
                tags.extend(self.tags.iter().cloned());
            }
        }
        write!(line, ":{value}|{kind}").expect("writing to a String cannot fail");
        if !tags.is_empty() {
            line.push_str("|#");
            line.push_str(&tags.join(","));
        }
        line.push('\n');
        line
    }
}

/// Replaces the characters that have a meaning in the protocol.
fn clean(text: &str) -> String {
    let is_special = |c: char| c.is_whitespace() || matches!(c, ':' | '|' | '@' | '#' | ',');
    text.replace(is_special, "_")
}

/// Histograms are in seconds, timings in milliseconds.
fn milliseconds_name(name: &str) -> String {
    name.strip_suffix("seconds").map_or_else(|| name.to_owned(), |name| format!("{name}ms"))
}

/// Returns evenly spaced quantiles of the values that were added to a histogram, and the part of
/// all values that they are. Values are interpolated within their buckets.
fn quantiles(
    before: &[u64; BOUNDS.len() + 1],
    now: &HistogramSnapshot,
) -> (impl Iterator<Item = f64>, f64) {
    let added: [u64; BOUNDS.len() + 1] =
        array::from_fn(|bucket| now.cumulative[bucket].saturating_sub(before[bucket]));
    let total = added[BOUNDS.len()];
    let count = total.min(QUANTILES_MAX);
    let step = total as f64 / count.max(1) as f64;
    let min = now.min;
    let max = now.max;
    let values = (0..count).map(move |nth| {
        let rank = (nth as f64 + 0.5) * step;
        let bucket = added.iter().position(|sum| *sum as f64 >= rank).unwrap_or(BOUNDS.len());
        let (below, lower) = match bucket {
            0 => (0, 0.0),
            _ => (added[bucket - 1], BOUNDS[bucket - 1]),
        };
        let upper = BOUNDS.get(bucket).copied().unwrap_or(max);
        let position = (rank - below as f64) / (added[bucket] - below).max(1) as f64;
        (lower + (upper - lower) * position).min(max).max(min)
    });
    // The extremes may not be known yet if a value is added at the same moment.
    (values.filter(|value| value.is_finite()), 1.0 / step.max(1.0))
}

/// Joins lines to packets.
pub fn packets(lines: Vec<String>) -> Vec<String> {
    let mut packets: Vec<String> = Vec::new();
    for line in lines {
        match packets.last_mut() {
            Some(packet) if packet.len() + line.len() <= PACKET_LEN_MAX => packet.push_str(&line),
            _ => packets.push(line),
        }
    }
    packets
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format(dialect: StatsdDialect) -> StatsdFormat {
        StatsdFormat {
            dialect,
            prefix: "consul".to_owned(),
            node: Some("web 1".to_owned()),
            tags: vec!["env:test".to_owned()],
            filter: PrefixFilter { blocked: vec!["consul.dns".to_owned()], ..Default::default() },
        }
    }

    fn next(reporter: &mut StatsdReporter, registry: &MetricsRegistry) -> Vec<String> {
        reporter.next_report(registry)
    }

    #[test]
    fn report_contains_what_changed() {
        let registry = MetricsRegistry::default();
        let mut reporter = StatsdReporter::new(format(StatsdDialect::Plain));
        metrics::with_local_recorder(&registry, || {
            metrics::counter!("causeway.http.ok").increment(3);
            metrics::counter!("causeway.dns.ok").increment(3);
            metrics::gauge!("causeway.wan.health", "dc" => "dc2").set(1.5);
            metrics::gauge!("causeway.certs.expires_seconds").set(-2.0);
            metrics::histogram!("causeway.http.seconds").record(0.003);
            assert_eq!(
                next(&mut reporter, &registry),
                [
                    "consul.http.ok:3|c\n",
                    "consul.web_1.certs.expires_seconds:0|g\nconsul.web_1.certs.expires_seconds:-2|g\n",
                    "consul.web_1.wan.health.dc2:1.5|g\n",
                    "consul.http.ms:3|ms\n",
                ]
            );
            metrics::counter!("causeway.http.ok").increment(1);
            metrics::gauge!("causeway.certs.expires_seconds").set(9.0);
        });
        assert_eq!(
            next(&mut reporter, &registry),
            [
                "consul.http.ok:1|c\n",
                "consul.web_1.certs.expires_seconds:9|g\n",
                "consul.web_1.wan.health.dc2:1.5|g\n",
            ]
        );
    }

    #[test]
    fn removed_gauge_is_reported_once_with_its_final_value() {
        let registry = MetricsRegistry::default();
        let mut reporter = StatsdReporter::new(format(StatsdDialect::Plain));
        metrics::with_local_recorder(&registry, || {
            let checks = crate::metrics::tests::gauge_by_service("checks");
            checks.with(["db"]).set(1.0);
            assert_eq!(next(&mut reporter, &registry), ["consul.web_1.checks.db:1|g\n"]);
            checks.with(["db"]).set(0.0);
            checks.remove(["db"]);
        });
        assert_eq!(next(&mut reporter, &registry), ["consul.web_1.checks.db:0|g\n"]);
        assert!(next(&mut reporter, &registry).is_empty());
    }

    #[test]
    fn dogstatsd_has_tags() {
        let registry = MetricsRegistry::default();
        let format = StatsdFormat { node: None, ..format(StatsdDialect::DogStatsd) };
        metrics::with_local_recorder(&registry, || {
            metrics::gauge!("causeway.wan.health", "dc" => "a,b").set(-1.0);
        });
        assert_eq!(
            next(&mut StatsdReporter::new(format), &registry),
            ["consul.wan.health:-1|g|#dc:a_b,env:test\n"]
        );
    }

    #[test]
    fn many_timings_are_reported_as_quantiles() {
        let registry = MetricsRegistry::default();
        let mut reporter = StatsdReporter::new(format(StatsdDialect::Plain));
        metrics::with_local_recorder(&registry, || {
            let seconds = metrics::histogram!("causeway.http.seconds");
            (0..980).for_each(|_| seconds.record(0.004));
            (0..20).for_each(|_| seconds.record(2.0));
        });
        let lines = next(&mut reporter, &registry);
        let values: Vec<f64> = lines
            .iter()
            .map(|line| {
                let value = line.strip_prefix("consul.http.ms:").unwrap();
                value.strip_suffix("|ms|@0.1\n").unwrap().parse().unwrap()
            })
            .collect();
        assert_eq!(values.len(), 100);
        assert!(values[..98].iter().all(|ms| (2.5..=5.0).contains(ms)), "{values:?}");
        assert!(values[98..].iter().all(|ms| (1000.0..=2000.0).contains(ms)), "{values:?}");
        assert!(next(&mut reporter, &registry).is_empty(), "nothing is reported twice");
    }

    #[test]
    fn packets_fit_into_the_mtu() {
        let lines: Vec<String> =
            (0..100).map(|nth| format!("causeway.http.ok{nth}:1|c\n")).collect();
        let packets = packets(lines.clone());
        assert!(packets.len() > 1 && packets.iter().all(|packet| packet.len() <= PACKET_LEN_MAX));
        assert_eq!(packets.concat(), lines.concat());
    }
}
