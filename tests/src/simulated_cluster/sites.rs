//! A simulated datacenter whose servers stand in several sites.

use std::{sync::Arc, time::Duration};

use api::failover_policy::FailoverPolicy;
use rand::RngExt;
use simulated_network::Link;
use topology::{NodeRole, Site};

use super::{NodeWorkload, SimulatedCluster, SimulatedNode};
use crate::credentials::Credentials;

impl SimulatedCluster {
    /// Creates dc1 with one server for each of the `sites`. Site 2 has the name dc2, and so on.
    pub fn stretched(
        credentials: Arc<Credentials>,
        sites: &[u8],
        seed: u64,
        workload: NodeWorkload,
    ) -> Self {
        let mut cluster = Self::new(credentials, sites.len(), 0, seed, workload);
        for (node, site) in cluster.nodes.iter_mut().zip(sites) {
            node.site = Some((Site::new(format!("dc{site}")).expect("a valid name"), false));
        }
        cluster
    }

    /// Adds a server to dc1 that starts with the next faults. Returns its number.
    pub fn add_server(&mut self, site: Site) -> usize {
        let number = self.nodes.len();
        let node = SimulatedNode::new(1, number, NodeRole::Server, self.rng.random());
        self.nodes.push(SimulatedNode { site: Some((site, false)), ..node });
        number
    }

    /// Adds a datacenter of one server that stands in a site. Returns the number of that server.
    pub fn add_datacenter(&mut self, site: u8) -> usize {
        let number = self.nodes.len();
        self.nodes.push(SimulatedNode::new(site, number, NodeRole::Server, self.rng.random()));
        self.failover = Some(FailoverPolicy::default());
        number
    }

    /// Adds a client agent to the datacenter with a number. Returns the number of that agent.
    pub fn add_client(&mut self, dc: u8) -> usize {
        let number = self.nodes.len();
        self.nodes.push(SimulatedNode::new(dc, number, NodeRole::Client, self.rng.random()));
        number
    }

    pub fn set_witness(&mut self, number: usize) {
        self.nodes[number].site.as_mut().expect("the server has a site").1 = true;
    }

    /// Returns the site of a node, or else its datacenter.
    pub fn place(&self, number: usize) -> &Site {
        let node = &self.nodes[number];
        node.site.as_ref().map_or(&node.dc, |(site, _)| site)
    }

    /// Sets the round-trip time between all places.
    pub fn set_distance(&self, rtt: Duration) {
        for (one, other) in (0..self.len()).flat_map(|one| (0..one).map(move |other| (one, other)))
        {
            let latency =
                if self.place(one) == self.place(other) { Link::LAN.latency } else { rtt / 2 };
            self.network.links().set(
                &[self.host(one)],
                &[self.host(other)],
                Link::LAN.with_latency(latency),
            );
        }
    }
}
