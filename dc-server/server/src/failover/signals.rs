//! What callers experience: whether they can connect to the instances that would take over (a
//! path), and how many of their requests fail. Both are findings of the readiness, and can move
//! lookups away by lowering the ceiling of a target ([`super::decision::ceiling`]): a path if it fails for all
//! agents and these are at least two, and errors if the policy's `on_errors` is `move`. A path that fails with less
//! evidence only ends a hold-down time or an overflow.
//!
//! ```text
//! agents ──▶ paths (what to probe: routes, probes) ─────┐
//!                                                       ├─▶ task ─▶ Raft ─▶ decisions of all servers
//! proxies ─▶ error_table ─▶ evidence ─▶ error_moves ────┘
//!                              ▲
//!                 leaders of other datacenters
//! ```
//!
//! The leader has the observations in memory. A new leader continues with the stored limits, and has new
//! observations within seconds.

mod announcements;
mod error_moves;
mod error_table;
pub mod evidence;
mod observer_series;
pub mod paths;
mod probes;
pub mod requests;
mod route_results;
mod routes;
pub mod task;

use std::collections::BTreeMap;

use parking_lot::Mutex;
use state::caller_limits::LimitKey;

use self::{error_moves::MoveNote, error_table::ErrorTable, paths::PathTable};

/// What agents and proxies have reported to this server while it is the leader.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    paths: Mutex<PathTable>,
    errors: Mutex<ErrorTable>,
    /// For each target (a service in a datacenter) with errors: whether its lookups move or stay,
    /// and why.
    notes: Mutex<BTreeMap<LimitKey, MoveNote>>,
}

impl Signals {
    fn clear(&self) {
        *self.paths.lock() = PathTable::default();
        *self.errors.lock() = ErrorTable::default();
        self.notes.lock().clear();
    }
}
