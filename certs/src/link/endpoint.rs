//! A UDP socket with all its connections, and the handle to use them.
//!
//! Peers are identified by their addresses. A peer behind a gateway has a virtual address, to which
//! no packet is sent. Draining a connection means closing it when it has no more calls. A channel
//! is a long-lived stream that carries many short calls.

mod listener;
pub(super) mod release;

use std::{
    future::Future,
    hash::{DefaultHasher, Hash, Hasher},
    net::SocketAddr,
    sync::{Arc, Weak, atomic::AtomicBool},
    time::Duration,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{SendDatagramError, TokioRuntime, VarInt};
use rand::{Rng, SeedableRng, rngs::SmallRng};
use rustls::pki_types::CertificateDer;
use tokio::{
    sync::{SetOnce, watch},
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use topology::NodeRole;
use tracing::{debug, warn};

pub use self::listener::Listener;
use crate::{
    coarse_timer::CoarseTimer,
    error::{CallError, DatagramError, EndpointError},
    expiry::ChainCertificate,
    identity::Identity,
    link::{
        HeartbeatRate, LinkConfig, LinkReply, LinkRequest, LinkTarget, PeerPath, PeerService,
        SocketFactory,
        admission::HandshakeAdmission,
        call,
        certificate_monitor::peer_chain,
        channel::tcp,
        connection::{CloseCode, LinkConnection},
        enrolment::EnrolmentAcceptor,
        frame::{DATAGRAM_TAG_LEN, Datagram},
        handshake_queue::HandshakeQueue,
        heartbeat::Initiator,
        reminders::OwnPayload,
        routes::{GatewayFailures, GatewayRoutes},
        sockets::TcpSockets,
        table::{DisplacedConnection, LiveConnections, PeerTable},
        transport::{self},
    },
    metrics::RejectionReason,
    store::WallClock,
    wake_queue::WakeQueue,
    warning_limiter::WarningLimiter,
};

/// How long a shutdown waits for the peers to be notified.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval at which a replaced or unused connection is checked. It stays open at least this long,
/// so that the peer learns of the replacement, and callers that are about to use the old connection
/// can continue.
const DRAIN_INTERVAL: Duration = Duration::from_secs(3);

/// How many woken tasks that serve client agents may run ahead of any other task. The rest wait in
/// a queue, so that thousands of agents cannot delay Raft's heartbeats.
const CLIENT_TURNS: usize = 16;

/// Connects to peers over one UDP socket. Clones are handles to the same endpoint.
#[derive(Clone)]
pub struct LinkEndpoint(pub(super) Arc<EndpointState>);

/// State that is shared by the endpoint's tasks.
pub(super) struct EndpointState {
    pub(super) config: LinkConfig,
    pub(super) quic: quinn::Endpoint,
    pub(super) tcp: Arc<dyn TcpSockets>,
    /// Set by [`Listener::serve`], which owns the service. Earlier requests wait for it.
    pub(super) service: SetOnce<Weak<dyn PeerService>>,
    /// Set by [`Listener::with_enrolment`].
    enrolment: SetOnce<EnrolmentAcceptor>,
    /// Random number of this start; distinguishes a restarted peer from a second connection.
    pub(super) instance: u64,
    /// A copy of [`PeerTable::live()`], so that calls find their connection without a lock.
    pub(super) live_connections: ArcSwap<LiveConnections>,
    /// Whether new agents are refused, because [`LinkEndpoint::release_clients`] was called.
    is_stopping: AtomicBool,
    /// Cancelled when the endpoint closes, which ends the tasks of [`Self::spawn`].
    pub(super) closing: CancellationToken,
    pub(super) routes: ArcSwap<GatewayRoutes>,
    pub(super) gateway_failures: Mutex<GatewayFailures>,
    pub(super) table: Mutex<PeerTable>,
    pub(super) timer: Arc<CoarseTimer>,
    /// Wakes the tasks that serve the requests of client agents, only `CLIENT_TURNS` at a time.
    woken: WakeQueue,
    pub(super) payload: Mutex<OwnPayload>,
    warnings: Mutex<WarningLimiter>,
    admission: Mutex<HandshakeAdmission>,
    handshake_queue: HandshakeQueue,
    /// The counter that [`LinkEndpoint::changes`] returns.
    pub(super) changes: watch::Sender<u64>,
}

impl LinkEndpoint {
    /// Binds the UDP port, and on a server in a LAN also the TCP port if possible. Fails if the
    /// certificate does not match `config.me`. Must be called within a tokio runtime.
    ///
    /// The endpoint accepts connections while [`Listener::serve`] runs. Dropping the listener closes
    /// the endpoint.
    pub fn bind(
        config: LinkConfig,
        sockets: &dyn SocketFactory,
    ) -> Result<(LinkEndpoint, Listener), EndpointError> {
        check_identity(&config)?;
        let mut random = match config.seed {
            Some(seed) => SmallRng::seed_from_u64(seed ^ start_hash(&config)),
            None => rand::make_rng(),
        };
        let instance = random.next_u64();
        let settings = transport::endpoint(&config.me, &config.keys, &mut random);
        let server = transport::server(&config)?;
        let bind_error = |source| EndpointError::Bind { addr: config.addr, source };
        let socket = sockets.udp(config.addr).map_err(bind_error)?;
        let runtime = Arc::new(TokioRuntime);
        let quic =
            quinn::Endpoint::new_with_abstract_socket(settings, Some(server), socket, runtime)
                .map_err(bind_error)?;
        let tcp_sockets = sockets.tcp();
        let tcp = tcp::listen(&*tcp_sockets, &config, quic.local_addr().map_err(bind_error)?);
        let shared = Arc::new(EndpointState {
            table: Mutex::new(PeerTable::new(config.profile, random)),
            config,
            quic,
            tcp: tcp_sockets,
            service: SetOnce::new(),
            enrolment: SetOnce::new(),
            instance,
            live_connections: ArcSwap::default(),
            is_stopping: AtomicBool::new(false),
            closing: CancellationToken::new(),
            routes: ArcSwap::default(),
            gateway_failures: Mutex::default(),
            timer: Arc::default(),
            woken: WakeQueue::new(CLIENT_TURNS),
            payload: Mutex::default(),
            warnings: Mutex::default(),
            admission: Mutex::default(),
            handshake_queue: HandshakeQueue::new(),
            changes: watch::Sender::new(0),
        });
        let endpoint = LinkEndpoint(Arc::clone(&shared));
        Ok((endpoint, Listener { _tasks: shared.closing.clone().drop_guard(), shared, tcp }))
    }

    pub fn local_addr(&self) -> SocketAddr {
        // The socket is open as long as the endpoint exists.
        self.0.quic.local_addr().unwrap_or(self.0.config.addr)
    }

    /// Returns the node's wall clock. It is used to check certificates, and servers also use it for
    /// ACLs, autopilot and the mesh authority.
    pub fn clock(&self) -> WallClock {
        self.0.config.keys.clock()
    }

    /// Returns the certificate of this node's chain that expires first, which may be a CA.
    pub fn earliest_expiry(&self) -> ChainCertificate {
        self.0.config.keys.earliest_expiry()
    }

    /// Returns how long all certificates of this node's chain remain valid; zero if one has expired.
    pub fn certificate_life(&self) -> Duration {
        let end = self.earliest_expiry().validity.not_after;
        (end - self.clock().now()).try_into().unwrap_or_default()
    }

    /// Sends a request and waits for its reply until the deadline, or longer while a long request
    /// or reply is still being transferred. Connects first if necessary, but fails at once during
    /// the backoff after a failed attempt. Dropping the future cancels the request at the peer.
    pub async fn call(
        &self,
        to: &LinkTarget,
        request: LinkRequest,
    ) -> Result<LinkReply, CallError> {
        let connection = match self.0.existing_connection(to) {
            Some(open) => open?,
            None => Box::pin(self.0.connect_to(to, request.deadline)).await?,
        };
        call::call(&self.0, &connection, request).await
    }

    /// Replaces the gateway routes, and ends the backoff of peers whose gateways are new or have
    /// changed. A connection that a peer has dialled is drained if the routes give that peer another
    /// address. All other connections stay open.
    pub fn set_routes(&self, routes: GatewayRoutes) {
        self.0.gateway_failures.lock().retain_known(&routes);
        let before = self.0.routes.swap(Arc::new(routes.clone()));
        let mut table = self.0.table.lock();
        for addr in routes.changed_since(&before) {
            table.reset_backoff(addr);
        }
        let live = table.live().clone();
        drop(table);
        // A peer that connected through a gateway before the route was known must reconnect, so
        // that both sides use the same address for it.
        let has_other_addr = |connection: &&Arc<LinkConnection>| {
            let known = routes.addr_of(&connection.peer);
            connection.initiator == Initiator::Remote
                && known.is_some_and(|known| known != connection.addr)
        };
        for connection in live.values().filter(has_other_addr).cloned() {
            let reason = "the peer has a new address";
            self.0.spawn(drain(connection, CloseCode::Duplicate, reason, || false));
        }
    }

    /// Returns the gateways of a peer; `None` if the routes have no entry for it. The peer is then
    /// dialled directly, unless its address is virtual.
    pub fn gateways(&self, addr: SocketAddr) -> Option<Arc<[SocketAddr]>> {
        self.0.routes.load().gateways(addr)
    }

    /// Keeps a connection to a peer until [`LinkEndpoint::disconnect`]; dials in the background,
    /// and reconnects when it is lost. Does nothing if the address is already kept connected, even
    /// if `to` expects another identity.
    pub fn connect(&self, to: &LinkTarget) {
        if let Some(wanted) = self.0.table.lock().keep_connected(to) {
            self.0.spawn(Arc::clone(&self.0).maintain_connection(to.clone(), wanted));
        }
    }

    /// Keeps a connection to a peer with this heartbeat rate, until
    /// [`LinkEndpoint::stop_monitoring`] or [`LinkEndpoint::disconnect`].
    pub fn monitor(&self, to: &LinkTarget, rate: HeartbeatRate) {
        self.connect(to);
        self.set_heartbeat_rate(to.addr, rate);
    }

    /// Changes the heartbeat rate for a peer. Has no effect unless the peer is kept connected
    /// ([`LinkEndpoint::connect`]).
    pub fn set_heartbeat_rate(&self, addr: SocketAddr, rate: HeartbeatRate) {
        self.0.table.lock().set_heartbeat_rate(addr, rate);
    }

    /// Reverts [`LinkEndpoint::monitor`] or `connect`: resets the heartbeat rate and stops
    /// reconnecting, but does not close the connection. On the WAN, the connection times out when
    /// neither side uses it; in a LAN, heartbeats keep it open.
    pub fn stop_monitoring(&self, to: &LinkTarget) {
        self.0.table.lock().stop_keeping(to.addr);
    }

    /// Reverts [`LinkEndpoint::connect`], and closes the connection if this node dialled it.
    /// Pending calls then fail. A connection to a peer that was not kept connected stays open.
    pub fn disconnect(&self, to: &LinkTarget) {
        let connection = self.0.table.lock().disconnect(to.addr);
        if let Some(connection) = connection {
            connection.close(CloseCode::Unwanted, "closed because it was unused");
        }
        self.0.notify_change();
    }

    /// Reverts [`LinkEndpoint::connect`]. A connection that this node dialled, even just for a
    /// call, is closed when it has no more calls, at the earliest after 3 s, unless the peer is
    /// kept connected again by then.
    pub fn disconnect_when_idle(&self, to: &LinkTarget) {
        let Some(connection) = self.0.table.lock().disconnect_when_idle(to.addr) else { return };
        let shared = Arc::clone(&self.0);
        let addr = to.addr;
        let is_kept = move || shared.table.lock().is_wanted(addr);
        self.0.spawn(drain(
            connection,
            CloseCode::Unwanted,
            "closed because it was unused",
            is_kept,
        ));
    }

    /// Sends a datagram, which may be lost. Without a connection, it fails with `NoPath` instead of
    /// waiting, and the peer is dialled unless its backoff still lasts.
    pub fn datagram(&self, to: &LinkTarget, data: Bytes) -> Result<(), DatagramError> {
        let Some(Ok(connection)) = self.0.existing_connection(to) else {
            // [`LinkEndpoint::paths`] contains the reason if this fails.
            let _ = self.0.dial_state(to);
            return Err(DatagramError::NoPath);
        };
        let packet = connection.quic.max_datagram_size().ok_or(DatagramError::NoPath)?;
        let len_max = packet.saturating_sub(DATAGRAM_TAG_LEN);
        if data.len() > len_max {
            return Err(DatagramError::TooLarge { len_max });
        }
        connection.quic.send_datagram(Datagram::Application(data).encode()).map_err(|error| {
            match error {
                SendDatagramError::TooLarge => DatagramError::TooLarge { len_max },
                _ => DatagramError::NoPath,
            }
        })
    }

    pub fn is_connected(&self, to: &LinkTarget) -> bool {
        matches!(self.0.existing_connection(to), Some(Ok(_)))
    }

    /// Returns the number of UDP packets plus the number of reply frames on channels that were
    /// received on the current connection to a peer; `None` without a connection. A live peer
    /// acknowledges a request soon, even if the reply takes longer.
    pub fn packets_received(&self, to: &LinkTarget) -> Option<u64> {
        let connection = self.0.existing_connection(to)?.ok()?;
        Some(connection.quic.stats().udp_rx.datagrams + connection.replies())
    }

    #[cfg(test)]
    pub(super) fn has_channel(&self, to: &LinkTarget) -> bool {
        let connection = self.0.existing_connection(to).and_then(Result::ok);
        connection.is_some_and(|connection| connection.channels.select(0).is_some())
    }

    #[cfg(test)]
    pub(super) fn replies(&self, to: &LinkTarget) -> u64 {
        let connection = self.0.existing_connection(to).and_then(Result::ok);
        connection.map_or(0, |connection| connection.replies())
    }

    /// Returns the state of all peers that are connected or being dialled, and of those that are
    /// remembered as down, sorted by address.
    pub fn paths(&self) -> Vec<PeerPath> {
        self.0.table.lock().paths()
    }

    /// Spreads the retries to failed peers over time, because thousands of agents would otherwise
    /// keep their servers busy with refusals. Zero turns this off.
    ///
    /// While no peer is connected, the peers are dialled one at a time, each after a random delay
    /// of up to `spread`. While a peer is connected, the delay is up to eight times as long. Calls
    /// to a peer fail until its retry is due. When the last connection is lost, the other peers may
    /// be dialled at once.
    pub fn spread_retries(&self, spread: Duration) {
        self.0.table.lock().retry_spread = spread;
    }

    /// Returns the number of connections, including those that are in their handshake or being
    /// closed.
    pub fn open_connections(&self) -> usize {
        self.0.quic.open_connections()
    }

    /// Returns a counter that is incremented when a connection goes up or down, an attempt to dial
    /// starts or ends, or the heartbeat payload of a peer changes.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// Closes the endpoint and all its connections permanently, and sends the reason to the peers.
    /// Takes at most a second.
    pub async fn shutdown(&self, reason: &str) {
        self.0.close(reason);
        // Unreachable peers are not notified.
        let _ = timeout(SHUTDOWN_TIMEOUT, self.0.quic.wait_idle()).await;
    }
}

impl EndpointState {
    /// Runs work for a peer with this `role`. Work for a server runs directly. Work for client
    /// agents is woken only a few tasks at a time, so that it cannot delay the Raft messages of
    /// servers.
    pub(super) async fn serve_in_turn(
        &self,
        role: NodeRole,
        work: impl Future<Output = ()> + Unpin,
    ) {
        if role == NodeRole::Server { work.await } else { self.woken.run(work).await }
    }

    /// Returns the service; `None` before [`Listener::serve`] and after its end.
    pub(super) fn service(&self) -> Option<Arc<dyn PeerService>> {
        self.service.get().and_then(Weak::upgrade)
    }

    /// Marks the gateway through which this node dialled `connection` as failed, so that it is
    /// tried last next time. Call this when the peer has stopped responding. Does nothing for
    /// accepted or direct connections.
    pub(super) fn note_gateway_failure(&self, connection: &LinkConnection) {
        let gateway = canonical(connection.quic.remote_address());
        if connection.initiator == Initiator::Local && gateway != connection.addr {
            self.gateway_failures.lock().failed(Instant::now(), gateway);
        }
    }

    pub(super) fn notify_change(&self) {
        self.changes.send_modify(|changes| *changes = changes.wrapping_add(1));
    }

    /// Runs a task until the endpoint shuts down.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let closing = self.closing.clone();
        tokio::spawn(closing.run_until_cancelled_owned(task));
    }

    fn close(&self, reason: &str) {
        self.closing.cancel();
        let code = VarInt::from_u32(CloseCode::Shutdown as u32);
        self.quic.close(code, reason.as_bytes());
    }

    /// Starts to use a connection after the first heartbeat of the peer, unless an existing duplicate
    /// is preferred. Drains the unused duplicate if this node dialled it, and closes the old connection
    /// of a restarted peer. `instance` is the peer's instance number.
    pub(super) fn publish(self: &Arc<Self>, connection: &Arc<LinkConnection>, instance: u64) {
        let displaced = {
            let mut table = self.table.lock();
            let displaced = table.publish(Instant::now(), self.instance, connection, instance);
            self.live_connections.store(Arc::new(table.live().clone()));
            displaced
        };
        match displaced {
            DisplacedConnection::None => {}
            DisplacedConnection::Drain(connection) => {
                let reason = "duplicate connection to the same peer";
                self.spawn(drain(connection, CloseCode::Duplicate, reason, || false));
            }
            DisplacedConnection::Close(connection) => {
                connection.close(CloseCode::Replaced, "the peer was restarted");
            }
        }
        debug!(peer = %connection.peer, addr = %connection.addr, "connected");
        self.notify_change();
    }

    pub(super) fn connection_ended(&self, connection: &Arc<LinkConnection>) {
        let reason = connection.close_reason();
        if connection.timed_out() {
            self.note_gateway_failure(connection);
        }
        let used = {
            let mut table = self.table.lock();
            let used = table.connection_ended(Instant::now(), connection, Arc::clone(&reason));
            self.live_connections.store(Arc::new(table.live().clone()));
            used
        };
        if used {
            debug!(peer = %connection.peer, addr = %connection.addr, %reason, "connection ended");
            self.notify_change();
        }
    }

    /// Logs `what` as a warning, unless one with the same IP address and `reason` was logged within
    /// a minute, or too many different warnings were.
    pub(super) fn warn_once(&self, addr: SocketAddr, what: &str, reason: &str) {
        if self.warnings.lock().should_log(Instant::now(), addr.ip(), reason) {
            warn!(%addr, reason, me = %self.config.me, "{what}");
        }
    }

    /// Counts a rejected handshake in the metrics; does nothing for `None`.
    pub(super) fn count_rejection(&self, reason: Option<RejectionReason>) {
        if let Some(reason) = reason {
            self.config.keys.metrics().count_rejection(reason);
        }
    }

    /// Reads the peer's identity from its certificate.
    pub(super) fn peer_of(&self, quic: &quinn::Connection) -> Result<Identity, String> {
        self.identity_of(&peer_chain(quic))
    }

    pub(super) fn identity_of(&self, chain: &[CertificateDer<'_>]) -> Result<Identity, String> {
        let first = chain.first().ok_or("the peer sent no certificate")?;
        Identity::from_certificate(first, self.config.keys.domains())
            .map_err(|error| error.to_string())
    }
}

/// Checks a connection after each [`DRAIN_INTERVAL`], and closes it when it has no calls. Gives up and
/// leaves it open if `is_wanted` returns true. New calls are not prevented.
async fn drain(
    connection: Arc<LinkConnection>,
    close: CloseCode,
    reason: &'static str,
    is_wanted: impl Fn() -> bool,
) {
    loop {
        tokio::time::sleep(DRAIN_INTERVAL).await;
        if connection.quic.close_reason().is_some() || is_wanted() {
            return;
        }
        if connection.active_calls() == 0 {
            connection.close(close, reason);
            return;
        }
    }
}

/// Fails if this node's certificate does not match its configured identity.
fn check_identity(config: &LinkConfig) -> Result<(), EndpointError> {
    let certificate = config.keys.identity();
    let me = &config.me;
    if certificate.is_compatible_with(me) {
        return Ok(());
    }
    Err(EndpointError::IdentityMismatch {
        certificate: certificate.to_string(),
        node: me.to_string(),
    })
}

/// Returns a hash that differs between nodes and starts, so that all nodes of a simulation can use
/// the same seed.
fn start_hash(config: &LinkConfig) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&config.me, config.addr, config.keys.clock().now()).hash(&mut hasher);
    hasher.finish()
}

/// Converts IPv4-mapped IPv6 addresses to IPv4, which occur on dual-stack sockets.
pub(super) fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}
