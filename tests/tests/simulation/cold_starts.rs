//! Which nodes the leader marks as unconfirmed when servers restart. The judge in [`crate::shares`] checks what marks mean
//! for callers.

use std::{sync::Arc, time::Duration};

use api::catalog::Unconfirmed;
use tests::simulated_cluster::SimulatedCluster;

const SERVERS: [usize; 3] = [0, 1, 2];
const CLIENTS: [usize; 2] = [3, 4];

const STEP: Duration = Duration::from_millis(100);
const SETTLING_TIME: Duration = Duration::from_secs(20);

fn start(seed: u64) -> SimulatedCluster {
    let idle = Arc::new(|_, _, _, _| Box::pin(std::future::pending()) as _);
    let mut cluster =
        SimulatedCluster::new(crate::credentials(), SERVERS.len(), CLIENTS.len(), seed, idle);
    (0..cluster.len()).for_each(|node| cluster.start(node));
    cluster.run(SETTLING_TIME);
    cluster
}

/// Lets time pass, and returns each different mark that the leader had for a node meanwhile.
fn marks_during(cluster: &mut SimulatedCluster, time: Duration) -> [Vec<Option<Unconfirmed>>; 2] {
    let mut seen = [Vec::new(), Vec::new()];
    let end = cluster.now() + time;
    while cluster.now() < end {
        cluster.run(STEP);
        let Some(state) = cluster.leader().and_then(|leader| cluster.state(leader)) else {
            continue;
        };
        for (client, marks) in CLIENTS.into_iter().zip(&mut seen) {
            let address = cluster.host(client).to_string();
            let mut nodes = state.catalog().hosts().map(|host| &host.node().value);
            marks.extend(nodes.find(|node| *node.address == address).map(|node| node.unconfirmed));
            marks.dedup();
        }
    }
    seen
}

#[test]
fn a_rolling_restart_marks_no_node() {
    for seed in seeds::of(0..3) {
        let mut cluster = start(seed);
        for server in SERVERS {
            cluster.crash(server);
            cluster.start(server);
            assert_eq!(
                marks_during(&mut cluster, SETTLING_TIME / 2),
                [[None], [None]],
                "seed {seed}"
            );
        }
    }
}

#[test]
fn after_a_cold_start_only_agents_that_are_off_lose_their_callers() {
    for seed in seeds::of(0..3) {
        let mut cluster = start(seed);
        SERVERS.into_iter().chain([CLIENTS[0]]).for_each(|node| cluster.crash(node));
        cluster.run(Duration::from_secs(1 + seed % 3 * 100));

        // One server stays off.
        SERVERS[1..].iter().for_each(|server| cluster.start(*server));
        let [off, running] = marks_during(&mut cluster, 2 * SETTLING_TIME);
        assert!(!running.contains(&Some(Unconfirmed::AgentMissing)), "seed {seed}: {running:?}");
        assert_eq!(running.last(), Some(&None), "seed {seed}");
        let state = cluster.state(cluster.leader().unwrap()).unwrap();
        let address = cluster.host(CLIENTS[0]).to_string();
        let mut hosts =
            state.catalog().hosts().filter(|host| *host.node().value.address == address);
        let is_failed = hosts.all(|host| !host.is_alive());
        assert!(
            is_failed || off.last() == Some(&Some(Unconfirmed::AgentMissing)),
            "seed {seed}: {off:?}"
        );

        // These clients never sync, so the leader waits for the whole grace time.
        cluster.start(CLIENTS[0]);
        let [returned, _] = marks_during(&mut cluster, SETTLING_TIME / 2);
        assert!(
            is_failed || returned == [Some(Unconfirmed::AgentMissing)],
            "seed {seed}: {returned:?}"
        );
        assert_eq!(marks_during(&mut cluster, SETTLING_TIME)[0].last(), Some(&None), "seed {seed}");
    }
}
