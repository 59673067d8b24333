//! Writes the credentials and configuration files of a run: gossip key, certificate authority, node
//! certificates.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use certs::{
    ca::{Authority, CertificateSubject, CertificateValidity, KeyAlgorithm, San},
    identity::Identity,
};
use host::files;
use serde_json::Value;
use time::OffsetDateTime;

use crate::processes::{
    config::{self, NodeCredentials, NodeTlsFiles},
    error::ProcessesError,
    layout::{FederationLayout, NodeLayout},
    process::CONFIG_FILE,
    services,
};

/// Certificates are valid longer than any run.
const VALID_DAYS: u32 = 365;
pub(super) const VALIDITY: Duration = Duration::from_hours(24 * VALID_DAYS as u64);

/// Certificates of an earlier run are reused if they remain valid for this time.
const REMAINING_VALIDITY_MIN: Duration = Duration::from_hours(24 * 30);

const CERTIFICATE: &str = "ca.pem";
const KEY: &str = "ca-key.pem";

/// Writes the certificates and configuration files of all nodes. Updates those of an earlier run.
pub(super) fn write(
    layout: &FederationLayout,
    gossip_key: &str,
    issuer: Option<&mut CertificateIssuer>,
) -> Result<(), ProcessesError> {
    for node in &layout.nodes {
        let tls = issuer.as_ref().map(|issuer| issuer.ensure_certificate(node)).transpose()?;
        let credentials = NodeCredentials { gossip_key: gossip_key.to_owned(), tls };
        write_config(&node.dir, &config::render(node, layout, &credentials))?;
    }
    for gateway in &layout.gateways {
        write_config(&gateway.dir, &config::render_gateway(gateway, layout))?;
    }
    if let Some(issuer) = issuer {
        issuer.may_have_issued = true;
    }
    write_services(layout)
}

/// Writes the configuration of the service instances. Proxies have none, and only get a directory for their logs.
pub(crate) fn write_services(layout: &FederationLayout) -> Result<(), ProcessesError> {
    for instance in &layout.instances {
        write_config(&instance.dir, &services::render(instance))?;
    }
    layout.proxies.iter().try_for_each(|proxy| {
        let path = proxy.dir.clone();
        files::create_dir(&path).map_err(|source| ProcessesError::File { path, source })
    })
}

/// Generates a gossip key, in base64.
pub(crate) fn new_gossip_key() -> String {
    STANDARD.encode(rand::random::<[u8; 32]>())
}

/// The certificate authority of a run. Its private key is stored only if another run in the
/// directory may need it.
#[derive(derive_more::Debug)]
#[debug("Issuer {{ file: {file:?} }}")]
pub(crate) struct CertificateIssuer {
    authority: Authority,
    /// Certificates of the trusted authorities; several during a rotation.
    trusted: Vec<String>,
    file: PathBuf,
    key_file: Option<PathBuf>,
    now: OffsetDateTime,
    /// Whether nodes may already have certificates of this authority.
    may_have_issued: bool,
}

impl CertificateIssuer {
    /// Creates an authority and writes its certificate.
    pub(crate) fn create(dir: &Path, now: OffsetDateTime) -> Result<Self, ProcessesError> {
        Self::install(create_authority(now)?, dir, None, now)
    }

    /// Loads the authority of an earlier run, or creates one and stores its key in the directory.
    pub(super) fn load_or_create(dir: &Path, now: OffsetDateTime) -> Result<Self, ProcessesError> {
        let key_file = dir.join(KEY);
        // An unusable authority is replaced: all its nodes are stopped and get new certificates.
        let previous = Authority::read(&dir.join(CERTIFICATE), &key_file).ok();
        let previous = previous.filter(|previous| is_long_lived(previous.certificate_pem(), now));
        let may_have_issued = previous.is_some();
        let authority = previous.map_or_else(|| create_authority(now), Ok)?;
        Ok(Self { may_have_issued, ..Self::install(authority, dir, Some(key_file), now)? })
    }

    /// Makes an authority the only trusted one, and writes its files.
    fn install(
        authority: Authority,
        dir: &Path,
        key_file: Option<PathBuf>,
        now: OffsetDateTime,
    ) -> Result<Self, ProcessesError> {
        let trusted = vec![authority.certificate_pem().to_owned()];
        let file = dir.join(CERTIFICATE);
        let issuer = Self { authority, trusted, file, key_file, now, may_have_issued: false };
        issuer.write_trusted()?;
        Ok(issuer)
    }

    /// Issues a certificate unless the node has a valid one.
    fn ensure_certificate(&self, node: &NodeLayout) -> Result<NodeTlsFiles, ProcessesError> {
        let files = NodeTlsFiles::in_dir(&node.dir, self.file.clone());
        let previous = fs::read_to_string(&files.cert).ok().filter(|_| self.may_have_issued);
        let is_valid = previous.is_some_and(|previous| is_long_lived(&previous, self.now));
        if is_valid && files.key.exists() { Ok(files) } else { self.issue(node) }
    }

    pub(crate) fn issue(&self, node: &NodeLayout) -> Result<NodeTlsFiles, ProcessesError> {
        self.issue_until(node, self.now + VALIDITY)
    }

    /// Replaces the certificate of a node by one that expires at `end`.
    pub(super) fn issue_until(
        &self,
        node: &NodeLayout,
        end: OffsetDateTime,
    ) -> Result<NodeTlsFiles, ProcessesError> {
        let identity = Identity::new(node.dc.clone(), node.role, Some(node.name.clone()));
        let mut subject = CertificateSubject::new(identity);
        subject.sans.push(San::Ip(node.ip.into()));
        let files = NodeTlsFiles::in_dir(&node.dir, self.file.clone());
        let issued = self
            .authority
            .issue(&subject, end - VALIDITY, VALID_DAYS)
            .map_err(|source| ProcessesError::Certificates { source })?;
        // The node reads both files when one changes, and keeps the old pair until they match.
        replace_file(&files.key, issued.key_pem.as_bytes())?;
        replace_file(&files.cert, issued.certificate_pem.as_bytes())?;
        Ok(files)
    }

    /// Creates a new authority. Nodes trust both until [`Self::retire_old`].
    pub(super) fn rotate(&mut self, now: OffsetDateTime) -> Result<(), ProcessesError> {
        self.authority = create_authority(now)?;
        self.now = now;
        self.trusted.push(self.authority.certificate_pem().to_owned());
        self.write_trusted()
    }

    /// Removes all but the newest authority from the trusted ones.
    pub(super) fn retire_old(&mut self) -> Result<(), ProcessesError> {
        self.trusted = vec![self.authority.certificate_pem().to_owned()];
        self.write_trusted()
    }

    fn write_trusted(&self) -> Result<(), ProcessesError> {
        if let Some(file) = &self.key_file {
            replace_file(file, self.authority.key_pem().as_bytes())?;
        }
        replace_file(&self.file, self.trusted.concat().as_bytes())
    }
}

/// Whether a certificate remains valid longer than any run.
fn is_long_lived(certificate_pem: &str, now: OffsetDateTime) -> bool {
    CertificateValidity::from_pem(certificate_pem)
        .is_ok_and(|it| it.not_after > now + REMAINING_VALIDITY_MIN)
}

fn create_authority(now: OffsetDateTime) -> Result<Authority, ProcessesError> {
    Authority::create("Causeway topology", KeyAlgorithm::EcdsaP256, now, VALID_DAYS)
        .map_err(|source| ProcessesError::Certificates { source })
}

/// Writes the configuration of a node, gateway or service instance into its directory.
pub(crate) fn write_config(dir: &Path, config: &Value) -> Result<(), ProcessesError> {
    replace_file(&dir.join(CONFIG_FILE), format!("{config:#}\n").as_bytes())
}

/// Replaces a file atomically. Creates its directory if necessary. Only the owner can read both.
pub(crate) fn replace_file(path: &Path, bytes: &[u8]) -> Result<(), ProcessesError> {
    let created = path.parent().map_or(Ok(()), files::create_dir);
    created
        .and_then(|()| files::replace(path, bytes))
        .map_err(|source| ProcessesError::File { path: path.to_owned(), source })
}
