//! Watches which health the servers report of the other datacenters.
//!
//! It only reads. A server that does not respond leaves a gap in the observations.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use answers::{
    OpenEnum,
    status::{FederationStatus, Health},
};
use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use topology::{Datacenter, NodeRole};

use crate::{drill::history::HealthObservation, target::agent::Agent};

/// How long a blocking query waits for a change.
const QUERY_WAIT: Duration = Duration::from_secs(1);

const QUERY_TIMEOUT: Duration = Duration::from_secs(4);

/// Pause after a failed request, which limits the resolution of observations after a restart.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct HealthObserver {
    /// The agents that are watched.
    pub(super) agents: Vec<Agent>,
    seen: Arc<Mutex<Observations>>,
    tasks: JoinSet<()>,
}

#[derive(Debug, Default)]
struct Observations {
    /// The observations that differ from the previous one of the same server and datacenter, in order.
    changes: Vec<HealthObservation>,
    /// Why the last request to a server failed, by the label of the server.
    errors: BTreeMap<String, String>,
}

/// Returns the agents to ask for health: all servers, and the client agents of datacenters in which no server can be asked.
pub(crate) fn reporting_agents(agents: &[Agent]) -> impl Iterator<Item = &Agent> {
    let is_server = |agent: &Agent| agent.endpoint.role == NodeRole::Server;
    let has_server = move |dc: &Datacenter| {
        agents.iter().any(|agent| is_server(agent) && agent.endpoint.dc == *dc)
    };
    agents.iter().filter(move |agent| is_server(agent) || !has_server(&agent.endpoint.dc))
}

impl HealthObserver {
    pub(crate) fn start(agents: &[Agent], start: Instant) -> Self {
        let agents = Vec::from_iter(reporting_agents(agents).cloned());
        let seen = Arc::<Mutex<Observations>>::default();
        let tasks = agents.iter().map(|agent| watch(agent.clone(), start, seen.clone())).collect();
        Self { agents, seen, tasks }
    }

    /// Returns since when a server reports one of these states for a datacenter, or what it reports instead.
    pub(super) fn health_since(
        &self,
        server: &Agent,
        of: &Datacenter,
        states: &[Health],
    ) -> Result<Duration, String> {
        let server = &server.endpoint.label;
        let seen = self.seen.lock();
        if let Some(error) = seen.errors.get(server) {
            return Err(format!("cannot ask {server}: {error}"));
        }
        match seen.changes.iter().rfind(|change| *change.server == **server && change.of == *of) {
            Some(last) if last.is_one_of(states) => Ok(last.at),
            Some(last) => Err(last.to_string()),
            None => Err(format!("{server} does not know {of}")),
        }
    }

    /// Describes a datacenter for which a server reports one of these states now.
    pub(super) fn find(&self, states: &[Health]) -> Option<String> {
        let seen = self.seen.lock();
        let latest = BTreeMap::from_iter(
            seen.changes.iter().map(|change| ((&change.server, &change.of), change)),
        );
        latest.into_values().find(|change| change.is_one_of(states)).map(ToString::to_string)
    }

    pub(crate) async fn stop(&mut self) -> Vec<HealthObservation> {
        self.tasks.shutdown().await;
        std::mem::take(&mut self.seen.lock().changes)
    }
}

async fn watch(agent: Agent, start: Instant, seen: Arc<Mutex<Observations>>) {
    let server = &agent.endpoint.label;
    let mut known: BTreeMap<Datacenter, OpenEnum<Health>> = BTreeMap::new();
    let mut index = None;
    loop {
        let wait = QUERY_WAIT.as_secs();
        let path = format!("/v1/federation/status?index={}&wait={wait}s", index.unwrap_or(0));
        let answer = agent.api.get_with_index::<FederationStatus>(&path, QUERY_TIMEOUT).await;
        let states: Vec<_> = match answer {
            Ok((status, next)) => {
                index = next;
                seen.lock().errors.remove(server);
                let remote = status.datacenters.into_iter().filter(|dc| !dc.own);
                remote.filter_map(|dc| Some((Datacenter::new(dc.name).ok()?, dc.health))).collect()
            }
            Err(error) => {
                index = None;
                seen.lock().errors.insert(server.clone(), error);
                known.keys().map(|dc| (dc.clone(), OpenEnum::Known(Health::Unknown))).collect()
            }
        };

        for (of, health) in states {
            if known.insert(of.clone(), health.clone()).as_ref() != Some(&health) {
                let at = start.elapsed();
                let server = server.as_str().into();
                let by = agent.endpoint.dc.clone();
                seen.lock().changes.push(HealthObservation { at, server, by, of, health });
            }
        }
        if index.is_none() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}
