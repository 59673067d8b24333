//! Certificates from a secret that all agents share, for federations without a CA.
//!
//! ```text
//! secret ── HKDF-SHA256 (RFC 5869) ──▶ Ed25519 key of the authority ──▶ certificate for a random key of the node
//! ```
//!
//! Every holder of the secret derives the same authority, and can therefore act as any node. Of several
//! secrets, the first one signs and all are trusted. Authorities in files are trusted as well, and a certificate in
//! files takes precedence. So a federation can change the secret, or move to a CA, one node at a time.

use std::path::PathBuf;

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use base64::{Engine, engine::general_purpose::STANDARD};
use time::OffsetDateTime;
use x509_parser::parse_x509_certificate;

use crate::{
    ca::{Authority, CertificateSubject},
    error::CertError,
    pem,
    store::{KeyFiles, PemBundle},
};

/// Certificates are public, so a shorter secret could be guessed offline.
const SECRET_LEN_MIN: usize = 32;

/// Bytes in a full line of `openssl rand -base64` and of `base64`, which break longer output into lines.
const FULL_LINE_LENS: [usize; 2] = [48, 57];

/// A change of the secret needs two.
const SECRETS_MAX: usize = 4;

/// A node renews its certificate after half of this time.
const CERTIFICATE_DAYS: u32 = 30;

/// Agents with another value derive another authority, and reject each other.
const SALT: &[u8] = b"causeway shared secret 1";

/// One or more secrets. Never printed.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("hidden")]
pub struct SharedSecrets(Vec<Vec<u8>>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecretSource {
    Value(SharedSecrets),
    /// Read again as often as certificate files.
    File(PathBuf),
}

/// Where a node with a shared secret gets its keys.
#[derive(Debug, Clone)]
pub struct SecretKeys {
    pub secrets: SecretSource,
    pub subject: CertificateSubject,
    /// Further trusted authorities: files, or directories of files.
    pub authorities: Vec<PathBuf>,
    /// With these, the secrets only verify other nodes.
    pub files: Option<KeyFiles>,
}

impl SharedSecrets {
    /// Parses secrets in base64, separated by commas or white space.
    pub fn parse(text: &str) -> Result<Self, CertError> {
        let parts: Result<Vec<_>, _> = text.split(',').map(decode_lines).collect();
        let reason = match parts.map(|parts| parts.concat()) {
            Err(_) => "is not base64".to_owned(),
            Ok(secrets) if secrets.is_empty() => "is empty".to_owned(),
            Ok(secrets) if secrets.len() > SECRETS_MAX => {
                format!("lists more than {SECRETS_MAX} secrets")
            }
            Ok(secrets) if secrets.iter().any(|secret| secret.len() < SECRET_LEN_MIN) => {
                format!("is shorter than {SECRET_LEN_MIN} bytes")
            }
            Ok(secrets) => return Ok(Self(secrets)),
        };
        Err(CertError::SharedSecret { reason })
    }

    fn authorities(&self) -> Result<Vec<Authority>, CertError> {
        self.0.iter().map(|secret| derive_authority(secret)).collect()
    }
}

impl SecretKeys {
    /// Returns the keys to use now. They contain the `current` certificate unless it must be replaced.
    pub(crate) fn read(
        &self,
        current: Option<&PemBundle>,
        now: OffsetDateTime,
    ) -> Result<PemBundle, CertError> {
        let derived = match &self.secrets {
            SecretSource::Value(secrets) => secrets.authorities()?,
            SecretSource::File(path) => SharedSecrets::parse(&pem::read(path)?)?.authorities()?,
        };
        let signer = derived.first().ok_or(CertError::NoAuthority)?;
        let own = match (&self.files, current) {
            (Some(files), _) => files.read()?,
            (None, Some(current)) if is_fresh(current, signer, now)? => current.clone(),
            (None, _) => {
                let issued = signer.issue(&self.subject, now, CERTIFICATE_DAYS)?;
                PemBundle {
                    certificates: issued.certificate_pem,
                    key: issued.key_pem,
                    authorities: Vec::new(),
                }
            }
        };
        let mut authorities = pem::authorities(&self.authorities)?;
        authorities.extend(derived.iter().map(|authority| authority.certificate_pem().to_owned()));
        Ok(PemBundle { authorities, ..own })
    }
}

/// Decodes a secret from each word. A word that is too short for a secret continues a full line before it.
fn decode_lines(text: &str) -> Result<Vec<Vec<u8>>, base64::DecodeError> {
    let mut secrets: Vec<Vec<u8>> = Vec::new();
    for word in text.split_whitespace() {
        let bytes = STANDARD.decode(word)?;
        match secrets.last_mut() {
            Some(line) if bytes.len() < SECRET_LEN_MIN && FULL_LINE_LENS.contains(&line.len()) => {
                line.extend(bytes);
            }
            _ => secrets.push(bytes),
        }
    }
    Ok(secrets)
}

fn derive_authority(secret: &[u8]) -> Result<Authority, CertError> {
    let extracted = Salt::new(HKDF_SHA256, SALT).extract(secret);
    let expand = |purpose: &[u8]| {
        let mut bytes = [0; 32];
        let filled = extracted
            .expand(&[purpose], HKDF_SHA256)
            .and_then(|material| material.fill(&mut bytes));
        filled.map(|()| bytes).map_err(|_| rcgen::Error::RingUnspecified)
    };
    let id = u64::from_be_bytes(*expand(b"name")?.first_chunk().expect("32 bytes contain 8"));
    Authority::from_seed(&format!("Causeway shared secret {id:016x}"), &expand(b"key")?)
}

/// Returns whether a certificate is from `signer`, and in the first half of its validity period.
fn is_fresh(keys: &PemBundle, signer: &Authority, now: OffsetDateTime) -> Result<bool, CertError> {
    let chain = pem::certificates(&keys.certificates, "the node's certificate")?;
    let Some(Ok((_, certificate))) = chain.first().map(|der| parse_x509_certificate(der)) else {
        return Ok(false);
    };
    let issuer = certificate
        .issuer()
        .iter_common_name()
        .next()
        .and_then(|attribute| attribute.as_str().ok());
    let start = certificate.validity().not_before.to_datetime();
    let renewal = start + time::Duration::days(CERTIFICATE_DAYS.into()) / 2;
    Ok(issuer == Some(&signer.validity()?.common_name) && (start..renewal).contains(&now))
}

#[cfg(test)]
mod tests {
    use topology::NodeRole;

    use super::*;
    use crate::{
        identity::{Identity, IdentityDomains},
        store::{KeyStore, ReloadOutcome, WallClock},
    };

    fn keys(secrets: &[u8]) -> SecretKeys {
        let secrets = SharedSecrets(secrets.iter().map(|byte| vec![*byte; 32]).collect());
        let me = Identity::new("dc1".parse().unwrap(), NodeRole::Server, "s1".parse().ok());
        SecretKeys {
            secrets: SecretSource::Value(secrets),
            subject: CertificateSubject::new(me),
            authorities: Vec::new(),
            files: None,
        }
    }

    /// The expected values are from the Python package cryptography.
    #[test]
    fn all_versions_derive_the_same_authority() {
        let authority = derive_authority(&[1; 32]).unwrap();
        assert_eq!(
            authority.validity().unwrap().common_name,
            "Causeway shared secret c307164acb16b740"
        );
        let key = pem::signing_key(authority.key_pem()).unwrap();
        assert_eq!(
            STANDARD.encode(key.public_key_raw()),
            "DbYXMtLHvKfAwrjP5ONJDWZdKiVoqQcE63ARXKbXuTE="
        );
    }

    #[test]
    fn only_the_first_secret_signs() {
        let now = WallClock::System.now();
        let old = keys(&[1]).read(None, now).unwrap();
        let both = keys(&[1, 2]).read(Some(&old), now).unwrap();
        assert_eq!((&both.certificates, both.authorities.len()), (&old.certificates, 2));
        assert_ne!(keys(&[2, 1]).read(Some(&both), now).unwrap().certificates, old.certificates);
    }

    #[tokio::test(start_paused = true)]
    async fn certificate_is_renewed_after_half_of_its_time() {
        let clock = WallClock::Simulated {
            start: WallClock::System.now(),
            at: tokio::time::Instant::now(),
        };
        let store = KeyStore::from_secret(keys(&[1]), IdentityDomains::new(None), clock).unwrap();
        for (days, expected) in [
            (14, ReloadOutcome::Unchanged),
            (1, ReloadOutcome::Changed),
            (1, ReloadOutcome::Unchanged),
        ] {
            tokio::time::advance(std::time::Duration::from_hours(24 * days)).await;
            assert_eq!(store.reload().unwrap(), expected);
        }
    }

    #[test]
    fn line_break_within_a_secret_is_ignored() {
        let long = STANDARD.encode([1; 64]);
        for width in [64, 76] {
            let (line, rest) = long.split_at(width);
            let parsed = SharedSecrets::parse(&format!("{line}\n{rest}\n")).unwrap();
            assert_eq!(parsed.0, [[1; 64]]);
            assert!(SharedSecrets::parse(&format!("{line},{rest}")).is_err());
            assert_eq!(SharedSecrets::parse(&format!("{line}\n{line}")).unwrap().0.len(), 2);
        }
    }

    #[test]
    fn weak_secrets_are_rejected() {
        let valid = STANDARD.encode([1; 32]);
        assert_eq!(
            SharedSecrets::parse(&format!("{valid}, {valid}\n{valid}\n")).unwrap().0.len(),
            3
        );
        for (text, expected) in [
            ("\n".to_owned(), "is empty"),
            ("change-me".to_owned(), "is not base64"),
            (format!("{valid},{}", STANDARD.encode([1; 31])), "shorter than 32 bytes"),
            (format!("{valid},").repeat(5), "more than 4"),
        ] {
            assert!(SharedSecrets::parse(&text).unwrap_err().to_string().contains(expected));
        }
    }
}
