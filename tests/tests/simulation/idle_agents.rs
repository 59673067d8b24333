//! In a large datacenter, idle agents rarely ping their server, and still notice what happens to it.

use std::{ops::Range, sync::Arc, time::Duration};

use api::rpc::{Consistency, Operation, RpcRequest, coordinate::CoordinateUpdate};
use lan_agent::servers::rpc_client::RpcClient;
use tests::{
    fault_schedule::ActiveFaults, rpc_store::rpc_request, simulated_cluster::SimulatedCluster,
};
use topology::Coordinate;
use uuid::Uuid;

const SERVERS: usize = 3;
const AGENTS: Range<usize> = SERVERS..SERVERS + 18;
const SETTLE_TIME: Duration = Duration::from_secs(30);

fn start(seed: u64, agents: usize) -> SimulatedCluster {
    let no_workload = |_, _, _: Arc<dyn RpcClient>, _| Box::pin(async {}) as _;
    let mut cluster =
        SimulatedCluster::new(super::credentials(), SERVERS, agents, seed, Arc::new(no_workload));
    freeze(&mut cluster, 0..0);
    cluster.run(SETTLE_TIME);
    cluster
}

fn freeze(cluster: &mut SimulatedCluster, servers: Range<usize>) {
    cluster.apply_faults(&ActiveFaults { frozen: servers.collect(), ..ActiveFaults::default() });
}

fn all_are(cluster: &SimulatedCluster, status: &str) -> bool {
    let mut clients = AGENTS.map(|agent| cluster.client(agent).unwrap());
    clients.all(|client| client.server_status().borrow().reachability.as_str() == status)
}

fn link_packets_per_second(cluster: &mut SimulatedCluster) -> f64 {
    let before = cluster.network.links().traffic(8300).packets;
    cluster.run(SETTLE_TIME);
    (cluster.network.links().traffic(8300).packets - before) as f64 / SETTLE_TIME.as_secs_f64()
}

/// The leader answers each update only with its next batch.
fn send_coordinates(cluster: &mut SimulatedCluster, agent: usize) {
    let client = cluster.client(agent).unwrap();
    cluster.spawn(agent, async move {
        for number in 0..2 {
            let update = CoordinateUpdate { node: "any".into(), coordinate: Coordinate::ORIGIN };
            let id = Uuid::from_u64_pair(agent as u64, number);
            let request = rpc_request(id, SETTLE_TIME, Operation::CoordinateUpdate(update));
            client.call(request).await.unwrap();
            tokio::time::sleep(SETTLE_TIME / 3).await;
        }
    });
}

#[test]
fn idle_agents_send_few_packets_and_notice_failures() {
    let of_servers = link_packets_per_second(&mut start(0, 0));
    let mut cluster = start(0, AGENTS.len());
    AGENTS.for_each(|agent| send_coordinates(&mut cluster, agent));
    let per_agent = (link_packets_per_second(&mut cluster) - of_servers) / AGENTS.len() as f64;
    println!("{per_agent:.2} packets per second on the link of each agent");
    // Two pings and two pongs per second would be four.
    assert!(per_agent < 1.5);

    // Gossip still reaches all servers, so only they can report this.
    let hosts = [0, 1, 2].map(|server| cluster.host(server));
    cluster.network.links().cut(&hosts, &hosts);
    cluster.run_until(Duration::from_secs(6), "leaderless", |it| all_are(it, "leaderless"));
    freeze(&mut cluster, 0..0);
    cluster.network.links().heal_all();
    cluster.run(SETTLE_TIME);
    assert!(all_are(&cluster, "connected"));

    freeze(&mut cluster, 0..1);
    let reads = Vec::from_iter(AGENTS.map(|agent| {
        let client = cluster.client(agent).unwrap();
        cluster.spawn(agent, async move {
            let request =
                rpc_request(Uuid::from_u128(agent as u128), SETTLE_TIME, Operation::Usage);
            client.call(RpcRequest { consistency: Consistency::Stale, ..request }).await.is_ok()
        })
    }));
    cluster.run(Duration::from_secs(1));
    assert!(reads.iter().all(|read| *read.lock() == Some(true)), "{reads:?}");
    freeze(&mut cluster, 0..0);
    cluster.run(SETTLE_TIME);

    freeze(&mut cluster, 0..SERVERS);
    cluster.run_until(Duration::from_secs(8), "disconnected", |it| all_are(it, "cut off"));
}
