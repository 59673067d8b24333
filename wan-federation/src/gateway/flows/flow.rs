//! One flow: whether its client has proven its address, and how much it may receive.

use std::{collections::VecDeque, time::Duration};

use transport::initial::ID_LEN_MAX;

use super::{
    super::{budget::TrafficSource, map::BackendIndex},
    DropReason, GatewayClient,
};

/// How many times the received data may be sent to an unverified client (RFC 9000, section 8).
const AMPLIFICATION_MAX: u64 = 3;

/// The maximum number of bytes that an unverified client may send to a server: the few packets of a
/// handshake, with retransmissions.
const UNVERIFIED_LEN_MAX: u64 = 64 << 10;

/// The maximum number of connection IDs that are remembered for each side. A client has one or two
/// connections to a server, each with the ID of its handshake and one or two of the server's.
const CONNECTION_IDS_MAX: usize = 8;

/// A QUIC connection ID as a map key: up to 20 bytes, without allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConnectionId {
    len: usize,
    bytes: [u8; ID_LEN_MAX],
}

pub(super) struct Flow {
    pub(super) client: GatewayClient,
    pub(super) server: BackendIndex,
    pub(super) source: TrafficSource,
    pub(super) opened: Duration,
    /// When the last datagram of the client arrived.
    pub(super) last_received: Duration,
    pub(super) verified: bool,
    /// Connection IDs that the client chose for the server.
    pub(super) client_ids: VecDeque<ConnectionId>,
    /// Connection IDs that the server announced in long headers.
    pub(super) server_ids: VecDeque<ConnectionId>,
    origin: FlowOrigin,
    received_len: u64,
    sent_len: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FlowOrigin {
    /// The flow began with the first packets of a connection.
    Handshake,
    /// The flow began with a packet of an existing connection, from a new client address.
    Migrated,
}

impl ConnectionId {
    /// Returns `None` if the ID is too long.
    pub(super) fn new(id: &[u8]) -> Option<Self> {
        let mut bytes = [0; ID_LEN_MAX];
        bytes.get_mut(..id.len())?.copy_from_slice(id);
        Some(Self { len: id.len(), bytes })
    }
}

impl Flow {
    pub(super) fn new(
        now: Duration,
        client: GatewayClient,
        server: BackendIndex,
        source: TrafficSource,
        origin: FlowOrigin,
    ) -> Self {
        Self {
            client,
            server,
            source,
            opened: now,
            last_received: now,
            verified: false,
            client_ids: VecDeque::new(),
            server_ids: VecDeque::new(),
            origin,
            received_len: 0,
            sent_len: 0,
        }
    }

    /// Handles a datagram of the client with a packet for this connection ID.
    ///
    /// A client that knows an ID chosen by the server has received a packet, which proves its
    /// address. If the client has moved, only the server can verify it: it does so before it sends
    /// more than three times the received data (RFC 9000, section 9.3), and it does not answer
    /// forged packets. It is therefore sufficient here that the client continues after a response.
    pub(super) fn receive(
        &mut self,
        now: Duration,
        len: usize,
        id: ConnectionId,
    ) -> Result<(), DropReason> {
        let proven = match self.origin {
            FlowOrigin::Handshake => self.server_ids.contains(&id),
            FlowOrigin::Migrated => self.sent_len > 0,
        };
        self.verified |= proven;
        let received_len = self.received_len.saturating_add(len as u64);
        if !self.verified && received_len > UNVERIFIED_LEN_MAX {
            return Err(DropReason::Unverified);
        }
        self.received_len = received_len;
        self.last_received = now;
        Ok(())
    }

    /// Treats the flow as one that began with a handshake. Returns whether it had been verified
    /// without one.
    pub(super) fn require_validation(&mut self, now: Duration) -> bool {
        let was_believed = self.origin == FlowOrigin::Migrated && self.verified;
        self.origin = FlowOrigin::Handshake;
        if was_believed {
            (self.verified, self.opened, self.received_len, self.sent_len) = (false, now, 0, 0);
        }
        was_believed
    }

    /// Checks whether the client may receive a datagram of this length.
    pub(super) fn send(&mut self, len: usize) -> Result<(), DropReason> {
        let sent_len = self.sent_len.saturating_add(len as u64);
        if !self.verified && sent_len > self.received_len.saturating_mul(AMPLIFICATION_MAX) {
            return Err(DropReason::Unverified);
        }
        self.sent_len = sent_len;
        Ok(())
    }
}

/// Adds an ID. Returns the oldest ID if it was evicted to make room.
pub(super) fn remember(ids: &mut VecDeque<ConnectionId>, id: ConnectionId) -> Option<ConnectionId> {
    if ids.contains(&id) {
        return None;
    }
    ids.push_back(id);
    if ids.len() > CONNECTION_IDS_MAX { ids.pop_front() } else { None }
}
