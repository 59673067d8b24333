//! The clients that all nodes run in simulations with random faults, and the checks afterwards.
//!
//! Each node reads and writes single keys ([`tests::workload`]), runs transactions on a tree and
//! watches it ([`tests::tree_history`]).

use std::{sync::Arc, time::Duration};

use api::rpc::Consistency;
use lan_agent::servers::rpc_client::RpcClient;
use simulated_network::Clock;
use tests::{
    rpc_store::RpcStore,
    simulated_cluster::{NodeWorkload, SimulatedCluster},
    tree_history::{ItemChange, TreeRecord},
    workload::{ReadOptions, WorkloadRecord},
};
use tokio::time::sleep;

const KEYS: u64 = 3;

/// Maximum time until all nodes of a new datacenter serve requests.
pub(super) const START_MAX: Duration = Duration::from_secs(30);

/// Maximum time until all nodes serve requests after the last fault. An election takes one or two
/// seconds. A connection times out after 2.2 s and is opened again within one or two seconds. The
/// leader adds servers again that were removed from Raft.
pub(super) const RECOVERY_MAX: Duration = Duration::from_secs(20);

const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Clients {
    pub(super) keys: WorkloadRecord,
    tree: TreeRecord,
}

impl Clients {
    pub(super) fn new() -> Self {
        Self { keys: WorkloadRecord::new("key-", KEYS), tree: TreeRecord::default() }
    }

    pub(super) fn workload(&self, seed: u64) -> NodeWorkload {
        let keys = self.keys.clone();
        let tree = self.tree.clone();
        Arc::new(move |node: usize, starts: u64, rpc: Arc<dyn RpcClient>, clock: Clock| {
            let [keys_id, writer_id, watcher_id] =
                [0, 1, 2].map(|kind: u64| kind << 48 | (node as u64) << 32 | starts);
            let store = |id| RpcStore::new(rpc.clone(), id, clock);
            let seed = |id| seed.rotate_left(32) ^ id;
            let keys = keys.clone().run_client(node, seed(keys_id), store(keys_id));
            let writer = tree.clone().run_writer(node, seed(writer_id), store(writer_id));
            let watcher = tree.clone().run_watcher(node, seed(watcher_id), store(watcher_id));
            Box::pin(async move {
                tokio::join!(biased; keys, writer, watcher);
            })
        })
    }

    /// Waits until every node has read and written every key.
    pub(super) fn check_all_nodes_serve(&self, cluster: &mut SimulatedCluster, timeout: Duration) {
        let nodes = cluster.active_nodes();
        cluster.run_until(timeout, "all nodes run", |cluster| {
            nodes.iter().all(|node| cluster.client(*node).is_some())
        });
        let serve = |node: &usize| {
            let node = *node;
            let store = new_store(cluster, node);
            let record = self.keys.clone();
            cluster.spawn(node, async move {
                let options = ReadOptions { consistency: Consistency::Consistent, blocking: None };
                for key in record.keys() {
                    while record.read(node, &store, &key, options).await.is_none() {
                        sleep(RETRY_PAUSE).await;
                    }
                    while !record.set(node, &store, &key).await {
                        sleep(RETRY_PAUSE).await;
                    }
                }
            })
        };
        let served: Vec<_> = nodes.iter().map(serve).collect();
        cluster.run_until(timeout, "all nodes serve requests", |_| {
            served.iter().all(|result| result.lock().is_some())
        });
    }

    /// After the last fault: checks that all nodes work, stops the writers, and checks the histories.
    pub(super) fn finish(&self, cluster: &mut SimulatedCluster) {
        self.check_all_nodes_serve(cluster, RECOVERY_MAX);
        self.keys.stop();
        self.tree.stop();
        // The writers finish their last transactions.
        cluster.run(Duration::from_millis(500));
        let nodes = cluster.active_nodes();
        for change in [ItemChange::Set("last"), ItemChange::Delete("last")] {
            let node = nodes[0];
            let tree = self.tree.clone();
            let store = new_store(cluster, node);
            let changed =
                cluster.spawn(node, async move { tree.change(node, &store, change).await });
            cluster.run_until(RECOVERY_MAX, "the tree is changed", |_| changed.lock().is_some());
            cluster.run_until(RECOVERY_MAX, &format!("all watchers see {change:?}"), |_| {
                nodes.iter().all(|node| self.tree.is_current(*node))
            });
        }
        cluster.run_until(RECOVERY_MAX, "all servers have the same data", |cluster| {
            cluster.common_state().is_some()
        });
        self.keys.check();
        self.tree.check();
        let completed = self.keys.completed();
        assert!(completed > 100, "only {completed} operations completed");
    }
}

/// Returns a store with request IDs of its own.
fn new_store(cluster: &SimulatedCluster, node: usize) -> RpcStore {
    let client_id = u64::MAX ^ (node as u64) << 32 ^ cluster.now().as_millis() as u64;
    RpcStore::new(cluster.client(node).unwrap(), client_id, cluster.clock(node).unwrap())
}
