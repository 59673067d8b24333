//! Why a connection was closed: the codes that are sent to the peer, and the meaning of QUIC's errors.

use std::ops::Range;

use certs::{metrics::RejectionReason, verify::CertificateRejection};
use quinn::{ConnectionError, TransportErrorCode};

/// A peer's reason for closing is cut to this many characters before it is stored and logged.
const REASON_LEN_MAX: usize = 300;

/// Application error code for closing a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseCode {
    /// The node or its endpoint shuts down.
    Shutdown = 0,
    /// Another connection to the same peer is used instead, or a new one is needed because the
    /// gateway routes have changed the peer's address.
    Duplicate = 1,
    /// The peer did not respond.
    Silent = 2,
    /// The peer has restarted and connected again.
    Replaced = 3,
    /// The peer's first heartbeat did not arrive in time, or its identity cannot be read.
    Refused = 4,
    /// The dialling side no longer needs it.
    Unwanted = 5,
    /// The peer's certificate is no longer valid.
    Distrusted = 6,
}

/// The side that ended a handshake with a TLS alert, usually because of the other's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RejectedBy {
    ThisNode,
    Peer,
}

/// Describes why a connection was closed.
pub(crate) fn describe(error: &ConnectionError) -> String {
    match error {
        _ if is_revocation(error) => CertificateRejection::Revoked.to_string(),
        ConnectionError::TransportError(error) if is_crypto(error.code.into()) => {
            strip_rustls_prefix(&error.reason).to_owned()
        }
        ConnectionError::ConnectionClosed(close) if is_crypto(close.error_code.into()) => {
            strip_rustls_prefix(&sanitize_reason(&close.reason)).to_owned()
        }
        _ if is_refusal(error) => {
            "refused by the peer: it is stopping, or has too many connections or handshakes"
                .to_owned()
        }
        ConnectionError::ApplicationClosed(close) => {
            format!("closed by the peer: {}", sanitize_reason(&close.reason))
        }
        ConnectionError::Reset => {
            "the peer does not know the connection: it has closed it, or was restarted".to_owned()
        }
        ConnectionError::LocallyClosed => "closed by this node".to_owned(),
        other => other.to_string(),
    }
}

/// Removes the prefix that rustls adds to custom errors.
fn strip_rustls_prefix(reason: &str) -> &str {
    reason.strip_prefix("other error: ").unwrap_or(reason)
}

/// Returns which side sent the TLS alert that closed the connection; `None` for other errors. The
/// alert usually rejects a certificate, but may also reject the protocol name, for example.
pub(crate) fn rejected_by(error: &ConnectionError) -> Option<RejectedBy> {
    match error {
        ConnectionError::TransportError(error) if is_crypto(error.code.into()) => {
            Some(RejectedBy::ThisNode)
        }
        ConnectionError::ConnectionClosed(close) if is_crypto(close.error_code.into()) => {
            Some(RejectedBy::Peer)
        }
        _ => None,
    }
}

/// Tells whether the peer has refused a connection before the handshake, which carries no reason.
pub(crate) fn is_refusal(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ConnectionClosed(close) if close.error_code == TransportErrorCode::CONNECTION_REFUSED)
}

/// Tells whether the peer has answered with the TLS alert `no_application_protocol`, as it does if
/// a LAN endpoint dials a WAN port, for example.
pub(crate) fn is_other_protocol(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ConnectionClosed(close) if close.error_code == TransportErrorCode::crypto(120))
}

/// Tells whether either side has sent the TLS alert `certificate_revoked`.
pub(crate) fn is_revocation(error: &ConnectionError) -> bool {
    let alert = TransportErrorCode::crypto(44);
    match error {
        ConnectionError::TransportError(error) => error.code == alert,
        ConnectionError::ConnectionClosed(close) => close.error_code == alert,
        _ => false,
    }
}

/// Returns the reason under which the metrics count a rejected handshake; `None` if the error is no
/// rejection, or if the certificate verifier has already counted it.
pub(crate) fn uncounted_rejection(error: &ConnectionError) -> Option<RejectionReason> {
    // Alerts that follow a verifier error: handshake failure, certificate errors, and decrypt error
    // for an invalid signature.
    const VERIFIER_ALERTS: [u64; 9] = [40, 42, 43, 44, 45, 46, 48, 49, 51];
    const CERTIFICATE_REQUIRED: u64 = 116;
    match (rejected_by(error)?, error) {
        (RejectedBy::Peer, _) => Some(RejectionReason::ByPeer),
        (RejectedBy::ThisNode, ConnectionError::TransportError(error)) => {
            match u64::from(error.code) - CRYPTO.start {
                CERTIFICATE_REQUIRED => Some(RejectionReason::NoCertificate),
                alert => (!VERIFIER_ALERTS.contains(&alert)).then_some(RejectionReason::Protocol),
            }
        }
        (RejectedBy::ThisNode, _) => None,
    }
}

/// Error codes of TLS alerts (RFC 9001, section 4.8).
const CRYPTO: Range<u64> = 0x100..0x200;

fn is_crypto(code: u64) -> bool {
    CRYPTO.contains(&code)
}

/// Prepares a peer's text for the log: limits its length and removes control characters.
fn sanitize_reason(reason: &[u8]) -> String {
    let reason = String::from_utf8_lossy(reason);
    let mut text: String = reason.chars().take(REASON_LEN_MAX).collect();
    text.retain(|c| !c.is_control());
    if text.is_empty() { "no reason given".to_owned() } else { text }
}
