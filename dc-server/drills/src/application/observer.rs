//! Watches what Causeway does during a drill: when servers detect a loss, and where lookups go.
//!
//! It only reads. An agent that does not respond leaves a gap in the observations.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use answers::{OpenEnum, catalog::HealthEntry, status::Health};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use topology::{Datacenter, NodeRole};

use super::agent::Agent;
use crate::drill::{
    blast_radius::datacenter_of,
    history::{HealthObservation, LookupMethod, LookupResult, ServiceLookup},
    observe::remote_health,
};

/// Limits the resolution of the times in the report.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Each service is looked up in every datacenter, in every interval.
pub(super) const SERVICES_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct Observer {
    agents: Vec<Agent>,
    start: Instant,
    seen: Arc<Mutex<Observations>>,
    /// The services that are looked up, each with the datacenters in which that happens.
    pub(super) services: BTreeMap<Arc<str>, Vec<Datacenter>>,
    tasks: JoinSet<()>,
}

#[derive(Debug, Default)]
pub(super) struct Observations {
    /// Only the changes, in order.
    pub(super) health: Vec<HealthObservation>,
    pub(super) lookups: Vec<ServiceLookup>,
    /// Why the last question to an agent failed, by its label.
    errors: BTreeMap<String, String>,
}

impl Observations {
    /// Returns the last health that a server reported of a datacenter.
    fn last(&self, server: &str, of: &Datacenter) -> Option<&HealthObservation> {
        self.health.iter().rfind(|it| *it.server == *server && it.of == *of)
    }
}

impl Observer {
    /// Starts to watch the health, at all servers, and at the other agents of datacenters without one.
    pub(super) fn start(agents: &[Agent], start: Instant) -> Self {
        let seen = Arc::<Mutex<Observations>>::default();
        let is_server = |agent: &Agent| agent.endpoint.role == NodeRole::Server;
        let has_server =
            |dc: &Datacenter| agents.iter().any(|it| is_server(it) && it.endpoint.dc == *dc);
        let watched = agents.iter().filter(|it| is_server(it) || !has_server(&it.endpoint.dc));
        let agents: Vec<Agent> = watched.cloned().collect();
        let mut tasks = JoinSet::new();
        for agent in &agents {
            tasks.spawn(watch_health(agent.clone(), start, seen.clone()));
        }
        Self { agents, start, seen, services: BTreeMap::new(), tasks }
    }

    /// Starts to look up the registered services in each datacenter. Returns how many were left out.
    pub(super) async fn watch_services(&mut self) -> usize {
        let mut callers: BTreeMap<&Datacenter, &Agent> = BTreeMap::new();
        for agent in &self.agents {
            if datacenter_of(&agent.endpoint.label) == agent.endpoint.dc.as_str() {
                callers.entry(&agent.endpoint.dc).or_insert(agent);
            }
        }
        let mut names: BTreeMap<String, Value> = BTreeMap::new();
        for agent in callers.values() {
            let registered = agent.api.get::<BTreeMap<String, Value>>("/v1/catalog/services?stale");
            names.extend(registered.await.unwrap_or_default());
        }
        names.remove("consul");
        for name in names.keys().take(SERVICES_MAX).map(|name| Arc::<str>::from(name.as_str())) {
            self.services.insert(name.clone(), callers.keys().copied().cloned().collect());
            for agent in callers.values() {
                let agent = (*agent).clone();
                let seen = self.seen.clone();
                self.tasks.spawn(watch_lookups(agent, name.clone(), self.start, seen));
            }
        }
        names.len().saturating_sub(SERVICES_MAX)
    }

    /// Returns since when all running servers elsewhere report one of these states for a datacenter, or who does not.
    pub(super) fn health_since(
        &self,
        of: &Datacenter,
        states: &[Health],
    ) -> Result<Duration, String> {
        let seen = self.seen.lock();
        let mut since = None;
        for agent in self.remote_agents(of) {
            let server = &agent.endpoint.label;
            if let Some(error) = seen.errors.get(server) {
                return Err(format!("cannot ask {server}: {error}"));
            }
            match seen.last(server, of) {
                Some(last) if states.iter().any(|state| last.health == *state) => {
                    since = since.max(Some(last.at))
                }
                Some(last) => return Err(format!("{of} is {} according to {server}", last.health)),
                None => return Err(format!("{server} does not know {of}")),
            }
        }
        since.ok_or_else(|| format!("no server outside {of} is running"))
    }

    /// Returns the running agents that neither belong to a datacenter nor stand in it.
    pub(super) fn remote_agents(&self, dc: &Datacenter) -> impl Iterator<Item = &Agent> {
        self.agents.iter().filter(move |agent| {
            let is_there = datacenter_of(&agent.endpoint.label) == dc.as_str();
            !is_there && agent.endpoint.dc != *dc && !agent.api.origin.is_down()
        })
    }

    pub(super) async fn stop(mut self) -> Observations {
        self.tasks.shutdown().await;
        std::mem::take(&mut self.seen.lock())
    }
}

async fn watch_health(agent: Agent, start: Instant, seen: Arc<Mutex<Observations>>) {
    let server: Arc<str> = agent.endpoint.label.as_str().into();
    let mut known: BTreeMap<Datacenter, OpenEnum<Health>> = BTreeMap::new();
    loop {
        let status: Result<_, String> =
            agent.api.get_within("/v1/federation/status", POLL_TIMEOUT).await;
        match &status {
            Ok(_) => seen.lock().errors.remove(&*server),
            Err(error) => seen.lock().errors.insert(server.to_string(), error.clone()),
        };
        let states: Vec<(Datacenter, OpenEnum<Health>)> = match status {
            Ok(status) => remote_health(status),
            Err(_) => {
                known.keys().map(|dc| (dc.clone(), OpenEnum::Known(Health::Unknown))).collect()
            }
        };
        for (of, health) in states {
            if known.insert(of.clone(), health.clone()).as_ref() != Some(&health) {
                let at = start.elapsed();
                let server = server.clone();
                let by = agent.endpoint.dc.clone();
                seen.lock().health.push(HealthObservation { at, server, by, of, health });
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn watch_lookups(
    agent: Agent,
    service: Arc<str>,
    start: Instant,
    seen: Arc<Mutex<Observations>>,
) {
    let name = utf8_percent_encode(&service, NON_ALPHANUMERIC);
    let path = format!("/v1/health/service/{name}?passing&stale");
    let label = |HealthEntry { node, .. }: &HealthEntry| {
        Arc::from(format!("{}.{}", node.name, node.datacenter))
    };
    loop {
        let sent = start.elapsed();
        let result = match agent.api.get_within::<Vec<HealthEntry>>(&path, POLL_TIMEOUT).await {
            Ok(entries) if entries.is_empty() => LookupResult::NoInstances,
            Ok(entries) => {
                let labels = entries.iter().map(label).collect();
                LookupResult::Instances { labels, age: Duration::ZERO, answered: None }
            }
            Err(reason) => LookupResult::Failed(reason),
        };
        seen.lock().lookups.push(ServiceLookup {
            via: agent.endpoint.clone(),
            service: service.clone(),
            method: LookupMethod::Http,
            start: sent,
            end: start.elapsed(),
            result,
        });
        sleep(POLL_INTERVAL).await;
    }
}
