//! The start page: what is lost, since when and according to whom, and where services are answered now.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use maud::{Markup, html};
use serde::Deserialize;

use crate::{
    advice::{Advice, advise, enumerate},
    api::PageError,
    document::{Context, Page, Section, duration, problem, table},
    error_rates,
    failover::{self, FailoverReport, Outcome},
    health::badge,
    links::Url,
    map::{self, Card, Line},
    readiness,
    status::{DatacenterStatus, FederationStatus, MatrixCell, MatrixRow, is_reachable},
    timeline::Timeline,
};

/// Services in each table. The page "What if" has all.
const SERVICES_SHOWN: usize = 10;

/// Servers that are named as observers; more are counted.
const OBSERVERS_NAMED: usize = 3;

pub(crate) async fn page(cx: &Context<'_>) -> Result<Page, PageError> {
    let status = match cx.federation().await {
        Ok(status) => status,
        Err(error) if error.is_denied() => return Err(error.clone()),
        Err(error) => return Ok(without_servers(cx, error).await),
    };
    let (failover, error_rates, (readiness, drained), timeline) = tokio::join!(
        failover::report(cx, &[], ""),
        error_rates::section(cx, ""),
        readiness::summary(cx),
        cx.api.get::<Timeline>(Url::new("/v1/federation/timeline")),
    );
    let advice = advise(status, &drained);
    let unavailable = failover.as_ref().map_or(0, |report| report.count(Outcome::Nowhere));
    let (class, title) = headline(status, &advice, unavailable);
    let content = html! {
        h1 class={ "state " (class) } { (title) }
        (readiness)
        @for advice in &advice { (explain(status, timeline.as_ref().ok(), advice, advice.title != title)) }
        (refused(status))
        (match &failover {
            Ok(report) => services(cx, report),
            Err(error) => problem(cx, error),
        })
        (error_rates)
        section aria-labelledby="datacenters" {
            h2 #datacenters { "Datacenters" }
            (draw(status))
            (datacenters(cx, status))
        }
        (matrix(status))
        section aria-labelledby="timeline" {
            h2 #timeline { "Timeline" }
            (match &timeline {
                Ok(timeline) => timeline.show(),
                Err(error) => problem(cx, error),
            })
        }
    };
    Ok(Page::new(Section::Federation, title, content))
}

/// Returns the class and the text of the heading.
fn headline(
    status: &FederationStatus,
    advice: &[Advice<'_>],
    unavailable: usize,
) -> (&'static str, String) {
    let names: BTreeSet<&str> =
        advice.iter().flat_map(|advice| &advice.datacenters).map(|dc| &*dc.name).collect();
    let all = status.datacenters.iter().filter(|dc| dc.health() != "left").count();
    match (advice, all, unavailable) {
        ([], 1, 0) => ("healthy", format!("{} is healthy", status.datacenter)),
        ([], _, 0) => ("healthy", format!("All {all} datacenters are healthy")),
        ([], _, 1) => ("critical", "1 service has no healthy instance".to_owned()),
        ([], ..) => ("critical", format!("{unavailable} services have no healthy instance")),
        ([only], ..) => {
            let is_lost = only.datacenters.iter().any(|dc| !is_reachable(dc.health()));
            (if is_lost { "lost" } else { "warning" }, only.title.clone())
        }
        _ => ("lost", format!("{} of {all} datacenters have problems", names.len())),
    }
}

/// Shows a problem: since when, according to whom, what it means, and what to do.
fn explain(
    status: &FederationStatus,
    timeline: Option<&Timeline>,
    advice: &Advice<'_>,
    has_title: bool,
) -> Markup {
    html! {
        section.notice.problem {
            @if has_title { h2 { (advice.title) } }
            dl.facts {
                @if let [dc] = &advice.datacenters[..] {
                    @if let Some(since) = since(status, timeline, dc) { div { dt { "Since" } dd { (since) } } }
                    div { dt { "According to" } dd { (witnesses(status, dc)) } }
                } @else {
                    @for dc in &advice.datacenters {
                        div {
                            dt { b { (dc.name) } }
                            dd { @if let Some(since) = since(status, timeline, dc) { (since) ", " } "according to " (witnesses(status, dc)) }
                        }
                    }
                }
                div { dt { "Effect" } dd { (advice.effect) } }
                div { dt { "What to do" } dd { (advice.action) } }
            }
            details {
                summary { "Evidence" }
                @for dc in &advice.datacenters { p { b { (dc.name) } ": " (dc.evidence) } }
            }
        }
    }
}

fn since(
    status: &FederationStatus,
    timeline: Option<&Timeline>,
    dc: &DatacenterStatus,
) -> Option<Markup> {
    let time = age(dc.held_seconds)?;
    let moment = timeline.and_then(|timeline| timeline.last_change(&status.datacenter, &dc.name));
    Some(
        html! { b { (duration(time)) } " ago" @if let Some(moment) = moment { " (" (moment) " UTC)" } },
    )
}

/// Names who reports a problem, and which datacenters contradict.
fn witnesses(status: &FederationStatus, dc: &DatacenterStatus) -> String {
    let observers: BTreeSet<&str> = dc
        .failed_servers()
        .flat_map(|server| &server.watched_by)
        .map(|observer| observer.server.as_str())
        .collect();
    let observers: Vec<&str> = observers.into_iter().collect();
    let servers = match observers.len() {
        0 => status.server.clone(),
        1..=OBSERVERS_NAMED => enumerate(&observers),
        count => format!("{count} servers"),
    };
    let (agreeing, others): (Vec<_>, Vec<_>) =
        status.reports_of_others(&dc.name).partition(|(_, cell)| cell.health == dc.health());
    let agreeing: Vec<&str> = agreeing.into_iter().map(|(from, _)| from).collect();
    let mut text = format!("{servers} in {}", status.datacenter);
    if !agreeing.is_empty() {
        text = format!("{text}, and {}", enumerate(&agreeing));
    }
    for (from, MatrixCell { health, .. }) in others {
        text = format!("{text}; {from} reports {health}");
    }
    text
}

fn refused(status: &FederationStatus) -> Markup {
    html! {
        @if !status.refused.is_empty() {
            section.notice.problem {
                h2 { "Servers of another cluster are rejected" }
                ul { @for server in &status.refused { li { b { (server.name) } " at " (server.address) ": " (server.reason) } } }
                p { b { "Rename one of the datacenters that have the same name." } }
            }
        }
    }
}

/// Services without healthy instances, and those that other datacenters answer.
fn services(cx: &Context<'_>, report: &FailoverReport) -> Markup {
    let (unavailable, elsewhere): (Vec<_>, Vec<_>) =
        report.notable().into_iter().partition(|service| service.outcome == Outcome::Nowhere);
    html! {
        section aria-label="Services" {
            (failover::figures(report))
            @for (title, found) in [
                ("Services without a healthy instance", unavailable),
                ("Services answered by other datacenters", elsewhere),
            ] {
                @if !found.is_empty() {
                    h2 { (title) }
                    (failover::table(cx, found.iter().take(SERVICES_SHOWN), false))
                    @if found.len() > SERVICES_SHOWN {
                        p { a href=(cx.page("what-if")) { "All " (found.len()) " services" } }
                    }
                }
            }
        }
    }
}

fn draw(status: &FederationStatus) -> Markup {
    let cards = status.datacenters.iter().map(|dc| {
        let (up, all) = dc.servers_up();
        let leader = dc.leader.as_deref().unwrap_or("unknown");
        let lines = vec![
            dc.health().to_owned(),
            format!("{up} of {all} servers up"),
            format!("leader {leader}"),
        ];
        Card { name: &dc.name, class: dc.health(), lines }
    });
    let cards: Vec<Card<'_>> = cards.collect();
    let place = |name: &str| status.datacenters.iter().position(|dc| dc.name == name);
    let mut lines: Vec<Line> = Vec::new();
    for row in &status.matrix {
        for cell in &row.to {
            let (Some(from), Some(to)) = (place(&row.from), place(&cell.datacenter)) else {
                continue;
            };
            let (class, label) = match cell.rtt {
                _ if !is_reachable(&cell.health) => ("cut", String::new()),
                Some(rtt) => ("", format!("{rtt:.0} ms")),
                None => ("", String::new()),
            };
            let line = Line { from, to, class, label, is_arrow: false };
            // One line for both directions; a failure in one of them is visible.
            match lines.iter_mut().find(|it| (it.from, it.to) == (to, from)) {
                Some(other) if class == "cut" => *other = line,
                Some(_) => {}
                None => lines.push(line),
            }
        }
    }
    html! { data { (map::draw("Map of the datacenters; the table below has the same data", &cards, &lines)) } }
}

fn datacenters(cx: &Context<'_>, status: &FederationStatus) -> Markup {
    html! {
        (table(&status.datacenters, &[
            ("Datacenter", &|dc| html! {
                a href=(cx.page_of(&dc.name, "services")) { (dc.name) }
                @if dc.own { span.note { " this agent" } }
            }),
            ("Health", &|dc| html! { (badge(dc.health(), dc.health())) }),
            ("Since", &|dc| html! { (seconds(dc.held_seconds)) }),
            ("Leader", &|dc| html! { (dc.leader.as_deref().unwrap_or("unknown")) }),
            ("Servers up", &|dc| { let (up, all) = dc.servers_up(); html! { (up) " of " (all) } }),
            ("Round trip", &|dc| html! { (millis(dc.rtt.filter(|_| is_reachable(dc.health())))) }),
            ("Age of the mirror", &|dc| html! { (seconds(dc.mirror_age_seconds)) }),
        ]))
    }
}

fn age(seconds: Option<f64>) -> Option<Duration> {
    seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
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
                    "How the datacenters at the left see the others: the round trip in milliseconds, or the problem."
                    @if status.matrix.iter().any(|row| !row.current) { " Rows in italics are the last ones received." }
                }
                div.wide tabindex="0" role="region" aria-labelledby="reachability" {
                    table.matrix {
                        thead { tr { th scope="col" { "From" } @for name in &columns { th scope="col" { (name) } } } }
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
        Some(MatrixCell { health, rtt: Some(rtt), .. }) if health == "healthy" => html! {
            data value=(rtt) { @if *rtt < 10.0 { (format!("{rtt:.1}")) } @else { (format!("{rtt:.0}")) } }
        },
        Some(MatrixCell { health, .. }) => badge(health, health),
    }
}

/// An agent of the LAN pool.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Member {
    name: String,
    addr: String,
    status: u8,
    #[serde(default)]
    tags: BTreeMap<String, String>,
}

/// Shows what an agent knows that cannot ask any server.
async fn without_servers(cx: &Context<'_>, error: &PageError) -> Page {
    let dc = &cx.config.dc;
    let members: Vec<Member> = cx.api.poll(Url::new("/v1/agent/members")).await.unwrap_or_default();
    let servers: Vec<&Member> = members
        .iter()
        .filter(|it| it.tags.get("role").is_some_and(|role| role == "consul"))
        .collect();
    let title = format!("This agent reaches no server of {dc}");
    let content = html! {
        h1.state.lost { (title) }
        section.notice.problem {
            dl.facts {
                div { dt { "Reason" } dd { (error.text) } }
                div { dt { "Effect" } dd { "Writes fail. Lookups of services and DNS are answered from the last known state." } }
                div {
                    dt { "What to do" }
                    dd { b { "Check the servers of " (dc) ", and the network between them and this agent (UDP port 8300)." } }
                }
            }
        }
        @if !servers.is_empty() {
            h2 { "Servers, as this agent sees them" }
            (table(servers, &[
                ("Status", &|server| html! { (gossip_status(server.status)) }),
                ("Server", &|server| html! { (server.name) }),
                ("Address", &|server| html! { (server.addr) }),
            ]))
        }
    };
    Page::new(Section::Federation, title, content)
}

/// Shows the status of a member, in Serf's numbers.
fn gossip_status(status: u8) -> Markup {
    match status {
        1 => badge("passing", "alive"),
        2 => badge("left", "leaving"),
        3 => badge("left", "left"),
        4 => badge("critical", "failed"),
        _ => badge("left", "unknown"),
    }
}
