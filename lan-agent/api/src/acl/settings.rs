//! The settings of access control, from the `acl` block of the configuration.

use std::time::Duration;

use serde::{Deserialize, Serialize};

primitives::named_enum! {
    /// Applies where no rule does.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum DefaultPolicy {
        /// Everything except access to ACLs, as in Consul.
        #[default]
        Allow = "allow",
        Deny = "deny",
    }
}

primitives::named_enum! {
    /// What a client agent does if no server can resolve a token.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub enum DownPolicy {
        Allow = "allow",
        Deny = "deny",
        /// Use the last known rules, regardless of their age. Deny tokens without any.
        #[default]
        ExtendCache = "extend-cache",
        /// Like `ExtendCache`, but always use outdated rules while new ones are requested.
        AsyncCache = "async-cache",
    }
}

/// The defaults are Consul's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclSettings {
    pub enabled: bool,
    pub default_policy: DefaultPolicy,
    pub down_policy: DownPolicy,
    /// How long a client agent uses the rules of a token before it asks a server again.
    pub token_ttl: Duration,
    /// Listing keys requires a `list` rule for the prefix.
    pub enable_key_list_policy: bool,
    /// Registering a mesh gateway requires `mesh:write`.
    pub enable_mesh_gateway_policy: bool,
}

impl Default for AclSettings {
    fn default() -> Self {
        Self {
            enabled: false,
            default_policy: DefaultPolicy::default(),
            down_policy: DownPolicy::default(),
            token_ttl: Duration::from_secs(30),
            enable_key_list_policy: false,
            enable_mesh_gateway_policy: false,
        }
    }
}
