//! Errors of keys and certificates.
//!
//! [`CertError`] concerns local files and certificates, and [`EnrolmentError`] a certificate from
//! the servers. Messages say how to fix the problem where possible.

use std::{io, path::PathBuf};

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
    #[error("cannot use a revocation list in the authority files ({0}): replace or remove it")]
    RevocationList(String),
    #[error("cannot revoke {serial:?}: it is not a serial number in hexadecimal")]
    Serial { serial: String },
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

impl From<NameError> for CertError {
    fn from(error: NameError) -> Self {
        CertError::Identity(IdentityError::Name(error))
    }
}
