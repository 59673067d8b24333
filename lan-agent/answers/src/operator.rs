//! `/v1/operator`: the Raft configuration, the health of the servers and the usage, in Consul's format.

use std::collections::BTreeMap;

use api::catalog::Text;
use serde::{Deserialize, Serialize};

/// `/v1/operator/raft/configuration`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RaftConfiguration {
    pub servers: Vec<RaftPeer>,
    pub index: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RaftPeer {
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    pub address: String,
    pub leader: bool,
    pub protocol_version: String,
    pub voter: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
    /// Whether the server cannot become a voter, because the other servers have sites and it has none.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_site: bool,
}

/// `/v1/operator/autopilot/health`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct AutopilotHealth {
    pub healthy: bool,
    pub failure_tolerance: usize,
    pub servers: Vec<HealthServer>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct HealthServer {
    #[serde(flatten)]
    pub common: AutopilotServer,
    pub serf_status: &'static str,
    pub leader: bool,
    pub voter: bool,
}

/// `/v1/operator/autopilot/state`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AutopilotState {
    pub healthy: bool,
    pub failure_tolerance: usize,
    /// Equals `failure_tolerance`, because there are no redundancy zones.
    pub optimistic_failure_tolerance: usize,
    /// By the ID of the server.
    pub servers: BTreeMap<String, StateServer>,
    pub leader: String,
    pub voters: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub read_replicas: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct StateServer {
    #[serde(flatten)]
    pub common: AutopilotServer,
    pub node_status: String,
    pub read_replica: bool,
    pub status: String,
    /// The metadata of the node. Only Consul sends null.
    pub meta: Option<BTreeMap<Text, Text>>,
    pub node_type: String,
}

/// The fields that a server has in both answers of autopilot.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AutopilotServer {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub address: String,
    pub version: String,
    pub last_contact: String,
    pub last_term: u64,
    pub last_index: u64,
    pub healthy: bool,
    pub stable_since: String,
}

/// `/v1/operator/usage`, without the fields about the answering server.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Usage {
    /// By the name of the datacenter.
    pub usage: BTreeMap<String, DatacenterUsage>,
    pub index: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DatacenterUsage {
    pub services: usize,
    pub service_instances: usize,
    /// Instances of the service mesh, by their kind.
    pub connect_service_instances: BTreeMap<String, usize>,
    /// Instances of ordinary services, without the servers.
    pub billable_service_instances: usize,
    pub nodes: usize,
}
