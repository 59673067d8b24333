//! Generates the configuration file of each node, as JSON with Consul's keys.

use std::{
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};
use topology::NodeRole;

use crate::processes::{
    layout::{FederationLayout, GatewayLayout, NodeLayout, WAN_PORT},
    proxies::GRPC_PORT,
    services,
};

/// Number of servers or gateways per remote datacenter in `retry_join_wan`. One is enough; the
/// second helps if the first has not started yet.
const WAN_SEEDS: usize = 2;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeCredentials {
    /// Key of the LAN gossip pool, in base64.
    pub gossip_key: String,
    /// `None` disables TLS.
    pub tls: Option<NodeTlsFiles>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeTlsFiles {
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl NodeTlsFiles {
    /// Returns the files of a node whose certificate and key are in `dir`.
    pub(crate) fn in_dir(dir: &Path, ca: PathBuf) -> Self {
        Self { ca, cert: dir.join("cert.pem"), key: dir.join("key.pem") }
    }
}

pub fn render(
    node: &NodeLayout,
    layout: &FederationLayout,
    credentials: &NodeCredentials,
) -> Value {
    let other_servers = layout.servers_of(&node.dc).filter(|other| *other != node);
    let lan = Vec::from_iter(other_servers.map(|server| server.lan));
    let mut config = json!({
        "datacenter": node.dc.as_str(),
        "node_name": node.name.as_str(),
        "server": node.role == NodeRole::Server,
        "bind_addr": node.bind.to_string(),
        "client_addr": node.ip.to_string(),
        "data_dir": node.data(),
        "encrypt": credentials.gossip_key,
        "retry_join": lan,
        "retry_interval": "1s",
        "log_level": "INFO",
        "leave_on_terminate": false,
    });
    if node.lan != node.bind {
        config["advertise_addr"] = json!(node.lan.to_string());
    }
    if node.role == NodeRole::Server && node.wan != node.lan {
        config["advertise_addr_wan"] = json!(node.wan.to_string());
    }
    if let Some(primary) = &layout.plan.primary {
        config["primary_datacenter"] = json!(primary.as_str());
    }
    if node.role == NodeRole::Server {
        set_server(&mut config, node, layout);
    }
    if layout.proxies_of(node).any(|proxy| proxy.admin_addr().is_some()) {
        config["ports"] = json!({ "grpc": GRPC_PORT });
    }
    if layout.plan.has_callers {
        config["path_checks"] = json!({ "enabled": true });
        config["translate_wan_addrs"] = json!(true);
    }
    let registered = services::registrations(node, layout);
    if !registered.is_empty() {
        config["services"] = json!(registered);
    }
    match &credentials.tls {
        Some(NodeTlsFiles { ca, cert, key }) => {
            let files = json!({ "ca_file": ca, "cert_file": cert, "key_file": key });
            config["tls"] = json!({ "defaults": files });
            config["ui_config"] = json!({ "enabled": true });
            if node.role == NodeRole::Server {
                services::set_failover(&mut config, node, layout);
            }
        }
        // Without certificates, the binary may be Consul, which checks for updates and does not
        // know all of these settings.
        None => config["disable_update_check"] = json!(true),
    }
    config
}

fn set_server(config: &mut Value, node: &NodeLayout, layout: &FederationLayout) {
    config["bootstrap_expect"] = json!(layout.servers_of(&node.dc).count());
    config["performance"] = json!({ "raft_multiplier": 1 });
    config["retry_join_wan"] = json!(wan_seeds(node, layout));
    config["retry_interval_wan"] = json!("1s");
    let gateways: Vec<String> = layout.gateways_of(&node.dc).map(|it| it.wan.to_string()).collect();
    if !gateways.is_empty() {
        config["federation"] = json!({ "gateways": gateways });
    }
    if let Some(site) = &node.site {
        config["site"] = json!(site);
        config["witness"] = json!(node.is_witness);
    }
    if let Some(entries) = layout.plan.snapshot_threshold {
        config["raft_snapshot_threshold"] = json!(entries);
    }
    services::set_mesh(config, node, layout);
}

/// Returns the configuration of a gateway. It reaches the servers of its datacenter directly.
pub fn render_gateway(gateway: &GatewayLayout, layout: &FederationLayout) -> Value {
    let servers = layout.servers_of(&gateway.dc);
    let servers: Vec<String> =
        servers.map(|it| format!("{}={}:{WAN_PORT}", it.name, it.bind)).collect();
    json!({
        "bind": format!("{}:{WAN_PORT}", gateway.ip),
        "datacenter": gateway.dc.as_str(),
        "servers": servers,
    })
}

fn wan_seeds(node: &NodeLayout, layout: &FederationLayout) -> Vec<Ipv4Addr> {
    let mut seeds = Vec::new();
    for dc in layout.datacenters().iter().filter(|dc| **dc != node.dc) {
        let gateways: Vec<_> = layout.gateways_of(dc).map(|gateway| gateway.wan).collect();
        let servers = layout.servers_of(dc).map(|server| server.wan);
        let addresses = if gateways.is_empty() { servers.collect() } else { gateways };
        seeds.extend(addresses.into_iter().take(WAN_SEEDS));
    }
    seeds
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use topology::plan::TopologyPlan;

    use super::*;
    use crate::processes::{RelayScope, loopback::LoopbackBlock};

    fn layout() -> FederationLayout {
        let text = "primary='b'\n[[datacenter]]\nname='a'\nservers=3\nclients=1\n[[datacenter]]\nname='b'\nservers=3\n";
        let block = LoopbackBlock::claim(40, 8298).unwrap();
        FederationLayout::new(
            &TopologyPlan::parse(text).unwrap(),
            block.addresses(RelayScope::Off),
            Path::new("/run"),
        )
    }

    #[test]
    fn only_servers_get_wan_seeds() {
        let layout = layout();
        let credentials = NodeCredentials { gossip_key: "k".to_owned(), tls: None };
        let server = render(&layout.nodes[0], &layout, &credentials);
        let client = render(&layout.nodes[3], &layout, &credentials);
        assert_eq!(server["retry_join_wan"].as_array().unwrap().len(), WAN_SEEDS);
        assert_eq!(server["bootstrap_expect"], 3);
        assert_eq!(server["retry_join"].as_array().unwrap().len(), 2);
        assert_eq!(client["retry_join"].as_array().unwrap().len(), 3);
        assert!(client.get("retry_join_wan").is_none());
        assert!(client.get("tls").is_none() && client.get("ui_config").is_none());
        let file = PathBuf::from("file.pem");
        let files = NodeTlsFiles { ca: file.clone(), cert: file.clone(), key: file };
        let credentials = NodeCredentials { tls: Some(files), ..credentials };
        assert_eq!(render(&layout.nodes[3], &layout, &credentials)["ui_config"]["enabled"], true);
    }

    #[test]
    fn wan_seeds_are_gateways_where_present() {
        let text = "[[datacenter]]\nname='a'\nservers=1\n[[datacenter]]\nname='b'\nservers=2\ngateways=3\n";
        let block = LoopbackBlock::claim(41, 8298).unwrap();
        let plan = TopologyPlan::parse(text).unwrap();
        let layout =
            FederationLayout::new(&plan, block.addresses(RelayScope::Off), Path::new("/run"));
        let credentials = NodeCredentials { gossip_key: "k".to_owned(), tls: None };
        let gateways: Vec<String> = layout.gateways.iter().map(|it| it.wan.to_string()).collect();
        assert_eq!(gateways.len(), 3);
        let before = render(&layout.nodes[0], &layout, &credentials);
        assert_eq!(before["retry_join_wan"], json!(gateways[..WAN_SEEDS]));
        assert!(before.get("federation").is_none());
        let behind = render(&layout.nodes[1], &layout, &credentials);
        assert_eq!(behind["federation"]["gateways"], json!(gateways));
        assert_eq!(behind["retry_join_wan"], json!([layout.nodes[0].ip.to_string()]));
        let gateway = render_gateway(&layout.gateways[0], &layout);
        let server = |nth: usize| format!("server-{nth}={}:8302", layout.nodes[nth].ip);
        assert_eq!(gateway["servers"], json!([server(1), server(2)]));
    }
}
