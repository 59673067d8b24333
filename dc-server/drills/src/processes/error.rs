//! Errors when running a plan.

use std::{io, path::PathBuf, time::Duration};

use certs::error::CertError;

/// Nodes have labels such as `server-1.dc2`.
#[derive(Debug, thiserror::Error)]
pub enum ProcessesError {
    /// With the error of the last block that was tried.
    #[error("no free block of loopback addresses: check for programs that listen on all addresses")]
    NoFreeAddresses { source: io::Error },
    #[error("cannot write {path}")]
    File { path: PathBuf, source: io::Error },
    #[error("cannot read the state of the last run from {path}")]
    Unreadable { path: PathBuf, source: io::Error },
    /// The address block of the last run in this directory is in use. `block` is its second octet.
    #[error(
        "the addresses 127.{block}.0.0/16 of the nodes in {path} are in use: \
         stop the program that uses them"
    )]
    AddressesInUse { path: PathBuf, block: u8, source: io::Error },
    #[error(
        "a plan is already running in {path}: stop it with `causeway topology down -dir={path}`"
    )]
    AlreadyRunning { path: PathBuf },
    /// A run was killed, and its agents are still exiting.
    #[error("the agents of the last run in {path} are still stopping: try again in a few seconds")]
    StillStopping { path: PathBuf },
    #[error("{path} has the data of another plan ({nodes}): use another directory, or that plan")]
    OtherPlan { path: PathBuf, nodes: String },
    #[error("{path} is not empty: use a new or empty directory, or one of an earlier run")]
    NotEmpty { path: PathBuf },
    #[error("cannot create certificates")]
    Certificates { source: CertError },
    #[error("this run has no certificates")]
    NoCertificates,
    #[error("{node} could not reload its certificates: {reason}")]
    Reload { node: String, reason: String },
    #[error("cannot replace the root certificate of the service mesh: {reason}")]
    MeshRoot { reason: String },
    #[error("cannot change maintenance mode of {node}: {reason}")]
    Maintenance { node: String, reason: String },
    #[error("cannot change the responses of {node}: {reason}")]
    Responses { node: String, reason: String },
    #[error("cannot change the drain of {dc}: {reason}")]
    Drain { dc: String, reason: String },
    #[error("cannot start {binary}")]
    Spawn { binary: PathBuf, source: io::Error },
    #[error(transparent)]
    NodeExited(ExitedNode),
    #[error("not ready after {within:?}: {summary}; see the logs in {dir}")]
    NotReady { within: Duration, summary: String, dir: PathBuf },
    #[error("cannot relay packets between the nodes")]
    Relay { source: io::Error },
    #[error("cannot run the plan in containers")]
    Engine { source: io::Error },
    #[error("packets between the nodes are not relayed in this run, so links cannot be changed")]
    NotRelayed,
    #[error("{0}")]
    Unsupported(&'static str),
    #[error("unknown node {node}: names have the form server-1.dc1")]
    UnknownNode { node: String },
    #[error("cannot signal {node}")]
    Signal { node: String, source: io::Error },
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{node} exited unexpectedly ({status}); last lines of its log:\n{log}")]
pub struct ExitedNode {
    /// Such as `server-1.dc2`.
    pub node: String,
    pub status: String,
    pub log: String,
}
