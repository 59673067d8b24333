//! The connections to servers of other datacenters: their state, and which ones to keep open.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use certs::link::{self, LinkEndpoint, LinkTarget, PathState};
use topology::{PoolMember, gossip::GossipInput};

use crate::{
    monitor::{LinkState, PathReport, WantedPath},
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

    /// Returns the state of the connections to members. Ignores connections to other servers at a
    /// member's address.
    pub(crate) fn reports<'a>(
        &self,
        member_at: impl Fn(SocketAddr) -> Option<&'a PoolMember>,
    ) -> BTreeMap<SocketAddr, PathReport> {
        let paths = self.endpoint.paths().into_iter();
        paths.filter_map(|path| Some((path.addr, report(&path, member_at(path.addr)?)))).collect()
    }

    /// Returns connections that opened or closed since the last call, as inputs for the pool.
    pub(crate) fn take_changes(
        &mut self,
        reports: &BTreeMap<SocketAddr, PathReport>,
    ) -> Vec<GossipInput> {
        let is_up =
            |addr: &SocketAddr| reports.get(addr).is_some_and(|it| it.link == LinkState::Up);
        let up: BTreeSet<SocketAddr> = self.wanted.keys().copied().filter(is_up).collect();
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
            match now.is_none() && is_member(*addr) {
                true => self.endpoint.stop_monitoring(&target(*addr, path)),
                false => self.endpoint.disconnect(&target(*addr, path)),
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
fn has_inbound_attempt(path: &link::PeerPath) -> bool {
    path.inbound_attempt.is_some_and(|at| {
        at.elapsed() < INBOUND_ATTEMPT_TTL
            && path.last_heard.is_none_or(|last_heard| at > last_heard)
    })
}

fn report(path: &link::PeerPath, member: &PoolMember) -> PathReport {
    let expected = pool::expect(&member.profile);
    let link = match (&path.state, &path.peer) {
        (PathState::Up { .. }, Some(peer)) if !expected.matches(peer) => {
            LinkState::Down { reason: format!("its address belongs to {peer}") }
        }
        (PathState::Up { .. }, _) => LinkState::Up,
        (PathState::Dialing { after: None }, _) => LinkState::Dialing,
        (PathState::Dialing { after: Some((_, reason)) }, _)
        | (PathState::Down { reason, .. }, _) => LinkState::Down { reason: reason.to_string() },
    };
    PathReport {
        inbound_attempt: link != LinkState::Up && has_inbound_attempt(path),
        link,
        silent_for: path.last_heard.map_or(Duration::ZERO, |at| at.elapsed()),
        awaited_for: path.unanswered_since.map(|at| at.elapsed()),
        rtt: path.rtt,
        heartbeats: path.heartbeats,
        heartbeats_lost: path.heartbeats_lost,
        heartbeat: Heartbeat::decode(&path.heartbeat_payload),
    }
}
