//! Locks under random faults in simulated datacenters: partitions, pauses, clock errors, slow
//! disks and power failures.
//!
//! Clients of all nodes lock keys, write to storage that verifies fencing numbers, and renew their
//! sessions, or pause until they have ended. See [`tests::locks`] for what is checked. After the
//! faults, all sessions must end.

use std::{sync::Arc, time::Duration};

use api::rpc::session::TTL_MIN;
use lan_agent::servers::rpc_client::RpcClient;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use simulated_network::Clock;
use tests::{
    fault_schedule::{ActiveFaults, FaultSchedule, FaultType, ScheduleConfig},
    locks::workload::LockWorkload,
    rpc_store::RpcStore,
    simulated_cluster::{ServerSettings, SimulatedCluster},
};

/// Maximum time until a new datacenter, or one after its last fault, has a leader and registers its
/// nodes.
const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// Maximum time until a session ends that is not renewed: twice its TTL, and some time for the leader.
const SESSION_END_MAX: Duration = Duration::from_secs(2 * TTL_MIN.as_secs() + 5);

/// Dangerous faults are more frequent.
const KINDS: [FaultType; 13] = [
    FaultType::Partition,
    FaultType::Partition,
    FaultType::Isolated,
    FaultType::InboundCut,
    FaultType::OutboundCut,
    FaultType::PacketLoss,
    FaultType::Frozen,
    FaultType::Frozen,
    FaultType::Frozen,
    FaultType::Crashed,
    FaultType::Crashed,
    FaultType::AllServersCrashed,
    FaultType::DiskSlow,
];

fn build_cluster(seed: u64, config: &ScheduleConfig, workload: &LockWorkload) -> SimulatedCluster {
    let workload = workload.clone();
    let run = move |node: usize, starts: u64, rpc: Arc<dyn RpcClient>, clock: Clock| {
        let client_id = (node as u64) << 32 | starts;
        let seed = seed.rotate_left(32) ^ client_id;
        Box::pin(workload.clone().run_client(node, seed, RpcStore::new(rpc, client_id, clock))) as _
    };
    SimulatedCluster::new(super::credentials(), config.servers, config.agents, seed, Arc::new(run))
}

/// Returns the number of sessions if the servers agree on it and have a leader.
fn sessions(cluster: &SimulatedCluster) -> Option<usize> {
    cluster.leader()?;
    Some(cluster.common_state()?.sessions().len())
}

fn run_schedule(seed: u64) {
    let mut rng = SmallRng::seed_from_u64(!seed);
    let config = ScheduleConfig {
        servers: rng.random_range(3..=seeds::size(seed, 3, 5)),
        agents: rng.random_range(1..=3),
        duration: Duration::from_secs(45),
        pause_max: Duration::from_secs(3),
        fault_max: Duration::from_secs(15),
        kinds: &KINDS,
    };
    let schedule = FaultSchedule::generate(seed, &config);
    let _report = schedule.print_on_failure();
    let keys = (0..rng.random_range(2..=5)).map(|key| format!("lock-{key}")).collect();
    let nodes = (1..=config.servers).map(|server| format!("server-{server}")).collect();
    let workload = LockWorkload::new(keys, nodes, TTL_MIN);
    let mut cluster = build_cluster(seed, &config, &workload);
    cluster.settings = ServerSettings::random(&mut rng);
    cluster.apply_faults(&ActiveFaults::default());
    cluster.run_until(RECOVERY_MAX, "a client acquires a lock", |_| workload.acquired() > 0);
    cluster.run_schedule(&schedule);
    let acquired = workload.acquired();
    cluster.run_until(RECOVERY_MAX, "a client acquires a lock after the last fault", |_| {
        workload.acquired() > acquired
    });
    workload.stop();
    cluster.run_until(RECOVERY_MAX, "all servers have the same data", |cluster| {
        sessions(cluster).is_some()
    });
    cluster.run_until(SESSION_END_MAX, "all sessions end", |cluster| sessions(cluster) == Some(0));
    workload.check();
    let acquired = workload.acquired();
    let rejected = workload.rejected();
    println!(
        "seed {seed}: {acquired} locks acquired, {rejected} writes of former holders rejected"
    );
}

#[test]
fn locks_stay_linearizable_under_random_faults() {
    seeds::of(0..2).for_each(run_schedule);
}
