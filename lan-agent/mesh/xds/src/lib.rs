//! Configures Envoy as a sidecar proxy or a gateway: xDS version 3, incremental and aggregated.
//!
//! ```text
//! discovery ─▶ inputs ─▶ config ─▶ snapshot ─▶ delta ─▶ session ◀═ gRPC ═▶ Envoy
//! agent ◀────────────────────────── load_reports, failure_logs ◀═══════════╛
//! ```
//!
//! [`server`] runs in the agent. It reads with the token of each Envoy what the built-in proxy would
//! read. [`bootstrap`] is the file with which Envoy finds it.
//!
//! Envoy keeps what it has while the agent is away. An agent that does not know something yet leaves
//! that part alone, so neither a restart nor lost servers interrupt traffic.

pub mod agent_source;
pub mod bootstrap;
pub mod messages;
pub mod server;
pub mod unsupported;

mod config;
mod delta;
mod encoding;
mod failure_logs;
mod failure_table;
mod gateway_probes;
mod inputs;
mod load_reports;
mod metrics;
mod proxies;
mod session;
mod snapshot;
