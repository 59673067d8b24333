//! The WAN pool: runs the gossip engine over the link.
//!
//! A packet is sent as a datagram, or as a call if it is too long or there is no connection yet:
//! connections are only kept open to monitored servers ([`crate::monitor`]), others close when they
//! are idle. Full states are exchanged by calls. The engine tolerates lost packets.
//!
//! Members are authenticated by their certificates: a connection is only made to the server that
//! the member's profile names, and packets from a member's address with another certificate are
//! dropped.

pub mod gateway_directory;
pub(crate) mod inbox;
pub mod removal;
pub mod seeds;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use certs::{identity::Identity, verify::ExpectedPeer};
use futures::FutureExt;
use primitives::overflow::count_overflow;
use tokio::{task::JoinSet, time::Instant};
use topology::{
    Datacenter, MemberProfile, MemberStatus, PoolMember, gateway,
    gossip::{
        Actions, DatacenterRemoval, Driver, GossipEngine, GossipEvent, GossipInput, PoolScope,
    },
};
use tracing::{debug, warn};
use transport::{GatewayRoutes, LinkEndpoint, LinkRequest, LinkTarget, error::CallError};

use self::{gateway_directory::GatewayDirectory, inbox::Message};
use crate::{
    health::timeline::{TimelineEventKind, TimelineNote},
    protocol::{FULL_STATE, GOSSIP_PACKET, REFUSED_CLUSTER, REFUSED_REMOVED},
    routing::state::FederationState,
};

/// Timeout for sending a packet or exchanging the full state.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of calls in progress. Further ones are dropped; gossip compensates for that.
const CALLS_MAX: usize = 256;

/// The minimum interval between log messages about wrong certificates.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// The minimum interval between messages about the same server that rejects this one for the same
/// reason.
const EXCLUSION_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// How long a rejection counts if it is not repeated: while it lasts, servers are asked every few
/// seconds.
const EXCLUSION_TTL: Duration = Duration::from_secs(60);

/// The maximum number of remembered servers that reject this one.
const EXCLUSIONS_MAX: usize = 256;

pub(crate) struct WanPool {
    gossip: Driver,
    endpoint: LinkEndpoint,
    me: SocketAddr,
    start: Instant,
    calls: JoinSet<Option<Message>>,
    /// Members that have not left, by address. If two have the same address, the one that is alive.
    by_addr: BTreeMap<SocketAddr, PoolMember>,
    /// The gateways of members, and the resulting routes.
    gateways: GatewayDirectory,
    routes: GatewayRoutes,
    state: FederationState,
    /// The servers that reject this one.
    exclusions: BTreeMap<SocketAddr, Exclusion>,
    last_warning: Option<Duration>,
    events: Vec<TimelineNote>,
}

/// Why another server rejects this one.
struct Exclusion {
    why: String,
    /// When it was last logged.
    logged: Duration,
    /// When it was last confirmed.
    seen: Duration,
}

impl WanPool {
    pub(crate) fn new(
        engine: GossipEngine,
        endpoint: LinkEndpoint,
        me: &MemberProfile,
        start: Instant,
        state: &FederationState,
    ) -> Self {
        Self {
            gossip: Driver::new(engine, PoolScope::Wan),
            endpoint,
            me: me.addr,
            start,
            calls: JoinSet::new(),
            by_addr: BTreeMap::new(),
            gateways: GatewayDirectory::new(me),
            routes: GatewayRoutes::default(),
            state: state.clone(),
            exclusions: BTreeMap::new(),
            last_warning: None,
            events: Vec::new(),
        }
    }

    /// Passes an input to the gossip engine and executes the resulting actions. Returns whether
    /// members changed.
    pub(crate) fn handle(&mut self, input: GossipInput) -> bool {
        let actions = self.gossip.handle(self.start.elapsed(), input);
        self.carry_out(actions)
    }

    fn carry_out(&mut self, actions: Actions) -> bool {
        if actions.members_changed {
            self.publish();
        }
        for (to, packet) in actions.packets {
            self.send(to, packet);
        }
        for server in &actions.pulls {
            self.pull(server);
        }
        self.events.extend(actions.events.iter().filter_map(timeline_event));
        actions.members_changed
    }

    /// Returns the timeline events since the last call.
    pub(crate) fn take_events(&mut self) -> Vec<TimelineNote> {
        std::mem::take(&mut self.events)
    }

    /// Starts the engine with the removals that were stored before the restart.
    pub(crate) fn start(&mut self, removed: Vec<DatacenterRemoval>) {
        self.handle(GossipInput::KnownRemovals(removed));
        self.handle(GossipInput::Start);
        self.publish();
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        self.gossip.next_timer().map(|at| self.start + at)
    }

    /// Handles expired timers. Returns whether members changed.
    pub(crate) fn expire(&mut self) -> bool {
        let actions = self.gossip.expire(self.start.elapsed());
        self.carry_out(actions)
    }

    /// Handles a packet. Returns `None` if the sender's certificate does not belong to the member
    /// at this address, otherwise whether members changed.
    pub(crate) fn receive_packet(
        &mut self,
        peer: &Identity,
        from: SocketAddr,
        data: Bytes,
    ) -> Option<bool> {
        if self.gossip.engine().is_removed(&peer.dc) {
            return Some(false);
        }
        if let Some(member) = self.by_addr.get(&from).filter(|member| member.is_alive())
            && !expect(&member.profile).matches(peer)
        {
            let profile = &member.profile;
            let claimed = profile.name.wan_name(&profile.dc);
            if self.may_warn() {
                warn!(
                    %from, certificate = %peer, expected = %claimed,
                    "dropped a gossip packet: the certificate belongs to another node"
                );
            }
            return None;
        }
        Some(self.handle(GossipInput::Packet { from, data }))
    }

    /// Records that another server rejects this one; returns whether this is a new event.
    pub(crate) fn record_exclusion(
        &mut self,
        dc: &Datacenter,
        by: SocketAddr,
        why: String,
    ) -> bool {
        let now = self.start.elapsed();
        if let Some(known) = self.exclusions.get_mut(&by).filter(|known| known.why == why) {
            known.seen = now;
            if now < known.logged + EXCLUSION_LOG_INTERVAL {
                return false;
            }
        }
        if self.exclusions.len() >= EXCLUSIONS_MAX {
            count_overflow("wan_exclusions");
            self.exclusions.clear();
        }
        warn!(%by, why, "another server rejects this one from the WAN pool");
        let text = format!("{by} rejects this server: {why}");
        self.events.push(TimelineNote::new(dc, TimelineEventKind::Refusal, text));
        self.exclusions.insert(by, Exclusion { why, logged: now, seen: now });
        true
    }

    /// Returns why the server at an address has recently rejected this server from the pool.
    pub(crate) fn exclusion_by(&self, addr: SocketAddr) -> Option<String> {
        let exclusion = self.exclusions.get(&addr)?;
        (self.start.elapsed() < exclusion.seen + EXCLUSION_TTL).then(|| exclusion.why.clone())
    }

    /// Records that a datacenter accepts requests of this one.
    pub(crate) fn record_acceptance(&mut self, dc: &Datacenter) {
        let by_addr = &self.by_addr;
        self.exclusions
            .retain(|by, _| by_addr.get(by).is_none_or(|member| member.profile.dc != *dc));
    }

    /// Returns the datacenters whose servers reject this one at present, with the reasons.
    pub(crate) fn rejections(&self) -> BTreeMap<Datacenter, String> {
        let now = self.start.elapsed();
        let current =
            self.exclusions.iter().filter(|(_, exclusion)| now < exclusion.seen + EXCLUSION_TTL);
        let by_datacenter = |(by, exclusion): (&SocketAddr, &Exclusion)| {
            Some((self.by_addr.get(by)?.profile.dc.clone(), exclusion.why.clone()))
        };
        current.filter_map(by_datacenter).collect()
    }

    fn may_warn(&mut self) -> bool {
        let now = self.start.elapsed();
        let may = self.last_warning.is_none_or(|at| now >= at + WARN_INTERVAL);
        if may {
            self.last_warning = Some(now);
        }
        may
    }

    pub(crate) fn was_removed(&self, dc: &Datacenter) -> bool {
        self.gossip.engine().removals().any(|removal| removal.dc == *dc && !removal.is_lifted)
    }

    /// Returns the full state for another member.
    pub(crate) fn export(&self) -> Bytes {
        self.gossip.engine().export()
    }

    pub(crate) fn export_datacenters(&self, datacenters: &BTreeSet<Datacenter>) -> Bytes {
        self.gossip.engine().export_datacenters(|dc| datacenters.contains(dc))
    }

    /// Waits for the next call to complete; forever if there is none.
    pub(crate) async fn next_call(&mut self) -> Option<Message> {
        match self.calls.join_next().await {
            Some(done) => done.ok().flatten(),
            None => std::future::pending().await,
        }
    }

    /// Starts a background task, unless there are too many. Its message goes to the federation's
    /// task.
    pub(crate) fn spawn(&mut self, task: impl Future<Output = Option<Message>> + Send + 'static) {
        if self.calls.len() < CALLS_MAX {
            self.calls.spawn(task.boxed());
        } else {
            count_overflow("wan_pool_calls");
        }
    }

    /// Returns whether an alive member has this address.
    pub(crate) fn is_alive(&self, addr: SocketAddr) -> bool {
        addr == self.me || self.by_addr.get(&addr).is_some_and(PoolMember::is_alive)
    }

    /// Returns the member at this address, unless it has left.
    pub(crate) fn member_at(&self, addr: SocketAddr) -> Option<&PoolMember> {
        self.by_addr.get(&addr)
    }

    /// Returns the server to expect at an address; `None` for an unknown one behind gateways.
    pub(crate) fn target(&self, addr: SocketAddr) -> Option<LinkTarget> {
        // Another server may have taken over the address of a failed one. The virtual address of a
        // server behind gateways is its own, and the server is only found by its name: without it,
        // any server could answer and would block the connection to the right one.
        let is_behind = gateway::is_virtual(addr);
        let known = self.by_addr.get(&addr).filter(|member| member.is_alive() || is_behind);
        let known = known.map(|member| &member.profile);
        // Local servers must join each other. Otherwise, those that reach different remote servers form separate pools.
        let expect = match known.or_else(|| self.gateways.local_server(addr)) {
            Some(profile) => expect(profile),
            None if is_behind => return None,
            None => ExpectedPeer::any_server(),
        };
        Some(LinkTarget { addr, expect })
    }

    fn send(&mut self, to: SocketAddr, data: Bytes) {
        let Some(target) = self.target(to) else {
            debug!(%to, "gossip packet not sent: no known server at this address");
            return;
        };
        if self.endpoint.datagram(&target, data.clone()).is_ok() {
            return;
        }
        // Send the packet as a call, which can carry more than a datagram and opens a connection if there is none.
        let endpoint = self.endpoint.clone();
        let deadline = Instant::now() + CALL_TIMEOUT;
        let request = LinkRequest { kind: GOSSIP_PACKET, deadline, body: data };
        self.spawn(async move {
            let error = endpoint.call(&target, request).await.err()?;
            debug!(%to, %error, "gossip packet not delivered");
            exclusion_message(to, error)
        });
    }

    fn pull(&mut self, from: &MemberProfile) {
        let addr = from.addr;
        let target = LinkTarget::server(&from.dc, &from.name, addr);
        let endpoint = self.endpoint.clone();
        let body = self.export();
        self.spawn(async move {
            let request =
                LinkRequest { kind: FULL_STATE, deadline: Instant::now() + CALL_TIMEOUT, body };
            match endpoint.call(&target, request).await {
                Ok(reply) => Some(GossipInput::Sync(reply.body).into()),
                Err(error) => {
                    debug!(%addr, %error, "could not exchange the full state");
                    exclusion_message(addr, error)
                }
            }
        });
    }

    /// Updates the servers of this datacenter.
    pub(crate) fn set_local_servers(&mut self, servers: &[MemberProfile]) {
        self.gateways.set_local_servers(servers);
        self.route(&self.state.members.load_full());
    }

    /// Returns the host names of gateways to resolve now.
    pub(crate) fn hosts_due(&mut self, now: Duration) -> Vec<String> {
        self.gateways.due(now)
    }

    /// Updates the addresses of a gateway.
    pub(crate) fn gateway_resolved(&mut self, now: Duration, host: &str, addrs: Vec<SocketAddr>) {
        if self.gateways.resolved(now, host, addrs) {
            self.route(&self.state.members.load_full());
        }
    }

    /// Returns whether an address belongs to an alive member or to its gateway.
    pub(crate) fn is_member_or_gateway(&self, addr: SocketAddr) -> bool {
        self.is_alive(addr) || self.gateways.is_gateway_of_member(addr, &self.state.members.load())
    }

    fn route(&mut self, members: &[PoolMember]) {
        let routes = self.gateways.routes(members);
        if routes != self.routes {
            self.endpoint.set_routes(routes.clone());
            self.routes = routes;
        }
    }

    /// Publishes the members.
    fn publish(&mut self) {
        let members: Vec<PoolMember> = self.gossip.engine().members().cloned().collect();
        let mut by_addr: BTreeMap<SocketAddr, PoolMember> = BTreeMap::new();
        for member in &members {
            let stays = matches!(member.status, MemberStatus::Alive | MemberStatus::Failed);
            let addr = member.profile.addr;
            if stays && addr != self.me && !by_addr.get(&addr).is_some_and(PoolMember::is_alive) {
                by_addr.insert(addr, member.clone());
            }
        }
        self.by_addr = by_addr;
        // Update the routes first, because new members are contacted as soon as they are published.
        self.route(&members);
        let engine = self.gossip.engine();
        self.state.removals.store(Arc::new(engine.removals().cloned().collect()));
        self.state.cluster_conflicts.store(Arc::new(engine.cluster_conflicts().cloned().collect()));
        self.state.members.store(Arc::new(members));
    }
}

/// Returns a message for the federation's task if the call failed because this server is rejected.
pub(crate) fn exclusion_message(by: SocketAddr, error: CallError) -> Option<Message> {
    match error {
        CallError::Rejected { code: REFUSED_REMOVED | REFUSED_CLUSTER, message: why, .. } => {
            Some(Message::Excluded { by, why })
        }
        _ => None,
    }
}

pub(crate) fn expect(profile: &MemberProfile) -> ExpectedPeer {
    ExpectedPeer::server_of(profile.dc.clone()).named(profile.name.clone())
}

/// Returns the timeline event for a gossip event, if any.
fn timeline_event(event: &GossipEvent) -> Option<TimelineNote> {
    let (member, what) = match event {
        GossipEvent::Removal(DatacenterRemoval { dc, is_lifted, by, .. }) => {
            let what = if *is_lifted {
                "was readmitted to the federation"
            } else {
                "was removed from the federation"
            };
            let text = format!("{dc} {what} by {by}");
            return Some(TimelineNote::new(dc, TimelineEventKind::Removal, text));
        }
        GossipEvent::ClusterConflict(conflict) => {
            let text = format!("{} is rejected: {conflict}", conflict.profile.addr);
            return Some(TimelineNote::new(&conflict.profile.dc, TimelineEventKind::Refusal, text));
        }
        GossipEvent::ClusterConflictResolved(conflict) => {
            let MemberProfile { name, addr, .. } = &conflict.profile;
            let text =
                format!("{addr} ({name}, cluster {}) is no longer rejected", conflict.cluster());
            return Some(TimelineNote::new(&conflict.profile.dc, TimelineEventKind::Refusal, text));
        }
        GossipEvent::Joined(member) => (member, "joined the pool"),
        GossipEvent::Failed(member) => (member, "failed: no response to gossip"),
        GossipEvent::Left(member) => (member, "left the pool"),
        GossipEvent::Reaped(member) => (member, "was removed from the member list"),
        GossipEvent::Updated(_)
        | GossipEvent::JoinedPool
        | GossipEvent::SeedAnswered(_)
        | GossipEvent::Unreadable { .. }
        | GossipEvent::Rejected { .. } => return None,
    };

    let text = format!("{} {what}", member.profile.name);
    Some(TimelineNote::new(&member.profile.dc, TimelineEventKind::Member, text))
}

#[cfg(test)]
mod tests;
