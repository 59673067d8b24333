//! The LAN pool: hundreds of gossip engines with packet loss, latency, partitions and restarts.

mod segments;

use std::{collections::BTreeSet, time::Duration};

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IteratorRandom};
use tests::gossip_simulation::{GOOD_LAN, GossipSimulation, POOR_LAN, profile};
use topology::gossip::{GossipConfig, GossipEngine, GossipInput, GossipOutput};

const SERVERS: usize = 3;

/// The time that a simulation takes grows faster than the square of this number.
const NODES: usize = 200;

/// The same for fresh seeds.
const NODES_FRESH: usize = 400;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Starts the nodes within a few seconds. All join through the servers.
fn start_pool(seed: u64, nodes: usize) -> GossipSimulation {
    let profiles = (0..nodes).map(|index| profile(index, SERVERS)).collect();
    let mut pool = GossipSimulation::new(GossipConfig::lan(), profiles, seed);
    for node in 0..nodes {
        pool.start(node, &[0, 1, 2]);
        if node % 50 == 49 {
            pool.run(Duration::from_millis(250));
        }
    }
    pool
}

/// Gossip reaches almost all members within seconds. The others notice that they have missed changes, and
/// pull the full state early.
const CONVERGENCE_MAX: Duration = secs(60);

#[test]
fn hundreds_of_nodes_agree_after_faults_stop() {
    for seed in seeds::of(1..2) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let nodes = seeds::size(seed, NODES, NODES_FRESH);
        let mut pool = start_pool(seed, nodes);
        let took = pool.run_until(
            secs(60),
            "all members know each other",
            GossipSimulation::check_membership,
        );
        println!("seed {seed}: {nodes} nodes knew each other after {took:?}");

        // 14 s of packet loss: 20 nodes fail, 10 of them restart, and a tenth of all is partitioned.
        pool.links.default = POOR_LAN;
        let dead: BTreeSet<usize> = (SERVERS..nodes).sample(&mut rng, 20).into_iter().collect();
        dead.iter().for_each(|node| pool.kill(*node));
        pool.partition(&(0..nodes).sample(&mut rng, nodes / 10));
        pool.run(secs(8));
        for node in dead.iter().take(10) {
            pool.start(*node, &[rng.random_range(0..SERVERS)]);
        }
        pool.run(secs(6));

        pool.links.heal_all();
        pool.links.default = GOOD_LAN;
        let took = pool.run_until(
            seeds::size(seed, CONVERGENCE_MAX / 3, CONVERGENCE_MAX),
            "all members agree after the faults",
            GossipSimulation::check_membership,
        );
        println!("seed {seed}: all members agreed {took:?} after the faults stopped");
        pool.run(secs(5));
        assert_eq!(pool.check_membership(), Ok(()), "the members must still agree");
    }
}

/// `MEMBERS=10000` sets the size. Only a few agents get the member list, because the memory would not hold all.
#[test]
fn servers_admit_thousands_at_once_and_find_them_again_after_a_restart() {
    #[allow(clippy::disallowed_methods, reason = "the size is passed through the environment")]
    let members = std::env::var("MEMBERS").map_or(1000, |it| it.parse().expect("a number"));
    let config = GossipConfig { listed_per_second: members as f64 / 20.0, ..GossipConfig::lan() };
    let agree = |pool: &GossipSimulation| {
        let alive = (0..SERVERS).map(|server| pool.engine(server).map_or(0, GossipEngine::alive));
        let alive: Vec<usize> = alive.collect();
        if alive == [members; SERVERS] { Ok(()) } else { Err(format!("{alive:?} are alive")) }
    };
    for seed in seeds::of(1..2) {
        let profiles = (0..members).map(|index| profile(index, SERVERS)).collect();
        let mut pool = GossipSimulation::new(config.clone(), profiles, seed);
        (0..members).for_each(|node| pool.start(node, &[0, 1, 2]));
        let took = pool.run_until(CONVERGENCE_MAX, "the servers know all members", agree);
        println!("seed {seed}: the servers knew {members} members after {took:?}");
        for server in 0..SERVERS {
            pool.kill(server);
            pool.start(server, &[0, 1, 2]);
            let took = pool.run_until(secs(10), "a restarted server knows all members", agree);
            println!("seed {seed}: a restarted server knew them after {took:?}");
        }
        pool.links.default = POOR_LAN;
        for _ in 0..30 {
            pool.run(secs(1));
            assert_eq!(agree(&pool), Ok(()), "no member may fail");
        }
    }
}

#[test]
fn no_live_node_stays_failed_under_packet_loss() {
    for seed in seeds::of(1..2) {
        let mut pool = start_pool(seed, 100);
        pool.run_until(secs(30), "all members know each other", GossipSimulation::check_membership);
        pool.links.default = POOR_LAN;
        pool.run(secs(60));
        pool.run_until(
            secs(10),
            "all members agree despite packet loss",
            GossipSimulation::check_membership,
        );
    }
}

#[test]
fn nodes_join_despite_lost_packets() {
    for seed in seeds::of(1..6) {
        let profiles = (0..50).map(|index| profile(index, SERVERS)).collect();
        let mut pool = GossipSimulation::new(GossipConfig::lan(), profiles, seed);
        pool.links.default = POOR_LAN.with_loss(0.7);
        (0..50).for_each(|node| pool.start(node, &[0]));
        pool.run(secs(5));
        pool.links.default = GOOD_LAN;
        pool.run_until(secs(30), "all members have joined", GossipSimulation::check_membership);
    }
}

/// The suspicion alone takes 9 s at this size.
#[test]
fn dead_node_is_detected_by_all_within_twenty_seconds() {
    for seed in seeds::of(1..2) {
        let mut pool = start_pool(seed, 200);
        pool.run_until(secs(30), "all members know each other", GossipSimulation::check_membership);
        pool.kill(150);
        let took = pool.run_until(
            secs(20),
            "all members have detected the failure",
            GossipSimulation::check_membership,
        );
        println!("seed {seed}: {took:?}");
    }
}

#[test]
fn restarted_server_is_shown_as_alive() {
    for seed in seeds::of(1..2) {
        let mut pool = start_pool(seed, 60);
        pool.run_until(secs(30), "all members know each other", GossipSimulation::check_membership);
        pool.kill(1);
        pool.run(secs(1));
        pool.start(1, &[0, 2]);
        pool.run_until(
            secs(20),
            "all members show the server as alive",
            GossipSimulation::check_membership,
        );
        pool.run(secs(20));
        assert_eq!(pool.check_membership(), Ok(()), "the members must still agree");
    }
}

#[test]
fn joining_node_learns_5000_members_from_one_sync() {
    let mut out = Vec::new();
    let mut server = GossipEngine::new(GossipConfig::lan(), profile(0, 1), 1, 1);
    server.handle(Duration::ZERO, GossipInput::Start, &mut out);
    for index in 1..5000 {
        let mut other = GossipEngine::new(GossipConfig::lan(), profile(index, 1), 1, index as u64);
        other.handle(Duration::ZERO, GossipInput::Start, &mut out);
        out.clear();
        server.handle(Duration::ZERO, GossipInput::Sync(other.export()), &mut out);
    }
    assert_eq!(server.alive(), 5000);

    let mut joiner = GossipEngine::new(GossipConfig::lan(), profile(5000, 1), 1, 5000);
    out.clear();
    joiner.handle(Duration::ZERO, GossipInput::Start, &mut out);
    joiner.handle(Duration::ZERO, GossipInput::Join(vec![profile(0, 1).addr]), &mut out);
    let announcement = out.drain(..).find_map(|output| match output {
        GossipOutput::Send { data, .. } => Some(data),
        _ => None,
    });
    let from = profile(5000, 1).addr;
    let announcement = announcement.expect("a join announcement");
    server.handle(Duration::ZERO, GossipInput::Packet { from, data: announcement }, &mut out);
    let replies: Vec<_> = out
        .drain(..)
        .filter_map(|output| match output {
            GossipOutput::Send { to, data } if to == from => Some(data),
            _ => None,
        })
        .collect();
    for data in replies {
        let from = profile(0, 1).addr;
        joiner.handle(Duration::ZERO, GossipInput::Packet { from, data }, &mut out);
    }
    let pulls = out.iter().filter(|output| matches!(output, GossipOutput::Pull { .. })).count();
    assert!(pulls > 0, "the joining node must pull the full state");
    joiner.handle(Duration::ZERO, GossipInput::Sync(server.export()), &mut out);
    assert_eq!(joiner.alive(), 5001);
}

#[test]
fn same_seed_gives_same_gossip() {
    let run = |seed| {
        let mut pool = start_pool(seed, 60);
        pool.links.default = POOR_LAN;
        pool.kill(7);
        pool.run(secs(20));
        pool.start(7, &[1]);
        pool.run(secs(10));
        pool.links.trace()
    };
    assert_eq!(run(5), run(5));
    assert_ne!(run(5), run(6));
}
