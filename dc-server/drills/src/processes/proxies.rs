//! The proxies of a running plan: sidecars and mesh gateways, their addresses and registrations.
//!
//! A proxy runs at the address of an agent, on its own ports. The agent registers it through its
//! configuration and checks it every second. The proxy reads everything else from the agent.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use api::definition::sidecar_id;
use serde_json::{Value, json};
use topology::{
    Datacenter, NodeName,
    plan::{PlannedDatacenter, ProxyProgram, TopologyPlan},
};

use crate::processes::{
    layout::{FederationLayout, NodeLayout},
    loopback,
    services::{self, CHECK_INTERVAL, ServiceInstance},
};

/// Ports of the first sidecar, upstream and mesh gateway in a datacenter; the others follow.
const FIRST_SIDECAR_PORT: u16 = 21000;
const FIRST_UPSTREAM_PORT: u16 = 10001;
const FIRST_GATEWAY_PORT: u16 = 8443;

/// The port at which agents serve Envoy.
pub(super) const GRPC_PORT: u16 = 8502;

/// Envoy's admin interface is this far below the port of its proxy: at 19000 for the first sidecar.
const ADMIN_PORT_DISTANCE: u16 = 2000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyLayout {
    pub dc: Datacenter,
    /// Name in its datacenter, such as `sidecar-web-1`.
    pub name: NodeName,
    /// The agent that registers it.
    pub agent: NodeName,
    /// The HTTP API of that agent.
    pub agent_http: SocketAddr,
    pub ip: Ipv4Addr,
    /// Accepts connections of other proxies. Unique in its datacenter.
    pub port: u16,
    pub role: ProxyRole,
    pub program: ProxyProgram,
    /// Directory of the log.
    pub dir: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProxyRole {
    Sidecar {
        service: String,
        instance: NodeName,
        /// Services and their local ports, which are unique in the datacenter.
        upstreams: Vec<(String, u16)>,
    },
    Gateway {
        /// Address for other datacenters.
        wan: Ipv4Addr,
    },
}

/// An upstream of one sidecar.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{source} in {dc} calls {destination}{}", if *is_allowed { "" } else { ": denied" })]
pub struct UpstreamRoute {
    pub dc: Datacenter,
    /// The sidecar, such as `sidecar-web-1.dc1`.
    pub sidecar: String,
    pub source: String,
    pub destination: String,
    /// The datacenters in which the destination runs.
    pub served_in: Vec<Datacenter>,
    /// Where the sidecar listens for it.
    pub addr: SocketAddr,
    /// Whether the intentions of the plan allow it.
    pub is_allowed: bool,
}

impl ProxyLayout {
    /// Returns the name in the federation: `sidecar-web-1.dc1`.
    pub fn label(&self) -> String {
        self.name.wan_name(&self.dc)
    }

    pub fn addr(&self) -> SocketAddr {
        (self.ip, self.port).into()
    }

    /// Returns its ID in the catalog.
    pub fn service_id(&self) -> String {
        match &self.role {
            ProxyRole::Sidecar { instance, .. } => sidecar_id(instance.as_str()).to_string(),
            ProxyRole::Gateway { .. } => self.name.to_string(),
        }
    }

    /// Returns the command line, without the program.
    pub fn arguments(&self) -> Vec<String> {
        let (command, id) = match &self.role {
            ProxyRole::Sidecar { instance, .. } => ("proxy", format!("-sidecar-for={instance}")),
            ProxyRole::Gateway { .. } => ("gateway", format!("-proxy-id={}", self.name)),
        };
        let agent = format!("-http-addr={}", self.agent_http);
        let Some(admin) = self.admin_addr() else {
            return vec!["connect".to_owned(), command.to_owned(), id, agent];
        };
        let admin = format!("-admin-bind={admin}");
        let words = ["connect", "envoy", &id, &agent, &admin, "--", "--concurrency", "1"];
        words.map(str::to_owned).into()
    }

    /// Returns `None` for the built-in proxy.
    pub fn admin_addr(&self) -> Option<SocketAddr> {
        (self.program == ProxyProgram::Envoy)
            .then(|| (self.ip, self.port - ADMIN_PORT_DISTANCE).into())
    }

    /// Returns the address of a mesh gateway for other datacenters.
    pub fn wan(&self) -> Option<Ipv4Addr> {
        match self.role {
            ProxyRole::Sidecar { .. } => None,
            ProxyRole::Gateway { wan } => Some(wan),
        }
    }

    fn listening_check(&self) -> Value {
        json!({
            "name": "listening",
            "tcp": self.addr().to_string(),
            "interval": CHECK_INTERVAL,
            "timeout": CHECK_INTERVAL,
        })
    }
}

impl FederationLayout {
    /// Returns the upstreams of all sidecars.
    pub fn routes(&self) -> Vec<UpstreamRoute> {
        let served_in = |name: &str| {
            let service = self.plan.services.iter().find(|service| service.name == name);
            service.map(|service| service.datacenters.clone()).unwrap_or_default()
        };
        let mut routes = Vec::new();
        for proxy in &self.proxies {
            let ProxyRole::Sidecar { service, upstreams, .. } = &proxy.role else { continue };
            routes.extend(upstreams.iter().map(|(destination, port)| UpstreamRoute {
                dc: proxy.dc.clone(),
                sidecar: proxy.label(),
                source: service.clone(),
                destination: destination.clone(),
                served_in: served_in(destination),
                addr: (proxy.ip, *port).into(),
                is_allowed: self.plan.mesh.allows(service, destination),
            }));
        }
        routes
    }

    /// Returns the upstreams of the first sidecar that has any, for the example commands.
    pub fn example_routes(&self) -> Vec<UpstreamRoute> {
        let routes = self.routes();
        let first = routes.chunk_by(|one, other| one.sidecar == other.sidecar).next();
        first.unwrap_or_default().to_vec()
    }

    pub fn proxies_of<'a>(&'a self, node: &'a NodeLayout) -> impl Iterator<Item = &'a ProxyLayout> {
        self.proxies.iter().filter(|proxy| proxy.dc == node.dc && proxy.agent == node.name)
    }
}

/// Returns the proxies of a datacenter. Sidecars use the agent of their instance; mesh gateways are
/// distributed like instances.
pub(super) fn of_datacenter(
    plan: &TopologyPlan,
    site: &PlannedDatacenter,
    nodes: &[NodeLayout],
    instances: &[ServiceInstance],
    dir: &Path,
) -> Vec<ProxyLayout> {
    let agents = services::hosting_agents(site, nodes);
    let proxy = |name: NodeName, agent: &NodeLayout, port, role| ProxyLayout {
        dc: agent.dc.clone(),
        agent: agent.name.clone(),
        agent_http: agent.http(),
        ip: agent.ip,
        port,
        role,
        program: plan.mesh.program,
        dir: dir.join(agent.dc.as_str()).join(name.as_str()),
        name,
    };
    let mut proxies = Vec::new();
    let mut sidecar_ports = FIRST_SIDECAR_PORT..;
    let mut upstream_ports = FIRST_UPSTREAM_PORT..;
    for service in &plan.services {
        let Some(sidecar) = plan.mesh.sidecar(&service.name) else { continue };
        let own = instances.iter().filter(|it| it.dc == site.name && it.service == service.name);
        let named = own.zip(plan.mesh.sidecar_names(service, &site.name));
        for ((instance, name), port) in named.zip(&mut sidecar_ports) {
            let role = ProxyRole::Sidecar {
                service: service.name.clone(),
                instance: instance.name.clone(),
                upstreams: sidecar.upstreams.iter().cloned().zip(&mut upstream_ports).collect(),
            };
            let agent = agents.clone().find(|agent| agent.name == instance.agent);
            proxies.extend(agent.map(|agent| proxy(name, agent, port, role)));
        }
    }
    let gateways = plan.mesh.gateway_names().zip(agents.cycle()).zip(FIRST_GATEWAY_PORT..);
    for ((name, agent), port) in gateways {
        let wan = if plan.has_callers { loopback::alternate(agent.ip) } else { agent.ip };
        proxies.push(proxy(name, agent, port, ProxyRole::Gateway { wan }));
    }
    proxies
}

/// Returns the `sidecar_service` of an instance; `None` if it has no sidecar.
pub(super) fn sidecar_service(
    instance: &ServiceInstance,
    layout: &FederationLayout,
) -> Option<Value> {
    let mut local = layout.proxies.iter().filter(|proxy| proxy.dc == instance.dc);
    let (proxy, upstreams) = local.find_map(|proxy| match &proxy.role {
        ProxyRole::Sidecar { instance: name, upstreams, .. } if *name == instance.name => {
            Some((proxy, upstreams))
        }
        ProxyRole::Sidecar { .. } | ProxyRole::Gateway { .. } => None,
    })?;
    let upstreams = upstreams.iter().map(|(service, port)| {
        json!({ "destination_name": service, "local_bind_address": proxy.ip, "local_bind_port": port })
    });
    let mut settings =
        json!({ "local_service_address": instance.ip, "upstreams": upstreams.collect::<Vec<_>>() });
    if layout.plan.mesh.gateways > 0 {
        settings["mesh_gateway"] = json!({ "mode": "local" });
    }
    let alias = json!({ "name": "service", "alias_service": instance.name.as_str() });
    Some(json!({
        "address": proxy.ip,
        "port": proxy.port,
        "checks": [proxy.listening_check(), alias],
        "proxy": settings,
    }))
}

/// Returns the service definition of a mesh gateway; `None` for a sidecar.
pub(super) fn gateway_service(proxy: &ProxyLayout) -> Option<Value> {
    Some(json!({
        "kind": "mesh-gateway",
        "id": proxy.service_id(),
        "name": "mesh-gateway",
        "address": proxy.ip,
        "port": proxy.port,
        "tagged_addresses": { "wan": { "address": proxy.wan()?, "port": proxy.port } },
        "check": proxy.listening_check(),
    }))
}

/// Returns the intentions as configuration entries, one for each destination.
pub(super) fn intention_entries(layout: &FederationLayout) -> Vec<Value> {
    let mut sources: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for intention in &layout.plan.mesh.intentions {
        let source = json!({ "name": intention.source, "action": intention.action() });
        sources.entry(&intention.destination).or_default().push(source);
    }
    let entry =
        |(name, sources)| json!({ "kind": "service-intentions", "name": name, "sources": sources });
    sources.into_iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::layout::NodeAddresses;

    fn layout() -> FederationLayout {
        let addresses = |dc: usize, node: usize| {
            let own = Ipv4Addr::new(127, 20, dc as u8 + 1, node as u8 + 1);
            NodeAddresses { own, lan: own, wan: own }
        };
        let plan = TopologyPlan::embedded("mesh").unwrap().unwrap();
        FederationLayout::new(&plan, addresses, Path::new("/run"))
    }

    #[test]
    fn every_upstream_has_a_port_of_its_own() {
        let routes = layout().routes().into_iter().map(|route| {
            let UpstreamRoute { sidecar, destination, addr, is_allowed, .. } = route;
            format!("{sidecar} {addr} {destination} {is_allowed}\n")
        });
        expect_test::expect![[r#"
            sidecar-web-1.dc1 127.20.1.2:10001 api true
            sidecar-web-1.dc1 127.20.1.2:10002 db false
            sidecar-web-1.dc2 127.20.2.2:10001 api true
            sidecar-web-1.dc2 127.20.2.2:10002 db false
            sidecar-api-1.dc2 127.20.2.2:10003 db true
            sidecar-api-1.dc2 127.20.2.2:10004 web false
            sidecar-api-1.dc3 127.20.3.2:10001 db true
            sidecar-api-1.dc3 127.20.3.2:10002 web false
        "#]]
        .assert_eq(&routes.collect::<String>());
    }

    #[test]
    fn intentions_are_grouped_by_destination() {
        let entries = intention_entries(&layout());
        let names: Vec<_> = entries.iter().map(|entry| entry["name"].as_str().unwrap()).collect();
        assert_eq!(names, ["*", "api", "db"]);
        let sources =
            json!([{ "name": "*", "action": "allow" }, { "name": "web", "action": "deny" }]);
        assert_eq!(entries[2]["sources"], sources);
    }
}
