//! Requests about access control: tokens, policies, roles, auth methods and binding rules.
//!
//! Request bodies are the JSON of the client, answers are Consul's JSON. Bodies may contain secrets,
//! so they are [`Confidential`]. The token that a request is about, if it is the client's own, is
//! the one in [`super::RpcRequest::token`].

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::catalog::Text;
pub use crate::confidential::Confidential;

/// Maximum size of a request body, in bytes. Consul limits it to the same size, because a record
/// must fit into one entry of the Raft log.
pub const ACL_BODY_LEN_MAX: usize = 512 * 1024;

/// The kinds of records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AclKind {
    /// Identified by its accessor ID.
    #[default]
    Token,
    /// Identified by its ID, and unique by name.
    Policy,
    /// Identified by its ID, and unique by name.
    Role,
    /// Identified by its name.
    AuthMethod,
    /// Identified by its ID.
    BindingRule,
}

/// Reads records. Absent if a single record does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AclRead {
    #[serde(rename = "k")]
    pub kind: AclKind,
    #[serde(rename = "s")]
    pub select: AclSelect,
    /// Include the policies and roles that apply to a token. Only for a single token.
    #[serde(rename = "x", default, skip_serializing_if = "std::ops::Not::not")]
    pub expanded: bool,
}

impl AclRead {
    /// Returns the ID of a policy or a role that all listed records must link to.
    pub fn linked_id(&self) -> Option<&Text> {
        let AclSelect::All(AclFilter { policy, role, .. }) = &self.select else { return None };
        let ids: &[&Text] = match self.kind {
            AclKind::Token => &[policy, role],
            AclKind::Role => &[policy],
            AclKind::Policy | AclKind::AuthMethod | AclKind::BindingRule => &[],
        };
        ids.iter().copied().find(|id| !id.is_empty())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AclSelect {
    /// Lists the records that match, without the rules of policies.
    All(AclFilter),
    /// The accessor ID of a token, the ID of another record, or the name of an auth method.
    Id(Text),
    /// Only for policies and roles.
    Name(Text),
    /// The token of the request.
    #[serde(rename = "self")]
    Self_,
}

/// Restricts a list. Empty fields match everything.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AclFilter {
    /// ID of a policy: tokens and roles that link to it.
    #[serde(rename = "p", default, skip_serializing_if = "str::is_empty")]
    pub policy: Text,
    /// ID of a role: tokens that link to it.
    #[serde(rename = "r", default, skip_serializing_if = "str::is_empty")]
    pub role: Text,
    /// Name of a service: tokens with a service identity for it.
    #[serde(rename = "s", default, skip_serializing_if = "str::is_empty")]
    pub service_name: Text,
    /// Name of an auth method: its binding rules, or the tokens created with it.
    #[serde(rename = "a", default, skip_serializing_if = "str::is_empty")]
    pub auth_method: Text,
}

/// Changes a record. Returns the record, or `true` if it was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclWrite {
    #[serde(rename = "k")]
    pub kind: AclKind,
    #[serde(rename = "v")]
    pub verb: AclVerb,
    /// As in [`AclSelect::Id`]; empty for a new record.
    #[serde(rename = "id", default, skip_serializing_if = "str::is_empty")]
    pub id: Text,
    /// The record as JSON; empty if it is deleted. At most [`ACL_BODY_LEN_MAX`] bytes.
    #[serde(rename = "b", default)]
    pub body: Confidential<Text>,
    #[serde(rename = "s")]
    pub scope: AclScope,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AclVerb {
    Create,
    Update,
    Delete,
    /// Creates a token with the same permissions. The body may contain another description.
    Clone,
    /// Creates or changes a record of another cluster, which keeps its ID.
    Import,
}

/// Where a record is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AclScope {
    /// In all datacenters. Only the primary one writes such records.
    Global,
    /// In the datacenter that writes it.
    Local,
    /// Like the existing token. Its datacenter knows whether it is local.
    Existing,
}

/// Reads templated policies, which are built in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TemplatedPolicyRead {
    /// Returns an object with all templates by name.
    All,
    /// Absent if there is no such template.
    Name(Text),
    /// Renders a template with the variables in the body, and returns the policy.
    Preview { name: Text, body: Text },
}

impl AclWrite {
    /// Creates a request. A new token is local if its JSON says so.
    pub fn new(kind: AclKind, verb: AclVerb, id: impl Into<Text>, body: impl Into<Text>) -> Self {
        let body = body.into();
        let scope = match (kind, verb) {
            (AclKind::Policy | AclKind::Role, _) => AclScope::Global,
            (AclKind::AuthMethod | AclKind::BindingRule, _) => AclScope::Local,
            (AclKind::Token, AclVerb::Create | AclVerb::Import) if is_local(&body) => {
                AclScope::Local
            }
            (AclKind::Token, AclVerb::Create | AclVerb::Import) => AclScope::Global,
            (AclKind::Token, AclVerb::Update | AclVerb::Delete | AclVerb::Clone) => {
                AclScope::Existing
            }
        };
        Self { kind, verb, id: id.into(), body: Confidential(body), scope }
    }
}

impl AclSelect {
    /// Selects all records of a kind.
    pub fn all() -> Self {
        Self::All(AclFilter::default())
    }
}

impl Default for AclSelect {
    fn default() -> Self {
        Self::all()
    }
}

/// Returns whether the JSON of a token contains `"Local": true`. Names are case-insensitive, as in
/// Consul. Invalid JSON is rejected later, when the token is written.
fn is_local(body: &str) -> bool {
    let Ok(Value::Object(fields)) = serde_json::from_str(body) else { return false };
    let mut fields = fields.iter();
    fields.any(|(name, value)| name.eq_ignore_ascii_case("local") && *value == Value::Bool(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_global_unless_their_json_says_otherwise() {
        let scope = |verb, body: &str| AclWrite::new(AclKind::Token, verb, "", body).scope;
        for (body, expected) in [
            (r#"{"Local":true}"#, AclScope::Local),
            (r#"{"local":true}"#, AclScope::Local),
            (r#"{"Local":false}"#, AclScope::Global),
            ("{}", AclScope::Global),
            ("{", AclScope::Global),
        ] {
            assert_eq!(scope(AclVerb::Create, body), expected, "{body}");
        }
        assert_eq!(scope(AclVerb::Delete, ""), AclScope::Existing);
    }

    #[test]
    fn debug_output_hides_bodies() {
        let write = AclWrite::new(AclKind::Token, AclVerb::Create, "", r#"{"SecretID":"s3cret"}"#);
        let shown = format!("{write:?}");
        assert!(!shown.contains("s3cret") && shown.contains("[hidden]"), "{shown}");
    }
}
