//! The top of the page: the verdict, the recovery times and the lost records. It says each of these once, and is short
//! enough to leave room for the plot on the first screen.

use maud::{Markup, html};

use super::{format_date, result_icon, verdict_class};
use crate::report::{DatacenterReport, DrillReport, LimitResult, files, text};

/// One row of cards. The table of limits has the others.
const CARDS_MAX: usize = 4;

/// Further limits that were not met.
const UNMET_MAX: usize = 3;

pub(super) fn section(report: &DrillReport) -> Markup {
    let cards = report.headlines(CARDS_MAX);
    let is_shown = |limit: &LimitResult| cards.iter().any(|card| std::ptr::eq(*card, limit));
    let unmet = Vec::from_iter(report.limits.iter().filter(|it| !it.is_met() && !is_shown(it)));
    let (listed, more) = unmet.split_at(unmet.len().min(UNMET_MAX));

    html! {
        header class=(verdict_class(report.verdict)) {
            p.drill {
                "Drill " b { (report.drill) } " · " (report.about) " · " span.when { (format_date(&report.began)) }
            }
            h1 { (result_icon(report.verdict)) span { (text::result_sentence(report)) } }
            @if !report.datacenters.is_empty() { (turns(report)) }
            @if !cards.is_empty() { dl.figures { @for limit in &cards { (card(limit)) } } }
            @if !listed.is_empty() {
                ul.exceeded {
                    @for limit in listed {
                        li { b { (limit.title()) } ": " (limit.measured) " (limit: " (limit.limit) ")" }
                    }
                    @if !more.is_empty() { li { "The table of limits has " (more.len()) " more." } }
                }
            }
        }
    }
}

/// Says which datacenter the page shows, and links to the pages of all.
fn turns(report: &DrillReport) -> Markup {
    html! {
        p.note {
            "This page shows " b { (report.plan) } ". The results of the datacenters that were drilled:"
            @for DatacenterReport { name, report } in &report.datacenters {
                " " a href=(files::datacenter_page(name)) { (name) " (" (report.verdict.label().to_lowercase()) ")" }
            }
        }
    }
}

fn card(limit: &LimitResult) -> Markup {
    let (value, reason) = limit.measured.split_once(": ").unwrap_or((&limit.measured, ""));
    html! {
        div class=(verdict_class(limit.verdict)) {
            dt { (limit.title()) " (limit: " (limit.limit) ")" @if !reason.is_empty() { ": " (reason) } }
            dd { (value) }
        }
    }
}
