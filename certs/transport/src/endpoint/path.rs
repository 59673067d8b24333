//! The state of the connection to a peer, as `LinkEndpoint::paths` reports it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use certs::identity::Identity;
use tokio::time::Instant;

use crate::connections::heartbeat;

/// State of the connection to a peer.
#[derive(Debug, Clone)]
pub struct PeerPath {
    /// The peer's identity on the current or last connection; `None` if there was no connection
    /// yet.
    pub peer: Option<Arc<Identity>>,
    pub addr: SocketAddr,
    pub state: PathState,
    /// Whether there is no connection because one side rejects the certificate of the other.
    pub is_rejected: bool,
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
