//! The quality of the links between the nodes of a running plan.

use std::{collections::BTreeSet, net::Ipv4Addr};

use topology::{NodeRole, Site, link::LinkQuality};

use crate::processes::{
    LocalFederation, RelayScope,
    error::ProcessesError,
    layout::{FederationLayout, GatewayLayout, LAN_PORT, NodeLayout, SERVER_PORT, WAN_PORT},
    relay::{PacketRelay, RelayedHost},
};

/// Constant, so that every run drops the same packets.
const SEED: u64 = 1;

/// The links from one set of nodes to another, and their quality during a fault.
#[derive(Debug)]
pub(crate) struct LinkFault {
    pub(crate) from: BTreeSet<String>,
    pub(crate) to: BTreeSet<String>,
    /// Whether the opposite direction is affected, too.
    pub(crate) both: bool,
    pub(crate) quality: LinkQuality,
}

/// A node or a gateway. Service instances and proxies always have intact links.
pub(crate) struct LinkedNode {
    pub(crate) label: String,
    place: Site,
    ip: Ipv4Addr,
    wan: Ipv4Addr,
}

impl LinkedNode {
    pub(crate) fn all(layout: &FederationLayout) -> Vec<Self> {
        let mut all = Vec::new();
        for node @ &NodeLayout { ip, wan, .. } in &layout.nodes {
            all.push(Self { label: node.label(), place: node.place().clone(), ip, wan });
        }
        for gateway @ &GatewayLayout { ip, wan, .. } in &layout.gateways {
            all.push(Self { label: gateway.label(), place: gateway.dc.clone(), ip, wan });
        }
        all
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> + use<> {
        BTreeSet::from([self.ip, self.wan]).into_iter()
    }
}

impl LocalFederation {
    /// Returns the quality of a link: that of the last fault that covers it, or else that of the plan.
    pub(crate) fn link_quality(
        &self,
        from: &LinkedNode,
        to: &LinkedNode,
        faults: &[&LinkFault],
    ) -> LinkQuality {
        let covers = |fault: &&&LinkFault| {
            let leads = |from: &LinkedNode, to: &LinkedNode| {
                fault.from.contains(&from.label) && fault.to.contains(&to.label)
            };
            leads(from, to) || (fault.both && leads(to, from))
        };
        let planned = || self.layout.plan.links.quality(&from.place, &to.place);
        faults.iter().rfind(covers).map_or_else(planned, |fault| fault.quality)
    }

    /// Gives the links between processes the quality of the plan, or of these faults. If only the WAN is relayed, only its
    /// packets are affected.
    pub(crate) fn set_relayed_links(&self, faults: &[&LinkFault]) -> Result<(), ProcessesError> {
        let Some(relay) = &self.relay else {
            return if faults.is_empty() { Ok(()) } else { Err(ProcessesError::NotRelayed) };
        };
        let nodes = LinkedNode::all(&self.layout);
        let links = nodes.iter().flat_map(|from| nodes.iter().map(move |to| (from, to)));
        relay.set_links(links.map(|(from, to)| {
            ((from.ip.into(), to.ip.into()), self.link_quality(from, to, faults))
        }));
        Ok(())
    }
}

/// Returns `None` if packets are not relayed.
pub(super) fn start_relay(
    layout: &FederationLayout,
    relayed: RelayScope,
) -> Result<Option<PacketRelay>, ProcessesError> {
    let relay = (relayed != RelayScope::Off)
        .then(|| PacketRelay::bind(&relayed_hosts(layout, relayed), SEED));
    relay.transpose().map_err(|source| ProcessesError::Relay { source })
}

/// Returns the nodes with their relayed ports.
fn relayed_hosts(layout: &FederationLayout, relayed: RelayScope) -> Vec<RelayedHost> {
    let nodes = layout.nodes.iter().map(|node| {
        let ports = match (relayed, node.role) {
            (RelayScope::All, NodeRole::Server) => vec![SERVER_PORT, LAN_PORT, WAN_PORT],
            (RelayScope::All, NodeRole::Client) => vec![LAN_PORT],
            (_, NodeRole::Server) => vec![WAN_PORT],
            // Other datacenters never connect to client agents.
            (_, NodeRole::Client) => Vec::new(),
        };
        RelayedHost { bound: node.ip.into(), advertised: node.wan.into(), ports }
    });
    let gateways = layout.gateways.iter().map(|gateway| RelayedHost {
        bound: gateway.ip.into(),
        advertised: gateway.wan.into(),
        ports: vec![WAN_PORT],
    });
    nodes.chain(gateways).collect()
}
