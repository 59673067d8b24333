//! Whether a federation is ready: every node knows a leader and all members of its datacenter,
//! every server knows all servers, all service instances and proxies are healthy, all services resolve
//! where they should, and upstreams follow the intentions of the plan.

use std::{collections::BTreeSet, time::Duration};

use answers::{agent::Member, catalog::Check};
use api::catalog::CheckStatus;
use futures::{StreamExt, TryStreamExt, stream};
use topology::{
    MemberStatus, NodeRole,
    plan::{PlannedFailover, PlannedService},
};

use crate::{
    http_client::{HttpClient, HttpError, ensure_success},
    processes::{
        layout::{FederationLayout, NodeLayout},
        proxies::UpstreamRoute,
    },
};

/// Timeout of a request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of nodes that are queried in parallel.
const QUERIES_MAX: usize = 16;

/// Checks all nodes. Returns whether they are ready, and a summary in one line.
pub async fn check(client: &HttpClient, layout: &FederationLayout) -> (bool, String) {
    let checks = stream::iter(&layout.nodes).map(|node| check_node(client, layout, node));
    let results: Vec<Result<(), String>> = checks.buffered(QUERIES_MAX).collect().await;
    let total = results.len();
    let ready = results.iter().filter(|result| result.is_ok()).count();
    let summary = format!("{ready} of {total} nodes ready");
    let missing = match results.into_iter().find_map(Result::err) {
        None => check_routes(layout).await.err(),
        missing => missing,
    };
    match missing {
        None => (true, summary),
        Some(missing) => (false, format!("{summary}; {missing}")),
    }
}

/// Checks only the agents, and that each datacenter forwards requests to all others. Returns what is missing.
pub(crate) async fn check_federation(
    client: &HttpClient,
    layout: &FederationLayout,
) -> Result<(), String> {
    let datacenters = &layout.datacenters();
    let checks = stream::iter(&layout.nodes).map(|node| async move {
        check_datacenter(client, layout, node).await?;
        check_wan(client, layout, node).await?;
        for dc in datacenters {
            let path = format!("/v1/catalog/services?dc={dc}");
            ensure_success(client.get(node.http(), &path, ANSWER_TIMEOUT).await)
                .map_err(|reason| format!("{} gets no answer from {dc}: {reason}", node.label()))?;
        }
        Ok(())
    });
    checks.buffered(QUERIES_MAX).try_collect().await
}

/// Returns an upstream that does not respond although it is allowed, or the other way round.
async fn check_routes(layout: &FederationLayout) -> Result<(), String> {
    let client = &HttpClient::without_reuse();
    let checks = stream::iter(layout.routes()).map(|route| async move {
        let UpstreamRoute { sidecar, destination, addr, is_allowed, .. } = route;
        match (client.get(addr, "/", ANSWER_TIMEOUT).await, is_allowed) {
            (Ok(_), true) | (Err(HttpError::Lost { .. }), false) => Ok(()),
            (Ok(_), false) => Err(format!("{sidecar} still reaches {destination}")),
            (Err(error), _) => Err(format!("{sidecar} does not reach {destination} yet: {error}")),
        }
    });
    checks.buffered(QUERIES_MAX).try_collect().await
}

/// Returns what is missing if the node is not ready.
async fn check_node(
    client: &HttpClient,
    layout: &FederationLayout,
    node: &NodeLayout,
) -> Result<(), String> {
    check_datacenter(client, layout, node).await?;
    if let Some(instance) = failing_instance(client, layout, node).await {
        return Err(format!("{instance} is not healthy yet"));
    }
    if let Some(service) = missing_service(client, layout, node).await {
        return Err(format!("{} does not resolve {service} yet", node.label()));
    }
    check_wan(client, layout, node).await
}

/// Checks that a node knows all members of its datacenter, and a leader.
async fn check_datacenter(
    client: &HttpClient,
    layout: &FederationLayout,
    node: &NodeLayout,
) -> Result<(), String> {
    let lan = layout.datacenter(&node.dc).map(|other| other.name.to_string());
    check_members(client, node, "/v1/agent/members", lan.collect()).await?;
    // Checked after the members, because an agent that knows no server yet would log an error.
    match knows_leader(client, node).await {
        None => Err(no_answer(node)),
        Some(false) => Err(format!("{} has no leader yet", node.label())),
        Some(true) => Ok(()),
    }
}

/// Checks that a server knows all servers of the federation.
async fn check_wan(
    client: &HttpClient,
    layout: &FederationLayout,
    node: &NodeLayout,
) -> Result<(), String> {
    if node.role == NodeRole::Client {
        return Ok(());
    }
    let wan = layout.servers().map(NodeLayout::label);
    check_members(client, node, "/v1/agent/members?wan=1", wan.collect()).await
}

fn no_answer(node: &NodeLayout) -> String {
    format!("{} does not respond yet", node.label())
}

/// Returns an instance or proxy that the node registers and that is not healthy in the catalog.
async fn failing_instance(
    client: &HttpClient,
    layout: &FederationLayout,
    node: &NodeLayout,
) -> Option<String> {
    let instances = layout.instances.iter().filter(|it| it.dc == node.dc && it.agent == node.name);
    let instances = instances.map(|it| (it.name.to_string(), it.label()));
    let proxies = layout.proxies_of(node).map(|it| (it.service_id(), it.label()));
    let mut assigned = instances.chain(proxies).peekable();
    assigned.peek()?;
    let path = format!("/v1/health/node/{}", node.name);
    let answer = client.get(node.http(), &path, ANSWER_TIMEOUT).await.ok();
    let checks: Vec<Check> = answer.and_then(|it| it.json()).unwrap_or_default();
    let is_healthy = |id: &str| {
        let mut own = checks.iter().filter(|it| it.service_id == id).peekable();
        own.peek().is_some() && own.all(|it| it.status == CheckStatus::Passing)
    };
    assigned.find(|(id, _)| !is_healthy(id)).map(|(_, label)| label)
}

/// Returns a service that does not resolve although it runs in the datacenter or has failover.
async fn missing_service(
    client: &HttpClient,
    layout: &FederationLayout,
    node: &NodeLayout,
) -> Option<String> {
    let is_found = |service: &&PlannedService| {
        if service.datacenters.contains(&node.dc) {
            // Client agents may be answered by a server that is behind its leader.
            node.role == NodeRole::Server
        } else {
            service.failover != PlannedFailover::None
        }
    };
    for PlannedService { name, .. } in layout.services.iter().filter(is_found) {
        let path = format!("/v1/health/service/{name}?passing&stale");
        let answer = client.get(node.http(), &path, ANSWER_TIMEOUT).await.ok();
        if !answer.is_some_and(|it| it.status.is_success() && it.body.starts_with(b"[{")) {
            return Some(name.clone());
        }
    }
    None
}

/// Whether the node knows a leader; `None` if it does not respond.
async fn knows_leader(client: &HttpClient, node: &NodeLayout) -> Option<bool> {
    let answer = client.get(node.http(), "/v1/status/leader", ANSWER_TIMEOUT).await.ok()?;
    // The response is a quoted address, or an empty string without a leader.
    Some(answer.status.is_success() && !answer.text().trim_matches('"').is_empty())
}

/// Returns an error unless all of these members are alive according to a node.
async fn check_members(
    client: &HttpClient,
    node: &NodeLayout,
    path: &str,
    all: BTreeSet<String>,
) -> Result<(), String> {
    let answer = client.get(node.http(), path, ANSWER_TIMEOUT).await.ok();
    let members: Option<Vec<Member>> = answer.and_then(|answer| answer.json());
    let members = members.ok_or_else(|| no_answer(node))?;
    let is_alive = |name: &&String| {
        members.iter().any(|it| it.name == **name && it.status() == Some(MemberStatus::Alive))
    };
    match all.iter().filter(is_alive).count() {
        alive if alive == all.len() => Ok(()),
        alive => Err(format!("{} sees {alive} of {} members", node.label(), all.len())),
    }
}
