//! Collects the rows of all datacenters: selects the server to request a row from, and when.
//!
//! ```text
//!   own health status ------------+
//!   fingerprints in heartbeats ---+--> MatrixCollector::step(now) --> own row, requests, matrix
//!   rows received ----------------+
//! ```
//!
//! There is one row per datacenter, from one of its servers. It is requested again when its
//! fingerprint changes, and from another server when this one does not respond any more. Failed
//! requests are repeated.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use topology::{Datacenter, NodeName, drain::DatacenterDrain};

use super::{DrainVersions, EncodedRow, Matrix, MatrixRow, ReportedRow, fingerprint};

/// The minimum interval between requests to the same datacenter: during failures, rows may change
/// several times per second.
pub(crate) const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// A server that responds and has a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RowSource {
    pub(crate) dc: Datacenter,
    pub(crate) node: NodeName,
    pub(crate) addr: SocketAddr,
    pub(crate) rtt: Option<Duration>,
    /// The fingerprint of the server's current row, from its last heartbeat; 0 if it has announced
    /// none.
    pub(crate) fingerprint: u32,
}

pub(crate) struct MatrixCollector {
    dc: Datacenter,
    node: NodeName,
    pub(crate) own_row: Arc<EncodedRow>,
    /// The drains in the own row.
    own_drains: Vec<DatacenterDrain>,
    /// Whether `own_drains` has changed since `own_row` was encoded.
    has_new_drains: bool,
    /// The latest drain of each datacenter among those that the received rows contained.
    pub(crate) reported_drains: Arc<BTreeMap<Datacenter, DatacenterDrain>>,
    pub(crate) drain_versions: Arc<DrainVersions>,
    /// The fingerprints of the stored rows.
    fingerprints: BTreeMap<Datacenter, u32>,
    requested_at: BTreeMap<Datacenter, Duration>,
    pub(crate) matrix: Arc<Matrix>,
}

impl MatrixCollector {
    pub(crate) fn new(dc: Datacenter, node: NodeName) -> Self {
        Self {
            dc,
            node,
            own_row: Arc::default(),
            own_drains: Vec::new(),
            has_new_drains: false,
            reported_drains: Arc::default(),
            drain_versions: Arc::default(),
            fingerprints: BTreeMap::new(),
            requested_at: BTreeMap::new(),
            matrix: Arc::default(),
        }
    }

    /// Stores a row received from another server.
    pub(crate) fn receive(&mut self, now: Duration, dc: Datacenter, by: NodeName, bytes: &[u8]) {
        let decoded = MatrixRow::decode(bytes).filter(|_| dc != self.dc);
        let Some((row, drains)) = decoded else { return };
        let versions: BTreeMap<_, _> =
            drains.iter().map(|drain| (drain.datacenter.clone(), drain.version)).collect();
        if self.drain_versions.get(&dc) != Some(&versions) {
            Arc::make_mut(&mut self.drain_versions).insert(dc.clone(), versions);
        }
        for drain in drains {
            let known = self.reported_drains.get(&drain.datacenter);
            if known.is_none_or(|known| drain.supersedes(known)) {
                let reported = Arc::make_mut(&mut self.reported_drains);
                reported.insert(drain.datacenter.clone(), drain);
            }
        }
        self.fingerprints.insert(dc.clone(), fingerprint(bytes));
        self.store(now, dc, by, row);
    }

    fn store(&mut self, now: Duration, dc: Datacenter, by: NodeName, row: MatrixRow) {
        // A row also gets a new fingerprint if only its drains change. The matrix must then stay
        // the same, or it would wake every task that watches the health.
        let known = self.matrix.rows.get(&dc);
        if known.is_some_and(|known| known.current && known.row == row && known.reported_by == by) {
            return;
        }
        let reported = ReportedRow { row, reported_by: by, received_at: now, current: true };
        Arc::make_mut(&mut self.matrix).rows.insert(dc, reported);
    }

    /// Sets the drains that the next own row contains.
    pub(crate) fn set_drains(&mut self, drains: Vec<DatacenterDrain>) {
        if self.own_drains != drains {
            self.own_drains = drains;
            self.has_new_drains = true;
        }
    }

    /// Updates the own row and the responsive servers; returns the servers to request a row from
    /// now.
    pub(crate) fn step(
        &mut self,
        now: Duration,
        own: MatrixRow,
        sources: &[RowSource],
    ) -> Vec<(Datacenter, SocketAddr)> {
        self.remove_unknown(&own);
        let mut wanted = Vec::new();
        for dc in own.0.keys() {
            let here: Vec<&RowSource> = sources.iter().filter(|source| source.dc == *dc).collect();
            if let Some(addr) = self.source_to_ask(now, dc, &here) {
                self.requested_at.insert(dc.clone(), now);
                wanted.push((dc.clone(), addr));
            }
            let reachable = own.0[dc].health.is_some_and(|health| health.accepts_requests());
            self.set_current(dc, reachable && !here.is_empty());
        }
        self.update_own_row(now, own);
        wanted
    }

    /// Returns the server from which to request the row of `dc`; `None` if no request is due.
    /// `here` are the responsive servers of `dc`. The server that sent the stored row is preferred,
    /// then the nearest one.
    fn source_to_ask(
        &self,
        now: Duration,
        dc: &Datacenter,
        here: &[&RowSource],
    ) -> Option<SocketAddr> {
        if self.requested_at.get(dc).is_some_and(|at| now < *at + REQUEST_INTERVAL) {
            return None;
        }
        let current_row = self.matrix.rows.get(dc);
        let same = current_row
            .and_then(|reported| here.iter().find(|source| source.node == reported.reported_by));
        let nearest = || here.iter().min_by_key(|source| source.rtt.unwrap_or(Duration::MAX));
        let source = same.or_else(nearest)?;
        let is_new =
            source.fingerprint != 0 && self.fingerprints.get(dc) != Some(&source.fingerprint);
        is_new.then_some(source.addr)
    }

    /// Marks the row of a datacenter as current or outdated ([`ReportedRow::current`]).
    fn set_current(&mut self, dc: &Datacenter, current: bool) {
        if self.matrix.rows.get(dc).is_some_and(|reported| reported.current != current) {
            let matrix = Arc::make_mut(&mut self.matrix);
            if let Some(reported) = matrix.rows.get_mut(dc) {
                reported.current = current;
            }
        }
    }

    /// Forgets the rows of datacenters that are no longer in the own row, because they have no
    /// members.
    fn remove_unknown(&mut self, own: &MatrixRow) {
        let known = |dc: &Datacenter| *dc == self.dc || own.0.contains_key(dc);
        if !self.matrix.rows.keys().all(known) {
            Arc::make_mut(&mut self.matrix).rows.retain(|dc, _| known(dc));
        }
        self.fingerprints.retain(|dc, _| own.0.contains_key(dc));
        self.requested_at.retain(|dc, _| own.0.contains_key(dc));
    }

    fn update_own_row(&mut self, now: Duration, mut own: MatrixRow) {
        let before = self.matrix.rows.get(&self.dc);
        if let Some(before) = before {
            own.keep_stable_rtts(&before.row);
        }
        let is_new = before.is_none_or(|before| before.row != own);
        if is_new || self.has_new_drains {
            self.own_row = Arc::new(own.encode(&self.own_drains));
            self.has_new_drains = false;
        }
        if is_new {
            self.store(now, self.dc.clone(), self.node.clone(), own);
        }
    }
}

#[cfg(test)]
mod tests;
