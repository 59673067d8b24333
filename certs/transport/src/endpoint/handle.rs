//! The handle to a UDP socket with all its connections.
//!
//! Peers are identified by their addresses. A peer behind a gateway has a virtual address, to which
//! no packet is sent. Draining a connection means closing it when it has no more calls. A channel
//! is a long-lived stream that carries many short calls.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use certs::{expiry::ChainCertificate, store::WallClock};
use quinn::{SendDatagramError, TokioRuntime};
use rand::{Rng, SeedableRng, rngs::SmallRng};
use tokio::{sync::watch, time::timeout};

use super::{
    listener::Listener,
    path::PeerPath,
    state::{EndpointState, drain},
    table::PeerTable,
    tcp_listener,
};
use crate::{
    calls::{call, link::LinkConnection},
    config::{LinkConfig, LinkTarget},
    connections::{
        close::CloseCode,
        heartbeat::{HeartbeatRate, Initiator},
        local_node::{LocalNode, RejectedPeer},
        routes::GatewayRoutes,
        settings,
    },
    error::{CallError, DatagramError, EndpointError},
    frames::datagram::{DATAGRAM_TAG_LEN, Datagram},
    service::{LinkReply, LinkRequest},
    sockets::SocketFactory,
};

/// How long a shutdown waits for the peers to be notified.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects to peers over one UDP socket. Clones are handles to the same endpoint.
#[derive(Clone)]
pub struct LinkEndpoint(pub(crate) Arc<EndpointState>);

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
        let settings = settings::endpoint(&config.me, &config.keys, &mut random);
        let server = settings::server(&config)?;

        let bind_error = |source| EndpointError::Bind { addr: config.addr, source };
        let socket = sockets.udp(config.addr).map_err(bind_error)?;
        let runtime = Arc::new(TokioRuntime);
        let quic =
            quinn::Endpoint::new_with_abstract_socket(settings, Some(server), socket, runtime)
                .map_err(bind_error)?;
        let tcp_sockets = sockets.tcp();
        let tcp =
            tcp_listener::listen(&*tcp_sockets, &config, quic.local_addr().map_err(bind_error)?);

        let table = PeerTable::new(config.profile, random);
        let node = LocalNode::new(config, tcp_sockets, instance);
        let shared = Arc::new(EndpointState::new(node, quic, table));

        let endpoint = LinkEndpoint(Arc::clone(&shared));
        Ok((endpoint, Listener { _tasks: shared.node.closing.clone().drop_guard(), shared, tcp }))
    }

    pub fn local_addr(&self) -> SocketAddr {
        // The socket is open as long as the endpoint exists.
        self.0.quic.local_addr().unwrap_or(self.0.node.config.addr)
    }

    /// Returns the node's wall clock. It is used to check certificates, and servers also use it for
    /// ACLs, autopilot and the mesh authority.
    pub fn clock(&self) -> WallClock {
        self.0.node.config.keys.clock()
    }

    /// Returns the certificate of this node's chain that expires first, which may be a CA.
    pub fn earliest_expiry(&self) -> ChainCertificate {
        self.0.node.config.keys.earliest_expiry()
    }

    /// Returns the last peer whose certificate this endpoint has rejected in an incoming handshake.
    pub fn last_rejected_peer(&self) -> Option<RejectedPeer> {
        self.0.node.last_rejected.lock().clone()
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
        call::call(&self.0.node, &connection, request).await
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
            self.0.node.spawn(drain(connection, CloseCode::Duplicate, reason, || false));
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
            self.0.node.spawn(Arc::clone(&self.0).maintain_connection(to.clone(), wanted));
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
        self.0.node.spawn(drain(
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
        Some(connection.quic.stats().udp_rx.datagrams + connection.channels.replies())
    }

    #[cfg(test)]
    pub(crate) fn has_channel(&self, to: &LinkTarget) -> bool {
        let connection = self.0.existing_connection(to).and_then(Result::ok);
        connection.is_some_and(|connection| connection.channels.select(0).is_some())
    }

    #[cfg(test)]
    pub(crate) fn replies(&self, to: &LinkTarget) -> u64 {
        let connection = self.0.existing_connection(to).and_then(Result::ok);
        connection.map_or(0, |connection| connection.channels.replies())
    }

    /// Returns the state of all peers that are connected or being dialled, and of those that are
    /// remembered as down, sorted by address.
    pub fn paths(&self) -> Vec<PeerPath> {
        self.0.table.lock().paths()
    }

    /// Tells whether a peer has rejected the certificate of this node as revoked, and none has connected since.
    pub fn is_revoked(&self) -> bool {
        self.0.table.lock().is_revoked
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
