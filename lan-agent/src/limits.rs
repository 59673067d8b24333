//! Limits for resources that clients can use up: connections, pending requests, memory.
//!
//! Each limit is a constant next to the code that it protects. docs/reference/limits.md lists the limits
//! that users meet. Requests that exceed a limit fail immediately and are counted by the name of the
//! limit ([`api::limits`]).
//!
//! Limits for sockets depend on the open files limit of the process. Together they use three
//! quarters of it. Running checks may use most of the rest (`checks::slots`), so that the Raft log
//! and links to other agents always find a free descriptor.

pub mod large_bodies;
pub mod long_work;

use host::process_limits::open_files;

/// Upper limit for HTTP connections. An idle one needs about 10 KiB.
const HTTP_CONNECTIONS_MAX: usize = 65_536;

/// Upper limit for DNS connections. They are used only for answers that do not fit into a datagram.
const DNS_CONNECTIONS_MAX: usize = 1024;

/// Upper limit for sockets to recursors: 500 queries per second if each takes 2 s.
const RECURSION_SOCKETS_MAX: usize = 1024;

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
