//! `/v1/agent/self`, `/v1/agent/version` and `/v1/agent/members`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use topology::{Datacenter, MemberStatus};

/// Serf's number for each status of a member.
const STATUS_NUMBERS: [(MemberStatus, u8); 4] = [
    (MemberStatus::Alive, 1),
    (MemberStatus::Leaving, 2),
    (MemberStatus::Left, 3),
    (MemberStatus::Failed, 4),
];

/// The parts of `/v1/agent/self` that Causeway's own clients read.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AgentSelf {
    pub config: AgentConfig,
    #[serde(default)]
    pub member: Member,
    /// `None` if the agent does not serve Envoy.
    #[serde(rename = "xDS")]
    pub envoy: Option<EnvoySupport>,
    /// Texts by section and name, as `causeway info` prints them.
    #[serde(default)]
    stats: BTreeMap<String, BTreeMap<String, String>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AgentConfig {
    pub datacenter: Datacenter,
    #[serde(default)]
    pub primary_datacenter: String,
    pub node_name: String,
    #[serde(default, rename = "NodeID")]
    pub node_id: String,
    #[serde(default)]
    pub revision: String,
    #[serde(default)]
    pub server: bool,
    /// The version of Consul whose API the agent has.
    #[serde(default)]
    pub version: String,
    /// `None` for an agent of Consul.
    pub causeway_version: Option<String>,
}

/// Where and for which versions an agent serves xDS.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EnvoySupport {
    /// Versions by the name of the proxy.
    pub supported_proxies: BTreeMap<String, Vec<String>>,
    /// The TLS port if it is open, and otherwise the plaintext port.
    pub port: i32,
    pub ports: EnvoyPorts,
}

/// A port that is not open has the number -1, as in Consul.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EnvoyPorts {
    pub plaintext: i32,
    #[serde(rename = "TLS")]
    pub tls: i32,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentVersion {
    #[serde(rename = "SHA")]
    pub revision: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub build_date: Option<String>,
    pub human_version: String,
    /// Empty except in the FIPS builds of Consul Enterprise.
    #[serde(rename = "FIPS")]
    pub fips: String,
}

/// A member of a gossip pool.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Member {
    /// `NODE.DATACENTER` in the WAN pool.
    pub name: String,
    pub addr: String,
    pub port: u16,
    pub tags: BTreeMap<String, String>,
    #[serde(rename = "Status")]
    pub status_number: u8,
    /// This field and the following ones are versions of Serf's protocols, which Consul's clients expect.
    pub protocol_min: u8,
    pub protocol_max: u8,
    pub protocol_cur: u8,
    pub delegate_min: u8,
    pub delegate_max: u8,
    pub delegate_cur: u8,
}

impl AgentSelf {
    /// Tells whether the agent is the leader of its datacenter; `None` unless it is a server.
    pub fn is_leader(&self) -> Option<bool> {
        self.stat("consul", "leader").map(|value| value == "true")
    }

    /// Tells whether the agent is a server that has a snapshot of its state.
    pub fn has_snapshot(&self) -> bool {
        self.stat("raft", "last_snapshot_index").is_some_and(|index| index != "0")
    }

    fn stat(&self, section: &str, name: &str) -> Option<&str> {
        self.stats.get(section)?.get(name).map(String::as_str)
    }
}

impl Member {
    pub fn number_of(status: MemberStatus) -> u8 {
        STATUS_NUMBERS.iter().find(|(known, _)| *known == status).map_or(0, |(_, number)| *number)
    }

    /// Returns `None` for an unknown number.
    pub fn status(&self) -> Option<MemberStatus> {
        let found = STATUS_NUMBERS.iter().find(|(_, number)| *number == self.status_number);
        found.map(|(status, _)| *status)
    }

    /// Returns the value of a tag; empty if the member lacks it.
    pub fn tag(&self, name: &str) -> &str {
        self.tags.get(name).map_or("", String::as_str)
    }

    pub fn is_server(&self) -> bool {
        self.tag("role") == "consul"
    }
}
