//! The published state of the federation, which handles read without waiting.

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
