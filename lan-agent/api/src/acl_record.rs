//! The records of access control, with Consul's field names and defaults.
//!
//! ```text
//! token ──┬──▶ role ──┬──▶ policy ──▶ rules ──▶ RuleSet
//!         │           └──▶ identities, templated policies ──▶ rules of a template
//!         ├──▶ policy
//!         └──▶ identities, templated policies
//!
//! auth method ◀── binding rules      which tokens a login creates
//! ```
//!
//! Records are stored as the JSON that clients see, without indexes. Policies are linked by ID, so
//! that they can be renamed. The parsed form is created when a record is written or restored, not
//! for each request. A record that this version can't read is kept, and permits nothing.

mod builtin;
mod grants;
mod policy;
mod token;

pub mod fields;
pub mod rules;
pub mod template;

use std::sync::Arc;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

pub use crate::timestamp::Timestamp;
pub use builtin::{ANONYMOUS_SECRET, GLOBAL_MANAGEMENT_ID, builtin, builtins, is_reserved};
pub use grants::{Grants, Link, NodeIdentity, ServiceIdentity, TemplatedPolicy};
pub use policy::{Policy, content_hash, sha256_hex};
pub use token::{Role, Token};

use crate::{catalog::Text, rpc::acl::AclKind};

/// The description of the tokens that servers create for agents with `auto_config`.
pub const AUTO_CONFIG: &str = "auto_config";

/// Names of the kinds in tables, snapshots and log messages.
pub const TOKEN: &str = "acl-token";
pub const POLICY: &str = "acl-policy";
pub const ROLE: &str = "acl-role";
pub const AUTH_METHOD: &str = "acl-auth-method";
pub const BINDING_RULE: &str = "acl-binding-rule";

/// The kinds that are the same in all datacenters, except for local tokens.
pub const GLOBAL_KINDS: [&str; 3] = [POLICY, ROLE, TOKEN];

/// A record without the indexes that the state assigns.
#[derive(Clone, derive_more::Debug)]
#[debug("{kind}/{id}")]
pub struct AclDefinition {
    kind: Text,
    id: Text,
    body: Text,
    content: AclContent,
}

/// The parsed form of a record.
#[derive(Debug, Clone)]
pub enum AclContent {
    Token(Arc<Token>),
    Policy(Arc<Policy>),
    Role(Arc<Role>),
    /// An auth method or a binding rule. Only logins use their other fields.
    Login(Arc<LoginRecord>),
    /// Written by a later version.
    Unknown,
}

/// An auth method or a binding rule, as JSON. It may contain secrets.
#[derive(Clone, PartialEq, derive_more::Debug)]
#[debug("[hidden]")]
pub struct LoginRecord(pub Map<String, Value>);

/// Returns the name of a kind in the tables.
pub fn kind_name(kind: AclKind) -> &'static str {
    match kind {
        AclKind::Token => TOKEN,
        AclKind::Policy => POLICY,
        AclKind::Role => ROLE,
        AclKind::AuthMethod => AUTH_METHOD,
        AclKind::BindingRule => BINDING_RULE,
    }
}

impl AclDefinition {
    pub fn token(token: Token) -> Self {
        let id = token.accessor_id.clone();
        Self::new(TOKEN, id, to_text(&token), AclContent::Token(Arc::new(token)))
    }

    pub fn policy(policy: Policy) -> Self {
        let id = policy.id.clone();
        Self::new(POLICY, id, to_text(&policy), AclContent::Policy(Arc::new(policy)))
    }

    pub fn role(role: Role) -> Self {
        let id = role.id.clone();
        Self::new(ROLE, id, to_text(&role), AclContent::Role(Arc::new(role)))
    }

    /// Creates an auth method, which is identified by its name.
    pub fn auth_method(record: LoginRecord) -> Self {
        let id = record.text("Name").into();
        Self::new(AUTH_METHOD, id, to_text(&record.0), AclContent::Login(Arc::new(record)))
    }

    pub fn binding_rule(record: LoginRecord) -> Self {
        let id = record.text("ID").into();
        Self::new(BINDING_RULE, id, to_text(&record.0), AclContent::Login(Arc::new(record)))
    }

    fn new(kind: &str, id: Text, body: Text, content: AclContent) -> Self {
        Self { kind: kind.into(), id, body, content }
    }

    /// Restores a record from storage.
    pub fn from_stored(kind: Text, id: Text, body: Text) -> Self {
        let content = match &*kind {
            TOKEN => parse(&body).map(|token| AclContent::Token(Arc::new(token))),
            POLICY => {
                parse(&body).map(|policy: Policy| AclContent::Policy(Arc::new(policy.compiled())))
            }
            ROLE => parse(&body).map(|role| AclContent::Role(Arc::new(role))),
            AUTH_METHOD | BINDING_RULE => {
                parse(&body).map(|fields| AclContent::Login(Arc::new(LoginRecord(fields))))
            }
            _ => Err("unknown kind".to_owned()),
        };
        let content = content.unwrap_or_else(|reason| {
            tracing::warn!(%kind, %id, reason, "ACL record not readable by this version, it permits nothing");
            AclContent::Unknown
        });
        Self { kind, id, body, content }
    }

    pub fn kind(&self) -> &Text {
        &self.kind
    }

    /// Returns the accessor ID of a token, the name of an auth method, or the ID of another record.
    pub fn id(&self) -> &Text {
        &self.id
    }

    /// Returns the JSON. It may contain secrets.
    pub fn body(&self) -> &Text {
        &self.body
    }

    pub fn content(&self) -> &AclContent {
        &self.content
    }

    /// Returns the name, which is unique within its kind. Tokens and binding rules have none.
    pub fn unique_name(&self) -> Option<&Text> {
        match &self.content {
            AclContent::Policy(policy) => Some(&policy.name),
            AclContent::Role(role) => Some(&role.name),
            AclContent::Token(_) | AclContent::Login(_) | AclContent::Unknown => None,
        }
    }

    pub fn as_token(&self) -> Option<&Arc<Token>> {
        if let AclContent::Token(token) = &self.content { Some(token) } else { None }
    }

    pub fn as_policy(&self) -> Option<&Arc<Policy>> {
        if let AclContent::Policy(policy) = &self.content { Some(policy) } else { None }
    }

    pub fn as_role(&self) -> Option<&Arc<Role>> {
        if let AclContent::Role(role) = &self.content { Some(role) } else { None }
    }

    /// Returns an auth method or a binding rule.
    pub fn as_login_record(&self) -> Option<&Arc<LoginRecord>> {
        if let AclContent::Login(record) = &self.content { Some(record) } else { None }
    }
}

/// The content is derived from the body.
impl PartialEq for AclDefinition {
    fn eq(&self, other: &Self) -> bool {
        (&self.kind, &self.id, &self.body) == (&other.kind, &other.id, &other.body)
    }
}

impl Eq for AclDefinition {}

impl LoginRecord {
    /// Returns whether this is an auth method whose logins get global tokens.
    pub fn has_global_tokens(&self) -> bool {
        self.text("TokenLocality") == "global"
    }

    /// Returns a text field; empty if it is missing.
    pub fn text(&self, field: &str) -> &str {
        self.0.get(field).and_then(Value::as_str).unwrap_or_default()
    }
}

fn to_text(record: &impl Serialize) -> Text {
    serde_json::to_string(record).expect("maps with text keys can always be encoded").into()
}

/// The error contains no values of the record, which may be secret.
fn parse<T: DeserializeOwned>(body: &str) -> Result<T, String> {
    serde_json::from_str(body).map_err(|error| {
        format!("invalid JSON or field at line {}, column {}", error.line(), error.column())
    })
}

#[cfg(test)]
mod tests;
