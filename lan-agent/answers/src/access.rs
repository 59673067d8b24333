//! What a token or a service may do: `/v1/acl/token/self`, `/v1/internal/acl/authorize` and `/v1/connect/intentions/check`.

use serde::{Deserialize, Serialize};

/// The part of a token that a client needs to use it. `/v1/acl/login` also answers with a token.
#[derive(Deserialize)]
pub struct TokenSecret {
    #[serde(rename = "SecretID")]
    pub secret_id: String,
}

/// Whether the token of the request has one permission.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PermissionCheck {
    pub resource: String,
    /// The name of the resource; empty for resources without names.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub segment: String,
    pub access: String,
    pub allow: bool,
}

/// Whether the intentions allow a connection or an HTTP request.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IntentionCheck {
    pub allowed: bool,
}
