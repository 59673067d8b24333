//! Random faults in a datacenter of real processes: frozen for longer than a lease, killed, and
//! partitioned, while clients of all agents use a few keys and locks.
//!
//! The seed determines the faults but not the timing of the processes, so a failure may need
//! several runs to reproduce.

use std::{collections::BTreeSet, time::Duration};

use api::rpc::session::TTL_MIN;
use tests::{
    fault_schedule::{ActiveFaults, FaultSchedule, FaultType, ScheduleConfig},
    harness::{
        cluster::{Cluster, DatacenterSpec},
        timeouts::RECOVERY,
        until,
    },
    locks::{http::HttpLocks, workload::LockWorkload},
    workload::Workload,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};

/// Dangerous faults are more frequent.
const KINDS: [FaultType; 12] = [
    FaultType::Partition,
    FaultType::Isolated,
    FaultType::InboundCut,
    FaultType::OutboundCut,
    FaultType::PairCut,
    FaultType::Latency,
    FaultType::Frozen,
    FaultType::Frozen,
    FaultType::Frozen,
    FaultType::Crashed,
    FaultType::Crashed,
    FaultType::AllServersCrashed,
];

/// Number of keys.
const KEYS: u64 = 4;

/// Request timeout for the current leader. Frozen servers never answer.
const LEADER_TIMEOUT: Duration = Duration::from_millis(200);

/// Minimum number of completed operations. Without faults there are several thousand in ten
/// seconds.
const COMPLETED_MIN: usize = 50;

/// A cluster and its frozen agents.
struct FaultedCluster {
    cluster: Cluster,
    frozen: BTreeSet<usize>,
}

impl FaultedCluster {
    /// Asks each server for the leader until one answers.
    async fn leader(&self) -> Option<usize> {
        for index in self.cluster.servers("dc1") {
            if let Ok(leader) = self.cluster.leader_of(index, LEADER_TIMEOUT).await {
                return Some(leader);
            }
        }
        None
    }

    /// Replaces the active faults.
    fn apply_faults(&mut self, faults: &ActiveFaults) {
        let host = |index: &usize| self.cluster.agents[*index].host;
        let cut = faults.cut_links.iter().map(|(from, to)| (host(from), host(to))).collect();
        self.cluster.relay.as_ref().unwrap().set_cuts(&cut, faults.delay);
        for index in 0..self.cluster.agents.len() {
            let runs = self.cluster.agents[index].is_running();
            match (faults.down.contains(&index), runs) {
                (true, true) => {
                    self.cluster.agents[index].kill();
                    self.frozen.remove(&index);
                }
                (false, false) => self.cluster.spawn(index),
                (true, false) | (false, true) => {}
            }
            let freeze = faults.frozen.contains(&index) && !faults.down.contains(&index);
            match (freeze, self.frozen.contains(&index)) {
                (true, false) => {
                    self.cluster.agents[index].signal("STOP");
                    self.frozen.insert(index);
                }
                (false, true) => {
                    self.cluster.agents[index].signal("CONT");
                    self.frozen.remove(&index);
                }
                (true, true) | (false, false) => {}
            }
        }
    }
}

async fn run_schedule(seed: u64, servers: u8) {
    let spec = DatacenterSpec { dc: "dc1", servers, clients: 1 };
    let config = ScheduleConfig {
        servers: servers.into(),
        agents: 1,
        duration: Duration::from_secs(20),
        pause_max: Duration::from_secs(3),
        fault_max: Duration::from_secs(6),
        kinds: &KINDS,
    };
    let schedule = FaultSchedule::generate(seed, &config);
    println!("{schedule}");
    let cluster = Cluster::plan_relayed(&[spec]);
    let mut faulted = FaultedCluster { cluster, frozen: BTreeSet::new() };
    faulted.cluster.launch().await;
    let workload = Workload::start(faulted.cluster.agents.iter().cycle().take(8), "load/", KEYS);
    let begin = Instant::now();
    let locks = LockWorkload::new(vec!["lock".to_owned()], Vec::new(), TTL_MIN);
    let mut lock_clients = JoinSet::new();
    for (number, agent) in faulted.cluster.agents.iter().enumerate() {
        let store = HttpLocks::new(agent, "dc1", begin);
        lock_clients.spawn(locks.clone().run_client(number, number as u64, store));
    }
    let mut runner = schedule.runner();
    for time in schedule.change_times() {
        sleep_until(begin + time).await;
        let leader = faulted.leader().await;
        if let Some(faults) = runner.advance(begin.elapsed(), || leader) {
            faulted.apply_faults(&faults);
        }
    }
    faulted.cluster.ready().await;
    assert!(
        workload.completed() > COMPLETED_MIN,
        "only {} operations completed",
        workload.completed()
    );
    let last = faulted.cluster.agents.last().unwrap();
    workload.finish(last).await;
    // A lock whose answer was lost stays with its session for up to twice the TTL after the last election.
    let has_acquired = async || (locks.acquired() > 0).then_some(()).ok_or("none has".to_owned());
    until(RECOVERY, "a client acquires a lock", has_acquired).await;
    locks.stop();
    lock_clients.join_all().await;
    locks.check();
}

fn run_seeds(seeds: std::ops::Range<u64>, servers: u8) {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).enable_all().build().unwrap();
    seeds::of(seeds).for_each(|seed| runtime.block_on(run_schedule(seed, servers)));
}

#[test]
fn three_server_processes_stay_linearizable_under_random_faults() {
    run_seeds(1..3, 3);
}

#[test]
fn five_server_processes_stay_linearizable_under_random_faults() {
    run_seeds(3..4, 5);
}
