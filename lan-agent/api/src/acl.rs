//! Access control lists: what the holder of a token may do.
//!
//! ```text
//! Secret ──▶ token ──▶ policies ──▶ RuleSet ─┐
//!                                            ├──▶ Authorizer ◀── Permission
//!                         DefaultPolicy ─────┘
//! ```
//!
//! The rules are Consul's. A rule for exactly one name takes precedence over rules for prefixes, and
//! the longest prefix over shorter ones. If several policies have a rule for the same name, `deny`
//! takes precedence, then `write`, `list` and `read`. The default policy applies where no rule does.
//!
//! This module only evaluates: servers resolve a token from the replicated state, client agents ask
//! a server and cache the result.

mod authorizer;
mod name_rules;
mod permission;
mod rule_set;
mod settings;
mod token_permissions;

use serde::{Deserialize, Serialize};

use crate::catalog::Text;

pub use authorizer::{ANONYMOUS_HINT, Authorizer, UNCHECKED_TOKEN};
pub use permission::{Access, Name, Permission, Resource};
pub use rule_set::{Rule, RuleName, RuleSet};
pub use settings::{AclSettings, DefaultPolicy, DownPolicy};
pub use token_permissions::TokenPermissions;

/// Accessor ID of the token that applies to requests without one, as in Consul.
pub const ANONYMOUS_ACCESSOR: &str = "00000000-0000-0000-0000-000000000002";

/// The secret ID of a token; empty for the anonymous one. Its `Debug` output hides the value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[derive(derive_more::Debug)]
#[serde(transparent)]
#[debug("{}", if self.is_empty() { "Secret(none)" } else { "Secret(hidden)" })]
pub struct Secret(Text);

impl Secret {
    pub fn new(secret: impl Into<Text>) -> Self {
        Self(secret.into())
    }

    /// Returns the value. Never log it.
    pub fn expose(&self) -> &str {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// What identifies a token without revealing its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenInfo {
    /// The accessor ID, which permission errors and logs contain.
    pub accessor: Text,
    /// Unix time in milliseconds after which the token is invalid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// Whether the token is valid only in its own datacenter.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_local: bool,
}

impl TokenInfo {
    pub fn anonymous() -> Self {
        Self { accessor: ANONYMOUS_ACCESSOR.into(), expires_ms: None, is_local: false }
    }

    pub fn is_anonymous(&self) -> bool {
        &*self.accessor == ANONYMOUS_ACCESSOR
    }

    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
    }
}

#[cfg(test)]
mod tests;
