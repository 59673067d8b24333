//! What the leader stores about each service, so that lookups move back slowly and in the same way on all servers.
//!
//! ```text
//! view, survey ─▶ service_records ─▶ progress: hold-down time, steps ─▶ changes ─▶ Raft
//!                                    pause: at once after a short outage   ▲
//!                                    requests: an operator permits ────────┘
//! ```
//!
//! [`super::task`] calls these modules. The documentation of [`crate::failover`] follows one return from start to end.

pub(super) mod changes;
pub(crate) mod earlier_cluster;
mod pause;
mod phase;
pub mod progress;
pub(crate) mod requests;
pub(super) mod service_records;
pub mod survey;
