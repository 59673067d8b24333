//! The block `acl`: access control, and the tokens that the agent uses itself.
//!
//! | configuration | ACLs, as in Consul |
//! | --- | --- |
//! | `acl.enabled` is set | as configured |
//! | only `acl_datacenter`, the older name of `primary_datacenter` | enabled |
//! | other keys, nothing | disabled |

use std::time::Duration;

use api::{
    acl::{AclSettings, DefaultPolicy, DownPolicy, Secret},
    token_name::TokenName,
};
use lan_agent::tokens::TokenValues;
use primitives::duration;
use serde::{Serialize, Serializer};
use serde_json::{Map, json};

use crate::config::{
    build::ConfigBuilder,
    keys::{
        ConfigKey, ENTERPRISE, OBSOLETE,
        ValueKind::{Block, Bool, Raw, Secret as SecretText, Text, Time},
        alias, ignored, used,
    },
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("acl", Block),
    used("acl.enabled", Bool),
    used("acl.bootstrap_sha256", Text),
    used("acl.default_policy", Text),
    used("acl.down_policy", Text),
    used("acl.policy_ttl", Time).default_time(TTL),
    used("acl.role_ttl", Time).default_time(TTL),
    used("acl.token_ttl", Time).default_time(TTL),
    used("acl.enable_key_list_policy", Bool),
    used("acl.enable_mesh_gateway_policy", Bool),
    used("acl.enable_token_persistence", Bool),
    used("acl.enable_token_replication", Bool).default_true(),
    ignored("acl.msp_disable_bootstrap", Bool, ENTERPRISE),
    used("acl.tokens", Block),
    used("acl.tokens.agent", SecretText).reloadable(),
    used("acl.tokens.agent_recovery", SecretText).reloadable(),
    used("acl.tokens.config_file_service_registration", SecretText).reloadable(),
    used("acl.tokens.default", SecretText).reloadable(),
    used("acl.tokens.dns", SecretText).reloadable(),
    used("acl.tokens.initial_management", SecretText),
    ignored("acl.tokens.replication", SecretText, REPLICATION_BY_CERTIFICATE),
    ignored("acl.tokens.managed_service_provider", Raw, ENTERPRISE),
    alias("acl.tokens.master", SecretText, "acl.tokens.initial_management"),
    alias("acl.tokens.agent_master", SecretText, "acl.tokens.agent_recovery"),
    alias("acl_datacenter", Text, "primary_datacenter"),
    alias("acl_default_policy", Text, "acl.default_policy"),
    alias("acl_down_policy", Text, "acl.down_policy"),
    alias("acl_agent_master_token", SecretText, "acl.tokens.agent_recovery"),
    alias("acl_agent_token", SecretText, "acl.tokens.agent"),
    alias("acl_master_token", SecretText, "acl.tokens.initial_management"),
    alias("acl_replication_token", SecretText, "acl.tokens.replication"),
    alias("acl_token", SecretText, "acl.tokens.default"),
    alias("acl_ttl", Time, "acl.token_ttl"),
    alias("acl_enable_key_list_policy", Bool, "acl.enable_key_list_policy"),
    alias("enable_acl_replication", Bool, "acl.enable_token_replication"),
    ignored("acl_disabled_ttl", Time, OBSOLETE),
    ignored("acl_enforce_version_8", Bool, OBSOLETE),
];

const REPLICATION_BY_CERTIFICATE: &str =
    "servers prove to each other with their certificates that they may replicate ACLs";

/// How long agents cache the permissions of a token, as in Consul.
const TTL: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AclOptions {
    pub settings: AclSettings,
    /// The first leader of the primary datacenter creates a token with this secret and all
    /// permissions. Empty: none is created.
    pub initial_management: Secret,
    /// The SHA-256 hash of the only secret that a first bootstrap accepts. `None` accepts any.
    pub bootstrap_sha256: Option<String>,
    /// Tokens for requests of the agent itself.
    pub tokens: TokenValues,
    /// Whether tokens that are set through the API are saved in the data directory.
    pub token_persistence: bool,
}

/// Shows `hidden` instead of secrets, and omits tokens that are not set.
impl Serialize for AclOptions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { settings, initial_management, bootstrap_sha256, tokens, token_persistence } =
            self;
        let own = TokenName::ALL.map(|name| (name.as_str(), tokens.get(name)));
        let all = own.into_iter().chain([("initial_management", initial_management)]);
        let tokens: Map<_, _> = all
            .filter(|(_, token)| !token.is_empty())
            .map(|(name, _)| (name.to_owned(), "hidden".into()))
            .collect();
        let shown = json!({
            "enabled": settings.enabled,
            "bootstrap_sha256": bootstrap_sha256,
            "default_policy": settings.default_policy.as_str(),
            "down_policy": settings.down_policy.as_str(),
            "token_ttl": duration::format(settings.token_ttl),
            "enable_key_list_policy": settings.enable_key_list_policy,
            "enable_mesh_gateway_policy": settings.enable_mesh_gateway_policy,
            "enable_token_persistence": token_persistence,
            "tokens": tokens,
        });
        shown.serialize(serializer)
    }
}

impl ConfigBuilder<'_> {
    pub(super) fn acl(&mut self) -> AclOptions {
        let enabled = self.optional_bool("acl.enabled");
        let implied = self.settings.alias_location("acl_datacenter");
        if let (Some(location), None) = (implied, enabled) {
            self.warn(format!(
                "{location}: acl_datacenter enables ACLs: when you replace it, also set acl.enabled = true"
            ));
        }
        let default_policy =
            self.one_of("acl.default_policy", DefaultPolicy::ALL, DefaultPolicy::as_str);
        if default_policy == DefaultPolicy::Deny && enabled.is_none() && implied.is_none() {
            let location = self.location("acl.default_policy");
            self.add_rule_violation(format!(
                "{location}: acl.default_policy is \"deny\", but ACLs are off, so all requests would be \
                 permitted: add acl {{ enabled = true }}, or acl {{ enabled = false }} to keep them off"
            ));
        }
        if !self.bool("acl.enable_token_replication") {
            let location = self.location("acl.enable_token_replication");
            self.warn(format!(
                "{location}: acl.enable_token_replication = false has no effect: tokens are always \
                 replicated together with policies and roles"
            ));
        }
        // Agents cache a token together with its policies and roles, so the shortest limit applies.
        let ttls = ["acl.token_ttl", "acl.policy_ttl", "acl.role_ttl"];
        AclOptions {
            settings: AclSettings {
                enabled: enabled.unwrap_or(implied.is_some()),
                default_policy,
                down_policy: self.one_of("acl.down_policy", DownPolicy::ALL, DownPolicy::as_str),
                token_ttl: ttls.map(|path| self.duration(path)).into_iter().min().unwrap_or(TTL),
                enable_key_list_policy: self.bool("acl.enable_key_list_policy"),
                enable_mesh_gateway_policy: self.bool("acl.enable_mesh_gateway_policy"),
            },
            initial_management: self.secret("acl.tokens.initial_management"),
            bootstrap_sha256: self.parse("acl.bootstrap_sha256", parse_sha256),
            tokens: TokenValues {
                default: self.secret("acl.tokens.default"),
                agent: self.secret("acl.tokens.agent"),
                agent_recovery: self.secret("acl.tokens.agent_recovery"),
                replication: Secret::default(),
                config_file_service_registration: self
                    .secret("acl.tokens.config_file_service_registration"),
                dns: self.secret("acl.tokens.dns"),
            },
            token_persistence: self.bool("acl.enable_token_persistence"),
        }
    }

    fn secret(&self, path: &str) -> Secret {
        Secret::new(self.text(path).unwrap_or_default())
    }
}

fn parse_sha256(text: &str) -> Result<String, String> {
    if text.len() == 64 && text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(text.to_ascii_lowercase());
    }
    Err("expected 64 hexadecimal digits, as from `printf %s SECRET | sha256sum`".to_owned())
}
