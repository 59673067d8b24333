//! The services of a running plan: addresses of their instances, registrations and failover.
//!
//! An instance runs at the address of an agent of its datacenter, on its own port. The agent
//! registers it through its configuration and checks it every second.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use serde_json::{Value, json};
use topology::{
    Datacenter, NodeName, NodeRole,
    plan::{PlannedDatacenter, PlannedFailover, TopologyPlan},
};

use crate::processes::{
    border,
    layout::{FederationLayout, NodeLayout},
    proxies,
};

/// Port of the first instance in a datacenter; the others follow.
const FIRST_PORT: u16 = 9001;

/// Interval and timeout of the health checks.
pub(super) const CHECK_INTERVAL: &str = "1s";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceInstance {
    pub dc: Datacenter,
    pub service: String,
    /// Name in its datacenter, such as `web-1`; also the service ID.
    pub name: NodeName,
    /// The agent that registers it.
    pub agent: NodeName,
    pub ip: Ipv4Addr,
    /// Unique in its datacenter.
    pub port: u16,
    /// Whether a drill can let it answer with errors.
    pub accepts_faults: bool,
    /// Directory of configuration and log.
    pub dir: PathBuf,
}

impl ServiceInstance {
    pub fn http(&self) -> SocketAddr {
        (self.ip, self.port).into()
    }

    /// Returns the name in the federation: `web-1.dc1`.
    pub fn label(&self) -> String {
        self.name.wan_name(&self.dc)
    }
}

/// Returns the agents that register services: the client agents of a datacenter, or its servers if
/// there are none.
pub(super) fn hosting_agents<'a>(
    site: &'a PlannedDatacenter,
    nodes: &'a [NodeLayout],
) -> impl Iterator<Item = &'a NodeLayout> + Clone {
    let role = if site.clients > 0 { NodeRole::Client } else { NodeRole::Server };
    nodes.iter().filter(move |node| node.dc == site.name && node.role == role)
}

/// Distributes the instances over the agents of their datacenter.
pub(super) fn instances(
    plan: &TopologyPlan,
    nodes: &[NodeLayout],
    dir: &Path,
) -> Vec<ServiceInstance> {
    let assignments = plan.datacenters.iter().flat_map(|site| {
        let agents = hosting_agents(site, nodes);
        let named = plan.services.iter().flat_map(|service| {
            service.instance_names(&site.name).map(|name| (service.name.clone(), name))
        });
        (FIRST_PORT..).zip(agents.cycle()).zip(named)
    });
    let instances = assignments.map(|((port, agent), (service, name))| ServiceInstance {
        dc: agent.dc.clone(),
        service,
        agent: agent.name.clone(),
        ip: agent.ip,
        port,
        accepts_faults: plan.has_callers,
        dir: dir.join(agent.dc.as_str()).join(name.as_str()),
        name,
    });
    instances.collect()
}

pub fn render(instance: &ServiceInstance) -> Value {
    let mut config = json!({
        "bind": instance.http().to_string(),
        "datacenter": instance.dc.as_str(),
        "service": instance.service,
        "name": instance.name.as_str(),
    });
    if instance.accepts_faults {
        config["faults"] = json!(true);
    }
    config
}

/// Returns the service definitions of an agent.
pub(super) fn registrations(node: &NodeLayout, layout: &FederationLayout) -> Vec<Value> {
    let assigned = layout.instances.iter().filter(|it| it.dc == node.dc && it.agent == node.name);
    let registered = assigned.map(|instance| {
        let mut definition = json!({
            "id": instance.name.as_str(),
            "name": instance.service,
            "address": instance.ip.to_string(),
            "port": instance.port,
            "check": {
                "http": format!("http://{}/health", instance.http()),
                "interval": CHECK_INTERVAL,
                "timeout": CHECK_INTERVAL,
            },
        });
        if layout.plan.has_callers {
            let wan =
                json!({ "address": border::outside(instance.http()).ip(), "port": instance.port });
            definition["tagged_addresses"] = json!({ "wan": wan });
        }
        if let Some(sidecar) = proxies::sidecar_service(instance, layout) {
            definition["connect"] = json!({ "sidecar_service": sidecar });
        }
        definition
    });
    registered.chain(layout.proxies_of(node).filter_map(proxies::gateway_service)).collect()
}

/// Adds the failover configuration of the services to a server's configuration.
///
/// Failover to the nearest datacenter is a policy of the servers for all services. Services without
/// failover therefore need an entry that disables it.
pub(super) fn set_failover(config: &mut Value, node: &NodeLayout, layout: &FederationLayout) {
    let is_nearest = |failover: &PlannedFailover| *failover == PlannedFailover::Nearest;
    let any_nearest = layout.plan.services.iter().any(|service| is_nearest(&service.failover));
    if any_nearest {
        config["failover"] = with_error_response(json!({ "min_healthy": 1 }), layout);
    }
    let entries = layout.plan.services.iter().filter_map(|service| {
        let to = match &service.failover {
            PlannedFailover::Nearest => return None,
            PlannedFailover::None if !any_nearest => return None,
            PlannedFailover::None => json!({}),
            PlannedFailover::To(order) => {
                with_error_response(json!({ "datacenters": order }), layout)
            }
        };
        Some(json!({ "kind": "service-resolver", "name": service.name, "failover": { "*": to } }))
    });
    add_entries(config, node, layout, entries.collect());
}

/// Lets errors move lookups if the drill has callers. The short hold-down time keeps their return within two minutes.
fn with_error_response(mut policy: Value, layout: &FederationLayout) -> Value {
    if layout.plan.has_callers {
        policy["on_errors"] = json!("move");
        policy["hold_down"] = json!("10s");
    }
    policy
}

/// Adds the service mesh to a server's configuration, if the plan has one.
pub(super) fn set_mesh(config: &mut Value, node: &NodeLayout, layout: &FederationLayout) {
    if !layout.plan.mesh.is_empty() {
        config["connect"] = json!({ "enabled": true });
        let http =
            json!({ "kind": "proxy-defaults", "name": "global", "config": { "protocol": "http" } });
        add_entries(config, node, layout, Vec::from_iter(layout.plan.has_callers.then_some(http)));
        add_entries(config, node, layout, proxies::intention_entries(layout));
    }
}

/// Lets a server write configuration entries: in the primary datacenter, or in each datacenter if
/// there is none.
fn add_entries(config: &mut Value, node: &NodeLayout, layout: &FederationLayout, new: Vec<Value>) {
    if new.is_empty() || layout.plan.primary.as_ref().is_some_and(|primary| *primary != node.dc) {
        return;
    }
    match &mut config["config_entries"]["bootstrap"] {
        Value::Array(entries) => entries.extend(new),
        missing => *missing = new.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::{RelayScope, loopback::LoopbackBlock};

    const SITES: &str =
        "[[datacenter]]\nname='a'\nservers=2\nclients=2\n[[datacenter]]\nname='b'\nservers=1\n";

    fn layout(services: &str) -> FederationLayout {
        let block = LoopbackBlock::claim(60, 8298).unwrap();
        let plan = TopologyPlan::parse(&format!("{SITES}{services}")).unwrap();
        FederationLayout::new(&plan, block.addresses(RelayScope::Off), Path::new("/run"))
    }

    #[test]
    fn instances_are_spread_over_clients_or_servers() {
        let layout = layout("[[service]]\nname='web'\ninstances=3\n[[service]]\nname='api'\n");
        let shown = layout
            .instances
            .iter()
            .map(|it| format!("{} {} {} {}", it.label(), it.agent, it.port, it.dir.display()));
        assert_eq!(
            shown.collect::<Vec<_>>(),
            [
                "web-1.a client-1 9001 /run/a/web-1",
                "web-2.a client-2 9002 /run/a/web-2",
                "web-3.a client-1 9003 /run/a/web-3",
                "api-1.a client-2 9004 /run/a/api-1",
                "web-1.b server-1 9001 /run/b/web-1",
                "web-2.b server-1 9002 /run/b/web-2",
                "web-3.b server-1 9003 /run/b/web-3",
                "api-1.b server-1 9004 /run/b/api-1",
            ]
        );
        let client = layout.nodes.iter().find(|node| node.name.as_str() == "client-1").unwrap();
        let registered = registrations(client, &layout);
        let ids: Vec<_> = registered.iter().map(|it| it["id"].as_str().unwrap()).collect();
        assert_eq!(ids, ["web-1", "web-3"]);
        assert_eq!(registered[0]["address"], client.ip.to_string());
    }

    #[test]
    fn services_without_failover_opt_out_of_the_nearest_policy() {
        let layout = layout(
            "[[service]]\nname='web'\nfailover='nearest'\n[[service]]\nname='api'\n[[service]]\nname='db'\nfailover=['b','a']\n",
        );
        let mut config = json!({});
        set_failover(&mut config, &layout.nodes[0], &layout);
        assert_eq!(config["failover"], json!({ "min_healthy": 1 }));
        let entry =
            |name, to| json!({ "kind": "service-resolver", "name": name, "failover": { "*": to } });
        let entries = [entry("api", json!({})), entry("db", json!({ "datacenters": ["b", "a"] }))];
        assert_eq!(config["config_entries"]["bootstrap"], json!(entries));
    }

    #[test]
    fn no_failover_needs_no_config_entry() {
        let layout = layout("[[service]]\nname='web'\n");
        let mut config = json!({});
        set_failover(&mut config, &layout.nodes[0], &layout);
        assert_eq!(config, json!({}));
    }
}
