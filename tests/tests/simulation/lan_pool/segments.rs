//! LAN segments with packet loss: three servers, and clients in two segments.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use api::rpc::{SendFuture, event::UserEvent};
use bytes::Bytes;
use lan_agent::pool::{self, LanPool, StatePuller, encryption::KeyRing, segments::SegmentConfig};
use parking_lot::Mutex;
use simulated_network::{Link, SimulatedNetwork, simulate};
use tests::gossip_simulation::profile;
use tokio::time::Instant;
use topology::{
    MemberProfile, MemberStatus, NodeRole,
    gossip::{GossipConfig, PeerCredentials},
};
use uuid::Uuid;

const SERVERS: usize = 3;

/// Clients with an odd number are in the segment `alpha`.
const CLIENTS: usize = 10;

const ALPHA_PORT: u16 = 8303;

/// Maximum time until a failure is detected, or until a partition has healed.
const CHANGE_MAX: Duration = Duration::from_secs(60);

/// A simulated network, and the servers that can be called over it.
#[derive(Clone)]
struct SegmentNetwork {
    packets: SimulatedNetwork,
    servers: Arc<Mutex<Vec<(IpAddr, LanPool)>>>,
}

struct ServerLink {
    network: SegmentNetwork,
    me: MemberProfile,
}

impl StatePuller for ServerLink {
    fn pull(&self, from: MemberProfile, mine: Bytes) -> SendFuture<Result<Bytes, String>> {
        let host = from.addr.ip();
        let servers = self.network.servers.lock();
        let server = servers.iter().find(|(addr, _)| *addr == host).map(|(_, pool)| pool.clone());
        let is_cut = !self.network.packets.links().is_open(self.me.addr.ip(), host);
        let peer = PeerCredentials { role: self.me.role, node: Some(self.me.name.clone()) };
        Box::pin(async move {
            let server = server.filter(|_| !is_cut).ok_or("unreachable")?;
            let answer = match from.segment() {
                "" => server.admit(peer, mine).await,
                _ => server.admit_to_segment(peer, mine).await,
            };
            answer.map_err(|error| error.to_string())
        })
    }
}

impl SegmentNetwork {
    fn new(seed: u64) -> Self {
        let packets = SimulatedNetwork::new(seed, Link::LAN.with_loss(0.02));
        packets.start_capture();
        Self { packets, servers: Arc::default() }
    }

    fn start(&self, seed: u64, number: usize) -> LanPool {
        let me = profile(number, SERVERS).in_segment(segment_of(number));
        let is_server = me.role == NodeRole::Server;
        let port = if segment_of(number).is_empty() { 8301 } else { ALPHA_PORT };
        let join = (0..SERVERS).map(|it| format!("{}:{port}", profile(it, SERVERS).addr.ip()));
        let config = pool::Config {
            bind: me.addr,
            me: me.clone(),
            ring: KeyRing::plain(),
            join: join.collect(),
            retry_interval: pool::RETRY_INTERVAL,
            roster: None,
            rejoin: false,
            seed: seed * 1000 + number as u64,
            boot: 1,
            gossip: GossipConfig::lan(),
            expects_key: false,
            rtt_measurement: pool::RttMeasurement::On,
        };
        let addr = SocketAddr::new(me.addr.ip(), ALPHA_PORT);
        let alpha =
            SegmentConfig { name: "alpha".to_owned(), bind: addr, advertise: addr, link: None };
        let link = Arc::new(ServerLink { network: self.clone(), me });
        let segments = if is_server { vec![alpha] } else { Vec::new() };
        let (pool, _, run) =
            LanPool::bind(config, segments, &self.packets, link).expect("a free address");
        tokio::spawn(run);
        if is_server {
            self.servers.lock().push((addr.ip(), pool.clone()));
        }
        pool
    }
}

fn segment_of(number: usize) -> &'static str {
    if number >= SERVERS && number % 2 == 1 { "alpha" } else { "" }
}

/// Waits until some nodes see the expected status of all members that they should know.
async fn wait_for(
    pools: &[LanPool],
    is_observer: impl Fn(usize) -> bool,
    expected: impl Fn(usize) -> MemberStatus,
) {
    let knows = |observer: usize, number: usize| {
        let same_segment = segment_of(observer) == segment_of(number);
        observer < SERVERS || number < SERVERS || same_segment
    };
    let disagreement = || {
        let mut observers = (0..pools.len()).filter(|observer| is_observer(*observer));
        observers.find_map(|observer| {
            let members = pools[observer].members();
            let mut known = (0..pools.len()).filter(|number| knows(observer, *number));
            known.find_map(|number| {
                let name = profile(number, SERVERS).name;
                let status = members.iter().find(|it| it.profile.name == name).map(|it| it.status);
                (status != Some(expected(number))).then_some((observer, number, status))
            })
        })
    };
    let begin = Instant::now();
    while let Some(found) = disagreement() {
        assert!(begin.elapsed() < CHANGE_MAX, "observer, member and its status: {found:?}");
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

/// Partitions the clients of a segment from all others. Returns a hash of all packets.
async fn partition_segment(seed: u64) -> u64 {
    let network = SegmentNetwork::new(seed);
    let pools: Vec<LanPool> =
        (0..SERVERS + CLIENTS).map(|number| network.start(seed, number)).collect();
    let is_in_alpha = |number: usize| !segment_of(number).is_empty();
    wait_for(&pools, |_| true, |_| MemberStatus::Alive).await;

    let host = |number: usize| profile(number, SERVERS).addr.ip();
    let hosts = |in_alpha: bool| -> Vec<IpAddr> {
        (0..pools.len()).filter(|it| is_in_alpha(*it) == in_alpha).map(host).collect()
    };
    let alpha = hosts(true);
    network.packets.links().cut(&alpha, &hosts(false));
    let failed =
        |number| if is_in_alpha(number) { MemberStatus::Failed } else { MemberStatus::Alive };
    wait_for(&pools, |observer| !is_in_alpha(observer), failed).await;
    network.packets.links().heal_all();
    wait_for(&pools, |_| true, |_| MemberStatus::Alive).await;

    let event = UserEvent {
        id: Uuid::from_u128(seed.into()),
        name: "deploy".into(),
        payload: Bytes::new(),
        node_filter: "".into(),
        service_filter: "".into(),
        tag_filter: "".into(),
    };
    pools[SERVERS + 1].fire(event).await.expect("a running pool");
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(pools.iter().all(|pool| pool.events().list().len() == 1), "each gets the event once");

    let clients: BTreeSet<IpAddr> = (SERVERS..pools.len()).map(host).collect();
    for datagram in network.packets.captured() {
        let from = &datagram.from.ip();
        let to = &datagram.to.ip();
        let between_clients = clients.contains(from) && clients.contains(to);
        let same_segment = alpha.contains(from) == alpha.contains(to);
        assert!(!between_clients || same_segment, "{from} sent a packet to {to}");
    }
    network.packets.links().trace().hash
}

#[test]
fn partition_of_a_segment_affects_only_its_clients() {
    for seed in seeds::of(1..5) {
        simulate(partition_segment(seed));
    }
    assert_eq!(simulate(partition_segment(1)), simulate(partition_segment(1)));
}
