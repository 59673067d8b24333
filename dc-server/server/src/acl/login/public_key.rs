//! Public keys and certificates in the configuration of auth methods.

use jsonwebtoken::DecodingKey;
use x509_parser::{
    oid_registry::{OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519},
    pem::{Pem, parse_x509_pem},
    prelude::FromDer,
    x509::SubjectPublicKeyInfo,
};

/// Parses the public key in a PEM text, or that of a certificate.
pub(super) fn parse(text: &str) -> Result<DecodingKey, String> {
    let invalid = || "expected a PEM public key: RSA, P-256, P-384 or Ed25519".to_owned();
    let (_, pem) = parse_x509_pem(text.as_bytes()).map_err(|_| invalid())?;
    let key = if pem.label == "CERTIFICATE" {
        pem.parse_x509().ok().and_then(|it| from_info(&it.tbs_certificate.subject_pki))
    } else {
        let parsed = SubjectPublicKeyInfo::from_der(&pem.contents).ok();
        parsed.and_then(|(_, key)| from_info(&key))
    };
    key.ok_or_else(invalid)
}

/// Checks that a PEM text has certificates, and nothing else.
pub(super) fn check_certificates(text: &str) -> Result<(), String> {
    let mut count = 0;
    for pem in Pem::iter_from_buffer(text.as_bytes()) {
        match pem {
            Ok(pem) if pem.parse_x509().is_ok() => count += 1,
            _ => return Err("expected certificates in PEM format".to_owned()),
        }
    }
    if count == 0 { Err("expected certificates in PEM format".to_owned()) } else { Ok(()) }
}

fn from_info(info: &SubjectPublicKeyInfo<'_>) -> Option<DecodingKey> {
    /// Length of an uncompressed point on P-256 and P-384.
    const POINT_LENS: [usize; 2] = [65, 97];
    let algorithm = &info.algorithm.algorithm;
    let key = &info.subject_public_key.data;
    if *algorithm == OID_PKCS1_RSAENCRYPTION {
        Some(DecodingKey::from_rsa_der(key))
    } else if *algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY && POINT_LENS.contains(&key.len()) {
        Some(DecodingKey::from_ec_der(key))
    } else if *algorithm == OID_SIG_ED25519 {
        Some(DecodingKey::from_ed_der(key))
    } else {
        None
    }
}
