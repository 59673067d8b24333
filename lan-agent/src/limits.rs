//! Limits for resources that clients can use up: connections, pending requests, memory.
//!
//! Each limit is a constant next to the code that it protects. docs/reference/limits.md lists all of
//! them. Requests that exceed a limit fail immediately and are counted by the name of the
//! limit ([`api::limits`]).
//!
//! Limits for sockets depend on the open files limit of the process. Together they use three
//! quarters of it. Running checks may use most of the rest (`checks::slots`), so that the Raft log
//! and links to other agents always find a free descriptor.

pub mod connection_slots;
pub mod large_bodies;
pub mod long_work;

use std::io;

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, prlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tracing::debug;

/// Upper limit for HTTP connections. An idle one needs about 10 KiB.
const HTTP_CONNECTIONS_MAX: usize = 65_536;

/// Upper limit for DNS connections. They are used only for answers that do not fit into a datagram.
const DNS_CONNECTIONS_MAX: usize = 1024;

/// Upper limit for sockets to recursors: 500 queries per second if each takes 2 s.
const RECURSION_SOCKETS_MAX: usize = 1024;

/// The open files limit of child processes: the usual soft limit on Linux.
const CHILD_OPEN_FILES_MAX: u64 = 1024;

/// Returns the limit for all HTTP connections.
pub(crate) fn http_connections() -> usize {
    (open_files() / 2).min(HTTP_CONNECTIONS_MAX)
}

/// Returns the limit for the connections of Envoy, which has one for each proxy.
pub fn grpc_connections() -> usize {
    (open_files() / 8).min(HTTP_CONNECTIONS_MAX)
}

/// Returns the limit for all DNS connections.
pub(crate) fn dns_connections() -> usize {
    (open_files() / 8).min(DNS_CONNECTIONS_MAX)
}

/// Returns the limit for sockets to recursors.
pub(crate) fn recursion_sockets() -> usize {
    (open_files() / 8).clamp(1, RECURSION_SOCKETS_MAX)
}

/// Returns the open files limit of the process.
pub(crate) fn open_files() -> usize {
    let allowed = getrlimit(Resource::Nofile).current;
    allowed.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX)
}

/// Raises the open files limit of the process to `wanted`, as far as the system permits. Returns
/// the new limit.
pub fn raise_open_file_limit(wanted: u64) -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let allowed = current.unwrap_or(u64::MAX);
    let raised = maximum.map_or(wanted, |maximum| maximum.min(wanted));
    let limit = Rlimit { current: Some(raised), maximum };
    if allowed < raised && setrlimit(Resource::Nofile, limit).is_ok() { raised } else { allowed }
}

/// Limits the open files of a new child process, because the agent may have raised its own limit:
/// programs that use `select()` cannot handle file descriptors above 1023, and others close all
/// descriptors up to the limit at start. Programs may raise the limit themselves.
pub(crate) fn limit_open_files_of_child(id: Pid) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current =
        Some(current.map_or(CHILD_OPEN_FILES_MAX, |current| current.min(CHILD_OPEN_FILES_MAX)));
    if let Err(error) = prlimit(Some(id), Resource::Nofile, Rlimit { current, maximum }) {
        // The process may have exited already.
        debug!(%error, "could not limit the open files of a child process");
    }
}

/// Makes writes beyond the file size limit (`ulimit -f`, `LimitFSIZE`) return an error, like a full
/// disk.
///
/// By default, the system also sends SIGXFSZ, which kills the process without a log message. With
/// the error, the process can continue to answer requests. Must be called within a tokio runtime.
pub fn ignore_file_size_signal() -> io::Result<()> {
    // The handler stays installed after the stream is dropped.
    signal(SignalKind::from_raw(Signal::XFSZ.as_raw())).map(drop)
}
