//! The configuration of an auth method, with Consul's fields and defaults.

use std::time::Duration;

use api::rpc::RpcError;
use primitives::duration;
use serde_json::{Map, Value};

use super::{VerifiedIdentity, jwt::JwtIssuer, kubernetes::KubernetesCluster};

/// Limits for the lifetime of tokens, as in Consul.
const TOKEN_TTL_MIN: Duration = Duration::from_secs(60);
const TOKEN_TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// How clients prove their identity, and which kind of token they get.
#[derive(Debug, Clone)]
pub struct AuthMethod {
    pub name: String,
    /// Lifetime of the tokens; `None` if they do not expire.
    pub token_ttl: Option<Duration>,
    pub locality: TokenLocality,
    pub(super) provider: IdentityProvider,
}

/// Where the tokens of an auth method are valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenLocality {
    /// In the datacenter of the login.
    Local,
    /// In all datacenters. Only the primary one creates such auth methods, and keeps them after a promotion.
    Global,
}

#[derive(Debug, Clone)]
pub(super) enum IdentityProvider {
    Jwt(JwtIssuer),
    Kubernetes(KubernetesCluster),
}

impl AuthMethod {
    /// Parses the JSON of an auth method with Consul's field names.
    pub fn parse(record: &Value) -> Result<Self, RpcError> {
        let invalid = |reason: String| RpcError::Bad(format!("Invalid Auth Method: {reason}"));
        Self::from_record(record).map_err(invalid)
    }

    fn from_record(record: &Value) -> Result<Self, String> {
        let text = |name: &str| record[name].as_str().unwrap_or_default();
        let locality = match text("TokenLocality") {
            "" | "local" => TokenLocality::Local,
            "global" => TokenLocality::Global,
            other => return Err(format!("TokenLocality: {other:?} is neither local nor global")),
        };
        let none = Map::new();
        let config = record["Config"].as_object().unwrap_or(&none);
        let in_config = |reason: String| format!("Config: {reason}");
        let provider = match text("Type") {
            "jwt" => IdentityProvider::Jwt(JwtIssuer::parse(config).map_err(in_config)?),
            "kubernetes" => {
                IdentityProvider::Kubernetes(KubernetesCluster::parse(config).map_err(in_config)?)
            }
            "oidc" => {
                return Err("Type: \"oidc\" is not supported, because it needs a browser: use \
                            \"jwt\" with OIDCDiscoveryURL to accept tokens of the same provider"
                    .to_owned());
            }
            other => return Err(format!("Type: {other:?} is neither jwt nor kubernetes")),
        };
        let token_ttl = parse_token_ttl(&record["MaxTokenTTL"])?;
        Ok(Self { name: text("Name").to_owned(), token_ttl, locality, provider })
    }

    /// Returns an identity with the same text in every value, to check binding rules.
    pub(super) fn example_identity(&self, value: &str) -> VerifiedIdentity {
        match &self.provider {
            IdentityProvider::Jwt(issuer) => issuer.claim_mappings.example_identity(value),
            IdentityProvider::Kubernetes(_) => KubernetesCluster::identity(value, value, value),
        }
    }
}

/// Parses a duration in Go's format or nanoseconds; zero stands for tokens that do not expire.
fn parse_token_ttl(value: &Value) -> Result<Option<Duration>, String> {
    let invalid = |reason: &dyn std::fmt::Display| format!("MaxTokenTTL: {reason}");
    let ttl = match value {
        Value::String(text) if !text.is_empty() => {
            duration::parse(text).map_err(|error| invalid(&error))?
        }
        Value::Number(nanos) => {
            let nanos = nanos.as_u64().ok_or_else(|| invalid(&"expected a duration"))?;
            Duration::from_nanos(nanos)
        }
        _ => Duration::ZERO,
    };
    if ttl.is_zero() {
        return Ok(None);
    }
    let given = ttl;
    let min = TOKEN_TTL_MIN;
    let max = TOKEN_TTL_MAX;
    let [given, min, max] = [given, min, max].map(duration::format);
    match ttl {
        ttl if ttl > TOKEN_TTL_MAX => Err(format!("MaxTokenTTL {given} cannot be more than {max}")),
        ttl if ttl < TOKEN_TTL_MIN => Err(format!("MaxTokenTTL {given} cannot be less than {min}")),
        ttl => Ok(Some(ttl)),
    }
}
