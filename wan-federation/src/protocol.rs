//! Kinds of requests between servers of different datacenters, and the codes of rejections.
//!
//! They are part of the protocol: never reuse a number.

pub mod envelope;
pub mod heartbeat;

use transport::{RequestKind, ServiceRejection};

/// An envelope with a request for this datacenter.
pub const ENVELOPE: RequestKind = RequestKind(1);

/// Exchanges the full state of the pool.
pub const FULL_STATE: RequestKind = RequestKind(2);

/// A gossip packet that does not fit in a datagram. The response is empty.
pub const GOSSIP_PACKET: RequestKind = RequestKind(3);

/// Asks for the server's row of the reachability matrix.
pub const MATRIX_ROW: RequestKind = RequestKind(5);

/// An envelope to be relayed to another datacenter.
pub const RELAY: RequestKind = RequestKind(6);

/// Sends observations to a local peer. The response is empty.
pub const OBSERVATIONS: RequestKind = RequestKind(32);

/// The envelope could not be decoded.
pub const REFUSED_ENVELOPE: u16 = ServiceRejection::SERVICE_MIN;

/// The envelope's path or datacenter is invalid for this server.
pub const REFUSED_PATH: u16 = ServiceRejection::SERVICE_MIN + 1;

/// This server can't answer now; another server of its datacenter may.
pub const REFUSED_UNAVAILABLE: u16 = ServiceRejection::SERVICE_MIN + 2;

/// Unknown kind of request.
pub const REFUSED_KIND: u16 = ServiceRejection::SERVICE_MIN + 3;

/// This server can't relay the request; another one may.
pub const REFUSED_RELAY: u16 = ServiceRejection::SERVICE_MIN + 4;

/// The sender's datacenter was removed from the federation.
pub const REFUSED_REMOVED: u16 = ServiceRejection::SERVICE_MIN + 5;

/// The sender's datacenter name belongs to another cluster.
pub const REFUSED_CLUSTER: u16 = ServiceRejection::SERVICE_MIN + 6;

/// This server has no contact to a leader; another server of its datacenter may.
pub const REFUSED_LEADERLESS: u16 = ServiceRejection::SERVICE_MIN + 7;

/// This server sent the request to a leader and then lost contact to it. Another server of its
/// datacenter may find out whether the request was applied.
pub const REFUSED_OUTCOME_UNKNOWN: u16 = ServiceRejection::SERVICE_MIN + 8;

/// No server of this datacenter can relay the request.
pub const REFUSED_RELAY_DATACENTER: u16 = ServiceRejection::SERVICE_MIN + 9;
