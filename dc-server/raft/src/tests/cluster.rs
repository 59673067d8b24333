//! A Raft cluster in one process.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use api::rpc::SendFuture;
use bytes::Bytes;
use parking_lot::Mutex;
use primitives::msgpack;
use simulated_network::{Link, Links};
use state::{ApplyResult, LogCommand, ReplicatedState, fixtures::set_key};
use tokio::time::{Instant, sleep, timeout_at};
use topology::NodeName;

use crate::{
    Config, Raft, RaftError, ReadConsistency,
    disk::{Disk, FlushLatency, MemoryDisk},
    network::{APPEND, AppendMessage, RaftTransport, RaftTransportError},
    protocol::RaftNode,
};

/// Routes calls to the servers of this process.
#[derive(Clone)]
pub(crate) struct TestNetwork {
    inner: Arc<Mutex<TestNetworkState>>,
}

struct TestNetworkState {
    links: Links,
    start: Instant,
    servers: BTreeMap<u64, Raft>,
    /// A server whose heartbeats arrive, but not its entries.
    loses_entries: Option<u64>,
    /// The servers that now have the addresses of lost ones.
    address_successors: BTreeMap<u64, u64>,
}

/// Carries each message as one packet.
const LINK: Link = Link {
    latency: Duration::from_micros(500),
    bandwidth: Some(10_000_000),
    queue: Duration::MAX,
    ..Link::LOOPBACK
};

/// Above the ID of any server.
const SERVERS_MAX: u64 = 250;

fn addr(id: u64) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, u8::try_from(id).unwrap()], 8300))
}

struct TestTransport {
    network: TestNetwork,
    sender: u64,
}

impl RaftTransport for TestTransport {
    fn call(
        &self,
        id: u64,
        _: &RaftNode,
        kind: u16,
        body: Bytes,
        deadline: Instant,
    ) -> SendFuture<Result<Bytes, RaftTransportError>> {
        let network = self.network.clone();
        let sender = self.sender;
        let successor = network.inner.lock().address_successors.get(&id).copied();
        let receiver = successor.unwrap_or(id);
        let call = async move {
            network.carry(sender, receiver, body.len()).await?;
            let server = network.server(receiver)?;
            if network.inner.lock().loses_entries == Some(sender) && has_entries(kind, &body) {
                return Err(RaftTransportError::NoResponse("lost".to_owned()));
            }
            let answer = server.handle(kind, body).await;
            network.carry(receiver, sender, answer.as_ref().map_or(0, Bytes::len)).await?;
            network.server(receiver)?;
            answer.map_err(|rejected| RaftTransportError::Refused(rejected.to_string()))
        };
        let late = |_| Err(RaftTransportError::NoResponse("the deadline has passed".to_owned()));
        Box::pin(async move { timeout_at(deadline, call).await.unwrap_or_else(late) })
    }
}

fn has_entries(kind: u16, body: &[u8]) -> bool {
    kind == APPEND
        && !msgpack::decode::<AppendMessage>(body).unwrap().into_request().entries.is_empty()
}

impl TestNetwork {
    fn new(seed: u64) -> Self {
        let state = TestNetworkState {
            links: Links::new(seed, LINK),
            start: Instant::now(),
            servers: BTreeMap::new(),
            loses_entries: None,
            address_successors: BTreeMap::new(),
        };
        Self { inner: Arc::new(Mutex::new(state)) }
    }

    /// Waits until a message arrives. A cut also ends the messages in transit.
    async fn carry(&self, from: u64, to: u64, len: usize) -> Result<(), RaftTransportError> {
        let from = addr(from);
        let to = addr(to);
        let delay = {
            let mut state = self.inner.lock();
            let now = state.start.elapsed();
            state.links.send(now, from, to, len).map(|arrival| arrival - now)
        };
        sleep(delay.unwrap_or(LINK.latency)).await;
        let has_arrived = delay.is_some() && self.inner.lock().links.is_open(from.ip(), to.ip());
        has_arrived
            .then_some(())
            .ok_or_else(|| RaftTransportError::Unreachable("isolated".to_owned()))
    }

    fn server(&self, id: u64) -> Result<Raft, RaftTransportError> {
        let server = self.inner.lock().servers.get(&id).cloned();
        server.ok_or_else(|| RaftTransportError::Unreachable("stopped".to_owned()))
    }
}

pub(crate) struct RaftTestCluster {
    network: TestNetwork,
    disks: BTreeMap<u64, MemoryDisk>,
    pub(crate) snapshot_entries: u64,
    seed: u64,
}

pub(crate) fn set(i: u64) -> LogCommand {
    let value = Bytes::from(i.to_be_bytes().to_vec());
    LogCommand::new(None, &set_key(key(i), value))
}

fn key(i: u64) -> String {
    format!("key/{i:06}")
}

pub(crate) fn get(state: &ReplicatedState, i: u64) -> Option<u64> {
    let entry = state.kv().get(&key(i))?;
    Some(u64::from_be_bytes(entry.value.as_ref().try_into().unwrap()))
}

impl RaftTestCluster {
    pub(crate) fn new(count: u64, seed: u64) -> Self {
        let disk = |id: u64| {
            let min = Duration::from_micros(100);
            let max = Duration::from_millis(3);
            (id, MemoryDisk::new(Some(FlushLatency { min, max, seed: seed * 100 + id })))
        };
        let disks = (1..=count).map(disk).collect();
        Self { network: TestNetwork::new(seed), disks, snapshot_entries: 1000, seed }
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.disks.keys().copied().collect()
    }

    pub(crate) fn peer(&self, id: u64) -> RaftNode {
        RaftNode::new(NodeName::new(format!("s{id}")).unwrap(), addr(id))
    }

    pub(crate) fn disk(&self, id: u64) -> MemoryDisk {
        self.disks[&id].clone()
    }

    /// Gives a server that has not started yet a disk whose flushes take this long.
    pub(crate) fn set_flush_time(&mut self, id: u64, time: Duration) {
        let latency = FlushLatency { min: time, max: time, seed: id };
        self.disks.insert(id, MemoryDisk::new(Some(latency)));
    }

    pub(crate) async fn start(&mut self, id: u64) {
        let disk = Arc::new(self.disks.entry(id).or_default().clone());
        self.start_on(id, disk).await;
    }

    /// Starts a server on the given disk.
    pub(crate) async fn start_on(&mut self, id: u64, disk: Arc<dyn Disk>) {
        let RaftNode { name, addr, .. } = self.peer(id);
        let config = Config {
            id,
            name,
            addr,
            multiplier: 1,
            snapshot_entries: self.snapshot_entries,
            seed: self.seed * 1000 + id,
            // The servers' clocks differ by hours.
            boot_ms: 1_800_000_000_000 + id * 3_600_000,
        };
        let transport = Arc::new(TestTransport { network: self.network.clone(), sender: id });
        let raft = Raft::start(config, disk, transport).await.unwrap();
        self.network.inner.lock().servers.insert(id, raft);
    }

    /// Starts all servers and bootstraps the cluster. Returns the leader.
    pub(crate) async fn bootstrap(&mut self) -> u64 {
        for id in self.ids() {
            self.start(id).await;
        }
        let servers = self.ids().into_iter().map(|id| (id, self.peer(id))).collect();
        self.raft(1).bootstrap(servers).await.unwrap();
        let leader = self.leader().await;
        self.raft(leader).confirm_leadership(ReadConsistency::Index).await.unwrap();
        leader
    }

    /// Stops a server, and loses the data that its disk has not synced.
    pub(crate) fn crash(&mut self, id: u64) {
        let raft = self.network.inner.lock().servers.remove(&id).unwrap();
        self.disks[&id].crash();
        tokio::spawn(async move { raft.shutdown().await });
    }

    pub(crate) fn isolate(&mut self, id: u64) {
        let others: Vec<_> = (0..SERVERS_MAX).map(|other| addr(other).ip()).collect();
        self.network.inner.lock().links.cut(&[addr(id).ip()], &others);
    }

    pub(crate) fn heal(&mut self) {
        self.network.inner.lock().links.heal_all();
    }

    /// Lets the heartbeats of a server arrive, but not its entries.
    pub(crate) fn drop_entries_of(&mut self, id: Option<u64>) {
        self.network.inner.lock().loses_entries = id;
    }

    /// Gives the address of a lost server to a new one.
    pub(crate) fn reassign_address(&mut self, lost: u64, successor: u64) {
        self.network.inner.lock().address_successors.insert(lost, successor);
    }

    pub(crate) fn raft(&self, id: u64) -> Raft {
        self.network.inner.lock().servers[&id].clone()
    }

    pub(crate) fn servers(&self) -> impl Iterator<Item = Raft> {
        let servers: Vec<_> = self.network.inner.lock().servers.values().cloned().collect();
        servers.into_iter()
    }

    pub(crate) fn states(&self) -> Vec<ReplicatedState> {
        self.servers().map(|raft| raft.state()).collect()
    }

    pub(crate) fn other(&self, id: u64) -> u64 {
        self.ids().into_iter().find(|other| *other != id).unwrap()
    }

    pub(crate) async fn leader(&self) -> u64 {
        self.leader_except(u64::MAX).await
    }

    pub(crate) async fn leader_except(&self, excluded: u64) -> u64 {
        self.wait_until(|| {
            let leader = self.servers().find(|raft| raft.is_leader() && raft.id() != excluded)?;
            Some(leader.id())
        })
        .await
    }

    pub(crate) async fn write(
        &self,
        id: u64,
        command: LogCommand,
    ) -> Result<ApplyResult, RaftError> {
        self.raft(id).write(command).await
    }

    /// Waits until all running servers have applied the same, longest log.
    pub(crate) async fn wait_until_caught_up(&self) {
        self.wait_until(|| {
            let last = self.servers().map(|raft| raft.status().last_index).max()?;
            self.servers().all(|raft| raft.applied() == last).then_some(())
        })
        .await;
    }

    pub(crate) async fn wait_until<T>(&self, ready: impl Fn() -> Option<T>) -> T {
        let limit = Instant::now() + Duration::from_secs(60);
        loop {
            if let Some(value) = ready() {
                return value;
            }
            assert!(Instant::now() < limit, "no success within a minute");
            sleep(Duration::from_millis(10)).await;
        }
    }
}
