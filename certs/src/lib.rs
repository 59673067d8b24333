//! Certificates and authenticated connections between nodes.
//!
//! - [`ca::Authority`] issues certificates with datacenter, role and node ([`identity::Identity`]).
//! - [`store::KeyStore`] holds a node's certificate and its trusted authorities, and replaces them
//!   without closing connections.
//! - [`expiry::ChainExpiry`] finds the certificate of a chain that expires first.
//! - [`link::LinkEndpoint`] connects nodes with QUIC and mutual TLS.
//! - [`enroll`] issues certificates to agents that have none, and renews them.
//! - [`store::shared_secret`] derives an authority from a secret of all agents.
//! - [`https`] is standard HTTPS for the HTTP interface and its clients.
//! - [`mesh`] has the certificates of the service mesh.
//! - [`resolver::HostResolver`] resolves host names.
//! - [`coarse_timer::CoarseTimer`] is a cheap timeout for requests.
//! - [`wake_queue::WakeQueue`] keeps thousands of requests from delaying Raft's heartbeats.
//! - [`progress`] extends the deadline of a request while a long transfer advances.
//!
//! This is the only crate that uses rustls, tokio-rustls, rcgen or quinn. A certificate that is
//! invalid, expired, issued by an unknown authority or has an unexpected role or datacenter ends
//! the handshake, and both sides log the reason.

pub mod ca;
pub mod coarse_timer;
pub mod enroll;
pub mod error;
pub mod expiry;
pub mod https;
pub mod identity;
pub mod initial;
pub mod link;
pub mod local;
pub mod mesh;
pub mod progress;
pub mod resolver;
pub mod store;
pub mod wake_queue;
pub mod warning_limiter;

mod metrics;
mod pem;
mod verify;
