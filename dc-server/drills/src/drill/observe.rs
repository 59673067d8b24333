//! Observes a federation from outside during a drill.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddrV4,
    sync::Arc,
    time::Duration,
};

use answers::{
    OpenEnum,
    catalog::CatalogEntry,
    kv::KvEntry,
    status::{FederationStatus, Health},
};
use api::drill::{KEY_PREFIX, TEST_SERVICE};
use futures::{StreamExt, stream::FuturesUnordered};
use serde::Deserialize;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use topology::{Datacenter, NodeRole};

use crate::{
    drill::{
        history::{AgentEndpoint, DrillHistory, HealthObservation},
        workload::{ClientContext, DrillTargets},
    },
    http_client::HttpClient,
    processes::layout::NodeLayout,
};

/// How long a blocking query waits for a change.
const QUERY_WAIT: Duration = Duration::from_secs(5);

/// Added to the wait for the timeout of a blocking query.
const ANSWER_GRACE: Duration = Duration::from_secs(1);

/// Pause after a failed request, which limits the resolution of observations after a restart.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Endpoints that return the complete replicated state of a server: keys, checks and services.
const STATE_PATHS: [&str; 3] =
    ["/v1/kv/?recurse&stale", "/v1/health/state/any?stale", "/v1/catalog/services?stale"];

/// Returns the health of the other datacenters, as the answering server sees it.
pub(crate) fn remote_health(status: FederationStatus) -> Vec<(Datacenter, OpenEnum<Health>)> {
    let remote = status.datacenters.into_iter().filter(|dc| !dc.own);
    remote.filter_map(|dc| Some((Datacenter::new(dc.name).ok()?, dc.health))).collect()
}

/// Starts to watch the federation status on every server.
pub(super) fn watch_health(
    clients: &mut JoinSet<DrillHistory>,
    context: &ClientContext,
    targets: &DrillTargets,
) {
    for server in targets.agents.iter().filter(|agent| agent.role == NodeRole::Server) {
        let context = context.clone();
        let server = server.clone();
        let health = BTreeMap::new();
        let observations = Vec::new();
        clients.spawn(HealthObserver { context, server, health, observations }.run());
    }
}

struct HealthObserver {
    context: ClientContext,
    server: Arc<AgentEndpoint>,
    health: BTreeMap<Datacenter, OpenEnum<Health>>,
    observations: Vec<HealthObservation>,
}

impl HealthObserver {
    async fn run(mut self) -> DrillHistory {
        let mut stopped = self.context.stopped.clone();
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stop| *stop) => (),
            () = self.watch() => (),
        }
        DrillHistory { observations: self.observations, ..DrillHistory::default() }
    }

    async fn watch(&mut self) {
        let mut index = 0;
        loop {
            match self.query(index).await {
                Some((next, status)) => {
                    index = next;
                    for (dc, health) in remote_health(status) {
                        self.record(dc, health);
                    }
                }
                None => {
                    index = 0;
                    let unknown: Vec<Datacenter> = self.health.keys().cloned().collect();
                    unknown
                        .into_iter()
                        .for_each(|dc| self.record(dc, OpenEnum::Known(Health::Unknown)));
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn query(&self, index: u64) -> Option<(u64, FederationStatus)> {
        let path = format!("/v1/federation/status?index={index}&wait={}s", QUERY_WAIT.as_secs());
        let timeout = QUERY_WAIT + ANSWER_GRACE;
        let answer = self.context.http.get(self.server.http, &path, timeout).await.ok()?;
        Some((answer.number("x-consul-index")?, answer.json()?))
    }

    fn record(&mut self, of: Datacenter, health: OpenEnum<Health>) {
        if self.health.get(&of) == Some(&health) {
            return;
        }
        self.health.insert(of.clone(), health.clone());
        let server = self.server.label.as_str().into();
        let by = self.server.dc.clone();
        let at = self.context.start.elapsed();
        let observation = HealthObservation { at, server, by, of, health };
        self.context.live.record_observation(&observation);
        self.observations.push(observation);
    }
}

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
