//! `GET /v1/federation/promote/:datacenter`: what does not move to a datacenter when it becomes the primary.

use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct LeftBehind {
    #[cfg_attr(test, schemars(extend("enum" = ["auth-method", "token", "acl", "mesh-ca", "unknown"])))]
    pub kind: String,
    /// What does not work, and what to do. Names require acl:read.
    pub text: String,
}

impl LeftBehind {
    pub fn new(kind: &str, text: String) -> Self {
        Self { kind: kind.to_owned(), text }
    }
}
