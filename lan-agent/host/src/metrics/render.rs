//! Formats all metrics: Consul's JSON, and Prometheus' text format.

use std::{fmt::Write, sync::atomic::Ordering::Relaxed};

use serde_json::{Map, Value, json};
use time::{OffsetDateTime, macros::format_description};

use super::{MetricsTables, SeriesKey, histogram::BOUNDS};

pub(super) fn json(tables: &MetricsTables, now_ms: u64) -> Value {
    let gauges = tables.gauges.series.iter().map(|(name, number)| {
        json!({ "Name": name.name, "Value": f64::from_bits(number.load(Relaxed)), "Labels": labels(name) })
    });
    let counters = tables.counters.series.iter().map(|(name, number)| {
        let count = number.load(Relaxed);
        json!({
            "Name": name.name, "Count": count, "Rate": 0.0, "Sum": count,
            "Min": 1, "Max": 1, "Mean": 1, "Stddev": 0, "Labels": labels(name),
        })
    });
    let samples = tables.histograms.series.iter().map(|(name, histogram)| {
        let snapshot = histogram.read();
        json!({
            "Name": name.name, "Count": snapshot.count(), "Rate": 0.0, "Sum": snapshot.sum,
            "Min": snapshot.min, "Max": snapshot.max, "Mean": snapshot.mean,
            "Stddev": snapshot.stddev, "Labels": labels(name),
        })
    });
    json!({
        "Timestamp": timestamp(now_ms),
        "Gauges": gauges.collect::<Vec<_>>(),
        "Points": [],
        "Counters": counters.collect::<Vec<_>>(),
        "Samples": samples.collect::<Vec<_>>(),
    })
}

pub(super) fn prometheus(tables: &MetricsTables) -> String {
    let mut out = String::new();
    let mut last = "";
    for (name, number) in &tables.counters.series {
        head(&mut out, tables, name, &mut last, "counter");
        sample(&mut out, name, "", None, &number.load(Relaxed).to_string());
    }
    for (name, number) in &tables.gauges.series {
        head(&mut out, tables, name, &mut last, "gauge");
        sample(&mut out, name, "", None, &f64::from_bits(number.load(Relaxed)).to_string());
    }
    for (name, histogram) in &tables.histograms.series {
        head(&mut out, tables, name, &mut last, "histogram");
        let snapshot = histogram.read();
        for (bound, count) in BOUNDS.iter().zip(snapshot.cumulative) {
            sample(&mut out, name, "_bucket", Some(&bound.to_string()), &count.to_string());
        }
        sample(&mut out, name, "_bucket", Some("+Inf"), &snapshot.count().to_string());
        sample(&mut out, name, "_sum", None, &snapshot.sum.to_string());
        sample(&mut out, name, "_count", None, &snapshot.count().to_string());
    }
    out
}

fn labels(name: &SeriesKey) -> Map<String, Value> {
    name.labels.iter().map(|(key, value)| (key.clone(), Value::from(value.clone()))).collect()
}

/// Writes the header lines before the first series of a metric.
fn head<'a>(
    out: &mut String,
    tables: &MetricsTables,
    name: &'a SeriesKey,
    last: &mut &'a str,
    kind: &str,
) {
    if *last == name.name {
        return;
    }
    *last = &name.name;
    let plain = plain_name(&name.name);
    if let Some(help) = tables.help.get(&name.name) {
        let help = help.replace('\\', "\\\\").replace('\n', "\\n");
        line(out, format_args!("# HELP {plain} {help}"));
    }
    line(out, format_args!("# TYPE {plain} {kind}"));
}

fn sample(out: &mut String, name: &SeriesKey, suffix: &str, le: Option<&str>, value: &str) {
    let labels = name.labels.iter().map(|(key, value)| (plain_name(key), value.as_str()));
    let labels = labels.chain(le.map(|le| ("le".to_owned(), le)));
    let labels: Vec<_> =
        labels.map(|(key, value)| format!("{key}=\"{}\"", escaped(value))).collect();
    let name = plain_name(&name.name);
    if labels.is_empty() {
        line(out, format_args!("{name}{suffix} {value}"));
    } else {
        line(out, format_args!("{name}{suffix}{{{}}} {value}", labels.join(",")));
    }
}

fn line(out: &mut String, text: std::fmt::Arguments<'_>) {
    writeln!(out, "{text}").expect("writing to a String cannot fail");
}

fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

/// Replaces characters that Prometheus does not allow in names.
fn plain_name(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect()
}

/// Formats a time like Go.
fn timestamp(now_ms: u64) -> String {
    let seconds = i64::try_from(now_ms / 1000).unwrap_or(i64::MAX);
    let moment = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let format = format_description!("[year]-[month]-[day] [hour]:[minute]:[second] +0000 UTC");
    moment.format(format).unwrap_or_default()
}
