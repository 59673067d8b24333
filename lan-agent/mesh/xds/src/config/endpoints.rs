//! The endpoints of a cluster.
//!
//! | in Envoy | from |
//! | --- | --- |
//! | priority 0 | the instances that a lookup returns now, after failover and drains |
//! | priority 1 | those that it would return if these failed |
//! | locality and its weight | a datacenter and a service, with the sum of the weights of its instances |
//!
//! So Envoy follows the servers, and fails over by itself if it is the first to see a failure.
//!
//! A cluster can have each address only once, but one mesh gateway leads to several datacenters. Further
//! uses of an address go through a relay: a listener within Envoy that forwards to this address.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use api::protocol::Protocol;

use super::{HTTP_SUB_ZONE, listener, tls::Peer};
use crate::{
    encoding::{duration, socket_address, struct_of},
    messages::{
        Address, AssignmentPolicy, CircuitBreakers, Cluster, ClusterLoadAssignment,
        EnvoyInternalAddress, HostEndpoint, InternalListenerConfig, LbEndpoint, Listener, Locality,
        LocalityLbEndpoints, Metadata, Thresholds,
    },
    snapshot::Snapshot,
};

/// The key in the metadata of an endpoint that selects its TLS settings.
pub(super) const PEER_KEY: &str = "peer";
pub(super) const METADATA_NAMESPACE: &str = "envoy.transport_socket_match";

/// In percent. A priority or a locality keeps its share while one in a thousand of its endpoints works.
const OVERPROVISIONING: u32 = 100_000;

/// The weights of a priority must add up to less than 2^32.
const WEIGHT_SUM_MAX: u64 = 1 << 30;

/// The cluster in front of a relay has a timeout and limits of its own.
const RELAY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Host {
    pub(super) address: Address,
    pub(super) peer: Peer,
    /// Not 0.
    pub(super) weight: u64,
    /// Empty if it is registered with an IP address.
    pub(super) name: String,
}

/// Empty priorities are skipped.
pub(super) fn assignment(
    cluster: &str,
    priorities: Vec<Vec<Host>>,
    protocol: Protocol,
) -> ClusterLoadAssignment {
    // Load reports repeat the locality, and so tell whether they count requests or connections.
    let sub_zone = if protocol.is_http() { HTTP_SUB_ZONE } else { "" };
    let priorities = priorities.into_iter().filter(|hosts| !hosts.is_empty());
    let endpoints = priorities.zip(0..).flat_map(|(hosts, at)| localities(hosts, at, sub_zone));
    ClusterLoadAssignment {
        cluster_name: cluster.to_owned(),
        endpoints: endpoints.collect(),
        policy: Some(AssignmentPolicy { overprovisioning_factor: Some(OVERPROVISIONING) }),
    }
}

/// Returns the address at which a peer is reached through the relay to an address.
pub(super) fn relayed(addr: SocketAddr, peer: &Peer) -> Address {
    let internal = EnvoyInternalAddress {
        server_listener_name: Some(relay_name(addr)),
        endpoint_id: peer.key(),
    };
    Address { envoy_internal_address: Some(internal), ..Address::default() }
}

pub(super) fn add_relay(snapshot: &mut Snapshot, addr: SocketAddr) {
    let name = relay_name(addr);
    // Without a locality, its traffic is not reported a second time.
    let lb_endpoints = vec![LbEndpoint {
        endpoint: host_endpoint(socket_address(addr), String::new()),
        ..Default::default()
    }];
    let endpoints = vec![LocalityLbEndpoints { lb_endpoints, ..Default::default() }];
    let unlimited = Some(u32::MAX);
    let thresholds = Thresholds {
        max_connections: unlimited,
        max_pending_requests: unlimited,
        max_requests: unlimited,
        max_retries: None,
    };
    let assignment = ClusterLoadAssignment { cluster_name: name.clone(), endpoints, policy: None };
    let cluster = Cluster {
        name: name.clone(),
        connect_timeout: Some(duration(RELAY_TIMEOUT)),
        load_assignment: Some(assignment),
        circuit_breakers: Some(CircuitBreakers { thresholds: vec![thresholds] }),
        ..Cluster::default()
    };
    snapshot.add(&name, &cluster, false);
    let mut forward = listener::tcp_proxy("relay", &name);
    // Zero disables it. The cluster in front makes the further attempts.
    (forward.idle_timeout, forward.max_connect_attempts) = (Some(duration(Duration::ZERO)), None);
    let relay = Listener {
        name: name.clone(),
        filter_chains: vec![listener::chain(vec![listener::filter(&forward)])],
        internal_listener: Some(InternalListenerConfig {}),
        ..Listener::default()
    };
    snapshot.add(&name, &relay, false);
}

fn relay_name(addr: SocketAddr) -> String {
    format!("{}{addr}", super::RELAY_PREFIX)
}

fn localities(hosts: Vec<Host>, priority: u32, sub_zone: &str) -> Vec<LocalityLbEndpoints> {
    let weights = || hosts.iter().map(|host| host.weight);
    let unit =
        weights().fold(0, common_divisor).max(weights().sum::<u64>().div_ceil(WEIGHT_SUM_MAX));
    let mut groups = BTreeMap::<_, Vec<LbEndpoint>>::new();
    for Host { address, peer, weight, name } in hosts {
        let selector = (METADATA_NAMESPACE.to_owned(), struct_of(PEER_KEY, &peer.key()));
        groups.entry((peer.dc, peer.service)).or_default().push(LbEndpoint {
            endpoint: host_endpoint(address, name),
            metadata: Some(Metadata { filter_metadata: [selector].into() }),
            load_balancing_weight: u32::try_from((weight / unit).max(1)).ok(),
        });
    }
    let locality = |((region, zone), lb_endpoints): (_, Vec<LbEndpoint>)| LocalityLbEndpoints {
        locality: Some(Locality { region, zone, sub_zone: sub_zone.to_owned() }),
        load_balancing_weight: lb_endpoints.iter().map(|it| it.load_balancing_weight).sum(),
        lb_endpoints,
        priority,
    };
    groups.into_iter().map(locality).collect()
}

fn host_endpoint(address: Address, hostname: String) -> Option<HostEndpoint> {
    Some(HostEndpoint { address: Some(address), hostname })
}

fn common_divisor(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { common_divisor(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the priority, datacenter and weight of each locality.
    fn shares(priorities: &[&[(&str, u64)]]) -> Vec<(u32, String, u32)> {
        let host = |(dc, weight): &(&str, u64)| Host {
            address: Address::default(),
            peer: Peer::new("db", dc, ""),
            weight: *weight,
            name: String::new(),
        };
        let hosts = priorities.iter().map(|hosts| hosts.iter().map(host).collect()).collect();
        let localities = assignment("db", hosts, Protocol::Tcp).endpoints.into_iter();
        localities
            .map(|it| (it.priority, it.locality.unwrap().region, it.load_balancing_weight.unwrap()))
            .collect()
    }

    #[test]
    fn datacenters_are_localities_with_the_weights_of_their_instances() {
        let found = shares(&[&[("dc1", 300), ("dc2", 100), ("dc1", 600)], &[("dc3", 7)]]);
        assert_eq!(found, [(0, "dc1".into(), 9), (0, "dc2".into(), 1), (1, "dc3".into(), 1)]);
        assert_eq!(shares(&[&[], &[("dc3", 7)]]), [(0, "dc3".into(), 1)]);
    }

    #[test]
    fn large_weights_are_scaled_down_but_never_to_zero() {
        let found = shares(&[&[("dc1", 1 << 50), ("dc2", 1)]]);
        assert!(found[0].2 > 1 << 29 && found[0].2 <= 1 << 30 && found[1].2 == 1, "{found:?}");
    }
}
