//! A federation in one process: real [`Federation`] handles over real links on a
//! [`SimulatedNetwork`].
//!
//! Each datacenter has a few servers, `a1`, `a2`, ... in dc1 and `b1`, ... in dc2, with links
//! between them. Their [`FederationHandler`] answers every request with the server's name. While a
//! majority of its servers runs, a datacenter has a leader: the running server with the lowest
//! number. Killing a server first cuts its links, so that the others receive no close message, as
//! with SIGKILL.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm},
    identity::{Identity, IdentityDomains},
    store::{KeyStore, PemBundle, WallClock},
    verify::AcceptPolicy,
};
use parking_lot::Mutex;
use simulated_network::{Link, SimulatedNetwork};
use time::OffsetDateTime;
use tokio::{task::JoinHandle, time::Instant};
use topology::{Datacenter, MemberProfile, NodeId, NodeName, NodeRole, gossip};
use transport::{
    LinkEndpoint, LinkLimits, LinkRequest, PeerService, ReplyFuture, ServiceRejection,
};
use uuid::Uuid;
use wan_federation::{
    DatacenterHealth, Detours, Envelope, EnvelopeConsistency, Federation, FederationConfig,
    FederationHandler, ForwardError, Forwarded, Heartbeat, Randomness, protocol::OBSERVATIONS,
};

/// Request timeout, far above any limit that the tests check.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Wall-clock time at the start of every simulation. Links derive identifiers from it, so it must
/// not be the real time.
const START_TIME: OffsetDateTime =
    OffsetDateTime::UNIX_EPOCH.saturating_add(time::Duration::days(20_000));

/// Numbers of the running servers by datacenter.
type RunningServers = Arc<Mutex<BTreeMap<u8, BTreeSet<u8>>>>;

/// A server by datacenter and number, both starting at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerId {
    pub dc: u8,
    pub number: u8,
}

impl ServerId {
    /// Returns a letter for the datacenter, or two from the 27th datacenter on, followed by the
    /// number.
    pub fn name(self) -> NodeName {
        let letter = |n: u8| char::from(b'a' + n);
        let high = (self.dc - 1) / 26;
        let low = (self.dc - 1) % 26;
        let name = match high {
            0 => format!("{}{}", letter(low), self.number),
            _ => format!("{}{}{}", letter(high - 1), letter(low), self.number),
        };
        NodeName::new(name).expect("a valid name")
    }

    pub fn addr(self) -> SocketAddr {
        SocketAddr::from(([10, self.dc, 0, self.number], 8302))
    }

    /// Returns the address of its link within its datacenter.
    fn link(self) -> SocketAddr {
        SocketAddr::from(([10, self.dc, 0, self.number], 8300))
    }
}

pub fn datacenter(dc: u8) -> Datacenter {
    Datacenter::new(format!("dc{dc}")).expect("a valid name")
}

struct ServerHandler {
    id: ServerId,
    servers: u8,
    running: RunningServers,
}

impl ServerHandler {
    fn leader(&self) -> Option<u8> {
        let running = self.running.lock();
        let servers = running.get(&self.id.dc)?;
        (servers.len() * 2 > usize::from(self.servers)).then(|| servers.first().copied()).flatten()
    }
}

impl FederationHandler for ServerHandler {
    fn answer(
        &self,
        _: Arc<Identity>,
        _: Envelope,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, ServiceRejection>> + Send>> {
        let name = Bytes::from(self.id.name().to_string());
        Box::pin(async move { Ok(name) })
    }

    fn heartbeat(&self) -> Heartbeat {
        let leader = self.leader();
        Heartbeat {
            leader_known: leader.is_some(),
            is_leader: leader == Some(self.id.number),
            ..Heartbeat::default()
        }
    }

    fn lan_servers(&self) -> Vec<MemberProfile> {
        let running = self.running.lock();
        let servers = running.get(&self.id.dc).into_iter().flatten();
        let dc = self.id.dc;
        servers.map(|server| profile(ServerId { dc, number: *server })).collect()
    }
}

/// Handles requests over the links within a datacenter.
struct LanLinkService(Federation);

impl PeerService for LanLinkService {
    fn call(&self, peer: Arc<Identity>, _: SocketAddr, request: LinkRequest) -> ReplyFuture {
        let accepted = request.kind == OBSERVATIONS
            && peer
                .node
                .as_ref()
                .is_some_and(|name| self.0.receive_observations(name, &request.body));
        let rejected =
            || ServiceRejection::new(ServiceRejection::SERVICE_MIN, "unexpected request");
        let answer = accepted.then(Bytes::new).ok_or_else(rejected);
        Box::pin(std::future::ready(answer))
    }

    fn datagram(&self, _: &Identity, _: SocketAddr, _: Bytes) {}

    fn heartbeat_payload(&self) -> Bytes {
        Bytes::new()
    }
}

fn profile(id: ServerId) -> MemberProfile {
    MemberProfile {
        name: id.name(),
        id: NodeId(Uuid::from_u128(u128::from(id.dc) << 8 | u128::from(id.number))),
        dc: datacenter(id.dc),
        role: NodeRole::Server,
        addr: id.addr(),
        link: Some(id.link()),
        wan: Some(id.addr()),
        version: "0.1.0".to_owned(),
        tags: BTreeMap::new(),
    }
}

/// The federation. Requires a runtime with a paused clock.
pub struct SimulatedFederation {
    pub network: SimulatedNetwork,
    servers: u8,
    seed: u64,
    clock: WallClock,
    authority: Authority,
    running: RunningServers,
    nodes: BTreeMap<ServerId, FederationNode>,
    boots: u64,
    /// Number of datacenters.
    dcs: u8,
}

struct FederationNode {
    federation: Federation,
    tasks: [JoinHandle<()>; 2],
}

impl SimulatedFederation {
    /// Creates the network and the certificate authority, without servers.
    pub fn new(seed: u64, servers: u8, wan: Link) -> Self {
        let clock = WallClock::Simulated { start: START_TIME, at: Instant::now() };
        let authority = Authority::create("simulation", KeyAlgorithm::Ed25519, clock.now(), 2)
            .expect("a certificate authority");
        let network = SimulatedNetwork::new(seed, wan);
        Self {
            network,
            servers,
            seed,
            clock,
            authority,
            running: RunningServers::default(),
            nodes: BTreeMap::new(),
            boots: 0,
            dcs: 0,
        }
    }

    /// Starts all servers of datacenters 1 to `dcs`. The first server of each joins through dc1.
    pub fn start_all(&mut self, dcs: u8) {
        self.dcs = dcs;
        for dc in 1..=dcs {
            self.network.links().set(&self.hosts(dc), &self.hosts(dc), Link::LAN);
            self.start_datacenter(dc);
        }
    }

    pub fn start_datacenter(&mut self, dc: u8) {
        for server in 1..=self.servers {
            self.start(ServerId { dc, number: server });
        }
    }

    /// Returns the addresses of a datacenter's servers.
    pub fn hosts(&self, dc: u8) -> Vec<IpAddr> {
        (1..=self.servers).map(|server| ServerId { dc, number: server }.addr().ip()).collect()
    }

    /// Starts or restarts a server.
    pub fn start(&mut self, id: ServerId) {
        self.start_at(id, id);
    }

    /// Starts a server with the addresses of another one.
    pub fn start_at(&mut self, id: ServerId, machine: ServerId) {
        self.boots += 1;
        let hosts = self.all_hosts();
        self.network.links().heal(&[machine.addr().ip()], &hosts);
        let mut running = self.running.lock();
        running.entry(id.dc).or_default().insert(id.number);
        drop(running);
        let identity = Identity::new(datacenter(id.dc), NodeRole::Server, Some(id.name()));
        let subject = CertificateSubject::new(identity.clone());
        let issued = self.authority.issue(&subject, self.clock.now(), 1);
        let issued = issued.expect("a certificate");
        let bundle = PemBundle {
            certificates: issued.certificate_pem,
            key: issued.key_pem,
            authorities: vec![self.authority.certificate_pem().to_owned()],
        };
        let keys = KeyStore::from_memory(bundle, IdentityDomains::default(), self.clock)
            .expect("the key matches the certificate");
        let seed = self.seed ^ self.boots << 32;
        let lan = transport::LinkConfig {
            addr: machine.link(),
            me: identity,
            keys: keys.clone(),
            accept: AcceptPolicy::Datacenter(datacenter(id.dc)),
            profile: transport::NetworkProfile::Lan,
            seed: Some(seed),
            limits: LinkLimits::default(),
        };
        let (lan, listener) = LinkEndpoint::bind(lan, &self.network).expect("the address is free");
        let join_server = ServerId { dc: if id.dc == 1 { 2 } else { 1 }, number: 1 };
        let config = FederationConfig {
            me: MemberProfile { addr: machine.addr(), ..profile(id) },
            bind: machine.addr(),
            lan,
            keys,
            join: if id.number == 1 { vec![join_server.addr().to_string()] } else { Vec::new() },
            retry_interval: Duration::from_secs(5),
            gossip: gossip::GossipConfig::wan(),
            seed,
            boot: self.boots,
            wall_ms: self.wall_ms(),
            removals: Vec::new(),
            randomness: Randomness::Seeded,
            detours: Detours::On,
            detection_time: wan_federation::health::DETECTION_TIME,
        };
        let handler = ServerHandler { id, servers: self.servers, running: self.running.clone() };
        let (federation, runner) =
            Federation::bind(config, &self.network).expect("the address is free");
        let service = Arc::new(LanLinkService(federation.clone()));
        let tasks =
            [tokio::spawn(runner.run(Arc::new(handler))), tokio::spawn(listener.serve(service))];
        self.nodes.insert(id, FederationNode { federation, tasks });
    }

    /// Stops a server without notice to the others.
    pub fn kill(&mut self, id: ServerId) {
        self.network.links().cut(&[id.addr().ip()], &self.all_hosts());
        let mut running = self.running.lock();
        running.entry(id.dc).or_default().remove(&id.number);
        drop(running);
        if let Some(node) = self.nodes.remove(&id) {
            node.tasks.iter().for_each(JoinHandle::abort);
        }
        self.network.remove_host(id.addr().ip());
    }

    /// Stops all servers of a datacenter at once, without notice to the others.
    pub fn kill_datacenter(&mut self, dc: u8) {
        for server in 1..=self.servers {
            self.kill(ServerId { dc, number: server });
        }
    }

    /// Returns the running servers of all datacenters except one.
    pub fn servers_outside(&self, dc: u8) -> Vec<ServerId> {
        self.nodes.keys().copied().filter(|id| id.dc != dc).collect()
    }

    pub fn server(&self, id: ServerId) -> &Federation {
        &self.nodes[&id].federation
    }

    /// Returns the health of a datacenter as reported by a server.
    pub fn health(&self, id: ServerId, dc: u8) -> Option<DatacenterHealth> {
        let expected = datacenter(dc);
        let all = self.server(id).datacenters();
        all.into_iter().find(|(dc, _)| *dc == expected).map(|(_, verdict)| verdict.health)
    }

    /// Tells whether all servers of other datacenters report this health.
    pub fn all_report(&self, dc: u8, health: DatacenterHealth) -> bool {
        self.servers_outside(dc).iter().all(|id| self.health(*id, dc) == Some(health))
    }

    /// Tells whether every server sees all others alive and all datacenters healthy.
    pub fn is_healthy(&self) -> bool {
        let alive = |id: ServerId| {
            self.server(id).members().iter().filter(|member| member.is_alive()).count()
        };
        self.nodes.keys().all(|id| {
            alive(*id) == self.nodes.len()
                && self
                    .nodes
                    .keys()
                    .all(|other| self.health(*id, other.dc) == Some(DatacenterHealth::Healthy))
        })
    }

    /// Runs until a condition is true and returns how long it took; panics after `timeout`.
    pub async fn wait_until(
        &self,
        timeout: Duration,
        what: &str,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Duration {
        let begin = Instant::now();
        while !condition(self) {
            if begin.elapsed() > timeout {
                self.fail(what, timeout);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        begin.elapsed()
    }

    fn fail(&self, what: &str, timeout: Duration) -> ! {
        for (id, node) in &self.nodes {
            eprintln!("{}:", id.name());
            for (_, key, value) in node.federation.stats() {
                eprintln!("  {key} = {value}");
            }
        }
        panic!("timed out after {timeout:?}: {what}");
    }

    /// Sends a datacenter a request that only its leader can answer.
    pub fn request(
        &self,
        from: ServerId,
        dc: u8,
    ) -> impl Future<Output = Result<Forwarded, ForwardError>> + Send + use<> {
        let federation = self.server(from).clone();
        let envelope = Envelope {
            dc: datacenter(dc),
            path: Vec::new(),
            deadline: Instant::now() + REQUEST_TIMEOUT,
            request_id: Uuid::from_u128(7),
            read_only: true,
            blocking: false,
            consistency: EnvelopeConsistency::Leader,
            trace_id: Uuid::from_u128(8),
            payload: Bytes::from_static(b"opaque"),
        };
        async move { federation.forward(envelope).await }
    }

    /// Returns the simulated wall-clock time in milliseconds since 1970.
    pub fn wall_ms(&self) -> u64 {
        let now = self.clock.now().unix_timestamp_nanos() / 1_000_000;
        u64::try_from(now).expect("a time after 1970")
    }

    fn all_hosts(&self) -> Vec<IpAddr> {
        (1..=self.dcs).flat_map(|dc| self.hosts(dc)).collect()
    }
}
