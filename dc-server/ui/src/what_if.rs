//! Shows in advance what the loss of datacenters would do to services. Changes nothing.

use std::collections::BTreeMap;

use answers::forecast::{FailoverReport, LookupOutcome};
use findings::wording::{count, enumerate};
use maud::{Markup, html};

use crate::{
    api::PageError,
    document::{Context, Page, Section, problem},
    failover,
    map::{self, Card, Line},
    pager::Pager,
};

pub(crate) async fn page(cx: &Context<'_>) -> Result<Page, PageError> {
    let datacenters = cx.datacenters().await;
    let lost_now = cx.lost_datacenters().await;
    let lost: Vec<&str> = cx.request.query.all("lose").filter(|name| !name.is_empty()).collect();
    let report = failover::report(cx.api, &lost, "").await;
    let content = html! {
        h1 { "What if a datacenter is lost?" }
        (selection(datacenters, &lost))
        (match &report {
            Err(error) => problem(cx, error),
            Ok(report) => effects(cx, report, datacenters, &lost, &lost_now),
        })
    };
    Ok(Page::new(Section::WhatIf, "What if", content))
}

fn selection(datacenters: &[String], lost: &[&str]) -> Markup {
    html! {
        form.choice {
            fieldset {
                legend { "Assume that these datacenters are lost:" }
                @for name in datacenters {
                    label {
                        input type="checkbox" name="lose" value=(name) checked[lost.contains(&name.as_str())];
                        " " (name)
                    }
                }
            }
            button { "Show the effects" }
        }
    }
}

fn effects(
    cx: &Context<'_>,
    report: &FailoverReport,
    datacenters: &[String],
    lost: &[&str],
    lost_now: &[&str],
) -> Markup {
    let notable = failover::notable(report);
    let pager = Pager::new(&cx.request.query, notable.len());
    let url = lost.iter().fold(cx.page("what-if"), |url, name| url.with("lose", name));
    let is_forecast = !lost.is_empty();
    html! {
        h2 { @if is_forecast { "Without " (enumerate(lost)) } @else { "Now" } }
        (failover::figures(report))
        @for missing in &report.unknown {
            p.notice.problem { "No answer from " b { (missing.datacenter) } ": " (missing.reason) }
        }
        @for dc in &report.no_mirror {
            p.notice.problem { "This report is incomplete: the servers have no mirror of " b { (dc) } ", so services that only ran there are missing." }
        }
        @for dc in &report.no_majority {
            p.notice.problem { "The servers of " b { (dc) } " have no majority then: its writes and locks stop." }
        }
        (diagram(report, datacenters, lost, lost_now))
        @if notable.is_empty() {
            p { @if is_forecast { "All services would be answered as before." } @else { "Every datacenter answers its own callers." } }
        } @else {
            (failover::table(cx, pager.visible(&notable), is_forecast))
            (pager.links(&url))
        }
    }
}

/// An arrow for each pair of datacenters, from the clients to the instances that answer them; names
/// instead if there are too many.
fn diagram(
    report: &FailoverReport,
    datacenters: &[String],
    lost: &[&str],
    lost_now: &[&str],
) -> Markup {
    let place = |name: &str| datacenters.iter().position(|dc| dc == name);
    let mut flows = BTreeMap::<(usize, usize), usize>::new();
    let mut unavailable = vec![0; datacenters.len()];
    for caller in report.services.iter().flat_map(|service| &service.callers) {
        let Some(from) = place(caller.datacenter.as_str()) else { continue };
        if caller.outcome == LookupOutcome::Nowhere {
            unavailable[from] += 1;
        }
        if caller.outcome == LookupOutcome::Lost {
            continue;
        }
        for to in caller.answers.then.iter().filter_map(|group| place(group.datacenter.as_str())) {
            if to != from {
                *flows.entry((from, to)).or_default() += 1;
            }
        }
    }
    let cards =
        datacenters.iter().zip(&unavailable).enumerate().map(|(nth, (name, unavailable))| {
            let is_silent =
                report.unknown.iter().any(|missing| missing.datacenter.as_str() == name);
            let (class, line) = match unavailable {
                _ if lost_now.contains(&name.as_str()) => ("lost", "lost".to_owned()),
                _ if lost.contains(&name.as_str()) => ("lost", "assumed lost".to_owned()),
                _ if is_silent => ("lost", "no answer".to_owned()),
                0 => ("healthy", "all services found".to_owned()),
                count => ("critical", format!("{count} unavailable")),
            };
            let mut lines = vec![line];
            let used =
                flows.keys().filter(|(from, _)| *from == nth).map(|(_, to)| &*datacenters[*to]);
            let used: Vec<&str> = used.collect();
            if !map::has_lines(datacenters.len()) && !used.is_empty() {
                lines.push(format!("uses {}", used.join(", ")));
            }
            Card { name, class, lines, progress: None }
        });
    let cards: Vec<Card<'_>> = cards.collect();
    let lines = flows.iter().map(|((from, to), services)| {
        let labels = vec![count(*services, "service")];
        Line { from: *from, to: *to, class: "flow", labels, is_arrow: true }
    });
    let lines: Vec<Line> = lines.collect();
    map::draw("Which datacenters answer the clients of which others", &cards, &lines)
}
