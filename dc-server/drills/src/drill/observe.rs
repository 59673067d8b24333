//! Reads the leader and the data of a datacenter from outside.

use std::{collections::BTreeSet, net::SocketAddrV4, sync::Arc, time::Duration};

use answers::{catalog::CatalogEntry, kv::KvEntry};
use api::drill::{KEY_PREFIX, TEST_SERVICE};
use futures::{StreamExt, stream::FuturesUnordered};
use serde::Deserialize;
use tokio::time::{Instant, sleep};
use topology::Datacenter;

use crate::{
    drill::history::AgentEndpoint, http_client::HttpClient, processes::layout::NodeLayout,
};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Endpoints that return the complete replicated state of a server: keys, checks and services.
const STATE_PATHS: [&str; 3] =
    ["/v1/kv/?recurse&stale", "/v1/health/state/any?stale", "/v1/catalog/services?stale"];

/// Returns the name of a datacenter's leader, found by its address.
pub async fn leader(http: &HttpClient, servers: &[&NodeLayout]) -> Option<String> {
    let requests =
        servers.iter().map(|server| http.get(server.http(), "/v1/status/leader", READ_TIMEOUT));
    // In parallel, because suspended servers do not respond.
    let mut answers: FuturesUnordered<_> = requests.collect();
    while let Some(answer) = answers.next().await {
        let Ok(answer) = answer else { continue };
        let text = answer.text();
        let Ok(leader) = text.trim_matches('"').parse::<SocketAddrV4>() else { continue };
        let mut servers = servers.iter();
        if let Some(server) = servers.find(|it| [it.ip, it.wan].contains(leader.ip())) {
            return Some(server.name.to_string());
        }
    }
    None
}

/// Reads the drill's keys in a datacenter with `?consistent`. Returns `None` if no agent responds
/// in time.
pub async fn stored_keys(
    http: &HttpClient,
    agents: &[Arc<AgentEndpoint>],
    dc: &Datacenter,
    within: Duration,
) -> Option<Vec<KvEntry>> {
    let path = format!("/v1/kv/{KEY_PREFIX}?recurse&consistent&dc={dc}");
    first_answer(http, agents, &path, within).await
}

/// Returns the IDs of the drill's service instances in a datacenter. Returns `None` if no agent
/// responds in time.
pub async fn registered_instances(
    http: &HttpClient,
    agents: &[Arc<AgentEndpoint>],
    dc: &Datacenter,
    within: Duration,
) -> Option<BTreeSet<String>> {
    let path = format!("/v1/catalog/service/{TEST_SERVICE}?consistent&dc={dc}");
    let instances: Vec<CatalogEntry> = first_answer(http, agents, &path, within).await?;
    Some(instances.into_iter().map(|instance| instance.id).collect())
}

/// Returns the first response of any agent; an empty list for status 404.
async fn first_answer<T: for<'a> Deserialize<'a>>(
    http: &HttpClient,
    agents: &[Arc<AgentEndpoint>],
    path: &str,
    within: Duration,
) -> Option<Vec<T>> {
    let deadline = Instant::now() + within;
    while Instant::now() < deadline {
        for agent in agents {
            let Ok(answer) = http.get(agent.http, path, READ_TIMEOUT).await else { continue };
            if answer.status.as_u16() == 404 {
                return Some(Vec::new());
            }
            if answer.status.is_success() {
                return answer.json();
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
    None
}

/// Compares the data of a datacenter's servers until it is identical or the time is over. Returns
/// the servers that differ from the first one, and where.
pub async fn diverged_servers(
    http: &HttpClient,
    servers: &[Arc<AgentEndpoint>],
    within: Duration,
) -> Vec<String> {
    let deadline = Instant::now() + within;
    loop {
        let mut diverged = Vec::new();
        for path in STATE_PATHS {
            let mut bodies = Vec::new();
            for server in servers {
                let answer = http.get(server.http, path, READ_TIMEOUT).await;
                bodies.push(answer.ok().filter(|it| it.status.is_success()).map(|it| it.body));
            }
            let others = servers
                .iter()
                .zip(&bodies)
                .filter(|(_, body)| body.is_none() || **body != bodies[0]);
            diverged.extend(others.map(|(server, _)| format!("{} in {path}", server.label)));
        }
        if diverged.is_empty() || Instant::now() >= deadline {
            return diverged;
        }
        sleep(RETRY_INTERVAL).await;
    }
}
