//! Prints a report as text, with all its parts. Time ranges with similar rates are merged into one
//! line.

use crate::report::{
    DrillReport, EventKind, FaultSpan, LimitResult, Verdict,
    buckets::{TimeBucket, TimeBuckets},
    event_groups::{self, EventGroup},
    figures,
    text_layout::{TextPage, TextStyle},
};

/// The widths of the columns in the table of rates, with their gaps.
const SECONDS_COLUMN: usize = 14;
const RATE_COLUMN: usize = 12;

/// Maximum number of timeline entries; the HTML page has all.
const EVENTS_MAX: usize = 40;

/// Maximum length of a timeline entry; the HTML page has the full text.
const TEXT_LEN_MAX: usize = 150;

const BUCKETS_MAX: i64 = 120;

/// Maximum difference of the rates within one line: relative, and absolute per second.
const SIMILARITY: (f64, f64) = (0.25, 5.0);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextFormat {
    /// The maximum length of a line.
    pub width: usize,
    pub has_colours: bool,
}

impl TextFormat {
    /// For files and pipes.
    pub const PIPE: Self = Self { width: 100, has_colours: false };
}

pub fn write(report: &DrillReport, format: TextFormat) -> String {
    let mut page = TextPage::new(format);
    page.paragraph(TextStyle::Strong, &format!("{}: {}", report.drill, report.about));
    page.paragraph(TextStyle::Plain, &report.environment);
    list(&mut page, "Answers", TextStyle::Plain, &report.answers);
    effects(&mut page, report);
    timeline(&mut page, report);
    rates(&mut page, report);
    limits(&mut page, &report.limits);
    if !report.figures.is_empty() {
        page.title("Figures");
        page.row(&[(0, TextStyle::Faint, figures::NOTE)]);
        for (name, value) in figures::sorted(&report.figures) {
            let value = format!("{:>12}", figures::format_value(name, value));
            page.row(&[
                (12, TextStyle::Strong, &value),
                (0, TextStyle::Plain, &figures::label(name)),
            ]);
        }
    }
    page.title("Details");
    for (label, value) in report.details() {
        page.row(&[(8, TextStyle::Faint, label), (0, TextStyle::Plain, &value)]);
    }
    list(&mut page, "Findings", TextStyle::Bad, &report.findings);
    page.newline();
    page.paragraph(verdict_style(report.verdict), &result_sentence(report));
    for limit in report.limits.iter().filter(|limit| !limit.is_met()) {
        page.row(&[(0, TextStyle::Bad, &limit.to_string())]);
    }
    page.text
}

/// Writes sentences below a title, if there are any. `style` is that of the bullets.
pub(super) fn list(page: &mut TextPage, title: &str, style: TextStyle, sentences: &[String]) {
    if !sentences.is_empty() {
        page.title(title);
    }
    for sentence in sentences {
        page.row(&[(1, style, "-"), (0, TextStyle::Plain, sentence)]);
    }
}

pub(super) fn verdict_style(verdict: Verdict) -> TextStyle {
    if verdict.is_met() { TextStyle::Good } else { TextStyle::Bad }
}

/// Returns the overall result, and that of the application if only Causeway has missed its limits.
pub(super) fn result_sentence(report: &DrillReport) -> String {
    match report.application {
        Some(Verdict::Met) if !report.has_passed() => {
            format!(
                "The application met its limits, but Causeway did not. {}",
                count_results(report)
            )
        }
        Some(_) | None => count_results(report),
    }
}

fn count_results(report: &DrillReport) -> String {
    let all = report.limits.len();
    let was = |count| if count == 1 { "was" } else { "were" };
    match (report.count(Verdict::Exceeded), report.count(Verdict::NotTested)) {
        _ if all == 0 => "No limits were checked.".to_owned(),
        (0, 0) if report.count(Verdict::Inconclusive) == 0 => "All limits were met.".to_owned(),
        (0, 0) => "Inconclusive: other work kept this machine too busy. Repeat the drill when it is quieter.".to_owned(),
        (1, 0) if all == 1 => "The limit was exceeded.".to_owned(),
        (0, 1) if all == 1 => "Not passed: nothing was tested.".to_owned(),
        (exceeded, 0) => format!("{exceeded} of {all} limits {} exceeded.", was(exceeded)),
        (0, untested) => {
            format!("Not passed: {untested} of {all} limits {} not tested.", was(untested))
        }
        (exceeded, untested) => format!(
            "{exceeded} of {all} limits {} exceeded, and {untested} {} not tested.",
            was(exceeded),
            was(untested)
        ),
    }
}

/// Returns the faults whose effect is known. Of equal ones, only the first.
pub(super) fn faults_with_effect(report: &DrillReport) -> Vec<&FaultSpan> {
    let mut faults: Vec<&FaultSpan> = Vec::new();
    for fault in report.faults.iter().filter(|fault| !fault.effect.is_empty()) {
        let is_equal = |other: &&FaultSpan| {
            (&other.what, &other.hit, &other.spared) == (&fault.what, &fault.hit, &fault.spared)
        };
        if !faults.iter().any(is_equal) {
            faults.push(fault);
        }
    }
    faults
}

fn effects(page: &mut TextPage, report: &DrillReport) {
    let faults = faults_with_effect(report);
    if !faults.is_empty() {
        page.title("Effect of the faults");
    }
    for fault in faults {
        page.row(&[(0, TextStyle::Plain, &format!("{}: {}", fault.what, fault.effect))]);
        for (label, value) in fault.details() {
            page.row(&[
                (1, TextStyle::Plain, ""),
                (6, TextStyle::Faint, label),
                (0, TextStyle::Plain, &value),
            ]);
        }
    }
}

fn timeline(page: &mut TextPage, report: &DrillReport) {
    let groups = event_groups::group(&report.timeline);
    if groups.is_empty() {
        return;
    }
    page.title("Timeline (seconds since the first fault)");
    let names: Vec<String> = groups.iter().map(EventGroup::names).collect();
    let widest =
        names.iter().map(|name| name.chars().count()).max().unwrap_or(0).min(page.scale(28));
    for (group, name) in groups.iter().zip(&names).take(EVENTS_MAX) {
        let style = match group.kind {
            EventKind::Done => TextStyle::Bad,
            EventKind::Seen => TextStyle::Plain,
            EventKind::Decided => TextStyle::Decided,
        };
        page.row(&[
            (9, TextStyle::Plain, &format!("{:>9.3}", group.from_seconds)),
            (7, style, &group.kind.to_string()),
            (widest, TextStyle::Plain, name),
            (0, TextStyle::Plain, &truncate(group.text())),
        ]);
    }
    if let Some(more) = groups.len().checked_sub(EVENTS_MAX).filter(|more| *more > 0) {
        page.row(&[
            (9, TextStyle::Plain, ""),
            (0, TextStyle::Plain, &format!("... and {more} more")),
        ]);
    }
}

fn truncate(text: String) -> String {
    match text.char_indices().nth(TEXT_LEN_MAX) {
        Some((end, _)) => format!("{}...", text[..end].trim_end()),
        None => text,
    }
}

/// The rates of one or several datacenters.
struct RateColumn {
    title: String,
    buckets: Vec<TimeBucket>,
}

/// If there are more than `count_max` datacenters, the last column sums up the rest.
fn columns(report: &DrillReport, buckets: &TimeBuckets, count_max: usize) -> Vec<RateColumn> {
    let all = report.datacenters();
    let shown = if all.len() > count_max { count_max - 1 } else { all.len() };
    let (shown, rest) = all.split_at(shown);
    let column = |title: String, datacenters: &[&str]| {
        let series =
            report.series.iter().filter(|series| datacenters.contains(&series.dc.as_str()));
        RateColumn { title, buckets: buckets.aggregate(&Vec::from_iter(series)) }
    };

    let mut columns = Vec::from_iter(shown.iter().map(|dc| column((*dc).to_owned(), &[dc])));
    if !rest.is_empty() {
        columns.push(column(format!("{} others", rest.len()), rest));
    }
    columns
}

fn rates(page: &mut TextPage, report: &DrillReport) {
    let buckets = TimeBuckets::new(&report.series, BUCKETS_MAX);
    let count_max = (page.width().saturating_sub(SECONDS_COLUMN) / RATE_COLUMN).max(1);
    let columns = columns(report, &buckets, count_max);
    if columns.is_empty() {
        return;
    }
    page.title("Responses/errors per second, by target datacenter");
    let mut header = vec![(12, TextStyle::Faint, format!("{:>12}", "second"))];
    header.extend(columns.iter().map(|column| {
        let title: String = column.title.chars().take(10).collect();
        (10, TextStyle::Faint, format!("{title:>10}"))
    }));
    page.cells(&header);
    let ranges: Vec<(i64, i64)> = buckets.ranges().collect();
    let mut from = 0;
    while from < ranges.len() {
        let to = (from + 1..ranges.len()).find(|to| !is_similar(&columns, from, *to));
        let to = to.unwrap_or(ranges.len());
        let first = ranges[from].0;
        let last = ranges[to - 1].1 - 1;
        let range = if first == last { first.to_string() } else { format!("{first} to {last}") };
        let mut cells = vec![(12, TextStyle::Plain, format!("{range:>12}"))];
        cells.extend(columns.iter().map(|column| cell(&column.buckets[from..to])));
        page.cells(&cells);
        from = to;
    }
}

/// Whether the rates of two buckets are similar in all columns.
fn is_similar(columns: &[RateColumn], one: usize, other: usize) -> bool {
    columns.iter().all(|column| {
        let one = column.buckets[one];
        let other = column.buckets[other];
        let near = |a: f64, b: f64| (a - b).abs() <= (a.max(b) * SIMILARITY.0).max(SIMILARITY.1);
        (one.errors > 0.0) == (other.errors > 0.0)
            && (one.answers > 0.0) == (other.answers > 0.0)
            && near(one.answers, other.answers)
            && near(one.errors, other.errors)
    })
}

/// Formats the average rates of several buckets.
fn cell(buckets: &[TimeBucket]) -> (usize, TextStyle, String) {
    let mean =
        |of: fn(&TimeBucket) -> f64| buckets.iter().map(of).sum::<f64>() / buckets.len() as f64;
    let answers = mean(|bucket| bucket.answers);
    let errors = mean(|bucket| bucket.errors);
    let number = |rate: f64| match rate {
        rate if rate > 0.0 && rate < 1.0 => "<1".to_owned(),
        rate => format!("{rate:.0}"),
    };
    let (style, text) = if errors > 0.0 {
        (TextStyle::Bad, format!("{}/{}", number(answers), number(errors)))
    } else {
        (TextStyle::Plain, number(answers))
    };
    (10, style, format!("{text:>10}"))
}

fn limits(page: &mut TextPage, ranges: &[LimitResult]) {
    if ranges.is_empty() {
        return;
    }
    page.title("Limits");
    let widest = |of: fn(&LimitResult) -> &str, max: usize| {
        ranges.iter().map(|result| of(result).chars().count()).max().unwrap_or(0).min(max)
    };
    let what = widest(LimitResult::title, page.scale(40));
    let limit = widest(|result| &result.limit, page.scale(20)).max("limit".len());
    let verdict = widest(|result| result.verdict.label(), usize::MAX).max(6);
    page.row(&[
        (verdict, TextStyle::Faint, ""),
        (what, TextStyle::Faint, "check"),
        (limit, TextStyle::Faint, "limit"),
        (0, TextStyle::Faint, "measured"),
    ]);
    for result in ranges {
        page.row(&[
            (verdict, verdict_style(result.verdict), result.verdict.label()),
            (what, TextStyle::Plain, result.title()),
            (limit, TextStyle::Plain, &result.limit),
            (0, TextStyle::Plain, &result.measured),
        ]);
    }
}

#[cfg(test)]
mod tests;
