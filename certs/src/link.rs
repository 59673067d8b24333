//! QUIC connections with mutual TLS between nodes. One connection per pair, the link, carries
//! calls, datagrams and heartbeats. The payload of a heartbeat is a short status that the sender's
//! service supplies.
//!
//! ```text
//! caller                                      peer
//!   | == handshake: both show certificates ==== |   rejected: both log the reason
//!   | -- ping(instance, seq, payload) --------> |   every 300 ms to 1 s, by the monitoring side
//!   | <-------- pong(instance, seq, payload) -- |   none for 1.9 s: connection is closed
//!   | == a call is one bidirectional stream === |
//!   | -- version, kind, deadline, body, FIN --> |   reset or stop: the call is cancelled
//!   | <------------------- status, body, FIN -- |
//! ```
//!
//! Most short calls share a channel, which is a long-lived stream, instead of opening a stream
//! each. To a server in a LAN, that channel is a TLS connection over TCP if possible. Pings can
//! also be rare or off ([`HeartbeatRate`]).
//!
//! A connection is up after the first ping or pong, which proves that both sides accepted each
//! other. Each endpoint has a random instance number, which is generated at the start. Two
//! connections with the same instance number are duplicates: the one dialled by the smaller
//! instance stays, the other one is closed when it has no more calls. A new instance number at a
//! known address is a restarted peer, whose old connection is closed immediately.
//!
//! Certificates are verified during the handshake and checked again with each heartbeat: if the
//! peer's certificate has expired or its authority is no longer trusted, the connection is closed.
//! When a node renews its certificate, its connections are replaced by new ones with the new
//! certificate. The dialling side does this, if necessary at the other side's request.
//!
//! Agents without a certificate can ask a server for one over the same socket ([`crate::enroll`]), and
//! for nothing else.
//!
//! Errors only affect one connection. Streams, bytes and durations are limited for each peer, and a
//! protocol violation closes the connection. Calls on a lost connection end immediately with
//! [`CallError::ConnectionLost`](crate::error::CallError::ConnectionLost).

pub mod sockets;

pub(crate) mod enrolment;

mod admission;
mod call;
mod certificate_monitor;
mod channel;
mod congestion;
mod connection;
mod connection_ids;
mod dial;
mod endpoint;
mod frame;
mod handshake_queue;
mod heartbeat;
mod probe;
mod reminders;
mod repetition;
mod routes;
mod serve;
mod table;
mod transport;

#[cfg(test)]
mod tests;

use std::{fmt, future::Future, net::SocketAddr, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;
use topology::{Datacenter, NodeName};

pub use self::{
    dial::RENEWAL_DURATION_MAX,
    endpoint::{LinkEndpoint, Listener},
    enrolment::{ChannelBinding, EnrolmentPeer, EnrolmentService},
    frame::parses_frame,
    heartbeat::{HEARTBEAT_INTERVAL, silence_limit},
    probe::{PathMeasurement, TcpResponse},
    routes::GatewayRoutes,
    sockets::SocketFactory,
};
pub use crate::verify::{AcceptPolicy, ExpectedPeer};
use crate::{identity::Identity, store::KeyStore};

/// Longest request body. A batch of the Raft log has up to 8 MiB.
pub const REQUEST_LEN_MAX: usize = 16 << 20;

/// Longest reply body, for example a recursive read of a large part of the state.
pub const REPLY_LEN_MAX: usize = 256 << 20;

/// Longest heartbeat payload, so that a heartbeat fits into any packet.
pub const HEARTBEAT_PAYLOAD_LEN_MAX: usize = 512;

/// Longest interval between rare heartbeats. It is half of the 30 s after which firewalls forget a
/// flow of UDP packets, and after which QUIC closes an idle connection.
pub const RARE_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// Longest remaining time that is sent with a request or accepted from a peer: more than the
/// longest blocking query (10 minutes plus jitter).
pub const DEADLINE_MAX: Duration = Duration::from_secs(15 * 60);

/// If an attempt of a blocking query fails after at least this long, the query may be sent again to
/// the servers that failed earlier, and the server that handles it restarts its timeout for finding
/// a leader. A rolling restart would otherwise use up the servers one by one.
pub const RETRIES_RENEWED_AFTER: Duration = Duration::from_secs(1);

/// Configuration of an endpoint.
#[derive(Debug, Clone)]
pub struct LinkConfig {
    /// Listen address; port 0 selects a free port.
    pub addr: SocketAddr,
    /// Identity of this node, which must match its certificate.
    pub me: Identity,
    pub keys: KeyStore,
    /// Which peers may connect to this endpoint.
    pub accept: AcceptPolicy,
    pub profile: NetworkProfile,
    /// Seed for IDs and jitter; `None` uses the operating system's random numbers.
    pub seed: Option<u64>,
    pub limits: LinkLimits,
}

/// Kind of network between the peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkProfile {
    /// Within a datacenter: short round-trip times, hardly any packet loss.
    Lan,
    /// Between datacenters: long round-trip times and packet loss.
    Wan,
}

/// Heartbeat rate of a connection ([`LinkEndpoint::monitor`]). In a LAN, only the dialling side
/// pings, and all rates except `Rare` mean two pings per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum HeartbeatRate {
    /// On the WAN, no pings once the connection is up; the peer's pings are still answered. The
    /// connection closes after 30 s without traffic.
    #[default]
    Off,
    /// One heartbeat per given interval, for an agent that can rely on gossip or belongs to a large
    /// pool. The interval must not exceed [`RARE_HEARTBEAT_INTERVAL`]. The normal rate is used
    /// until the peer has agreed to this one. The peer then reports changes of its payload without
    /// waiting for a ping.
    Rare(Duration),
    /// One ping per second: a failed peer is detected within 3 s, or later on a very slow path.
    /// While many pings are lost, the fast rate is used instead.
    Normal,
    /// One ping every 300 ms, for the servers of a datacenter to which requests were sent recently.
    Fast,
}

/// Resource limits for the peers of an endpoint.
#[derive(Debug, Clone, Copy)]
pub struct LinkLimits {
    /// Incoming connections are refused while this many are open or in their handshake. The default
    /// allows for 10,000 agents that reconnect before their old connections have timed out.
    pub connections: usize,
    /// Maximum number of incoming handshakes that run or wait for their turn; one IP address may use
    /// half of them. Each takes about 1 ms of CPU time. From an eighth of this number (32 of 256), a
    /// new peer must first prove that its address is not forged.
    pub handshakes: usize,
    /// Maximum number of streams that a peer may have open on a connection; 128 are always allowed. It
    /// also limits the running requests on each channel, including blocking queries: one more ends the
    /// channel and all its calls.
    pub streams: u32,
    /// Maximum number of requests with a body above 64 KiB that are read or handled at a time on a
    /// connection. Further ones wait.
    pub large_bodies: usize,
}

impl Default for LinkLimits {
    fn default() -> Self {
        Self { connections: 32_768, handshakes: 256, streams: 16_384, large_bodies: 4 }
    }
}

/// Address and expected identity of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkTarget {
    pub addr: SocketAddr,
    pub expect: ExpectedPeer,
}

impl LinkTarget {
    /// Returns the target for a server of a datacenter.
    pub fn server(dc: &Datacenter, name: &NodeName, addr: SocketAddr) -> Self {
        Self { addr, expect: ExpectedPeer::server_of(dc.clone()).named(name.clone()) }
    }
}

/// Kind of a request; its meaning is defined by the services on both sides. It must not be 0, which
/// cancels a request on a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestKind(pub u16);

#[derive(Debug, Clone)]
pub struct LinkRequest {
    pub kind: RequestKind,
    /// When the caller stops waiting. It is sent as the remaining time, because clocks differ. A
    /// long transfer extends the deadline ([`crate::progress`]).
    pub deadline: Instant,
    /// At most [`REQUEST_LEN_MAX`] bytes.
    pub body: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkReply {
    pub body: Bytes,
}

/// Why a service or the link rejects a request. The request had no effect, unless the service
/// defines the code otherwise, as the federation does for an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceRejection {
    /// The codes below [`ServiceRejection::SERVICE_MIN`] are defined by the link, and services may
    /// use them too. The other codes are defined by each service.
    pub code: u16,
    /// The reason in words. The link truncates it to 4 KiB when it sends the rejection.
    pub message: String,
}

impl ServiceRejection {
    /// The header or body of the request is invalid.
    pub const MALFORMED: u16 = 1;
    /// The request body is longer than [`REQUEST_LEN_MAX`], or than 64 KiB if an agent asks for a
    /// certificate.
    pub const TOO_LARGE: u16 = 2;
    /// The lowest code that a service may define.
    pub const SERVICE_MIN: u16 = 16;

    pub fn new(code: u16, message: impl fmt::Display) -> Self {
        Self { code, message: message.to_string() }
    }

    fn too_large(len_max: usize) -> Self {
        Self::new(Self::TOO_LARGE, format!("the request is longer than {len_max} bytes"))
    }
}

/// Pending reply of a service.
pub type ReplyFuture = Pin<Box<dyn Future<Output = Result<Bytes, ServiceRejection>> + Send>>;

/// Handles the requests and datagrams of peers.
pub trait PeerService: Send + Sync + 'static {
    /// Handles a request. `from` is the address that identifies the peer, which is virtual behind a
    /// gateway. Must not block, nor may the future: both can run in the task that reads the peer's
    /// other requests.
    ///
    /// The future is dropped when the caller cancels, the connection or channel ends, or the
    /// deadline has passed and no long request or reply is still arriving for this call.
    fn call(&self, peer: Arc<Identity>, from: SocketAddr, request: LinkRequest) -> ReplyFuture;

    /// Handles a datagram. Must not block.
    fn datagram(&self, peer: &Identity, from: SocketAddr, data: Bytes);

    /// Returns the payload of the next heartbeat. Must not block. If it is longer than
    /// [`HEARTBEAT_PAYLOAD_LEN_MAX`], an empty payload is sent instead.
    fn heartbeat_payload(&self) -> Bytes;
}

/// State of the connection to a peer.
#[derive(Debug, Clone)]
pub struct PeerPath {
    /// The peer's identity on the current or last connection; `None` if there was no connection
    /// yet.
    pub peer: Option<Arc<Identity>>,
    pub addr: SocketAddr,
    pub state: PathState,
    /// Smoothed round-trip time of the current connection; `None` without a connection.
    pub rtt: Option<Duration>,
    /// Number of recent pings of both sides, including lost pings, at most 64 of each side.
    /// Includes earlier connections to the peer, unless it has restarted since.
    pub heartbeats: u32,
    /// How many of `heartbeats` were lost or not answered.
    pub heartbeats_lost: u32,
    /// When the peer last showed that it is alive, by a heartbeat or by the data of a long
    /// transfer; `None` if there was no connection yet.
    pub last_heard: Option<Instant>,
    /// Since when no packet of any kind has arrived; `None` if there was no connection yet.
    pub silent_since: Option<Instant>,
    /// When the first unanswered heartbeat was sent; `None` if all are answered or none are sent.
    /// It moves forward if this process was stalled, or while long data from the peer delays the
    /// answer. Without a connection, it is the value with which the last connection ended.
    pub unanswered_since: Option<Instant>,
    /// When this node last admitted a handshake from the peer's address, even if it then failed.
    /// Only recorded while `LinkEndpoint::connect` or `monitor` keeps the peer connected. The
    /// attempt is not authenticated, so its source address may be forged.
    pub inbound_attempt: Option<Instant>,
    /// Payload of the peer's last heartbeat.
    pub heartbeat_payload: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathState {
    Up {
        since: Instant,
    },
    /// A connection is being opened.
    Dialing {
        /// Since when the peer is unreachable, and why the last connection or attempt failed; `None` on
        /// the first attempt.
        after: Option<(Instant, Arc<str>)>,
    },
    Down {
        since: Instant,
        reason: Arc<str>,
    },
}

impl PeerPath {
    pub fn is_up(&self) -> bool {
        matches!(self.state, PathState::Up { .. })
    }

    /// Returns how long the oldest unanswered heartbeat has waited; `None` if there is none.
    ///
    /// The part of the round-trip time above 300 ms does not count: with a round trip of 500 ms, a
    /// wait of 900 ms gives 700 ms.
    pub fn awaited_for(&self, now: Instant) -> Option<Duration> {
        let waited = now.saturating_duration_since(self.unanswered_since?);
        Some(waited.saturating_sub(heartbeat::excess_rtt(self.rtt.unwrap_or_default())))
    }
}
