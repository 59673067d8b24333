//! Certificates for connections between agents, and for the HTTPS and gRPC interfaces.

use std::path::PathBuf;

use certs::{
    https::TlsVersion,
    store::shared_secret::{SecretSource, SharedSecrets},
};
use serde::{Serialize, Serializer, ser::SerializeMap};

use super::addresses::AgentAddresses;
use crate::config::{
    build::ConfigBuilder,
    keys::{
        ALWAYS_TLS, ConfigKey, NOT_IMPLEMENTED, OBSOLETE,
        ValueKind::{Block, Bool, Secret, Text},
        alias, ignored, used,
    },
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("tls", Block),
    used("tls.shared_secret", Secret).certificate(),
    used("tls.shared_secret_file", Text).certificate(),
    used("tls.defaults", Block),
    used("tls.defaults.ca_file", Text).certificate(),
    used("tls.defaults.ca_path", Text).certificate(),
    used("tls.defaults.ca_key_file", Text),
    used("tls.defaults.cert_file", Text).certificate(),
    used("tls.defaults.key_file", Text).certificate(),
    used("tls.defaults.tls_min_version", Text),
    ignored("tls.defaults.tls_cipher_suites", Text, CIPHER_SUITES),
    used("tls.defaults.verify_incoming", Bool),
    ignored("tls.defaults.verify_outgoing", Bool, ALWAYS_TLS),
    ignored("tls.defaults.verify_server_hostname", Bool, ALWAYS_TLS),
    used("tls.internal_rpc", Block),
    used("tls.internal_rpc.ca_file", Text).certificate(),
    used("tls.internal_rpc.ca_path", Text).certificate(),
    used("tls.internal_rpc.ca_key_file", Text),
    used("tls.internal_rpc.cert_file", Text).certificate(),
    used("tls.internal_rpc.key_file", Text).certificate(),
    ignored("tls.internal_rpc.tls_min_version", Text, TLS_1_3),
    ignored("tls.internal_rpc.tls_cipher_suites", Text, CIPHER_SUITES),
    ignored("tls.internal_rpc.verify_incoming", Bool, ALWAYS_TLS),
    ignored("tls.internal_rpc.verify_outgoing", Bool, ALWAYS_TLS),
    ignored("tls.internal_rpc.verify_server_hostname", Bool, ALWAYS_TLS),
    used("tls.https", Block),
    used("tls.https.ca_file", Text).certificate(),
    used("tls.https.ca_path", Text).certificate(),
    used("tls.https.cert_file", Text).certificate(),
    used("tls.https.key_file", Text).certificate(),
    used("tls.https.verify_incoming", Bool),
    ignored("tls.https.verify_outgoing", Bool, NOT_IMPLEMENTED),
    used("tls.https.tls_min_version", Text),
    ignored("tls.https.tls_cipher_suites", Text, CIPHER_SUITES),
    used("tls.grpc", Block),
    used("tls.grpc.ca_file", Text).certificate(),
    used("tls.grpc.ca_path", Text).certificate(),
    used("tls.grpc.cert_file", Text).certificate(),
    used("tls.grpc.key_file", Text).certificate(),
    used("tls.grpc.tls_min_version", Text),
    ignored("tls.grpc.tls_cipher_suites", Text, CIPHER_SUITES),
    used("tls.grpc.verify_incoming", Bool),
    ignored(
        "tls.grpc.use_auto_cert",
        Bool,
        "gRPC always uses an issued certificate if it has no other one",
    ),
    alias("ca_file", Text, "tls.defaults.ca_file"),
    alias("ca_path", Text, "tls.defaults.ca_path"),
    alias("cert_file", Text, "tls.defaults.cert_file"),
    alias("key_file", Text, "tls.defaults.key_file"),
    alias("tls_min_version", Text, "tls.defaults.tls_min_version"),
    alias("tls_cipher_suites", Text, "tls.defaults.tls_cipher_suites"),
    alias("verify_incoming", Bool, "tls.defaults.verify_incoming"),
    alias("verify_incoming_rpc", Bool, "tls.internal_rpc.verify_incoming"),
    alias("verify_incoming_https", Bool, "tls.https.verify_incoming"),
    alias("verify_outgoing", Bool, "tls.defaults.verify_outgoing"),
    alias("verify_server_hostname", Bool, "tls.internal_rpc.verify_server_hostname"),
    ignored("tls_prefer_server_cipher_suites", Bool, OBSOLETE),
    ignored("server_name", Text, NOT_IMPLEMENTED),
];

const TLS_1_3: &str = "connections between agents always use TLS 1.3";
const CIPHER_SUITES: &str = "Causeway always uses the default cipher suites of its TLS library";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct TlsOptions {
    /// Connections between agents; `None`: shared secret, or development CA of the user.
    pub link: Option<CertificateFiles>,
    pub shared_secret: Option<SharedSecretOptions>,
    #[serde(flatten, serialize_with = "with_prefix")]
    pub https: InterfaceTls,
    /// `None` if `ports.grpc_tls` is not set.
    pub grpc: Option<InterfaceTls>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SharedSecretOptions {
    #[serde(skip)]
    pub source: SecretSource,
    /// CAs that are trusted as well: files, or directories of files.
    pub ca: Vec<PathBuf>,
}

/// The settings of an interface for applications.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct InterfaceTls {
    /// `None`: the certificate that a server has issued, or one of the development CA.
    pub files: Option<CertificateFiles>,
    /// Whether clients need a certificate.
    pub verify_incoming: bool,
    pub min_version: TlsVersion,
}

/// `/v1/agent/self` shows the settings of HTTPS next to each other.
fn with_prefix<S: Serializer>(https: &InterfaceTls, serializer: S) -> Result<S::Ok, S::Error> {
    let mut map = serializer.serialize_map(None)?;
    map.serialize_entry("https", &https.files)?;
    map.serialize_entry("https_verify_incoming", &https.verify_incoming)?;
    map.serialize_entry("https_min_version", &https.min_version)?;
    map.end()
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CertificateFiles {
    /// Certificate chain.
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    /// Trusted CAs: files, or directories of files.
    pub ca: Vec<PathBuf>,
}

impl ConfigBuilder<'_> {
    pub(super) fn tls(&mut self, addresses: Option<&AgentAddresses>) -> TlsOptions {
        let tls = TlsOptions {
            link: self.certificate_files("tls.internal_rpc"),
            shared_secret: self.shared_secret(),
            https: self.interface_tls("tls.https"),
            grpc: addresses
                .filter(|it| !it.grpc_tls.is_empty())
                .map(|_| self.interface_tls("tls.grpc")),
        };
        let Some(addresses) = addresses.filter(|addresses| addresses.tls_http().next().is_some())
        else {
            return tls;
        };
        let has_issued = (self.bool("auto_encrypt.tls") || self.bool("auto_config.enabled"))
            && !self.has_shared_secret();
        match &tls.https.files {
            None if !addresses.are_loopback_only() && self.has_shared_secret() => self.add_rule_violation(
                "ports.https requires tls.https.cert_file and key_file: the shared secret does not \
                 serve HTTPS. Set these files, or remove ports.https",
            ),
            None if !addresses.are_loopback_only() && !has_issued => self.add_rule_violation(
                "ports.https requires tls.https.cert_file and key_file (or tls.defaults): the \
                 development certificate is valid only for agents that other machines cannot reach",
            ),
            Some(pem) if pem.ca.is_empty() && tls.https.verify_incoming => self.add_rule_violation(
                "tls.https.verify_incoming requires tls.https.ca_file or ca_path (or tls.defaults) \
                 to verify client certificates",
            ),
            _ => {}
        }
        tls
    }

    pub(super) fn has_shared_secret(&self) -> bool {
        self.text("tls.shared_secret").or(self.text("tls.shared_secret_file")).is_some()
    }

    fn shared_secret(&mut self) -> Option<SharedSecretOptions> {
        let source = match (self.text("tls.shared_secret"), self.path("tls.shared_secret_file")) {
            (None, None) => return None,
            (None, Some(file)) => Ok(SecretSource::File(file)),
            (Some(text), None) => SharedSecrets::parse(text)
                .map(SecretSource::Value)
                .map_err(|error| error.to_string()),
            (Some(_), Some(_)) => Err("set either the shared secret or its file".to_owned()),
        };
        let location = self.location("tls.shared_secret");
        let source =
            source.map_err(|reason| self.add_rule_violation(format!("{location}: {reason}")));
        Some(SharedSecretOptions {
            source: source.ok()?,
            ca: self.trusted_authorities("tls.internal_rpc"),
        })
    }

    fn interface_tls(&mut self, interface: &str) -> InterfaceTls {
        let verifies = self.optional_bool(&format!("{interface}.verify_incoming"));
        InterfaceTls {
            files: self.certificate_files(interface),
            verify_incoming: verifies.unwrap_or(self.bool("tls.defaults.verify_incoming")),
            min_version: self.min_version(interface),
        }
    }

    /// Returns the oldest TLS version. Names without "v" are those of Consul before 1.12.
    fn min_version(&mut self, interface: &str) -> TlsVersion {
        let own = format!("{interface}.tls_min_version");
        let paths = [own.as_str(), "tls.defaults.tls_min_version"];
        let configured = paths.map(|path| Some((path, self.text(path)?)));
        let Some((path, text)) = configured.into_iter().flatten().next() else {
            return TlsVersion::default();
        };
        match text {
            "TLSv1_3" | "tls13" => TlsVersion::Tls13,
            "TLSv1_2" | "tls12" | "TLS_AUTO" => TlsVersion::Tls12,
            "TLSv1_0" | "tls10" | "TLSv1_1" | "tls11" => {
                self.warn(format!(
                    "{path} is {text:?}: using TLSv1_2, because older versions are not secure"
                ));
                TlsVersion::Tls12
            }
            _ => {
                self.add_bad_value(path, "TLSv1_2 or TLSv1_3", format!("{text:?}"));
                TlsVersion::default()
            }
        }
    }

    /// Returns the certificate files of a section. Each file defaults to that of `tls.defaults`.
    fn certificate_files(&mut self, interface: &str) -> Option<CertificateFiles> {
        let file = |name| self.tls_file(interface, name);
        let ca = self.trusted_authorities(interface);
        match (file("cert_file"), file("key_file")) {
            (Some(cert_file), Some(key_file)) => {
                if ca.is_empty() && interface == "tls.internal_rpc" {
                    self.add_rule_violation(format!(
                        "{interface}: cert_file requires ca_file or ca_path"
                    ));
                }
                Some(CertificateFiles { cert_file, key_file, ca })
            }
            (None, None) => None,
            (Some(_), None) => {
                self.add_rule_violation(format!("{interface}: cert_file requires key_file"));
                None
            }
            (None, Some(_)) => {
                self.add_rule_violation(format!("{interface}: key_file requires cert_file"));
                None
            }
        }
    }

    /// Returns a file of a section of `tls`; the one of `tls.defaults` if it has none.
    pub(super) fn tls_file(&self, interface: &str, name: &str) -> Option<PathBuf> {
        self.path(&format!("{interface}.{name}"))
            .or_else(|| self.path(&format!("tls.defaults.{name}")))
    }

    pub(super) fn trusted_authorities(&self, interface: &str) -> Vec<PathBuf> {
        let files = ["ca_file", "ca_path"].map(|name| self.tls_file(interface, name));
        files.into_iter().flatten().collect()
    }
}
