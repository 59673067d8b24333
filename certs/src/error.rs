//! Errors of keys, certificates, connections and calls.
//!
//! [`CertError`] concerns local files and certificates, [`EndpointError`] opening an endpoint,
//! [`ConnectError`] connecting to a peer, and [`CallError`] a request to it. Messages say how to
//! fix the problem where possible.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use topology::NameError;

use crate::identity::IdentityError;

/// Why a certificate or key can't be created, read or used.
#[derive(Debug, thiserror::Error)]
pub enum CertError {
    #[error("{what} {path:?}")]
    File {
        /// The failed operation, such as `can't read`.
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{what} contains no {expected} in PEM format")]
    Pem {
        /// Where it was expected.
        what: String,
        /// What is missing, such as `private key`.
        expected: &'static str,
    },
    #[error("can't create or read a certificate: {0}")]
    Generate(#[from] rcgen::Error),
    #[error("can't use {what} for TLS: {source}")]
    Unusable { what: &'static str, source: rustls::Error },
    #[error("no trusted authority: the configured authority files contain no certificate")]
    NoAuthority,
    #[error("the shared secret {reason}: create one with 'causeway keygen'")]
    SharedSecret { reason: String },
    #[error("the private key does not match the certificate")]
    KeyMismatch,
    #[error("the certificate contains no valid identity")]
    Identity(#[from] IdentityError),
    #[error("the certificate contains no identity of a service")]
    NoServiceIdentity,
    #[error("the certificate cannot be the root of the service mesh: {0}")]
    UnsuitableRoot(&'static str),
    /// A reloaded certificate has another identity than the current one.
    #[error(
        "the new certificate is for {found}, but this node is {expected}: keeping the old certificate"
    )]
    IdentityMismatch {
        /// Identity of the running node.
        expected: String,
        /// Identity in the new certificate.
        found: String,
    },
    #[error("can't issue a certificate for {name:?}: it is not a DNS name")]
    Name { name: String },
    #[error("can't constrain an authority to {name:?}: it is not a DNS name")]
    Constraint { name: String },
    #[error(
        "the authority can only issue certificates for {permitted} and subdomains, not for {name:?}"
    )]
    NotPermitted { name: String, permitted: String },
    /// The validity period is outside the range of X.509.
    #[error("can't issue a certificate for {days} days from now")]
    Validity { days: u32 },
    /// No configured authority has this key.
    #[error("{path:?} is not the key of an authority in ca_file or ca_path")]
    UnknownAuthorityKey { path: PathBuf },
    #[error("the authority expired on {until}: replace it")]
    AuthorityExpired { until: time::OffsetDateTime },
    #[error("invalid certificate signing request: {0}")]
    SigningRequest(&'static str),
    #[error("{path:?} can be read by other users (mode {mode:o}): run chmod {wanted:o} on it")]
    InsecurePermissions { path: PathBuf, mode: u32, wanted: u32 },
}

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

/// Why an agent did not obtain a certificate.
#[derive(Debug, thiserror::Error)]
pub enum EnrolmentError {
    #[error("no server of this datacenter is known")]
    NoServer,
    #[error("no server issued a certificate: {reasons}")]
    Rejected {
        /// The address of each server and its reason.
        reasons: String,
    },
    #[error("the certificate can't be used: {reason}")]
    Unusable { reason: String },
    #[error(transparent)]
    Certificate(#[from] CertError),
    #[error("can't open a UDP socket")]
    Socket(#[from] io::Error),
    #[error("the agent is shutting down")]
    Stopping(#[from] tokio::task::JoinError),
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

impl From<NameError> for CertError {
    fn from(error: NameError) -> Self {
        CertError::Identity(IdentityError::Name(error))
    }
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
