//! Tells the servers with each request which cluster this client agent has known first.
//!
//! If that is not their own cluster, the servers know that they replace one, and that their empty state is not the truth
//! ([`api::rpc::rebuild`]). The agent saves the cluster, because it may restart while its servers are lost.

use std::{path::Path, sync::Arc};

use api::rpc::{
    Answer, RpcError, RpcRequest, SendFuture,
    rebuild::{ClusterFingerprint, KnownCluster},
};
use arc_swap::ArcSwapOption;
use host::files::saved_file::SavedFile;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use topology::Datacenter;

use super::{
    fallback::FallbackServers,
    rpc_client::{RpcClient, ServerControl},
    server_status::ServerStatus,
};
use crate::pool::LanPool;

/// Relative to the data directory.
pub const FILE: &str = "first-cluster.json";

const FILE_LEN_MAX: u64 = 1024;

/// Adds the first cluster to the requests of a client agent.
pub struct FirstClusterClient<C> {
    client: C,
    cluster: Arc<ArcSwapOption<ClusterFingerprint>>,
    /// Their existence shows that the cluster had other datacenters.
    fallback_servers: Option<FallbackServers>,
}

#[derive(Serialize, Deserialize)]
struct SavedCluster {
    /// A machine can move to another datacenter with its data directory.
    datacenter: Datacenter,
    cluster: ClusterFingerprint,
}

impl<C> FirstClusterClient<C> {
    /// Reads the saved cluster. Without one, the returned task learns it from the pool, and then ends.
    pub fn open(
        client: C,
        datacenter: Datacenter,
        pool: LanPool,
        fallback_servers: Option<FallbackServers>,
        data_dir: Option<&Path>,
    ) -> (Self, impl Future<Output = ()> + Send + use<C>) {
        let path = data_dir.map(|dir| dir.join(FILE));
        let file = SavedFile::new(path, "the first cluster of the datacenter", FILE_LEN_MAX);
        let saved: Option<SavedCluster> = file.load();
        let saved = saved.filter(|saved| saved.datacenter == datacenter).map(|saved| saved.cluster);

        let shared = Arc::new(ArcSwapOption::from_pointee(saved));
        let client = Self { client, cluster: shared.clone(), fallback_servers };
        let learn = async move {
            if saved.is_none()
                && let Some(cluster) = wait_for_cluster(&pool).await
            {
                shared.store(Some(Arc::new(cluster)));
                // A failure is logged. The agent then only knows the cluster until it restarts.
                let _ = file.save(SavedCluster { datacenter, cluster }).await;
            }
        };
        (client, learn)
    }
}

impl<C: RpcClient> RpcClient for FirstClusterClient<C> {
    fn call(&self, request: RpcRequest) -> SendFuture<Result<Answer, RpcError>> {
        let is_federated = self.fallback_servers.as_ref().is_some_and(FallbackServers::exist);
        let cluster = self.cluster.load().as_deref().copied();
        let known_cluster = cluster.map(|id| KnownCluster { id, is_federated });
        self.client.call(RpcRequest { known_cluster, ..request })
    }

    fn server_status(&self) -> watch::Receiver<ServerStatus> {
        self.client.server_status()
    }

    fn is_drained(&self) -> bool {
        self.client.is_drained()
    }

    fn server(&self) -> Option<&dyn ServerControl> {
        self.client.server()
    }
}

/// Returns the clusters that the live servers of a pool announce, once for each server.
pub fn live_clusters(pool: &LanPool) -> Vec<ClusterFingerprint> {
    let members = pool.members();
    let alive = members.iter().filter(|member| member.is_alive());
    alive.filter_map(|member| ClusterFingerprint::announced_by(&member.profile)).collect()
}

/// Returns `None` if the pool stops first.
async fn wait_for_cluster(pool: &LanPool) -> Option<ClusterFingerprint> {
    let mut changes = pool.changes();
    loop {
        changes.mark_unchanged();
        if let Some(cluster) = live_clusters(pool).first() {
            return Some(*cluster);
        }
        changes.changed().await.ok()?;
    }
}
