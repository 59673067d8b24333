//! Loss, promotion and return of the primary datacenter.
//!
//! Clients in three datacenters write configuration entries while datacenters crash, links are cut,
//! and others are promoted. The wall clocks of the servers may be wrong by years. Afterwards all
//! datacenters must agree on one primary and on all entries, and every entry whose write was
//! acknowledged must exist.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api::{
    failover_policy::FailoverPolicy,
    rpc::{Answer, Operation, RecordWrite, RpcError, RpcRequest},
};
use lan_agent::servers::rpc_client::RpcClient;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use simulated_network::{Clock, Link};
use state::config_entries::ConfigEntry;
use tests::{rpc_store::rpc_request, simulated_cluster::SimulatedCluster};
use tokio::time::sleep;
use topology::{Datacenter, Primary};
use uuid::Uuid;

const DATACENTERS: usize = 3;

const KIND: &str = "service-resolver";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time until a lost datacenter is detected everywhere.
const DETECTION_MAX: Duration = Duration::from_secs(10);

/// Maximum time until all datacenters agree after all faults. Includes reconnecting, and retries of
/// the replication.
const CONVERGENCE_MAX: Duration = Duration::from_secs(90);

/// Writes of one client to one entry, which it changes again and again.
#[derive(Debug, Clone, Copy, Default)]
struct Versions {
    sent: u32,
    acknowledged: u32,
}

#[derive(Debug, Default)]
struct WriteHistory {
    /// Names of entries that were written once.
    written: Vec<String>,
    /// By client.
    changed: BTreeMap<usize, Versions>,
    failures: u32,
}

/// The simulation of one seed.
struct PrimarySimulation {
    cluster: SimulatedCluster,
    history: Arc<Mutex<WriteHistory>>,
    /// Whether clients write.
    writing: Arc<AtomicBool>,
    rng: SmallRng,
    /// Number of requests from the test itself.
    requests: u64,
}

fn datacenter_name(number: usize) -> Datacenter {
    Datacenter::new(format!("dc{}", number + 1)).unwrap()
}

fn changed_name(node: usize) -> String {
    format!("changed-{node}")
}

fn set_entry(name: &str, version: u32) -> Operation {
    let entry = serde_json::json!({
        "Kind": KIND, "Name": name, "Meta": { "version": version.to_string() },
    });
    Operation::Write(RecordWrite::ConfigSet { entry: entry.to_string().into(), cas: None })
}

fn version(entry: &ConfigEntry) -> u32 {
    let body: serde_json::Value = serde_json::from_str(&entry.definition.body).unwrap();
    body["Meta"]["version"].as_str().unwrap().parse().unwrap()
}

async fn call(
    client: &dyn RpcClient,
    dc: Option<Datacenter>,
    operation: Operation,
    id: Uuid,
) -> Result<Answer, RpcError> {
    client.call(RpcRequest { dc, ..rpc_request(id, REQUEST_TIMEOUT, operation) }).await
}

/// Writes new entries, and changes one entry again and again.
async fn write_entries(
    node: usize,
    id: u64,
    client: Arc<dyn RpcClient>,
    history: &Mutex<WriteHistory>,
    writing: &AtomicBool,
) {
    let mut rng = SmallRng::seed_from_u64(id);
    for number in 0.. {
        sleep(Duration::from_millis(rng.random_range(100..1_500))).await;
        if !writing.load(Ordering::Relaxed) {
            continue;
        }
        let id = Uuid::from_u64_pair(id, number);
        if rng.random() {
            let name = format!("once-{node}-{id}");
            let written = call(&*client, None, set_entry(&name, 0), id).await;
            let mut history = history.lock();
            match written {
                Ok(_) => history.written.push(name),
                Err(_) => history.failures += 1,
            }
            continue;
        }
        let version = {
            let mut history = history.lock();
            let versions = history.changed.entry(node).or_default();
            versions.sent += 1;
            versions.sent
        };
        let written = call(&*client, None, set_entry(&changed_name(node), version), id).await;
        let mut history = history.lock();
        match written {
            Ok(_) => history.changed.entry(node).or_default().acknowledged = version,
            Err(_) => history.failures += 1,
        }
    }
}

impl PrimarySimulation {
    fn new(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let history = Arc::new(Mutex::new(WriteHistory::default()));
        let writing = Arc::new(AtomicBool::new(false));
        let shared = (history.clone(), writing.clone());
        let workload = move |node: usize, starts: u64, client: Arc<dyn RpcClient>, _: Clock| {
            let (history, writing) = shared.clone();
            let id = seed << 40 | (node as u64) << 32 | starts;
            Box::pin(async move { write_entries(node, id, client, &history, &writing).await }) as _
        };
        let mut cluster = SimulatedCluster::federated(
            super::credentials(),
            DATACENTERS,
            FailoverPolicy::default(),
            rng.random(),
            Arc::new(workload),
        );
        (0..DATACENTERS).for_each(|number| cluster.start(number));
        let mut simulation = Self { cluster, history, writing, rng, requests: 0 };
        // Datacenters with a common entry have a common history.
        simulation.run_request(0, None, set_entry("first", 0)).unwrap();
        simulation.wait_until_equal();
        simulation
    }

    /// Sends a request to a server and runs the simulation until it is answered.
    fn run_request(
        &mut self,
        node: usize,
        dc: Option<Datacenter>,
        operation: Operation,
    ) -> Result<Answer, RpcError> {
        self.cluster.run_until(REQUEST_TIMEOUT, "the server has started", |cluster| {
            cluster.client(node).is_some()
        });
        self.requests += 1;
        let id = Uuid::from_u64_pair(u64::MAX, self.requests);
        let client = self.cluster.client(node).unwrap();
        let answer = Arc::new(Mutex::new(None));
        let slot = answer.clone();
        self.cluster.spawn(node, async move {
            let response = call(&*client, dc, operation, id).await;
            *slot.lock() = Some(response);
        });
        let limit = REQUEST_TIMEOUT + Duration::from_secs(1);
        self.cluster.run_until(limit, "answered", |_| answer.lock().is_some());
        answer.lock().take().unwrap()
    }

    fn promote(&mut self, node: usize, force: bool) -> Result<Answer, RpcError> {
        let operation = Operation::FederationPromote { force };
        self.run_request(node, Some(datacenter_name(node)), operation)
    }

    /// Repeats a request until it succeeds: the loss of a datacenter is not detected yet, or a
    /// promotion is not known everywhere.
    fn repeat(&mut self, mut request: impl FnMut(&mut Self) -> Result<Answer, RpcError>) {
        let end = self.cluster.now() + DETECTION_MAX;
        while let Err(error) = request(self) {
            assert!(self.cluster.now() < end, "{error}");
            self.cluster.run(Duration::from_millis(500));
        }
    }

    /// Returns the entries of a datacenter without its own indexes.
    fn entries(&self, node: usize) -> Option<BTreeMap<String, ConfigEntry>> {
        let state = self.cluster.state(node)?;
        let entry = |entry: &Arc<ConfigEntry>| {
            let name = entry.definition.name.to_string();
            (name, ConfigEntry { changed_index: 0, ..ConfigEntry::clone(entry) })
        };
        Some(state.config_entries().all().map(entry).collect())
    }

    fn primary(&self, node: usize) -> Option<Primary> {
        self.cluster.state(node)?.primary().promoted().cloned()
    }

    /// Runs until all datacenters have the same entries and the same primary.
    fn wait_until_equal(&mut self) {
        let end = self.cluster.now() + CONVERGENCE_MAX;
        loop {
            let all: Vec<_> =
                (0..DATACENTERS).map(|node| (self.primary(node), self.entries(node))).collect();
            let is_equal = all.iter().all(|one| one.1.is_some() && *one == all[0]);
            if is_equal && all[0].1.as_ref().is_some_and(|entries| !entries.is_empty()) {
                return;
            }
            assert!(self.cluster.now() < end, "the datacenters don't agree: {all:#?}");
            self.cluster.run(Duration::from_millis(200));
        }
    }

    /// Stops the clients and waits for their last requests.
    fn stop_writing(&mut self) {
        self.writing.store(false, Ordering::Relaxed);
        self.cluster.run(REQUEST_TIMEOUT);
    }

    /// Checks that every acknowledged entry exists.
    fn check_acknowledged(&self) {
        let entries = self.entries(0).unwrap();
        let history = self.history.lock();
        let missing: Vec<_> =
            history.written.iter().filter(|name| !entries.contains_key(*name)).collect();
        assert!(missing.is_empty(), "acknowledged entries disappeared: {missing:?}");
        for (node, versions) in &history.changed {
            let entry = entries.get(&changed_name(*node));
            assert!(entry.is_some() || versions.acknowledged == 0, "{node}: {versions:?}");
        }
        println!("{} entries, {} writes failed", entries.len(), history.failures);
    }

    /// Crashes datacenters, cuts links between them and promotes others, while clients write.
    fn inject_faults(&mut self, time: Duration) {
        let end = self.cluster.now() + time;
        while self.cluster.now() < end {
            let one = self.rng.random_range(0..DATACENTERS);
            let other = self.rng.random_range(0..DATACENTERS);
            let from = [self.cluster.host(one)];
            let to = [self.cluster.host(other)];
            match self.rng.random_range(0..10) {
                0 | 1 if one != other => self.cluster.network.links().cut(&from, &to),
                2 if one != other => self.cluster.network.links().cut_one_way(&from, &to),
                3 => self.cluster.crash(one),
                4 => self.cluster.network.links().heal_all(),
                5..=7 if self.cluster.client(one).is_some() => {
                    let force = self.rng.random();
                    // It may fail for many reasons.
                    let _ = self.promote(one, force);
                }
                _ => self.cluster.start(one),
            }
            self.cluster.run(Duration::from_millis(self.rng.random_range(200..5_000)));
        }
        self.cluster.network.links().heal_all();
        (0..DATACENTERS).for_each(|number| self.cluster.start(number));
        let next = self.rng.random_range(0..DATACENTERS);
        self.repeat(|simulation| simulation.promote(next, true));
    }
}

#[test]
fn acknowledged_entries_survive_promotions_and_all_datacenters_agree() {
    for seed in seeds::of(0..1) {
        let mut simulation = PrimarySimulation::new(seed);
        simulation.writing.store(true, Ordering::Relaxed);
        // The faults of one round can leave no primary for most of the time.
        let has_enough_writes = (0..3).any(|_| {
            simulation.inject_faults(Duration::from_secs(60));
            simulation.history.lock().written.len() > 10
        });
        simulation.stop_writing();
        simulation.wait_until_equal();
        simulation.check_acknowledged();
        assert!(has_enough_writes, "too few writes were acknowledged");
    }
}

#[test]
fn returning_primary_follows_and_reports_what_only_it_had() {
    for seed in seeds::of(0..1) {
        let mut simulation = PrimarySimulation::new(seed);
        let hosts = [0, 1, 2].map(|node| simulation.cluster.host(node));
        simulation.cluster.network.links().cut(&hosts[..1], &hosts[1..]);
        simulation.run_request(0, None, set_entry("only-dc1", 0)).unwrap();
        simulation.repeat(|simulation| simulation.promote(1, false));
        simulation.run_request(1, None, set_entry("after", 0)).unwrap();
        simulation.repeat(|simulation| simulation.run_request(2, None, set_entry("elsewhere", 0)));
        simulation.cluster.network.links().heal_all();
        simulation.wait_until_equal();
        let primary = Primary { epoch: 1, dc: datacenter_name(1) };
        assert_eq!(simulation.primary(0), Some(primary));
        let names: Vec<_> = simulation.entries(0).unwrap().into_keys().collect();
        assert_eq!(names, ["after", "elsewhere", "first", "only-dc1"]);
        simulation.cluster.run_until(CONVERGENCE_MAX, "reported", |cluster| {
            let restored = cluster.state(0).unwrap().primary().restored().to_vec();
            restored == [format!("{KIND}/only-dc1").into()]
        });
        // The former primary forwards writes now.
        let answer = simulation.run_request(0, None, set_entry("forwarded", 0)).unwrap();
        assert_eq!(answer.meta.path.last(), Some(&datacenter_name(1)), "{:?}", answer.meta);
    }
}

/// The month passes while all servers are off, so it costs no heartbeats.
#[test]
fn a_primary_that_was_lost_for_a_month_follows_and_revives_nothing() {
    for seed in seeds::of(0..1) {
        let mut simulation = PrimarySimulation::new(seed);
        simulation.run_request(0, None, set_entry("deleted", 0)).unwrap();
        simulation.wait_until_equal();
        simulation.cluster.crash(0);
        simulation.repeat(|simulation| simulation.promote(1, false));
        let delete =
            RecordWrite::ConfigDelete { kind: KIND.into(), name: "deleted".into(), cas: None };
        simulation.run_request(1, None, Operation::Write(delete)).unwrap();
        simulation.cluster.run(DETECTION_MAX);

        (1..DATACENTERS).for_each(|number| simulation.cluster.crash(number));
        simulation.cluster.run_in_one_step(Duration::from_hours(30 * 24));
        (1..DATACENTERS).for_each(|number| simulation.cluster.start(number));
        simulation.repeat(|simulation| simulation.run_request(1, None, set_entry("first", 1)));

        simulation.cluster.start(0);
        simulation.wait_until_equal();
        assert_eq!(simulation.primary(0), Some(Primary { epoch: 1, dc: datacenter_name(1) }));
        let entries = simulation.entries(0).unwrap();
        assert_eq!(entries.keys().collect::<Vec<_>>(), ["first"]);
        assert_eq!(version(&entries["first"]), 1);
    }
}

/// Although clocks are wrong by years, no change is replaced by an earlier one.
#[test]
fn planned_hand_over_keeps_the_order_of_changes() {
    for seed in seeds::of(0..1) {
        let mut simulation = PrimarySimulation::new(seed);
        simulation.writing.store(true, Ordering::Relaxed);
        let mut current = 0;
        for _ in 0..4 {
            let next = (current + simulation.rng.random_range(1..DATACENTERS)) % DATACENTERS;
            let refused = simulation.promote(next, false).unwrap_err().to_string();
            assert!(refused.contains("use -force"), "{refused}");
            simulation.promote(next, true).unwrap();
            let time = Duration::from_millis(simulation.rng.random_range(100..5_000));
            simulation.cluster.run(time);
            current = next;
        }
        simulation.stop_writing();
        simulation.wait_until_equal();
        simulation.check_acknowledged();
        let entries = simulation.entries(0).unwrap();
        let history = simulation.history.lock();
        assert_eq!(history.failures, 0, "a planned hand-over fails no writes");
        for (node, Versions { sent, acknowledged }) in &history.changed {
            let last = version(&entries[&changed_name(*node)]);
            assert_eq!((last, acknowledged), (*sent, sent), "the last change of client {node}");
        }
    }
}

/// The others learn of the hand-over while the new primary still copies the latest changes.
#[test]
fn planned_hand_over_right_after_writes_restores_nothing() {
    for seed in seeds::of(0..1) {
        let mut simulation = PrimarySimulation::new(seed);
        let hosts = [0, 1, 2].map(|node| simulation.cluster.host(node));
        let distant = Link::WAN.with_latency(Duration::from_millis(250));
        simulation.cluster.network.links().set(&hosts[1..2], &[hosts[0], hosts[2]], distant);
        simulation.cluster.run(DETECTION_MAX);
        let client = simulation.cluster.client(0).unwrap();
        simulation.cluster.spawn(0, async move {
            for version in 0..40 {
                let id = Uuid::from_u64_pair(u64::MAX - 1, version.into());
                call(&*client, None, set_entry("busy", version), id).await.unwrap();
                sleep(Duration::from_millis(50)).await;
            }
        });
        simulation.promote(1, true).unwrap();
        simulation.cluster.run(DETECTION_MAX);
        for node in 0..DATACENTERS {
            let restored = simulation.cluster.state(node).unwrap().primary().restored().to_vec();
            assert!(restored.is_empty(), "{node}: {restored:?}");
        }
    }
}
