//! The nodes of a datacenter, and one node with its checks, services, round trips and sessions.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use answers::{
    catalog::{Check, Node, NodeWithServices, Service, worst_status},
    coordinates::NodeCoordinate,
    kv::Session,
};
use api::catalog::CheckStatus;
use maud::{Markup, html};
use topology::Coordinate;

use crate::{
    api::PageError,
    document::{Context, Page, Section, problem, table},
    health::{self, Freshness},
    instance::metadata,
    links::Url,
    pager::{Pager, matches, search},
    services::tags,
    sessions,
};

pub(crate) async fn list(cx: &Context<'_>, dc: &str) -> Result<Page, PageError> {
    let mut nodes: Vec<Node> = cx.api.read_stale(dc, Url::new("/v1/catalog/nodes")).await?;
    // Nodes without a check in one of these lists pass.
    let mut statuses = BTreeMap::<String, CheckStatus>::new();
    for status in ["warning", "critical"] {
        let url = Url::new("/v1/health/state").name(status).with("no-failover", "true");
        let checks: Vec<Check> = cx.api.read_stale(dc, url).await?;
        for check in checks {
            let worst = statuses.entry(check.node).or_insert(check.status);
            *worst = (*worst).max(check.status);
        }
    }
    let leader = leader(cx, dc, &nodes).await;
    let places = places(cx, dc).await;
    let leader_place = leader.as_ref().and_then(|leader| places.get(leader));
    let text = cx.request.query.get("q");
    nodes.retain(|node| matches(&node.name, text) || matches(&node.address, text));
    let status = |node: &Node| statuses.get(&node.name).copied().unwrap_or(CheckStatus::Passing);
    nodes.sort_by(|a, b| (status(b), &a.name).cmp(&(status(a), &b.name)));
    let pager = Pager::new(&cx.request.query, nodes.len());
    let freshness = (cx.freshness().await)(dc);
    let content = html! {
        h1 { "Nodes" }
        (search("Name or address", text, &html! {}))
        @if nodes.is_empty() { p { "No nodes found." } } @else {
            (table(pager.visible(&nodes), &[
                ("Status", &|node| html! { (health::status(status(node), freshness)) }),
                ("Node", &|node| html! {
                    a href=(cx.page_of(dc, "nodes").name(&node.name)) { (node.name) }
                    @if leader.as_ref() == Some(&node.name) { " " span.tag { "leader" } }
                }),
                ("Address", &|node| html! { (node.address) }),
                ("Round trip to the leader", &|node| html! {
                    @match (leader_place, places.get(&node.name)) {
                        (Some(leader), Some(place)) if place != leader => data { (millis(leader.distance(place))) },
                        _ => "–",
                    }
                }),
            ]))
        }
        (pager.links(&cx.page_of(dc, "nodes").with_some("q", text)))
    };
    Ok(Page::new(Section::Nodes, "Nodes", content).of(dc))
}

/// Returns the name of the leader; `None` if there is none.
async fn leader(cx: &Context<'_>, dc: &str, nodes: &[Node]) -> Option<String> {
    let leader: String = cx.api.read_stale(dc, Url::new("/v1/status/leader")).await.ok()?;
    let leader: SocketAddr = leader.parse().ok()?;
    let mut found = nodes.iter().filter(|node| node.address.parse::<IpAddr>() == Ok(leader.ip()));
    found.next().map(|node| node.name.clone())
}

/// Returns the coordinates of all nodes by their names; nothing if they are not available.
async fn places(cx: &Context<'_>, dc: &str) -> BTreeMap<String, Coordinate> {
    let places: Result<Vec<NodeCoordinate>, _> =
        cx.api.measure(dc, Url::new("/v1/coordinate/nodes")).await;
    places.unwrap_or_default().into_iter().map(|place| (place.node, place.coord)).collect()
}

fn millis(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1000.0)
}

pub(crate) async fn page(cx: &Context<'_>, dc: &str, name: &str) -> Result<Page, PageError> {
    let url = Url::new("/v1/catalog/node").name(name);
    let found: Option<NodeWithServices> = cx.api.read_stale(dc, url).await?;
    let Some(NodeWithServices { node, services }) = found else {
        return Err(PageError::not_found(format!("There is no node {name} in {dc}")));
    };
    let checks: Vec<Check> =
        cx.api.read_stale(dc, Url::new("/v1/health/node").name(&node.name)).await?;
    let (of_node, of_services): (Vec<_>, Vec<_>) =
        checks.iter().cloned().partition(|check| check.service_id.is_empty());
    let found: Result<Vec<Session>, _> =
        cx.api.read_stale(dc, Url::new("/v1/session/node").name(&node.name)).await;
    let freshness = (cx.freshness().await)(dc);
    let content = html! {
        p.path { a href=(cx.page_of(dc, "nodes")) { "Nodes in " (dc) } }
        h1 { (node.name) }
        p { (health::status(worst_status(&checks), freshness)) " " (node.address) }
        (metadata(&node.meta))
        section aria-labelledby="checks" { h2 #checks { "Checks of the node" } (health::checks(&of_node, freshness)) }
        (list_services(cx, (dc, freshness), &node.name, services, &of_services))
        (round_trips(cx, dc, &node.name).await)
        section aria-labelledby="sessions" {
            h2 #sessions { "Sessions and locks" }
            (match &found {
                Ok(found) => sessions::table(cx, dc, found),
                Err(error) => problem(cx, error),
            })
        }
    };
    Ok(Page::new(Section::Nodes, node.name, content).of(dc))
}

/// Lists the services of a node with their checks, problems first.
fn list_services(
    cx: &Context<'_>,
    (dc, freshness): (&str, Freshness),
    node: &str,
    services: BTreeMap<String, Service>,
    checks: &[Check],
) -> Markup {
    let mut checks_of = BTreeMap::<&str, Vec<Check>>::new();
    for check in checks {
        checks_of.entry(&check.service_id).or_default().push(check.clone());
    }
    let services = services.into_values().map(|service| {
        let checks = checks_of.remove(&*service.id).unwrap_or_default();
        (worst_status(&checks), service, checks)
    });
    let mut services: Vec<_> = services.collect();
    services.sort_by(|(a, ..), (b, ..)| b.cmp(a));
    let pager = Pager::new(&cx.request.query, services.len());
    html! {
        section aria-labelledby="services" {
            h2 #services { "Services (" (services.len()) ")" }
            @for (status, service, checks) in pager.visible(&services) {
                details.record id={ "service-" (service.id) } open[*status != CheckStatus::Passing] {
                    summary { (health::status(*status, freshness)) " " b { (service.id) } }
                    p { a href=(cx.page_of(dc, "services").name(&service.name)) { "Service " (service.name) } }
                    p { (tags(service.tags.iter(), usize::MAX)) }
                    (health::checks(checks, freshness))
                }
            }
            (pager.links(&cx.page_of(dc, "nodes").name(node)))
        }
    }
}

/// Shows the estimated round trips between a node and the others.
async fn round_trips(cx: &Context<'_>, dc: &str, node: &str) -> Markup {
    let mut places = places(cx, dc).await;
    let mut others: Vec<(Duration, String)> = Vec::new();
    if let Some(own) = places.remove(node) {
        others = places.into_iter().map(|(name, place)| (own.distance(&place), name)).collect();
    }
    others.sort();
    html! {
        section aria-labelledby="round-trips" {
            h2 #round-trips { "Round trips to other nodes" }
            @if let (Some((min, nearest)), Some((max, farthest))) = (others.first(), others.last()) {
                dl.meta {
                    div { dt { "Minimum" } dd { data { (millis(*min)) " (" (nearest) ")" } } }
                    div { dt { "Median" } dd { data { (millis(others[others.len() / 2].0)) } } }
                    div { dt { "Maximum" } dd { data { (millis(*max)) " (" (farthest) ")" } } }
                }
            } @else { p.note { "There are no estimates." } }
        }
    }
}
