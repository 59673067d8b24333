//! The top of the page: the verdict, the recovery times and the lost records. It says each of these once, and is short
//! enough to leave room for the plot on the first screen.

use std::cmp::Reverse;

use maud::{Markup, html};

use super::{format_date, result_icon, verdict_class};
use crate::report::{DrillReport, LimitResult, text};

/// One row of cards. The table of limits has the others.
const CARDS_MAX: usize = 4;

/// Further limits that were not met.
const UNMET_MAX: usize = 3;

pub(super) fn section(report: &DrillReport) -> Markup {
    let cards = cards(report);
    let is_shown = |limit: &LimitResult| cards.iter().any(|card| std::ptr::eq(*card, limit));
    let unmet = Vec::from_iter(report.limits.iter().filter(|it| !it.is_met() && !is_shown(it)));
    let (listed, more) = unmet.split_at(unmet.len().min(UNMET_MAX));

    html! {
        header class=(verdict_class(report.verdict)) {
            p.drill {
                "Drill " b { (report.drill) } " · " (report.about) " · " span.when { (format_date(&report.began)) }
            }
            h1 { (result_icon(report.verdict)) span { (text::result_sentence(report)) } }
            @if !cards.is_empty() { dl.figures { @for limit in &cards { (card(limit)) } } }
            @if !listed.is_empty() {
                ul.exceeded {
                    @for limit in listed {
                        li { b { (limit.what) } ": " (limit.measured) " (limit: " (limit.limit) ")" }
                    }
                    @if !more.is_empty() { li { "The table of limits has " (more.len()) " more." } }
                }
            }
        }
    }
}

/// Returns the limits for the cards in their usual order. If there are too many, those that were met are left out first.
fn cards(report: &DrillReport) -> Vec<&LimitResult> {
    let mut cards = Vec::from_iter(report.limits.iter().enumerate().filter(|(_, it)| it.headline));
    cards.sort_by_key(|(_, limit)| Reverse(limit.verdict));
    cards.truncate(CARDS_MAX);
    cards.sort_by_key(|(position, _)| *position);
    cards.into_iter().map(|(_, limit)| limit).collect()
}

fn card(limit: &LimitResult) -> Markup {
    let (value, reason) = limit.measured.split_once(": ").unwrap_or((&limit.measured, ""));
    html! {
        div class=(verdict_class(limit.verdict)) {
            dt { (limit.what) " (limit: " (limit.limit) ")" @if !reason.is_empty() { ": " (reason) } }
            dd { (value) }
        }
    }
}
