//! What a proxy has to know about the mesh, followed at its agent. The built-in
//! proxy and the configuration of Envoy are both made from it, so they select the same instances.
//!
//! ```text
//! source ─▶ query ─▶ watch ─┬▶ records ─▶ registration, upstream ─▶ defaults ─▶ settings
//!                           ├▶ chain ─▶ instance ─▶ routing: endpoints with weights
//!                           └▶ certificates, intentions, ingress_ports, links, subsets, load_balancer
//! ```
//!
//! [`tolerant`] decodes registrations and configuration entries. [`registrar`] is the other direction: it
//! registers the services that a proxy represents.

pub mod certificates;
pub mod chain;
pub mod defaults;
mod http_source;
pub mod ingress_ports;
pub mod instance;
pub mod intentions;
pub mod links;
pub mod load_balancer;
pub mod query;
pub mod records;
pub mod registrar;
pub mod registration;
pub mod routing;
pub mod settings;
pub mod source;
pub mod subsets;
pub mod tolerant;
pub mod upstream;
pub mod watch;
