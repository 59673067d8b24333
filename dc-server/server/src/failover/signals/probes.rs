//! Finds the paths that the failover policies of this datacenter lead to, and the addresses at
//! which its callers would connect. Pure functions.
//!
//! A *path* leads from the local callers to the instances of a service in a remote datacenter. A
//! *probe* tells an agent which addresses of a path to connect to.

use std::collections::BTreeMap;

use api::{
    catalog::{CONNECT_PROXY, CatalogLookup, Text, fold},
    discovery_chain::{ChainRequest, compile::compile},
    gateway_mode::GatewayMode,
    rpc::path_check::{ADDRESSES_MAX, PathProbe, ServicePath},
};
use serde_json::Value;
use state::catalog::{FoldedKey, kind_group};
use topology::{Datacenter, hash::rank};

use crate::{
    failover::{
        plan::{FailoverTarget, gateway_lookup, plan_subject},
        subject::FailoverSubject,
        usage::is_internal_service,
        view::FederationView,
    },
    query,
};

/// How callers connect to the instances in another datacenter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum PathRoute {
    #[default]
    Instances,
    /// Callers connect to the proxies of the instances, directly or through mesh gateways. The instances
    /// themselves often only listen on their loopback address.
    Mesh(GatewayMode),
}

/// The modes of mesh gateways in the registrations of the local proxies.
pub(super) struct LocalProxies {
    /// The mode that local proxies use for each upstream service, where their registrations set one.
    by_upstream: BTreeMap<FoldedKey, GatewayMode>,
    /// The mode for a service that gets none from an upstream or a configuration entry: `remote` if
    /// any local proxy has it, else `local` if any has it, else `none`. `None` if there are no
    /// proxies.
    usual: Option<GatewayMode>,
}

impl LocalProxies {
    pub(super) fn of(view: &FederationView) -> Self {
        let mut by_upstream = BTreeMap::new();
        let mut usual = None;
        for (_, instance) in view.rules().catalog().instances_in(&kind_group(CONNECT_PROXY)) {
            let proxy = &instance.service().value.proxy;
            let own = proxy.value("").and_then(GatewayMode::of);
            usual = usual.max(Some(own.unwrap_or_default()));
            for upstream in
                proxy.value("/Upstreams").and_then(Value::as_array).into_iter().flatten()
            {
                let name = upstream["DestinationName"].as_str().map(|it| fold(&it.into()));
                by_upstream.extend(name.zip(GatewayMode::of(upstream).or(own)));
            }
        }
        Self { by_upstream, usual }
    }

    /// Returns how callers would connect along a path: through the mesh if both ends have proxies. The
    /// gateway mode is that of a registered upstream, or else of the configuration entries, or else the usual
    /// one.
    fn route(&self, view: &FederationView, path: &ServicePath) -> PathRoute {
        let proxies = view.count(&path.dc, &instances_lookup(&path.service, true));
        let Some(usual) = self.usual.filter(|_| proxies.is_ok_and(|it| it.total > 0)) else {
            return PathRoute::Instances;
        };
        let configured = || {
            let request = ChainRequest { service: path.service.clone(), ..ChainRequest::default() };
            let chain = compile(view.rules().config_entries(), &request, view.home(), "");
            chain.targets.values().find_map(|target| target.mesh_gateway.mode)
        };
        let registered = self.by_upstream.get(&path.service).copied();
        PathRoute::Mesh(registered.or_else(configured).unwrap_or(usual))
    }
}

/// Returns the paths to the remote targets in the failover plan of a service. Only targets that could answer
/// now count: they have a healthy instance, and their datacenter accepts requests. Internal services are left
/// out.
pub(super) fn paths_of(
    view: &FederationView,
    proxies: &LocalProxies,
    service: &Text,
) -> Vec<(ServicePath, PathRoute)> {
    let plan = plan_subject(view, &FailoverSubject::service(service)).ok().flatten();
    let targets = plan.into_iter().flat_map(|(plan, _)| plan.targets);
    let paths =
        targets.filter_map(|it| Some(ServicePath { service: fold(&it.service), dc: it.dc? }));
    let could_answer = |ServicePath { service, dc }: &ServicePath| {
        let count = view.count(dc, &instances_lookup(service, false));
        view.health(dc).accepts_requests()
            && !is_internal_service(service)
            && count.is_ok_and(|count| count.healthy > 0)
    };
    let with_route = |path: ServicePath| {
        let route = proxies.route(view, &path);
        (path, route)
    };
    paths.filter(could_answer).map(with_route).collect()
}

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
    let is_gateway = matches!(route, PathRoute::Mesh(GatewayMode::Local | GatewayMode::Remote));
    PathProbe { path, addresses, is_gateway }
}

fn instances_lookup(service: &Text, connect: bool) -> CatalogLookup {
    let mut lookup = FailoverTarget::local(service.clone()).count_lookup(None);
    lookup.selection.connect = connect;
    lookup
}
