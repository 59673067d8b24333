//! `/v1/federation/timeline`: the merged events of many servers, and the servers that are missing.

use serde::{Deserialize, Serialize};

use crate::{OpenEnum, status::Health};

// Servers merge the events in the type that `wan_federation` records, which has the JSON of `TimelineEvent`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Timeline<Event = TimelineEvent> {
    /// Oldest first.
    #[serde(default = "Vec::<Event>::new")]
    pub events: Vec<Event>,
    /// The servers that responded.
    #[serde(default)]
    pub servers: Vec<TimelineSource>,
    /// Servers and datacenters that did not respond.
    #[serde(default)]
    pub unreachable: Vec<MissingSource>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Event"))]
#[serde(default, rename_all = "PascalCase")]
pub struct TimelineEvent {
    /// Milliseconds since 1970.
    pub time_ms: u64,
    pub datacenter: String,
    /// The server that recorded the event.
    pub server: String,
    /// The number of the event at the server that recorded it.
    pub sequence: u64,
    /// The datacenter that the event concerns.
    pub about: String,
    /// See federation.md#timeline.
    pub kind: String,
    pub text: String,
    /// What happened, without reasons and measurements. Absent if the text has nothing else.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// The new health, in a verdict or a recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<OpenEnum<Health>>,
    /// Only in an effect on the lookups of services: the datacenters that have lost lookups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved_from: Option<Vec<String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct TimelineSource {
    pub datacenter: String,
    pub server: String,
    /// Number of the server's latest event; 0 if it has none.
    pub sequence: u64,
    /// Why the server takes no part in Raft now, for example a full disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raft_failure: Option<String>,
    /// Present if the cause of `RaftFailure` is a full disk or an exhausted quota.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
    /// What else needs a repair now, as far as only this server knows it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<ServerWarning>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct ServerWarning {
    /// certificate-expires, certificate-rejected, disk-low, stalled-server, replication-fails, no-mirrors, rebuilt,
    /// agents-from-other-cluster, tokens-merged, frequent-elections or table-full.
    pub kind: OpenEnum<WarningKind>,
    pub text: String,
}

primitives::named_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum WarningKind {
        /// The certificate of the server, or a CA of its chain.
        CertificateExpires = "certificate-expires",
        /// The server has lately rejected the certificate of a node in its datacenter.
        CertificateRejected = "certificate-rejected",
        DiskLow = "disk-low",
        /// Another server is alive, but makes no progress in Raft.
        StalledServer = "stalled-server",
        /// Records of the primary datacenter do not arrive.
        ReplicationFails = "replication-fails",
        /// `federation.mirrors` is false, so the server cannot follow the failover policies.
        NoMirrors = "no-mirrors",
        /// The datacenter was rebuilt, and has been neither restored nor accepted as empty.
        Rebuilt = "rebuilt",
        /// Client agents have known another cluster with the name of the datacenter, but they are too few to prove a rebuild.
        AgentsFromOtherCluster = "agents-from-other-cluster",
        /// Tokens from another cluster have become valid in the federation.
        TokensMerged = "tokens-merged",
        FrequentElections = "frequent-elections",
        /// A table with a limit on its size is almost full, or has dropped entries.
        TableFull = "table-full",
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct MissingSource {
    pub datacenter: String,
    /// Null for the whole datacenter.
    pub server: Option<String>,
    pub reason: String,
}

impl TimelineEvent {
    /// Returns what happened, without reasons and measurements.
    pub fn title(&self) -> &str {
        self.title.as_ref().unwrap_or(&self.text)
    }

    /// Returns the datacenter and the name of the server that recorded the event.
    pub fn source(&self) -> (&str, &str) {
        (&self.datacenter, &self.server)
    }

    /// Returns the new health if it is a problem.
    pub fn alarm(&self) -> Option<&OpenEnum<Health>> {
        let harmless = [Health::Healthy, Health::Left, Health::Unseen];
        self.health.as_ref().filter(|health| harmless.iter().all(|other| *health != other))
    }

    /// Tells whether two servers report the same event. Their reasons can differ.
    pub fn is_same(&self, other: &Self) -> bool {
        self.about == other.about && self.kind == other.kind && self.title() == other.title()
    }
}
