//! Routes to peers behind gateways.
//!
//! Such a peer is identified by a virtual address, to which no packet is ever sent
//! ([`topology::gateway::virtual_addr`]). Only dialling uses the real addresses of its gateways. If
//! a gateway has not responded within a second, the next one is tried in parallel. Gateways that
//! recently failed are tried last.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use certs::identity::Identity;
use tokio::time::Instant;
use topology::{Datacenter, NodeName, gateway};

/// Delay before the next gateway is tried as well; longer than a handshake over the longest
/// distance.
pub(crate) const ATTEMPT_DELAY: Duration = Duration::from_secs(1);

/// Gateways and virtual addresses of peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GatewayRoutes {
    /// The addresses of each peer's gateways, by the address that identifies the peer.
    gateways: BTreeMap<SocketAddr, Arc<[SocketAddr]>>,
    /// The address that identifies each server, by its datacenter and lower-case name.
    peer_addrs: BTreeMap<(Datacenter, NodeName), SocketAddr>,
}

/// When each gateway last failed to respond. A successful handshake removes its entry.
#[derive(Debug, Default)]
pub(crate) struct GatewayFailures(BTreeMap<SocketAddr, Instant>);

impl GatewayRoutes {
    /// Sets the gateways of a peer. With an empty list, the peer cannot be dialled.
    pub fn add_gateways(&mut self, addr: SocketAddr, gateways: impl Into<Arc<[SocketAddr]>>) {
        self.gateways.insert(addr, gateways.into());
    }

    /// Sets the address that identifies a server, regardless of the address from which it connects.
    pub fn add_peer(&mut self, dc: &Datacenter, node: &NodeName, addr: SocketAddr) {
        self.peer_addrs.insert(key(dc, node), addr);
    }

    /// Returns the gateways of a peer; `None` if none were set. The peer is then dialled directly,
    /// unless its address is virtual.
    pub fn gateways(&self, addr: SocketAddr) -> Option<Arc<[SocketAddr]>> {
        self.gateways.get(&addr).cloned()
    }

    /// Returns the peers whose gateways are new or have changed.
    pub(crate) fn changed_since(&self, before: &Self) -> impl Iterator<Item = SocketAddr> {
        let is_new = |(addr, gateways): &(&SocketAddr, &Arc<[SocketAddr]>)| {
            before.gateways.get(*addr) != Some(*gateways)
        };
        self.gateways.iter().filter(is_new).map(|(addr, _)| *addr)
    }

    /// Returns the address that identifies an authenticated server; `None` for a client agent, or a
    /// server without a route.
    pub(crate) fn addr_of(&self, peer: &Identity) -> Option<SocketAddr> {
        let node = peer.node.as_ref().filter(|_| peer.role == topology::NodeRole::Server)?;
        self.peer_addrs.get(&key(&peer.dc, node)).copied()
    }
}

/// Returns the key of a server in `peer_addrs`. The name is converted to lower case, because
/// Consul's certificates contain lower-case names.
fn key(dc: &Datacenter, node: &NodeName) -> (Datacenter, NodeName) {
    let lower = NodeName::new(node.as_str().to_ascii_lowercase());
    (dc.clone(), lower.unwrap_or_else(|_| node.clone()))
}

impl GatewayFailures {
    /// Returns at most `GATEWAYS_MAX` of the gateways of the peer `addr`, in the order in which to
    /// try them. Those without a known failure come first, in an order that depends on the peer;
    /// failed ones follow, oldest failure first.
    pub(crate) fn order(&self, addr: SocketAddr, gateways: &[SocketAddr]) -> Vec<SocketAddr> {
        let weight = |gateway: &SocketAddr| {
            let mut hasher = DefaultHasher::new();
            (addr, gateway).hash(&mut hasher);
            hasher.finish()
        };
        let mut ordered = gateways.to_vec();
        ordered
            .sort_by_cached_key(|gateway| (self.0.get(gateway).copied(), Reverse(weight(gateway))));
        ordered.truncate(gateway::GATEWAYS_MAX);
        ordered
    }

    pub(crate) fn failed(&mut self, now: Instant, gateway: SocketAddr) {
        self.0.insert(gateway, now);
    }

    /// Notes that a gateway worked, and that the gateways in `before`, which were tried earlier,
    /// did not.
    pub(crate) fn succeeded(&mut self, now: Instant, gateway: SocketAddr, before: &[SocketAddr]) {
        self.0.remove(&gateway);
        self.0.extend(before.iter().map(|gateway| (*gateway, now)));
    }

    /// Forgets gateways that are no longer used.
    pub(crate) fn retain_known(&mut self, routes: &GatewayRoutes) {
        let gateways = || routes.gateways.values().flat_map(|gateways| gateways.iter());
        self.0.retain(|gateway, _| gateways().any(|known| known == gateway));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn addr(n: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], n))
    }

    #[test]
    fn peers_start_with_different_gateways() {
        let failures = GatewayFailures::default();
        let gateways = [addr(1), addr(2)];
        let first: BTreeSet<_> =
            (10..30).map(|peer| failures.order(addr(peer), &gateways)[0]).collect();
        assert_eq!(first.len(), 2);
        assert_eq!(failures.order(addr(10), &gateways), failures.order(addr(10), &gateways));
    }

    #[test]
    fn failed_gateways_are_tried_last() {
        let mut failures = GatewayFailures::default();
        let gateways = [addr(1), addr(2), addr(3)];
        let now = Instant::now();
        let first = failures.order(addr(10), &gateways)[0];
        failures.failed(now, first);
        let second = failures.order(addr(10), &gateways);
        assert_eq!(second[2], first);
        failures.succeeded(now + ATTEMPT_DELAY, second[1], &second[..1]);
        assert_eq!(failures.order(addr(10), &gateways), [second[1], first, second[0]]);
        failures.succeeded(now, first, &[]);
        assert_eq!(failures.order(addr(10), &gateways)[2], second[0]);
    }

    #[test]
    fn server_names_ignore_case() {
        let mut routes = GatewayRoutes::default();
        let dc = Datacenter::new("dc2").unwrap();
        let node = NodeName::new("S1").unwrap();
        routes.add_peer(&dc, &node, addr(1));
        let peer = |role, name| Identity::new(dc.clone(), role, Some(NodeName::new(name).unwrap()));
        assert_eq!(routes.addr_of(&peer(topology::NodeRole::Server, "s1")), Some(addr(1)));
        assert_eq!(routes.addr_of(&peer(topology::NodeRole::Client, "s1")), None);
        assert_eq!(routes.addr_of(&peer(topology::NodeRole::Server, "s2")), None);
    }
}
