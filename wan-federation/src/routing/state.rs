//! The published state of the federation. The federation's task writes it, and its handles read it without locking.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch as signal;
use topology::{
    PoolMember,
    gossip::{ClusterConflict, DatacenterRemoval},
};

use super::table::RoutingTable;
use crate::health::matrix::EncodedRow;

/// The state that [`crate::Federation`] handles read.
#[derive(Clone, Default)]
pub(crate) struct FederationState {
    pub(crate) members: Arc<ArcSwap<Vec<PoolMember>>>,
    pub(crate) table: Arc<ArcSwap<RoutingTable>>,
    pub(crate) row: Arc<ArcSwap<EncodedRow>>,
    /// Removed datacenters.
    pub(crate) removals: Arc<ArcSwap<Vec<DatacenterRemoval>>>,
    /// Servers rejected because of their cluster.
    pub(crate) cluster_conflicts: Arc<ArcSwap<Vec<ClusterConflict>>>,
    /// Incremented when members, health, breakers or the matrix change.
    pub(crate) changes: Arc<signal::Sender<u64>>,
    /// Incremented when a datacenter appears in the table, disappears, or changes its health.
    pub(crate) health_changes: Arc<signal::Sender<u64>>,
    /// Incremented when the order of the datacenters by distance changes.
    pub(crate) order_changes: Arc<signal::Sender<u64>>,
}

impl FederationState {
    /// `boot` must be larger than at any earlier start and differ between servers, so that clients
    /// don't confuse the change counters of two servers.
    pub(crate) fn new(boot: u64) -> Self {
        let changes = Arc::new(signal::Sender::new(boot.max(1)));
        Self { changes, ..Self::default() }
    }

    /// Replaces the table, and then announces what has changed.
    pub(crate) fn publish_table(&self, table: RoutingTable) {
        let table = Arc::new(table);
        let before = self.table.swap(table.clone());
        if !table.health().eq(before.health()) {
            self.health_changes.send_modify(|count| *count += 1);
        }
        if !table.order().eq(before.order()) {
            self.order_changes.send_modify(|count| *count += 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use topology::Datacenter;

    use super::*;
    use crate::{
        health::{DatacenterHealth, HealthVerdict},
        routing::{
            activity::RequestActivity,
            limiter::DatacenterLimiters,
            ranking::ServerReachability,
            table::{RemoteDatacenter, RemoteServer},
        },
    };

    /// Returns a table in which dc2 and dc3 have these round trips, in milliseconds.
    fn table(rtts: [u64; 2], health: DatacenterHealth) -> RoutingTable {
        let remote = |(name, rtt): (&str, u64)| {
            let dc = Datacenter::new(name).unwrap();
            let server = RemoteServer {
                dc: dc.clone(),
                name: "server".parse().unwrap(),
                addr: "127.0.0.1:8302".parse().unwrap(),
                rtt: Some(Duration::from_millis(rtt)),
                heartbeat: None,
                reachability: signal::channel(ServerReachability::Live).1,
                reason: String::new(),
                activity: RequestActivity::new(Arc::default()),
            };
            let verdict = HealthVerdict { health, since: Duration::ZERO, evidence: String::new() };
            let limiters = DatacenterLimiters::default();
            (dc, RemoteDatacenter { verdict, servers: vec![server], limiters })
        };
        let remotes = ["dc2", "dc3"].into_iter().zip(rtts).map(remote).collect();
        RoutingTable { remotes, ..RoutingTable::default() }
    }

    #[test]
    fn changes_of_health_and_of_order_are_announced_separately() {
        let state = FederationState::default();
        let publish = |rtts, health| {
            state.publish_table(table(rtts, health));
            (*state.health_changes.borrow(), *state.order_changes.borrow())
        };
        assert_eq!(publish([20, 80], DatacenterHealth::Healthy), (1, 1));
        assert_eq!(publish([40, 70], DatacenterHealth::Healthy), (1, 1));
        assert_eq!(publish([90, 70], DatacenterHealth::Healthy), (1, 2));
        assert_eq!(publish([90, 70], DatacenterHealth::Lost), (2, 2));
    }
}
