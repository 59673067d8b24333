//! Selects the addresses at which an agent tests a route ([`super::routes`]). Pure functions.

use api::{
    catalog::{CatalogLookup, Text},
    gateway_mode::GatewayMode,
    rpc::path_check::{ADDRESSES_MAX, PathProbe, PortProtocol, ServicePath},
};
use primitives::hash::rank;
use topology::Datacenter;

use super::routes::PathRoute;
use crate::{
    failover::{
        decision::plan::gateway_lookup,
        facts::{target::FailoverTarget, view::FederationView},
    },
    query,
};

/// Returns a probe with the addresses of at most `ADDRESSES_MAX` healthy instances, proxies or mesh
/// gateways on a path, as `route` requires. It has no addresses if none is healthy and has a port.
/// With `wan`, instances and proxies are tested at their WAN addresses.
///
/// The sample stays the same while the healthy instances do. A changing sample would at some time
/// consist of the few instances that are dead.
pub(super) fn probe(
    view: &FederationView,
    path: ServicePath,
    route: PathRoute,
    wan: bool,
) -> PathProbe {
    let healthy = |dc: &Datacenter, lookup: CatalogLookup, wan: bool| {
        let state = view.state(dc);
        state.map(|state| query::healthy_addresses(state, dc, &lookup, wan)).unwrap_or_default()
    };

    let ServicePath { service, dc } = &path;
    let mut addresses = match route {
        PathRoute::Instances => healthy(dc, instances_lookup(service, false), wan),
        PathRoute::Mesh(GatewayMode::None) => healthy(dc, instances_lookup(service, true), wan),
        PathRoute::Mesh(GatewayMode::Remote) => healthy(dc, gateway_lookup(false), true),
        PathRoute::Mesh(GatewayMode::Local) => healthy(view.home(), gateway_lookup(true), false),
    };

    addresses.retain(|(_, port)| *port != 0);
    addresses.sort_by_cached_key(|(host, port)| rank(u64::from(*port), host));
    addresses.dedup();
    addresses.truncate(ADDRESSES_MAX);

    let ca = view.rules().mesh_ca().get();
    let trust_domain = match route {
        PathRoute::Instances => Text::default(),
        PathRoute::Mesh(_) => {
            ca.map_or_else(|| "consul".into(), |ca| ca.bundle.trust_domain.clone())
        }
    };
    PathProbe { path, addresses, is_gateway: route.has_gateway(), trust_domain }
}

/// Returns what the health checks of a service's local instances say about their ports. A check over TCP says nothing, because it
/// may use another port.
pub(super) fn checked_protocol(view: &FederationView, service: &Text) -> PortProtocol {
    let instances = view.rules().catalog().instances(service);
    let mut checks = instances.flat_map(|(host, instance)| host.checks_of(instance));
    let has_udp = checks.any(|check| *check.value.kind == *"udp");
    if has_udp { PortProtocol::Udp } else { PortProtocol::Unknown }
}

pub(super) fn instances_lookup(service: &Text, connect: bool) -> CatalogLookup {
    let mut lookup = FailoverTarget::local(service.clone()).count_lookup(None);
    lookup.selection.connect = connect;
    lookup
}
