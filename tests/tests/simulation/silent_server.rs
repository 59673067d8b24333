//! A client agent whose server falls silent uses the others without a gap.

use std::{sync::Arc, time::Duration};

use lan_agent::servers::rpc_client::RpcClient;
use tests::{fault_schedule::ActiveFaults, simulated_cluster::SimulatedCluster};

const SERVERS: usize = 3;
const AGENT: usize = SERVERS;

/// Longer than a connection takes to become stable, so that the agent closes the others.
const SETTLE_MS: u64 = 15_000;

/// Freezes a server, or none. Fails if the agent counts as disconnected in the meantime.
fn run(cluster: &mut SimulatedCluster, frozen: Option<usize>, millis: u64) {
    let faults = ActiveFaults { frozen: frozen.into_iter().collect(), ..ActiveFaults::default() };
    cluster.apply_faults(&faults);
    for _ in 0..millis / 20 {
        cluster.run(Duration::from_millis(20));
        let status = cluster.client(AGENT).unwrap().server_status();
        assert_eq!(status.borrow().disconnect_reason(), None, "frozen: {frozen:?}");
    }
}

/// After a short pause of its server, an agent has further connections, and closes them three seconds later.
#[test]
fn agent_stays_connected_if_its_server_fails_while_it_closes_other_connections() {
    let no_workload = Arc::new(|_, _, _: Arc<dyn RpcClient>, _| Box::pin(async {}) as _);
    let mut cluster = SimulatedCluster::new(super::credentials(), SERVERS, 1, 0, no_workload);
    cluster.apply_faults(&ActiveFaults::default());
    cluster.run(Duration::from_millis(SETTLE_MS));
    for server in 0..SERVERS {
        for pause_ms in [500, 800, 1100] {
            run(&mut cluster, Some(server), 1400);
            run(&mut cluster, None, pause_ms);
            run(&mut cluster, Some(server), 2500);
            run(&mut cluster, None, SETTLE_MS);
        }
    }
}
