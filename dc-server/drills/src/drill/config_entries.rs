//! Configuration entries that a drill writes before it injects faults, and after it promotes another
//! primary datacenter. None may be missing in any datacenter at the end.

use std::{sync::Arc, time::Duration};

use answers::status::FederationStatus;
use serde_json::json;
use tokio::time::{Instant, sleep};
use topology::Datacenter;

use crate::{
    drill::{DrillError, history, workload::DrillTargets},
    http_client::{HttpAnswer, HttpClient, HttpError, ensure_success},
};

/// Does not influence service lookups.
const KIND: &str = "service-defaults";

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Limit for the replication to all datacenters.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
struct ExpectedEntry {
    name: String,
    dc: Datacenter,
    /// Agents to read it from.
    agents: Vec<Arc<history::AgentEndpoint>>,
}

#[derive(Debug)]
pub struct TestConfigEntries {
    expected: Vec<ExpectedEntry>,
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
        let datacenters = targets.datacenters();
        let mut expected = Vec::new();
        for dc in &datacenters {
            let name = format!("drill-{dc}");
            put(http, &targets.agents_serving(dc), &name).await?;
            let readers = datacenters.iter().filter(|reader| primary.is_some() || *reader == dc);
            expected.extend(readers.map(|reader| ExpectedEntry {
                name: name.clone(),
                dc: reader.clone(),
                agents: targets.agents_serving(reader),
            }));
        }
        let entries = Self { expected, promoted: None };
        match entries.missing(http).await.as_slice() {
            [] => Ok(entries),
            missing => Err(DrillError::ConfigEntries { reason: missing.join(", ") }),
        }
    }

    /// Promotes a datacenter through one of its agents, and writes an entry through each of the
    /// `writers`.
    pub async fn promote(
        http: &HttpClient,
        dc: &Datacenter,
        writers: &[Arc<history::AgentEndpoint>],
    ) -> Result<(), String> {
        let path = format!("/v1/federation/promote/{dc}");
        let agent = writers.iter().find(|agent| agent.dc == *dc);
        let agent = agent.ok_or_else(|| format!("no agent of {dc} responds"))?;
        succeed(agent, http.put(agent.http, &path, "", ANSWER_TIMEOUT).await)?;
        Self::write_through(http, writers).await
    }

    /// Writes an entry through each of the agents.
    pub async fn write_through(
        http: &HttpClient,
        writers: &[Arc<history::AgentEndpoint>],
    ) -> Result<(), String> {
        for agent in writers {
            let written = put(http, std::slice::from_ref(agent), &promoted_name(agent)).await;
            written.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// From now on, all datacenters have to follow `dc` and must have the entries that were written
    /// after its promotion.
    pub fn expect_promoted(
        &mut self,
        dc: &Datacenter,
        writers: &[Arc<history::AgentEndpoint>],
        targets: &DrillTargets,
    ) {
        self.promoted = Some(dc.clone());
        for agent in writers {
            let everywhere = targets.datacenters().into_iter().map(|reader| ExpectedEntry {
                name: promoted_name(agent),
                agents: targets.agents_serving(&reader),
                dc: reader,
            });
            self.expected.extend(everywhere);
        }
    }

    /// Returns the datacenters that do not follow the promoted one; `None` if there is none.
    pub async fn unfollowed(
        &self,
        http: &HttpClient,
        targets: &DrillTargets,
    ) -> Option<Vec<String>> {
        let promoted = self.promoted.as_ref()?;
        let mut others = Vec::new();
        for dc in targets.datacenters() {
            let primary = primary_of(http, &targets.agents_serving(&dc), &dc).await;
            if primary.as_deref() != Some(promoted.as_str()) {
                let primary = primary.as_deref().unwrap_or("an unknown datacenter");
                others.push(format!("{dc} follows {primary}, not {promoted}"));
            }
        }
        Some(others)
    }

    /// Returns the entries that are still missing after the replication timeout.
    pub async fn missing(&self, http: &HttpClient) -> Vec<String> {
        let deadline = Instant::now() + REPLICATION_TIMEOUT;
        loop {
            let mut missing = Vec::new();
            for ExpectedEntry { name, dc, agents } in &self.expected {
                if !exists(http, agents, name).await {
                    missing.push(format!("{KIND}/{name} in {dc}"));
                }
            }
            if missing.is_empty() || Instant::now() >= deadline {
                return missing;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the name of the entry that is written through an agent after a promotion.
fn promoted_name(agent: &history::AgentEndpoint) -> String {
    format!("drill-promoted-{}", agent.dc)
}

async fn put(
    http: &HttpClient,
    agents: &[Arc<history::AgentEndpoint>],
    name: &str,
) -> Result<(), DrillError> {
    let Some(agent) = agents.first() else { return Ok(()) };
    let body = json!({ "Kind": KIND, "Name": name, "Protocol": "tcp" }).to_string();
    let answer = http.put(agent.http, "/v1/config", body, ANSWER_TIMEOUT).await;
    succeed(agent, answer).map_err(|reason| DrillError::ConfigEntries { reason })
}

/// Returns the agent and the reason if a request failed.
fn succeed(
    agent: &history::AgentEndpoint,
    answer: Result<HttpAnswer, HttpError>,
) -> Result<(), String> {
    ensure_success(answer).map_err(|reason| format!("{}: {reason}", agent.label))
}

/// Returns the primary datacenter according to a server of `dc`.
async fn primary_of(
    http: &HttpClient,
    agents: &[Arc<history::AgentEndpoint>],
    dc: &Datacenter,
) -> Option<String> {
    let path = format!("/v1/federation/status?dc={dc}");
    let answer = http.get(agents.first()?.http, &path, ANSWER_TIMEOUT).await.ok()?;
    Some(answer.json::<FederationStatus>()?.primary?.datacenter)
}

async fn exists(http: &HttpClient, agents: &[Arc<history::AgentEndpoint>], name: &str) -> bool {
    let path = format!("/v1/config/{KIND}/{name}");
    for agent in agents {
        if let Ok(answer) = http.get(agent.http, &path, ANSWER_TIMEOUT).await {
            return answer.status.is_success();
        }
    }
    false
}
