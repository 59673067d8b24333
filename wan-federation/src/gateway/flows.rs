//! Decides what to do with each datagram, and manages the flows.
//!
//! Pure: no sockets, no clock. A datagram from a client results in a [`DatagramAction`], one from a
//! server in the client that receives it, or in a [`DropReason`]. Data from clients is untrusted,
//! and their source addresses may be forged.
//!
//! A flow is found by the client's address and the connection ID: the one that the client chose
//! initially, one that the server chose and announced in a long header, or the server's prefix in
//! it. If there is no flow, an Initial packet starts one, and so does a packet with a short header
//! from a client whose address has changed.

mod flow;
mod handshakes;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use topology::gateway::CONNECTION_ID_LEN;
use transport::initial::{QuicHeader, QuicPacketType};

use self::{
    flow::{ConnectionId, Flow, FlowOrigin},
    handshakes::{HelloResult, PendingHandshakes},
};
use super::{
    budget::{SourceBudgets, TrafficSource},
    map::{BackendIndex, ServerMap},
};

/// The minimum length of a datagram with an Initial packet from a client (RFC 9000, section 14.1).
const INITIAL_LEN_MIN: usize = 1200;

/// The minimum length of a connection ID that a client chooses (RFC 9000, section 7.2).
const CHOSEN_ID_LEN_MIN: usize = 8;

/// The minimum length of a packet with a short header: first byte, connection ID, and the sample
/// for header protection.
const SHORT_LEN_MIN: usize = 1 + CONNECTION_ID_LEN + 4 + 16;

/// How long a flow may be unverified. A handshake takes at most four seconds.
const UNVERIFIED_MAX: Duration = Duration::from_secs(8);

/// How long a client may be silent. QUIC connections between datacenters time out after 30 s.
const SILENT_MAX: Duration = Duration::from_secs(45);

#[derive(Debug, Clone, Copy)]
pub struct FlowLimits {
    /// Open flows. Each has a socket.
    pub flows: usize,
    /// Flows whose clients have not proven their address. Beyond this, the oldest one is closed.
    pub unverified: usize,
    /// Flows per source.
    pub per_source: usize,
    /// Unverified flows per source.
    pub unverified_per_source: usize,
}

impl Default for FlowLimits {
    fn default() -> Self {
        Self { flows: 8192, unverified: 1024, per_source: 2048, unverified_per_source: 128 }
    }
}

/// Later flows have larger IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FlowId(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GatewayClient {
    pub addr: SocketAddr,
    /// The address of the gateway that the client used, if known.
    pub local_ip: Option<IpAddr>,
}

/// What to do with a datagram from a client.
#[derive(Debug, PartialEq, Eq)]
pub enum DatagramAction {
    /// Send it to the server of this flow.
    Forward(FlowId),
    /// Open a flow, or start another connection in an existing one.
    Open {
        flow: FlowId,
        server: SocketAddr,
        /// The datagrams to send first: the buffered ones and this one.
        first: Vec<Vec<u8>>,
    },
    /// It is buffered until the rest of its ClientHello arrives.
    Buffer,
    Drop(DropReason),
}

primitives::named_enum! {
    /// The names are the values of the `reason` label in metrics.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum DropReason {
        /// Not a valid packet.
        Garbage = "garbage",
        /// An Initial packet without a readable ClientHello with a server name.
        Unreadable = "unreadable",
        /// No server with this name is behind the gateway.
        UnknownName = "unknown_name",
        /// The address of the server is not known yet.
        NoAddress = "no_address",
        /// It belongs to no flow.
        UnknownFlow = "unknown_flow",
        /// This source, or all sources together, start flows too fast.
        Rate = "rate",
        /// The source has its maximum number of flows.
        Source = "source",
        /// The gateway has its maximum number of flows.
        Full = "full",
        /// The client has not proven its address, and would receive more than three times what it sent,
        /// or has sent too much.
        Unverified = "unverified",
    }
}

pub struct Flows {
    servers: ServerMap,
    limits: FlowLimits,
    serial: u64,
    flows: BTreeMap<FlowId, Flow>,
    by_server: BTreeMap<(SocketAddr, BackendIndex), FlowId>,
    by_id: BTreeMap<(SocketAddr, ConnectionId), FlowId>,
    /// The servers of connection IDs that were announced in long headers.
    server_ids: BTreeMap<ConnectionId, BackendIndex>,
    unverified: BTreeSet<FlowId>,
    handshakes: PendingHandshakes,
    budgets: SourceBudgets,
    ended: Vec<FlowId>,
}

impl Flows {
    pub fn new(map: ServerMap, bounds: FlowLimits) -> Self {
        Self {
            servers: map,
            limits: bounds,
            serial: 0,
            flows: BTreeMap::new(),
            by_server: BTreeMap::new(),
            by_id: BTreeMap::new(),
            server_ids: BTreeMap::new(),
            unverified: BTreeSet::new(),
            handshakes: PendingHandshakes::default(),
            budgets: SourceBudgets::new(),
            ended: Vec::new(),
        }
    }

    pub fn servers(&mut self) -> &mut ServerMap {
        &mut self.servers
    }

    pub fn len(&self) -> usize {
        self.flows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.flows.is_empty()
    }

    /// Returns the number of flows whose clients have not proven their address.
    pub fn unverified(&self) -> usize {
        self.unverified.len()
    }

    /// Returns the flows that ended since the last call.
    pub fn take_ended(&mut self) -> Vec<FlowId> {
        std::mem::take(&mut self.ended)
    }

    /// Handles a datagram from a client.
    pub fn receive_from_client(
        &mut self,
        now: Duration,
        client: GatewayClient,
        datagram: &[u8],
    ) -> DatagramAction {
        let action = match QuicHeader::parse(datagram) {
            Some(QuicHeader::Short { rest }) => {
                self.short_header(now, client, datagram.len(), rest)
            }
            Some(QuicHeader::Long { kind, dcid, .. }) => {
                self.long_header(now, client, datagram, (kind, dcid))
            }
            None => Err(DropReason::Garbage),
        };
        action.unwrap_or_else(DatagramAction::Drop)
    }

    /// Handles a datagram from a server; returns the client that receives it.
    pub fn receive_from_server(
        &mut self,
        flow: FlowId,
        datagram: &[u8],
    ) -> Result<GatewayClient, DropReason> {
        let state = self.flows.get_mut(&flow).ok_or(DropReason::UnknownFlow)?;
        if let Some(QuicHeader::Long { kind, scid, .. }) = QuicHeader::parse(datagram)
            && kind != QuicPacketType::OtherVersion
            && let Some(id) = ConnectionId::new(scid).filter(|_| scid.len() >= CONNECTION_ID_LEN)
        {
            let forgotten = flow::remember(&mut state.server_ids, id);
            let addr = state.client.addr;
            let server_index = state.server;
            self.by_id.insert((addr, id), flow);
            self.server_ids.insert(id, server_index);
            if let Some(old) = forgotten {
                self.by_id.remove(&(addr, old));
                self.server_ids.remove(&old);
            }
        }
        let state = self.flows.get_mut(&flow).ok_or(DropReason::UnknownFlow)?;
        state.send(datagram.len()).map(|()| state.client)
    }

    /// Closes a flow for which no socket could be opened.
    pub fn close(&mut self, flow: FlowId) {
        self.end(flow);
        self.ended.retain(|ended| *ended != flow);
    }

    /// Removes expired flows, handshakes and sources.
    pub fn expire(&mut self, now: Duration) {
        let is_over = |(_, flow): &(&FlowId, &Flow)| {
            if flow.verified {
                now.saturating_sub(flow.last_received) > SILENT_MAX
            } else {
                now.saturating_sub(flow.opened) > UNVERIFIED_MAX
            }
        };
        let over: Vec<FlowId> = self.flows.iter().filter(is_over).map(|(id, _)| *id).collect();
        for flow in over {
            self.end(flow);
        }
        self.handshakes.expire(now);
        self.budgets.prune(now);
    }

    fn short_header(
        &mut self,
        now: Duration,
        client: GatewayClient,
        len: usize,
        rest: &[u8],
    ) -> Result<DatagramAction, DropReason> {
        let bytes = rest
            .get(..CONNECTION_ID_LEN)
            .filter(|_| len >= SHORT_LEN_MIN)
            .ok_or(DropReason::Garbage)?;
        let id = ConnectionId::new(bytes).ok_or(DropReason::Garbage)?;

        let server_index =
            self.server_ids.get(&id).copied().or_else(|| self.servers.by_connection_id(bytes));
        let server_index = server_index
            .or_else(|| self.only_server_of(client.addr))
            .ok_or(DropReason::UnknownFlow)?;
        if let Some(flow) = self.by_server.get(&(client.addr, server_index)).copied() {
            return self.continue_flow(now, client, len, (flow, id));
        }

        if !self.budgets.try_take(now, TrafficSource::from_ip(client.addr.ip())) {
            return Err(DropReason::Rate);
        }
        let (flow, server) = self.open(now, client, server_index, FlowOrigin::Migrated)?;
        self.continue_flow(now, client, len, (flow, id))?;
        Ok(DatagramAction::Open { flow, server, first: Vec::new() })
    }

    fn long_header(
        &mut self,
        now: Duration,
        client: GatewayClient,
        datagram: &[u8],
        (kind, dcid): (QuicPacketType, &[u8]),
    ) -> Result<DatagramAction, DropReason> {
        if matches!(kind, QuicPacketType::OtherVersion | QuicPacketType::Retry) {
            return Err(DropReason::Garbage);
        }

        let id = ConnectionId::new(dcid).ok_or(DropReason::Garbage)?;
        if let Some(flow) = self.by_id.get(&(client.addr, id)).copied() {
            return self.continue_flow(now, client, datagram.len(), (flow, id));
        }

        let begins = kind == QuicPacketType::Initial && datagram.len() >= INITIAL_LEN_MIN;
        if !self.handshakes.is_pending(client.addr, id) && !begins {
            return Err(DropReason::UnknownFlow);
        }
        if dcid.len() < CHOSEN_ID_LEN_MIN {
            return Err(DropReason::UnknownFlow);
        }

        // Apply the rate limit first, because decrypting an Initial packet is expensive.
        if !self.budgets.try_take(now, TrafficSource::from_ip(client.addr.ip())) {
            return Err(DropReason::Rate);
        }
        match self.handshakes.receive(now, (client.addr, id), dcid, datagram) {
            HelloResult::Incomplete => Ok(DatagramAction::Buffer),
            HelloResult::Invalid => Err(DropReason::Unreadable),
            HelloResult::Complete { name, datagrams } => {
                self.start_connection(now, client, (id, &name), datagrams)
            }
        }
    }

    /// Starts a connection, in a new flow unless the client already has one to that server.
    fn start_connection(
        &mut self,
        now: Duration,
        client: GatewayClient,
        (id, name): (ConnectionId, &str),
        datagrams: Vec<Vec<u8>>,
    ) -> Result<DatagramAction, DropReason> {
        let server_index = self.servers.by_server_name(name).ok_or(DropReason::UnknownName)?;
        let known = self.by_server.get(&(client.addr, server_index)).copied();
        let (flow, server) = match known {
            Some(flow) => {
                self.require_validation(now, flow);
                (flow, self.servers.addr(server_index).ok_or(DropReason::NoAddress)?)
            }
            None => self.open(now, client, server_index, FlowOrigin::Handshake)?,
        };
        let Some(opened) = self.flows.get_mut(&flow) else { return Err(DropReason::UnknownFlow) };
        if let Some(old) = flow::remember(&mut opened.client_ids, id) {
            self.by_id.remove(&(client.addr, old));
        }
        self.by_id.insert((client.addr, id), flow);
        let len = datagrams.iter().map(Vec::len).sum();
        self.continue_flow(now, client, len, (flow, id))?;
        Ok(DatagramAction::Open { flow, server, first: datagrams })
    }

    /// Handles a datagram of an existing flow.
    fn continue_flow(
        &mut self,
        now: Duration,
        client: GatewayClient,
        len: usize,
        (id, connection): (FlowId, ConnectionId),
    ) -> Result<DatagramAction, DropReason> {
        let flow = self.flows.get_mut(&id).ok_or(DropReason::UnknownFlow)?;
        flow.client = client;
        let was_verified = flow.verified;
        flow.receive(now, len, connection)?;
        if flow.verified && !was_verified {
            self.unverified.remove(&id);
            let budget = self.budgets.source(flow.source);
            budget.unverified = budget.unverified.saturating_sub(1);
        }
        Ok(DatagramAction::Forward(id))
    }

    /// Requires a client to prove its address again when it starts a new connection, if it was only
    /// accepted because it continued an existing one.
    fn require_validation(&mut self, now: Duration, id: FlowId) {
        let Some(flow) = self.flows.get_mut(&id) else { return };
        if flow.require_validation(now) {
            self.unverified.insert(id);
            self.budgets.source(flow.source).unverified += 1;
        }
    }

    /// Opens a flow, if the limits allow it.
    fn open(
        &mut self,
        now: Duration,
        client: GatewayClient,
        server_index: BackendIndex,
        origin: FlowOrigin,
    ) -> Result<(FlowId, SocketAddr), DropReason> {
        let server = self.servers.addr(server_index).ok_or(DropReason::NoAddress)?;
        let source = TrafficSource::from_ip(client.addr.ip());
        let FlowLimits { flows, unverified, per_source, unverified_per_source } = self.limits;
        let budget = self.budgets.source(source);
        if budget.flows >= per_source || budget.unverified >= unverified_per_source {
            return Err(DropReason::Source);
        }

        // Evict the oldest unverified flow. It is probably forged, because real clients prove their address within a round trip.
        if (self.unverified.len() >= unverified || self.flows.len() >= flows)
            && let Some(oldest) = self.unverified.first().copied()
        {
            self.end(oldest);
        }
        if self.flows.len() >= flows {
            return Err(DropReason::Full);
        }

        let budget = self.budgets.source(source);
        budget.flows += 1;
        budget.unverified += 1;
        self.serial += 1;
        let id = FlowId(self.serial);
        self.flows.insert(id, Flow::new(now, client, server_index, source, origin));
        self.by_server.insert((client.addr, server_index), id);
        self.unverified.insert(id);
        Ok((id, server))
    }

    fn end(&mut self, id: FlowId) {
        let Some(flow) = self.flows.remove(&id) else { return };
        let addr = flow.client.addr;
        self.by_server.remove(&(addr, flow.server));
        for id in flow.client_ids.iter().chain(&flow.server_ids) {
            self.by_id.remove(&(addr, *id));
        }
        for id in &flow.server_ids {
            self.server_ids.remove(id);
        }
        self.unverified.remove(&id);
        let budget = self.budgets.source(flow.source);
        budget.flows = budget.flows.saturating_sub(1);
        if !flow.verified {
            budget.unverified = budget.unverified.saturating_sub(1);
        }
        self.ended.push(id);
    }

    /// Returns the server of this address if it has only one flow.
    fn only_server_of(&self, addr: SocketAddr) -> Option<BackendIndex> {
        let mut flows =
            self.by_server.range((addr, BackendIndex::FIRST)..=(addr, BackendIndex::LAST));
        let ((_, server_index), _) = flows.next()?;
        flows.next().is_none().then_some(*server_index)
    }
}

#[cfg(test)]
mod tests;
