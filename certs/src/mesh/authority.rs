//! Issues the certificates of the service mesh.
//!
//! Keys are created where they are used ([`MeshKey`]); only their public part is sent to the issuer.
//! No certificate outlives its issuer. Intermediates have no limit for the path length, so that a
//! datacenter can cross-sign a new root when the key of the old one is lost with the primary.

pub mod constraints;

use std::{sync::Arc, time::Duration};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyUsagePurpose, PublicKeyData, SanType,
    SubjectPublicKeyInfo,
};
use rustls::{RootCertStore, crypto::aws_lc_rs::default_provider, server::WebPkiClientVerifier};
use time::OffsetDateTime;
use topology::Datacenter;
use x509_parser::{
    certificate::X509Certificate, der_parser::asn1_rs::Tag, extensions::ParsedExtension,
    parse_x509_certificate, public_key::PublicKey,
};

use super::identity::ServiceIdentity;
use crate::{
    ca::{Authority, KeyAlgorithm, ia5_string, params_until},
    error::CertError,
    pem,
    store::unix_time,
};

/// Longest common name (RFC 5280, appendix A.1).
const COMMON_NAME_LEN_MAX: usize = 64;

/// A new ECDSA key on P-256.
pub struct MeshKey {
    /// In SEC 1 form.
    pub private_pem: String,
    /// A SubjectPublicKeyInfo.
    pub public_der: Vec<u8>,
}

/// A root or an intermediate with its key.
pub struct MeshAuthority(Authority);

/// What the API shows of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateDetails {
    /// SHA-1 of the certificate. Like the next two, bytes in hexadecimal with colons.
    pub fingerprint: String,
    pub serial: String,
    pub key_id: String,
    pub common_name: String,
    /// `ec` or `rsa`, and the size in bits.
    pub key: (&'static str, usize),
    pub not_before: OffsetDateTime,
    pub not_after: OffsetDateTime,
}

impl MeshKey {
    pub fn generate() -> Result<Self, CertError> {
        let (key, private_pem) = KeyAlgorithm::EcdsaP256.generate()?;
        Ok(Self { private_pem, public_der: key.subject_public_key_info() })
    }
}

impl MeshAuthority {
    /// Creates a self-signed root.
    pub fn create_root(
        trust_domain: &str,
        now: OffsetDateTime,
        ttl: Duration,
    ) -> Result<Self, CertError> {
        let (key, key_pem) = KeyAlgorithm::EcdsaP256.generate()?;
        let name = unique_name("Causeway Mesh Root", &key.subject_public_key_info());
        let params = authority_params(&name, trust_domain, now, now + ttl)?;
        Self::load(&params.self_signed(&key)?.pem(), &key_pem)
    }

    /// Loads the first certificate of a PEM text with its key.
    pub fn load(certificate_pem: &str, key_pem: &str) -> Result<Self, CertError> {
        let certificate_pem =
            pem::encode_block("CERTIFICATE", &first_certificate(certificate_pem)?);
        Authority::load(&certificate_pem, key_pem).map(Self)
    }

    pub fn certificate_pem(&self) -> &str {
        self.0.certificate_pem()
    }

    pub fn key_pem(&self) -> &str {
        self.0.key_pem()
    }

    /// Checks that a root of another origin can issue intermediates.
    pub fn check_root(&self) -> Result<(), CertError> {
        let der = first_certificate(self.certificate_pem())?;
        let certificate = parse(&der)?;
        if subject(&certificate)?.iter().count() < certificate.subject().iter_attributes().count() {
            // rcgen keeps one value for each type, so it could not name the root as the issuer.
            let reason = "its subject repeats an attribute, such as DC or OU: \
                          issue a CA certificate with another subject for the mesh";
            return Err(CertError::UnsuitableRoot(reason));
        }
        let constraints = certificate.basic_constraints().ok().flatten();
        let usage = certificate.key_usage().ok().flatten();
        let purposes = certificate.extended_key_usage().ok().flatten();
        let reason =
            match constraints.map(|basic| (basic.value.ca, basic.value.path_len_constraint)) {
                None | Some((false, _)) => "it is not the certificate of a CA (CA:TRUE)",
                Some((true, Some(0))) => "its path length of 0 permits no intermediates",
                _ if usage.is_some_and(|usage| !usage.value.key_cert_sign()) => {
                    "its key usage does not include keyCertSign"
                }
                _ if purposes
                    .is_some_and(|usage| !(usage.value.server_auth && usage.value.client_auth)) =>
                {
                    "its extended key usage does not include both serverAuth and clientAuth"
                }
                _ => return Ok(()),
            };
        Err(CertError::UnsuitableRoot(reason))
    }

    /// Issues the intermediate of a datacenter. Like the next two, returns the certificate as PEM.
    pub fn sign_intermediate(
        &self,
        public_der: &[u8],
        (trust_domain, dc): (&str, &Datacenter),
        now: OffsetDateTime,
        ttl: Duration,
    ) -> Result<String, CertError> {
        let name = unique_name(&format!("Causeway Mesh {dc}"), public_der);
        self.sign(authority_params(&name, trust_domain, now, now + ttl)?, public_der, now)
    }

    /// Issues a leaf. `host_names` are DNS names for clients outside of the mesh.
    pub fn sign_leaf_for_hosts(
        &self,
        public_der: &[u8],
        identity: &ServiceIdentity,
        host_names: &[String],
        now: OffsetDateTime,
        ttl: Duration,
    ) -> Result<String, CertError> {
        let name: String = identity.service.chars().take(COMMON_NAME_LEN_MAX).collect();
        let mut params = params_until(&name, now, now + ttl)?;
        params.subject_alt_names = vec![SanType::URI(ia5_string(&identity.to_string())?)];
        for name in host_names {
            params.subject_alt_names.push(SanType::DnsName(ia5_string(name)?));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params, public_der, now)
    }

    /// Certifies the name and the key of another root, so that peers that only trust this authority
    /// accept its certificates.
    pub fn cross_sign(
        &self,
        root_pem: &str,
        trust_domain: &str,
        now: OffsetDateTime,
    ) -> Result<String, CertError> {
        let der = first_certificate(root_pem)?;
        let root = parse(&der)?;
        let until = root.validity().not_after.to_datetime();
        let mut params = authority_params("", trust_domain, now, until)?;
        params.distinguished_name = subject(&root)?;
        if let Some(id) = key_id(&root) {
            params.key_identifier_method = KeyIdMethod::PreSpecified(id.to_vec());
        }
        self.sign(params, root.public_key().raw, now)
    }

    fn sign(
        &self,
        mut params: CertificateParams,
        public_der: &[u8],
        now: OffsetDateTime,
    ) -> Result<String, CertError> {
        params.not_after = params.not_after.min(self.0.valid_until(now)?);
        self.0.sign_as_given(params, &SubjectPublicKeyInfo::from_der(public_der)?)
    }
}

impl CertificateDetails {
    /// Reads the first certificate of a PEM text.
    pub fn from_pem(certificate_pem: &str) -> Result<Self, CertError> {
        let der = first_certificate(certificate_pem)?;
        let certificate = parse(&der)?;
        let name = certificate.subject().iter_common_name().next();
        let key = certificate.public_key().parsed();
        Ok(Self {
            fingerprint: hex(digest(&SHA1_FOR_LEGACY_USE_ONLY, &der).as_ref()),
            serial: hex(certificate.raw_serial()),
            key_id: hex(key_id(&certificate).unwrap_or_default()),
            common_name: name
                .and_then(|attribute| attribute.as_str().ok())
                .unwrap_or_default()
                .to_owned(),
            key: match key {
                Ok(key @ PublicKey::RSA(_)) => ("rsa", key.key_size()),
                key => ("ec", key.map_or(0, |key| key.key_size())),
            },
            not_before: certificate.validity().not_before.to_datetime(),
            not_after: certificate.validity().not_after.to_datetime(),
        })
    }
}

/// Verifies a leaf with its chain like a peer that trusts `roots_pem`, and returns its identity.
pub fn verify_leaf(
    chain_pem: &str,
    roots_pem: &str,
    now: OffsetDateTime,
) -> Result<ServiceIdentity, CertError> {
    let unusable = |source| CertError::Unusable { what: "the leaf certificate", source };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(pem::certificates(roots_pem, "the list of roots")?);
    let builder =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(default_provider()));
    let verifier = builder.build().map_err(|_| CertError::NoAuthority)?;
    let chain = pem::certificates(chain_pem, "the chain")?;
    verifier.verify_client_cert(&chain[0], &chain[1..], unix_time(now)).map_err(unusable)?;
    ServiceIdentity::from_certificate(&chain[0]).map_err(|_| CertError::NoServiceIdentity)
}

fn authority_params(
    name: &str,
    trust_domain: &str,
    now: OffsetDateTime,
    until: OffsetDateTime,
) -> Result<CertificateParams, CertError> {
    let mut params = params_until(name, now, until)?;
    params.subject_alt_names = vec![SanType::URI(ia5_string(&format!("spiffe://{trust_domain}"))?)];
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
    ];
    Ok(params)
}

/// Appends a hash of the key: verifiers find the issuer of a certificate by its name.
fn unique_name(prefix: &str, public_der: &[u8]) -> String {
    let suffix = format!(" {:08x}", primitives::hash::short_hash(public_der));
    prefix.chars().take(COMMON_NAME_LEN_MAX - suffix.len()).chain(suffix.chars()).collect()
}

/// Returns the subject of a certificate with its encoding: verifiers compare the bytes.
fn subject(certificate: &X509Certificate<'_>) -> Result<DistinguishedName, CertError> {
    let unsuitable = || CertError::UnsuitableRoot("its subject has an unusual encoding");
    let mut name = DistinguishedName::new();
    for attribute in certificate.subject().iter_attributes() {
        let oid: Vec<u64> = attribute.attr_type().iter().ok_or_else(unsuitable)?.collect();
        let text = attribute.as_str().map_err(|_| unsuitable())?;
        let value = match attribute.attr_value().header.tag() {
            Tag::PrintableString => DnValue::PrintableString(text.try_into()?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into()?),
            _ => DnValue::Utf8String(text.to_owned()),
        };
        name.push(DnType::from_oid(&oid), value);
    }
    Ok(name)
}

fn key_id<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    })
}

fn first_certificate(text: &str) -> Result<Vec<u8>, CertError> {
    Ok(pem::certificates(text, "the certificate")?.swap_remove(0).to_vec())
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertError> {
    Ok(parse_x509_certificate(der).map_err(|_| rcgen::Error::CouldNotParseCertificate)?.1)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOMAIN: &str = "x.consul";
    const DAY: Duration = Duration::from_hours(24);

    fn now() -> OffsetDateTime {
        OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap()
    }

    fn web() -> ServiceIdentity {
        let trust_domain = DOMAIN.to_owned();
        let service = "web".to_owned();
        ServiceIdentity { trust_domain, dc: Datacenter::new("dc1").unwrap(), service }
    }

    fn root() -> MeshAuthority {
        MeshAuthority::create_root(DOMAIN, now(), DAY * 10).unwrap()
    }

    fn intermediate(root: &MeshAuthority) -> MeshAuthority {
        let key = MeshKey::generate().unwrap();
        let signed = root.sign_intermediate(&key.public_der, (DOMAIN, &web().dc), now(), DAY * 5);
        MeshAuthority::load(&signed.unwrap(), &key.private_pem).unwrap()
    }

    fn chain(signer: &MeshAuthority, ttl: Duration) -> String {
        let key = MeshKey::generate().unwrap();
        signer.sign_leaf_for_hosts(&key.public_der, &web(), &[], now(), ttl).unwrap()
            + signer.certificate_pem()
    }

    #[test]
    fn a_leaf_is_only_valid_with_its_root_and_until_its_issuer_expires() {
        let other = root();
        let root = root();
        let leaf = chain(&intermediate(&root), DAY * 100);
        assert_eq!(verify_leaf(&leaf, root.certificate_pem(), now()).unwrap(), web());
        assert!(verify_leaf(&leaf, other.certificate_pem(), now()).is_err());
        assert_eq!(CertificateDetails::from_pem(&leaf).unwrap().not_after, now() + DAY * 5);
        assert!(verify_leaf(&leaf, root.certificate_pem(), now() + DAY * 6).is_err());
    }

    #[test]
    fn a_root_or_its_intermediate_cross_signs_the_next_root() {
        let old = root();
        let new = root();
        let leaf = chain(&intermediate(&new), DAY);
        let by_root = old.cross_sign(new.certificate_pem(), DOMAIN, now()).unwrap();
        let signer = intermediate(&old);
        let by_intermediate = signer.cross_sign(new.certificate_pem(), DOMAIN, now()).unwrap();
        for cross_signed in [by_root, by_intermediate + signer.certificate_pem()] {
            for trusted in [&old, &new] {
                let chain = format!("{leaf}{cross_signed}");
                assert_eq!(verify_leaf(&chain, trusted.certificate_pem(), now()).unwrap(), web());
            }
        }
    }

    #[test]
    fn a_leaf_is_not_a_root() {
        let key = MeshKey::generate().unwrap();
        let root = root();
        let leaf = root.sign_leaf_for_hosts(&key.public_der, &web(), &[], now(), DAY).unwrap();
        let error = MeshAuthority::load(&leaf, &key.private_pem).unwrap().check_root().unwrap_err();
        assert!(error.to_string().contains("not the certificate of a CA"), "{error}");
        root.check_root().unwrap();
    }
}
