//! Looks up the instances of a service, as far as a proxy needs to know them.
//!
//! The servers decide which datacenters answer, so a proxy fails over and follows drains exactly as
//! other lookups do. Answers come from the cache of the agent, also while the servers are away.

use std::collections::BTreeMap;

use api::catalog::{CONNECT_PROXY, CheckStatus};
use cli::client::{AgentConnection, ApiResponse};
use serde::Deserialize;

use crate::watch::{Query, Watched};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Instance {
    /// For a proxy, the service that it represents.
    pub(crate) service: String,
    pub(crate) dc: String,
    pub(crate) kind: InstanceKind,
    pub(crate) addr: HostPort,
    /// The address for other datacenters.
    pub(crate) wan_addr: HostPort,
    /// 0 if it must not get connections.
    pub(crate) weight: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum InstanceKind {
    /// Gets the bytes as they are.
    Plain,
    Proxy,
    /// An application that speaks mutual TLS itself.
    Native,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct HostPort {
    /// A name or an IP address.
    #[serde(rename = "Address")]
    pub host: String,
    #[serde(rename = "Port")]
    pub port: u16,
}

/// Which instances of a name are wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// Proxies and native instances of a service.
    Mesh,
    /// Those of a prepared query.
    PreparedQuery,
    /// The instances of a service themselves.
    Plain,
}

/// Which datacenters may answer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// The one of the agent, with failover.
    Nearest,
    /// The one of the agent, without failover.
    Local,
    Datacenter(String),
}

pub(crate) type Instances = Watched<Vec<Instance>>;

pub(crate) fn watch(
    agent: &AgentConnection,
    subject: Subject,
    name: &str,
    scope: &Scope,
) -> Instances {
    let query = match subject {
        Subject::Mesh => Query::new(format!("/v1/health/connect/{name}")),
        Subject::Plain => Query::new(format!("/v1/health/service/{name}")),
        Subject::PreparedQuery => {
            Query::new(format!("/v1/query/{name}/execute")).with("connect", "true")
        }
    };
    let query = match scope {
        Scope::Nearest => query,
        Scope::Local => query.with("no-failover", ""),
        Scope::Datacenter(dc) => query.with("dc", dc),
    };
    query.with("cached", "").watch(agent, move |response| parse(response, subject))
}

pub(crate) fn watch_gateways(agent: &AgentConnection, dc: &str) -> Instances {
    let query = Query::new("/v1/federation/mesh/gateways").with("dc", dc).with("cached", "");
    query.watch(agent, |response| parse(response, Subject::Plain))
}

/// Follows the instances in the mesh, or the plain ones of a service that is not in the mesh. A
/// service that has been in the mesh never gets plain connections, which no intention would check.
pub(crate) fn watch_mesh_or_plain(agent: &AgentConnection, name: &str, scope: &Scope) -> Instances {
    let mut mesh = watch(agent, Subject::Mesh, name, scope);
    let (agent, name, scope) = (agent.another(), name.to_owned(), scope.clone());
    Watched::computed(|publisher| async move {
        let mut plain = None;
        while mesh.latest().await.is_empty() {
            let plain = plain.get_or_insert_with(|| watch(&agent, Subject::Plain, &name, &scope));
            if let Some(instances) = plain.observe() {
                publisher.set_if_different(instances.to_vec());
            }
            tokio::select! {
                () = mesh.changed() => {}
                () = plain.changed() => {}
            }
        }
        drop(plain);
        loop {
            publisher.set_if_different(mesh.latest().await.to_vec());
            mesh.changed().await;
        }
    })
}

impl std::fmt::Display for HostPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct QueryAnswer {
    nodes: Option<Vec<HealthEntry>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HealthEntry {
    node: NodeFields,
    service: ServiceFields,
    checks: Option<Vec<CheckFields>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeFields {
    address: String,
    datacenter: String,
    tagged_addresses: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ServiceFields {
    kind: String,
    service: String,
    address: String,
    port: u16,
    tagged_addresses: Option<BTreeMap<String, HostPort>>,
    weights: Option<WeightFields>,
    proxy: Option<ProxyFields>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct WeightFields {
    passing: u32,
    warning: u32,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ProxyFields {
    destination_service_name: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CheckFields {
    status: CheckStatus,
}

fn parse(response: ApiResponse, subject: Subject) -> anyhow::Result<Vec<Instance>> {
    let entries = match subject {
        Subject::PreparedQuery => response.json::<QueryAnswer>()?.nodes,
        Subject::Mesh | Subject::Plain => response.json()?,
    };
    let entries = entries.into_iter().flatten();
    let mut instances: Vec<_> = entries.map(|entry| entry.into_instance(subject)).collect();
    // Prepared queries shuffle their answers.
    instances.sort_by(|a, b| a.addr.cmp(&b.addr));
    Ok(instances)
}

impl HealthEntry {
    fn into_instance(self, subject: Subject) -> Instance {
        let weight = self.weight(subject);
        let Self { node, service, .. } = self;
        let (kind, name) = match (subject, service.proxy) {
            (Subject::Plain, _) => (InstanceKind::Plain, service.service),
            (_, Some(proxy)) if service.kind == CONNECT_PROXY => {
                (InstanceKind::Proxy, proxy.destination_service_name)
            }
            _ => (InstanceKind::Native, service.service),
        };
        let (host, wan_host) = if service.address.is_empty() {
            (node.address, node.tagged_addresses.and_then(|mut tagged| tagged.remove("wan")))
        } else {
            (service.address, None)
        };
        let addr = HostPort { host, port: service.port };
        let wan_addr = service.tagged_addresses.and_then(|mut tagged| tagged.remove("wan"));
        let wan_addr = wan_addr.or(wan_host.map(|host| HostPort { host, port: service.port }));
        let wan_addr = wan_addr.unwrap_or_else(|| addr.clone());
        Instance { service: name, dc: node.datacenter, kind, addr, wan_addr, weight }
    }

    fn weight(&self, subject: Subject) -> u32 {
        let has = |status| self.checks.iter().flatten().any(|check| check.status == status);
        let weights = self.service.weights.as_ref();
        // A prepared query only returns instances with critical checks that it ignores.
        if has(CheckStatus::Critical) && subject != Subject::PreparedQuery {
            0
        } else if has(CheckStatus::Warning) {
            weights.map_or(1, |weights| weights.warning)
        } else {
            weights.map_or(1, |weights| weights.passing.max(1))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn instance(subject: Subject, service: Value, statuses: &[&str]) -> Instance {
        let checks: Vec<_> = statuses.iter().map(|status| json!({ "Status": status })).collect();
        let tagged = json!({ "wan": "192.0.2.1" });
        let node = json!({ "Address": "10.0.0.1", "Datacenter": "dc2", "TaggedAddresses": tagged });
        let entry = json!({ "Node": node, "Service": service, "Checks": checks });
        serde_json::from_value::<HealthEntry>(entry).unwrap().into_instance(subject)
    }

    #[test]
    fn the_worst_check_selects_the_weight() {
        let service = json!({ "Service": "db", "Weights": { "Passing": 7, "Warning": 2 } });
        let weight = |subject, statuses| instance(subject, service.clone(), statuses).weight;
        assert_eq!(weight(Subject::Mesh, &["passing"]), 7);
        assert_eq!(weight(Subject::Mesh, &["passing", "warning"]), 2);
        assert_eq!(weight(Subject::Mesh, &["critical", "warning"]), 0);
        assert_eq!(weight(Subject::PreparedQuery, &["critical"]), 7);
    }

    #[test]
    fn a_proxy_has_the_identity_of_its_destination() {
        let proxy = json!({ "DestinationServiceName": "db" });
        let service = json!({ "Kind": "connect-proxy", "Service": "db-proxy", "Proxy": proxy });
        let found = instance(Subject::Mesh, service, &[]);
        assert_eq!((&*found.service, &*found.dc, found.kind), ("db", "dc2", InstanceKind::Proxy));
        let native = instance(Subject::Mesh, json!({ "Service": "db", "Proxy": {} }), &[]);
        assert_eq!((&*native.service, native.kind), ("db", InstanceKind::Native));
    }

    #[test]
    fn addresses_of_the_service_take_precedence_over_those_of_its_node() {
        let addrs = |service| {
            let found = instance(Subject::Plain, service, &[]);
            format!("{} {}", found.addr, found.wan_addr)
        };
        assert_eq!(addrs(json!({ "Port": 1 })), "10.0.0.1:1 192.0.2.1:1");
        assert_eq!(addrs(json!({ "Port": 1, "Address": "::1" })), "[::1]:1 [::1]:1");
        let tagged = json!({ "wan": { "Address": "gw.example", "Port": 443 } });
        assert_eq!(
            addrs(json!({ "Port": 1, "TaggedAddresses": tagged })),
            "10.0.0.1:1 gw.example:443"
        );
    }
}
