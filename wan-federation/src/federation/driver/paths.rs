//! The connections to servers of other datacenters: their state, and which ones to keep open.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use certs::verify::ExpectedPeer;
use tokio::time::Instant;
use topology::{Datacenter, MemberProfile, PoolMember, gossip::GossipInput};
use transport::{LinkEndpoint, LinkTarget, PathState};

use crate::{
    monitor::{LinkState, PathReport, WantedPath, assignment::ServerKey},
    pool,
    protocol::heartbeat::Heartbeat,
};

/// How long a server counts as alive after it tried to connect. It tries again at most 3 s after an
/// attempt, which takes up to 4 s.
const INBOUND_ATTEMPT_TTL: Duration = Duration::from_secs(10);

pub(crate) struct WanPaths {
    endpoint: LinkEndpoint,
    wanted: BTreeMap<SocketAddr, WantedPath>,
    /// The wanted connections that were up at the last check.
    up: BTreeSet<SocketAddr>,
}

impl WanPaths {
    pub(crate) fn new(endpoint: LinkEndpoint) -> Self {
        Self { endpoint, wanted: BTreeMap::new(), up: BTreeSet::new() }
    }

    pub(crate) fn endpoint(&self) -> LinkEndpoint {
        self.endpoint.clone()
    }

    /// Tells whether any server is connected at an address.
    pub(crate) fn is_connected(&self, addr: SocketAddr) -> bool {
        self.endpoint.is_connected(&LinkTarget { addr, expect: ExpectedPeer::any_server() })
    }

    /// Returns why the last attempt to connect to an address has failed.
    pub(crate) fn failure(&self, addr: SocketAddr) -> Option<String> {
        match self.endpoint.paths().into_iter().find(|path| path.addr == addr)?.state {
            PathState::Down { reason, .. } | PathState::Dialing { after: Some((_, reason)) } => {
                Some(reason.to_string())
            }
            PathState::Up { .. } | PathState::Dialing { after: None } => None,
        }
    }

    /// Returns the datacenters with a member that cannot be reached because of a certificate.
    pub(crate) fn rejected(&self, members: &[PoolMember]) -> BTreeSet<Datacenter> {
        let paths = self.endpoint.paths().into_iter();
        let rejected = BTreeSet::from_iter(paths.filter(|it| it.is_rejected).map(|it| it.addr));
        let profiles = members.iter().map(|member| &member.profile);
        profiles.filter(|it| rejected.contains(&it.addr)).map(|it| it.dc.clone()).collect()
    }

    /// Returns the state of the connection to each member that this server has tried to reach.
    pub(crate) fn reports(&self, members: &[PoolMember]) -> BTreeMap<ServerKey, PathReport> {
        let paths: BTreeMap<_, _> =
            self.endpoint.paths().into_iter().map(|path| (path.addr, path)).collect();
        let of_member = |PoolMember { profile, .. }: &PoolMember| {
            let path = paths.get(&profile.addr)?;
            Some(((profile.dc.clone(), profile.name.clone()), report(path, profile)))
        };
        members.iter().filter_map(of_member).collect()
    }

    /// Returns connections that opened or closed since the last call, as inputs for the pool.
    pub(crate) fn take_changes(
        &mut self,
        reports: &BTreeMap<ServerKey, PathReport>,
    ) -> Vec<GossipInput> {
        let is_up = |path: &WantedPath| {
            reports.get(&path.server).is_some_and(|report| report.link == LinkState::Up)
        };
        let up = self.wanted.iter().filter(|(_, path)| is_up(path));
        let up: BTreeSet<SocketAddr> = up.map(|(addr, _)| *addr).collect();
        let closed = self.up.difference(&up).filter(|addr| self.wanted.contains_key(addr));
        let opened = up.difference(&self.up).copied().map(GossipInput::PathUp);
        let changes = closed.copied().map(GossipInput::PathDown).chain(opened).collect();
        self.up = up;
        changes
    }

    /// Keeps exactly these connections open. Others are closed when they are idle, or immediately
    /// if their server is no longer a member.
    pub(crate) fn set_wanted(
        &mut self,
        paths: BTreeMap<SocketAddr, WantedPath>,
        is_member: impl Fn(SocketAddr) -> bool,
    ) {
        for (addr, path) in &self.wanted {
            let now = paths.get(addr);
            if now.is_some_and(|now| now.server == path.server) {
                continue;
            }
            if now.is_none() && is_member(*addr) {
                self.endpoint.stop_monitoring(&target(*addr, path));
            } else {
                self.endpoint.disconnect(&target(*addr, path));
            }
        }
        for (addr, path) in &paths {
            if self.wanted.get(addr) != Some(path) {
                self.endpoint.monitor(&target(*addr, path), path.pace);
            }
        }
        self.wanted = paths;
    }
}

fn target(addr: SocketAddr, path: &WantedPath) -> LinkTarget {
    LinkTarget::server(&path.server.0, &path.server.1, addr)
}

/// Returns whether a server has tried to connect since its last packet arrived.
fn has_inbound_attempt(path: &transport::PeerPath) -> bool {
    path.inbound_attempt.is_some_and(|at| {
        at.elapsed() < INBOUND_ATTEMPT_TTL
            && path.last_heard.is_none_or(|last_heard| at > last_heard)
    })
}

fn report(path: &transport::PeerPath, member: &MemberProfile) -> PathReport {
    let other_peer = path.peer.as_ref().filter(|peer| !pool::expect(member).matches(peer));
    let link = match (&path.state, other_peer) {
        (PathState::Up { .. }, Some(peer)) => {
            LinkState::Down { reason: format!("its address belongs to {peer}") }
        }
        (PathState::Up { .. }, None) => LinkState::Up,
        (PathState::Dialing { after: None }, _) => LinkState::Dialing,
        (PathState::Dialing { after: Some((_, reason)) }, _)
        | (PathState::Down { reason, .. }, _) => LinkState::Down { reason: reason.to_string() },
    };

    // What the link knows about another server at this address says nothing about the member.
    let own = Some(path).filter(|_| other_peer.is_none());
    PathReport {
        inbound_attempt: link != LinkState::Up && own.is_some_and(has_inbound_attempt),
        link,
        silent_for: path.last_heard.map_or(Duration::ZERO, |at| at.elapsed()),
        no_packet_for: path.silent_since.map_or(Duration::ZERO, |since| since.elapsed()),
        awaited_for: path.awaited_for(Instant::now()),
        rtt: path.rtt,
        heartbeats: own.map_or(0, |path| path.heartbeats),
        heartbeats_lost: own.map_or(0, |path| path.heartbeats_lost),
        heartbeat: own.and_then(|path| Heartbeat::decode(&path.heartbeat_payload)),
    }
}
