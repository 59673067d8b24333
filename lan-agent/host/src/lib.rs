//! What every Causeway process needs on its host, whether it is an agent, a proxy, a drill or a command.
//!
//! ```text
//! files/                private files that are replaced atomically, and state that is saved in them
//! log/                  where log lines go, and the escaping of untrusted text
//! metrics/              the registry, and its formats
//! spans                 the queue of ended spans, for the export of traces
//! web_pages             what web pages get from the process that serves them
//! programs              starts other programs without the secrets of the agent
//! blocking              runs a long calculation without delaying other tasks
//! process_limits        open files and file sizes
//! connection_slots      limits the connections of a listener
//! connection_activity   notices idle and stalled HTTP connections
//! byte_cache            a cache with a limit on its size
//! ```
//!
//! The crate knows neither the agent nor its API, so a change to those does not rebuild its other users.

pub mod blocking;
pub mod byte_cache;
pub mod connection_activity;
pub mod connection_slots;
pub mod files;
pub mod log;
pub mod metrics;
pub mod process_limits;
pub mod programs;
pub mod spans;
pub mod web_pages;
