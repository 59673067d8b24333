//! The local peers: the other servers of the same datacenter.
//!
//! They are reached over the link that Raft uses. It has its own heartbeats, so that the failure of
//! a peer is noticed within 3 s.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;
use topology::{MemberProfile, NodeName, gossip::GossipInput};
use tracing::debug;
use transport::{LinkEndpoint, LinkRequest, LinkTarget};

use crate::{
    pool::{gateway_directory, inbox::Message},
    protocol::OBSERVATIONS,
};

/// Timeout for sending observations to a peer. After a failure, all observations are sent again.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct LocalPeers {
    endpoint: LinkEndpoint,
    me: NodeName,
    peers: BTreeMap<NodeName, LocalPeer>,
    reachable: BTreeSet<NodeName>,
}

#[derive(PartialEq, Eq)]
struct LocalPeer {
    target: LinkTarget,
    /// Its address in the WAN pool.
    pool_addr: Option<SocketAddr>,
}

impl LocalPeers {
    pub(crate) fn new(endpoint: LinkEndpoint, me: NodeName) -> Self {
        Self { endpoint, me, peers: BTreeMap::new(), reachable: BTreeSet::new() }
    }

    /// Updates the list of local servers and connects to them.
    pub(crate) fn update(&mut self, servers: &[MemberProfile]) {
        let peer = |profile: &MemberProfile| {
            let target = LinkTarget::server(&profile.dc, &profile.name, profile.link?);
            let pool_addr = gateway_directory::pool_addr(profile).map(|(addr, _)| addr);
            Some((profile.name.clone(), LocalPeer { target, pool_addr }))
        };
        let others = servers.iter().filter(|profile| profile.name != self.me);
        let peers: BTreeMap<_, _> = others.filter_map(peer).collect();
        // Disconnect first, because another server may have the address now.
        for (name, peer) in &self.peers {
            if peers.get(name).is_none_or(|now| now.target != peer.target) {
                self.endpoint.disconnect(&peer.target);
            }
        }
        for peer in peers.values() {
            self.endpoint.connect(&peer.target);
        }
        self.peers = peers;
    }

    /// Updates which peers are reachable. Returns the changes since the last call as inputs for the
    /// pool.
    pub(crate) fn poll_changes(&mut self) -> Vec<GossipInput> {
        // Query each peer separately, because the link's list of all paths would include thousands of agents.
        let is_up = |peer: &LocalPeer| self.endpoint.is_connected(&peer.target);
        let before = std::mem::take(&mut self.reachable);
        let connected = self.peers.iter().filter(|(_, peer)| is_up(peer));
        self.reachable = connected.map(|(name, _)| name.clone()).collect();
        let pool_addr = |name: &NodeName| self.peers.get(name)?.pool_addr;
        let lost = before.difference(&self.reachable).filter_map(pool_addr);
        let found = self.reachable.difference(&before).filter_map(pool_addr);
        lost.map(GossipInput::PathDown).chain(found.map(GossipInput::PathUp)).collect()
    }

    /// Returns the peers that were reachable at the last check.
    pub(crate) fn reachable(&self) -> &BTreeSet<NodeName> {
        &self.reachable
    }

    /// Sends observations to a peer. The returned future has to be spawned.
    pub(crate) fn send_observations(
        &self,
        peer: &NodeName,
        body: Bytes,
    ) -> Option<impl Future<Output = Option<Message>> + Send + 'static + use<>> {
        let endpoint = self.endpoint.clone();
        let target = self.peers.get(peer)?.target.clone();
        let peer = peer.clone();
        let request =
            LinkRequest { kind: OBSERVATIONS, deadline: Instant::now() + SEND_TIMEOUT, body };
        Some(async move {
            let error = endpoint.call(&target, request).await.err()?;
            debug!(%peer, %error, "could not send observations to a local server");
            Some(Message::ObservationsUndelivered(peer))
        })
    }
}
