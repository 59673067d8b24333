//! Federations of two and three datacenters on loopback, with real links and real gossip.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm},
    identity::IdentityDomains,
    store::{PemBundle, WallClock},
};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use topology::{NodeId, NodeName, NodeRole};
use transport::{PeerService, ReplyFuture, ServiceRejection, sockets::KernelSockets};
use uuid::Uuid;

use super::*;
use crate::{
    BoxedFuture,
    forward::relay::RelayReply,
    protocol::{
        ENVELOPE, GOSSIP_PACKET, OBSERVATIONS, RELAY, envelope::EnvelopeConsistency,
        heartbeat::Heartbeat,
    },
};

/// Far longer than any step takes, because test machines can be busy.
const LIVENESS: Duration = Duration::from_secs(60);

/// Answers with its name and the payload.
#[derive(Default)]
struct FakeHandler {
    name: String,
    is_leader: bool,
    leaderless: AtomicBool,
    lan: Mutex<Vec<MemberProfile>>,
}

impl FederationHandler for FakeHandler {
    fn answer(
        &self,
        from: Arc<Identity>,
        envelope: Envelope,
    ) -> BoxedFuture<Result<Bytes, ServiceRejection>> {
        let payload = String::from_utf8_lossy(&envelope.payload).into_owned();
        let answer = format!("{} to {}: {payload}", self.name, from.dc);
        Box::pin(async move {
            match payload.as_str() {
                "hang" => std::future::pending().await,
                "refuse" => Err(ServiceRejection::new(99, "I refuse")),
                _ => Ok(answer.into()),
            }
        })
    }

    fn heartbeat(&self) -> Heartbeat {
        let leader_known = !self.leaderless.load(Ordering::Relaxed);
        Heartbeat {
            leader_known,
            is_leader: self.is_leader && leader_known,
            ..Heartbeat::default()
        }
    }

    fn lan_servers(&self) -> Vec<MemberProfile> {
        self.lan.lock().clone()
    }
}

/// Receives the observations of local peers.
struct ObservationService(Federation);

impl PeerService for ObservationService {
    fn call(&self, peer: Arc<Identity>, _: SocketAddr, request: LinkRequest) -> ReplyFuture {
        let peer = peer.node.clone().unwrap();
        let accepted =
            request.kind == OBSERVATIONS && self.0.receive_observations(&peer, &request.body);
        let answer =
            if accepted { Ok(Bytes::new()) } else { Err(ServiceRejection::new(99, "what?")) };
        Box::pin(std::future::ready(answer))
    }

    fn datagram(&self, _: &Identity, _: SocketAddr, _: Bytes) {}

    fn heartbeat_payload(&self) -> Bytes {
        Bytes::new()
    }
}

struct TestServer {
    federation: Federation,
    handler: Arc<FakeHandler>,
    lan: SocketAddr,
    runs: [JoinHandle<()>; 2],
}

/// Several datacenters; node `b2` is the second server of dc2. The first server of each datacenter
/// is the leader.
struct TestFederation {
    authority: Authority,
    servers: BTreeMap<String, TestServer>,
}

impl TestFederation {
    fn new() -> Self {
        let authority =
            Authority::create("test", KeyAlgorithm::EcdsaP256, WallClock::System.now(), 2).unwrap();
        Self { authority, servers: BTreeMap::new() }
    }

    /// Opens an endpoint with a certificate of this federation's authority that trusts another one.
    fn endpoint(&self, role: NodeRole, trusted: &TestFederation) -> (LinkEndpoint, Listener) {
        let me = Identity::new("dc9".parse().unwrap(), role, Some("x".parse().unwrap()));
        let now = WallClock::System.now();
        let issued = self.authority.issue(&CertificateSubject::new(me.clone()), now, 1).unwrap();
        let bundle = PemBundle {
            certificates: issued.certificate_pem,
            key: issued.key_pem,
            authorities: vec![trusted.authority.certificate_pem().to_owned()],
        };
        let config = transport::LinkConfig {
            addr: "127.0.0.1:0".parse().unwrap(),
            me,
            keys: KeyStore::from_memory(bundle, IdentityDomains::default(), WallClock::System)
                .unwrap(),
            accept: AcceptPolicy::Servers,
            profile: transport::NetworkProfile::Wan,
            seed: None,
            limits: LinkLimits::default(),
        };
        LinkEndpoint::bind(config, &KernelSockets).unwrap()
    }

    fn start(&mut self, name: &str, bind: SocketAddr, join: Vec<String>) {
        let dc = Datacenter::new(format!("dc{}", name.as_bytes()[0] - b'a' + 1)).unwrap();
        let node = NodeName::new(name).unwrap();
        let me = Identity::new(dc.clone(), NodeRole::Server, Some(node.clone()));
        let now = WallClock::System.now();
        let issued = self.authority.issue(&CertificateSubject::new(me.clone()), now, 1).unwrap();
        let bundle = PemBundle {
            certificates: issued.certificate_pem,
            key: issued.key_pem,
            authorities: vec![self.authority.certificate_pem().to_owned()],
        };
        let keys =
            KeyStore::from_memory(bundle, IdentityDomains::default(), WallClock::System).unwrap();
        let lan = transport::LinkConfig {
            addr: "127.0.0.1:0".parse().unwrap(),
            me,
            keys: keys.clone(),
            accept: AcceptPolicy::Datacenter(dc.clone()),
            profile: transport::NetworkProfile::Lan,
            seed: None,
            limits: LinkLimits::default(),
        };
        let (lan, lan_listener) = LinkEndpoint::bind(lan, &KernelSockets).unwrap();
        let boot = u64::try_from(now.unix_timestamp_nanos() / 1_000_000).unwrap();
        let config = FederationConfig {
            me: MemberProfile {
                name: node,
                id: NodeId(Uuid::from_u128(boot.into())),
                dc,
                role: NodeRole::Server,
                addr: bind,
                link: None,
                wan: None,
                version: "0.1.0".to_owned(),
                tags: BTreeMap::new(),
            },
            bind,
            lan: lan.clone(),
            keys,
            join,
            retry_interval: Duration::from_secs(2),
            gossip: gossip::GossipConfig::wan(),
            seed: boot,
            boot,
            wall_ms: 1_700_000_000_000,
            removals: Vec::new(),
            randomness: Randomness::System,
            detours: Detours::On,
            detection_time: crate::health::DETECTION_TIME,
        };
        let handler = FakeHandler {
            name: name.to_owned(),
            is_leader: name.ends_with('1'),
            ..FakeHandler::default()
        };
        let handler = Arc::new(handler);
        let (federation, runner) = Federation::bind(config, &KernelSockets).unwrap();
        let service = Arc::new(ObservationService(federation.clone()));
        let runs =
            [tokio::spawn(runner.run(handler.clone())), tokio::spawn(lan_listener.serve(service))];
        let server = TestServer { federation, handler, lan: lan.local_addr(), runs };
        self.servers.insert(name.to_owned(), server);
    }

    /// Starts servers on free ports. Servers of one datacenter know each other through their LAN
    /// pool, and the first of each datacenter joins the very first.
    fn with(names: &[&str]) -> Self {
        let mut federation = Self::new();
        for name in names {
            let first = name.ends_with('1').then(|| federation.servers.values().next()).flatten();
            let join = first.map(|server| server.federation.me().addr.to_string());
            federation.start(name, "127.0.0.1:0".parse().unwrap(), join.into_iter().collect());
        }
        for (name, server) in &federation.servers {
            let peers = federation.servers.iter().filter(|(other, _)| other[..1] == name[..1]);
            let profiles = peers.map(|(_, peer)| {
                let me = peer.federation.me().clone();
                MemberProfile { wan: Some(me.addr), link: Some(peer.lan), ..me }
            });
            *server.handler.lan.lock() = profiles.collect();
            server.federation.flood();
        }
        federation
    }

    fn server(&self, name: &str) -> &Federation {
        &self.servers[name].federation
    }

    /// Stops a server without leaving. Returns its address as soon as that is free again.
    async fn kill(&mut self, name: &str) -> SocketAddr {
        let server = self.servers.remove(name).unwrap();
        let addr = server.federation.me().addr;
        server.runs.iter().for_each(JoinHandle::abort);
        drop(server);
        let freed = async {
            while std::net::UdpSocket::bind(addr).is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(LIVENESS, freed).await.unwrap();
        addr
    }

    /// Waits until a server knows this number of alive members.
    async fn until_alive(&self, name: &str, count: usize) {
        let mut changes = self.server(name).changes();
        let waiting = async {
            while MemberCounts::of(&self.server(name).members()).alive != count {
                changes.changed().await.unwrap();
            }
        };
        tokio::time::timeout(LIVENESS, waiting).await.unwrap();
    }

    /// Waits until a datacenter has the given health at a server.
    async fn until(&self, name: &str, dc: &str, wanted: DatacenterHealth) -> HealthVerdict {
        let mut changes = self.server(name).health_changes();
        let waiting = async {
            loop {
                if let Some(verdict) = self.health(name, dc).filter(|v| v.health == wanted) {
                    return verdict;
                }
                changes.changed().await.unwrap();
            }
        };
        match tokio::time::timeout(LIVENESS, waiting).await {
            Ok(verdict) => verdict,
            Err(_) => panic!(
                "{dc} is {:?} at {name}, expected {wanted}; members {:?}",
                self.health(name, dc),
                self.server(name).members()
            ),
        }
    }

    async fn until_all(&self, dc: &str, wanted: DatacenterHealth) {
        let own = |name: &str| format!("dc{}", name.as_bytes()[0] - b'a' + 1);
        for name in self.servers.keys().filter(|name| own(name) != dc) {
            self.until(name, dc, wanted).await;
        }
    }

    fn health(&self, name: &str, dc: &str) -> Option<HealthVerdict> {
        let all = self.server(name).datacenters();
        all.into_iter().find(|(known, _)| known.as_str() == dc).map(|(_, verdict)| verdict)
    }

    /// Repeats a request until the expected answer arrives. Which server answers depends on what is
    /// known so far.
    async fn until_answer(&self, name: &str, dc: &str, wanted: &str) {
        let repeated = async {
            while self.ask(name, dc, "hello").await.ok().as_deref() != Some(wanted) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(LIVENESS, repeated).await.unwrap();
    }

    async fn ask(&self, name: &str, dc: &str, payload: &str) -> Result<String, ForwardError> {
        let envelope = Envelope {
            dc: Datacenter::new(dc).unwrap(),
            path: Vec::new(),
            deadline: Instant::now() + LIVENESS,
            request_id: Uuid::from_u128(7),
            read_only: true,
            blocking: false,
            consistency: EnvelopeConsistency::Leader,
            trace_id: Uuid::from_u128(8),
            payload: Bytes::from(payload.to_owned()),
        };
        let forwarded = self.server(name).forward(envelope).await?;
        Ok(String::from_utf8_lossy(&forwarded.answer).into_owned())
    }
}

#[tokio::test]
async fn joining_one_server_connects_all_and_requests_reach_leader() {
    let federation = TestFederation::with(&["a1", "a2", "b1", "b2"]);
    federation.until_all("dc1", DatacenterHealth::Healthy).await;
    federation.until_all("dc2", DatacenterHealth::Healthy).await;
    federation.until_answer("a2", "dc2", "b1 to dc1: hello").await;
    federation.until_answer("b2", "dc1", "a1 to dc2: hello").await;
    let refused = federation.ask("a1", "dc2", "refuse").await.unwrap_err();
    assert_eq!(refused.to_string(), "b1.dc2 rejected the request: I refuse");
    let unknown = federation.ask("a1", "dc9", "hello").await.unwrap_err();
    assert!(matches!(unknown, ForwardError::UnknownDatacenter { .. }), "{unknown}");
    federation.until_alive("a1", 4).await;
    let stats = federation.server("a1").stats();
    assert!(stats.contains(&("serf_wan", "alive".to_owned(), "4".to_owned())), "{stats:?}");
}

#[tokio::test]
async fn killed_datacenter_is_lost_everywhere_and_recovers() {
    let mut federation = TestFederation::with(&["a1", "a2", "b1", "b2", "c1"]);
    for dc in ["dc1", "dc2", "dc3"] {
        federation.until_all(dc, DatacenterHealth::Healthy).await;
    }
    let addrs = [federation.kill("b1").await, federation.kill("b2").await];
    let early = federation.ask("a1", "dc2", "hello").await.unwrap_err();
    assert!(!matches!(early, ForwardError::UnknownDatacenter { .. }), "{early}");
    federation.until_all("dc2", DatacenterHealth::Lost).await;
    let lost = federation.ask("a2", "dc2", "hello").await.unwrap_err();
    assert!(matches!(lost, ForwardError::Lost { .. }), "{lost}");
    assert_eq!(federation.ask("a2", "dc3", "still there").await.unwrap(), "c1 to dc1: still there");
    for (name, addr) in ["b1", "b2"].into_iter().zip(addrs) {
        federation.start(name, addr, vec![federation.server("a1").me().addr.to_string()]);
    }
    federation.until_all("dc2", DatacenterHealth::Healthy).await;
    federation.until_answer("a1", "dc2", "b1 to dc1: hello").await;
}

#[tokio::test]
async fn requests_with_wrong_certificate_are_rejected() {
    let federation = TestFederation::with(&["a1", "b1"]);
    federation.until_alive("a1", 2).await;
    let untrusted =
        Authority::create("foreign", KeyAlgorithm::EcdsaP256, WallClock::System.now(), 2);
    let untrusted = TestFederation { authority: untrusted.unwrap(), servers: BTreeMap::new() };
    let senders = [
        // A server with an untrusted certificate, and a client with a trusted one.
        (untrusted.endpoint(NodeRole::Server, &federation), "issued by an unknown authority"),
        (federation.endpoint(NodeRole::Client, &federation), "only servers can send this request"),
    ];
    let members = federation.server("a1").members();
    for ((endpoint, _listener), reason) in senders {
        let to = LinkTarget {
            addr: federation.server("a1").me().addr,
            expect: certs::verify::ExpectedPeer::any_server(),
        };
        for kind in [FULL_STATE, GOSSIP_PACKET, ENVELOPE] {
            let deadline = Instant::now() + LIVENESS;
            let body = Bytes::from_static(b"\x01 whatever");
            let error = endpoint.call(&to, LinkRequest { kind, deadline, body }).await.unwrap_err();
            assert!(error.is_safe_to_retry() && error.to_string().contains(reason), "{error}");
        }
        // Whether or not the datagram is sent, it must not be attributed to a member.
        let _ = endpoint.datagram(&to, Bytes::from_static(b"whatever"));
    }
    assert_eq!(federation.server("a1").members(), members);
}

#[tokio::test]
async fn request_of_another_datacenter_is_relayed_once_without_loops() {
    let federation = TestFederation::with(&["a1", "b1"]);
    federation.until_all("dc2", DatacenterHealth::Healthy).await;
    federation.until_all("dc1", DatacenterHealth::Healthy).await;
    let (endpoint, _listener) = federation.endpoint(NodeRole::Server, &federation);
    let call = async |to: &str, path: &[&str], payload: &'static str| {
        let deadline = Instant::now() + LIVENESS;
        let envelope = Envelope {
            dc: Datacenter::new(to).unwrap(),
            path: path.iter().map(|dc| Datacenter::new(*dc).unwrap()).collect(),
            deadline,
            request_id: Uuid::from_u128(7),
            read_only: true,
            blocking: false,
            consistency: EnvelopeConsistency::Leader,
            trace_id: Uuid::from_u128(8),
            payload: Bytes::from_static(payload.as_bytes()),
        };
        let body = envelope.encode().unwrap();
        let to = LinkTarget {
            addr: federation.server("a1").me().addr,
            expect: certs::verify::ExpectedPeer::any_server(),
        };
        let reply = endpoint.call(&to, LinkRequest { kind: RELAY, deadline, body }).await;
        match reply {
            Ok(reply) => RelayReply::decode(reply.body).map_err(|error| format!("{error:?}")),
            Err(error) => Err(error.to_string()),
        }
    };
    assert_eq!(call("dc2", &["dc9"], "hello").await.unwrap(), "b1 to dc1: hello");
    for (to, path, payload, why) in [
        ("dc2", &["dc9"][..], "refuse", "b1.dc2: I refuse"),
        ("dc2", &["dc4", "dc9"], "hello", "passed 3 datacenters"),
        ("dc1", &["dc9"], "hello", "this server belongs to dc1 itself"),
        ("dc2", &["dc1", "dc9"], "hello", "has already been in dc1"),
        ("dc7", &["dc9"], "hello", "no known server"),
        ("dc2", &["dc8"], "hello", "path ends with dc8"),
    ] {
        let error = call(to, path, payload).await.unwrap_err();
        assert!(error.contains(why), "{error}");
    }
}

#[tokio::test]
async fn lost_server_makes_datacenter_partial_and_requests_use_the_other() {
    let mut federation = TestFederation::with(&["a1", "a2", "b1", "b2"]);
    // The second server must be known before the first one fails.
    for name in ["a1", "a2", "b2"] {
        federation.until_alive(name, 4).await;
    }
    federation.until_all("dc2", DatacenterHealth::Healthy).await;
    federation.kill("b1").await;
    federation.until_answer("a1", "dc2", "b2 to dc1: hello").await;
    let verdict = federation.until(
        "a1",
        "dc2",
        DatacenterHealth::Degraded(crate::health::Degradation::Partial),
    );
    assert!(verdict.await.evidence.contains("b1"));
    federation.until_answer("a2", "dc2", "b2 to dc1: hello").await;
}

#[tokio::test]
async fn datacenter_without_leader_is_leaderless() {
    let federation = TestFederation::with(&["a1", "b1"]);
    federation.until_all("dc2", DatacenterHealth::Healthy).await;
    federation.servers["b1"].handler.leaderless.store(true, Ordering::Relaxed);
    federation
        .until("a1", "dc2", DatacenterHealth::Degraded(crate::health::Degradation::Leaderless))
        .await;
    federation.servers["b1"].handler.leaderless.store(false, Ordering::Relaxed);
    federation.until("a1", "dc2", DatacenterHealth::Healthy).await;
}

#[tokio::test]
async fn datacenter_that_left_is_unknown() {
    let federation = TestFederation::with(&["a1", "b1"]);
    federation.until_all("dc2", DatacenterHealth::Healthy).await;
    federation.server("b1").leave().await.unwrap();
    let mut changes = federation.server("a1").health_changes();
    let gone = async {
        while federation.health("a1", "dc2").is_some() {
            changes.changed().await.unwrap();
        }
    };
    tokio::time::timeout(LIVENESS, gone).await.unwrap();
    let error = federation.ask("a1", "dc2", "hello").await.unwrap_err();
    assert!(matches!(error, ForwardError::UnknownDatacenter { .. }), "{error}");
}

#[tokio::test]
async fn join_reports_responses_and_reasons_of_failures() {
    let federation = TestFederation::with(&["a1"]);
    let mut other = TestFederation { authority: federation.authority, servers: federation.servers };
    other.start("b1", "127.0.0.1:0".parse().unwrap(), Vec::new());
    let here = other.server("b1").me().addr;
    assert_eq!(other.server("a1").join(vec![here]).await, Ok(1));
    other.until("a1", "dc2", DatacenterHealth::Healthy).await;
    let nobody = other.kill("b1").await;
    let error = other.server("a1").join(vec![nobody]).await.unwrap_err();
    assert!(error.to_string().contains(&nobody.to_string()), "{error}");
    let error = other.server("a1").force_leave("x.dc2", false).await.unwrap_err();
    assert!(matches!(error, WanPoolError::UnknownMember { .. }), "{error}");
}

#[tokio::test]
async fn rejected_server_receives_no_requests() {
    let mut federation = TestFederation::with(&["a1", "b1"]);
    let say = async |federation: &TestFederation, name: &str, cluster: &str| {
        let mut me = federation.server(name).me().clone();
        me.tags.insert(topology::member::CLUSTER_TAG.to_owned(), cluster.to_owned());
        federation.server(name).update(me).await.unwrap();
    };
    federation.until("a1", "dc2", DatacenterHealth::Healthy).await;
    say(&federation, "b1", "the first").await;
    let join = federation.server("a1").me().addr.to_string();
    federation.start("b2", "127.0.0.1:0".parse().unwrap(), vec![join]);
    let servers = |federation: &TestFederation| {
        let table = federation.server("a1").0.state.table.load();
        table.remotes["dc2"].servers.iter().map(|it| it.name.to_string()).collect::<Vec<_>>()
    };
    let mut changes = federation.server("a1").changes();
    while servers(&federation).len() < 2 {
        tokio::time::timeout(LIVENESS, changes.changed()).await.unwrap().unwrap();
    }
    say(&federation, "b2", "the second").await;
    let refused = async {
        while federation.server("a1").report().await.unwrap().refused_servers.is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(LIVENESS, refused).await.unwrap();
    assert_eq!(servers(&federation), ["b1"]);
}

#[tokio::test]
async fn the_report_says_why_a_join_fails() {
    let other_authority = TestFederation::with(&["a1"]);
    let addr = other_authority.server("a1").me().addr.to_string();
    let mut federation = TestFederation::new();
    federation.start("b1", "127.0.0.1:0".parse().unwrap(), vec![addr.clone()]);

    let reported = async {
        loop {
            let report = federation.server("b1").report().await.unwrap();
            if report.failed_joins.get(&addr).is_some_and(|reason| reason.contains("certificate")) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(LIVENESS, reported).await.unwrap();
}
