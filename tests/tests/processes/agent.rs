//! One agent: its start, listeners and configuration, what it runs, and how it works without servers.

mod checks;
pub(crate) mod disconnected;
mod events;
mod flapping;
mod listeners;
mod monitor;
mod reload;
mod remote_exec;
mod startup;
mod traces;
mod watch_handlers;
