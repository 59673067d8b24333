//! `/v1/federation/failover/errors`: the requests and errors that proxies have reported.
//!
//! The leader of each datacenter sends its own rates in this format to the server that combines them.

use api::catalog::Text;
use serde::{Deserialize, Serialize};
use topology::Datacenter;

use crate::forecast::UnreachableDatacenter;

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct ErrorRates {
    /// The time that the numbers are about.
    pub window_seconds: u64,
    /// The highest percentage of errors first.
    pub rates: Vec<ErrorRate>,
    /// Datacenters whose reports are missing.
    pub unknown: Vec<UnreachableDatacenter>,
}

#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct ErrorRate {
    #[serde(default)]
    pub service: Text,
    /// The datacenter that has answered the requests.
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    /// The datacenter of the callers that have reported the requests. Absent if the instances have reported them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub callers: Option<Datacenter>,
    #[serde(default)]
    pub requests: u64,
    #[serde(default)]
    pub errors: u64,
    /// Mean time until a response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency_ms: Option<f64>,
    /// What the policy does about the errors.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<String>,
    /// The failures that the reporting proxies cannot see.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_checked: Option<String>,
}

impl ErrorRate {
    /// The percentage from which a rate is high.
    pub const HIGH_PERCENT: f64 = 5.0;

    /// Fewer errors are not an incident, however few requests a service has.
    const HIGH_ERRORS: u64 = 5;

    pub fn is_high(&self) -> bool {
        self.percent() >= Self::HIGH_PERCENT && self.errors >= Self::HIGH_ERRORS
    }

    /// Returns the percentage of the requests that have failed; 0 without requests.
    pub fn percent(&self) -> f64 {
        100.0 * self.errors as f64 / self.requests.max(1) as f64
    }
}
