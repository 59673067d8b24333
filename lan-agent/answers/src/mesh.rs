//! `/v1/federation/mesh`: the certificate authority of a datacenter, and the traffic that its proxies report.

use api::{acl_record::Timestamp, catalog::Text};
use serde::{Deserialize, Serialize};
use topology::Datacenter;

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "MeshCa"))]
#[serde(default, rename_all = "PascalCase")]
pub struct CaStatus {
    pub datacenter: String,
    pub trust_domain: Text,
    #[serde(rename = "ActiveRootID")]
    pub active_root_id: Text,
    pub is_external: bool,
    pub has_root_key: bool,
    pub roots: Vec<Root>,
    #[cfg_attr(test, schemars(with = "Intermediate"))]
    pub intermediate: Option<Intermediate>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct Root {
    #[serde(rename = "ID")]
    pub id: Text,
    pub name: String,
    pub active: bool,
    #[cfg_attr(test, schemars(with = "String"))]
    pub not_before: Timestamp,
    #[cfg_attr(test, schemars(with = "String"))]
    pub not_after: Timestamp,
    /// When a replaced root is removed.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub trusted_until: Option<Timestamp>,
}

/// The certificate with which a datacenter signs the certificates of its services.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct Intermediate {
    #[serde(rename = "RootID")]
    pub root_id: Text,
    #[cfg_attr(test, schemars(with = "String"))]
    pub not_before: Timestamp,
    #[cfg_attr(test, schemars(with = "String"))]
    pub not_after: Timestamp,
    #[cfg_attr(test, schemars(with = "String"))]
    pub renew_at: Timestamp,
}

/// The answer to a change of the certificate authority.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct Rotation {
    #[serde(rename = "ActiveRootID")]
    pub active_root_id: Text,
}

/// What the proxies of a service accept.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Usage"))]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceUsage {
    pub service: Text,
    pub proxies: usize,
    pub open_connections: u64,
    /// New connections or HTTP requests per second.
    pub rate: f64,
}

/// What a proxy or an application reports every few seconds.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct UsageReport {
    /// The ID of the proxy.
    pub proxy: String,
    pub service: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inbound: Option<Traffic>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upstreams: Vec<UpstreamTraffic>,
}

#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct UpstreamTraffic {
    pub service: String,
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    #[serde(flatten)]
    pub traffic: Traffic,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Traffic {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_connections: Option<u64>,
    /// New connections or HTTP requests per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<f64>,
    /// The requests that have ended since the last report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests: Option<u64>,
    /// How many of these requests have failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub errors: Option<u64>,
    /// How many of these requests the caller has given up before a response began. They are not among the errors.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cancelled: Option<u64>,
    /// Whether some of these requests are connections whose responses the proxy cannot see.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections_only: Option<bool>,
    /// Mean time until a response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency_ms: Option<f64>,
}
