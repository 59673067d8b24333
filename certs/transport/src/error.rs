//! Errors of endpoints, connections and calls.
//!
//! [`EndpointError`] concerns opening an endpoint, [`ConnectError`] connecting to a peer, and
//! [`CallError`] a request to it. Messages say how to fix the problem where possible.

use std::{io, sync::Arc, time::Duration};

fn bind_failure(addr: std::net::SocketAddr, kind: io::ErrorKind) -> String {
    match kind {
        io::ErrorKind::AddrInUse => format!("UDP port {addr} is in use: is another agent running?"),
        io::ErrorKind::AddrNotAvailable => {
            format!("address {} is not assigned to this machine", addr.ip())
        }
        _ => format!("cannot bind the UDP port {addr}"),
    }
}

/// Why an endpoint can't be opened.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    #[error("{}", bind_failure(*.addr, .source.kind()))]
    Bind {
        addr: std::net::SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error("can't set up TLS")]
    Tls(#[from] rustls::Error),
    #[error(
        "the certificate is for {certificate}, but this node is {node}: issue a certificate for this node"
    )]
    IdentityMismatch {
        /// Identity in the certificate.
        certificate: String,
        /// Identity in the configuration.
        node: String,
    },
}

/// Why a connection to a peer can't be opened. The request was not sent.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ConnectError {
    #[error("no response from {addr} over UDP within {after:?}")]
    Timeout { addr: std::net::SocketAddr, after: Duration },
    /// This node rejected the peer's certificate.
    #[error("rejected the certificate of {addr}: {reason}")]
    PeerRejected { addr: std::net::SocketAddr, reason: Arc<str> },
    /// The peer rejected this node's certificate.
    #[error("{addr} rejected this node's certificate: {reason}")]
    RejectedByPeer {
        addr: std::net::SocketAddr,
        /// Reason given by the peer.
        reason: Arc<str>,
    },
    /// The peer speaks QUIC, but not the protocol of this link.
    #[error("{addr} speaks another protocol: check the port")]
    OtherProtocol { addr: std::net::SocketAddr },
    /// The peer has another identity than expected.
    #[error("{addr} is {found}, not {expected}")]
    UnexpectedPeer { addr: std::net::SocketAddr, expected: String, found: String },
    #[error("can't connect to {addr}: {reason}")]
    Failed { addr: std::net::SocketAddr, reason: Arc<str> },
    /// The previous attempt failed recently; the next one has to wait.
    #[error("connecting to {addr} failed recently ({last}), next attempt in {retry_in:?}")]
    BackingOff {
        addr: std::net::SocketAddr,
        /// Reason of the previous failure.
        last: Arc<str>,
        /// Time until the next attempt.
        retry_in: Duration,
    },
    #[error("this node is shutting down")]
    ShuttingDown,
}

impl ConnectError {
    /// Tells whether one side rejected the other's certificate.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(self, Self::PeerRejected { .. } | Self::RejectedByPeer { .. })
    }
}

/// Why a call has no reply.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    /// The connection failed; the request was not sent.
    #[error(transparent)]
    Dial(#[from] ConnectError),
    /// The peer rejected the request. It had no effect, unless the service gives the code another meaning, as
    /// the federation does with `REFUSED_OUTCOME_UNKNOWN`.
    #[error("rejected by {peer} (code {code}): {message}")]
    Rejected {
        peer: std::net::SocketAddr,
        /// Rejection code of the peer.
        code: u16,
        message: String,
    },
    #[error("no reply within the deadline")]
    Deadline {
        /// Whether the peer may have received the request.
        sent: bool,
    },
    /// The connection was lost. If the request was sent, its result is unknown.
    #[error("connection lost: {reason}")]
    ConnectionLost {
        reason: Arc<str>,
        /// Whether the peer may have received the request.
        sent: bool,
    },
    #[error("the request is too long: {len} bytes, the limit is {len_max}")]
    TooLarge { len: usize, len_max: usize },
    /// The peer has executed the request, but its reply exceeds the limit.
    #[error("the reply is longer than {len_max} bytes")]
    ReplyTooLarge { len_max: usize },
}

/// Whether the peer may have acted on a call that has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CallEffect {
    /// The peer has certainly not acted, so the request can be sent again to any server.
    #[default]
    None,
    /// The request was sent, but no usable response arrived. A write may have been applied.
    Unknown,
}

impl CallError {
    pub fn effect(&self) -> CallEffect {
        match self {
            CallError::Dial(_)
            | CallError::Rejected { .. }
            | CallError::TooLarge { .. }
            | CallError::Deadline { sent: false }
            | CallError::ConnectionLost { sent: false, .. } => CallEffect::None,
            CallError::Deadline { sent: true }
            | CallError::ConnectionLost { sent: true, .. }
            | CallError::ReplyTooLarge { .. } => CallEffect::Unknown,
        }
    }

    pub fn is_safe_to_retry(&self) -> bool {
        self.effect() == CallEffect::None
    }
}

/// Why a datagram was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DatagramError {
    /// Send larger messages as calls.
    #[error("the datagram is too long: the limit is {len_max} bytes on this path")]
    TooLarge {
        /// Current limit; it changes with path MTU discovery.
        len_max: usize,
    },
    /// There is no connection yet; one is being opened.
    #[error("no connection to the peer yet")]
    NoPath,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_errors_name_the_cause() {
        let message = |kind: io::ErrorKind| {
            let addr = "10.0.0.5:8300".parse().unwrap();
            EndpointError::Bind { addr, source: kind.into() }.to_string()
        };
        let missing = message(io::ErrorKind::AddrNotAvailable);
        assert_eq!(missing, "address 10.0.0.5 is not assigned to this machine");
        assert!(message(io::ErrorKind::AddrInUse).contains("is another agent running?"));
    }
}
