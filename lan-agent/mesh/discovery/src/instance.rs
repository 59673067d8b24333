//! Looks up the instances of a service, as far as a proxy needs to know them.
//!
//! The servers decide which datacenters answer, so a proxy fails over and follows drains exactly as
//! other lookups do. Answers come from the cache of the agent, also while the servers are away.

use std::{collections::BTreeMap, fmt};

use answers::catalog::{HealthEntry, QueryResult};
use api::{
    catalog::{CONNECT_PROXY, CheckStatus, NODE_MAINTENANCE},
    discovery_chain::SubsetSelection,
    gateway_mode::GatewayMode,
};
use topology::Datacenter;

use crate::{
    intentions::{PlainAccess, Rules},
    query::AgentApi,
    source::{HealthRead, Read, Reply},
    watch::{Watched, any_changed},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    /// For a proxy, the service that it represents.
    pub service: String,
    pub dc: String,
    pub kind: InstanceKind,
    pub addr: HostPort,
    /// The address for other datacenters.
    pub wan_addr: HostPort,
    /// 0 if it must not get connections.
    pub weight: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum InstanceKind {
    /// Gets the bytes as they are.
    Plain,
    /// The same for the service of a sidecar, if its host is the path of a Unix socket.
    Socket,
    Proxy,
    /// A terminating gateway, which selects an instance by the server name.
    Terminating,
    /// An application that speaks mutual TLS itself.
    Native,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// A name or an IP address.
    pub host: String,
    pub port: u16,
}

/// Which instances of a name are wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// Proxies and native instances of a service.
    Mesh,
    /// Those of a prepared query.
    PreparedQuery,
    /// The instances of a service themselves.
    Plain,
}

/// Which datacenters may answer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// The one of the agent, with failover.
    Nearest,
    /// The one of the agent, without failover.
    Local,
    /// This one, with the failover of its resolver.
    Preferring(String),
    /// Only this one.
    Datacenter(String),
}

/// A subset of a resolver.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subset {
    pub name: String,
    pub selection: SubsetSelection,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct InstanceQuery {
    pub subject: Subject,
    pub name: String,
    pub scope: Scope,
    pub subset: Option<Subset>,
    /// Whether it asks for the instances that would take over. See [`Self::standby`].
    pub is_standby: bool,
    /// Datacenters without the gateways of this mode do not answer.
    pub gateway_mode: GatewayMode,
}

/// Which instances of an answer are healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    ByChecks,
    /// Like `ByChecks`. If there is none, also those on nodes in maintenance mode.
    ByChecksOrInMaintenance,
    /// All: the servers have decided.
    Listed,
}

pub type Instances = Watched<Vec<Instance>>;

impl InstanceQuery {
    pub fn new(subject: Subject, name: &str, scope: Scope) -> Self {
        let name = name.to_owned();
        let gateway_mode = GatewayMode::None;
        Self { subject, name, scope, subset: None, is_standby: false, gateway_mode }
    }

    pub fn prepared(name: &str, dc: Option<&Datacenter>, gateway_mode: GatewayMode) -> Self {
        let scope = dc.map_or(Scope::Nearest, |dc| Scope::Datacenter(dc.to_string()));
        Self { gateway_mode, ..Self::new(Subject::PreparedQuery, name, scope) }
    }

    /// Returns the query for the instances that would answer if those of this one failed; `None` if it
    /// has no failover.
    pub fn standby(&self) -> Option<Self> {
        self.has_failover().then(|| Self { is_standby: true, ..self.clone() })
    }

    pub fn watch(&self, agent: &AgentApi) -> Instances {
        let query = self.request();
        let subject = self.subject;
        let health = match (subject, &self.scope) {
            // A prepared query only returns instances with critical checks that it ignores.
            (Subject::PreparedQuery, _) => Health::Listed,
            // Callers in other datacenters learn about a maintenance later than the mesh gateway does.
            (Subject::Mesh, Scope::Local) => Health::ByChecksOrInMaintenance,
            _ => Health::ByChecks,
        };
        let all = query.clone().watch(agent, move |response| parse(response, subject, health));
        let read = match query {
            Read::Health(read) if self.has_failover() && !self.is_standby => read,
            _ => return all,
        };
        let agent = agent.clone();
        or_passing(all, move || {
            let query = Read::Health(HealthRead { passing: true, ..read.clone() });
            query.watch(&agent, move |response| parse(response, subject, Health::Listed))
        })
    }

    /// Follows the instances in the mesh, or the plain ones of a service that is not in the mesh. A
    /// service that has been in the mesh never gets plain connections, which no intention would check, and
    /// neither does one that `access` denies to `source`.
    pub fn watch_mesh_or_plain(
        &self,
        agent: &AgentApi,
        source: &str,
        access: PlainAccess,
    ) -> Instances {
        let source = source.to_owned();
        let mut mesh = self.watch(agent);
        let direct = Self { gateway_mode: GatewayMode::None, ..self.clone() };
        // A subset may be empty, or a gateway missing, although the service is in the mesh.
        let mut whole = Self { subset: None, ..direct.clone() }.watch(agent);
        let agent = agent.clone();
        let plain_query = Self { subject: Subject::Plain, ..direct };
        Watched::computed(|publisher| async move {
            let mut plain = None;
            while mesh.latest().await.is_empty() && whole.latest().await.is_empty() {
                let plain = plain
                    .get_or_insert_with(|| plain_query.watch_permitted(&agent, &source, access));
                if let Some(instances) = plain.observe() {
                    publisher.set_if_different(instances.to_vec());
                }
                any_changed(vec![&mut mesh, &mut whole, plain]).await;
            }
            drop((plain, whole));
            loop {
                publisher.set_if_different(mesh.latest().await.to_vec());
                mesh.changed().await;
            }
        })
    }

    /// Leaves out the instances of services whose intentions deny a source, or are not known yet.
    fn watch_permitted(&self, agent: &AgentApi, source: &str, access: PlainAccess) -> Instances {
        let mut all = self.watch(agent);
        let agent = agent.clone();
        let source = source.to_owned();
        Watched::computed(|publisher| async move {
            let mut rules = BTreeMap::<String, Watched<Rules>>::new();
            loop {
                let mut instances = all.latest().await.to_vec();
                rules.retain(|service, _| instances.iter().any(|it| it.service == *service));
                for Instance { service, .. } in &instances {
                    rules.entry(service.clone()).or_insert_with(|| Rules::watch(&agent, service));
                }
                let known = rules.iter_mut().filter_map(|(name, it)| Some((name, it.observe()?)));
                let known: BTreeMap<_, _> = known.collect();
                // The first requests wait for the intentions.
                if instances.is_empty() || !known.is_empty() {
                    instances.retain(|it| {
                        known.get(&it.service).is_some_and(|rules| access.permits(rules, &source))
                    });
                    publisher.set_if_different(instances);
                } else if publisher.is_set() {
                    publisher.set_if_different(Vec::new());
                }
                tokio::select! {
                    () = all.changed() => {}
                    () = any_changed(rules.values_mut().collect()) => {}
                }
            }
        })
    }

    fn has_failover(&self) -> bool {
        self.subject != Subject::PreparedQuery
            && matches!(self.scope, Scope::Nearest | Scope::Preferring(_))
    }

    fn request(&self) -> Read {
        let Self { subject, name, scope, subset, is_standby, gateway_mode } = self;
        let mut read = HealthRead {
            service: name.clone(),
            connect: *subject == Subject::Mesh,
            standby: *is_standby,
            ..HealthRead::default()
        };
        match scope {
            Scope::Nearest => read.gateway = *gateway_mode,
            Scope::Local => read.no_failover = true,
            Scope::Preferring(dc) => {
                (read.prefer_dc, read.gateway) = (Some(dc.clone()), *gateway_mode)
            }
            Scope::Datacenter(dc) => read.dc = Some(dc.clone()),
        }
        match subset {
            None => {}
            // Only lookups with failover apply resolvers.
            Some(Subset { name, .. }) if self.has_failover() => read.subset = Some(name.clone()),
            Some(Subset { selection: SubsetSelection { filter, only_passing }, .. }) => {
                (read.filter, read.passing) = (Some(filter.to_string()), *only_passing);
            }
        }
        match subject {
            Subject::Mesh | Subject::Plain => Read::Health(read),
            Subject::PreparedQuery => {
                Read::PreparedQuery { name: read.service, dc: read.dc, gateway: read.gateway }
            }
        }
    }
}

/// While the checks of all instances fail, asks which ones pass nevertheless: the servers ignore
/// checks that have removed too many instances (`failover.max_failing`).
fn or_passing(mut all: Instances, ask: impl Fn() -> Instances + Send + 'static) -> Instances {
    Watched::computed(|publisher| async move {
        let mut passing: Option<Instances> = None;
        loop {
            let listed = all.latest().await;
            let have_failed = !listed.is_empty() && listed.iter().all(|it| it.weight == 0);
            passing = have_failed.then(|| passing.take().unwrap_or_else(&ask));
            let found = passing.as_mut().and_then(Watched::observe).filter(|it| !it.is_empty());
            publisher.set_if_different(found.unwrap_or(listed).to_vec());
            any_changed(passing.iter_mut().chain([&mut all]).collect()).await;
        }
    })
}

/// Follows the mesh gateways of a datacenter. While all its nodes are in maintenance mode, its callers still
/// need them.
pub fn watch_gateways(agent: &AgentApi, dc: &str) -> Instances {
    let query = Read::Gateways(dc.to_owned());
    query.watch(agent, |response| parse(response, Subject::Plain, Health::ByChecksOrInMaintenance))
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

fn parse(response: Reply, subject: Subject, health: Health) -> anyhow::Result<Vec<Instance>> {
    let is_filtered = response.is_filtered;
    let entries = match subject {
        Subject::PreparedQuery => response.json::<QueryResult>()?.instances,
        Subject::Mesh | Subject::Plain => response.json::<Option<_>>()?.unwrap_or_default(),
    };
    let mut instances = into_instances(entries, subject, health);
    // Otherwise, an ingress gateway would take the service for one outside of the mesh.
    anyhow::ensure!(
        !(is_filtered && instances.is_empty()),
        "the token may not read any instance: it needs service:read and node:read for them"
    );
    // Prepared queries shuffle their answers.
    instances.sort_by(|a, b| a.addr.cmp(&b.addr));
    Ok(instances)
}

fn into_instances(
    mut entries: Vec<HealthEntry>,
    subject: Subject,
    health: Health,
) -> Vec<Instance> {
    let have_all_failed = entries.iter().all(|entry| weight(entry, health) == 0);
    if health == Health::ByChecksOrInMaintenance && have_all_failed {
        for entry in &mut entries {
            entry.checks.retain(|check| check.id != NODE_MAINTENANCE);
        }
    }
    entries.into_iter().map(|entry| into_instance(entry, subject, health)).collect()
}

fn into_instance(entry: HealthEntry, subject: Subject, health: Health) -> Instance {
    let weight = weight(&entry, health);
    let addr = HostPort { host: entry.host().to_owned(), port: entry.service.port };
    let wan_addr = wan_addr(&entry);
    let HealthEntry { node, service, .. } = entry;
    let (kind, name) = match (subject, service.proxy) {
        (Subject::Plain, _) => (InstanceKind::Plain, service.name),
        (_, Some(proxy)) if service.kind == CONNECT_PROXY => {
            let is_sidecar = proxy.linked_services.is_empty();
            let kind = if is_sidecar { InstanceKind::Proxy } else { InstanceKind::Terminating };
            (kind, proxy.destination_service_name)
        }
        _ => (InstanceKind::Native, service.name),
    };
    Instance { service: name, dc: node.datacenter, kind, addr, wan_addr, weight }
}

/// The WAN address of the node only applies to an instance that has no address of its own.
fn wan_addr(entry: &HealthEntry) -> HostPort {
    let HealthEntry { node, service, .. } = entry;
    let tagged = service.tagged_addresses.get("wan");
    let of_node = node.tagged_addresses.get("wan").filter(|_| service.address.is_empty());
    let mut hosts = tagged.map(|tagged| &tagged.address).into_iter().chain(of_node);
    let host = hosts.find(|host| !host.is_empty()).map_or(entry.host(), String::as_str);
    let port = tagged.map(|tagged| tagged.port).filter(|port| *port != 0);
    HostPort { host: host.to_owned(), port: port.unwrap_or(service.port) }
}

fn weight(entry: &HealthEntry, health: Health) -> u32 {
    let has = |status| entry.checks.iter().any(|check| check.status == status);
    let weights = entry.service.weights;
    if has(CheckStatus::Critical) && health != Health::Listed {
        0
    } else if has(CheckStatus::Warning) {
        weights.map_or(1, |weights| weights.warning)
    } else {
        weights.map_or(1, |weights| weights.passing.max(1))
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
        into_instance(serde_json::from_value(entry).unwrap(), subject, Health::ByChecks)
    }

    #[test]
    fn the_worst_check_selects_the_weight() {
        let service = json!({ "Service": "db", "Weights": { "Passing": 7, "Warning": 2 } });
        let weight = |statuses| instance(Subject::Mesh, service.clone(), statuses).weight;
        assert_eq!(weight(&["passing"]), 7);
        assert_eq!(weight(&["passing", "warning"]), 2);
        assert_eq!(weight(&["critical", "warning"]), 0);
    }

    #[test]
    fn gateways_in_maintenance_mode_are_the_last_resort() {
        let weights = |critical: [&str; 2]| {
            let entry = |id: &str| {
                let status = if id.is_empty() { "passing" } else { "critical" };
                let node = json!({ "Address": "10.0.0.1", "Datacenter": "dc2" });
                json!({ "Node": node, "Service": {}, "Checks": [{ "CheckID": id, "Status": status }] })
            };
            let entries = serde_json::from_value(json!(critical.map(entry))).unwrap();
            let found = into_instances(entries, Subject::Plain, Health::ByChecksOrInMaintenance);
            [found[0].weight, found[1].weight]
        };
        assert_eq!(weights([NODE_MAINTENANCE, ""]), [0, 1]);
        assert_eq!(weights([NODE_MAINTENANCE, "listening"]), [1, 0]);
    }

    #[tokio::test]
    async fn failed_instances_are_used_only_if_all_have_failed_and_the_servers_list_them() {
        let with = |status| instance(Subject::Mesh, json!({}), &[status]);
        let spared = Instance { weight: 5, ..with("critical") };
        for (all, passing, expected) in [
            (vec![with("critical"), with("warning")], vec![spared.clone()], vec![0, 1]),
            (vec![with("critical")], vec![], vec![0]),
            (vec![with("critical")], vec![spared], vec![5]),
        ] {
            let found = or_passing(Watched::fixed(all), move || Watched::fixed(passing.clone()));
            let weights: Vec<u32> = found.get().await.iter().map(|it| it.weight).collect();
            assert_eq!(weights, expected);
        }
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
        for (host, port, expected) in
            [("gw.example", 0, "gw.example:1"), ("", 443, "192.0.2.1:443")]
        {
            let tagged = json!({ "wan": { "Address": host, "Port": port } });
            assert_eq!(
                addrs(json!({ "Port": 1, "TaggedAddresses": tagged })),
                format!("10.0.0.1:1 {expected}")
            );
        }
    }
}
