//! Watches: a handler runs whenever something in the catalog or the KV store changes, when the
//! agent receives an event, or when it has new certificates of the service mesh.
//!
//! ```text
//! configuration, command line ──▶ WatchConfig { target, handler }
//!
//! target ──▶ blocking query ──▶ response ──▶ WatchProgress: changed? ──▶ JSON ──▶ handler
//!                 ▲                               │
//!                 └────────── next index ◀────────┘   with increasing delays after failures
//! ```
//!
//! [`definition`] parses watches, [`target`] defines the query and the value for the handler, and
//! [`progress`] decides when the handler runs; all of them are pure functions. The agent and the
//! command `watch` each have their own loop around them.

pub mod definition;
pub mod progress;
pub mod target;

use std::time::Duration;

use crate::{acl::Secret, definition::HttpProbe};

pub use self::{definition::WatchError, progress::WatchProgress, target::WatchTarget};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchConfig {
    pub target: WatchTarget,
    /// Selects records as `?filter=` does; empty for all.
    pub filter: String,
    /// Empty for the agent's own datacenter.
    pub datacenter: String,
    /// Any server may answer.
    pub stale: bool,
    /// The token to ask with; empty for the agent's default one.
    pub token: Secret,
    pub handler: WatchHandler,
    /// Timeout of the handler.
    pub timeout: Duration,
}

/// What runs when the value changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchHandler {
    /// A program with its arguments. It reads the value from standard input.
    Program(Vec<String>),
    /// A shell command that does the same (`handler`).
    Shell(String),
    /// An HTTP request with the value as its body.
    Http(HttpProbe),
}
