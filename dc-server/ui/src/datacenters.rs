//! The table of all datacenters, and the matrix of which one reaches which.

use answers::{
    report::StatusReport,
    status::{DatacenterStatus, FederationStatus, Health, MatrixCell, MatrixRow},
};
use findings::{
    facts::{Facts, age, is_reachable},
    overview::backup_age,
};
use maud::{Markup, html};

use crate::{
    document::{Context, duration, table},
    health::badge,
};

pub(crate) fn sections(cx: &Context<'_>, report: &StatusReport) -> Markup {
    html! {
        section aria-labelledby="datacenters" {
            h2 #datacenters { "Datacenters" }
            (datacenters(cx, report))
        }
        (matrix(&report.status))
    }
}

fn datacenters(cx: &Context<'_>, report: &StatusReport) -> Markup {
    html! {
        (table(&report.status.datacenters, &[
            ("Datacenter", &|dc| html! {
                a href=(cx.page_of(&dc.name, "services")) { (dc.name) }
                @if dc.own { span.note { " this agent" } }
            }),
            ("Health", &|dc| { let health = dc.effective_health().as_str(); badge(health, health) }),
            ("Since", &|dc| seconds(report.since(dc).map(|since| since.age.as_secs_f64()))),
            ("Leader", &|dc| html! { (dc.leader.as_deref().unwrap_or("unknown")) }),
            ("Servers up", &|dc| { let (up, all) = dc.servers_up(); html! { (up) " of " (all) } }),
            ("Round trip", &|dc| html! { (millis(dc.rtt.filter(|_| is_reachable(dc.effective_health())))) }),
            ("Age of the mirror", &|dc| mirror_age(dc)),
            ("Last backup", &|dc| html! { (backup_age(report, &dc.name)) }),
        ]))
    }
}

/// The script of the page lets the age in a `time` element grow, but the mirror of a healthy datacenter stays fresh.
fn mirror_age(dc: &DatacenterStatus) -> Markup {
    match age(dc.mirror_age_seconds) {
        Some(time) if *dc.effective_health() == Health::Healthy => {
            html! { data value=(time.as_secs()) { (time.as_secs()) " s" } }
        }
        _ => seconds(dc.mirror_age_seconds),
    }
}

fn seconds(seconds: Option<f64>) -> Markup {
    match age(seconds) {
        Some(time) => duration(time),
        None => html! { "–" },
    }
}

fn millis(millis: Option<f64>) -> Markup {
    match millis {
        Some(millis) => html! { data value=(millis) { (format!("{millis:.1} ms")) } },
        None => html! { "–" },
    }
}

/// Which datacenter reaches which other one.
fn matrix(status: &FederationStatus) -> Markup {
    let columns: Vec<&str> = status.datacenters.iter().map(|dc| dc.name.as_str()).collect();
    html! {
        @if columns.len() > 1 {
            section aria-labelledby="reachability" {
                h2 #reachability { "Reachability" }
                p.note {
                    "Each row shows how one datacenter sees the others: the round-trip time, or the problem."
                    @if status.matrix.iter().any(|row| !row.current) { " Rows in italics are out of date." }
                }
                div.wide tabindex="0" role="region" aria-labelledby="reachability" {
                    table.matrix {
                        thead { tr { th scope="col" { "From" } @for name in &columns { th scope="col" { "to " (name) } } } }
                        tbody {
                            @for row in &status.matrix {
                                tr class=[(!row.current).then_some("old")] {
                                    th scope="row" { (row.from) }
                                    @for name in &columns { td { (cell(row, name)) } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn cell(row: &MatrixRow, to: &str) -> Markup {
    match row.cell(to) {
        None => html! {},
        Some(MatrixCell { health, .. }) if !row.current => {
            html! { span.note { "was " (health.as_str()) } }
        }
        Some(MatrixCell { health, rtt: Some(rtt), .. }) if *health == Health::Healthy => html! {
            data.state.healthy value=(rtt) { @if *rtt < 10.0 { (format!("{rtt:.1} ms")) } @else { (format!("{rtt:.0} ms")) } }
        },
        Some(MatrixCell { health, .. }) => badge(health.as_str(), health.as_str()),
    }
}
