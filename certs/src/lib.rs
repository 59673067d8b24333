//! Certificates and identities of nodes and services. The crate `transport` connects nodes with them.
//!
//! - [`ca::Authority`] issues certificates with datacenter, role and node ([`identity::Identity`]).
//! - [`store::KeyStore`] holds a node's certificate and its trusted authorities, and replaces them
//!   without closing connections.
//! - [`expiry::ChainExpiry`] finds the certificate of a chain that expires first.
//! - [`verify`] checks the certificate of a peer, and [`metrics`] counts the rejected ones.
//! - [`enrolled`] stores the certificate that an agent has obtained from the servers.
//! - [`store::shared_secret`] derives an authority from a secret of all agents.
//! - [`https`] is standard HTTPS for the HTTP interface and its clients.
//! - [`mesh`] has the certificates of the service mesh.
//! - [`resolver::HostResolver`] resolves host names.
//!
//! Only this crate and `transport` use rustls, and only this one uses rcgen. A certificate that is
//! invalid, expired, issued by an unknown authority or has an unexpected role or datacenter ends
//! the handshake, and both sides log the reason.

pub mod ca;
pub mod enrolled;
pub mod error;
pub mod expiry;
pub mod https;
pub mod identity;
pub mod local;
pub mod mesh;
pub mod metrics;
pub mod resolver;
pub mod store;
pub mod verify;
pub mod warning_limiter;

mod pem;
