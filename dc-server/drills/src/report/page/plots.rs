//! Plots of request rates, latency and data age on the common time axis.

use maud::{Markup, html};

use crate::report::{
    DrillReport, FaultSpan, RequestSeries,
    buckets::{TimeBucket, TimeBuckets},
    figures::format_number,
    page::{
        axis::Axis,
        health,
        lanes::{self, LogScale},
        states,
        tables::{self, TableColumn},
    },
};

/// More buckets would be too narrow for a phone.
const BUCKETS_MAX: i64 = 125;

/// With more kinds of faults, all share one lane.
const FAULT_LANES_MAX: usize = 6;

/// Requests of one kind, or all requests.
struct Lane<'a> {
    name: &'a str,
    buckets: Vec<TimeBucket>,
}

/// The requests to a datacenter: total, and by kind.
struct DatacenterLanes<'a> {
    all: Lane<'a>,
    kinds: Vec<Lane<'a>>,
}

pub(super) fn section(report: &DrillReport) -> Markup {
    let axis = Axis::new(report);
    let buckets = TimeBuckets::new(&report.series, BUCKETS_MAX);
    let lane = |name, series: &[&RequestSeries]| Lane { name, buckets: buckets.aggregate(series) };
    let datacenters: Vec<DatacenterLanes<'_>> = report
        .datacenters()
        .into_iter()
        .map(|dc| {
            let series = report.series_of(dc);
            let kinds = series.iter().map(|one| lane(one.kind.as_str(), &[*one])).collect();
            DatacenterLanes { all: lane(dc, &series), kinds }
        })
        .collect();
    let plots = Plots { report, axis, buckets, datacenters };
    html! {
        @if !plots.datacenters.is_empty() || !report.verdicts.is_empty() || !report.lanes.is_empty() {
            section.plots {
                h2 { "Measurements" }
                p.note {
                    "All plots show seconds since the first fault. "
                    span.key { i.swatch.shade {} "active fault" }
                }
                (plots.faults())
                @if !plots.datacenters.is_empty() {
                    (plots.answers())
                    (plots.kinds())
                    (plots.latency())
                    (plots.age())
                }
                @if report.lanes.is_empty() { (health::section(report, &plots.axis)) }
                @else { (states::section(report, &plots.axis)) }
            }
        }
    }
}

struct Plots<'a> {
    report: &'a DrillReport,
    axis: Axis,
    buckets: TimeBuckets,
    datacenters: Vec<DatacenterLanes<'a>>,
}

impl Plots<'_> {
    fn faults(&self) -> Markup {
        let spans = &self.report.faults;
        let mut rows: Vec<(&str, Vec<&FaultSpan>)> = Vec::new();
        for span in spans {
            match rows.iter_mut().find(|(what, _)| *what == span.what) {
                Some((_, same)) => same.push(span),
                None => rows.push((&span.what, vec![span])),
            }
        }
        let shared = format!("{} faults, listed in the timeline below", rows.len());
        if rows.len() > FAULT_LANES_MAX {
            rows = vec![(&shared, spans.iter().collect())];
        }
        html! {
            @if !rows.is_empty() {
                div.lanes {
                    (self.axis.backdrop(&[]))
                    @for (what, spans) in &rows {
                        h3 { (what) }
                        div.lane.thin {
                            span.name {}
                            div.plot.bars role="img" aria-label=(fault_description(what, spans)) {
                                @for span in spans {
                                    span.bar.done style=(self.axis.position_style(span.from_seconds, span.to_seconds)) {}
                                }
                            }
                            span.scale {}
                        }
                    }
                }
            }
        }
    }

    /// Draws lanes over the time axis, followed by their values as a table.
    fn lanes(
        &self,
        lanes: &Markup,
        columns: &[TableColumn<'_>],
        cell: fn(&TimeBucket) -> String,
    ) -> Markup {
        html! {
            div.lanes { (self.axis.backdrop(&self.report.faults)) (lanes) }
            (self.axis.labels())
            (tables::table(&self.buckets, columns, cell))
        }
    }

    /// Successful and failed requests by datacenter.
    fn answers(&self) -> Markup {
        let most = lanes::maximum(self.datacenters.iter().flat_map(|dc| &dc.all.buckets), total);
        let lanes = html! {
            @for dc in &self.datacenters { (self.rates(&dc.all, "tall", dc.all.name, most)) }
        };
        html! {
            h3 { "Requests by target datacenter" }
            p.note {
                span.key { i.swatch.answers {} "responses" } " "
                span.key { i.swatch.errors {} "errors" } " per second"
            }
            (self.lanes(&lanes, &totals(&self.datacenters), tables::rates))
        }
    }

    fn kinds(&self) -> Markup {
        let kinds =
            || self.datacenters.iter().flat_map(|dc| dc.kinds.iter().map(move |kind| (dc, kind)));
        let columns: Vec<_> = kinds()
            .map(|(dc, kind)| (format!("{} {}", dc.all.name, kind.name), kind.buckets.as_slice()))
            .collect();
        let most = |name: &str| {
            let same = kinds().filter(|(_, kind)| kind.name == name);
            lanes::maximum(same.flat_map(|(_, kind)| &kind.buckets), total)
        };
        let lanes = html! {
            @for dc in &self.datacenters {
                h4 { (dc.all.name) }
                @for kind in &dc.kinds {
                    (self.rates(kind, "slim", &format!("{}, {}", dc.all.name, kind.name), most(kind.name)))
                }
            }
        };
        html! {
            h3 { "Requests by kind" }
            p.note { "stale: reads from any server; lookup and dns: service lookups over HTTP and DNS." }
            (self.lanes(&lanes, &columns, tables::rates))
        }
    }

    /// Errors are drawn over the total, so the rest of a column shows successful requests.
    fn rates(&self, lane: &Lane<'_>, size: &str, label: &str, most: f64) -> Markup {
        let part = |rate: f64| (rate > 0.0).then_some(rate / most * 100.0);
        let all = lane.buckets.iter().map(|bucket| part(total(bucket)));
        let errors = lane.buckets.iter().map(|bucket| part(bucket.errors));
        let answers = lanes::columns(&self.axis, &self.buckets, lanes::COUNTED_MIN, all);
        let errors = lanes::columns(&self.axis, &self.buckets, lanes::COUNTED_MIN, errors);
        let paths = html! { path.answers d=(answers) {} path.errors d=(errors) {} };
        let scale = html! { span style="top:0" { (format_number(most.round())) "/s" } };
        draw(size, lane.name, &rates_description(label, &lane.buckets), &paths, &scale)
    }

    fn latency(&self) -> Markup {
        let all = || self.datacenters.iter().flat_map(|dc| &dc.all.buckets);
        let times = all().flat_map(|bucket| bucket.median_ms.into_iter().chain(bucket.p99_ms));
        let scale = LogScale::new(times);
        let lanes = html! { @for dc in &self.datacenters { (self.times(&dc.all, &scale)) } };
        html! {
            h3 { "Latency, including errors" }
            p.note {
                span.key { i.swatch.median {} "median" } " "
                span.key { i.swatch.most {} "99th percentile of the slowest kind of request" }
            }
            (self.lanes(&lanes, &totals(&self.datacenters), tables::latency))
        }
    }

    fn times(&self, lane: &Lane<'_>, scale: &LogScale) -> Markup {
        let height = |ms: Option<f64>| ms.map(|ms| scale.height(ms));
        let p99 = lane.buckets.iter().map(|bucket| height(bucket.p99_ms));
        let median = lane.buckets.iter().map(|bucket| height(bucket.median_ms));
        let p99 = lanes::columns(&self.axis, &self.buckets, lanes::MEASURED_MIN, p99);
        let median = lanes::line(&self.axis, &self.buckets, median);
        let slowest = lane.buckets.iter().filter_map(|bucket| bucket.p99_ms).fold(0.0, f64::max);
        let label = format!("{}: 99th percentile up to {}", lane.name, format_ms(slowest));
        let paths = html! { path.most d=(p99) {} path.median d=(median) {} };
        let scale = html! {
            @for (ms, top) in scale.marks() { span style=(format!("top:{top:.0}%")) { (format_ms(ms)) } }
        };
        draw("tall scaled", lane.name, &label, &paths, &scale)
    }

    /// Only datacenters whose responses contained an age.
    fn age(&self) -> Markup {
        let has_age =
            |dc: &&DatacenterLanes<'_>| dc.all.buckets.iter().any(|bucket| bucket.age_ms.is_some());
        let with_age = || self.datacenters.iter().filter(has_age);
        let age = |bucket: &TimeBucket| bucket.age_ms.unwrap_or(0.0);
        let most = lanes::maximum(with_age().flat_map(|dc| &dc.all.buckets), age);
        let lane = |Lane { name, buckets }: &Lane<'_>| {
            let ages = buckets.iter().map(|bucket| bucket.age_ms.map(|age| age / most * 100.0));
            let ages = lanes::columns(&self.axis, &self.buckets, lanes::MEASURED_MIN, ages);
            let oldest = lanes::maximum(buckets.iter(), age);
            let label = format!("{name}: up to {}", format_ms(oldest));
            let scale = html! { span style="top:0" { (format_ms(most)) } };
            draw("tall", name, &label, &html! { path.age d=(ages) {} }, &scale)
        };
        let lanes = html! { @for dc in with_age() { (lane(&dc.all)) } };
        html! {
            @if with_age().next().is_some() {
                h3 { "Age of returned data" }
                p.note { "Maximum per second, as stated in the responses." }
                (self.lanes(&lanes, &totals(with_age()), tables::age))
            }
        }
    }
}

/// Returns the columns of a table with all requests to each datacenter.
fn totals<'a>(
    datacenters: impl IntoIterator<Item = &'a DatacenterLanes<'a>>,
) -> Vec<TableColumn<'a>> {
    let lanes = datacenters.into_iter().map(|dc| &dc.all);
    lanes.map(|lane| (lane.name.to_owned(), lane.buckets.as_slice())).collect()
}

/// Draws a lane: its name, an SVG image that fills it, and the marks of its scale.
fn draw(class: &str, name: &str, label: &str, paths: &Markup, scale: &Markup) -> Markup {
    html! {
        div class={ "lane " (class) } {
            span.name { (name) }
            div.plot {
                svg role="img" viewBox="0 0 1000 100" preserveAspectRatio="none" { title { (label) } (paths) }
            }
            span.scale { (scale) }
        }
    }
}

fn total(bucket: &TimeBucket) -> f64 {
    bucket.answers + bucket.errors
}

fn format_ms(ms: f64) -> String {
    match ms {
        ms if ms >= 1000.0 => format!("{} s", format_number((ms / 100.0).round() / 10.0)),
        ms if ms >= 10.0 => format!("{ms:.0} ms"),
        ms => format!("{} ms", (ms * 100.0).round() / 100.0),
    }
}

fn fault_description(what: &str, spans: &[&FaultSpan]) -> String {
    let times = spans
        .iter()
        .map(|span| format!("from {:.1} to {:.1} s", span.from_seconds, span.to_seconds));
    format!("{what} {}", times.collect::<Vec<_>>().join(", "))
}

fn rates_description(label: &str, buckets: &[TimeBucket]) -> String {
    let count = buckets.iter().filter(|bucket| bucket.errors > 0.0).count();
    let most = lanes::maximum(buckets.iter(), total);
    match count {
        0 => format!(
            "{label}: up to {} responses per second, no errors",
            format_number(most.round())
        ),
        _ => format!("{label}: errors in {count} of {} time ranges", buckets.len()),
    }
}
