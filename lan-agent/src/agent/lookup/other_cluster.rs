//! Drops the cache and the fallback servers of a client agent that has moved to another installation.
//!
//! The agent notices that its servers belong to another cluster than before. Only the servers can tell whether they were rebuilt.

use std::{sync::Arc, time::Duration};

use api::rpc::{Consistency, rebuild::ClusterFingerprint};
use tokio::time::sleep;
use tracing::{debug, info};

use super::rebuilt_servers::ask_status;
use crate::{
    agent::Agent,
    servers::cluster_memory::{ClusterMemory, live_clusters},
};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the pool stops.
pub(super) async fn run(agent: Arc<Agent>) {
    let Some(memory) = agent.rpc_client.memory() else { return };
    let mut changes = agent.pool.changes();
    loop {
        changes.mark_unchanged();
        let Some(cluster) = find_other_cluster(&agent, memory) else {
            match changes.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        };

        match ask_status(&agent, None, Consistency::Default, Vec::new()).await {
            Ok(status) if status.is_rebuilt => memory.set_latest(cluster).await,
            Ok(_) => {
                info!(
                    "agent has moved to another cluster; dropping its cache and its fallback servers"
                );
                agent.cache.forget_all();
                agent.save_cache().await;
                if let Some(servers) = &memory.fallback_servers {
                    servers.clear().await;
                }
                memory.set_latest(cluster).await;
            }
            Err(error) => {
                debug!(%error, "could not ask the servers whether they were rebuilt");
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Returns the cluster of all live servers, unless the cache is from there.
fn find_other_cluster(agent: &Agent, memory: &ClusterMemory) -> Option<ClusterFingerprint> {
    let latest = memory.latest()?;
    let live = live_clusters(&agent.pool);
    let cluster = *live.first()?;
    (cluster != latest && live.iter().all(|other| *other == cluster)).then_some(cluster)
}
