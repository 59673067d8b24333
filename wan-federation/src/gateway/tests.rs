//! Tests of gateways between real endpoints, and against forged packets and floods.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm},
    identity::{Identity, IdentityDomains},
    store::{KeyStore, PemBundle, WallClock},
    verify::{AcceptPolicy, ExpectedPeer},
};
use tokio::{
    net::UdpSocket,
    sync::watch,
    task::JoinHandle,
    time::{Instant, timeout},
};
use topology::{NodeName, NodeRole, gateway::virtual_addr};
use transport::{
    GatewayRoutes, LinkEndpoint, LinkLimits, LinkReply, LinkRequest, LinkTarget, PeerService,
    ReplyFuture, RequestKind, sockets::KernelSockets,
};

use super::{Gateway, GatewayConfig, flows::FlowLimits};

const CLASSIC: &[u8] = include_bytes!("../../../tests/corpus/initial/classic");
const FIRST: &[u8] = include_bytes!("../../../tests/corpus/initial/post_quantum_first");
const SECOND: &[u8] = include_bytes!("../../../tests/corpus/initial/post_quantum_second");

/// The timeout for all steps, for busy test machines.
const LIVENESS: Duration = Duration::from_secs(20);

/// Answers with its name.
struct NamedService(&'static str);

impl PeerService for NamedService {
    fn call(&self, _: Arc<Identity>, _: SocketAddr, request: LinkRequest) -> ReplyFuture {
        let answer = [self.0.as_bytes(), b" ", &request.body].concat();
        Box::pin(std::future::ready(Ok(Bytes::from(answer))))
    }

    fn datagram(&self, _: &Identity, _: SocketAddr, _: Bytes) {}

    fn heartbeat_payload(&self) -> Bytes {
        Bytes::new()
    }
}

fn any() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

fn node(authority: &Authority, dc: &str, name: &'static str) -> (LinkEndpoint, JoinHandle<()>) {
    let me = Identity::new(dc.parse().unwrap(), NodeRole::Server, Some(name.parse().unwrap()));
    let issued =
        authority.issue(&CertificateSubject::new(me.clone()), WallClock::System.now(), 1).unwrap();
    let bundle = PemBundle {
        certificates: issued.certificate_pem,
        key: issued.key_pem,
        authorities: vec![authority.certificate_pem().to_owned()],
    };
    let config = transport::LinkConfig {
        addr: any(),
        me,
        keys: KeyStore::from_memory(bundle, IdentityDomains::default(), WallClock::System).unwrap(),
        accept: AcceptPolicy::Servers,
        profile: transport::NetworkProfile::Wan,
        seed: None,
        limits: LinkLimits::default(),
    };
    let (endpoint, listener) = LinkEndpoint::bind(config, &KernelSockets).unwrap();
    (endpoint, tokio::spawn(listener.serve(Arc::new(NamedService(name)))))
}

struct RunningGateway {
    gateway: Gateway,
    addr: SocketAddr,
    run: JoinHandle<()>,
}

fn gateway(servers: &[(&str, SocketAddr)]) -> RunningGateway {
    let named = servers.iter().map(|(name, addr)| (NodeName::new(name).unwrap(), addr.to_string()));
    let config = GatewayConfig {
        bind: any(),
        dc: "dc2".parse().unwrap(),
        servers: named.collect(),
        limits: FlowLimits::default(),
    };
    let (gateway, run) = Gateway::bind(config).unwrap();
    RunningGateway { addr: gateway.local_addr().unwrap(), gateway, run: tokio::spawn(run) }
}

impl RunningGateway {
    /// Waits until this number of datagrams was dropped for a reason.
    async fn wait_for_drops(&self, reason: &str, count: u64) {
        until(|| self.gateway.totals().dropped.get(reason).copied().unwrap_or_default() >= count)
            .await;
    }
}

async fn until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(LIVENESS, waiting).await.expect("condition not met in time");
}

/// Two servers of dc2 behind a gateway, and a server of dc1.
struct GatewayHarness {
    client: LinkEndpoint,
    servers: [LinkEndpoint; 2],
    gateway: RunningGateway,
    _runs: Vec<JoinHandle<()>>,
}

fn harness() -> GatewayHarness {
    let authority =
        Authority::create("test", KeyAlgorithm::EcdsaP256, WallClock::System.now(), 2).unwrap();
    let (client, run) = node(&authority, "dc1", "dc1-s1");
    let (first, run_first) = node(&authority, "dc2", "dc2-s1");
    let (second, run_second) = node(&authority, "dc2", "dc2-s2");
    let gateway = gateway(&[("dc2-s1", first.local_addr()), ("dc2-s2", second.local_addr())]);
    let runs = vec![run, run_first, run_second];
    GatewayHarness { client, servers: [first, second], gateway, _runs: runs }
}

fn target(name: &str, addr: SocketAddr) -> LinkTarget {
    LinkTarget::server(&"dc2".parse().unwrap(), &name.parse().unwrap(), addr)
}

async fn ask(client: &LinkEndpoint, to: &LinkTarget, body: &'static [u8]) -> Bytes {
    let deadline = Instant::now() + LIVENESS;
    let request = LinkRequest { kind: RequestKind(16), deadline, body: body.into() };
    let LinkReply { body } = client.call(to, request).await.unwrap();
    body
}

/// A NAT in front of the client, which can change the client's address and its gateway.
struct Nat {
    addr: SocketAddr,
    route: watch::Sender<(u32, SocketAddr)>,
    _run: JoinHandle<()>,
}

impl Nat {
    /// Forwards to a gateway.
    async fn to(gateway: SocketAddr) -> Self {
        let front = UdpSocket::bind(any()).await.unwrap();
        let addr = front.local_addr().unwrap();
        let (route, mut gateways) = watch::channel((0, gateway));
        let run = tokio::spawn(async move {
            let mut out = [0; 2048];
            let mut back = [0; 2048];
            let mut client = addr;
            loop {
                let (_, gateway) = *gateways.borrow_and_update();
                // A new socket has a new port.
                let behind = UdpSocket::bind(any()).await.unwrap();
                loop {
                    tokio::select! {
                        changed = gateways.changed() => match changed {
                            Ok(()) => break,
                            Err(_) => return,
                        },
                        Ok((len, from)) = front.recv_from(&mut out) => {
                            client = from;
                            behind.send_to(&out[..len], gateway).await.unwrap();
                        }
                        Ok((len, _)) = behind.recv_from(&mut back) => {
                            front.send_to(&back[..len], client).await.unwrap();
                        }
                    }
                }
            }
        });
        Self { addr, route, _run: run }
    }

    /// Gives the client a new address, and forwards to this gateway.
    fn rebind(&self, gateway: SocketAddr) {
        self.route.send_modify(|(count, route)| (*count, *route) = (*count + 1, gateway));
    }
}

#[tokio::test]
async fn servers_are_reached_by_name_through_one_port() {
    let harness = harness();
    for name in ["dc2-s1", "dc2-s2", "dc2-s1"] {
        // Each needs its own address, because the link has one connection per address.
        let nat = Nat::to(harness.gateway.addr).await;
        let answer = ask(&harness.client, &target(name, nat.addr), b"hello").await;
        assert_eq!(answer, format!("{name} hello"));
    }
    let direct = target("dc2-s2", harness.gateway.addr);
    assert_eq!(ask(&harness.client, &direct, b"hello").await, "dc2-s2 hello");
    let totals = harness.gateway.gateway.totals();
    assert!(totals.opened == 4 && totals.to_clients > 0, "{totals:?}");
}

#[tokio::test]
async fn requests_for_any_server_are_distributed() {
    let harness = harness();
    let mut answers = BTreeMap::<Bytes, usize>::new();
    for _ in 0..4 {
        let nat = Nat::to(harness.gateway.addr).await;
        let target = LinkTarget { addr: nat.addr, expect: ExpectedPeer::any_server() };
        *answers.entry(ask(&harness.client, &target, b"").await).or_default() += 1;
    }
    assert_eq!(answers.into_values().collect::<Vec<_>>(), [2, 2]);
}

#[tokio::test]
async fn large_bodies_are_forwarded_in_both_directions() {
    let harness = harness();
    let body: &'static [u8] = vec![7; 4 << 20].leak();
    let answer = ask(&harness.client, &target("dc2-s1", harness.gateway.addr), body).await;
    assert_eq!(answer.len(), "dc2-s1 ".len() + body.len());
}

#[tokio::test]
async fn connection_survives_change_of_client_address() {
    let harness = harness();
    let nat = Nat::to(harness.gateway.addr).await;
    let target = target("dc2-s1", nat.addr);
    ask(&harness.client, &target, b"").await;
    let connected = harness.servers[0].open_connections();
    for _ in 0..3 {
        let flows = harness.gateway.gateway.totals().opened;
        nat.rebind(harness.gateway.addr);
        assert_eq!(ask(&harness.client, &target, b"moved").await, "dc2-s1 moved");
        assert_eq!(harness.gateway.gateway.totals().opened, flows + 1);
    }
    assert_eq!(harness.servers[0].open_connections(), connected, "the same connection");
}

#[tokio::test]
async fn connection_survives_change_of_gateway() {
    let harness = harness();
    let servers = ["dc2-s1", "dc2-s2"].into_iter().zip(&harness.servers);
    let servers: Vec<_> = servers.map(|(name, it)| (name, it.local_addr())).collect();
    let other = gateway(&servers);
    let nat = Nat::to(harness.gateway.addr).await;
    let target = target("dc2-s1", nat.addr);
    ask(&harness.client, &target, b"").await;
    harness.gateway.run.abort();
    nat.rebind(other.addr);
    assert_eq!(ask(&harness.client, &target, b"taken over").await, "dc2-s1 taken over");
    assert_eq!(harness.servers[0].open_connections(), 1, "the same connection");
    assert!(other.gateway.totals().opened == 1);
}

#[tokio::test]
async fn invalid_packets_get_no_response_and_have_no_effect() {
    let harness = harness();
    let target = target("dc2-s1", harness.gateway.addr);
    ask(&harness.client, &target, b"").await;
    let attacker = UdpSocket::bind(any()).await.unwrap();
    let mut changed = CLASSIC.to_vec();
    changed[600] ^= 1;
    let version = [&CLASSIC[..1], &[0xba; 4], &CLASSIC[5..]].concat();
    let garbage: [&[u8]; 6] =
        [&[0xc0; 1200], &[0x40; 60], &[1], &changed, &CLASSIC[..1100], &version];
    for datagram in garbage {
        attacker.send_to(datagram, harness.gateway.addr).await.unwrap();
    }
    until(|| harness.gateway.gateway.totals().dropped.values().sum::<u64>() == 6).await;
    let mut buffer = [0; 2048];
    assert!(attacker.try_recv(&mut buffer).is_err(), "no answer");
    assert_eq!(ask(&harness.client, &target, b"well").await, "dc2-s1 well");
    assert_eq!(harness.gateway.gateway.open_flows(), 1);
}

#[tokio::test]
async fn unknown_server_name_gets_no_response() {
    let harness = harness();
    let alone = gateway(&[("dc2-s9", harness.servers[0].local_addr())]);
    let attacker = UdpSocket::bind(any()).await.unwrap();
    attacker.send_to(CLASSIC, alone.addr).await.unwrap();
    alone.wait_for_drops("unknown_name", 1).await;
    let mut buffer = [0; 2048];
    assert!(attacker.try_recv(&mut buffer).is_err(), "no answer");
}

#[tokio::test]
async fn replayed_packets_get_no_response() {
    let harness = harness();
    // An attacker on the path copies what the client sends.
    let relay = UdpSocket::bind(any()).await.unwrap();
    let nat = Nat::to(relay.local_addr().unwrap()).await;
    let behind = UdpSocket::bind(any()).await.unwrap();
    let addr = harness.gateway.addr;
    let recorded = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let copies = recorded.clone();
    tokio::spawn(async move {
        let mut out = [0; 2048];
        let mut back = [0; 2048];
        let mut client = addr;
        loop {
            tokio::select! {
                Ok((len, from)) = relay.recv_from(&mut out) => {
                    client = from;
                    copies.lock().push(out[..len].to_vec());
                    behind.send_to(&out[..len], addr).await.unwrap();
                }
                Ok((len, _)) = behind.recv_from(&mut back) => {
                    relay.send_to(&back[..len], client).await.unwrap();
                }
            }
        }
    });
    let target = target("dc2-s1", nat.addr);
    ask(&harness.client, &target, b"").await;
    let copies: Vec<Vec<u8>> = recorded.lock().clone();
    let before = harness.gateway.gateway.totals();
    let attacker = UdpSocket::bind(any()).await.unwrap();
    for copy in &copies {
        attacker.send_to(copy, addr).await.unwrap();
    }
    let done = |totals: super::driver::Totals| {
        let dropped = totals.dropped.values().sum::<u64>() - before.dropped.values().sum::<u64>();
        totals.to_servers - before.to_servers + dropped >= copies.len() as u64
    };
    until(|| done(harness.gateway.gateway.totals())).await;
    // The server has had time to respond to the copies once it has answered another request.
    assert_eq!(ask(&harness.client, &target, b"well").await, "dc2-s1 well");
    let mut buffer = [0; 2048];
    assert!(attacker.try_recv(&mut buffer).is_err(), "no answer");
}

#[tokio::test]
async fn client_hello_in_two_packets_reaches_server_completely() {
    let server = UdpSocket::bind(any()).await.unwrap();
    let gateway = gateway(&[("dc2-s1", server.local_addr().unwrap())]);
    let client = UdpSocket::bind(any()).await.unwrap();
    let mut buffer = [0; 2048];
    client.send_to(FIRST, gateway.addr).await.unwrap();
    client.send_to(SECOND, gateway.addr).await.unwrap();
    let mut from = Vec::new();
    for wanted in [FIRST, SECOND] {
        let (len, addr) = timeout(LIVENESS, server.recv_from(&mut buffer)).await.unwrap().unwrap();
        assert_eq!(&buffer[..len], wanted);
        from.push(addr);
    }
    assert_eq!(from[0], from[1]);
    // The response has to arrive from the address that the client used.
    server.send_to(b"answer", from[0]).await.unwrap();
    let (len, addr) = timeout(LIVENESS, client.recv_from(&mut buffer)).await.unwrap().unwrap();
    assert_eq!((&buffer[..len], addr), (&b"answer"[..], gateway.addr));
}

#[tokio::test]
async fn spoofed_source_gets_at_most_three_times_the_data() {
    let server = UdpSocket::bind(any()).await.unwrap();
    let gateway = gateway(&[("dc2-s1", server.local_addr().unwrap())]);
    let victim = UdpSocket::bind(any()).await.unwrap();
    victim.send_to(CLASSIC, gateway.addr).await.unwrap();
    let mut buffer = [0; 2048];
    let (_, flow) = timeout(LIVENESS, server.recv_from(&mut buffer)).await.unwrap().unwrap();
    for _ in 0..20 {
        server.send_to(&[0x40; 1200], flow).await.unwrap();
    }
    gateway.wait_for_drops("unverified", 17).await;
    let mut received = 0;
    while let Ok(len) = victim.try_recv(&mut buffer) {
        received += len;
    }
    assert_eq!(received, 3 * 1200);
}

#[tokio::test]
async fn flood_from_one_source_does_not_affect_connections() {
    let harness = harness();
    let target = target("dc2-s1", harness.gateway.addr);
    ask(&harness.client, &target, b"").await;
    let sockets: Vec<_> =
        (0..300).map(|_| std::net::UdpSocket::bind("127.0.0.66:0").unwrap()).collect();
    for socket in &sockets {
        socket.send_to(CLASSIC, harness.gateway.addr).unwrap();
        // Let the gateway read, or the kernel would drop the rest.
        tokio::task::yield_now().await;
    }
    until(|| {
        let totals = harness.gateway.gateway.totals();
        let refused = ["rate", "source"].map(|it| totals.dropped.get(it).copied().unwrap_or(0));
        totals.opened + refused.iter().sum::<u64>() >= 301
    })
    .await;
    assert!(
        harness.gateway.gateway.open_flows() <= 130,
        "{}",
        harness.gateway.gateway.open_flows()
    );
    assert_eq!(ask(&harness.client, &target, b"well").await, "dc2-s1 well");
    let nat = Nat::to(harness.gateway.addr).await;
    let newcomer = self::target("dc2-s2", nat.addr);
    assert_eq!(ask(&harness.client, &newcomer, b"new").await, "dc2-s2 new");
}

#[tokio::test]
async fn server_is_reached_through_responding_gateway() {
    let harness = harness();
    let to = |name: &str| {
        let addr = virtual_addr(&"dc2".parse().unwrap(), &name.parse().unwrap(), 8302);
        target(name, addr)
    };
    let silent = UdpSocket::bind(any()).await.unwrap();
    let gateways = [silent.local_addr().unwrap(), harness.gateway.addr];
    let mut routes = GatewayRoutes::default();
    for name in ["dc2-s1", "dc2-s2"] {
        routes.add_gateways(to(name).addr, gateways);
    }
    let lost = ask_soon(&harness.client, &to("dc2-s1")).await.unwrap_err();
    assert!(lost.contains("its gateways are unknown"), "{lost}");
    harness.client.set_routes(routes);
    for name in ["dc2-s1", "dc2-s2"] {
        assert_eq!(ask(&harness.client, &to(name), b"well").await, format!("{name} well"));
        let paths = harness.client.paths();
        assert!(paths.iter().any(|path| path.addr == to(name).addr && path.is_up()), "{paths:?}");
    }
}

/// Sends a request and returns its error as text.
async fn ask_soon(client: &LinkEndpoint, to: &LinkTarget) -> Result<Bytes, String> {
    let deadline = Instant::now() + LIVENESS;
    let request = LinkRequest { kind: RequestKind(16), deadline, body: Bytes::new() };
    client.call(to, request).await.map(|reply| reply.body).map_err(|error| error.to_string())
}

#[tokio::test]
async fn client_behind_gateway_is_known_by_its_own_address() {
    let harness = harness();
    let dc = "dc1".parse().unwrap();
    let name = "dc1-s1".parse().unwrap();
    let known = virtual_addr(&dc, &name, 8302);
    let mut routes = GatewayRoutes::default();
    routes.add_peer(&dc, &name, known);
    harness.servers[0].set_routes(routes);
    ask(&harness.client, &target("dc2-s1", harness.gateway.addr), b"").await;
    // Requests in the other direction use the existing connection.
    let back = LinkTarget::server(&dc, &name, known);
    assert_eq!(ask(&harness.servers[0], &back, b"back").await, "dc1-s1 back");
    assert_eq!(harness.servers[0].open_connections(), 1);
}
