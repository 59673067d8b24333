//! Configuration entries that a drill writes before it injects faults, and after it promotes another
//! primary datacenter. None may be missing in any datacenter at the end.

use std::{sync::Arc, time::Duration};

use answers::status::FederationStatus;
use serde_json::json;
use topology::Datacenter;

use crate::{
    drill::{DrillError, history::AgentEndpoint, workload::DrillTargets},
    http_client::{HttpClient, ensure_success},
    poll::retry,
};

/// Does not influence service lookups.
const KIND: &str = "service-defaults";

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Limit for the replication to all datacenters.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct TestConfigEntries {
    http: HttpClient,
    targets: DrillTargets,
    /// The name of each entry, with a datacenter that must have it.
    expected: Vec<(String, Datacenter)>,
    /// The datacenter that the drill promoted to the primary one.
    promoted: Option<Datacenter>,
}

impl TestConfigEntries {
    /// Writes one entry per datacenter and waits until all are replicated. With a primary
    /// datacenter, every datacenter must have all entries, otherwise only its own.
    pub async fn write(
        http: &HttpClient,
        targets: &DrillTargets,
        primary: Option<&Datacenter>,
    ) -> Result<Self, DrillError> {
        let error = |reason| DrillError::ConfigEntries { reason };
        let datacenters = targets.datacenters();
        let mut expected = Vec::new();
        for dc in &datacenters {
            let name = format!("drill-{dc}");
            if let Some(agent) = targets.agents_serving(dc).first() {
                put_entry(http, agent, &name).await.map_err(error)?;
            }
            let readers = datacenters.iter().filter(|reader| primary.is_some() || *reader == dc);
            expected.extend(readers.map(|reader| (name.clone(), reader.clone())));
        }

        let entries =
            Self { http: http.clone(), targets: targets.clone(), expected, promoted: None };
        match entries.missing().await.as_slice() {
            [] => Ok(entries),
            missing => Err(error(missing.join(", "))),
        }
    }

    /// Promotes a datacenter through one of its agents, and writes an entry through each of the `writers`. From then on,
    /// all datacenters have to follow `dc` and must have these entries.
    pub async fn promote(
        &mut self,
        dc: &Datacenter,
        writers: &[Arc<AgentEndpoint>],
    ) -> Result<(), String> {
        let agent = writers.iter().find(|agent| agent.dc == *dc);
        let agent = agent.ok_or_else(|| format!("no agent of {dc} responds"))?;
        put(&self.http, agent, &format!("/v1/federation/promote/{dc}"), String::new()).await?;
        self.write_through(writers).await?;

        self.promoted = Some(dc.clone());
        for agent in writers {
            let readers = self.targets.datacenters().into_iter();
            self.expected.extend(readers.map(|reader| (promoted_name(agent), reader)));
        }
        Ok(())
    }

    /// Writes an entry through each of the agents.
    pub async fn write_through(&self, writers: &[Arc<AgentEndpoint>]) -> Result<(), String> {
        for agent in writers {
            let written = put_entry(&self.http, agent, &promoted_name(agent)).await;
            written.map_err(|reason| DrillError::ConfigEntries { reason }.to_string())?;
        }
        Ok(())
    }

    /// Returns the datacenters that do not follow the promoted one; `None` if there is none.
    pub async fn unfollowed(&self) -> Option<Vec<String>> {
        let promoted = self.promoted.as_ref()?;
        let mut others = Vec::new();
        for dc in self.targets.datacenters() {
            let primary = self.primary_of(&dc).await;
            if primary.as_deref() != Some(promoted.as_str()) {
                let primary = primary.as_deref().unwrap_or("an unknown datacenter");
                others.push(format!("{dc} follows {primary}, not {promoted}"));
            }
        }
        Some(others)
    }

    /// Returns the entries that are still missing after the replication timeout.
    pub async fn missing(&self) -> Vec<String> {
        let check = async || {
            let mut missing = Vec::new();
            for (name, dc) in &self.expected {
                if !self.exists(name, dc).await {
                    missing.push(format!("{KIND}/{name} in {dc}"));
                }
            }
            if missing.is_empty() { Ok(()) } else { Err(missing) }
        };
        retry(REPLICATION_TIMEOUT, POLL_INTERVAL, check).await.err().unwrap_or_default()
    }

    /// Returns the primary datacenter according to a server of `dc`.
    async fn primary_of(&self, dc: &Datacenter) -> Option<String> {
        let agent = self.targets.agents_serving(dc).first()?.http;
        let path = format!("/v1/federation/status?dc={dc}");
        let answer = self.http.get(agent, &path, ANSWER_TIMEOUT).await.ok()?;
        Some(answer.json::<FederationStatus>()?.primary?.datacenter)
    }

    async fn exists(&self, name: &str, dc: &Datacenter) -> bool {
        let path = format!("/v1/config/{KIND}/{name}");
        for agent in self.targets.agents_serving(dc) {
            if let Ok(answer) = self.http.get(agent.http, &path, ANSWER_TIMEOUT).await {
                return answer.status.is_success();
            }
        }
        false
    }
}

/// Returns the name of the entry that is written through an agent after a promotion.
fn promoted_name(agent: &AgentEndpoint) -> String {
    format!("drill-promoted-{}", agent.dc)
}

async fn put_entry(http: &HttpClient, agent: &AgentEndpoint, name: &str) -> Result<(), String> {
    let body = json!({ "Kind": KIND, "Name": name, "Protocol": "tcp" }).to_string();
    put(http, agent, "/v1/config", body).await
}

/// Returns the agent and the reason if the request fails.
async fn put(
    http: &HttpClient,
    agent: &AgentEndpoint,
    path: &str,
    body: String,
) -> Result<(), String> {
    let answer = http.put(agent.http, path, body, ANSWER_TIMEOUT).await;
    ensure_success(answer).map_err(|reason| format!("{}: {reason}", agent.label))
}
