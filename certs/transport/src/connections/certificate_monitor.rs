//! Checks the certificates of an open connection.
//!
//! Certificates are verified during the handshake, but a connection can exist for months. Therefore
//! each side checks with every heartbeat whether a certificate of the peer has expired, whether the
//! trusted authorities have changed (then the chain is verified again), and whether its own
//! certificate has been replaced. Without changes, this only costs reading the clock.

use std::{sync::atomic::Ordering, time::Duration};

use certs::{
    ca::CertificateValidity,
    store::{KeyGeneration, KeyStore},
    verify::{self, CertificateSide},
};
use primitives::backoff::{Backoff, RetryDelays};
use rustls::pki_types::CertificateDer;
use tokio::time::Instant;

use super::{connection::PeerConnection, heartbeat::Initiator};

/// Minimum age of a connection before it is replaced because of a new certificate.
const RENEWAL_AGE_MIN: Duration = Duration::from_secs(2);

/// Time between two attempts to replace a connection. Also the longest time between two checks of a
/// connection that is rarely pinged.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

/// Delays between the requests with which the accepting side asks the dialling side to replace a
/// connection. They begin short, because a request is a datagram that can be lost.
const REQUEST_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), RENEWAL_INTERVAL);

/// Result of a check.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CertificateCheck {
    Valid,
    /// This node's or the peer's certificate was replaced since the handshake. The connection stays
    /// usable, but the dialling side must replace it. Repeated after `RENEWAL_INTERVAL` on that side,
    /// and with `REQUEST_BACKOFF` on the other one.
    Renew,
    /// The peer's certificate is no longer valid; the connection must be closed.
    Invalid(String),
}

/// Remembers what was last verified for a connection, so that most checks need not verify anything.
pub(crate) struct CertificateMonitor {
    /// Generation of the certificate that this node showed in the handshake, and of the authorities
    /// against which the peer's chain was last verified.
    key_generation: KeyGeneration,
    /// When the next certificate in the peer's chain expires, in seconds since 1970; `None` if no
    /// readable certificate is still valid.
    next_expiry: Option<i64>,
    /// Earliest time at which a check may ask to replace the connection.
    next_renewal: Instant,
    request_delays: RetryDelays,
}

impl CertificateMonitor {
    /// `key_generation` must have been read before the handshake, so that a change of the keys
    /// during the handshake is noticed.
    pub(crate) fn new(
        keys: &KeyStore,
        key_generation: KeyGeneration,
        quic: &quinn::Connection,
    ) -> Self {
        Self {
            key_generation,
            next_expiry: next_expiry(keys, &peer_chain(quic)),
            next_renewal: Instant::now() + RENEWAL_AGE_MIN,
            request_delays: REQUEST_BACKOFF.delays(),
        }
    }

    pub(crate) fn check(
        &mut self,
        keys: &KeyStore,
        connection: &PeerConnection,
    ) -> CertificateCheck {
        let current = keys.current();
        let expired =
            self.next_expiry.is_some_and(|until| keys.clock().now().unix_timestamp() > until);
        if expired || current.generation.authorities != self.key_generation.authorities {
            let chain = peer_chain(&connection.quic);
            let side = match connection.initiator {
                Initiator::Local => CertificateSide::Server,
                Initiator::Remote => CertificateSide::Client,
            };
            if let Err(rejection) = verify::verify_again(keys, &current, side, &chain) {
                keys.metrics().distrusted.increment(1);
                return CertificateCheck::Invalid(rejection.to_string());
            }
            self.key_generation.authorities = current.generation.authorities;
            // Expired certificates that the chain does not need are ignored from now on.
            self.next_expiry = next_expiry(keys, &chain);
        }

        let outdated = current.generation.certificate != self.key_generation.certificate
            || connection.peer_requests_renewal.load(Ordering::Relaxed);
        if outdated && Instant::now() >= self.next_renewal {
            let delay = match connection.initiator {
                Initiator::Local => RENEWAL_INTERVAL,
                Initiator::Remote => self.request_delays.next_delay(),
            };
            self.next_renewal = Instant::now() + delay;
            return CertificateCheck::Renew;
        }
        CertificateCheck::Valid
    }

    /// Returns when to check again, unless this node's keys change earlier: just after the next
    /// certificate expires, when a renewal becomes possible, or after [`RENEWAL_INTERVAL`].
    pub(crate) fn next_check(&self, keys: &KeyStore) -> Instant {
        let now = Instant::now();
        let left = self.next_expiry.map(|until| until + 1 - keys.clock().now().unix_timestamp());
        let left = left.map(|left| Duration::from_secs(left.max(1).unsigned_abs()));
        let next = now + left.unwrap_or(RENEWAL_INTERVAL).min(RENEWAL_INTERVAL);
        if self.next_renewal > now { next.min(self.next_renewal) } else { next }
    }
}

/// Returns the certificates that the peer has shown, its own first; empty if it has shown none.
pub(crate) fn peer_chain(quic: &quinn::Connection) -> Vec<CertificateDer<'static>> {
    let identity = quic.peer_identity();
    let chain = identity.and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok());
    chain.map(|chain| *chain).unwrap_or_default()
}

/// Returns when the next certificate of a chain expires, in seconds since 1970. Skips expired and
/// unreadable certificates; `None` if no other is left.
fn next_expiry(keys: &KeyStore, chain: &[CertificateDer<'_>]) -> Option<i64> {
    let now = keys.clock().now().unix_timestamp();
    let ends = chain.iter().filter_map(|der| CertificateValidity::from_der(der).ok());
    ends.map(|validity| validity.not_after.unix_timestamp()).filter(|end| *end >= now).min()
}
