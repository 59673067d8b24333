//! The clusters and routes with which a sidecar or an ingress gateway reaches a service.

use std::collections::BTreeMap;

use api::{
    discovery_chain::Split,
    gateway_mode::GatewayMode,
    http_route::{HttpMatch, RouteDestination},
    protocol::Protocol,
};
use discovery::{
    chain::{ChainQuery, subset_names},
    instance::InstanceQuery,
    load_balancer::LoadBalancer,
    routing::{Routing, SubsetNames},
    upstream::{UpstreamName, UpstreamSettings},
};

use super::{
    Builder,
    cluster::{CONNECT_TIMEOUT, ClusterPlan, HostSource, Security},
    failure_log, route,
    tls::Peer,
};
use crate::messages::{HttpRoute, RouteAction};

/// Where the traffic of an upstream goes.
pub(super) enum Forwarding {
    /// Connections go to the cluster with this name.
    Tcp(String),
    Http(Vec<HttpRoute>),
}

impl Builder<'_> {
    /// Adds the clusters of a service; `None` if its chain is missing.
    pub(super) fn service_upstream(
        &mut self,
        query: &ChainQuery,
        settings: &UpstreamSettings,
    ) -> Option<Forwarding> {
        let chain = self.require(|inputs| inputs.chain(query))?;
        let mut clusters = BTreeMap::new();
        for split in chain.routes.iter().flat_map(|route| &route.splits) {
            let plan = self.target_plan(query, split, settings);
            let protocol = if chain.protocol.is_http() { plan.protocol } else { Protocol::Tcp };
            let plan = ClusterPlan { protocol, ..plan };
            clusters.insert(&split.target.id, self.add_cluster(&split.target.name, plan));
        }
        if !chain.protocol.is_http() {
            return clusters.into_values().next().map(|(name, _)| Forwarding::Tcp(name));
        }
        let routes = chain.routes.iter().map(|route| {
            let usable = route.usable_splits(|split| clusters[&split.target.id].1).into_iter();
            let splits: Vec<_> =
                usable.map(|it| (it, clusters[&it.target.id].0.as_str())).collect();
            let weights = splits.iter().map(|(split, cluster)| (*cluster, split.weight));
            self.with_shares(route::of_chain(route, &splits), weights)
        });
        Some(Forwarding::Http(routes.collect()))
    }

    /// Adds the cluster of a prepared query, which has no chain.
    pub(super) fn query_upstream(
        &mut self,
        UpstreamName { name, dc, .. }: &UpstreamName,
        settings: &UpstreamSettings,
    ) -> Forwarding {
        let mode = settings.gateway_mode.or(self.defaults.global.gateway_mode);
        let routing = self.routing(mode, SubsetNames::default());
        let query = InstanceQuery::prepared(name, dc.as_ref(), routing.mode);
        let source = HostSource::Lookup(query, routing);
        let dc = dc.as_ref().map_or(self.dc, |dc| dc.as_str());
        let protocol = settings.protocol.unwrap_or(Protocol::Tcp);
        let plan = ClusterPlan {
            protocol,
            connect_timeout: settings.connect_timeout.unwrap_or(CONNECT_TIMEOUT),
            ..mesh_plan(source, Peer::new(name, dc, ""), settings)
        };
        let (cluster, _) =
            self.add_cluster(&format!("{name}.default.{dc}.query.{}", self.trust_domain), plan);
        if !protocol.is_http() {
            return Forwarding::Tcp(cluster);
        }
        let retry_policy = Some(route::retry_policy(&RouteDestination::default()));
        let action = RouteAction { retry_policy, ..RouteAction::default() };
        let route = route::direct(&HttpMatch::default(), &cluster, action);
        Forwarding::Http(vec![self.with_shares(route, [(cluster.as_str(), 1)].into_iter())])
    }

    /// Notes in a route where its requests go, for the log of its failures. `clusters` are their names and weights.
    fn with_shares<'a>(
        &self,
        route: HttpRoute,
        clusters: impl Iterator<Item = (&'a str, u32)>,
    ) -> HttpRoute {
        let weights = clusters.flat_map(|(cluster, weight)| {
            self.shares[cluster].iter().map(move |(peer, share)| (peer, share * f64::from(weight)))
        });
        HttpRoute { metadata: Some(failure_log::route_metadata(weights)), ..route }
    }

    pub(super) fn routing(&self, mode: Option<GatewayMode>, subsets: SubsetNames) -> Routing {
        Routing { mode: mode.unwrap_or_default(), own_dc: self.dc.to_owned(), subsets }
    }

    fn target_plan(
        &self,
        query: &ChainQuery,
        split: &Split,
        settings: &UpstreamSettings,
    ) -> ClusterPlan {
        let target = &split.target;
        let routing =
            self.routing(settings.gateway_mode.or(target.mesh_gateway.mode), subset_names(split));
        let source = HostSource::Lookup(query.instances(split, &routing), routing);
        let peer = Peer::new(&target.service, target.datacenter.as_str(), "");
        ClusterPlan {
            protocol: target.protocol,
            connect_timeout: settings.connect_timeout.unwrap_or(target.connect_timeout),
            load_balancer: LoadBalancer::of(split),
            ..mesh_plan(source, peer, settings)
        }
    }
}

fn mesh_plan(source: HostSource, peer: Peer, settings: &UpstreamSettings) -> ClusterPlan {
    ClusterPlan {
        limits: settings.limits.clone(),
        passive_health_check: settings.passive_health_check.clone(),
        ..ClusterPlan::new(source, Security::Mesh(peer))
    }
}
