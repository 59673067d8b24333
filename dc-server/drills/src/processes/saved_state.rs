//! Checks that the nodes have saved the files that a long-running federation has on its disks: fallback servers, caches
//! and snapshots. A fault that is injected earlier would not test the code that reads these files.

use std::{path::Path, time::Duration};

use answers::agent::AgentSelf;
use topology::NodeRole;

use crate::{
    http_client::HttpClient,
    processes::{LocalFederation, Platform, containers::DATA_DIR, layout::NodeLayout},
};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Files in the data directory of a client agent.
const FALLBACK_FILE: &str = "refuges.json";
const CACHE_FILE: &str = "cache";

impl LocalFederation {
    /// Returns what a node has not saved yet. `caching` are the labels of the agents that get lookups.
    /// Nodes of an earlier version or of another program may never save it, so they are not checked.
    pub async fn unsaved_state(&self, caching: &[&str]) -> Option<String> {
        self.issuer.as_ref()?;
        let outdated = self.outdated(&self.labels());
        let is_federated = self.layout.datacenters().len() > 1;
        for node in self.layout.nodes.iter().filter(|node| !outdated.contains(&node.label())) {
            let label = node.label();
            let is_caching = caching.contains(&label.as_str());
            let missing = match node.role {
                NodeRole::Server if !has_snapshot(&self.http, node).await => "snapshot",
                NodeRole::Client if is_federated && !self.has_file(node, FALLBACK_FILE).await => {
                    "fallback servers"
                }
                NodeRole::Client if is_caching && !self.has_file(node, CACHE_FILE).await => "cache",
                NodeRole::Server | NodeRole::Client => continue,
            };
            return Some(format!("{label} has saved no {missing} yet"));
        }
        None
    }

    async fn has_file(&self, node: &NodeLayout, name: &str) -> bool {
        match &self.platform {
            Platform::Processes { .. } => node.data().join(name).exists(),
            Platform::Containers(project) => match project.container(&node.label()) {
                Ok(container) => container.has_file(&Path::new(DATA_DIR).join(name)).await,
                Err(_) => false,
            },
        }
    }
}

async fn has_snapshot(http: &HttpClient, node: &NodeLayout) -> bool {
    let answer = http.get(node.http(), "/v1/agent/self", ANSWER_TIMEOUT).await.ok();
    answer.and_then(|answer| answer.json()).is_some_and(|agent: AgentSelf| agent.has_snapshot())
}
