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
    http_client::{HttpAnswer, HttpClient, HttpError, ensure_success},
    processes::{
        layout::{FederationLayout, NodeLayout},
        proxies::UpstreamRoute,
    },
};

/// Timeout of a request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of nodes that are queried in parallel.
const QUERIES_MAX: usize = 16;

/// The checks of one node. Each one returns what is missing.
struct NodeChecks<'a> {
    client: &'a HttpClient,
    layout: &'a FederationLayout,
    node: &'a NodeLayout,
}

/// Checks all nodes. Returns a summary in one line, as an error unless all are ready.
pub async fn check(client: &HttpClient, layout: &FederationLayout) -> Result<String, String> {
    let checks =
        stream::iter(&layout.nodes).map(|node| NodeChecks { client, layout, node }.check_all());
    let results: Vec<Result<(), String>> = checks.buffered(QUERIES_MAX).collect().await;
    let total = results.len();
    let ready = results.iter().filter(|result| result.is_ok()).count();
    let summary = format!("{ready} of {total} nodes ready");
    let with_summary = |missing| format!("{summary}; {missing}");
    results.into_iter().collect::<Result<(), _>>().map_err(with_summary)?;
    check_routes(layout).await.map_err(with_summary)?;
    Ok(summary)
}

/// Checks only the agents, and that each datacenter forwards requests to all others. Returns what is missing.
pub(crate) async fn check_federation(
    client: &HttpClient,
    layout: &FederationLayout,
) -> Result<(), String> {
    let datacenters = &layout.datacenters();
    let checks = stream::iter(&layout.nodes).map(|node| async move {
        let checks = NodeChecks { client, layout, node };
        checks.check_datacenter().await?;
        checks.check_wan().await?;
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

impl NodeChecks<'_> {
    async fn check_all(self) -> Result<(), String> {
        self.check_datacenter().await?;
        self.check_instances().await?;
        self.check_services().await?;
        self.check_wan().await
    }

    /// Checks that the node knows all members of its datacenter, and a leader.
    async fn check_datacenter(&self) -> Result<(), String> {
        let lan = self.layout.datacenter(&self.node.dc).map(|other| other.name.to_string());
        self.check_members("/v1/agent/members", lan.collect()).await?;

        // Checked after the members, because an agent that knows no server yet would log an error.
        let answer = self.get("/v1/status/leader").await.ok_or_else(|| self.no_answer())?;
        // The response is a quoted address, or an empty string without a leader.
        if !answer.status.is_success() || answer.text().trim_matches('"').is_empty() {
            return Err(format!("{} has no leader yet", self.node.label()));
        }
        Ok(())
    }

    /// Checks that a server knows all servers of the federation.
    async fn check_wan(&self) -> Result<(), String> {
        if self.node.role == NodeRole::Client {
            return Ok(());
        }
        let wan = self.layout.servers().map(NodeLayout::label);
        self.check_members("/v1/agent/members?wan=1", wan.collect()).await
    }

    /// Checks that the instances and proxies that the node registers are healthy in the catalog.
    async fn check_instances(&self) -> Result<(), String> {
        let Self { layout, node, .. } = self;
        let instances =
            layout.instances.iter().filter(|it| it.dc == node.dc && it.agent == node.name);
        let instances = instances.map(|instance| (instance.name.to_string(), instance.label()));
        let proxies = layout.proxies_of(node).map(|proxy| (proxy.service_id(), proxy.label()));
        let assigned = Vec::from_iter(instances.chain(proxies));
        if assigned.is_empty() {
            return Ok(());
        }

        let answer = self.get(&format!("/v1/health/node/{}", node.name)).await;
        let checks: Vec<Check> = answer.and_then(|answer| answer.json()).unwrap_or_default();
        for (id, label) in assigned {
            let mut own = checks.iter().filter(|check| check.service_id == id.as_str()).peekable();
            if own.peek().is_none() || own.any(|check| check.status != CheckStatus::Passing) {
                return Err(format!("{label} is not healthy yet"));
            }
        }
        Ok(())
    }

    /// Checks that the node resolves each service that runs in its datacenter or has failover.
    async fn check_services(&self) -> Result<(), String> {
        let must_resolve = |service: &&PlannedService| {
            if service.datacenters.contains(&self.node.dc) {
                // Client agents may be answered by a server that is behind its leader.
                self.node.role == NodeRole::Server
            } else {
                service.failover != PlannedFailover::None
            }
        };

        for PlannedService { name, .. } in self.layout.plan.services.iter().filter(must_resolve) {
            let answer = self.get(&format!("/v1/health/service/{name}?passing&stale")).await;
            if !answer.is_some_and(|it| it.status.is_success() && it.body.starts_with(b"[{")) {
                return Err(format!("{} does not resolve {name} yet", self.node.label()));
            }
        }
        Ok(())
    }

    /// Checks that all of these members are alive according to the node.
    async fn check_members(&self, path: &str, all: BTreeSet<String>) -> Result<(), String> {
        let members: Option<Vec<Member>> = self.get(path).await.and_then(|answer| answer.json());
        let members = members.ok_or_else(|| self.no_answer())?;

        let is_alive = |name: &&String| {
            members.iter().any(|it| it.name == **name && it.status() == Some(MemberStatus::Alive))
        };
        match all.iter().filter(is_alive).count() {
            alive if alive == all.len() => Ok(()),
            alive => Err(format!("{} sees {alive} of {} members", self.node.label(), all.len())),
        }
    }

    async fn get(&self, path: &str) -> Option<HttpAnswer> {
        self.client.get(self.node.http(), path, ANSWER_TIMEOUT).await.ok()
    }

    fn no_answer(&self) -> String {
        format!("{} does not respond yet", self.node.label())
    }
}
