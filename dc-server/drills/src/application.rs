//! Drills of a user's own application: how long is it away when a datacenter fails, and which records are lost?
//!
//! ```text
//!   drill file ──▶ steps ──▶ runner ──▶ summary ──▶ crate::report
//!        │                    │  ▲        outage, records, evidence
//!        ▼                    ▼  │
//!      probe               target  prober, lister, observer ──▶ origin ──▶ request
//!                     compose, programs                            └─▶ companion (in the network of a container)
//! ```
//!
//! The application already runs, in a Compose project or on machines of the user. The drill injects faults into a
//! [`target`], and judges by the user's [`probe`]s. It only reads from Causeway, except to drain, and also works
//! without it.
//!
//! However a drill ends, its faults are cleared. After a crash, [`compose`] finds them in its journal.

mod agent;
pub mod companion;
pub mod compose;
mod down_addresses;
pub mod evidence;
mod lister;
mod observer;
mod origin;
mod outage;
pub mod probe;
mod prober;
pub mod programs;
mod records;
mod request;
pub mod runner;
pub mod steps;
pub mod summary;
pub mod target;

use std::io;

/// Why the drill of an application cannot run. Each text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum ApplicationError {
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
    #[error(
        "the probe {probe} fails before the first fault: {reason}. Repair the application, or correct the probe or its timeout"
    )]
    Probe { probe: String, reason: String },
    #[error("interrupted")]
    Interrupted,
}
