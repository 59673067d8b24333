//! What runs in the federation of a drill.

use std::{
    net::{SocketAddr, SocketAddrV4},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use topology::{NodeRole, plan::PlannedFailover};

use crate::{
    drill::{
        blast_radius::FederationInventory,
        history::AgentEndpoint,
        script::DatacenterInventory,
        workload::{DrillTargets, TargetInstance},
    },
    http_client::HttpClient,
    processes::{
        border,
        layout::{DNS_PORT, FederationLayout, NodeLayout},
    },
};

const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the agents and services for the clients.
pub fn targets(layout: &FederationLayout) -> DrillTargets {
    let agents = layout.nodes.iter().map(|node| {
        let dns = Some(SocketAddr::from((node.ip, DNS_PORT)));
        let dc = node.dc.clone();
        let label = node.label();
        Arc::new(AgentEndpoint { dc, label, role: node.role, http: node.http(), dns })
    });
    let services = layout.plan.services.iter().map(|service| {
        let everywhere = service.failover != PlannedFailover::None;
        let found_in = if everywhere { layout.datacenters() } else { service.datacenters.clone() };
        (service.name.as_str().into(), found_in)
    });
    let instances = layout.instances.iter().flat_map(|instance| {
        let dc = instance.dc.clone();
        let label = instance.label().into();
        let callers = match layout.failover_of(&instance.service) {
            PlannedFailover::Nearest => layout.datacenters(),
            PlannedFailover::To(order) if order.contains(&dc) => layout.datacenters(),
            PlannedFailover::To(_) | PlannedFailover::None => vec![dc.clone()],
        };
        let service = instance.service.as_str().into();
        let agent = instance.agent.wan_name(&dc);
        let target = TargetInstance { dc, service, label, agent, callers };
        let outside =
            layout.plan.has_callers.then(|| (border::outside(instance.http()), target.clone()));
        outside.into_iter().chain([(instance.http(), target)])
    });
    let called_by_dns = layout.plan.services.iter().filter(|service| {
        service.failover != PlannedFailover::None
            && layout.plan.mesh.sidecar(&service.name).is_none()
    });
    let called_by_dns = called_by_dns.map(|service| service.name.as_str().into());
    DrillTargets {
        agents: agents.collect(),
        indirect: Vec::new(),
        stretched: layout.datacenters().into_iter().filter(|dc| layout.has_sites(dc)).collect(),
        services: services.collect(),
        instances: instances.collect(),
        routes: layout.routes(),
        called_by_dns: layout.plan.has_callers.then(|| called_by_dns.collect()),
    }
}

/// Returns the running nodes of each datacenter, with the current leader.
pub async fn inventory(http: &HttpClient, layout: &FederationLayout) -> FederationInventory {
    let mut inventory = FederationInventory::new();
    for dc in layout.datacenters() {
        let names = |role| {
            let nodes = layout.datacenter(&dc).filter(move |node| node.role == role);
            nodes.map(|node| node.name.to_string()).collect::<Vec<_>>()
        };
        let servers: Vec<&NodeLayout> = layout.servers_of(&dc).collect();
        let gateways = layout.gateways_of(&dc).map(|gateway| gateway.name.to_string());
        let instances = layout.instances.iter().filter(|instance| instance.dc == dc);
        let proxies = layout.proxies.iter().filter(|proxy| proxy.dc == dc);
        let members = DatacenterInventory {
            leader: leader(http, &servers).await,
            servers: names(NodeRole::Server),
            has_sites: layout.has_sites(&dc),
            clients: names(NodeRole::Client),
            gateways: gateways.collect(),
            instances: instances.map(|instance| instance.name.to_string()).collect(),
            proxies: proxies.map(|it| (it.name.to_string(), it.agent.to_string())).collect(),
            ..DatacenterInventory::default()
        };
        inventory.insert(dc, members);
    }
    inventory
}

/// Returns the name of a datacenter's leader, found by its address.
async fn leader(http: &HttpClient, servers: &[&NodeLayout]) -> Option<String> {
    let requests =
        servers.iter().map(|server| http.get(server.http(), "/v1/status/leader", READ_TIMEOUT));
    // In parallel, because suspended servers do not respond.
    let mut answers: FuturesUnordered<_> = requests.collect();
    while let Some(answer) = answers.next().await {
        let Ok(answer) = answer else { continue };
        let text = answer.text();
        let Ok(leader) = text.trim_matches('"').parse::<SocketAddrV4>() else { continue };
        let mut servers = servers.iter();
        if let Some(server) = servers.find(|it| [it.ip, it.wan].contains(leader.ip())) {
            return Some(server.name.to_string());
        }
    }
    None
}
