//! Drills on an existing federation: run clients and record what they see while its operator
//! injects faults.
//!
//! No fault is injected from here. Everything that the clients write is removed at the end.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use answers::{access::PermissionCheck, agent::AgentSelf};
use api::drill::{KEY_PREFIX, TEST_SERVICE};
use bytes::Bytes;
use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::interval;
use topology::Datacenter;

use crate::{
    drill::{
        DrillError, final_state,
        history::{AgentEndpoint, DrillHistory},
        live_status::LiveStatus,
        workload::{DrillTargets, DrillWorkload},
    },
    http_client::{HttpAnswer, HttpClient},
    processes::progress::ProgressReporter,
    runner::observer::HealthObserver,
    target::agent::Agent,
};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Operations of the key clients per second. The federation serves other users, too.
const RATE: u32 = 50;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum number of services that are looked up, each four times per second at every agent.
const SERVICES_MAX: usize = 8;

/// Services that are not looked up.
const EXCLUDED_SERVICES: [&str; 2] = ["consul", TEST_SERVICE];

/// Queries the given agents for their identity, and discovers datacenters and services.
pub async fn discover(
    http: &HttpClient,
    addresses: &[SocketAddr],
) -> Result<DrillTargets, DrillError> {
    let mut agents = Vec::new();
    for at in addresses {
        let AgentSelf { config, .. } = get_json(http, *at, "/v1/agent/self").await?;
        agents.push(Arc::new(AgentEndpoint::of(&config, *at)));
    }
    agents.sort_by(|a, b| (&a.dc, &a.label).cmp(&(&b.dc, &b.label)));
    let Some(first) = agents.first().cloned() else { return Ok(DrillTargets::default()) };
    let mut indirect: Vec<Datacenter> =
        get_json(http, first.http, "/v1/catalog/datacenters").await?;
    indirect.retain(|dc| agents.iter().all(|agent| agent.dc != *dc));
    let mut targets = DrillTargets { agents, indirect, ..DrillTargets::default() };
    for agent in targets.agents.clone() {
        for service in resolvable_services(http, &agent).await? {
            let found_in = targets.services.entry(service.into()).or_default();
            if !found_in.contains(&agent.dc) {
                found_in.push(agent.dc.clone());
            }
        }
    }
    Ok(targets)
}

/// Returns the first services that currently resolve at an agent, so that a later failure is
/// significant.
async fn resolvable_services(
    http: &HttpClient,
    agent: &AgentEndpoint,
) -> Result<Vec<String>, DrillError> {
    let named: BTreeMap<String, Vec<String>> =
        get_json(http, agent.http, "/v1/catalog/services").await?;
    let mut found = Vec::new();
    for service in named.into_keys().filter(|name| !EXCLUDED_SERVICES.contains(&name.as_str())) {
        let path = format!("/v1/health/service/{service}?passing&stale");
        let instances: Vec<serde_json::Value> = get_json(http, agent.http, &path).await?;
        if !instances.is_empty() {
            found.push(service);
        }
        if found.len() == SERVICES_MAX {
            break;
        }
    }
    Ok(found)
}

async fn get_json<T: DeserializeOwned>(
    http: &HttpClient,
    at: SocketAddr,
    path: &str,
) -> Result<T, DrillError> {
    let answer = http.get(at, path, ANSWER_TIMEOUT).await.map_err(String::from);
    let read = answer.and_then(HttpAnswer::ok).and_then(|answer| {
        serde_json::from_slice(&answer.body)
            .map_err(|error| format!("invalid response to {path}: {error}"))
    });
    read.map_err(|reason| DrillError::ExternalAgent { at, reason })
}

/// Fails if the clients could not do their work, or if another drill may still be running.
pub async fn check_access(http: &HttpClient, targets: &DrillTargets) -> Result<(), DrillError> {
    for agent in &targets.agents {
        require_permissions(http, agent).await?;
    }
    for dc in targets.datacenters() {
        require_unused(http, targets, &dc).await?;
    }
    Ok(())
}

async fn require_permissions(http: &HttpClient, agent: &AgentEndpoint) -> Result<(), DrillError> {
    let node = agent.label.rsplit_once('.').map_or("", |(node, _)| node);
    let needed = [("key", KEY_PREFIX), ("service", TEST_SERVICE), ("session", node)];
    let questions = needed.map(
        |(resource, name)| json!({ "Resource": resource, "Segment": name, "Access": "write" }),
    );
    let body = Bytes::from(json!(questions).to_string());
    let path = "/v1/internal/acl/authorize";
    let answer = http.send(agent.http, Method::POST, path, body, ANSWER_TIMEOUT).await;

    // Without an answer, the report of the drill shows the requests that were denied.
    let checks: Vec<PermissionCheck> = answer.ok().and_then(|it| it.json()).unwrap_or_default();
    let denied = checks.iter().filter(|check| !check.allow);
    let denied =
        Vec::from_iter(denied.map(|it| format!("{}:write on {:?}", it.resource, it.segment)));
    if denied.is_empty() {
        return Ok(());
    }
    Err(DrillError::Denied { agent: agent.label.clone(), permissions: denied.join(", ") })
}

/// Runs the clients until `end` and returns what they saw. [`remove_test_data`] removes what they
/// wrote.
pub async fn observe(
    http: &HttpClient,
    targets: &DrillTargets,
    progress: &dyn ProgressReporter,
    end: impl Future<Output = ()>,
) -> DrillHistory {
    let live = Arc::new(LiveStatus::new(&targets.datacenters()));
    let mut workload = DrillWorkload::start(http, targets, live, RATE, progress);
    let start = workload.context.start;
    let mut observer = HealthObserver::start(&Agent::all_direct(http, &targets.agents), start);
    let mut tick = interval(PROGRESS_INTERVAL);
    tokio::pin!(end);
    loop {
        tokio::select! {
            biased;
            () = &mut end => break,
            _ = tick.tick() => {
                let at = start.elapsed().as_secs_f64();
                progress.live(&format!("{at:>6.1} s  {}", workload.context.live));
            }
        }
    }
    let ended = start.elapsed();
    progress.step(&format!("{:>6.1} s  stopping the clients", ended.as_secs_f64()));
    let observations = observer.stop().await;
    let mut history = DrillHistory {
        datacenters: targets.datacenters(),
        observations,
        ended,
        ..DrillHistory::default()
    };
    workload.stop(&mut history).await;
    DrillHistory { final_state: final_state::collect(http, targets).await, ..history }
}

/// Fails if a datacenter has keys of another drill, which may still be running.
async fn require_unused(
    http: &HttpClient,
    targets: &DrillTargets,
    dc: &Datacenter,
) -> Result<(), DrillError> {
    let Some(via) = targets.agents_serving(dc).first().cloned() else { return Ok(()) };
    let path = format!("/v1/kv/{KEY_PREFIX}?keys&dc={dc}");
    let answer = http.get(via.http, &path, ANSWER_TIMEOUT).await;
    match answer.map_err(String::from) {
        Ok(answer) if answer.status.as_u16() == 404 => Ok(()),
        Ok(answer) if answer.status.is_success() => Err(DrillError::KeysInUse { dc: dc.clone() }),
        Ok(answer) => Err(DrillError::ExternalAgent { at: via.http, reason: answer.text() }),
        Err(reason) => Err(DrillError::ExternalAgent { at: via.http, reason }),
    }
}

/// Removes all keys and instances of the drill. Returns what could not be removed.
pub async fn remove_test_data(http: &HttpClient, targets: &DrillTargets) -> Vec<String> {
    let mut remaining = Vec::new();
    for dc in targets.datacenters() {
        let mut removed = false;
        for via in targets.agents_serving(&dc) {
            let path = format!("/v1/kv/{KEY_PREFIX}?recurse&dc={dc}");
            let answer =
                http.send(via.http, Method::DELETE, &path, Bytes::new(), ANSWER_TIMEOUT).await;
            removed = answer.is_ok_and(|answer| answer.status.is_success());
            if removed {
                break;
            }
        }
        if !removed {
            remaining.push(format!("keys below {KEY_PREFIX} in {dc}"));
        }
    }
    for agent in &targets.agents {
        if deregister(http, agent).await.is_err() {
            remaining.push(format!("instances of {TEST_SERVICE} on {}", agent.label));
        }
    }
    remaining
}

async fn deregister(http: &HttpClient, agent: &AgentEndpoint) -> Result<(), DrillError> {
    let services: BTreeMap<String, serde_json::Value> =
        get_json(http, agent.http, "/v1/agent/services").await?;
    for id in services.into_keys().filter(|id| id.starts_with(TEST_SERVICE)) {
        let path = format!("/v1/agent/service/deregister/{id}");
        let answer = http.put(agent.http, &path, "", ANSWER_TIMEOUT).await;
        let answer = answer.map_err(String::from).and_then(HttpAnswer::ok);
        answer.map_err(|reason| DrillError::ExternalAgent { at: agent.http, reason })?;
    }
    Ok(())
}
