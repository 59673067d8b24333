//! Decides which certificates of servers are trusted.
//!
//! ```text
//! a trusted authority issued the certificate ──┐
//! the certificate itself is configured ────────┴──▶ valid now, for servers, for this name ──▶ accept
//! ```
//!
//! Servers often have a self-signed certificate, which clients get as a file. WebPKI rejects it if
//! it is also an authority, as `openssl req -x509` creates it. Like OpenSSL and Go, this module
//! accepts exactly the configured certificate, with all other checks.

use std::{collections::HashSet, fmt, sync::Arc};

use aws_lc_rs::digest::{SHA256, digest};
use rustls::{
    CertificateError, Error, OtherError, RootCertStore,
    client::verify_server_name,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, parse_x509_certificate};

use crate::{error::CertError, pem, store::unix_time, verify::server::verify_chain};

/// Maximum number of names in an error. Certificates of large providers have a hundred.
const NAMES_SHOWN_MAX: usize = 10;

/// The certificates in files of trusted authorities.
pub(super) struct TrustedCertificates {
    authorities: RootCertStore,
    /// SHA-256 of each certificate.
    fingerprints: HashSet<Vec<u8>>,
}

/// A trusted certificate of a server does not contain the expected name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OtherServerName {
    /// The names and addresses in the certificate.
    names: Vec<String>,
}

impl TrustedCertificates {
    /// Reads PEM texts. Certificates that cannot be authorities are skipped, because the file of a
    /// system can contain some.
    pub(super) fn parse(texts: &[String]) -> Result<Self, CertError> {
        let mut authorities = RootCertStore::empty();
        let mut fingerprints = HashSet::new();
        for text in texts {
            let certificates = pem::certificates(text, "the authority file")?;
            fingerprints.extend(certificates.iter().map(|der| fingerprint(der)));
            authorities.add_parsable_certificates(certificates);
        }
        if authorities.is_empty() {
            return Err(CertError::NoAuthority);
        }
        Ok(Self { authorities, fingerprints })
    }

    /// Verifies a server's certificate for a name or address.
    pub(super) fn verify(
        &self,
        provider: &CryptoProvider,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.fingerprints.contains(&fingerprint(end_entity)) {
            check_usage(end_entity, now)?;
        } else {
            verify_chain(provider, &self.authorities, end_entity, intermediates, now).map_err(
                |error| match error {
                    // WebPKI rejects these for another reason: that they are authorities, too.
                    Error::InvalidCertificate(CertificateError::Other(_))
                        if is_self_signed(end_entity) =>
                    {
                        CertificateError::UnknownIssuer.into()
                    }
                    error => error,
                },
            )?;
        }
        let certificate = ParsedCertificate::try_from(end_entity)?;
        verify_server_name(&certificate, name).map_err(|error| match error {
            Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ) => OtherServerName { names: names(end_entity) }.into(),
            error => error,
        })
    }
}

fn fingerprint(der: &[u8]) -> Vec<u8> {
    digest(&SHA256, der).as_ref().to_vec()
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    let parsed = parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.1)
}

fn is_self_signed(der: &[u8]) -> bool {
    parse(der).is_ok_and(|certificate| certificate.issuer() == certificate.subject())
}

/// Checks the validity period and the purpose, like WebPKI for issued certificates.
fn check_usage(der: &[u8], now: UnixTime) -> Result<(), Error> {
    let certificate = parse(der)?;
    let [not_before, not_after] =
        [certificate.validity().not_before, certificate.validity().not_after]
            .map(|time| unix_time(time.to_datetime()));
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
    }
    if now > not_after {
        return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
    }
    match certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)? {
        Some(usage) if !usage.value.server_auth && !usage.value.any => {
            Err(CertificateError::InvalidPurpose.into())
        }
        _ => Ok(()),
    }
}

/// Returns the names and addresses for which a certificate is valid.
fn names(der: &[u8]) -> Vec<String> {
    let Ok(certificate) = parse(der) else { return Vec::new() };
    let Ok(Some(names)) = certificate.subject_alternative_name() else { return Vec::new() };
    let names = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(address) => match **address {
            [a, b, c, d] => Some(std::net::Ipv4Addr::new(a, b, c, d).to_string()),
            _ => {
                let address: [u8; 16] = (*address).try_into().ok()?;
                Some(std::net::Ipv6Addr::from(address).to_string())
            }
        },
        _ => None,
    });
    names.collect()
}

impl OtherServerName {
    /// Returns the reason if a handshake failed because of the name.
    pub(super) fn find(error: &Error) -> Option<&Self> {
        match error {
            Error::InvalidCertificate(CertificateError::Other(OtherError(error))) => {
                error.downcast_ref()
            }
            _ => None,
        }
    }
}

impl From<OtherServerName> for Error {
    fn from(error: OtherServerName) -> Self {
        CertificateError::Other(OtherError(Arc::new(error))).into()
    }
}

impl std::error::Error for OtherServerName {}

impl fmt::Display for OtherServerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the server's certificate is for another name: it is valid for ")?;
        let shown = &self.names[..self.names.len().min(NAMES_SHOWN_MAX)];
        match self.names.len() - shown.len() {
            0 if shown.is_empty() => f.write_str("no name (subjectAltName)"),
            0 => f.write_str(&shown.join(", ")),
            others => write!(f, "{} and {others} others", shown.join(", ")),
        }
    }
}
