//! The blocks `auto_encrypt` and `auto_config`: certificates that servers issue to client agents.
//!
//! Both exist on both sides: a client agent requests a certificate, a server issues them. With
//! `auto_config`, the agent proves its identity with a JWT and also gets settings.

use std::path::PathBuf;

use api::acl::Secret;
use lan_agent::sockets::address::split;
use serde::Serialize;
use serde_json::{Map, Value};
use topology::NodeRole;

use super::{addresses::SERVER_PORT, cluster::with_port};
use crate::{
    auto_join::JoinSource,
    config::{
        build::ConfigBuilder,
        keys::{
            ConfigKey, KeySupport,
            ValueKind::{Block, Bool, Secret as SecretText, Text, TextList, TextMap, Time},
            ignored, used,
        },
    },
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("auto_encrypt", Block),
    used("auto_encrypt.allow_tls", Bool),
    used("auto_encrypt.tls", Bool),
    ignored("auto_encrypt.dns_san", TextList, FIXED_NAMES),
    ignored("auto_encrypt.ip_san", TextList, FIXED_NAMES),
    used("auto_config", Block),
    used("auto_config.enabled", Bool),
    used("auto_config.intro_token", SecretText),
    used("auto_config.intro_token_file", Text),
    used("auto_config.server_addresses", TextList).templates(),
    ignored("auto_config.dns_sans", TextList, FIXED_NAMES),
    ignored("auto_config.ip_sans", TextList, FIXED_NAMES),
    used("auto_config.authorization", Block),
    used("auto_config.authorization.enabled", Bool),
    used("auto_config.authorization.static", Block),
    ignored("auto_config.authorization.static.allow_reuse", Bool, REUSABLE_TOKENS),
    used("auto_config.authorization.static.claim_mappings", TextMap),
    used("auto_config.authorization.static.list_claim_mappings", TextMap),
    used("auto_config.authorization.static.claim_assertions", TextList),
    used("auto_config.authorization.static.bound_audiences", TextList),
    used("auto_config.authorization.static.bound_issuer", Text),
    used("auto_config.authorization.static.clock_skew_leeway", Time),
    used("auto_config.authorization.static.expiration_leeway", Time),
    used("auto_config.authorization.static.not_before_leeway", Time),
    used("auto_config.authorization.static.jwks_ca_cert", Text),
    used("auto_config.authorization.static.jwks_url", Text),
    used("auto_config.authorization.static.jwt_supported_algs", TextList),
    used("auto_config.authorization.static.jwt_validation_pub_keys", TextList),
    used("auto_config.authorization.static.oidc_discovery_ca_cert", Text),
    used("auto_config.authorization.static.oidc_discovery_url", Text),
];

const FIXED_NAMES: &str =
    "the servers issue certificates for the name of the node, localhost and the loopback addresses";
const REUSABLE_TOKENS: &str = "agents can use a JWT until it expires";

/// Block that describes how to verify a JWT.
const JWT: &str = "auto_config.authorization.static.";

/// The sources of the keys that sign a JWT. Exactly one must be set.
const JWT_KEY_SOURCES: [&str; 3] = ["jwks_url", "jwt_validation_pub_keys", "oidc_discovery_url"];

/// Key and certificate that a client agent obtained, in its data directory.
pub const CERTIFICATE_FILE: &str = "agent-certificate.pem";

/// How a client agent obtains its certificate: `auto_encrypt.tls` or `auto_config.enabled`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ClientEnrolment {
    /// Trusted CAs: files, or directories of files.
    pub ca: Vec<PathBuf>,
    /// Servers to ask, as `host:port` with the port of the server link (see [`server_addresses`]).
    pub servers: Vec<String>,
    /// Provide further servers.
    pub sources: Vec<JoinSource>,
    /// Only for `auto_config`, which also returns settings.
    pub intro_token: Option<IntroToken>,
}

/// The JWT of `auto_config`.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum IntroToken {
    Text(#[serde(skip)] Secret),
    /// Read for each attempt.
    File(PathBuf),
}

/// How a server issues certificates: `auto_encrypt.allow_tls` or `auto_config.authorization.enabled`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CertificateIssuance {
    /// Trusted CAs: files, or directories of files.
    pub ca: Vec<PathBuf>,
    /// Private key of one of the CAs.
    pub ca_key_file: PathBuf,
    /// Whether agents can use an ACL token (`auto_encrypt.allow_tls`).
    pub auto_encrypt: bool,
    /// Whether agents can also use a JWT, and how it is verified.
    pub authorization: Option<JwtAuthorization>,
}

/// `auto_config.authorization.static`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct JwtAuthorization {
    /// Its settings with their names in the configuration, except for `claim_assertions`.
    #[serde(skip)]
    pub settings: Value,
    /// Conditions for the claims. `${node}` stands for the name of the agent.
    pub claim_assertions: Vec<String>,
}

/// Returns the addresses of the server links from addresses to join the LAN pool, whose port is
/// another one.
pub fn server_addresses(join: &[String], port: u16) -> Vec<String> {
    let hosts = join.iter().filter_map(|address| Some(split(address, port)?.0));
    let with_port = |host: &str| {
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    };
    hosts.map(with_port).collect()
}

impl ConfigBuilder<'_> {
    /// Returns how a client agent obtains its certificate; `None` if it is configured.
    pub(super) fn enrolment(&mut self) -> Option<ClientEnrolment> {
        let port = self.port("ports.server").unwrap_or(SERVER_PORT);
        let (addresses, sources) = self.join_entries("auto_config.server_addresses");
        let intro_token = self.intro_token();
        match (self.bool("auto_encrypt.tls"), self.bool("auto_config.enabled")) {
            (false, false) => None,
            (true, false) if self.has_shared_secret() => {
                self.warn("auto_encrypt.tls has no effect: the agent has a shared secret");
                None
            }
            (false, true) if self.has_shared_secret() => {
                self.add_rule_violation(
                    "auto_config.enabled and a shared secret are mutually exclusive: remove the secret \
                     (CAUSEWAY_SHARED_SECRET or tls.shared_secret) from this agent, or remove \
                     auto_config and set retry_join, encrypt and the ACL tokens yourself",
                );
                None
            }
            (true, false) => {
                let ca = self.check_enrolment("auto_encrypt.tls")?;
                let (join, sources) = self.join_entries("retry_join");
                let servers = server_addresses(&join, port);
                let missing = "auto_encrypt.tls requires retry_join with the addresses of servers";
                self.reject_if(servers.is_empty() && sources.is_empty(), missing);
                Some(ClientEnrolment { ca, servers, sources, intro_token: None })
            }
            (false, true) => {
                let ca = self.check_enrolment("auto_config.enabled")?;
                let missing = "auto_config.enabled requires auto_config.server_addresses";
                self.reject_if(addresses.is_empty() && sources.is_empty(), missing);
                if intro_token.is_none() {
                    self.add_rule_violation(
                        "auto_config.enabled requires auto_config.intro_token, intro_token_file or \
                         the environment variable CONSUL_INTRO_TOKEN",
                    );
                }
                let servers = addresses.iter().map(|address| with_port(address, port)).collect();
                Some(ClientEnrolment { ca, servers, sources, intro_token })
            }
            (true, true) => {
                self.add_rule_violation(
                    "auto_encrypt.tls and auto_config.enabled are mutually exclusive",
                );
                None
            }
        }
    }

    /// Checks what both ways to obtain a certificate require. Returns the trusted CAs; `None` if the
    /// agent has a certificate, which takes precedence, as in Consul.
    fn check_enrolment(&mut self, key: &str) -> Option<Vec<PathBuf>> {
        if self.role == NodeRole::Server || self.dev {
            self.add_rule_violation(format!(
                "{key} is only for client agents with a data_dir: servers need certificate files"
            ));
        }
        if self.tls_file("tls.internal_rpc", "cert_file").is_some() {
            self.warn(format!(
                "{key} has no effect: the agent has a certificate. To get one from the servers, remove \
                 cert_file and key_file from tls.defaults and tls.internal_rpc"
            ));
            return None;
        }
        let ca = self.trusted_authorities("tls.internal_rpc");
        if ca.is_empty() {
            self.add_rule_violation(format!(
                "{key} requires tls.defaults.ca_file or ca_path, to verify the servers"
            ));
        }
        Some(ca)
    }

    fn intro_token(&mut self) -> Option<IntroToken> {
        let file = self.path("auto_config.intro_token_file").map(IntroToken::File);
        let text = self.text("auto_config.intro_token");
        // As in Consul, the text takes precedence.
        if text.is_some() && file.is_some() {
            self.warn(format!(
                "auto_config.intro_token_file has no effect, because {} sets the token",
                self.location("auto_config.intro_token")
            ));
        }
        text.map(|text| IntroToken::Text(Secret::new(text))).or(file)
    }

    /// Returns how a server issues certificates; `None` if it does not.
    pub(super) fn issuance(&mut self) -> Option<CertificateIssuance> {
        let ca = self.trusted_authorities("tls.internal_rpc");
        let ca_key_file = self.tls_file("tls.internal_rpc", "ca_key_file");
        let authorization = self.jwt_authorization();
        let auto_encrypt = self.bool("auto_encrypt.allow_tls");
        let key = match (auto_encrypt, &authorization) {
            (true, _) => "auto_encrypt.allow_tls",
            (false, Some(_)) => "auto_config.authorization.enabled",
            (false, None) => return None,
        };
        if self.role == NodeRole::Client {
            self.add_rule_violation(format!("{key} requires 'server = true'"));
            return None;
        }
        if self.has_shared_secret() && ca_key_file.is_none() && authorization.is_none() {
            self.warn(format!(
                "{key} has no effect without ca_key_file: give client agents the shared secret"
            ));
            return None;
        }
        let Some(ca_key_file) = ca_key_file.filter(|_| !ca.is_empty()) else {
            self.add_rule_violation(format!(
                "{key} requires tls.defaults.ca_key_file, the private key of the CA in \
                 tls.defaults.ca_file, to sign certificates"
            ));
            return None;
        };
        Some(CertificateIssuance { ca, ca_key_file, auto_encrypt, authorization })
    }

    /// `None` if agents cannot authenticate with a JWT.
    fn jwt_authorization(&mut self) -> Option<JwtAuthorization> {
        let mut settings = Map::new();
        for (key, name) in KEYS.iter().filter_map(|key| Some((key, key.path.strip_prefix(JWT)?))) {
            if key.support == KeySupport::Used
                && name != "claim_assertions"
                && let Some(value) = self.value(key.path)
            {
                settings.insert(name.to_owned(), value.to_json());
            }
        }
        let claim_assertions = self.texts("auto_config.authorization.static.claim_assertions");
        if !self.bool("auto_config.authorization.enabled") {
            return None;
        }
        if JWT_KEY_SOURCES.iter().filter(|name| settings.contains_key(**name)).count() != 1 {
            self.add_rule_violation(format!(
                "auto_config.authorization.static requires exactly one of {}",
                JWT_KEY_SOURCES.join(", ")
            ));
        }
        Some(JwtAuthorization { settings: settings.into(), claim_assertions })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_of_the_lan_pool_is_replaced() {
        let join = ["10.0.0.1", "10.0.0.2:8301", "consul.example:9", "::1", "[::2]:8301", ""];
        let found = server_addresses(&join.map(str::to_owned), 8300);
        let expected =
            ["10.0.0.1:8300", "10.0.0.2:8300", "consul.example:8300", "[::1]:8300", "[::2]:8300"];
        assert_eq!(found, expected);
    }
}
