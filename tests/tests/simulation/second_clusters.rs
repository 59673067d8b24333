//! Servers that crash, lose their disks and return in any order, with the gossip key in use or with an
//! outdated one. Agents that know a cluster keep them from creating another one.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::SliceRandom};
use tests::simulated_cluster::SimulatedCluster;
use uuid::Uuid;

const SERVERS: usize = 5;

/// Fewer than all servers, so that new ones could create a cluster without the others.
const EXPECT: usize = 3;

/// Client agents, which run all the time.
const AGENTS: usize = 2;

const KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQ==";
const OUTDATED_KEY: &str = "AgICAgICAgICAgICAgICAg==";

/// Time until a new cluster has a leader, all servers and an ID that all agents know.
const START_MAX: Duration = Duration::from_secs(90);

/// Returns the IDs of all clusters that running servers belong to.
fn clusters(cluster: &SimulatedCluster) -> BTreeSet<Uuid> {
    (0..SERVERS).filter_map(|server| cluster.state(server)?.cluster()).collect()
}

/// Runs until all agents know that all servers belong to a cluster, and returns its ID.
fn wait_for_cluster(simulation: &mut SimulatedCluster) -> Uuid {
    simulation.run_until(START_MAX, "all agents know the cluster", |simulation| {
        (0..SERVERS + AGENTS).all(|node| {
            let members = simulation.pool(node).map(|pool| pool.members()).unwrap_or_default();
            let mut known = members.iter().filter(|member| member.is_alive());
            let in_cluster = known.by_ref().filter(|member| member.profile.cluster().is_some());
            in_cluster.count() == SERVERS
        })
    });
    let found = clusters(simulation);
    assert_eq!(found.len(), 1, "{found:?}");
    *found.first().unwrap()
}

fn start(seed: u64) -> SimulatedCluster {
    let idle = |_, _, _, _| Box::pin(std::future::pending()) as _;
    let credentials = super::credentials();
    let mut simulation = SimulatedCluster::new(credentials, SERVERS, AGENTS, seed, Arc::new(idle));
    simulation.gossip_key = Some(KEY.into());
    simulation.bootstrap_expect = EXPECT;
    (0..SERVERS + AGENTS).for_each(|node| simulation.start(node));
    simulation
}

#[test]
fn known_cluster_prevents_a_second_one() {
    for seed in seeds::of(1..3) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut simulation = start(seed);
        let first = wait_for_cluster(&mut simulation);
        // One server keeps its disk. It may be stopped while the others are rebuilt.
        let mut servers: Vec<usize> = (0..SERVERS).collect();
        servers.shuffle(&mut rng);
        let (kept, others) = servers.split_first().unwrap();
        for _ in 0..12 {
            let server = others[rng.random_range(0..others.len())];
            match rng.random_range(0..6) {
                0 => simulation.crash(*kept),
                1 => simulation.crash(server),
                2 | 3 => simulation.rebuild(server),
                _ => {}
            }
            let key = if rng.random() { KEY } else { OUTDATED_KEY };
            simulation.gossip_key = Some(key.into());
            servers.iter().filter(|_| rng.random()).for_each(|server| simulation.start(*server));
            simulation.run(Duration::from_secs(rng.random_range(1..15)));
            let found = clusters(&simulation);
            assert!(found.iter().all(|cluster| *cluster == first), "{found:?}, first {first}");
        }
    }
}

#[test]
fn rebuilt_servers_replace_a_lost_cluster() {
    for seed in seeds::of(1..2) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut simulation = start(seed);
        let first = wait_for_cluster(&mut simulation);
        (0..SERVERS).for_each(|server| simulation.rebuild(server));
        simulation.run(Duration::from_secs(rng.random_range(0..30)));
        // The client agents remember the lost servers, and have another key.
        simulation.gossip_key = Some(OUTDATED_KEY.into());
        (0..SERVERS).for_each(|server| simulation.start(server));
        assert_ne!(wait_for_cluster(&mut simulation), first);
    }
}
