//! The HTML page of a report: one file without scripts or external resources.
//!
//! ```text
//!   result     whether all limits were met, and which were exceeded; the main figures
//!   limits     limits and measured values
//!   plots      on a common time axis, with faults shaded
//!   timeline   faults, observations and decisions
//!   details    seed, version, plan
//! ```
//!
//! Text is HTML, and only the plots scale with the page, so it is readable on a phone. `maud`
//! escapes all external text.

mod axis;
mod health;
mod index_page;
mod lanes;
mod plots;
mod states;
mod tables;

use maud::{DOCTYPE, Markup, PreEscaped, html};
use time::{OffsetDateTime, format_description::well_known::Rfc3339, macros::format_description};

use crate::report::{DrillReport, EventKind, LimitResult, event_groups, figures, text};

pub use index_page::index;

/// Colours and fonts for light and dark mode.
pub const THEME: &str = include_str!("page/theme.css");

/// All other styles, also for printing.
const STYLE: &str = include_str!("page/style.css");

/// Blocks all external resources, even if injected text refers to them.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";

/// Number of figures shown in large type; the others are in a table.
const LARGE_MAX: usize = 8;

/// Number of timeline entries shown initially; the others can be expanded.
const EVENTS_SHOWN_MAX: usize = 30;

pub fn write(report: &DrillReport) -> String {
    let title = format!("{}: {}", report.drill, text::result_sentence(report));
    let body = html! {
        (head(report))
        @if report.lanes.is_empty() { (limits(report)) (plots::section(report)) }
        @else { (plots::section(report)) (limits(report)) }
        (timeline(report))
        (findings(report))
        (origin(report))
    };
    document(&title, body).into_string()
}

/// Wraps the content into an HTML document.
fn document(title: &str, body: Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta http-equiv="Content-Security-Policy" content=(POLICY);
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) }
                style { (PreEscaped(THEME)) (PreEscaped(STYLE)) }
            }
            body { main { (body) } }
        }
    }
}

fn head(report: &DrillReport) -> Markup {
    let state = if report.passed { "pass" } else { "fail" };
    let exceeded: Vec<&LimitResult> = report.limits.iter().filter(|limit| !limit.met).collect();
    html! {
        header class=(state) {
            p.drill { "Drill " b { (report.drill) } }
            h1 { (result_icon(report.passed)) span { (text::result_sentence(report)) } }
            @if !report.answers.is_empty() {
                ul.answers { @for answer in &report.answers { li { (answer) } } }
            }
            @if !exceeded.is_empty() {
                ul.exceeded {
                    @for limit in exceeded {
                        li { b { (limit.what) } ": " (limit.measured) " (limit: " (limit.limit) ")" }
                    }
                }
            }
            p.about { (report.about) }
            p.environment { (report.environment) " " span.when { (format_date(&report.began)) } }
        }
        (figures_of(report))
    }
}

/// An icon that can be recognised without colours.
fn result_icon(met: bool) -> Markup {
    let (class, path) = if met {
        ("mark pass", "M6 12.5l4 4 8-9")
    } else {
        ("mark fail", "M7.5 7.5l9 9M16.5 7.5l-9 9")
    };
    html! {
        svg class=(class) viewBox="0 0 24 24" aria-hidden="true" {
            circle cx="12" cy="12" r="12" {}
            path d=(path) {}
        }
    }
}

fn figures_of(report: &DrillReport) -> Markup {
    let all = figures::sorted(&report.figures);
    let (large, rest) = all.split_at(all.len().min(LARGE_MAX));
    html! {
        @if !large.is_empty() {
            dl.figures {
                @for (name, value) in large {
                    div { dt { (figures::label(name)) } dd { (figures::format_value(name, *value)) } }
                }
            }
        }
        @if !rest.is_empty() {
            details {
                summary { (rest.len()) " more figures" }
                table.plain {
                    @for (name, value) in rest {
                        tr { th scope="row" { (figures::label(name)) } td { (figures::format_value(name, *value)) } }
                    }
                }
            }
        }
    }
}

/// Exceeded limits first.
fn limits(report: &DrillReport) -> Markup {
    let mut sorted: Vec<&LimitResult> = report.limits.iter().collect();
    sorted.sort_by_key(|limit| limit.met);
    html! {
        @if !sorted.is_empty() {
            section {
                h2 { "Limits" }
                table.limits.results {
                    thead { tr { th {} th { "Check" } th { "Limit" } th { "Measured" } } }
                    tbody {
                        @for limit in sorted {
                            @let state = if limit.met { "pass" } else { "fail" };
                            tr class=(state) {
                                td.state { (result_icon(limit.met)) span { (state) } }
                                td.what { (limit.what) }
                                td.limit data-name="limit" { (limit.limit) }
                                td.measured data-name="measured" { (limit.measured) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn timeline(report: &DrillReport) -> Markup {
    let all = event_groups::group(&report.timeline);
    let (shown, rest) = all.split_at(all.len().min(EVENTS_SHOWN_MAX));
    html! {
        @if !all.is_empty() {
            section {
                h2 { "Timeline" }
                p.note {
                    "Seconds since the first fault. "
                    span.kind.done { "done" } ": action of the drill, "
                    span.kind.seen { "seen" } ": observation of clients, "
                    span.kind.decided { "decided" } ": what the servers report."
                }
                (event_list(shown))
                @if !rest.is_empty() {
                    details { summary { (rest.len()) " more" } (event_list(rest)) }
                }
            }
        }
    }
}

fn event_list(all: &[event_groups::EventGroup<'_>]) -> Markup {
    html! {
        ol.timeline {
            @for group in all {
                @let kind = event_groups::kind_label(group.kind);
                li class=[(group.kind == EventKind::Done).then_some("action")] {
                    span.at { (format!("{:.3}", group.from_seconds)) }
                    span class={ "kind " (kind) } { (kind) }
                    span.event { b title=(group.who.join(", ")) { (group.names()) } " " (group.text()) }
                }
            }
        }
    }
}

fn findings(report: &DrillReport) -> Markup {
    html! {
        @if !report.findings.is_empty() {
            section {
                h2 { "Findings" }
                ul { @for finding in &report.findings { li { (finding) } } }
            }
        }
    }
}

fn origin(report: &DrillReport) -> Markup {
    html! {
        footer {
            h2 { "Details" }
            dl {
                div { dt { "Drill" } dd { (report.drill) } }
                div { dt { "Plan" } dd { (report.plan) } }
                div { dt { "Seed" } dd { (report.seed) } }
                div { dt { "Causeway" } dd { (report.version) } }
                div { dt { "Started" } dd { (report.began) } }
            }
            p.note {
                "The same seed injects the same faults. "
                code { "report.json" } " in the same directory has the same data for scripts and "
                code { "causeway drill compare" } "."
            }
        }
    }
}

/// Formats a date for people. Invalid dates are returned unchanged.
fn format_date(rfc3339: &str) -> String {
    let format =
        format_description!("[day padding:none] [month repr:long] [year], [hour]:[minute]");
    let parsed = OffsetDateTime::parse(rfc3339, &Rfc3339).ok();
    let written = parsed.and_then(|at| at.to_offset(time::UtcOffset::UTC).format(&format).ok());
    written.map_or_else(|| rfc3339.to_owned(), |text| format!("{text} UTC"))
}

#[cfg(test)]
mod tests;
