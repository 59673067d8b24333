//! Test nodes: an authority, certificates, endpoints and a service whose behaviour depends on the
//! request.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm},
    identity::{Identity, IdentityDomains},
    store::{KeyStore, PemBundle, WallClock},
    verify::{AcceptPolicy, ExpectedPeer},
};
use parking_lot::Mutex;
use simulated_network::{Link, SimulatedNetwork};
use time::OffsetDateTime;
use tokio::{
    sync::{Notify, mpsc},
    task::JoinHandle,
    time::Instant,
};
use topology::{Datacenter, NodeName, NodeRole};

use crate::{
    config::{LinkConfig, LinkLimits, LinkTarget, NetworkProfile},
    endpoint::{handle::LinkEndpoint, listener::Listener, path::PeerPath},
    enroll::EnrolmentServer,
    error::CallError,
    progress::Progress,
    service::{LinkReply, LinkRequest, PeerService, ReplyFuture, RequestKind, ServiceRejection},
    sockets::SocketFactory,
};

pub(super) const ECHO: RequestKind = RequestKind(1);
pub(super) const HANG: RequestKind = RequestKind(2);
pub(super) const REJECT: RequestKind = RequestKind(3);
pub(super) const LENGTH: RequestKind = RequestKind(4);
/// Answers with as many bytes as the request names.
pub(super) const LONG_REPLY: RequestKind = RequestKind(5);
/// Waits for a transfer of another node, which advances for a minute and then stalls unless the request is empty.
pub(super) const FORWARD: RequestKind = RequestKind(6);

pub(super) const DAYS: u32 = 365;

pub(super) fn start() -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap()
}

pub(super) fn dc(name: &str) -> Datacenter {
    Datacenter::new(name).unwrap()
}

pub(super) fn identity(dc_name: &str, role: NodeRole, node: &str) -> Identity {
    Identity::new(dc(dc_name), role, Some(NodeName::new(node).unwrap()))
}

pub(super) fn server(dc_name: &str, node: &str) -> Identity {
    identity(dc_name, NodeRole::Server, node)
}

pub(super) fn authority() -> Authority {
    Authority::create("test", KeyAlgorithm::Ed25519, start(), DAYS).unwrap()
}

pub(super) fn bundle(issuer: &Authority, me: &Identity, trusted: &[&Authority]) -> PemBundle {
    bundle_at(issuer, me, trusted, start())
}

pub(super) fn bundle_at(
    issuer: &Authority,
    me: &Identity,
    trusted: &[&Authority],
    now: OffsetDateTime,
) -> PemBundle {
    let issued = issuer.issue(&CertificateSubject::new(me.clone()), now, DAYS).unwrap();
    PemBundle {
        certificates: issued.certificate_pem,
        key: issued.key_pem,
        authorities: trusted.iter().map(|ca| ca.certificate_pem().to_owned()).collect(),
    }
}

pub(super) fn clock() -> WallClock {
    WallClock::Simulated { start: start() + Duration::from_secs(3600), at: Instant::now() }
}

pub(super) fn keys(bundle: PemBundle) -> KeyStore {
    KeyStore::from_memory(bundle, IdentityDomains::default(), clock()).unwrap()
}

/// A service whose behaviour depends on the request kind, with counters for tests.
pub(super) struct ScriptedService {
    pub(super) heartbeat_payload: Mutex<Bytes>,
    pub(super) hanging: Arc<AtomicUsize>,
    pub(super) dropped: Arc<Notify>,
    pub(super) answered: AtomicUsize,
    datagrams: mpsc::UnboundedSender<(Identity, Bytes)>,
}

struct HangingCall {
    count: Arc<AtomicUsize>,
    dropped: Arc<Notify>,
}

impl Drop for HangingCall {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::SeqCst);
        self.dropped.notify_one();
    }
}

impl PeerService for ScriptedService {
    fn call(&self, _peer: Arc<Identity>, _from: SocketAddr, request: LinkRequest) -> ReplyFuture {
        self.answered.fetch_add(1, Ordering::SeqCst);
        let guard = (request.kind == HANG).then(|| {
            self.hanging.fetch_add(1, Ordering::SeqCst);
            HangingCall { count: Arc::clone(&self.hanging), dropped: Arc::clone(&self.dropped) }
        });
        Box::pin(async move {
            match request.kind {
                ECHO => Ok(request.body),
                LENGTH => Ok(Bytes::from(request.body.len().to_string())),
                LONG_REPLY => {
                    Ok(vec![7; String::from_utf8_lossy(&request.body).parse().unwrap()].into())
                }
                FORWARD => {
                    for _ in 0..60 {
                        Progress::current().record();
                        tokio::time::sleep(Duration::from_secs(1)).await;
                    }
                    if request.body.is_empty() {
                        Ok(request.body)
                    } else {
                        std::future::pending().await
                    }
                }
                HANG => {
                    let _guard = guard;
                    std::future::pending().await
                }
                _ => Err(ServiceRejection::new(99, "no such kind")),
            }
        })
    }

    fn datagram(&self, peer: &Identity, _from: SocketAddr, data: Bytes) {
        self.datagrams.send((peer.clone(), data)).unwrap();
    }

    fn heartbeat_payload(&self) -> Bytes {
        self.heartbeat_payload.lock().clone()
    }
}

pub(super) struct LinkNode {
    pub(super) me: Identity,
    pub(super) keys: KeyStore,
    pub(super) endpoint: LinkEndpoint,
    pub(super) service: Arc<ScriptedService>,
    pub(super) datagrams: mpsc::UnboundedReceiver<(Identity, Bytes)>,
    pub(super) run: JoinHandle<()>,
}

impl LinkNode {
    pub(super) fn start(
        network: &SimulatedNetwork,
        addr: &str,
        me: &Identity,
        keys: KeyStore,
        seed: u64,
    ) -> Self {
        // A restarted node takes over its address.
        let socket: SocketAddr = addr.parse().unwrap();
        if network.bind_udp(socket).is_err() {
            network.remove_host(socket.ip());
        }
        Self::over(network, addr, me, keys, seed)
    }

    pub(super) fn over(
        sockets: &dyn SocketFactory,
        addr: &str,
        me: &Identity,
        keys: KeyStore,
        seed: u64,
    ) -> Self {
        let accept = AcceptPolicy::Datacenter(me.dc.clone());
        Self::accepting(sockets, addr, me, keys, seed, accept)
    }

    pub(super) fn accepting(
        sockets: &dyn SocketFactory,
        addr: &str,
        me: &Identity,
        keys: KeyStore,
        seed: u64,
        accept: AcceptPolicy,
    ) -> Self {
        Self::with_listener(sockets, addr, me, keys, seed, accept, |listener| listener)
    }

    /// Starts a server that also issues certificates.
    pub(super) fn issuing(
        sockets: &dyn SocketFactory,
        addr: &str,
        me: &Identity,
        keys: KeyStore,
        enrolment: EnrolmentServer,
    ) -> Self {
        let accept = AcceptPolicy::Datacenter(me.dc.clone());
        Self::with_listener(sockets, addr, me, keys, 1, accept, |listener| {
            listener.with_enrolment(enrolment).unwrap()
        })
    }

    fn with_listener(
        sockets: &dyn SocketFactory,
        addr: &str,
        me: &Identity,
        keys: KeyStore,
        seed: u64,
        accept: AcceptPolicy,
        prepare: impl FnOnce(Listener) -> Listener,
    ) -> Self {
        let (sender, datagrams) = mpsc::unbounded_channel();
        let service = Arc::new(ScriptedService {
            heartbeat_payload: Mutex::default(),
            hanging: Arc::default(),
            dropped: Arc::default(),
            answered: AtomicUsize::new(0),
            datagrams: sender,
        });
        let profile =
            if accept == AcceptPolicy::Servers { NetworkProfile::Wan } else { NetworkProfile::Lan };
        let config = LinkConfig {
            addr: addr.parse().unwrap(),
            me: me.clone(),
            keys: keys.clone(),
            accept,
            profile,
            seed: Some(seed),
            limits: LinkLimits::default(),
        };
        let (endpoint, listener) = LinkEndpoint::bind(config, sockets).unwrap();
        let run = tokio::spawn(prepare(listener).serve(service.clone()));
        Self { me: me.clone(), keys, endpoint, service, datagrams, run }
    }

    pub(super) fn target(&self) -> LinkTarget {
        let expect = ExpectedPeer {
            dc: Some(self.me.dc.clone()),
            role: self.me.role,
            node: self.me.node.clone(),
        };
        LinkTarget { addr: self.endpoint.local_addr(), expect }
    }

    pub(super) async fn call(
        &self,
        to: &LinkNode,
        kind: RequestKind,
        body: &[u8],
    ) -> Result<Bytes, CallError> {
        self.call_target(&to.target(), kind, Bytes::copy_from_slice(body)).await
    }

    pub(super) async fn call_target(
        &self,
        to: &LinkTarget,
        kind: RequestKind,
        body: Bytes,
    ) -> Result<Bytes, CallError> {
        let deadline = Instant::now() + Duration::from_secs(20);
        let LinkReply { body } =
            self.endpoint.call(to, LinkRequest { kind, deadline, body }).await?;
        Ok(body)
    }

    pub(super) fn path_to(&self, addr: SocketAddr) -> Option<PeerPath> {
        self.endpoint.paths().into_iter().find(|path| path.addr == addr)
    }

    /// Waits until the state of a peer meets a condition. Returns the state.
    pub(super) async fn path_when(
        &self,
        addr: SocketAddr,
        wanted: impl Fn(&PeerPath) -> bool,
    ) -> PeerPath {
        let mut changes = self.endpoint.changes();
        let found = async {
            loop {
                match self.path_to(addr) {
                    Some(path) if wanted(&path) => return path,
                    _ => changes.changed().await.unwrap(),
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), found).await.expect("condition not met")
    }
}

/// Creates two servers in one datacenter.
pub(super) fn pair(network: &SimulatedNetwork) -> (LinkNode, LinkNode) {
    let ca = authority();
    let a = server("dc1", "a");
    let b = server("dc1", "b");
    let one = LinkNode::start(network, "10.0.0.1:8300", &a, keys(bundle(&ca, &a, &[&ca])), 1);
    let two = LinkNode::start(network, "10.0.0.2:8300", &b, keys(bundle(&ca, &b, &[&ca])), 2);
    (one, two)
}

/// Creates two servers in different datacenters.
pub(super) fn wan_pair(network: &SimulatedNetwork) -> (LinkNode, LinkNode) {
    let ca = authority();
    let start = |addr: &str, me: Identity, seed| {
        let keys = keys(bundle(&ca, &me, &[&ca]));
        LinkNode::accepting(network, addr, &me, keys, seed, AcceptPolicy::Servers)
    };
    let one = start("10.0.1.1:8302", server("dc1", "a"), 1);
    (one, start("10.0.2.1:8302", server("dc2", "b"), 2))
}

pub(super) fn network() -> SimulatedNetwork {
    network_with_latency(Duration::from_millis(1))
}

pub(super) fn network_with_latency(latency: Duration) -> SimulatedNetwork {
    SimulatedNetwork::new(1, Link::LOOPBACK.with_latency(latency))
}
