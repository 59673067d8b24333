//! Requests to agents while servers freeze.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use api::rpc::Consistency;
use lan_agent::servers::rpc_client::RpcClient;
use tests::{
    fault_schedule::ActiveFaults,
    rpc_store::RpcStore,
    simulated_cluster::SimulatedCluster,
    workload::{KvStore, ReadOptions, RequestFailure},
};
use tokio::time::sleep;

const SERVERS: usize = 3;
const AGENT: usize = SERVERS;

/// Time until an agent is connected to only one server. It closes additional connections ten
/// seconds after it needed them.
const SETTLE_TIME: Duration = Duration::from_secs(20);

/// Time between the freeze and the first request. Until then the agent does not look for another
/// server. It detects the silence after 1.2 to 1.7 s, because the last heartbeat arrived up to half
/// a second before the freeze.
const FIRST_REQUEST_DELAY: Duration = Duration::from_millis(1_100);

/// Sends a stale read every few milliseconds and counts failures.
async fn read_repeatedly(store: RpcStore, done: Arc<AtomicUsize>, failures: Arc<AtomicUsize>) {
    let options = ReadOptions { consistency: Consistency::Stale, blocking: None };
    for _ in 0..200 {
        if let Err(RequestFailure::NotApplied | RequestFailure::Unknown) =
            store.read("key", options).await
        {
            failures.fetch_add(1, Ordering::Relaxed);
        }
        sleep(Duration::from_millis(5)).await;
    }
    done.fetch_add(1, Ordering::Relaxed);
}

fn freeze_each_server(seed: u64) {
    let no_workload = |_, _, _: Arc<dyn RpcClient>, _| Box::pin(async {}) as _;
    let mut cluster =
        SimulatedCluster::new(super::credentials(), SERVERS, 1, seed, Arc::new(no_workload));
    cluster.apply_faults(&ActiveFaults::default());
    cluster.run(SETTLE_TIME);
    let done = Arc::new(AtomicUsize::new(0));
    let failures = Arc::new(AtomicUsize::new(0));
    // One of them is the server that the agent uses.
    for server in 0..SERVERS {
        cluster.apply_faults(&ActiveFaults { frozen: [server].into(), ..ActiveFaults::default() });
        cluster.run(FIRST_REQUEST_DELAY);
        let clock = cluster.clock(AGENT).expect("the node is running");
        let store = RpcStore::new(
            cluster.client(AGENT).expect("the node is running"),
            server as u64,
            clock,
        );
        cluster.spawn(AGENT, read_repeatedly(store, done.clone(), failures.clone()));
        let all = |_: &SimulatedCluster| done.load(Ordering::Relaxed) == server + 1;
        cluster.run_until(Duration::from_secs(20), "all requests are answered", all);
        assert_eq!(failures.load(Ordering::Relaxed), 0, "seed {seed}, server {server}");
        cluster.apply_faults(&ActiveFaults::default());
        cluster.run(SETTLE_TIME);
    }
}

#[test]
fn frozen_server_fails_no_request_of_an_agent_connected_only_to_it() {
    seeds::of(0..2).for_each(freeze_each_server);
}

/// Maximum time until an agent detects that all servers are frozen. It must be before their
/// connections time out, which takes 200 to 700 ms longer.
const DETECTION_MAX: Duration = Duration::from_millis(1_800);

fn freeze_all_servers(seed: u64) {
    let no_workload = |_, _, _: Arc<dyn RpcClient>, _| Box::pin(async {}) as _;
    let mut cluster =
        SimulatedCluster::new(super::credentials(), SERVERS, 1, seed, Arc::new(no_workload));
    cluster.apply_faults(&ActiveFaults::default());
    cluster.run(SETTLE_TIME);
    cluster
        .apply_faults(&ActiveFaults { frozen: (0..SERVERS).collect(), ..ActiveFaults::default() });
    let clock = cluster.clock(AGENT).expect("the node is running");
    let failures = Arc::new(AtomicUsize::new(0));
    for number in 0..10 {
        let store =
            RpcStore::new(cluster.client(AGENT).expect("the node is running"), number, clock);
        let failures = failures.clone();
        cluster.spawn(AGENT, async move {
            let options = ReadOptions { consistency: Consistency::Stale, blocking: None };
            if store.read("key", options).await.is_err() {
                failures.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    cluster
        .run_until(DETECTION_MAX, "all requests fail", |_| failures.load(Ordering::Relaxed) == 10);
}

#[test]
fn requests_fail_fast_when_all_servers_freeze() {
    seeds::of(0..2).for_each(freeze_all_servers);
}
