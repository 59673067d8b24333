//! Certificate authority and the certificates that it issues.
//!
//! An [`Authority`] is a self-signed certificate with its key. Its PEM files are compatible with
//! Consul's tools, which only read ECDSA keys in SEC 1 form; both SEC 1 and PKCS #8 are accepted as
//! input. Issued certificates contain datacenter, role and node ([`Identity`]) and can be used for
//! both sides of a TLS connection; the role determines the holder's permissions, not the key usage.
//! The current time is passed by the caller.

mod constraints;
mod revocation;
mod signing_request;

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
};

use aws_lc_rs::{
    encoding::{AsDer, EcPrivateKeyRfc5915Der},
    signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, Ed25519KeyPair},
};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use rustls::pki_types::DnsName;
use time::{Duration, OffsetDateTime};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

use self::constraints::NamePermissions;
pub use self::signing_request::SigningRequest;
use crate::{
    error::CertError,
    identity::{CAUSEWAY_DOMAIN, Identity},
    pem,
};

/// Certificates are backdated, so that nodes whose clocks are slow accept them at once.
const BACKDATE: Duration = Duration::hours(1);

/// Type of a key pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum KeyAlgorithm {
    /// ECDSA on P-256 with SHA-256, like Consul's tools.
    #[default]
    EcdsaP256,
    /// Ed25519. Its signatures have a constant length, so simulations are reproducible.
    Ed25519,
}

/// Validity period, serial number and common name of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateValidity {
    pub not_before: OffsetDateTime,
    pub not_after: OffsetDateTime,
    /// In hexadecimal.
    pub serial: String,
    /// Empty if the certificate has none.
    pub common_name: String,
}

/// Additional subject alternative name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum San {
    Dns(String),
    Ip(IpAddr),
}

#[derive(Debug, Clone)]
pub struct CertificateSubject {
    pub identity: Identity,
    /// Domain of the DNS names, Consul's `-domain`.
    pub domain: String,
    pub sans: Vec<San>,
}

#[derive(Clone)]
pub struct IssuedCertificate {
    pub certificate_pem: String,
    /// PEM: SEC 1 for ECDSA, PKCS #8 for Ed25519.
    pub key_pem: String,
    pub validity: CertificateValidity,
}

pub struct Authority {
    certificate_pem: String,
    key: KeyPair,
    key_pem: String,
    algorithm: KeyAlgorithm,
    constraints: NamePermissions,
}

impl KeyAlgorithm {
    /// Generates a key pair; also returns it as PEM.
    pub(crate) fn generate(self) -> Result<(KeyPair, String), CertError> {
        match self {
            KeyAlgorithm::EcdsaP256 => {
                let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
                let text =
                    pem::encode_block("EC PRIVATE KEY", to_sec1(key.serialized_der())?.as_ref());
                Ok((key, text))
            }
            KeyAlgorithm::Ed25519 => {
                let key = KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
                let text = pem::encode_block("PRIVATE KEY", key.serialized_der());
                Ok((key, text))
            }
        }
    }
}

/// Converts an ECDSA key from PKCS #8 to SEC 1, which includes the curve.
fn to_sec1(pkcs8: &[u8]) -> Result<EcPrivateKeyRfc5915Der<'static>, CertError> {
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, pkcs8);
    let der = key.ok().and_then(|key| key.private_key().as_der().ok());
    Ok(der.ok_or(rcgen::Error::CouldNotParseKeyPair)?)
}

impl San {
    fn general_name(&self) -> Result<SanType, CertError> {
        Ok(match self {
            San::Dns(name) => SanType::DnsName(ia5_string(name)?),
            San::Ip(addr) => SanType::IpAddress(*addr),
        })
    }
}

impl CertificateSubject {
    /// Uses the domain `causeway` and no additional names.
    pub fn new(identity: Identity) -> Self {
        Self { identity, domain: CAUSEWAY_DOMAIN.to_owned(), sans: Vec::new() }
    }

    /// Adds the names and addresses by which programs on the same machine reach the node.
    pub fn with_local_names(mut self) -> Self {
        self.sans.extend([
            San::Dns("localhost".to_owned()),
            San::Ip(Ipv4Addr::LOCALHOST.into()),
            San::Ip(Ipv6Addr::LOCALHOST.into()),
        ]);
        self
    }

    fn params(&self, now: OffsetDateTime, days: u32) -> Result<CertificateParams, CertError> {
        let mut params = params(&self.identity.dns(&self.domain), now, days)?;
        params.subject_alt_names = self.names()?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        Ok(params)
    }

    fn names(&self) -> Result<Vec<SanType>, CertError> {
        let role = self.identity.dns(&self.domain);
        let node = self.identity.node.as_ref().map(|node| format!("{node}.{role}"));
        // The URI contains all node names.
        let node = node.filter(|name| DnsName::try_from(name.as_str()).is_ok());
        let mut names = Vec::new();
        for name in node.into_iter().chain([role]) {
            names.push(SanType::DnsName(ia5_string(&name)?));
        }
        if let Some(uri) = self.identity.uri() {
            names.push(SanType::URI(ia5_string(&uri)?));
        }
        for san in &self.sans {
            names.push(san.general_name()?);
        }
        Ok(names)
    }
}

pub(crate) fn ia5_string(name: &str) -> Result<rcgen::string::Ia5String, CertError> {
    name.try_into().map_err(|_| CertError::Name { name: name.to_owned() })
}

impl Authority {
    /// Creates an authority with a common name that is valid for `days`.
    pub fn create(
        name: &str,
        algorithm: KeyAlgorithm,
        now: OffsetDateTime,
        days: u32,
    ) -> Result<Self, CertError> {
        Self::create_with_uri(name, algorithm, now, days, &[], None)
    }

    /// Creates an authority that can only issue certificates for the DNS names in `permitted` and
    /// their subdomains; for all names if the list is empty. `uri` is a subject alternative name,
    /// such as `spiffe://CLUSTER.consul`.
    pub fn create_with_uri(
        name: &str,
        algorithm: KeyAlgorithm,
        now: OffsetDateTime,
        days: u32,
        permitted: &[String],
        uri: Option<&str>,
    ) -> Result<Self, CertError> {
        let constraints = NamePermissions::new(permitted)?;
        let (key, key_pem) = algorithm.generate()?;
        let mut params = params(name, now, days)?;
        params.name_constraints = constraints.extension();
        if let Some(uri) = uri {
            params.subject_alt_names = vec![SanType::URI(ia5_string(uri)?)];
        }
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::CrlSign,
        ];
        let certificate_pem = params.self_signed(&key)?.pem();
        Ok(Self { certificate_pem, key, key_pem, algorithm, constraints })
    }

    /// Creates an authority that never expires. The same name and Ed25519 seed give the same certificate.
    pub(crate) fn from_seed(name: &str, seed: &[u8; 32]) -> Result<Self, CertError> {
        let der =
            Ed25519KeyPair::from_seed_unchecked(seed).ok().and_then(|key| key.to_pkcs8v1().ok());
        let key_pem = pem::encode_block(
            "PRIVATE KEY",
            der.ok_or(rcgen::Error::CouldNotParseKeyPair)?.as_ref(),
        );
        let mut params =
            params_until(name, rcgen::date_time_ymd(2000, 1, 1), rcgen::date_time_ymd(9999, 1, 1))?;
        params.serial_number = Some(SerialNumber::from(1));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Self::load(&params.self_signed(&pem::signing_key(&key_pem)?)?.pem(), &key_pem)
    }

    /// Loads an authority from its certificate and key in PEM form (PKCS #8 or SEC 1).
    pub fn load(certificate_pem: &str, key_pem: &str) -> Result<Self, CertError> {
        let key = pem::signing_key(key_pem)?;
        let algorithm = if key.algorithm() == &rcgen::PKCS_ED25519 {
            KeyAlgorithm::Ed25519
        } else {
            KeyAlgorithm::EcdsaP256
        };
        let der = pem::certificates(certificate_pem, "the authority's certificate")?;
        let first = der.first().map(|der| der.as_ref()).unwrap_or_default();
        let (_, certificate) =
            parse_x509_certificate(first).map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
        if certificate.public_key().subject_public_key.data.as_ref() != key.public_key_raw() {
            return Err(CertError::KeyMismatch);
        }
        let constraints = NamePermissions::from_certificate(&certificate)?;
        let certificate_pem = certificate_pem.to_owned();
        let key_pem = key_pem.to_owned();
        Ok(Self { certificate_pem, key, key_pem, algorithm, constraints })
    }

    pub fn read(certificate: &Path, key: &Path) -> Result<Self, CertError> {
        Self::load(&pem::read(certificate)?, &pem::read(key)?)
    }

    /// Loads the authority with this key from files or directories of trusted authorities. Only the
    /// owner may have access to the key.
    pub fn find(authorities: &[PathBuf], key: &Path) -> Result<Self, CertError> {
        pem::check_permissions(key, 0o600)?;
        let key_pem = pem::read(key)?;
        for text in pem::authorities(authorities)? {
            for der in pem::certificates(&text, "the authority file")? {
                match Self::load(&pem::encode_block("CERTIFICATE", &der), &key_pem) {
                    Err(CertError::KeyMismatch) => {}
                    loaded => return loaded,
                }
            }
        }
        Err(CertError::UnknownAuthorityKey { path: key.to_owned() })
    }

    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the private key as PEM, in the form in which it was loaded or as
    /// [`IssuedCertificate::key_pem`].
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Writes certificate and key to two new files; only the owner can read the key. Existing files
    /// are not replaced.
    pub fn write(&self, certificate: &Path, key: &Path) -> Result<(), CertError> {
        pem::write_private(key, &self.key_pem)?;
        pem::write_public(certificate, &self.certificate_pem)
    }

    pub fn validity(&self) -> Result<CertificateValidity, CertError> {
        CertificateValidity::from_pem(&self.certificate_pem)
    }

    /// Issues a certificate with a new key that is valid for `days`.
    pub fn issue(
        &self,
        subject: &CertificateSubject,
        now: OffsetDateTime,
        days: u32,
    ) -> Result<IssuedCertificate, CertError> {
        self.issue_with_new_key(subject.params(now, days)?)
    }

    /// Certifies the key of a request for `days`, at most until the authority expires. Returns the
    /// certificate as PEM. Only `subject` determines its content.
    pub fn certify(
        &self,
        request: &SigningRequest,
        subject: &CertificateSubject,
        now: OffsetDateTime,
        days: u32,
    ) -> Result<String, CertError> {
        let mut params = subject.params(now, days)?;
        params.not_after = params.not_after.min(self.valid_until(now)?);
        self.sign(params, request.public_key())
    }

    /// Returns when the authority expires; an error if it has.
    pub(crate) fn valid_until(&self, now: OffsetDateTime) -> Result<OffsetDateTime, CertError> {
        let until = self.validity()?.not_after;
        if until <= now { Err(CertError::AuthorityExpired { until }) } else { Ok(until) }
    }

    /// Issues a certificate without an identity, for clients of the HTTPS interface. It can't be
    /// used for links.
    pub fn issue_for_tool(
        &self,
        name: &str,
        sans: &[San],
        now: OffsetDateTime,
        days: u32,
    ) -> Result<IssuedCertificate, CertError> {
        let mut params = params(name, now, days)?;
        params.subject_alt_names = vec![SanType::DnsName(ia5_string(name)?)];
        for san in sans {
            params.subject_alt_names.push(san.general_name()?);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue_with_new_key(params)
    }

    /// Issues certificates despite its constraints, like someone who stole the key.
    #[cfg(any(test, feature = "fixtures"))]
    pub fn without_constraints(self) -> Self {
        Self { constraints: NamePermissions::default(), ..self }
    }

    /// Creates an intermediate CA below this authority.
    #[cfg(any(test, feature = "fixtures"))]
    pub fn intermediate(&self, name: &str, now: OffsetDateTime, until: OffsetDateTime) -> Self {
        let (key, key_pem) =
            self.algorithm.generate().expect("the algorithm has made a key before");
        let mut params = params_until(name, now, until).expect("the test passes a valid period");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = self.sign_as_given(params, &key).expect("an authority can sign");
        Self::load(&certificate, &key_pem).expect("the certificate was made for this key")
    }

    fn issue_with_new_key(
        &self,
        params: CertificateParams,
    ) -> Result<IssuedCertificate, CertError> {
        let (key, key_pem) = self.algorithm.generate()?;
        let certificate_pem = self.sign(params, &key)?;
        let validity = CertificateValidity::from_pem(&certificate_pem)?;
        Ok(IssuedCertificate { certificate_pem, key_pem, validity })
    }

    /// Returns the certificate of a key as PEM.
    fn sign(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<String, CertError> {
        self.constraints.check(&params.subject_alt_names)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        self.sign_as_given(params, key)
    }

    pub(crate) fn sign_as_given(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<String, CertError> {
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_ca_cert_pem(&self.certificate_pem, &self.key)?;
        Ok(params.signed_by(key, &issuer)?.pem())
    }
}

fn params(
    common_name: &str,
    now: OffsetDateTime,
    days: u32,
) -> Result<CertificateParams, CertError> {
    let until = now.checked_add(Duration::days(i64::from(days)));
    params_until(common_name, now, until.ok_or(CertError::Validity { days })?)
}

pub(crate) fn params_until(
    common_name: &str,
    now: OffsetDateTime,
    until: OffsetDateTime,
) -> Result<CertificateParams, CertError> {
    let mut params = CertificateParams::default();
    params.not_before = now.saturating_sub(BACKDATE);
    params.not_after = until;
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    params.distinguished_name = name;
    params.serial_number = Some(SerialNumber::from_slice(&serial()?));
    Ok(params)
}

/// Generates a serial number: 128 random bits, positive (RFC 5280, section 4.1.2.2).
fn serial() -> Result<[u8; 16], CertError> {
    let mut serial = [0; 16];
    aws_lc_rs::rand::fill(&mut serial).map_err(|_| rcgen::Error::RingUnspecified)?;
    serial[0] = serial[0] & 0x7f | 0x40;
    Ok(serial)
}

impl CertificateValidity {
    /// Reads the first certificate of a PEM text.
    pub fn from_pem(certificate_pem: &str) -> Result<Self, CertError> {
        let der = pem::certificates(certificate_pem, "the certificate")?;
        Self::from_der(der.first().map(|der| der.as_ref()).unwrap_or_default())
    }

    pub fn from_der(der: &[u8]) -> Result<Self, CertError> {
        let (_, certificate) =
            parse_x509_certificate(der).map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
        Ok(Self::from_parsed(&certificate))
    }

    pub(crate) fn from_parsed(certificate: &X509Certificate<'_>) -> Self {
        let common_name = certificate.subject().iter_common_name().next();
        Self {
            not_before: certificate.validity().not_before.to_datetime(),
            not_after: certificate.validity().not_after.to_datetime(),
            serial: format!("{:x}", certificate.tbs_certificate.serial),
            common_name: common_name
                .and_then(|name| name.as_str().ok())
                .unwrap_or_default()
                .to_owned(),
        }
    }
}

impl IssuedCertificate {
    /// Writes certificate and key to two new files; only the owner can read the key. Existing files
    /// are not replaced.
    pub fn write(&self, certificate: &Path, key: &Path) -> Result<(), CertError> {
        pem::write_private(key, &self.key_pem)?;
        pem::write_public(certificate, &self.certificate_pem)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use topology::{Datacenter, NodeName, NodeRole};

    use super::*;
    use crate::identity::IdentityDomains;

    fn now() -> OffsetDateTime {
        OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap()
    }

    fn server(node: Option<&str>) -> Identity {
        let node = node.map(|node| NodeName::new(node).unwrap());
        Identity::new(Datacenter::new("dc1").unwrap(), NodeRole::Server, node)
    }

    fn identity_of(issued: &IssuedCertificate) -> Identity {
        let der = pem::certificates(&issued.certificate_pem, "").unwrap();
        Identity::from_certificate(&der[0], &IdentityDomains::default()).unwrap()
    }

    #[test]
    fn certificates_contain_their_identity() {
        let authority = Authority::create("test", KeyAlgorithm::EcdsaP256, now(), 10).unwrap();
        for node in [None, Some("web.Rack-1")] {
            let subject = CertificateSubject::new(server(node));
            let issued = authority.issue(&subject, now(), 5).unwrap();
            assert_eq!(identity_of(&issued), server(node));
            assert_eq!(issued.validity.not_after, now() + Duration::days(5));
            assert_eq!(issued.validity.common_name, "server.dc1.causeway");
        }
    }

    #[test]
    fn an_authority_can_be_read_back() {
        let home = tempfile::tempdir().unwrap();
        let certificate = home.path().join("ca.pem");
        let key = home.path().join("ca-key.pem");
        for algorithm in [KeyAlgorithm::EcdsaP256, KeyAlgorithm::Ed25519] {
            let authority = Authority::create("test", algorithm, now(), 10).unwrap();
            authority.write(&certificate, &key).unwrap();
            assert!(authority.write(&certificate, &key).is_err(), "existing files were replaced");
            let mode = std::fs::metadata(&key).unwrap().permissions().mode() & 0o777;
            assert_eq!(mode, 0o600);
            let loaded = Authority::read(&certificate, &key).unwrap();
            assert_eq!(loaded.algorithm, algorithm);
            assert_eq!(loaded.key_pem(), authority.key_pem());
            loaded.issue(&CertificateSubject::new(server(None)), now(), 5).unwrap();
            std::fs::remove_file(&certificate).unwrap();
            std::fs::remove_file(&key).unwrap();
        }
    }

    #[test]
    fn the_key_must_match_the_authority() {
        let make = || Authority::create("test", KeyAlgorithm::EcdsaP256, now(), 10).unwrap();
        let error = Authority::load(make().certificate_pem(), make().key_pem()).err().unwrap();
        assert!(matches!(error, CertError::KeyMismatch), "{error}");
    }

    #[test]
    fn ecdsa_keys_are_written_as_sec1() {
        let authority = Authority::create("test", KeyAlgorithm::EcdsaP256, now(), 10).unwrap();
        let issued = authority.issue(&CertificateSubject::new(server(None)), now(), 5).unwrap();
        // SEC 1, section C.4: version 1, 32 bytes of key, the curve's name, the public key.
        let head = "-----BEGIN EC PRIVATE KEY-----\nMHcCAQEEI";
        for key in [authority.key_pem(), &issued.key_pem] {
            assert!(key.starts_with(head), "not in SEC 1 form");
            assert_eq!(key.lines().count(), 5);
            let der = pem::private_key(key, "").unwrap();
            let der = der.secret_der();
            let curve = [0xa0, 10, 6, 8, 42, 134, 72, 206, 61, 3, 1, 7];
            assert!(der.len() == 121 && der[39..51] == curve);
        }
    }

    #[test]
    fn a_constrained_authority_issues_only_permitted_names() {
        let permitted = ["causeway".to_owned(), "localhost".to_owned()];
        let made = Authority::create_with_uri(
            "test",
            KeyAlgorithm::EcdsaP256,
            now(),
            10,
            &permitted,
            None,
        )
        .unwrap();
        let read = Authority::load(made.certificate_pem(), made.key_pem()).unwrap();
        for authority in [made, read] {
            let mut subject = CertificateSubject::new(server(Some("a")));
            subject.sans = vec![San::Dns("localhost".to_owned()), San::Ip([127, 0, 0, 1].into())];
            authority.issue(&subject, now(), 5).unwrap();
            subject.sans.push(San::Dns("www.example.com".to_owned()));
            let error = authority.issue(&subject, now(), 5).err().unwrap();
            assert_eq!(
                error.to_string(),
                "the authority can only issue certificates for causeway, localhost and subdomains, not for \"www.example.com\""
            );
        }
    }

    #[test]
    fn an_out_of_range_validity_is_rejected() {
        let error =
            Authority::create("test", KeyAlgorithm::EcdsaP256, now(), u32::MAX).err().unwrap();
        assert!(matches!(error, CertError::Validity { .. }), "{error}");
    }
}
