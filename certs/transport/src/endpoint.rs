//! The highest layer: a UDP socket with all its connections.
//!
//! - `handle`: `LinkEndpoint`, through which other crates call their peers. `probe` and `release`
//!   add measurements and the gradual shutdown to it.
//! - `dial` opens connections. `listener`, `tcp_listener` and `enrolment` accept them.
//! - `connection_task` runs each connection, and `reminders` wakes those that rarely ping.
//! - `state`: what these tasks share. Its `table` has the current connection, the attempts and the
//!   failures of each peer, and `path` is how other crates see an entry of that table.

pub(crate) mod dial;
pub(crate) mod enrolment;
pub(crate) mod handle;
pub(crate) mod listener;
pub(crate) mod path;
pub(crate) mod probe;

mod connection_task;
mod release;
mod reminders;
mod state;
mod table;
mod tcp_listener;
