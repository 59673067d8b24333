//! Certificate, key and trusted authorities of a node.
//!
//! [`KeyStore`] is a handle to one atomically replaced value. Each handshake reads the current
//! value; existing connections stay open and are renewed with the new certificate. Invalid input
//! has no effect, for example a partially written file, a key that does not match its certificate,
//! or a certificate for another node. The files are checked again later. To rotate an authority,
//! configure both the old and the new one for a while; certificates of both are accepted.

pub(crate) mod renewal;
pub mod shared_secret;

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use rustls::{
    RootCertStore,
    client::ResolvesClientCert,
    crypto::CryptoProvider,
    pki_types::{
        CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime, pem::PemObject,
    },
    server::{
        ClientHello, ResolvesServerCert, VerifierBuilderError, WebPkiClientVerifier,
        danger::ClientCertVerifier,
    },
    sign::CertifiedKey,
    time_provider::TimeProvider,
};
use time::OffsetDateTime;
use tokio::time::Instant;
use tracing::info;

use self::{
    renewal::{LoadedKeys, ReloadableKeys},
    shared_secret::SecretKeys,
};
use crate::{
    error::CertError,
    expiry::ChainExpiry,
    identity::{Identity, IdentityDomains},
    metrics::CertMetrics,
    pem,
};

/// Interval at which the files are checked.
pub const WATCH_INTERVAL: Duration = Duration::from_secs(3);

/// Clock for checking certificates.
#[derive(Debug, Clone, Copy)]
pub enum WallClock {
    System,
    /// Simulated time, derived from the runtime's clock.
    Simulated {
        /// Time of day at `at`.
        start: OffsetDateTime,
        at: Instant,
    },
}

/// Certificates and a key in PEM form.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PemBundle {
    /// The node's certificate, followed by intermediate certificates.
    pub certificates: String,
    pub key: String,
    /// Trusted authorities; each text can contain several certificates, and their revocation lists.
    pub authorities: Vec<String>,
}

/// The files with the keys of a node: Consul's `cert_file`, `key_file`, `ca_file` and `ca_path`.
#[derive(Debug, Clone)]
pub struct KeyFiles {
    /// The node's certificate, followed by intermediate certificates.
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Trusted authorities: files with one or more certificates, or directories with such files.
    pub authorities: Vec<PathBuf>,
}

/// Valid keys that are not used yet. Dropping them has no effect.
#[must_use]
pub struct PreparedKeys(Box<dyn FnOnce() -> ReloadOutcome + Send>);

impl PreparedKeys {
    /// Activates the keys.
    pub fn commit(self) -> ReloadOutcome {
        (self.0)()
    }
}

#[derive(derive_more::Display)]
pub(crate) enum KeySource {
    #[display("memory")]
    Memory,
    #[display("{}", _0.certificate.display())]
    Files(KeyFiles),
    /// A certificate that is renewed by `transport::enroll`.
    #[display("{}", _0.certificate.display())]
    Enrolment(KeyFiles),
    #[display("shared secret")]
    Secret(Box<SecretKeys>),
}

/// Result of reloading keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReloadOutcome {
    Unchanged,
    Changed,
}

/// Certificate and trusted authorities of a node. Clones share them.
pub type KeyStore = ReloadableKeys<ActiveKeys>;

/// Settings of a [`KeyStore`].
pub struct KeyStoreConfig {
    domains: IdentityDomains,
    metrics: CertMetrics,
}

/// Counts changes of the certificate and of the authorities, to find connections that use old ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyGeneration {
    pub certificate: u64,
    pub authorities: u64,
}

/// The current keys of a [`KeyStore`].
pub struct ActiveKeys {
    pub generation: KeyGeneration,
    bundle: PemBundle,
    pub(crate) certified: Arc<CertifiedKey>,
    /// Derived from the private key, for values that others must not be able to guess.
    pub secret: [u8; 32],
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) clients: Arc<dyn ClientCertVerifier>,
    pub(crate) identity: Identity,
    expiry: ChainExpiry,
}

impl WallClock {
    pub fn now(&self) -> OffsetDateTime {
        match self {
            WallClock::System => OffsetDateTime::now_utc(),
            WallClock::Simulated { start, at } => *start + at.elapsed(),
        }
    }
}

/// Provides the time of a [`WallClock`] to rustls.
#[derive(Debug)]
pub struct TlsClock(pub WallClock);

impl TimeProvider for TlsClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix_time(self.0.now()))
    }
}

/// Converts a time for rustls. Times before 1970 do not occur in certificates.
pub(crate) fn unix_time(time: OffsetDateTime) -> UnixTime {
    let seconds = u64::try_from(time.unix_timestamp()).unwrap_or(0);
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

impl KeyStore {
    /// Uses keys from memory, which [`KeyStore::replace`] can replace.
    pub fn from_memory(
        bundle: PemBundle,
        domains: IdentityDomains,
        clock: WallClock,
    ) -> Result<Self, CertError> {
        Self::open(bundle, KeySource::Memory, domains, clock)
    }

    /// Uses keys from files, which [`KeyStore::reload`] and [`KeyStore::watch`] read again.
    pub fn from_files(
        files: KeyFiles,
        domains: IdentityDomains,
        clock: WallClock,
    ) -> Result<Self, CertError> {
        Self::open(files.read()?, KeySource::Files(files), domains, clock)
    }

    /// Uses keys from a shared secret, which [`KeyStore::reload`] and [`KeyStore::watch`] renew.
    pub fn from_secret(
        keys: SecretKeys,
        domains: IdentityDomains,
        clock: WallClock,
    ) -> Result<Self, CertError> {
        Self::open(keys.read(None, clock.now())?, KeySource::Secret(keys.into()), domains, clock)
    }

    pub(crate) fn open(
        bundle: PemBundle,
        source: KeySource,
        domains: IdentityDomains,
        clock: WallClock,
    ) -> Result<Self, CertError> {
        let config = KeyStoreConfig { domains, metrics: CertMetrics::resolve() };
        Self::new(bundle, source, config, clock)
    }

    pub fn identity(&self) -> Identity {
        self.current().identity.clone()
    }

    /// Returns when the chain of a peer expires, with this node's trusted authorities.
    pub fn expiry_of(&self, chain: &[CertificateDer<'_>]) -> Result<ChainExpiry, CertError> {
        ChainExpiry::new(chain, &self.current().bundle.authorities)
    }

    pub fn domains(&self) -> &IdentityDomains {
        &self.0.config.domains
    }

    pub fn clock(&self) -> WallClock {
        self.0.clock
    }

    pub fn metrics(&self) -> &CertMetrics {
        &self.0.config.metrics
    }

    pub fn provider(&self) -> &Arc<CryptoProvider> {
        &self.0.provider
    }
}

impl LoadedKeys for ActiveKeys {
    type Config = KeyStoreConfig;

    const OWNER: &str = "this node";

    fn load(
        bundle: PemBundle,
        config: &KeyStoreConfig,
        provider: &Arc<CryptoProvider>,
        old: Option<&Self>,
    ) -> Result<Self, CertError> {
        let generation = old.map(|old| old.generation.next(&old.bundle, &bundle));
        let new = Self::new(bundle, generation.unwrap_or_default(), &config.domains, provider)?;
        match old {
            Some(old) if !new.identity.is_compatible_with(&old.identity) => {
                Err(CertError::IdentityMismatch {
                    expected: old.identity.to_string(),
                    found: new.identity.to_string(),
                })
            }
            _ => Ok(new),
        }
    }

    fn bundle(&self) -> &PemBundle {
        &self.bundle
    }

    fn expiry(&self) -> &ChainExpiry {
        &self.expiry
    }

    fn log_replacement(&self) {
        info!(
            identity = %self.identity,
            serial = self.expiry.leaf().serial,
            expires = %self.expiry.earliest().validity.not_after,
            authorities = self.roots.len(),
            "certificates replaced"
        );
    }
}

impl KeyFiles {
    pub(crate) fn read(&self) -> Result<PemBundle, CertError> {
        let certificates = pem::read(&self.certificate)?;
        // A file with both could be replaced between two reads.
        let key =
            if self.key == self.certificate { certificates.clone() } else { pem::read(&self.key)? };
        Ok(PemBundle { authorities: pem::authorities(&self.authorities)?, certificates, key })
    }
}

impl PemBundle {
    /// Returns certificate and key for rustls. Returns an error if they don't match.
    pub(crate) fn certified_key(
        &self,
        provider: &CryptoProvider,
    ) -> Result<CertifiedKey, CertError> {
        let chain = pem::certificates(&self.certificates, "the node's certificate")?;
        let unusable = |source| CertError::Unusable { what: "the private key", source };
        let key = provider.key_provider.load_private_key(self.private_key()?).map_err(unusable)?;
        let certified = CertifiedKey::new(chain, key);
        match certified.keys_match() {
            Ok(()) | Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::Unknown)) => {
                Ok(certified)
            }
            Err(_) => Err(CertError::KeyMismatch),
        }
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, CertError> {
        pem::private_key(&self.key, "the node's key")
    }
}

pub(crate) fn root_store(authorities: &[String]) -> Result<RootCertStore, CertError> {
    let mut roots = RootCertStore::empty();
    for text in authorities {
        for der in pem::certificates(text, "the authority file")? {
            roots.add(der).map_err(|source| {
                let what = "an authority's certificate";
                CertError::Unusable { what, source }
            })?;
        }
    }
    Ok(roots)
}

/// Returns a verifier for the certificates of connecting peers. It applies the revocation lists among
/// the authorities.
pub(crate) fn client_verifier(
    authorities: &[String],
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, CertError> {
    let lists = authorities
        .iter()
        .flat_map(|text| CertificateRevocationListDer::pem_slice_iter(text.as_bytes()))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| CertError::RevocationList(error.to_string()))?;
    let roots = Arc::new(root_store(authorities)?);
    WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider))
        .with_crls(lists)
        .allow_unknown_revocation_status()
        .build()
        .map_err(|error| match error {
            VerifierBuilderError::NoRootAnchors => CertError::NoAuthority,
            error => CertError::RevocationList(error.to_string()),
        })
}

impl KeyGeneration {
    /// Returns the generation after a change from `old` to `new`.
    fn next(self, old: &PemBundle, new: &PemBundle) -> Self {
        Self {
            certificate: self.certificate + u64::from(old.certificates != new.certificates),
            authorities: self.authorities + u64::from(old.authorities != new.authorities),
        }
    }
}

impl ActiveKeys {
    fn new(
        bundle: PemBundle,
        generation: KeyGeneration,
        domains: &IdentityDomains,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, CertError> {
        let certified = Arc::new(bundle.certified_key(provider)?);
        let secret = derive_secret(bundle.private_key()?.secret_der());
        let first = certified.end_entity_cert().map_err(|_| CertError::KeyMismatch)?;
        let identity = Identity::from_certificate(first, domains)?;
        let expiry = ChainExpiry::new(&certified.cert, &bundle.authorities)?;
        let roots = Arc::new(root_store(&bundle.authorities)?);
        let clients = client_verifier(&bundle.authorities, provider)?;
        Ok(Self { generation, bundle, certified, secret, roots, clients, identity, expiry })
    }

    /// Checks keys that are not used yet.
    pub(crate) fn from_bundle(
        bundle: PemBundle,
        domains: &IdentityDomains,
    ) -> Result<Self, CertError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        Self::new(bundle, KeyGeneration::default(), domains, &provider)
    }
}

fn derive_secret(key: &[u8]) -> [u8; 32] {
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, key);
    let tag = aws_lc_rs::hmac::sign(&key, b"causeway link secret 1");
    *tag.as_ref().first_chunk().expect("SHA-256 yields 32 bytes")
}

impl fmt::Debug for KeyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KeyStore").field(&self.identity()).finish()
    }
}

impl ResolvesServerCert for KeyStore {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().certified))
    }
}

impl ResolvesClientCert for KeyStore {
    fn resolve(
        &self,
        _root_hint_subjects: &[&[u8]],
        _schemes: &[rustls::SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().certified))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use time::Duration;
    use topology::{Datacenter, NodeName, NodeRole};

    use super::*;
    use crate::ca::{Authority, CertificateSubject, IssuedCertificate, KeyAlgorithm};

    fn now() -> OffsetDateTime {
        OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap()
    }

    struct KeyDirectory {
        home: tempfile::TempDir,
        authority: Authority,
    }

    impl KeyDirectory {
        fn new() -> Self {
            let authority = Authority::create("test", KeyAlgorithm::EcdsaP256, now(), 10).unwrap();
            let directory = Self { home: tempfile::tempdir().unwrap(), authority };
            fs::create_dir(directory.path("authorities")).unwrap();
            directory.write("authorities/one.pem", directory.authority.certificate_pem());
            directory
        }

        fn path(&self, name: &str) -> PathBuf {
            self.home.path().join(name)
        }

        fn write(&self, name: &str, text: &str) {
            fs::write(self.path(name), text).unwrap();
        }

        fn issue(&self, days: u32) -> IssuedCertificate {
            let node = Some(NodeName::new("a").unwrap());
            let me = Identity::new(Datacenter::new("dc1").unwrap(), NodeRole::Server, node);
            self.authority.issue(&CertificateSubject::new(me), now(), days).unwrap()
        }

        fn keys(&self) -> Result<KeyStore, CertError> {
            let files = KeyFiles {
                certificate: self.path("cert.pem"),
                key: self.path("key.pem"),
                authorities: vec![self.path("authorities")],
            };
            KeyStore::from_files(files, IdentityDomains::default(), WallClock::System)
        }
    }

    #[test]
    fn replaced_files_are_loaded_once_both_match() {
        let directory = KeyDirectory::new();
        let old = directory.issue(3);
        let new = directory.issue(7);
        directory.write("cert.pem", &old.certificate_pem);
        directory.write("key.pem", &old.key_pem);
        let keys = directory.keys().unwrap();
        assert_eq!(keys.reload().unwrap(), ReloadOutcome::Unchanged);
        directory.write("cert.pem", &new.certificate_pem);
        assert!(matches!(keys.reload(), Err(CertError::KeyMismatch)));
        assert_eq!(keys.validity(), old.validity);
        directory.write("key.pem", new.key_pem.split_at(40).0);
        assert!(matches!(keys.reload(), Err(CertError::Pem { .. })));
        directory.write("key.pem", &new.key_pem);
        assert_eq!(keys.reload().unwrap(), ReloadOutcome::Changed);
        assert_eq!(keys.validity(), new.validity);
        assert_eq!(keys.validity().not_after, now() + Duration::days(7));
    }

    #[test]
    fn prepared_files_are_used_after_commit() {
        let directory = KeyDirectory::new();
        let old = directory.issue(3);
        let new = directory.issue(7);
        directory.write("cert.pem", &old.certificate_pem);
        directory.write("key.pem", &old.key_pem);
        let keys = directory.keys().unwrap();
        let files = || KeyFiles {
            certificate: directory.path("next.pem"),
            key: directory.path("next-key.pem"),
            authorities: vec![directory.path("authorities")],
        };
        assert!(keys.prepare(files()).is_err(), "the files do not exist yet");
        directory.write("next.pem", &new.certificate_pem);
        directory.write("next-key.pem", &new.key_pem);
        drop(keys.prepare(files()).unwrap());
        assert_eq!(keys.reload().unwrap(), ReloadOutcome::Unchanged, "preparing has no effect");
        assert_eq!(keys.prepare(files()).unwrap().commit(), ReloadOutcome::Changed);
        assert_eq!(keys.validity(), new.validity);
        directory.write("next.pem", &old.certificate_pem);
        directory.write("next-key.pem", &old.key_pem);
        assert_eq!(
            keys.reload().unwrap(),
            ReloadOutcome::Changed,
            "the prepared files are the new source"
        );
    }

    #[test]
    fn an_added_authority_is_trusted() {
        let directory = KeyDirectory::new();
        let issued = directory.issue(3);
        directory.write("cert.pem", &issued.certificate_pem);
        directory.write("key.pem", &issued.key_pem);
        let keys = directory.keys().unwrap();
        assert_eq!(keys.current().roots.len(), 1);
        let second = Authority::create("next", KeyAlgorithm::EcdsaP256, now(), 10).unwrap();
        directory.write("authorities/two.pem", second.certificate_pem());
        directory.write("authorities/notes.txt", "ignored");
        assert_eq!(keys.reload().unwrap(), ReloadOutcome::Changed);
        assert_eq!(keys.current().roots.len(), 2);
    }

    #[test]
    fn a_missing_file_is_named_in_the_error() {
        let directory = KeyDirectory::new();
        directory.write("cert.pem", &directory.issue(3).certificate_pem);
        let error = directory.keys().unwrap_err().to_string();
        assert!(error.contains("key.pem"), "{error}");
    }

    #[test]
    fn keys_without_an_authority_are_rejected() {
        let directory = KeyDirectory::new();
        let issued = directory.issue(3);
        directory.write("cert.pem", &issued.certificate_pem);
        directory.write("key.pem", &issued.key_pem);
        fs::remove_file(directory.path("authorities/one.pem")).unwrap();
        let error = directory.keys().unwrap_err().to_string();
        assert!(error.contains("no trusted authority"), "{error}");
    }
}
