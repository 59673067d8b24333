//! The certificate that an agent obtains from the servers of its datacenter (`transport::enroll`).
//!
//! Key and certificate are stored in one private file. A certificate is only stored if it is for
//! this node and peers would accept it.

use std::{path::PathBuf, sync::Arc};

use rustls::version::TLS13;
use time::OffsetDateTime;

use crate::{
    error::{CertError, EnrolmentError},
    identity::{Identity, IdentityDomains},
    pem,
    store::{
        ActiveKeys, KeyFiles, KeySource, KeyStore, PemBundle, TlsClock, WallClock, root_store,
    },
    verify::{
        CertificateRejection, ExpectedPeer,
        server::{ServerRule, ServerVerifier, verify_chain},
        verify_own,
    },
};

/// Where an agent keeps its certificate, and what that certificate must contain.
pub struct EnrolledCertificate {
    /// Identity of the agent: a client with a name.
    pub me: Identity,
    /// Files or directories with the trusted authorities.
    pub authorities: Vec<PathBuf>,
    /// Where key and certificate are stored.
    pub file: PathBuf,
    pub domains: IdentityDomains,
    pub clock: WallClock,
}

impl EnrolledCertificate {
    pub fn expected_server(&self) -> ExpectedPeer {
        ExpectedPeer::server_of(self.me.dc.clone())
    }

    /// Returns the TLS settings for asking a server, with the certificate to renew.
    pub fn tls(&self, current: Option<KeyStore>) -> Result<rustls::ClientConfig, CertError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let roots = root_store(&pem::authorities(&self.authorities)?)?;
        if roots.is_empty() {
            return Err(CertError::NoAuthority);
        }

        let chain_provider = Arc::clone(&provider);
        let domains = self.domains.clone();
        let expect = self.expected_server();
        let rule: Box<ServerRule> = Box::new(move |end_entity, intermediates, _, now| {
            let verify = || {
                verify_chain(&chain_provider, &roots, end_entity, intermediates, now)?;
                Ok(expect.check(&Identity::from_certificate(end_entity, &domains)?)?)
            };
            verify().map_err(|rejection: CertificateRejection| {
                rejection.for_leaf(end_entity).into_error()
            })
        });
        let verifier = ServerVerifier { provider: Arc::clone(&provider), rule };

        let clock = Arc::new(TlsClock(self.clock));
        let unusable = |source| CertError::Unusable { what: "the authorities", source };
        let tls = rustls::ClientConfig::builder_with_details(provider, clock)
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Ok(match current {
            Some(keys) => tls.with_client_cert_resolver(Arc::new(keys)),
            None => tls.with_no_client_auth(),
        })
    }

    /// Opens the stored certificate.
    pub fn open(&self) -> Result<KeyStore, CertError> {
        let files = KeyFiles {
            certificate: self.file.clone(),
            key: self.file.clone(),
            authorities: self.authorities.clone(),
        };
        KeyStore::open(files.read()?, KeySource::Enrolment(files), self.domains.clone(), self.clock)
    }

    /// Returns an error if the certificate is not for this node, or if peers would reject it at the time `at`.
    pub fn check(&self, keys: &ActiveKeys, at: OffsetDateTime) -> Result<(), EnrolmentError> {
        let unusable = |reason| EnrolmentError::Unusable { reason };
        if keys.identity != self.me {
            let found = &keys.identity;
            return Err(unusable(format!("it is for {found}, but this node is {}", self.me)));
        }
        verify_own(keys, at).map_err(|rejection| unusable(rejection.to_string()))
    }

    /// Stores a certificate and its key, unless they can't be used.
    pub fn store(&self, certificate: String, key: String) -> Result<KeyStore, EnrolmentError> {
        let authorities = pem::authorities(&self.authorities)?;
        let text = format!("{key}{certificate}");
        let bundle = PemBundle { certificates: certificate, key, authorities };
        self.check(&ActiveKeys::from_bundle(bundle, &self.domains)?, self.clock.now())?;
        pem::replace_private(&self.file, &text)?;
        Ok(self.open()?)
    }
}
