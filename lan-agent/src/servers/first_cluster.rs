//! Tells the servers with each request which cluster this client agent has known first.
//!
//! If that is not their own cluster, the servers know that they replace one, and that their empty state is not the truth
//! ([`api::rpc::rebuild`]). The agent saves the cluster, because it may restart while its servers are lost.

use std::{path::Path, sync::Arc, time::Duration};

use api::rpc::{
    Answer, RpcError, RpcRequest, SendFuture,
    rebuild::{ClusterFingerprint, ClusterSize, KnownCluster},
};
use arc_swap::ArcSwapOption;
use host::files::saved_file::SavedFile;
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::sleep};
use topology::{Datacenter, NodeRole};

use super::{
    fallback::FallbackServers,
    rpc_client::{RpcClient, ServerControl},
    server_status::ServerStatus,
};
use crate::pool::LanPool;

/// Relative to the data directory.
pub const FILE: &str = "first-cluster.json";

const FILE_LEN_MAX: u64 = 1024;

/// The least time between two counts of the client agents, in a small pool.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);

/// Adds the first cluster to the requests of a client agent.
pub struct FirstClusterClient<C> {
    client: C,
    cluster: Arc<ArcSwapOption<SavedCluster>>,
    /// Their existence shows that the cluster had other datacenters.
    fallback_servers: Option<FallbackServers>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SavedCluster {
    /// A machine can move to another datacenter with its data directory.
    datacenter: Datacenter,
    cluster: ClusterFingerprint,
    /// The live client agents when servers were last alive.
    clients: usize,
}

impl<C> FirstClusterClient<C> {
    /// Reads the saved cluster. The returned task keeps it up to date, and ends with the pool.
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
        let saved = saved.filter(|saved| saved.datacenter == datacenter);

        let cluster = Arc::new(ArcSwapOption::from_pointee(saved));
        let client = Self { client, cluster: cluster.clone(), fallback_servers };
        (client, follow_pool(pool, datacenter, cluster, file))
    }
}

impl<C: RpcClient> RpcClient for FirstClusterClient<C> {
    fn call(&self, request: RpcRequest) -> SendFuture<Result<Answer, RpcError>> {
        let is_federated = self.fallback_servers.as_ref().is_some_and(FallbackServers::exist);
        let known_cluster = self.cluster.load().as_deref().map(|saved| KnownCluster {
            id: saved.cluster,
            size: ClusterSize { is_federated, clients: saved.clients },
        });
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

async fn follow_pool(
    pool: LanPool,
    datacenter: Datacenter,
    shared: Arc<ArcSwapOption<SavedCluster>>,
    file: SavedFile,
) {
    let mut changes = pool.changes();
    loop {
        // After a restart, new servers must first get the saved number.
        if shared.load().is_some() {
            sleep(pool.poll_interval(COUNT_INTERVAL)).await;
        }

        changes.mark_unchanged();
        if let Some(live) = live_clusters(&pool).first() {
            let known = shared.load_full();
            let cluster = known.as_ref().map_or(*live, |known| known.cluster);
            let members = pool.members();
            let clients =
                members.iter().filter(|it| it.is_alive() && it.profile.role == NodeRole::Client);
            let current =
                SavedCluster { datacenter: datacenter.clone(), cluster, clients: clients.count() };
            if known.as_deref() != Some(&current) {
                shared.store(Some(Arc::new(current.clone())));
                // A failure is logged. The agent then only knows the cluster until it restarts.
                let _ = file.save(current).await;
            }
        }

        if changes.changed().await.is_err() {
            return;
        }
    }
}
