//! The reachability matrix: how each datacenter sees every other one.
//!
//! ```text
//!            to dc1     dc2       dc3
//!  dc1         -      healthy   lost          the own row, from this server
//!  dc2      healthy      -      healthy       reported by a server of dc2
//! ```
//!
//! Each server has its own row. Heartbeats contain its fingerprint, so that other servers notice a
//! new row and request it ([`collector`]). Rows rarely change: they contain the health of
//! datacenters, and round-trip times that are only updated when they change by more than a fifth.
//!
//! A row also contains the drains that its datacenter knows ([`topology::drain`]), so that they spread
//! along any path.
//!
//! A row is used while its datacenter is reachable from here; after that it is only displayed. On
//! the wire it is a MessagePack map. The sender may have a newer version: an unknown health counts
//! as unreachable.

pub(crate) mod collector;

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use primitives::{hash, msgpack};
use serde::{Deserialize, Serialize};
use topology::{Datacenter, NodeName, drain::DatacenterDrain};

use crate::health::DatacenterHealth;

/// The maximum number of datacenters in a row. A federation has dozens.
pub const CELLS_MAX: usize = 512;

/// How one datacenter sees another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MatrixCell {
    /// `None` if the sender has reported a health that only a later version knows.
    pub health: Option<DatacenterHealth>,
    /// `None`: not measured yet.
    pub rtt: Option<Duration>,
}

/// How one datacenter sees the others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MatrixRow(pub BTreeMap<Datacenter, MatrixCell>);

/// The versions of the drains that other datacenters know: first by the reporting datacenter, then
/// by the drained one.
pub(crate) type DrainVersions = BTreeMap<Datacenter, BTreeMap<Datacenter, u64>>;

/// A row and its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportedRow {
    pub row: MatrixRow,
    pub reported_by: NodeName,
    /// When the row was stored, on the federation's clock.
    pub received_at: Duration,
    /// Whether the reporting datacenter is reachable now. If not, the row is displayed but not used
    /// for decisions.
    pub current: bool,
}

/// The rows of all datacenters, including the own one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Matrix {
    /// Each row by the datacenter that reported it.
    pub rows: BTreeMap<Datacenter, ReportedRow>,
}

/// An encoded row and its fingerprint.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct EncodedRow {
    pub(crate) bytes: Bytes,
    /// A hash of `bytes` that heartbeats announce; 0 if there is no row yet.
    pub(crate) fingerprint: u32,
}

#[derive(Serialize, Deserialize)]
struct RowWire {
    #[serde(default)]
    cells: Vec<CellWire>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    drains: Vec<DatacenterDrain>,
}

#[derive(Serialize, Deserialize)]
struct CellWire {
    dc: Datacenter,
    #[serde(default)]
    health: String,
    #[serde(default)]
    rtt_us: Option<u64>,
}

impl Matrix {
    /// Returns the round-trip time between two datacenters if the first one reports that it reaches
    /// the second one; `Duration::MAX` if it has not been measured. `None`: there is no path, or no
    /// current report of one.
    pub fn reachable_rtt(&self, from: &Datacenter, to: &Datacenter) -> Option<Duration> {
        let cell = self.rows.get(from).filter(|reported| reported.current)?.row.0.get(to)?;
        let reachable = cell.health.is_some_and(DatacenterHealth::accepts_requests);
        reachable.then(|| cell.rtt.unwrap_or(Duration::MAX))
    }
}

impl MatrixRow {
    /// Encodes the row with the drains that this server knows.
    pub(crate) fn encode(&self, drains: &[DatacenterDrain]) -> EncodedRow {
        let cell = |(dc, cell): (&Datacenter, &MatrixCell)| CellWire {
            dc: dc.clone(),
            health: cell.health.map_or("", DatacenterHealth::as_str).to_owned(),
            rtt_us: cell.rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
        };
        let cells = self.0.iter().take(CELLS_MAX).map(cell).collect();
        let wire = RowWire { cells, drains: drains.iter().take(CELLS_MAX).cloned().collect() };
        let bytes =
            msgpack::encode(&wire).map(Bytes::from).expect("plain values can be encoded in memory");
        EncodedRow { fingerprint: fingerprint(&bytes), bytes }
    }

    /// Returns the row and the drains that its sender knows; `None` if the bytes are invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(Self, Vec<DatacenterDrain>)> {
        let wire: RowWire = msgpack::decode(bytes).ok()?;
        if wire.cells.len().max(wire.drains.len()) > CELLS_MAX {
            return None;
        }
        let cell = |cell: CellWire| {
            let health = DatacenterHealth::from_name(&cell.health);
            (cell.dc, MatrixCell { health, rtt: cell.rtt_us.map(Duration::from_micros) })
        };
        let drains = wire.drains.into_iter().filter(DatacenterDrain::is_within_limits).collect();
        Some((Self(wire.cells.into_iter().map(cell).collect()), drains))
    }

    /// Keeps the earlier round-trip times that have not changed significantly.
    fn keep_stable_rtts(&mut self, before: &Self) {
        for (dc, cell) in &mut self.0 {
            let Some(old) = before.0.get(dc).and_then(|cell| cell.rtt) else { continue };
            cell.rtt = cell.rtt.map(|new| if is_significant_change(old, new) { new } else { old });
        }
    }
}

/// Returns the fingerprint of an encoded row for heartbeats; never 0, which means "no row". Two
/// consecutive rows of a server have the same fingerprint once in four billion times, and only until
/// the next change.
fn fingerprint(row: &[u8]) -> u32 {
    hash::short_hash(row).max(1)
}

/// Returns whether a round-trip time changed by more than a fifth and by more than jitter.
fn is_significant_change(old: Duration, new: Duration) -> bool {
    let by = old.abs_diff(new);
    by > old / 5 && by > Duration::from_millis(2)
}

#[cfg(test)]
mod tests;
