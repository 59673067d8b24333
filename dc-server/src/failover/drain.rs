//! Draining datacenters: their lookups move to other datacenters in steps, and return later.
//!
//! ```text
//! request ──▶ readiness: refused? ──▶ record ──▶ Raft ──▶ decisions of all servers
//!                                       ▲         │
//!                   coordinator: steps ─┘         └──▶ rows of the reachability matrix ──▶ other datacenters
//! ```
//!
//! The record and its states are described in [`topology::drain`]. One datacenter takes the steps
//! ([`coordinator`]), as [`progress`] decides. If it is lost, the next one continues. Without one, the
//! share stays as it is. The share is only what should happen: [`remaining`] tells what has happened.

pub mod coordinator;
pub mod progress;
pub mod receivers;
pub mod remaining;
pub mod schedule;

use api::rpc::RpcError;
use raft::Raft;
use state::{LogCommand, WriteOp};
use topology::{Datacenter, drain::DatacenterDrain};
use wan_federation::{
    Federation,
    timeline::{TimelineEventKind, TimelineNote},
};

/// Stores drains in this datacenter. The others learn of them from its row of the reachability matrix.
pub async fn store(raft: &Raft, drains: Vec<DatacenterDrain>) -> Result<(), RpcError> {
    let command = LogCommand::new(None, &WriteOp::SetDrains { drains });
    let written = raft.write(command).await;
    written.map(|_| ()).map_err(|error| RpcError::Failed(error.to_string()))
}

/// Adds an event to the timeline.
pub async fn record(federation: &Federation, dc: &Datacenter, text: String) {
    let note = TimelineNote { about: dc.clone(), kind: TimelineEventKind::Drain, text };
    // Fails only when the server stops.
    let _stopped = federation.record(note).await;
}
