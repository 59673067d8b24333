//! Tokens and roles.

use serde::{Deserialize, Serialize};

use super::{Grants, Link, Timestamp};
use crate::{acl::Secret, catalog::Text};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Token {
    /// Identifies the token. Not secret.
    #[serde(rename = "AccessorID")]
    pub accessor_id: Text,
    #[serde(rename = "SecretID")]
    pub secret_id: Secret,
    /// Only displayed, and not unique.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub name: Text,
    pub description: Text,
    #[serde(flatten)]
    pub grants: Grants,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<Link>,
    /// Whether it is valid only in the datacenter that created it.
    pub local: bool,
    /// The auth method of the login that created it; empty for other tokens.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub auth_method: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiration_time: Option<Timestamp>,
    pub create_time: Timestamp,
}

/// Permissions that several tokens share.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Role {
    #[serde(rename = "ID")]
    pub id: Text,
    pub name: Text,
    pub description: Text,
    #[serde(flatten)]
    pub grants: Grants,
}

impl Token {
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expiration_time.is_some_and(|time| time.0 <= now_ms)
    }
}
