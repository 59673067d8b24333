//! Drills: run a federation under load, inject faults, and check the recovery against limits.
//!
//! ```text
//!   script ──▶ runner ──▶ history ──▶ summary ──▶ crate::report
//!               │  ▲                   audit, limits
//!               ▼  │ live_status
//! federation ◀─ faults      workload, observe: what clients and servers see
//! ```
//!
//! A drill is one file ([`script`]). Only the responses that clients received are evaluated. They
//! are recorded in a [`history`], and the result is a function of it. An exceeded limit is a
//! result, not an error.

pub mod audit;
pub mod blast_radius;
pub mod config_entries;
pub mod external;
pub mod final_state;
pub(crate) mod forecast;
pub mod history;
pub mod inventory;
pub mod limits;
pub mod linearizable;
pub mod live_status;
mod log_filler;
pub mod observe;
pub mod order_search;
pub mod random;
pub mod runner;
pub mod script;
pub mod summary;
pub mod workload;

#[cfg(test)]
pub(crate) mod sample;

use std::net::SocketAddr;

use topology::Datacenter;

use crate::processes::error::ProcessesError;

/// Why a drill cannot run.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    /// An agent of an external federation sent an unexpected response.
    #[error("unexpected response from the agent at {at}: {reason}")]
    ExternalAgent { at: SocketAddr, reason: String },
    #[error(
        "the token lacks {permissions} at {agent}: the clients of a drill need write access to \
         key_prefix \"drill/\", service \"drill-visitor\" and session_prefix \"\""
    )]
    Denied { agent: String, permissions: String },
    /// Another drill's keys are present.
    #[error(
        "{dc} has keys of another drill: wait until it ends, or delete them with \
         `causeway kv delete -recurse -datacenter={dc} drill/`"
    )]
    KeysInUse { dc: Datacenter },
    /// Configuration entries could not be written or replicated.
    #[error("cannot write configuration entries: {reason}")]
    ConfigEntries { reason: String },
    #[error(transparent)]
    Processes(#[from] ProcessesError),
}
