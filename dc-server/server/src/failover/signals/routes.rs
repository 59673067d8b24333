//! Finds the paths that the failover policies of this datacenter lead to, and the routes by which its callers would
//! connect. Pure functions.
//!
//! A *path* leads from the local callers to the instances of a service in a remote datacenter. Callers of the same
//! service may differ in their *route*: some connect to its proxies, and others through a mesh gateway. Only the service's
//! own registrations, the configuration entries and its permitted callers decide on the routes, so that another team
//! cannot change them.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    acl::DefaultPolicy,
    catalog::{CONNECT_PROXY, MESH_GATEWAY, Text, fold},
    config_entry::{INGRESS_GATEWAY, SERVICE_DEFAULTS, TERMINATING_GATEWAY},
    discovery_chain::{ChainRequest, compile::compile},
    gateway_mode::GatewayMode,
    intention,
    rpc::path_check::ServicePath,
};
use serde_json::Value;
use state::catalog::{FoldedKey, connect_group};
use topology::{Datacenter, letter_case::is_same_name};

use super::probes::instances_lookup;
use crate::{
    failover::{
        decision::{Decision, decide, plan::plan_subject},
        facts::{
            subject::{FailoverSubject, is_internal_service},
            view::FederationView,
        },
    },
    query,
};

/// How callers connect to the instances in another datacenter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PathRoute {
    Instances,
    /// Callers connect to the proxies of the instances, directly or through mesh gateways. The instances
    /// themselves often only listen on their loopback address.
    Mesh(GatewayMode),
}

impl PathRoute {
    pub(super) fn has_gateway(self) -> bool {
        matches!(self, Self::Mesh(GatewayMode::Local | GatewayMode::Remote))
    }
}

/// The routes of a path, each with a caller that uses it. A route without a caller is only assumed.
pub(super) type PathRoutes = BTreeMap<PathRoute, Option<Text>>;

/// The callers that the local proxies and ingress gateways declare.
pub(super) struct MeshCallers {
    /// For each upstream service: its callers, with the gateway mode that their registrations set.
    by_upstream: BTreeMap<FoldedKey, BTreeSet<(FoldedKey, Option<GatewayMode>)>>,
    default_intention: DefaultPolicy,
}

impl MeshCallers {
    pub(super) fn of(view: &FederationView, default_intention: DefaultPolicy) -> Self {
        let mut by_upstream = BTreeMap::<_, BTreeSet<_>>::new();
        let mut add = |upstream: &Value, caller: &str, mode| {
            if let Some(upstream) = upstream.as_str() {
                let callers = by_upstream.entry(fold(&upstream.into())).or_default();
                callers.insert((fold(&caller.into()), mode));
            }
        };

        let instances = view.rules().catalog().hosts().flat_map(|host| host.instances());
        let services = instances.map(|instance| &instance.service().value);
        for service in services.filter(|service| *service.kind == *CONNECT_PROXY) {
            let caller = service.connect_service().unwrap_or_default();
            let own_mode = service.proxy.value("").and_then(GatewayMode::of);
            let upstreams = service.proxy.value("/Upstreams").into_iter().flat_map(items);
            for upstream in
                upstreams.filter(|upstream| upstream["DestinationType"] != "prepared_query")
            {
                add(&upstream["DestinationName"], caller, GatewayMode::of(upstream).or(own_mode));
            }
        }

        for gateway in view.rules().config_entries().of_kind(INGRESS_GATEWAY) {
            let entry: Value = serde_json::from_str(&gateway.definition.body).unwrap_or_default();
            for service in
                items(&entry["Listeners"]).flat_map(|listener| items(&listener["Services"]))
            {
                add(&service["Name"], &gateway.definition.name, None);
            }
        }
        Self { by_upstream, default_intention }
    }

    /// Returns the routes of a path that the lookups of `service` lead to.
    fn routes(&self, view: &FederationView, service: &Text, path: &ServicePath) -> PathRoutes {
        let group = connect_group(&path.service);
        let first_proxy =
            |dc: &Datacenter| Some(view.state(dc)?.catalog().instances_in(&group).next()?.1);
        if first_proxy(&path.dc).is_none() {
            return [(PathRoute::Instances, None)].into();
        }

        let entries = view.rules().config_entries();
        let request = ChainRequest { service: path.service.clone(), ..ChainRequest::default() };
        let chain = compile(entries, &request, view.home(), "");
        let configured = chain.targets.values().find_map(|target| target.mesh_gateway.mode);
        let route = |mode: Option<GatewayMode>| PathRoute::Mesh(mode.unwrap_or_default());

        let intentions = query::intentions_to(entries, &path.service);
        let mut routes = PathRoutes::new();
        let mut has_named_caller = false;
        for (caller, mode) in self.by_upstream.get(&fold(service)).into_iter().flatten() {
            let decision =
                intention::decide(&intentions, caller, &path.service, self.default_intention);
            // An intention without an action permits some HTTP requests.
            if decision.is_allowed
                || decision.intention.is_some_and(|intention| intention.action.is_none())
            {
                let mode = mode.or_else(|| mode_of_caller(view, caller, service)).or(configured);
                routes.entry(route(mode)).or_insert_with(|| Some(caller.clone()));
                has_named_caller |= decision
                    .intention
                    .is_some_and(|intention| is_same_name(&intention.source_name, caller));
            }
        }
        if has_named_caller {
            return routes;
        }

        // No intention names these callers, and any service can declare itself a caller, so also test the service's own route.
        let own_proxy = first_proxy(view.home()).map(|instance| &instance.service().value.proxy);
        if own_proxy.is_none() && routes.is_empty() {
            routes.insert(PathRoute::Instances, None);
        }
        let own_mode = own_proxy.and_then(|proxy| GatewayMode::of(proxy.value("")?));
        routes.entry(route(configured.or(own_mode))).or_default();
        routes
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the gateway mode that the `service-defaults` of a caller set for an upstream.
fn mode_of_caller(view: &FederationView, caller: &str, upstream: &str) -> Option<GatewayMode> {
    let entry = view.rules().config_entries().get(SERVICE_DEFAULTS, caller)?;
    let entry: Value = serde_json::from_str(&entry.definition.body).ok()?;
    let config = &entry["UpstreamConfig"];
    let is_named = |settings: &&Value| {
        settings["Name"].as_str().is_some_and(|name| is_same_name(name, upstream))
    };
    let named = items(&config["Overrides"]).find(is_named);
    named.into_iter().chain([&config["Defaults"], &entry]).find_map(GatewayMode::of)
}

/// Returns the name of a service and of its targets, in lower case, if its lookups have moved or are on their way back.
/// A path that has failed meanwhile is checked until it is open again.
pub(super) fn moved_targets(view: &FederationView, service: &Text) -> Vec<Text> {
    let Ok(Some(Decision { plan, candidates, moved, .. })) =
        decide(view, &FailoverSubject::service(service))
    else {
        return Vec::new();
    };

    let is_impaired = candidates.iter().any(|candidate| candidate.status.is_impaired(&plan.policy));
    let has_failed_path = plan.targets.iter().any(|target| {
        let limit = view.caller_limit(target.datacenter(view), &target.service);
        let failure = limit.and_then(|limit| limit.path.as_ref());
        failure.is_some_and(|failure| is_impaired || !failure.is_doubtful)
    });
    if moved == 0 && view.failover(service).is_none() && !has_failed_path {
        return Vec::new();
    }
    plan.targets.iter().map(|target| &target.service).chain([service]).map(fold).collect()
}

/// Returns the paths to the remote targets in the failover plan of a service. Only targets that could answer
/// now count: they have a healthy instance, and their datacenter accepts requests. Internal services are left
/// out.
pub(super) fn paths_of(
    view: &FederationView,
    callers: &MeshCallers,
    service: &Text,
) -> Vec<(ServicePath, PathRoutes)> {
    let plan = plan_subject(view, &FailoverSubject::service(service)).ok().flatten();
    let targets = plan.into_iter().flat_map(|(plan, _)| plan.targets);
    let paths = targets
        .filter_map(|target| Some(ServicePath { service: fold(&target.service), dc: target.dc? }));

    let could_answer = |ServicePath { service, dc }: &ServicePath| {
        let count = view.count(dc, &instances_lookup(service, false));
        view.health(dc).accepts_requests()
            && !is_internal_service(service)
            && count.is_ok_and(|count| count.healthy > 0)
    };
    // Callers never look these up by their own names. They are tested as parts of the routes to other services.
    let is_proxy = |ServicePath { service, dc }: &ServicePath| {
        let mut instances =
            view.state(dc).into_iter().flat_map(|state| state.catalog().instances(service));
        let kinds = [CONNECT_PROXY, MESH_GATEWAY, TERMINATING_GATEWAY];
        instances.all(|(_, instance)| kinds.contains(&&*instance.service().value.kind))
    };

    let with_routes = |path: ServicePath| {
        let routes = callers.routes(view, service, &path);
        (path, routes)
    };
    paths.filter(|path| could_answer(path) && !is_proxy(path)).map(with_routes).collect()
}

#[cfg(test)]
mod tests {
    use GatewayMode::{Local, Remote};
    use serde_json::json;

    use super::*;
    use crate::failover::fixture::TestFederation;

    const DIRECT: PathRoute = PathRoute::Mesh(GatewayMode::None);

    fn federation() -> TestFederation {
        let mut federation = TestFederation::new(2);
        for dc in 1..=2 {
            federation.register(dc, "api", "a", 1, 0);
            federation.register_proxy(dc, &json!({ "DestinationServiceName": "api" }));
        }
        federation
    }

    fn routes(federation: &TestFederation, default: DefaultPolicy) -> Vec<PathRoute> {
        let view = &federation.views()[0];
        let paths = paths_of(view, &MeshCallers::of(view, default), &"api".into());
        paths.into_iter().flat_map(|(_, routes)| routes.into_keys()).collect()
    }

    fn caller(name: &str, upstream: &str, mode: &str) -> Value {
        json!({
            "DestinationServiceName": name,
            "MeshGateway": { "Mode": mode },
            "Upstreams": [{ "DestinationName": upstream }],
        })
    }

    #[test]
    fn a_service_with_proxies_is_reached_by_the_routes_of_its_callers() {
        let mut federation = federation();
        assert_eq!(routes(&federation, DefaultPolicy::Allow), [DIRECT]);
        federation.register_proxy(1, &caller("web", "API", "remote"));
        assert_eq!(routes(&federation, DefaultPolicy::Allow), [DIRECT, PathRoute::Mesh(Remote)]);
        let sources = json!([{ "Name": "web", "Action": "allow" }]);
        federation
            .entry(&json!({ "Kind": "service-intentions", "Name": "api", "Sources": sources }));
        assert_eq!(routes(&federation, DefaultPolicy::Allow), [PathRoute::Mesh(Remote)]);

        federation.register_proxy(1, &caller("job", "api", ""));
        let overrides = json!([{ "Name": "api", "MeshGateway": { "Mode": "local" } }]);
        federation.entry(&json!({
            "Kind": "service-defaults", "Name": "job", "UpstreamConfig": { "Overrides": overrides },
        }));
        assert_eq!(routes(&federation, DefaultPolicy::Allow), [Local, Remote].map(PathRoute::Mesh));
    }

    #[test]
    fn the_proxies_of_another_team_change_no_route() {
        let mut federation = federation();
        federation.register_proxy(1, &caller("other", "db", "remote"));
        assert_eq!(routes(&federation, DefaultPolicy::Allow), [DIRECT]);
        federation.register_proxy(1, &caller("denied", "api", "remote"));
        assert_eq!(routes(&federation, DefaultPolicy::Deny), [DIRECT]);
    }
}
