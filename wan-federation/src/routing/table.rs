//! The routing table: the health and servers of all other datacenters at one moment.
//!
//! One task publishes a new table whenever something changes; requests read the latest one without
//! locking. Only [`ServerReachability`] is updated while a request is in progress.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use tokio::sync::watch;
use topology::{Datacenter, NodeName, drain::DatacenterDrain, primary::Primary};

use super::{
    activity::RequestActivity,
    limiter::DatacenterLimiters,
    ranking::{self, ServerCandidate, ServerReachability, ServerRequirement},
};
use crate::{
    health::{
        DatacenterHealth, HealthVerdict,
        matrix::{Matrix, MatrixCell, MatrixRow},
    },
    protocol::{envelope::EnvelopeConsistency, heartbeat::Heartbeat},
};

/// Round-trip times are rounded down to a multiple of this when datacenters are sorted by distance:
/// 41 and 44 ms count as equal.
const DISTANCE_PRECISION: Duration = Duration::from_millis(5);

#[derive(Debug, Clone)]
pub(crate) struct RemoteServer {
    pub(crate) dc: Datacenter,
    pub(crate) name: NodeName,
    pub(crate) addr: SocketAddr,
    pub(crate) rtt: Option<Duration>,
    pub(crate) heartbeat: Option<Heartbeat>,
    /// The only field that is updated after the table was published, so that a request in progress
    /// notices when the server fails.
    pub(crate) reachability: watch::Receiver<ServerReachability>,
    /// Why the server is unreachable; empty if it is not.
    pub(crate) reason: String,
    /// Counts the requests to the server's datacenter; shared by all servers there.
    pub(crate) activity: Arc<RequestActivity>,
}

#[derive(Debug, Clone)]
pub(crate) struct RemoteDatacenter {
    pub(crate) verdict: HealthVerdict,
    /// The servers that have not left, sorted by name.
    pub(crate) servers: Vec<RemoteServer>,
    pub(crate) limiters: DatacenterLimiters,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct RoutingTable {
    pub(crate) remotes: BTreeMap<Datacenter, RemoteDatacenter>,
    /// Whether the health is based on this server's observations alone, because it has no contact
    /// to its local peers.
    pub(crate) is_only_observer: bool,
    pub(crate) matrix: Arc<Matrix>,
    /// The latest drains that other datacenters report.
    pub(crate) drains: Arc<BTreeMap<Datacenter, DatacenterDrain>>,
    pub(crate) drain_versions: Arc<crate::health::matrix::DrainVersions>,
}

impl RemoteServer {
    pub(crate) fn reachability(&self) -> ServerReachability {
        *self.reachability.borrow()
    }

    pub(crate) fn candidate(&self) -> ServerCandidate {
        let heartbeat = self.heartbeat.as_ref();
        ServerCandidate {
            name: self.name.clone(),
            reachability: self.reachability(),
            rtt: self.rtt,
            is_leader: heartbeat.is_some_and(|heartbeat| heartbeat.is_leader),
            leader_known: heartbeat.is_some_and(|heartbeat| heartbeat.leader_known),
        }
    }
}

impl RemoteDatacenter {
    /// Returns what a server of this datacenter has to provide for a request.
    pub(crate) fn requirement(&self, consistency: EnvelopeConsistency) -> ServerRequirement {
        ServerRequirement::of(consistency, self.verdict.health)
    }

    /// Returns the median round-trip time to its servers.
    pub(crate) fn rtt(&self) -> Option<Duration> {
        ranking::median_rtt(self.servers.iter().filter_map(|server| server.rtt).collect())
    }
}

impl RoutingTable {
    /// Returns this server's row of the reachability matrix.
    pub(crate) fn matrix_row(&self) -> MatrixRow {
        let cell = |remote: &RemoteDatacenter| MatrixCell {
            health: Some(remote.verdict.health),
            rtt: remote.rtt(),
        };
        MatrixRow(self.remotes.iter().map(|(dc, remote)| (dc.clone(), cell(remote))).collect())
    }

    /// Returns the datacenter that was last promoted to the primary one, as other datacenters report.
    pub(crate) fn primary(&self) -> Option<&Primary> {
        let servers = self.remotes.values().flat_map(|remote| &remote.servers);
        Primary::latest(servers.filter_map(|server| server.heartbeat.as_ref()?.primary.as_ref()))
    }

    /// Returns the health of each datacenter, sorted by name.
    pub(crate) fn health(&self) -> impl Iterator<Item = (&Datacenter, DatacenterHealth)> {
        self.remotes.iter().map(|(dc, remote)| (dc, remote.verdict.health))
    }

    /// Returns the names of the datacenters, nearest first.
    pub(crate) fn order(&self) -> impl Iterator<Item = &Datacenter> {
        self.by_distance().into_iter().map(|(dc, _)| dc)
    }

    /// Returns the datacenters, nearest first. Those at about the same distance are sorted by name, so
    /// that the order does not change with each measurement.
    pub(crate) fn by_distance(&self) -> Vec<(&Datacenter, &RemoteDatacenter)> {
        let mut remotes: Vec<_> = self.remotes.iter().collect();
        // Find the local datacenter's row, the only one that belongs to no remote datacenter. Its
        // round-trip times are preferred because they are only updated after significant changes.
        let stable = self.matrix.rows.iter().find(|(dc, _)| !self.remotes.contains_key(*dc));
        let rtt = |(dc, remote): &(&Datacenter, &RemoteDatacenter)| {
            let reported = stable.and_then(|(_, own)| own.row.0.get(*dc)?.rtt);
            reported.or_else(|| remote.rtt()).unwrap_or(Duration::MAX)
        };
        remotes.sort_by_key(|remote| rtt(remote).as_millis() / DISTANCE_PRECISION.as_millis());
        remotes
    }
}
