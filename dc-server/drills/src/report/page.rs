//! The HTML page of a report: one file without scripts or external resources.
//!
//! ```text
//!   head       the verdict, the recovery times, the lost records, and other limits that were not met
//!   plots      on a common time axis, with faults shaded
//!   answers    what happened to an application, in sentences, and which containers the faults hit
//!   limits     limits and measured values, and the figures
//!   timeline   faults, observations and decisions
//!   details    who ran what: the plan, the version, the probes
//! ```
//!
//! Text is HTML, and only the plots scale with the page, so it is readable on a phone. `maud`
//! escapes all external text.

mod axis;
mod head;
mod health;
mod index_page;
mod lanes;
mod plots;
mod states;
mod tables;

use std::cmp::Reverse;

use maud::{DOCTYPE, Markup, PreEscaped, html};
use time::{OffsetDateTime, format_description::well_known::Rfc3339, macros::format_description};

use crate::report::{DrillReport, EventKind, LimitResult, Verdict, event_groups, figures, text};

pub use index_page::index;

/// Colours and fonts for light and dark mode.
pub const THEME: &str = include_str!("page/theme.css");

/// All other styles, also for printing.
const STYLE: &str = include_str!("page/style.css");

/// Blocks all external resources, even if injected text refers to them.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";

/// Number of timeline entries shown initially; the others can be expanded.
const EVENTS_SHOWN_MAX: usize = 30;

pub fn write(report: &DrillReport) -> String {
    let title = format!("{}: {}", report.drill, text::result_sentence(report));
    let body = html! {
        (head::section(report))
        (plots::section(report))
        (sentences("What happened", Some("answers"), &report.answers))
        (effects(report))
        (limits(report))
        (figures_of(report))
        (timeline(report))
        (sentences("Findings", None, &report.findings))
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

fn verdict_class(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Met => "pass",
        Verdict::Inconclusive | Verdict::NotTested => "untested",
        Verdict::Exceeded => "fail",
    }
}

/// An icon that can be recognised without colours.
fn result_icon(verdict: Verdict) -> Markup {
    let path = match verdict {
        Verdict::Met => "M6 12.5l4 4 8-9",
        Verdict::Inconclusive | Verdict::NotTested => {
            "M8.5 9a3.5 3.5 0 1 1 5 3.2c-1 .5-1.5 1-1.5 2M12 18v.1"
        }
        Verdict::Exceeded => "M7.5 7.5l9 9M16.5 7.5l-9 9",
    };
    html! {
        svg class={ "mark " (verdict_class(verdict)) } viewBox="0 0 24 24" aria-hidden="true" {
            circle cx="12" cy="12" r="12" {}
            path d=(path) {}
        }
    }
}

fn verdict_cell(verdict: Verdict) -> Markup {
    html! { td.state { (result_icon(verdict)) span { (verdict.label().to_lowercase()) } } }
}

fn sentences(title: &str, class: Option<&str>, sentences: &[String]) -> Markup {
    html! {
        @if !sentences.is_empty() {
            section {
                h2 { (title) }
                ul class=[class] { @for sentence in sentences { li { (sentence) } } }
            }
        }
    }
}

fn effects(report: &DrillReport) -> Markup {
    let faults = text::faults_with_effect(report);
    html! {
        @if !faults.is_empty() {
            section {
                h2 { "Effect of the faults" }
                @for fault in faults {
                    p { b { (fault.what) } ": " (fault.effect) }
                    table.plain {
                        @for (label, value) in fault.details() { tr { th scope="row" { (label) } td { (value) } } }
                    }
                }
            }
        }
    }
}

fn figures_of(report: &DrillReport) -> Markup {
    let all = figures::sorted(&report.figures);
    html! {
        @if !all.is_empty() {
            details {
                summary { "Figures" }
                p.note { (figures::NOTE) }
                table.plain {
                    @for (name, value) in all {
                        tr { th scope="row" { (figures::label(name)) } td { (figures::format_value(name, value)) } }
                    }
                }
            }
        }
    }
}

/// Exceeded limits first.
fn limits(report: &DrillReport) -> Markup {
    let mut sorted: Vec<&LimitResult> = report.limits.iter().collect();
    sorted.sort_by_key(|limit| Reverse(limit.verdict));
    html! {
        @if !sorted.is_empty() {
            section {
                h2 { "Limits" }
                table.limits.results {
                    thead { tr { th {} th { "Check" } th { "Limit" } th { "Measured" } } }
                    tbody {
                        @for limit in sorted {
                            tr class=(verdict_class(limit.verdict)) {
                                (verdict_cell(limit.verdict))
                                td.what { (limit.title()) }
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
                @let kind = group.kind.to_string();
                li class=[(group.kind == EventKind::Done).then_some("action")] {
                    span.at { (format!("{:.3}", group.from_seconds)) }
                    span class={ "kind " (kind) } { (kind) }
                    span.event { b title=(group.who.join(", ")) { (group.names()) } " " (group.text()) }
                }
            }
        }
    }
}

fn origin(report: &DrillReport) -> Markup {
    html! {
        footer {
            h2 { "Details" }
            p.environment { (report.environment) }
            dl { @for (label, value) in report.details() { div { dt { (label) } dd { (value) } } } }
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
