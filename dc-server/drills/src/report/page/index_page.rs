//! The overview page of several drills.

use std::collections::BTreeMap;

use maud::{Markup, html};

use crate::report::{
    DrillReport, Verdict, figures,
    files::PAGE,
    page::{document, format_date, result_icon, verdict_cell, verdict_class},
};

/// Number of figures shown as columns.
const FIGURES_MAX: usize = 4;

/// `entries` has the name of each drill's subdirectory.
pub fn index(entries: &[(String, DrillReport)]) -> String {
    let failed = entries.iter().filter(|(_, report)| !report.has_passed()).count();
    let verdict = entries.iter().map(|(_, report)| report.verdict).max().unwrap_or_default();
    let title = match (failed, entries.len()) {
        (_, 0) => "No drills were run.".to_owned(),
        (0, 1) => "The drill met all limits.".to_owned(),
        (0, all) => format!("All {all} drills met all limits."),
        (failed, all) => format!("{failed} of {all} drills did not pass."),
    };
    let began = entries.iter().map(|(_, report)| report.began.as_str()).min().unwrap_or("");
    let body = html! {
        header class=(verdict_class(verdict)) {
            p.drill { b { "Drills" } }
            h1 { (result_icon(verdict)) span { (title) } }
            p.environment { (format_date(began)) }
        }
        (table(entries))
    };
    document(&title, body).into_string()
}

fn table(entries: &[(String, DrillReport)]) -> Markup {
    let names = main_figures(entries);
    html! {
        table.limits.set {
            thead {
                tr { th {} th { "Drill" } th { "Limits" } @for name in &names { th { (figures::label(name)) } } }
            }
            tbody {
                @for (dir, report) in entries {
                    tr class=(verdict_class(report.verdict)) {
                        (verdict_cell(report.verdict))
                        td.what { a href=(format!("{dir}/{PAGE}")) { (report.drill) } " on " (report.plan) p { (report.about) } }
                        td.limit data-name="limits" { (limits_summary(report)) }
                        @for name in &names {
                            td.measured data-name=(figures::label(name)) {
                                (report.figures.get(*name).map_or_else(|| "–".to_owned(), |value| figures::format_value(name, *value)))
                            }
                        }
                    }
                }
            }
        }
    }
}

fn limits_summary(report: &DrillReport) -> String {
    let all = report.limits.len();
    match (report.count(Verdict::Exceeded), report.count(Verdict::NotTested)) {
        (0, 0) if report.count(Verdict::Inconclusive) == 0 => format!("{all} met"),
        (0, 0) => format!("{} of {all} inconclusive", report.count(Verdict::Inconclusive)),
        (0, untested) => format!("{untested} of {all} not tested"),
        (exceeded, _) => format!("{exceeded} of {all} exceeded"),
    }
}

/// Returns the most common figures, durations first.
fn main_figures(entries: &[(String, DrillReport)]) -> Vec<&str> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut order: Vec<&str> = Vec::new();
    for (_, report) in entries {
        for (name, _) in figures::sorted(&report.figures) {
            *counts.entry(name).or_default() += 1;
            if !order.contains(&name) {
                order.push(name);
            }
        }
    }
    order.sort_by_key(|name| std::cmp::Reverse(counts.get(name).copied().unwrap_or(0)));
    order.truncate(FIGURES_MAX);
    order
}
