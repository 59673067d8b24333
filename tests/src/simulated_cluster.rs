//! A simulated datacenter, or a federation of several: real servers and client agents, each on its
//! own simulated machine.
//!
//! ```text
//! Machine 1 (server)                             Machine 4 (client agent)
//!   link, LAN pool, Raft, dispatcher, leader tasks   link, LAN pool, LinkRpcClient
//!        '---- MemoryDisk                                |
//!        '---- workload: requests to this node           '---- workload
//!        |                                               |
//!   =====+================ SimulatedNetwork =============+=====
//! ```
//!
//! Each node runs the same components as a process, except HTTP and DNS; its agent only on request.
//! Sockets, disk and clocks are simulated. While a node runs, its workload sends requests through
//! its [`RpcClient`], as the HTTP interface does.
//!
//! A crash is a power failure: the node loses its memory, and its disk loses any part of what was
//! not synced. Each start sets new clocks: the wall clock may be wrong by years in either
//! direction, and the monotonic clock runs slightly fast or slow.

mod agent;
mod operations;
mod sites;
pub mod snapshots;
mod start;

use std::{
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use api::{acl::AclSettings, catalog::Text, failover_policy::FailoverPolicy, rpc::SendFuture};
use lan_agent::{
    pool::LanPool,
    servers::{cluster_memory::ClusterMemory, rpc_client::RpcClient},
};
use parking_lot::Mutex;
use raft::{
    Raft, RaftRole,
    disk::{FlushLatency, MemoryDisk},
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use server::cluster::autopilot::EXPECT_TAG;
use simulated_network::{Clock, Link, SimulatedNetwork};
use state::ReplicatedState;
use tempfile::TempDir;
use time::OffsetDateTime;
use topology::{
    Datacenter, MemberProfile, NodeId, NodeName, NodeRole, Site,
    site::{SITE_TAG, WITNESS_TAG},
};
use uuid::Uuid;

use self::start::NodeStart;
use crate::{
    credentials::Credentials,
    fault_schedule::{ActiveFaults, FaultSchedule, ScheduleRunner},
    machine::{Machine, TIME_SLICE},
};

pub use self::start::ServerSettings;

/// The port on which servers accept the requests of agents.
pub const SERVER_PORT: u16 = 8300;

/// Maximum clock drift in microseconds per second. Two clocks drift apart by almost as much as the
/// safety margin of leases allows.
const DRIFT_MAX: i32 = 20_000;

/// Wall-clock time at the start of a simulation, in seconds since 1970.
const START_TIME: i64 = 1_800_000_000;

/// Maximum errors of a node's wall clock in seconds, in either direction. Each start picks one.
const CLOCK_ERROR_MAX: [i64; 4] = [1, 20, 3_600, 10 * 365 * 24 * 3_600];

/// Difference between the IDs of a server before and after it was rebuilt.
const REBUILT_ID: u64 = 1_000;

/// Creates the task that sends requests to a node while it runs. The arguments are the node's
/// number, how often it was started, its RPC client and its clock.
pub type NodeWorkload =
    Arc<dyn Fn(usize, u64, Arc<dyn RpcClient>, Clock) -> SendFuture<()> + Send + Sync>;

/// All nodes and their environment.
pub struct SimulatedCluster {
    pub network: SimulatedNetwork,
    credentials: Arc<Credentials>,
    nodes: Vec<SimulatedNode>,
    /// The setting `bootstrap_expect` in dc1: at first the number of its servers.
    pub bootstrap_expect: usize,
    /// The failover policy of all datacenters; `None` if there is only one.
    pub failover: Option<FailoverPolicy>,
    /// The setting `encrypt` of all nodes.
    pub gossip_key: Option<Text>,
    /// Whether servers generate a gossip key if they have none. Simulated nodes save no keys, so each of
    /// their starts is then like the first one.
    pub generates_gossip_key: bool,
    /// Limits the error of the wall clocks of nodes that start from now on, in seconds.
    pub clock_error_max: i64,
    /// For servers that start from now on.
    pub settings: ServerSettings,
    /// For servers and agents that start from now on.
    pub acl: AclSettings,
    workload: NodeWorkload,
    faults: ActiveFaults,
    schedule: Option<RunningSchedule>,
    rng: SmallRng,
    now: Duration,
}

struct RunningSchedule {
    runner: ScheduleRunner,
    begin: Duration,
    /// The remaining times at which faults start or end.
    changes: VecDeque<Duration>,
}

struct SimulatedNode {
    dc: Datacenter,
    name: NodeName,
    host: IpAddr,
    role: NodeRole,
    /// The settings `site` and `witness`.
    site: Option<(Site, bool)>,
    disk: MemoryDisk,
    starts: u64,
    /// How often the disk was replaced by an empty one.
    rebuilds: u64,
    /// A retired node stays off when faults end.
    is_retired: bool,
    /// The directory with a `peers.json`, until the server has removed that.
    recovery: Option<Arc<TempDir>>,
    /// What a client agent remembers of another installation.
    memory: Option<ClusterMemory>,
    running: Option<RunningNode>,
}

struct RunningNode {
    machine: Machine,
    frozen: bool,
    /// Set as soon as the server has loaded its data.
    raft: Slot<Raft>,
    client: Slot<Arc<dyn RpcClient>>,
    pool: Slot<LanPool>,
}

/// A value that a task of a node provides later.
pub type Slot<T> = Arc<Mutex<Option<T>>>;

impl SimulatedCluster {
    /// Creates a datacenter whose nodes are not started yet. Servers have the lowest numbers.
    pub fn new(
        credentials: Arc<Credentials>,
        servers: usize,
        agents: usize,
        seed: u64,
        workload: NodeWorkload,
    ) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let nodes = (0..servers + agents).map(|number| {
            let role = if number < servers { NodeRole::Server } else { NodeRole::Client };
            SimulatedNode::new(1, number, role, rng.random())
        });
        Self {
            nodes: nodes.collect(),
            network: SimulatedNetwork::new(rng.random(), Link::LAN),
            credentials,
            bootstrap_expect: servers,
            failover: None,
            gossip_key: None,
            generates_gossip_key: false,
            clock_error_max: i64::MAX,
            settings: ServerSettings::default(),
            acl: AclSettings::default(),
            workload,
            faults: ActiveFaults::default(),
            schedule: None,
            rng,
            now: Duration::ZERO,
        }
    }

    /// Creates a federation of datacenters with one server each, starting with dc1, that use a
    /// failover policy. dc1 is the configured primary.
    pub fn federated(
        credentials: Arc<Credentials>,
        dcs: usize,
        policy: FailoverPolicy,
        seed: u64,
        workload: NodeWorkload,
    ) -> Self {
        let mut cluster = Self::new(credentials, 1, 0, seed, workload);
        let others = 1..dcs;
        cluster.nodes.extend(others.map(|number| {
            let dc = u8::try_from(number + 1).expect("fewer than 256 datacenters");
            SimulatedNode::new(dc, number, NodeRole::Server, cluster.rng.random())
        }));
        cluster.network = SimulatedNetwork::new(cluster.rng.random(), Link::WAN);
        cluster.failover = Some(policy);
        cluster
    }

    pub fn datacenter(&self, number: usize) -> &Datacenter {
        &self.nodes[number].dc
    }

    fn expected_servers(&self, number: usize) -> usize {
        if self.nodes[number].dc == self.nodes[0].dc { self.bootstrap_expect } else { 1 }
    }

    pub fn host(&self, number: usize) -> IpAddr {
        self.nodes[number].host
    }

    /// Returns the number of nodes, including stopped ones.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the simulated time since the start.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Advances the simulation.
    pub fn run(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.now += TIME_SLICE;
            // Rotate the order so that no node always runs first.
            let first = (self.now.as_millis() / TIME_SLICE.as_millis()) as usize % self.nodes.len();
            let (before, after) = self.nodes.split_at(first);
            for running in after.iter().chain(before).filter_map(|node| node.running.as_ref()) {
                if !running.frozen {
                    running.machine.run_until(self.now);
                }
            }
            self.advance_schedule();
        }
    }

    /// Runs until a condition is true; panics after `timeout`.
    pub fn run_until(
        &mut self,
        timeout: Duration,
        what: &str,
        mut condition: impl FnMut(&Self) -> bool,
    ) {
        let end = self.now + timeout;
        while !condition(self) {
            assert!(self.now < end, "timed out after {timeout:?}: {what}\n{}", self.describe());
            self.run(10 * TIME_SLICE);
        }
    }

    /// Replaces the active faults.
    pub fn apply_faults(&mut self, faults: &ActiveFaults) {
        for number in faults.nat_resets.difference(&self.faults.nat_resets) {
            self.network.change_nat_ports(self.nodes[*number].host);
        }
        self.faults = faults.clone();
        self.network.links().heal_all();
        for (from, to) in &faults.cut_links {
            self.network.links().cut_one_way(&[self.nodes[*from].host], &[self.nodes[*to].host]);
        }
        let link = Link::LAN.with_loss(f64::from(faults.loss_percent) / 100.0);
        let link = link.with_latency(link.latency + faults.delay);
        let link = faults.line_faults.iter().fold(link, |link, fault| fault.apply(link));
        self.network.links().default = link;
        for number in 0..self.nodes.len() {
            if faults.down.contains(&number) {
                self.crash(number);
            }
            self.nodes[number].disk.set_full(faults.full_disks.contains(&number));
            self.nodes[number].disk.set_stalled(faults.stalled_disks.contains(&number));
            let delay = faults.slow_disks.get(&number).copied();
            self.nodes[number].disk.set_delay(delay.unwrap_or_default());
            if !faults.down.contains(&number) && !self.nodes[number].is_retired {
                self.start(number);
                self.freeze(number, faults.frozen.contains(&number));
            }
        }
    }

    /// Runs until all faults of a schedule have ended.
    pub fn run_schedule(&mut self, schedule: &FaultSchedule) {
        self.start_schedule(schedule);
        self.finish_schedule();
    }

    /// Injects the faults of a schedule while the simulation runs.
    pub fn start_schedule(&mut self, schedule: &FaultSchedule) {
        let runner = schedule.runner();
        let changes = schedule.change_times().into();
        self.schedule = Some(RunningSchedule { runner, begin: self.now, changes });
    }

    /// Runs until all faults of the started schedule have ended.
    pub fn finish_schedule(&mut self) {
        while self.schedule.is_some() {
            self.run(TIME_SLICE);
        }
    }

    fn advance_schedule(&mut self) {
        let Some(mut schedule) = self.schedule.take() else { return };
        let elapsed = self.now - schedule.begin;
        if schedule.changes.pop_front_if(|time| *time <= elapsed).is_some()
            && let Some(faults) = schedule.runner.advance(elapsed, || self.leader())
        {
            self.apply_faults(&faults);
        }
        self.schedule = Some(schedule).filter(|schedule| !schedule.changes.is_empty());
    }

    /// Returns the running server with the highest term that considers itself the leader.
    pub fn leader(&self) -> Option<usize> {
        let leads = |number: &usize| {
            let running = self.nodes[*number].running.as_ref()?;
            let leadership = *running.raft.lock().as_ref()?.leadership().borrow();
            (leadership.role == RaftRole::Leader).then_some((leadership.term, *number))
        };
        let leaders = (0..self.nodes.len()).filter_map(|number| leads(&number));
        leaders.max().map(|(_, number)| number)
    }

    /// Returns the RPC client of a node if it runs and has loaded its data.
    pub fn client(&self, number: usize) -> Option<Arc<dyn RpcClient>> {
        let running = self.nodes[number].running.as_ref()?;
        running.client.lock().clone()
    }

    /// Returns the LAN pool of a node if it runs and has loaded its data.
    pub fn pool(&self, number: usize) -> Option<LanPool> {
        let running = self.nodes[number].running.as_ref()?;
        running.pool.lock().clone()
    }

    /// Returns the clock of a node if it runs.
    pub fn clock(&self, number: usize) -> Option<Clock> {
        self.nodes[number].running.as_ref().map(|running| running.machine.clock())
    }

    /// Starts a task on a node if it runs. Returns the slot for its result.
    pub fn spawn<T: Send + 'static>(
        &self,
        number: usize,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Slot<T> {
        let result = Slot::default();
        if let Some(running) = &self.nodes[number].running {
            let result = result.clone();
            running.machine.spawn(async move {
                let value = task.await;
                *result.lock() = Some(value);
            });
        }
        result
    }

    /// Returns the state of a server if it runs.
    pub fn state(&self, number: usize) -> Option<ReplicatedState> {
        let running = self.nodes[number].running.as_ref()?;
        running.raft.lock().as_ref().map(Raft::state)
    }

    /// Starts a node from its disk unless it runs.
    pub fn start(&mut self, number: usize) {
        if self.nodes[number].running.is_some() {
            return;
        }
        let drift = self.rng.random_range(-DRIFT_MAX..=DRIFT_MAX);
        let error = CLOCK_ERROR_MAX[self.rng.random_range(0..CLOCK_ERROR_MAX.len())];
        let error = self
            .rng
            .random_range(-error..=error)
            .clamp(-self.clock_error_max, self.clock_error_max);
        let elapsed = i64::try_from(self.now.as_secs()).expect("a short simulation");
        let wall_time = OffsetDateTime::from_unix_timestamp(START_TIME + elapsed + error)
            .expect("a valid time");
        let machine = Machine::boot(self.now, drift);
        let server = |node: &SimulatedNode| node.role == NodeRole::Server;
        let node = &self.nodes[number];
        let servers = self.nodes.iter().filter(|node| server(node));
        let peers = servers.clone().filter(|other| other.dc == node.dc);
        let at =
            |port: u16| move |node: &SimulatedNode| SocketAddr::new(node.host, port).to_string();
        let start = NodeStart {
            me: self.profile(number),
            primary: self.nodes[0].dc.clone(),
            credentials: self.credentials.clone(),
            network: self.network.with_clock(machine.clock()),
            disk: node.disk.clone(),
            join: peers.map(at(8301)).collect(),
            join_wan: servers.map(at(8302)).collect(),
            bootstrap_expect: self.expected_servers(number),
            failover: self.failover.clone(),
            gossip_key: self.gossip_key.clone(),
            generates_gossip_key: self.generates_gossip_key,
            settings: self.settings,
            acl: self.acl.clone(),
            recovery: node.recovery.clone(),
            memory: node.memory.clone(),
            wall_time,
            seed: self.rng.random(),
        };
        let node = &mut self.nodes[number];
        node.starts += 1;
        let raft = Slot::default();
        let client = Slot::default();
        let pool = Slot::default();
        let workload = self.workload.clone();
        let starts = node.starts;
        let ready = (raft.clone(), client.clone(), pool.clone());
        let clock = machine.clock();
        machine.spawn(async move {
            let client = match start.me.role {
                NodeRole::Server => {
                    let server = start.server().await;
                    *ready.0.lock() = Some(server.raft.clone());
                    *ready.2.lock() = Some(server.pool.clone());
                    Arc::new(server) as Arc<dyn RpcClient>
                }
                NodeRole::Client => {
                    let (client, pool) = start.client();
                    *ready.2.lock() = Some(pool);
                    Arc::new(client)
                }
            };
            *ready.1.lock() = Some(client.clone());
            workload(number, starts, client, clock).await;
        });
        node.running = Some(RunningNode { machine, frozen: false, raft, client, pool });
    }

    /// Crashes a node if it runs.
    pub fn crash(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        let Some(running) = node.running.take() else { return };
        // From here on the node sends no packets and its writes do not become durable.
        self.network.remove_host(node.host);
        node.disk.crash();
        drop(running);
    }

    /// Crashes a node and replaces its disk by an empty one.
    pub fn rebuild(&mut self, number: usize) {
        self.crash(number);
        let node = &mut self.nodes[number];
        node.disk = empty_disk(self.rng.random());
        node.recovery = None;
        node.rebuilds += 1;
    }

    fn freeze(&mut self, number: usize, freeze: bool) {
        let now = self.now;
        let Some(running) = &mut self.nodes[number].running else { return };
        if running.frozen && !freeze {
            running.machine.resume(now);
        }
        running.frozen = freeze;
    }
}

fn empty_disk(seed: u64) -> MemoryDisk {
    let min = Duration::from_micros(100);
    let max = Duration::from_millis(8);
    MemoryDisk::new(Some(FlushLatency { min, max, seed }))
}

fn server_tags(bootstrap_expect: usize) -> BTreeMap<String, String> {
    [(EXPECT_TAG.to_owned(), bootstrap_expect.to_string())].into()
}

impl SimulatedNode {
    fn new(dc: u8, number: usize, role: NodeRole, seed: u64) -> Self {
        let index = u8::try_from(number + 1).expect("fewer than 255 nodes");
        Self {
            dc: Datacenter::new(format!("dc{dc}")).expect("a valid name"),
            name: NodeName::new(format!("{role}-{index}")).expect("a valid name"),
            host: IpAddr::from([10, 0, dc, index]),
            role,
            site: None,
            disk: empty_disk(seed),
            starts: 0,
            rebuilds: 0,
            is_retired: false,
            recovery: None,
            memory: None,
            running: None,
        }
    }

    fn profile(&self, number: usize, bootstrap_expect: usize, federated: bool) -> MemberProfile {
        let server = self.role == NodeRole::Server;
        let mut tags = if server { server_tags(bootstrap_expect) } else { BTreeMap::new() };
        if let Some((site, is_witness)) = &self.site {
            tags.insert(SITE_TAG.to_owned(), site.to_string());
            tags.extend(is_witness.then(|| (WITNESS_TAG.to_owned(), "1".to_owned())));
        }
        MemberProfile {
            name: self.name.clone(),
            id: NodeId(Uuid::from_u64_pair(number as u64 + 1 + self.rebuilds * REBUILT_ID, 0)),
            dc: self.dc.clone(),
            role: self.role,
            addr: SocketAddr::new(self.host, 8301),
            link: server.then_some(SocketAddr::new(self.host, SERVER_PORT)),
            wan: (server && federated).then_some(SocketAddr::new(self.host, 8302)),
            version: "0.1.0".to_owned(),
            tags,
        }
    }
}
