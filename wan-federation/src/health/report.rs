//! Everything a server knows about the datacenters at one moment, for `/v1/federation/status`.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use topology::{
    Datacenter, MemberStatus, NodeName,
    gossip::{ClusterConflict, DatacenterRemoval},
    site::{Site, VoterLayout},
};

use super::matrix::Matrix;
use crate::{
    health::{HealthVerdict, Observation},
    protocol::heartbeat::Heartbeat,
};

#[derive(Debug, Clone)]
pub struct FederationReport {
    /// Changes when members, health, breakers or the matrix change.
    pub index: u64,
    /// The servers of the own datacenter, as members of the WAN pool.
    pub local_servers: BTreeMap<NodeName, (SocketAddr, MemberStatus)>,
    /// The other datacenters.
    pub datacenters: BTreeMap<Datacenter, DatacenterReport>,
    /// Removed datacenters.
    pub removals: Arc<Vec<DatacenterRemoval>>,
    /// Servers rejected because of their cluster, and since when, in milliseconds since 1970.
    pub refused_servers: Vec<(u64, ClusterConflict)>,
    /// The datacenters whose servers reject this one, with the reasons.
    pub rejections: BTreeMap<Datacenter, String>,
    /// The datacenters with a server that this one cannot reach, because one side rejects the certificate of the other.
    pub rejected_certificates: BTreeSet<Datacenter>,
    /// The configured join addresses that lead to no alive member, with the reasons.
    pub failed_joins: BTreeMap<String, String>,
    /// Whether there are configured join addresses, and each of them leads to an alive member.
    pub has_joined_all: bool,
    pub matrix: Arc<Matrix>,
    /// The age of each row of the matrix.
    pub row_ages: BTreeMap<Datacenter, Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatacenterReport {
    pub verdict: HealthVerdict,
    /// How long the health has been unchanged.
    pub verdict_age: Duration,
    /// The median round-trip time to its servers.
    pub rtt: Option<Duration>,
    /// The server that reports to be the leader.
    pub leader: Option<NodeName>,
    /// Includes servers that have left.
    pub servers: BTreeMap<NodeName, ServerReport>,
    /// Requests sent directly.
    pub direct: RouteStatus,
    /// Requests relayed by other datacenters.
    pub detours: RouteStatus,
    /// Requests relayed for other datacenters.
    pub relays: RouteStatus,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerReport {
    /// Its address in the WAN pool.
    pub addr: SocketAddr,
    /// The status according to gossip.
    pub status: MemberStatus,
    pub site: Option<Site>,
    /// The round-trip time to the server, as this server or a local peer last measured it.
    pub rtt: Option<Duration>,
    /// The latest heartbeat payload.
    pub heartbeat: Option<Heartbeat>,
    /// The observations of the server, by the local server that made them.
    pub observations: BTreeMap<NodeName, Observation>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RouteStatus {
    /// Whether the circuit breaker rejects requests.
    pub breaker_open: bool,
    /// The number of requests in progress on this route.
    pub under_way: usize,
}

impl DatacenterReport {
    /// Returns how the datacenter's voters are distributed over sites. The leader's report is
    /// preferred, then that of the most up-to-date server. `None` if the voters have no sites, or
    /// no server is reachable.
    pub fn voter_layout(&self) -> Option<VoterLayout> {
        let heartbeats = self.servers.values().filter_map(|server| server.heartbeat.as_ref());
        let best = heartbeats.max_by_key(|heartbeat| {
            (heartbeat.is_leader, heartbeat.leader_known, heartbeat.term, heartbeat.applied)
        })?;
        let servers = self.servers.values();
        let reports = servers
            .filter_map(|server| Some((server.site.as_ref()?, &server.heartbeat.as_ref()?.sites)));
        let reports: Vec<_> = reports.filter(|(_, layout)| !layout.is_empty()).collect();
        (!best.sites.is_empty()).then(|| best.sites.clone().with_reports(&reports))
    }
}

impl ServerReport {
    /// Returns the share of recently lost heartbeats, from 0 to 1; `None` if none were counted.
    pub fn loss(&self) -> Option<f64> {
        let beats: u32 = self.observations.values().map(|seen| seen.heartbeats).sum();
        let lost: u32 = self.observations.values().map(|seen| seen.heartbeats_lost).sum();
        (beats > 0).then(|| f64::from(lost) / f64::from(beats))
    }
}
