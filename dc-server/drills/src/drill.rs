//! What all drills share: their files, the history of a run, and its evaluation. Also the built-in clients.
//!
//! ```text
//!   script ──▶ crate::runner ──▶ history ──▶ summary ──▶ crate::report
//!                   ▲                         audit, limits, machine_load
//!                workload
//! ```
//!
//! A drill is one file ([`script`]). Only the responses that clients received are evaluated. They
//! are recorded in a [`history`], and the result is a function of it. An exceeded limit is a
//! result, not an error.

pub mod audit;
pub mod blast_radius;
pub mod config_entries;
pub mod final_state;
pub(crate) mod forecast;
pub mod history;
pub mod inventory;
pub mod limits;
pub mod linearizable;
pub mod live_status;
pub(crate) mod log_filler;
pub mod machine_load;
pub mod order_search;
pub mod random;
pub mod script;
pub mod summary;
pub mod workload;

#[cfg(test)]
pub(crate) mod sample;

use std::{io, net::SocketAddr};

use topology::Datacenter;

use crate::processes::error::ProcessesError;

/// Why a drill cannot run. Each text says what to do.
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
    /// A command of Docker failed.
    #[error(transparent)]
    Docker(#[from] io::Error),
    /// The Compose project cannot be found, or is not suitable.
    #[error("{0}")]
    Project(String),
    #[error("cannot ask the agent {agent}: {reason}")]
    Agent { agent: String, reason: String },
    #[error("cannot inject {fault}: {reason}")]
    Inject { fault: String, reason: String },
    #[error("cannot clear {fault}: {reason}")]
    Clear { fault: String, reason: String },
    /// A fault has ended too early, so the probes say nothing about it.
    #[error("the drill has no result: {0}")]
    FaultEnded(String),
    #[error(transparent)]
    Probe(#[from] ProbeFailure),
    #[error("no fault was injected, because the federation does not work: {0}. Repair it first")]
    NotWorking(String),
    #[error("interrupted")]
    Interrupted,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the probe {probe} fails before the first fault: {reason}. Repair the application, or correct the probe or its timeout"
)]
pub struct ProbeFailure {
    pub(crate) probe: String,
    pub(crate) reason: String,
    pub(crate) is_timeout: bool,
}

impl DrillError {
    /// Tells whether a machine that is too busy can cause this error.
    pub fn may_be_timeout(&self) -> bool {
        use ProcessesError::{Drain, Maintenance, MeshRoot, NotReady, Reload, Responses};
        matches!(
            self,
            Self::ConfigEntries { .. }
                | Self::Probe(ProbeFailure { is_timeout: true, .. })
                | Self::NotWorking(_)
                | Self::Processes(
                    NotReady { .. }
                        | Reload { .. }
                        | MeshRoot { .. }
                        | Maintenance { .. }
                        | Responses { .. }
                        | Drain { .. }
                )
        )
    }
}
