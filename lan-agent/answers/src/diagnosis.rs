//! `/v1/federation/diagnose`: the tests of the network paths from one server to the others.

use serde::{Deserialize, Serialize};

use crate::OpenEnum;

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
    pub udp: OpenEnum<UdpState>,
    /// open, closed, no response or not tested.
    #[serde(rename = "TCP")]
    pub tcp: OpenEnum<TcpState>,
    /// Bytes, with IP and UDP headers.
    pub largest_packet: Option<u16>,
    /// Test packets without a response.
    pub loss_percent: Option<u32>,
    /// Median round-trip time.
    #[serde(rename = "RTTMs")]
    pub rtt_ms: Option<f64>,
    /// valid, rejected or unknown.
    pub certificate: OpenEnum<CertificateState>,
    /// Milliseconds since 1970.
    pub certificate_expires_ms: Option<i64>,
    /// Negative if the clock of the tested server is behind.
    pub clock_ahead_ms: Option<i64>,
    /// What is wrong, and what to do.
    pub problems: Vec<String>,
}

/// Whether the tested address responds over UDP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
pub enum UdpState {
    #[display("ok")]
    Ok,
    #[serde(rename = "no response")]
    #[display("no response")]
    NoResponse,
    #[display("failed")]
    Failed,
}

/// Whether the tested address accepts TCP connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
pub enum TcpState {
    #[display("open")]
    Open,
    #[display("closed")]
    Closed,
    #[serde(rename = "no response")]
    #[display("no response")]
    NoResponse,
    #[serde(rename = "not tested")]
    #[display("not tested")]
    NotTested,
}

/// Whether the two servers accept each other's certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
pub enum CertificateState {
    #[display("valid")]
    Valid,
    #[display("rejected")]
    Rejected,
    #[display("unknown")]
    Unknown,
}
