//! Remembers which cluster this client agent has known first, and to which cluster its cache and fallback servers belong.
//!
//! Each request names the first cluster, and so does a tag in the LAN pool. If most agents name another cluster than that of their
//! servers, the servers know that they replace it ([`api::rpc::rebuild`]). The agent saves the cluster, because it may restart while its
//! servers are lost.
//!
//! | the agent | forgets |
//! | --- | --- |
//! | starts with another `datacenter` | everything |
//! | gets `causeway leave` while it reaches its servers | the first cluster |
//! | meets another cluster that was not rebuilt | its cache and its fallback servers |

use std::{path::Path, sync::Arc};

use api::rpc::rebuild::{ClusterFingerprint, EarlierCluster, FIRST_CLUSTER_TAG, KnownCluster};
use arc_swap::ArcSwap;
use host::files::saved_file::SavedFile;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use topology::Datacenter;
use tracing::info;

use super::fallback::FallbackServers;
use crate::pool::LanPool;

/// Relative to the data directory, like the next two.
const FILE: &str = "first-cluster.json";

pub const CACHE_FILE: &str = "cache";

pub const FALLBACK_SERVERS_FILE: &str = "refuges.json";

const FILE_LEN_MAX: u64 = 1024;

/// Clones share the clusters.
#[derive(Clone)]
pub struct ClusterMemory {
    saved: Arc<ArcSwap<SavedClusters>>,
    file: SavedFile,
    /// Keeps the changes of the file in order.
    saving: Arc<Semaphore>,
    pub(crate) fallback_servers: Option<FallbackServers>,
}

#[derive(Clone, Serialize, Deserialize)]
struct SavedClusters {
    datacenter: Datacenter,
    /// `None` before the agent has met a cluster, and after it has left.
    #[serde(rename = "cluster")]
    first: Option<ClusterFingerprint>,
    /// The cluster of the cache and of the fallback servers; `None` if that is the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    latest: Option<ClusterFingerprint>,
}

impl ClusterMemory {
    /// Reads the saved clusters. Call it before the cache and the fallback servers are read: it removes their files if they are from
    /// another datacenter.
    pub fn open(datacenter: Datacenter, data_dir: Option<&Path>) -> Self {
        let path = |name| data_dir.map(|dir| dir.join(name));
        let file = SavedFile::new(path(FILE), "the first cluster of the datacenter", FILE_LEN_MAX);
        let mut saved: Option<SavedClusters> = file.load();

        if let Some(other) = saved.take_if(|saved| saved.datacenter != datacenter) {
            info!(from = %other.datacenter, "agent has moved to another datacenter; dropping its cache and its fallback servers");
            for name in [CACHE_FILE, FALLBACK_SERVERS_FILE, FILE] {
                // A failure is logged.
                let _ = SavedFile::new(path(name), "a file of another datacenter", 0).write(None);
            }
        }

        let saved = saved.unwrap_or(SavedClusters { datacenter, first: None, latest: None });
        let saving = Arc::new(Semaphore::new(1));
        Self { saved: Arc::new(ArcSwap::from_pointee(saved)), file, saving, fallback_servers: None }
    }

    pub fn with_fallback_servers(self, servers: FallbackServers) -> Self {
        Self { fallback_servers: Some(servers), ..self }
    }

    /// Returns the tag for the LAN pool; `None` before the agent has met a cluster.
    pub fn tag(&self) -> Option<(String, String)> {
        Some((FIRST_CLUSTER_TAG.to_owned(), self.saved.load().first?.to_string()))
    }

    /// Waits for the first cluster, unless it is known. Then saves and announces it.
    pub(super) async fn learn_first(&self, pool: &LanPool) {
        let mut changes = pool.changes();
        while self.saved.load().first.is_none() {
            changes.mark_unchanged();
            if let Some(live) = live_clusters(pool).first() {
                self.update(|saved| saved.first = Some(*live)).await;
                let _stopped =
                    pool.set_tags(vec![(FIRST_CLUSTER_TAG, Some(live.to_string()))]).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns what a request says about the first cluster.
    pub(super) fn known_cluster(&self) -> Option<KnownCluster> {
        let id = self.saved.load().first?;
        let is_federated = self.fallback_servers.as_ref().is_some_and(FallbackServers::exist);
        Some(KnownCluster { id, earlier: EarlierCluster { is_federated }, is_remote: false })
    }

    /// Returns the cluster of the cache and of the fallback servers.
    pub(crate) fn latest(&self) -> Option<ClusterFingerprint> {
        let saved = self.saved.load();
        saved.latest.or(saved.first)
    }

    pub(crate) async fn set_latest(&self, cluster: ClusterFingerprint) {
        self.update(|saved| saved.latest = Some(cluster)).await;
    }

    pub(crate) async fn forget_first(&self) {
        self.update(|saved| saved.latest = saved.latest.or(saved.first.take())).await;
    }

    async fn update(&self, change: impl FnOnce(&mut SavedClusters)) {
        let _turn = self.saving.acquire().await;
        let mut saved = SavedClusters::clone(&self.saved.load());
        change(&mut saved);
        self.saved.store(Arc::new(saved.clone()));
        // A failure is logged. The agent then only knows the clusters until it restarts.
        let _ = self.file.save(saved).await;
    }
}

/// Returns the clusters that the live servers of a pool announce, once for each server.
pub fn live_clusters(pool: &LanPool) -> Vec<ClusterFingerprint> {
    let members = pool.members();
    let alive = members.iter().filter(|member| member.is_alive());
    alive.filter_map(|member| ClusterFingerprint::announced_by(&member.profile)).collect()
}
