//! The timeouts of all tests with processes.
//!
//! They end a test that would hang, and are several times as long as the wait on a busy machine. They
//! do not measure: simulations check time limits, and `make bench` checks speed. Use the shortest one
//! that fits, so that no periodic task of an agent can hide a missed update.

use std::time::Duration;

/// What waits for nothing. Less than the 7 s that a request waits for a leader.
pub const IMMEDIATE: Duration = Duration::from_secs(5);

/// One request, also during an election. The start or the end of a process.
pub const ANSWER: Duration = Duration::from_secs(20);

/// A change is visible everywhere, or a cluster is ready. Less than the minute after which agents
/// compare their services with the catalog.
pub const CHANGE: Duration = Duration::from_secs(40);

/// A failure is detected, and agents have recovered from it.
pub const RECOVERY: Duration = Duration::from_secs(60);

/// Several recoveries after each other, such as the replacement of a server, or a large transfer.
pub const LONG: Duration = Duration::from_secs(120);
