//! Names, addresses and directories of a running plan. A function of the plan.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use topology::{
    Datacenter, NodeName, NodeRole, Site,
    plan::{PlannedFailover, TopologyPlan},
};

use crate::processes::{
    proxies::{self, ProxyLayout},
    services::{self, ServiceInstance},
};

pub const HTTP_PORT: u16 = 8500;
pub const DNS_PORT: u16 = 8600;
/// Links between agents and servers.
pub const SERVER_PORT: u16 = 8300;
/// LAN gossip.
pub const LAN_PORT: u16 = 8301;
/// WAN link.
pub const WAN_PORT: u16 = 8302;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLayout {
    pub dc: Datacenter,
    pub name: NodeName,
    pub role: NodeRole,
    /// `None` if the datacenter of the node has no sites.
    pub site: Option<Site>,
    pub is_witness: bool,
    /// The node's own address, with the standard ports.
    pub ip: Ipv4Addr,
    /// Address for links from other agents. Differs from `ip` only after a change of addresses.
    pub bind: Ipv4Addr,
    /// Address advertised in its own datacenter; may be a relay address.
    pub lan: Ipv4Addr,
    /// Address advertised to other datacenters; may be a relay address.
    pub wan: Ipv4Addr,
    /// Directory of configuration, data and log.
    pub dir: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeAddresses {
    pub own: Ipv4Addr,
    pub lan: Ipv4Addr,
    pub wan: Ipv4Addr,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayLayout {
    pub dc: Datacenter,
    pub name: NodeName,
    pub ip: Ipv4Addr,
    /// Address advertised to other datacenters; may be a relay address.
    pub wan: Ipv4Addr,
    /// Directory of configuration and log.
    pub dir: PathBuf,
}

impl GatewayLayout {
    /// Returns the name in the federation: `gateway.dc`.
    pub fn label(&self) -> String {
        self.name.wan_name(&self.dc)
    }
}

/// All nodes of a running plan, by datacenter, servers first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FederationLayout {
    pub nodes: Vec<NodeLayout>,
    pub gateways: Vec<GatewayLayout>,
    pub instances: Vec<ServiceInstance>,
    pub proxies: Vec<ProxyLayout>,
    pub plan: TopologyPlan,
}

impl NodeLayout {
    pub fn http(&self) -> SocketAddr {
        (self.ip, HTTP_PORT).into()
    }

    /// Returns the name in the federation: `node.dc`.
    pub fn label(&self) -> String {
        self.name.wan_name(&self.dc)
    }

    /// Returns the site or the datacenter whose links in the plan apply to the node.
    pub fn place(&self) -> &Site {
        self.site.as_ref().unwrap_or(&self.dc)
    }

    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }
}

impl FederationLayout {
    /// Creates the layout below a directory. `addresses` gets the indexes of the datacenter and the
    /// node, starting at 0.
    pub fn new(
        plan: &TopologyPlan,
        addresses: impl Fn(usize, usize) -> NodeAddresses,
        dir: &Path,
    ) -> Self {
        let mut nodes = Vec::new();
        let mut gateways = Vec::new();
        for (dc_nth, site) in plan.datacenters.iter().enumerate() {
            for (nth, (name, role, place)) in site.nodes().enumerate() {
                let dir = dir.join(site.name.as_str()).join(name.as_str());
                let NodeAddresses { own: ip, lan, wan } = addresses(dc_nth, nth);
                let dc = site.name.clone();
                let is_witness = site.witness.as_ref() == Some(place);
                let site = (!site.sites.is_empty()).then(|| place.clone());
                nodes.push(NodeLayout {
                    dc,
                    name,
                    role,
                    site,
                    is_witness,
                    ip,
                    bind: ip,
                    lan,
                    wan,
                    dir,
                });
            }
            let node_count = usize::from(site.servers + site.clients);
            for (nth, name) in (node_count..).zip(site.gateway_names()) {
                let dir = dir.join(site.name.as_str()).join(name.as_str());
                let NodeAddresses { own: ip, wan, .. } = addresses(dc_nth, nth);
                gateways.push(GatewayLayout { dc: site.name.clone(), name, ip, wan, dir });
            }
        }
        let instances = services::instances(plan, &nodes, dir);
        let proxies_in = |site| proxies::of_datacenter(plan, site, &nodes, &instances, dir);
        let proxies = plan.datacenters.iter().flat_map(proxies_in).collect();
        Self { nodes, gateways, instances, proxies, plan: plan.clone() }
    }

    pub fn servers(&self) -> impl Iterator<Item = &NodeLayout> {
        self.nodes.iter().filter(|node| node.role == NodeRole::Server)
    }

    pub fn datacenter<'a>(&'a self, dc: &'a Datacenter) -> impl Iterator<Item = &'a NodeLayout> {
        self.nodes.iter().filter(move |node| node.dc == *dc)
    }

    pub fn servers_of<'a>(&'a self, dc: &'a Datacenter) -> impl Iterator<Item = &'a NodeLayout> {
        self.datacenter(dc).filter(|node| node.role == NodeRole::Server)
    }

    pub fn gateways_of<'a>(
        &'a self,
        dc: &'a Datacenter,
    ) -> impl Iterator<Item = &'a GatewayLayout> {
        self.gateways.iter().filter(move |gateway| gateway.dc == *dc)
    }

    pub fn failover_of(&self, service: &str) -> &PlannedFailover {
        let planned = self.plan.services.iter().find(|planned| planned.name == service);
        planned.map_or(&PlannedFailover::None, |planned| &planned.failover)
    }

    pub fn has_sites(&self, dc: &Datacenter) -> bool {
        self.datacenter(dc).any(|node| node.site.is_some())
    }

    /// Returns the datacenters in the order of the plan.
    pub fn datacenters(&self) -> Vec<Datacenter> {
        let mut all: Vec<Datacenter> = self.nodes.iter().map(|node| node.dc.clone()).collect();
        all.dedup();
        all
    }
}
