//! The state that the tasks of an endpoint share, and how a connection enters and leaves it.
//!
//! Draining a connection means closing it when it has no more calls.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use quinn::VarInt;
use tokio::{
    sync::{SetOnce, watch},
    time::Instant,
};
use tracing::debug;

use super::{
    enrolment::EnrolmentAcceptor,
    table::{DisplacedConnection, LiveConnections, PeerTable},
};
use crate::{
    calls::link::LinkConnection,
    connections::{
        admission::{AdmissionDecision, HandshakeAdmission},
        close::CloseCode,
        handshake_queue::HandshakeQueue,
        heartbeat::Initiator,
        local_node::LocalNode,
        routes::{GatewayFailures, GatewayRoutes},
    },
    service::HEARTBEAT_PAYLOAD_LEN_MAX,
};

/// Interval at which a replaced or unused connection is checked. It stays open at least this long,
/// so that the peer learns of the replacement, and callers that are about to use the old connection
/// can continue.
const DRAIN_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) struct EndpointState {
    pub(super) node: Arc<LocalNode>,
    pub(super) quic: quinn::Endpoint,
    /// Set by [`crate::Listener::with_enrolment`].
    pub(super) enrolment: SetOnce<EnrolmentAcceptor>,
    /// A copy of [`PeerTable::live()`], so that calls find their connection without a lock.
    pub(crate) live_connections: ArcSwap<LiveConnections>,
    /// Whether new agents are refused, because [`crate::LinkEndpoint::release_clients`] was called.
    pub(super) is_stopping: AtomicBool,
    pub(super) routes: ArcSwap<GatewayRoutes>,
    pub(super) gateway_failures: Mutex<GatewayFailures>,
    pub(super) table: Mutex<PeerTable>,
    pub(super) payload: Mutex<OwnPayload>,
    pub(super) admission: Mutex<HandshakeAdmission>,
    pub(super) handshake_queue: HandshakeQueue,
    /// The counter that [`crate::LinkEndpoint::changes`] returns.
    pub(super) changes: watch::Sender<u64>,
}

/// The last heartbeat payload of this node.
#[derive(Debug, Default)]
pub(super) struct OwnPayload {
    last: Bytes,
    /// How often the payload has changed since the start.
    pub(super) changes: u64,
}

impl OwnPayload {
    fn record(&mut self, payload: &Bytes) {
        self.changes += u64::from(self.last != payload);
        self.last.clone_from(payload);
    }
}

/// Keeps an admitted handshake counted against the limits until it is dropped.
pub(super) struct HandshakeGuard {
    pub(super) shared: Arc<EndpointState>,
    pub(super) from: IpAddr,
}

impl Drop for HandshakeGuard {
    fn drop(&mut self) {
        self.shared.admission.lock().handshake_ended(self.from);
    }
}

impl EndpointState {
    pub(super) fn new(node: LocalNode, quic: quinn::Endpoint, table: PeerTable) -> Self {
        Self {
            node: Arc::new(node),
            quic,
            enrolment: SetOnce::new(),
            live_connections: ArcSwap::default(),
            is_stopping: AtomicBool::new(false),
            routes: ArcSwap::default(),
            gateway_failures: Mutex::default(),
            table: Mutex::new(table),
            payload: Mutex::default(),
            admission: Mutex::default(),
            handshake_queue: HandshakeQueue::new(),
            changes: watch::Sender::new(0),
        }
    }

    /// Asks the service for its heartbeat payload, and records it for [`super::reminders`]. The
    /// payload is empty if it would be too long, or if there is no service.
    pub(super) fn refresh_payload(&self) -> Bytes {
        let mut payload =
            self.node.service().map(|service| service.heartbeat_payload()).unwrap_or_default();
        // A truncated payload could be misread, so none is sent.
        if payload.len() > HEARTBEAT_PAYLOAD_LEN_MAX {
            payload.clear();
        }
        self.payload.lock().record(&payload);
        payload
    }

    /// Admits an incoming TLS handshake over TCP, and counts it until the guard is dropped; `None`
    /// if there are too many handshakes or connections.
    pub(super) fn begin_handshake(self: &Arc<Self>, from: IpAddr) -> Option<HandshakeGuard> {
        let open = self.quic.open_connections();
        let decision = self.admission.lock().decide(&self.node.config.limits, open, from, true);
        let is_admitted = matches!(decision, AdmissionDecision::Admit);
        is_admitted.then(|| HandshakeGuard { shared: Arc::clone(self), from })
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

    pub(super) fn close(&self, reason: &str) {
        self.node.closing.cancel();
        let code = VarInt::from_u32(CloseCode::Shutdown as u32);
        self.quic.close(code, reason.as_bytes());
    }

    /// Starts to use a connection after the first heartbeat of the peer, unless an existing duplicate
    /// is preferred. Drains the unused duplicate if this node dialled it, and closes the old connection
    /// of a restarted peer. `instance` is the peer's instance number.
    pub(super) fn publish(self: &Arc<Self>, connection: &Arc<LinkConnection>, instance: u64) {
        let displaced = {
            let mut table = self.table.lock();
            let displaced = table.publish(Instant::now(), self.node.instance, connection, instance);
            self.live_connections.store(Arc::new(table.live().clone()));
            displaced
        };

        match displaced {
            DisplacedConnection::None => {}
            DisplacedConnection::Drain(connection) => {
                let reason = "duplicate connection to the same peer";
                self.node.spawn(drain(connection, CloseCode::Duplicate, reason, || false));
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
}

/// Checks a connection after each [`DRAIN_INTERVAL`], and closes it when it has no calls. Gives up and
/// leaves it open if `is_wanted` returns true. New calls are not prevented.
pub(super) async fn drain(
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

/// Converts IPv4-mapped IPv6 addresses to IPv4, which occur on dual-stack sockets.
pub(super) fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}
