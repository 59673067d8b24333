//! The quality of the links between the nodes of a running plan.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use topology::{NodeRole, Site, link::LinkQuality, plan::PlannedLinks};

use crate::processes::{
    LocalFederation, Platform, RelayScope,
    error::ProcessesError,
    layout::{FederationLayout, LAN_PORT, SERVER_PORT, WAN_PORT},
    relay::{PacketRelay, RelayedHost},
};

/// Constant, so that every run drops the same packets.
const SEED: u64 = 1;

/// The packet relay, with the addresses of all nodes.
#[derive(Debug)]
pub(crate) struct NodeLinks {
    relay: PacketRelay,
    locations: BTreeMap<String, NodeLocation>,
    planned: PlannedLinks,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct NodeLocation {
    place: Site,
    ip: Ipv4Addr,
}

impl NodeLinks {
    /// Starts the relay with the link quality of the plan. Returns `None` if packets are not
    /// relayed.
    pub(crate) fn start(
        layout: &FederationLayout,
        relayed: RelayScope,
        planned: PlannedLinks,
    ) -> Result<Option<Self>, ProcessesError> {
        if relayed == RelayScope::Off {
            return Ok(None);
        }
        let nodes = layout.nodes.iter().map(|it| (it.label(), it.place(), it.ip));
        let gateways = layout.gateways.iter().map(|it| (it.label(), &it.dc, it.ip));
        let locations = nodes.chain(gateways);
        let locations = locations
            .map(|(label, place, ip)| (label, NodeLocation { place: place.clone(), ip }))
            .collect();
        let relay = PacketRelay::bind(&relayed_hosts(layout, relayed), SEED)
            .map_err(|source| ProcessesError::Relay { source })?;
        let links = Self { relay, locations, planned };
        links.restore();
        Ok(Some(links))
    }

    /// Resets all links to the quality defined in the plan.
    fn restore(&self) {
        let all = || self.locations.values();
        self.relay.set_links(all().flat_map(|from| {
            all().map(|to| {
                ((from.ip.into(), to.ip.into()), self.planned.quality(&from.place, &to.place))
            })
        }));
    }

    fn set(
        &self,
        from: &BTreeSet<String>,
        to: &BTreeSet<String>,
        quality: LinkQuality,
    ) -> Result<(), ProcessesError> {
        let from = self.addresses(from)?;
        let to = self.addresses(to)?;
        let links = from.iter().flat_map(|from| to.iter().map(|to| (*from, *to)));
        self.relay.set_links(links.map(|(from, to)| ((from.into(), to.into()), quality)));
        Ok(())
    }

    fn addresses(&self, labels: &BTreeSet<String>) -> Result<Vec<Ipv4Addr>, ProcessesError> {
        let location = |label: &String| {
            let location = self.locations.get(label).map(|location| location.ip);
            location.ok_or_else(|| ProcessesError::UnknownNode { node: label.clone() })
        };
        labels.iter().map(location).collect()
    }
}

impl LocalFederation {
    /// Sets the quality of the links from one set of nodes to another, in this direction only.
    /// Packets from a node to itself are never affected. If only the WAN is relayed, only WAN
    /// packets are affected.
    pub async fn set_links(
        &self,
        from: &BTreeSet<String>,
        to: &BTreeSet<String>,
        quality: LinkQuality,
    ) -> Result<(), ProcessesError> {
        let relayed = self.links.as_ref().map(|links| links.set(from, to, quality)).transpose()?;
        match (&self.platform, relayed) {
            // Links that are not relayed can be cut inside the containers.
            (Platform::Containers(project), _) if quality.cut => project.cut(from, to).await,
            (_, Some(())) => Ok(()),
            (_, None) => Err(ProcessesError::NotRelayed),
        }
    }

    /// Resets all links to the quality defined in the plan.
    pub async fn reset_links(&self) -> Result<(), ProcessesError> {
        if let Some(links) = &self.links {
            links.restore();
        }
        match &self.platform {
            Platform::Containers(project) => project.restore_links().await,
            Platform::Processes { .. } => Ok(()),
        }
    }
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
