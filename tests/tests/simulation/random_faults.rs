//! Random faults in simulated datacenters: partitions, bad lines, pauses, clock errors, power failures, and
//! disks that are full, slow or stall.
//!
//! Clients of all nodes read, write, run transactions and watch continuously. After the faults
//! every node must serve requests and all servers must have the same data. The history must be
//! linearizable, which excludes lost and duplicate writes, and stale reads must be no older than
//! they report.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use drills::drill::linearizable::RegisterCall;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use simulated_network::Trace;
use tests::{
    fault_schedule::{ActiveFaults, FaultSchedule, FaultType, ScheduleConfig},
    simulated_cluster::{ServerSettings, SimulatedCluster},
};

use super::clients::{Clients, START_MAX};

/// Dangerous faults are more frequent.
pub(super) const KINDS: [FaultType; 24] = [
    FaultType::BadLine,
    FaultType::BadLine,
    FaultType::BadLine,
    FaultType::NatReset,
    FaultType::Partition,
    FaultType::Partition,
    FaultType::Isolated,
    FaultType::Isolated,
    FaultType::InboundCut,
    FaultType::OutboundCut,
    FaultType::PairCut,
    FaultType::PacketLoss,
    FaultType::Latency,
    FaultType::Frozen,
    FaultType::Frozen,
    FaultType::Frozen,
    FaultType::Crashed,
    FaultType::Crashed,
    FaultType::AllServersCrashed,
    FaultType::DiskFull,
    FaultType::DiskStalled,
    FaultType::DiskStalled,
    FaultType::DiskSlow,
    FaultType::DiskSlow,
];

fn run_schedule(
    seed: u64,
    servers: usize,
    kinds: &[FaultType],
) -> (Trace, BTreeMap<String, Vec<RegisterCall>>) {
    let mut rng = SmallRng::seed_from_u64(!seed);
    let agents = rng.random_range(1..=3);
    let config = ScheduleConfig {
        servers,
        agents,
        duration: Duration::from_secs(10),
        pause_max: Duration::from_millis(rng.random_range(1_000..3_000)),
        fault_max: Duration::from_secs(rng.random_range(2..10)),
        kinds,
    };
    let schedule = FaultSchedule::generate(seed, &config);
    let _report = schedule.print_on_failure();
    let clients = Clients::new();
    let workload = clients.workload(seed);
    let mut cluster = SimulatedCluster::new(super::credentials(), servers, agents, seed, workload);
    cluster.settings = ServerSettings::random(&mut rng);
    cluster.apply_faults(&ActiveFaults::default());
    clients.check_all_nodes_serve(&mut cluster, START_MAX);
    cluster.run_schedule(&schedule);
    clients.finish(&mut cluster);
    (cluster.network.links().trace(), clients.keys.calls())
}

#[test]
fn three_servers_stay_linearizable_under_random_faults() {
    seeds::of(0..4).for_each(|seed| drop(run_schedule(seed, 3, &KINDS)));
}

#[test]
fn five_servers_stay_linearizable_under_random_faults() {
    seeds::of(100..101).for_each(|seed| drop(run_schedule(seed, 5, &KINDS)));
}

#[test]
fn three_servers_stay_linearizable_on_bad_lines() {
    let kinds = [KINDS, [FaultType::BadLine; KINDS.len()]].concat();
    seeds::of(200..202).for_each(|seed| drop(run_schedule(seed, 3, &kinds)));
}

/// Packet contents differ between runs because keys are random. This must not affect the behaviour.
#[test]
fn same_seed_gives_same_packets_and_history() {
    let mut hashes = BTreeSet::new();
    for seed in seeds::of(1000..1002) {
        let one = run_schedule(seed, 3, &KINDS);
        let other = run_schedule(seed, 3, &KINDS);
        assert_eq!(one.1, other.1, "seed {seed}: the histories differ");
        assert_eq!(one.0, other.0, "seed {seed}: the packets differ");
        let new = hashes.insert(one.0.hash);
        assert!(new, "seed {seed}: same packets as another seed");
    }
}
