//! Draining datacenters: their lookups move to other datacenters in steps, and return later.
//!
//! ```text
//! request ──▶ readiness: refused? ──▶ record ──▶ Raft ──▶ decisions of all servers
//!                                       ▲         │
//!                   coordinator: steps ─┘         └──▶ rows of the reachability matrix ──▶ other datacenters
//! ```
//!
//! The record and its states are described in [`topology::drain`]. One datacenter, the coordinator,
//! takes the steps ([`task`]), as [`progress`] decides. If the coordinator is lost, the next
//! datacenter continues. Without a coordinator, the share (the percentage of lookups to move away)
//! stays as it is. The share is only what should happen: [`remaining`] tells what has happened.

mod hidden_names;
mod last_answers;
pub mod objections;
pub mod progress;
pub mod receivers;
pub mod remaining;
pub mod requests;
pub mod schedule;
pub(crate) mod status;
pub mod task;

use std::time::Duration;

use api::rpc::RpcError;
use raft::Raft;
use state::{LogCommand, WriteOp};
use tokio::time::{Instant, sleep};
use topology::{Datacenter, drain::DatacenterDrain};
use wan_federation::{
    DatacenterHealth, Federation,
    health::timeline::{TimelineEventKind, TimelineNote},
};

/// How long a command waits for all healthy datacenters to store its change. That usually takes 1.5 s: a
/// heartbeat in each direction, and one check by the remote leader.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(3);
const SPREAD_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Stores drains in this datacenter through Raft. A drain that does not supersede the stored one is
/// ignored without an error. The other datacenters learn of the drains from this datacenter's row
/// of the reachability matrix, the health report that the datacenters exchange.
pub async fn store(raft: &Raft, drains: Vec<DatacenterDrain>) -> Result<(), RpcError> {
    let command = LogCommand::new(None, &WriteOp::SetDrains { drains });
    let written = raft.write(command).await;
    written.map(|_| ()).map_err(|error| RpcError::Failed(error.to_string()))
}

/// Waits until all healthy datacenters have stored a drain, but at most `SPREAD_TIMEOUT`, so that
/// the next command of an operator builds on this one wherever it arrives. Of concurrent changes,
/// only the later one remains.
pub async fn wait_until_spread(federation: &Federation, drain: &DatacenterDrain) {
    let end = Instant::now() + SPREAD_TIMEOUT;
    let is_missing = || {
        federation.datacenters().into_iter().skip(1).any(|(dc, verdict)| {
            verdict.health == DatacenterHealth::Healthy && !federation.has_spread(drain, &dc)
        })
    };
    while is_missing() && Instant::now() < end {
        sleep(SPREAD_CHECK_INTERVAL).await;
    }
}

/// Adds an event about a drain to the timeline. Only `details` may name services, because `text` is also
/// shown to tokens that may not read them.
pub async fn record(federation: &Federation, dc: &Datacenter, text: String, details: &str) {
    let note = TimelineNote::with_details(dc, TimelineEventKind::Drain, text, details);
    // Fails only when the server stops.
    let _stopped = federation.record(note).await;
}
