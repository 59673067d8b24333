//! `/v1/federation/diagnose`: the tests of the network paths from one server to the others.

use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct Diagnosis {
    /// The server that has run the tests, as NODE.DATACENTER.
    pub from: String,
    pub paths: Vec<TestedPath>,
}

/// The measured values are null if there was no connection.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct TestedPath {
    /// NODE.DATACENTER; null for an address at which no server has shown its certificate.
    pub server: Option<String>,
    /// The address of the server, or the gateway addresses.
    pub address: String,
    /// ok, no response or failed.
    #[serde(rename = "UDP")]
    pub udp: String,
    /// open, closed, no response or not tested.
    #[serde(rename = "TCP")]
    pub tcp: String,
    /// Bytes, with IP and UDP headers.
    pub largest_packet: Option<u16>,
    /// Test packets without a response.
    pub loss_percent: Option<u32>,
    /// Median round-trip time.
    #[serde(rename = "RTTMs")]
    pub rtt_ms: Option<f64>,
    /// valid, rejected or unknown.
    pub certificate: String,
    /// Milliseconds since 1970.
    pub certificate_expires_ms: Option<i64>,
    /// Negative if the clock of the tested server is behind.
    pub clock_ahead_ms: Option<i64>,
    /// What is wrong, and what to do.
    pub problems: Vec<String>,
}
