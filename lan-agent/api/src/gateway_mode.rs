//! Whether proxies reach other datacenters directly, or through mesh gateways.

use serde::{Deserialize, Serialize};
use serde_json::Value;

primitives::named_enum! {
    /// Which mesh gateways lead to other datacenters.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum GatewayMode {
        #[default]
        None = "none",
        Local = "local",
        Remote = "remote",
    }
}

impl GatewayMode {
    pub fn parse(text: &str) -> Result<Self, String> {
        let unknown = || format!("unknown mesh gateway mode {text:?}: use none, local or remote");
        Self::from_name(text).ok_or_else(unknown)
    }

    /// Returns `MeshGateway.Mode` of an entry, a proxy or an upstream.
    pub fn of(object: &Value) -> Option<Self> {
        Self::from_name(object["MeshGateway"]["Mode"].as_str()?)
    }
}
