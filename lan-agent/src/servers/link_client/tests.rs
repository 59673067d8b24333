//! A client agent and servers over real links on loopback.

use std::collections::BTreeMap;

use api::{
    acl::Secret,
    rpc::{Blocking, Consistency, Operation, RecordRead, RecordWrite, RequestId, TraceId, wire},
};
use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm},
    identity::{Identity, IdentityDomains},
    store::{KeyStore, PemBundle, WallClock},
    verify::AcceptPolicy,
};
use time::OffsetDateTime;
use tokio::sync::Semaphore;
use topology::{MemberStatus, NodeId, NodeName, NodeRole, PoolMember};
use transport::{LinkLimits, error::CallEffect, sockets::KernelSockets};
use uuid::Uuid;

use super::{
    attempts::{RequestAttempts, admit_effect},
    *,
};
use crate::{
    pool::{self, PoolPublisher},
    servers::leader::heartbeat_payload,
};

fn dc() -> Datacenter {
    "dc1".parse().unwrap()
}

fn endpoint(authority: &Authority, me: Identity, service: Arc<dyn PeerService>) -> LinkEndpoint {
    let start = OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap();
    let issued = authority.issue(&CertificateSubject::new(me.clone()), start, 30).unwrap();
    let bundle = PemBundle {
        certificates: issued.certificate_pem,
        key: issued.key_pem,
        authorities: vec![authority.certificate_pem().to_owned()],
    };
    let start = start + Duration::from_secs(60);
    let clock = WallClock::Simulated { start, at: Instant::now() };
    let config = transport::LinkConfig {
        addr: "127.0.0.1:0".parse().unwrap(),
        me,
        keys: KeyStore::from_memory(bundle, IdentityDomains::default(), clock).unwrap(),
        accept: AcceptPolicy::Datacenter(dc()),
        profile: transport::NetworkProfile::Lan,
        seed: None,
        limits: LinkLimits::default(),
    };
    let (endpoint, listener) = LinkEndpoint::bind(config, &KernelSockets).unwrap();
    tokio::spawn(listener.serve(service));
    endpoint
}

/// Answers with its name. Blocking queries with index 1 and reads of the key `hang` never complete.
struct NamedServer {
    name: &'static str,
    reply: Result<(), RpcError>,
    hanging: Arc<Semaphore>,
    leader: Arc<Mutex<Option<NodeName>>>,
}

impl PeerService for NamedServer {
    fn call(&self, _peer: Arc<Identity>, _from: SocketAddr, request: LinkRequest) -> ReplyFuture {
        assert_eq!(request.kind, RPC);
        let reply = self.reply.clone().map(|()| Answer::plain(self.name));
        let hanging = self.hanging.clone();
        Box::pin(async move {
            let request = wire::decode_request(&request.body, Instant::now()).unwrap();
            let hangs = matches!(&request.operation, Operation::Read(RecordRead::KvGet { key, .. }) if key == "hang");
            if hangs || request.blocking.is_some_and(|blocking| blocking.index == 1) {
                hanging.add_permits(1);
                std::future::pending::<()>().await;
            }
            Ok(wire::encode_reply(&reply))
        })
    }

    fn datagram(&self, _peer: &Identity, _from: SocketAddr, _data: Bytes) {}

    fn heartbeat_payload(&self) -> Bytes {
        heartbeat_payload(self.leader.lock().as_ref())
    }
}

struct LinkClientFixture {
    rpc_client: LinkRpcClient,
    servers: BTreeMap<&'static str, LinkEndpoint>,
    hanging: Arc<Semaphore>,
    /// The leader that all servers name.
    leader: Arc<Mutex<Option<NodeName>>>,
    publisher: PoolPublisher,
    _commands: tokio::sync::mpsc::Receiver<pool::PoolCommand>,
}

fn member(name: &str, link: SocketAddr) -> PoolMember {
    let profile = MemberProfile {
        name: name.parse().unwrap(),
        id: NodeId(Uuid::nil()),
        dc: dc(),
        role: NodeRole::Server,
        addr: link,
        link: Some(link),
        wan: None,
        version: "0.1.0".to_owned(),
        tags: BTreeMap::new(),
    };
    PoolMember { profile, status: MemberStatus::Alive }
}

impl LinkClientFixture {
    async fn start(replies: &[(&'static str, Result<(), RpcError>)]) -> Self {
        let start = OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap();
        let authority = Authority::create("test", KeyAlgorithm::Ed25519, start, 30).unwrap();
        let identity = |role, name: &str| Identity::new(dc(), role, Some(name.parse().unwrap()));
        let hanging = Arc::new(Semaphore::new(0));
        let leader = Arc::new(Mutex::new(Some("s1".parse().unwrap())));
        let mut servers = BTreeMap::new();
        for (name, reply) in replies {
            let reply = reply.clone();
            let hanging = hanging.clone();
            let leader = leader.clone();
            let service = Arc::new(NamedServer { name, reply, hanging, leader });
            let endpoint = endpoint(&authority, identity(NodeRole::Server, name), service);
            servers.insert(*name, endpoint);
        }
        let me = identity(NodeRole::Client, "c1");
        let client = endpoint(&authority, me, Arc::new(ClientLinkService));
        let (pool, publisher, commands) = pool::channel();
        publisher.publish(servers.iter().map(|(name, e)| member(name, e.local_addr())).collect());
        let (rpc_client, run) =
            LinkRpcClient::new(dc(), client, pool, ClusterMemory::open(dc(), None), 7);
        tokio::spawn(run);
        let changes = rpc_client.0.update_members();
        rpc_client.0.apply_changes(changes).await;
        Self { rpc_client, servers, hanging, leader, publisher, _commands: commands }
    }

    fn preferred(&self) -> String {
        self.rpc_client.0.servers.lock().next(&[], Instant::now()).unwrap().name.to_string()
    }
}

/// A request that needs the leader.
fn read(key: &str) -> RpcRequest {
    RpcRequest {
        operation: Operation::Read(RecordRead::KvGet { key: key.into(), raw: false }),
        ..request(None)
    }
}

fn request(index: Option<u64>) -> RpcRequest {
    RpcRequest {
        dc: None,
        consistency: Consistency::Default,
        max_stale: None,
        blocking: index.map(|index| Blocking { index, wait: Duration::from_secs(60) }),
        token: Secret::default(),
        trace_id: TraceId(Uuid::from_u128(1)),
        request_id: RequestId(Uuid::from_u128(2)),
        author: Default::default(),
        known_cluster: None,
        agent: Default::default(),
        deadline: Instant::now() + Duration::from_secs(60),
        operation: Operation::StatusLeader,
    }
}

#[tokio::test]
async fn preferred_server_answers() {
    let rig = LinkClientFixture::start(&[("s1", Ok(())), ("s2", Ok(()))]).await;
    for _ in 0..3 {
        let answer = rig.rpc_client.call(request(None)).await.unwrap();
        assert_eq!(answer.body, rig.preferred());
    }
}

#[tokio::test]
async fn server_errors_are_returned_unchanged() {
    let error = RpcError::NoPath { dc: "dc9".parse().unwrap(), reason: "unknown".to_owned() };
    let rig = LinkClientFixture::start(&[("s1", Err(error.clone()))]).await;
    assert_eq!(rig.rpc_client.call(request(None)).await, Err(error));
}

#[tokio::test]
async fn without_a_leader_every_server_is_tried() {
    let rig = LinkClientFixture::start(&[("s1", Err(RpcError::NoLeader)), ("s2", Ok(()))]).await;
    assert_eq!(rig.rpc_client.call(request(None)).await.unwrap().body, "s2");
    let rig = LinkClientFixture::start(&[
        ("s1", Err(RpcError::NoLeader)),
        ("s2", Err(RpcError::NoLeader)),
    ])
    .await;
    assert_eq!(rig.rpc_client.call(request(None)).await, Err(RpcError::NoLeader));
}

#[tokio::test]
async fn datacenter_is_unknown_when_no_server_knows_it() {
    let unknown = RpcError::NoPath { dc: "dc9".parse().unwrap(), reason: "unknown".to_owned() };
    let rig = LinkClientFixture::start(&[("s1", Err(unknown.clone())), ("s2", Ok(()))]).await;
    assert_eq!(rig.rpc_client.call(request(None)).await.unwrap().body, "s2");
    let rig =
        LinkClientFixture::start(&[("s1", Err(unknown.clone())), ("s2", Err(unknown.clone()))])
            .await;
    assert_eq!(rig.rpc_client.call(request(None)).await, Err(unknown));
}

#[tokio::test]
async fn request_moves_on_when_its_server_stops() {
    let mut rig = LinkClientFixture::start(&[("s1", Ok(())), ("s2", Ok(()))]).await;
    let first = rig.preferred();
    // The request hangs on the second server as well, which shows that it arrived there.
    let rpc_client = rig.rpc_client.clone();
    let calling = tokio::spawn(async move { rpc_client.call(request(Some(1))).await });
    rig.hanging.acquire().await.unwrap().forget();
    let removed = rig.servers.remove(first.as_str()).unwrap();
    removed.shutdown("test").await;
    rig.hanging.acquire().await.unwrap().forget();
    calling.abort();
    let answer = rig.rpc_client.call(request(None)).await.unwrap();
    assert_ne!(answer.body, first);
}

/// Sends a request directly to the leader, which does not answer. Then it has to move on to the
/// preferred server, although the connection to the leader is intact.
async fn leave_leader(reason: impl FnOnce(&LinkClientFixture)) {
    let rig = LinkClientFixture::start(&[("s1", Ok(())), ("s2", Ok(()))]).await;
    let preferred = rig.preferred();
    let leader = if preferred == "s1" { "s2" } else { "s1" };
    *rig.leader.lock() = Some(leader.parse().unwrap());
    while rig.rpc_client.call(read("a")).await.unwrap().body != leader {}
    assert_eq!(rig.rpc_client.call(request(None)).await.unwrap().body, preferred);
    let rpc_client = rig.rpc_client.clone();
    let calling = tokio::spawn(async move { rpc_client.call(read("hang")).await });
    rig.hanging.acquire().await.unwrap().forget();
    reason(&rig);
    rig.hanging.acquire().await.unwrap().forget();
    calling.abort();
    assert_eq!(rig.rpc_client.call(read("a")).await.unwrap().body, preferred);
}

#[tokio::test]
async fn requests_go_directly_to_the_leader_until_it_is_replaced() {
    leave_leader(|rig| *rig.leader.lock() = None).await;
}

#[tokio::test]
async fn requests_do_not_wait_for_a_leader_that_is_silent_to_others() {
    leave_leader(|rig| rig.rpc_client.0.avoid_leader()).await;
}

#[tokio::test]
async fn silent_server_is_replaced_by_another() {
    let rig = LinkClientFixture::start(&[("s1", Ok(()))]).await;
    // Receives packets and never answers.
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let alive = member("s1", rig.servers["s1"].local_addr());
    for number in 2.. {
        let silent = member(&format!("s{number}"), silent.local_addr().unwrap());
        rig.publisher.publish(vec![alive.clone(), silent]);
        rig.rpc_client.0.update_members();
        if rig.preferred() != "s1" {
            break;
        }
    }
    assert_eq!(rig.rpc_client.call(request(None)).await.unwrap().body, "s1");
}

#[tokio::test]
async fn without_servers_requests_fail_immediately() {
    let mut rig = LinkClientFixture::start(&[("s1", Ok(()))]).await;
    rig.rpc_client.call(request(None)).await.unwrap();
    let removed = rig.servers.remove("s1").unwrap();
    removed.shutdown("test").await;
    let error = rig.rpc_client.call(request(None)).await.unwrap_err();
    assert!(matches!(&error, RpcError::Disconnected(why) if why.contains("s1")), "{error}");
}

#[test]
fn error_after_lost_write_does_not_exclude_an_effect() {
    let outcome = admit_effect(CallEffect::Unknown, RpcError::NoLeader);
    assert!(!outcome.had_no_effect(), "{outcome}");
    assert_eq!(admit_effect(CallEffect::None, RpcError::NoLeader), RpcError::NoLeader);
    let write = RpcRequest {
        operation: Operation::Write(RecordWrite::KvDeleteTree { prefix: "k".into() }),
        ..request(None)
    };
    let refused = || Err(RpcError::Busy("full".into()));
    assert_eq!(RequestAttempts::new(&write).finish(refused(), 0), refused());
    let with_another_under_way = RequestAttempts::new(&write).finish(refused(), 1).unwrap_err();
    assert!(!with_another_under_way.had_no_effect(), "{with_another_under_way}");
}
