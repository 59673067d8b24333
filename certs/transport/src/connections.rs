//! The second layer: QUIC connections to verified peers, whatever they carry.
//!
//! - `connection`: the state of one connection, and `local_node`: what all of them share.
//! - `settings`, `congestion`, `connection_ids`: how QUIC and TLS are configured.
//! - `admission`, `handshake_queue`: which incoming handshakes may run.
//! - `routes`: through which gateways a peer is dialled.
//! - `heartbeat`, `certificate_monitor`: whether the peer is still alive and trusted.
//! - `close`: why a connection has ended.

pub(crate) mod admission;
pub(crate) mod certificate_monitor;
pub(crate) mod close;
pub(crate) mod connection;
pub(crate) mod handshake_queue;
pub(crate) mod heartbeat;
pub(crate) mod local_node;
pub(crate) mod routes;
pub(crate) mod settings;

mod congestion;
mod connection_ids;
