//! The service mesh at the servers: its certificate authority, and the traffic that proxies report.
//!
//! ```text
//! primary      root key ──▶ intermediates of all datacenters            leader: renewal
//!                  │ trust bundle, by a blocking query
//! others           ▼
//!              intermediate ──▶ leaf certificates                       any server, without Raft
//! ```
//!
//! [`authority`] decides what changes, [`task`] carries that out on each leader. [`requests`] signs and
//! changes; reads are in `query::mesh`. Intentions are configuration entries ([`api::intention`]).

pub mod authority;
pub mod requests;
pub mod task;
pub mod traffic;

use api::mesh_ca::CaConfiguration;

/// The block `connect` of a server's configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeshConfig {
    pub activation: MeshActivation,
    /// Applies when the authority is created.
    pub initial: CaConfiguration,
    /// The DNS domains, for the certificates of ingress gateways.
    pub domains: Vec<String>,
}

/// When the authority is created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MeshActivation {
    Never,
    #[default]
    AtFirstUse,
    AtStart,
}
