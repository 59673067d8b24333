//! The discovery chain of a service: all its configuration entries, compiled into one graph.
//!
//! ```text
//! router ──▶ splitter ──▶ resolver ──▶ target: a service, a subset, a datacenter
//! by request  by weight               └▶ failover targets
//! ```
//!
//! Servers [`compile`] it. `/v1/discovery-chain` returns it in Consul's JSON, and Envoy, the built-in
//! proxy and `failover explain` follow its [`DiscoveryChain::routes`]. The instances of a target
//! are the answer to a lookup, so they fail over like all others.
//!
//! Compiling never fails: an invalid route or split is left out, and named in `Problems`.

pub mod compile;

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use topology::Datacenter;

use crate::{
    catalog::{StrMap, Text},
    gateway_mode::GatewayMode,
    go_json::{duration_text, is_default},
    http_route::{HeaderChanges, ServiceRoute, ServiceSplit},
    json_record::timeout,
    protocol::Protocol,
};

/// A service, with the settings of a client that replace those of the entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct ChainRequest {
    pub service: Text,
    /// The datacenter of targets that name none; `None` for that of the server.
    pub dc: Option<Datacenter>,
    pub protocol: Option<Protocol>,
    pub connect_timeout: Option<Duration>,
    pub gateway_mode: Option<GatewayMode>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DiscoveryChain {
    pub service_name: Text,
    pub namespace: Text,
    pub partition: Text,
    pub datacenter: Datacenter,
    /// Whether no router, splitter or resolver applies.
    pub default: bool,
    pub protocol: Protocol,
    #[serde(default, skip_serializing_if = "is_default")]
    pub service_meta: StrMap,
    pub start_node: Text,
    pub nodes: BTreeMap<Text, ChainNode>,
    pub targets: BTreeMap<Text, ChainTarget>,
    /// What was left out, and why. An extension of Causeway.
    #[serde(default, skip_serializing_if = "is_default")]
    pub problems: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "Type", rename_all = "lowercase", rename_all_fields = "PascalCase")]
pub enum ChainNode {
    /// Its last route matches all requests.
    Router { name: Text, routes: Vec<ChainEdge<ServiceRoute>> },
    /// Nested splitters are merged, so that all splits lead to resolvers.
    Splitter { name: Text, splits: Vec<ChainSplit> },
    Resolver {
        name: Text,
        resolver: ResolverNode,
        /// As in the entry.
        #[serde(default, skip_serializing_if = "Value::is_null")]
        load_balancer: Value,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ChainEdge<T> {
    pub definition: T,
    pub next_node: Text,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ChainSplit {
    #[serde(flatten)]
    pub edge: ChainEdge<ServiceSplit>,
    /// In percent of the outermost splitter.
    pub weight: f64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ResolverNode {
    /// Whether the service has no resolver.
    #[serde(default, skip_serializing_if = "is_default")]
    pub default: bool,
    #[serde(with = "duration_text")]
    pub connect_timeout: Duration,
    /// Zero if it is not set.
    #[serde(default, with = "timeout", skip_serializing_if = "is_default")]
    pub request_timeout: Duration,
    pub target: Text,
    #[serde(default, skip_serializing_if = "is_default")]
    pub failover: ChainFailover,
}

/// The failover of the resolver. Without one, the default policy of the servers may apply.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ChainFailover {
    pub targets: Vec<Text>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ChainTarget {
    #[serde(rename = "ID")]
    pub id: Text,
    pub service: Text,
    #[serde(default, skip_serializing_if = "is_default")]
    pub service_subset: Text,
    pub namespace: Text,
    pub partition: Text,
    pub datacenter: Datacenter,
    pub mesh_gateway: MeshGatewaySetting,
    pub subset: SubsetSelection,
    #[serde(with = "duration_text")]
    pub connect_timeout: Duration,
    #[serde(rename = "SNI")]
    pub server_name: Text,
    /// The same as the server name.
    pub name: Text,
    /// What its instances speak. An extension of Causeway.
    pub protocol: Protocol,
    /// Whether its resolver moves lookups because of errors. An extension of Causeway.
    #[serde(default, skip_serializing_if = "is_default")]
    pub moves_on_errors: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MeshGatewaySetting {
    #[serde(skip_serializing_if = "is_default")]
    pub mode: Option<GatewayMode>,
}

/// The instances that belong to a subset.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SubsetSelection {
    #[serde(skip_serializing_if = "is_default")]
    pub filter: Text,
    #[serde(skip_serializing_if = "is_default")]
    pub only_passing: bool,
}

/// A path through the graph: some requests, and the targets that share them.
#[derive(Debug, Clone, PartialEq)]
pub struct Route {
    pub definition: ServiceRoute,
    /// At least one.
    pub splits: Vec<Split>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Split {
    /// In hundredths of a percent; not 0.
    pub weight: u32,
    pub headers: HeaderChanges,
    pub target: ChainTarget,
    pub failover: Vec<ChainTarget>,
    pub request_timeout: Duration,
    pub load_balancer: Value,
}

impl DiscoveryChain {
    /// Tells whether a router or a splitter applies. Otherwise there is one route with one split.
    pub fn is_routed(&self) -> bool {
        !matches!(self.nodes.get(&self.start_node), Some(ChainNode::Resolver { .. }))
    }

    /// Returns the routes in the order in which they are tried.
    pub fn routes(&self) -> Vec<Route> {
        let route =
            |definition: ServiceRoute, node| Route { definition, splits: self.splits(node) };
        let mut routes = match self.nodes.get(&self.start_node) {
            Some(ChainNode::Router { routes, .. }) => {
                routes.iter().map(|it| route(it.definition.clone(), &it.next_node)).collect()
            }
            _ => vec![route(ServiceRoute::default(), &self.start_node)],
        };
        routes.retain(|route| !route.splits.is_empty());
        routes
    }

    fn splits(&self, node: &Text) -> Vec<Split> {
        let Some(ChainNode::Splitter { splits, .. }) = self.nodes.get(node) else {
            return Vec::from_iter(self.split(node, 100.0, &HeaderChanges::default()));
        };
        let used = splits.iter().filter(|split| split.weight > 0.0);
        used.filter_map(|ChainSplit { edge, weight }| {
            self.split(&edge.next_node, *weight, &edge.definition.headers)
        })
        .collect()
    }

    fn split(&self, node: &Text, percent: f64, headers: &HeaderChanges) -> Option<Split> {
        let ChainNode::Resolver { resolver, load_balancer, .. } = self.nodes.get(node)? else {
            return None;
        };
        let target = |id: &Text| self.targets.get(id).cloned();
        Some(Split {
            weight: (percent * 100.0).round().clamp(1.0, 10_000.0) as u32,
            headers: headers.clone(),
            target: target(&resolver.target)?,
            failover: resolver.failover.targets.iter().filter_map(target).collect(),
            request_timeout: resolver.request_timeout,
            load_balancer: load_balancer.clone(),
        })
    }
}

impl Route {
    /// Returns the splits that get requests: those whose target has healthy instances, here or by
    /// failover. If none has, all remain.
    pub fn usable_splits(&self, mut has_instances: impl FnMut(&Split) -> bool) -> Vec<&Split> {
        let usable: Vec<&Split> = self.splits.iter().filter(|it| has_instances(it)).collect();
        if usable.is_empty() { self.splits.iter().collect() } else { usable }
    }

    /// Returns the timeout of the route, or else the longest one of its resolvers.
    pub fn request_timeout(&self) -> Option<Duration> {
        let of_resolvers = self.splits.iter().map(|split| split.request_timeout).max();
        let timeouts = [Some(self.definition.destination.request_timeout), of_resolvers];
        timeouts.into_iter().flatten().find(|timeout| !timeout.is_zero())
    }
}

/// Stands for all instances in a server name that would otherwise be that of a subset: the service `v1.api` and the subset
/// `v1` of `api`. No subset can have this name.
pub const WHOLE_SERVICE: &str = "_";

impl ChainTarget {
    /// Returns the subset in its server name.
    pub fn gateway_subset(&self) -> &str {
        let is_marked = self.server_name.starts_with(&format!("{WHOLE_SERVICE}.{}.", self.service));
        if is_marked { WHOLE_SERVICE } else { &self.service_subset }
    }
}

/// Returns the name by which mesh gateways select instances. `subset` may be empty.
pub fn server_name(subset: &str, service: &str, dc: &str, trust_domain: &str) -> String {
    let dot = if subset.is_empty() { "" } else { "." };
    format!("{subset}{dot}{service}.default.{dc}.internal.{trust_domain}")
}

#[cfg(test)]
mod tests;
