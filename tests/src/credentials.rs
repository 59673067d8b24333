//! A certificate authority for simulations.
//!
//! Uses Ed25519, because its signatures and certificates have a constant length, and clocks that
//! start at given times. Both keep the packets of a seed reproducible.

use std::sync::{Arc, OnceLock};

use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm},
    identity::{Identity, IdentityDomains},
    store::{KeyStore, PemBundle, WallClock},
};
use time::{Duration, OffsetDateTime};
use tokio::time::Instant;

/// Validity of the certificates. It is long because the clocks of simulated nodes are wrong by
/// years.
const VALID_FROM: OffsetDateTime =
    OffsetDateTime::UNIX_EPOCH.saturating_add(Duration::days(15_000));
const VALID_DAYS: u32 = 13_000;

pub struct Credentials(Authority);

/// Returns the authority of all simulations in this process. Its certificates differ between runs, but not their lengths.
pub fn credentials() -> Arc<Credentials> {
    static CREDENTIALS: OnceLock<Arc<Credentials>> = OnceLock::new();
    CREDENTIALS.get_or_init(Arc::default).clone()
}

impl Credentials {
    pub fn new() -> Self {
        let authority =
            Authority::create("simulation", KeyAlgorithm::Ed25519, VALID_FROM, VALID_DAYS);
        Self(authority.expect("a certificate authority"))
    }

    /// Issues the certificate of a node. `start` is the current time on the node's clock.
    pub fn issue(&self, identity: &Identity, start: OffsetDateTime) -> KeyStore {
        let subject = CertificateSubject::new(identity.clone());
        let issued = self.0.issue(&subject, VALID_FROM, VALID_DAYS);
        let issued = issued.expect("a certificate");
        let bundle = PemBundle {
            certificates: issued.certificate_pem,
            key: issued.key_pem,
            authorities: vec![self.0.certificate_pem().to_owned()],
        };
        let clock = WallClock::Simulated { start, at: Instant::now() };
        KeyStore::from_memory(bundle, IdentityDomains::default(), clock).expect("keys")
    }
}

impl Default for Credentials {
    fn default() -> Self {
        Self::new()
    }
}
