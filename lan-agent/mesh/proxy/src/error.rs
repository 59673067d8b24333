//! Why a connection or the whole proxy fails.

use std::{io, net::SocketAddr, time::Duration};

use certs::https::HandshakeError;

/// Ends the proxy.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error("cannot listen on {addr}")]
    Listen { addr: SocketAddr, source: io::Error },
    #[error(
        "several proxies are registered for the service {service}: {}; select one with -proxy-id",
        proxies.join(", ")
    )]
    AmbiguousSidecar { service: String, proxies: Vec<String> },
    #[error("the service {id} is not of the kind {expected}: use the ID of the proxy itself")]
    OtherKind { id: String, expected: &'static str },
}

/// Why a connection or an HTTP request was not forwarded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error(
        "the service has no healthy instance, no healthy mesh gateway leads to one, or it is outside of the mesh and \
        neither named by the gateway nor allowed by intentions"
    )]
    NoInstance,
    #[error("the agent has not listed the instances of the service yet")]
    NotLoaded,
    #[error("* only covers services whose protocol is HTTP: set the protocol, or name the service")]
    NotExposed,
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("{0}")]
    Connect(#[from] io::Error),
    #[error("invalid certificate: {0}")]
    Certificate(String),
    #[error("TLS handshake failed: {0}")]
    Handshake(String),
    #[error("the destination denies it: check the intentions")]
    Denied,
    #[error("the service {0} is denied by an intention, or by the default policy")]
    SourceDenied(String),
    #[error("the proxy of the instance cannot reach its service")]
    Unavailable,
    #[error("the HTTP request failed: {0}")]
    Exchange(String),
}

impl ConnectionError {
    /// All results of [`Self::reason`].
    pub(crate) const REASONS: [&'static str; 8] = [
        "no_instance",
        "timeout",
        "connect",
        "certificate",
        "handshake",
        "denied",
        "unavailable",
        "http",
    ];

    /// Returns the label in metrics.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::NoInstance | Self::NotLoaded | Self::NotExposed => "no_instance",
            Self::Timeout(_) => "timeout",
            Self::Connect(_) => "connect",
            Self::Certificate(_) => "certificate",
            Self::Handshake(_) => "handshake",
            Self::Denied | Self::SourceDenied(_) => "denied",
            Self::Unavailable => "unavailable",
            Self::Exchange(_) => "http",
        }
    }
}

impl From<HandshakeError> for ConnectionError {
    fn from(error: HandshakeError) -> Self {
        match error {
            HandshakeError::Timeout(timeout) => Self::Timeout(timeout),
            HandshakeError::Certificate(reason) => Self::Certificate(reason),
            HandshakeError::Failed(reason) => Self::Handshake(reason),
        }
    }
}
