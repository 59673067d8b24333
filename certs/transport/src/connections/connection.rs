//! A connection to a verified peer. When this side closes it, the reason is sent to the peer.
//!
//! Each heartbeat carries a payload, which is a short status of its sender. The dialling side can
//! ask for rare pings, up to 15 s apart.

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use certs::{identity::Identity, store::KeyGeneration};
use parking_lot::Mutex;
use quinn::{ConnectionError, VarInt};
use tokio::{
    sync::{SetOnce, watch},
    time::Instant,
};

use super::{
    close::{CloseCode, describe},
    heartbeat::{HeartbeatMonitor, HeartbeatRate, Initiator},
};
use crate::frames::datagram::Datagram;

#[derive(Debug)]
pub(crate) struct PeerConnection {
    pub(crate) quic: quinn::Connection,
    /// The address that identifies the peer. Behind a gateway it is virtual, and differs from the
    /// address to which `quic` sends packets.
    pub(crate) addr: SocketAddr,
    pub(crate) peer: Arc<Identity>,
    pub(crate) initiator: Initiator,
    /// The random number that the peer chose at its start, which reveals a restart. Unset until the
    /// peer's first heartbeat has brought the connection up.
    pub(crate) instance: SetOnce<u64>,
    pub(crate) heartbeat: Mutex<HeartbeatMonitor>,
    pub(crate) heartbeat_rate: watch::Sender<HeartbeatRate>,
    /// Whether both sides have agreed to [`HeartbeatRate::Rare`].
    pub(crate) permits_rare_pings: AtomicBool,
    /// The payload that this node last sent in a pong or a [`Datagram::Rare`]. If the current
    /// payload differs, this node must send it to a peer that pings rarely.
    pub(crate) sent_payload: Mutex<Bytes>,
    /// Generation of this node's certificate and authorities when the handshake started.
    pub(crate) key_generation: KeyGeneration,
    /// Set on the dialling side when the peer reports that it has replaced the certificate that it
    /// showed.
    pub(crate) peer_requests_renewal: AtomicBool,
    /// Why this node closed the connection; unset if it has not.
    local_close_reason: OnceLock<Arc<str>>,
}

impl PeerConnection {
    pub(crate) fn new(
        quic: quinn::Connection,
        addr: SocketAddr,
        peer: Identity,
        initiator: Initiator,
        key_generation: KeyGeneration,
    ) -> Self {
        Self {
            quic,
            addr,
            peer: Arc::new(peer),
            initiator,
            instance: SetOnce::new(),
            heartbeat: Mutex::new(HeartbeatMonitor::new(Instant::now())),
            heartbeat_rate: watch::Sender::default(),
            permits_rare_pings: AtomicBool::new(false),
            sent_payload: Mutex::default(),
            key_generation,
            peer_requests_renewal: AtomicBool::new(false),
            local_close_reason: OnceLock::new(),
        }
    }

    /// Closes the connection and sends the reason to the peer.
    pub(crate) fn close(&self, close: CloseCode, reason: &str) {
        // Only the first reason is kept.
        let _ = self.local_close_reason.set(reason.into());
        self.quic.close(VarInt::from_u32(close as u32), reason.as_bytes());
    }

    /// Returns why the connection was closed. If it is still open, returns "its channel for
    /// requests was closed", because a call is also lost when only its channel ends.
    pub(crate) fn close_reason(&self) -> Arc<str> {
        if let Some(reason) = self.local_close_reason.get() {
            return Arc::clone(reason);
        }
        match self.quic.close_reason() {
            Some(error) => describe(&error).into(),
            None => "its channel for requests was closed".into(),
        }
    }

    /// Tells whether QUIC's idle timeout has closed the connection.
    pub(crate) fn timed_out(&self) -> bool {
        self.quic.close_reason() == Some(ConnectionError::TimedOut)
    }

    /// Tells whether the peer has closed the connection because it is shutting down.
    pub(crate) fn has_peer_stopped(&self) -> bool {
        let code = VarInt::from_u32(CloseCode::Shutdown as u32);
        matches!(self.quic.close_reason(), Some(ConnectionError::ApplicationClosed(close)) if close.error_code == code)
    }

    /// Tells whether the peer has dialled this connection and has ever asked for rare pings,
    /// whatever its current rate is. The heartbeat task then sleeps for up to a minute, and
    /// `endpoint::reminders` wakes it if the payload or the keys change.
    pub(crate) fn is_rarely_pinged(&self) -> bool {
        self.initiator == Initiator::Remote && self.permits_rare_pings.load(Ordering::Relaxed)
    }

    pub(crate) fn send(&self, datagram: &Datagram) {
        if let Datagram::Pong(heartbeat) | Datagram::Rare(heartbeat) = datagram {
            self.sent_payload.lock().clone_from(&heartbeat.payload);
        }
        // A heartbeat that can't be sent counts as lost.
        let _ = self.quic.send_datagram(datagram.encode());
    }
}
