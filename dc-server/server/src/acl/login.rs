//! Login: exchanges the credentials of another system for a token.
//!
//! ```text
//! bearer token ──verify, AuthMethod──▶ VerifiedIdentity ──bind, BindingRules──▶ Bindings ──▶ token
//!                  │
//!                  ├─ jwt: public keys of the issuer
//!                  └─ kubernetes: the TokenReview API
//! ```
//!
//! An [`AuthMethod`] defines who may log in, its [`BindingRule`]s define what the token permits. The
//! leader verifies credentials before the token is written. A login without a matching rule is
//! denied, so that there are no tokens without permissions. Errors explain why a login failed, and
//! never contain the credentials.

mod auth_method;
mod binding_rule;
mod error;
mod identity;
mod jwt;
mod kubernetes;
mod name_template;
mod public_key;
#[cfg(any(test, feature = "fixtures"))]
pub mod test_issuer;

use std::collections::BTreeMap;

use api::{
    acl::Secret,
    acl_record::fields,
    error_text::UNKNOWN_TOKEN,
    json_record::{FieldType, ObjectSchema},
    rpc::{RpcError, acl::AclKind},
};
use primitives::duration;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use state::acl::AclTable;
use time::OffsetDateTime;
use tokio::time::Instant;
use topology::Datacenter;
use tracing::warn;

pub use auth_method::{AuthMethod, TokenLocality};
pub use binding_rule::{Binding, BindingRule, bind};
pub use error::LoginError;
pub use identity::VerifiedIdentity;
pub use jwt::KeySets;

use auth_method::IdentityProvider;

/// What a login depends on, besides the request.
#[derive(Clone, Copy)]
pub struct LoginContext<'a> {
    pub acl: &'a AclTable,
    /// The datacenter of the login.
    pub datacenter: &'a Datacenter,
    pub now: OffsetDateTime,
    pub deadline: Instant,
    pub key_sets: &'a KeySets,
}

/// What a client sends to log in.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct LoginRequest {
    /// Name of the auth method.
    auth_method: String,
    bearer_token: Secret,
    /// Describes the client, for the description of the token.
    meta: BTreeMap<String, String>,
}

/// Longest bearer token. Tokens with hundreds of groups are shorter.
const BEARER_TOKEN_LEN_MAX: usize = 64 * 1024;

const LOGIN_FIELDS: ObjectSchema = &[
    ("AuthMethod", FieldType::Text),
    ("BearerToken", FieldType::Text),
    ("Meta", FieldType::TextMap),
];

/// Verifies the credentials in the body of `/v1/acl/login`. Returns the JSON of the token to create,
/// which links to roles and policies by name.
pub async fn login(body: &str, cx: LoginContext<'_>) -> Result<Value, RpcError> {
    let LoginContext { acl, datacenter, now, deadline, key_sets } = cx;
    let request = LoginRequest::parse(body)?;
    let method = acl.auth_method(&request.auth_method).ok_or_else(|| {
        let name = &request.auth_method;
        RpcError::Denied(format!("{UNKNOWN_TOKEN}: auth method {name:?} not found"))
    })?;
    let method = AuthMethod::parse(&Value::Object(method.0.clone()))?;
    let identity = verify(&method, &request.bearer_token, now, key_sets, deadline).await?;
    let bindings = bind(&binding_rules(acl, &method), &identity)?;
    if bindings.is_empty() {
        return Err(LoginError::NoMatchingRule { method: method.name }.into());
    }
    let (bindings, missing): (Vec<_>, Vec<_>) =
        bindings.into_iter().partition(|binding| match binding {
            Binding::Role(name) => acl.find(AclKind::Role, name).is_some(),
            Binding::Policy(name) => acl.find(AclKind::Policy, name).is_some(),
            Binding::Service(_) | Binding::Node(_) | Binding::TemplatedPolicy { .. } => true,
        });
    if bindings.is_empty() {
        let missing: Vec<String> = missing.iter().map(Binding::to_string).collect();
        return Err(LoginError::MissingRecords { missing: missing.join(", ") }.into());
    }
    let mut token = Map::new();
    token.insert("Description".to_owned(), request.description().into());
    token.insert("AuthMethod".to_owned(), method.name.as_str().into());
    token.insert("Local".to_owned(), (method.locality == TokenLocality::Local).into());
    if let Some(ttl) = method.token_ttl {
        token.insert("ExpirationTTL".to_owned(), duration::format(ttl).into());
    }
    for binding in bindings {
        let (list, link) = binding.to_link(datacenter);
        if let Value::Array(links) = token.entry(list).or_insert_with(|| json!([])) {
            links.push(link);
        }
    }
    Ok(Value::Object(token))
}

/// Returns the rules of an auth method. Its configuration may have changed after a rule was written,
/// and a later version may have written the rule. Then it has no effect.
fn binding_rules(acl: &AclTable, method: &AuthMethod) -> Vec<BindingRule> {
    let records = acl.binding_rules(&method.name).into_iter();
    let parsed = records.filter_map(|record| {
        let rule = BindingRule::parse(&Value::Object(record.0.clone()), method);
        rule.inspect_err(|reason| {
            warn!(rule = record.text("ID"), %reason, "binding rule ignored");
        })
        .ok()
    });
    parsed.collect()
}

impl LoginRequest {
    fn parse(body: &str) -> Result<Self, RpcError> {
        let request: Self = fields::convert(fields::parse(body, LOGIN_FIELDS)?)?;
        let missing = match (&*request.auth_method, request.bearer_token.is_empty()) {
            ("", _) => "AuthMethod",
            (_, true) => "BearerToken",
            _ => return Ok(request),
        };
        Err(RpcError::Bad(format!("Invalid login: {missing} is required")))
    }

    /// Returns the description of the token, like Consul's.
    fn description(&self) -> String {
        const PREFIX: &str = "token created via login";
        if self.meta.is_empty() {
            PREFIX.to_owned()
        } else {
            format!("{PREFIX}: {}", json!(self.meta))
        }
    }
}

/// Verifies a bearer token, and returns what is known about its holder.
pub async fn verify(
    method: &AuthMethod,
    bearer_token: &Secret,
    now: OffsetDateTime,
    key_sets: &KeySets,
    deadline: Instant,
) -> Result<VerifiedIdentity, LoginError> {
    let token = bearer_token.expose();
    if token.len() > BEARER_TOKEN_LEN_MAX {
        return Err(LoginError::Rejected(format!("it has more than {BEARER_TOKEN_LEN_MAX} bytes")));
    }
    match &method.provider {
        IdentityProvider::Jwt(issuer) => issuer.verify(token, now, key_sets, deadline).await,
        IdentityProvider::Kubernetes(cluster) => {
            cluster.verify(token, key_sets.proxies(), deadline).await
        }
    }
}

#[cfg(test)]
mod tests;
