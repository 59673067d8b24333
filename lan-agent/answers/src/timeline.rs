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
    /// agents-from-other-cluster or tokens-merged.
    pub kind: OpenEnum<WarningKind>,
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WarningKind {
    /// The certificate of the server, or a CA of its chain.
    CertificateExpires,
    /// The server has lately rejected the certificate of a node in its datacenter.
    CertificateRejected,
    DiskLow,
    /// Another server is alive, but makes no progress in Raft.
    StalledServer,
    /// Records of the primary datacenter do not arrive.
    ReplicationFails,
    /// `federation.mirrors` is false, so the server cannot fail over.
    NoMirrors,
    /// The datacenter was rebuilt, and has been neither restored nor accepted as empty.
    Rebuilt,
    /// Client agents have known another cluster with the name of the datacenter, but they are too few to prove a rebuild.
    AgentsFromOtherCluster,
    /// Tokens from another cluster have become valid in the federation.
    TokensMerged,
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
    /// Splits the text into what happened and why.
    pub fn parts(&self) -> (&str, &str) {
        self.text.split_once(": ").unwrap_or((&self.text, ""))
    }

    /// Returns the datacenter and the name of the server that recorded the event.
    pub fn source(&self) -> (&str, &str) {
        (&self.datacenter, &self.server)
    }

    /// Returns the health before and after a verdict or a recovery. Only the text has these states.
    pub fn states(&self) -> Option<(&str, &str)> {
        self.change().split_once(" -> ").filter(|_| matches!(&*self.kind, "verdict" | "recovery"))
    }

    /// Returns the new health if it is a problem.
    pub fn alarm(&self) -> Option<&str> {
        let (_, after) = self.states()?;
        let is_harmless = matches!(
            Health::from_name(after),
            Some(Health::Healthy | Health::Left | Health::Unseen)
        );
        (!is_harmless).then_some(after)
    }

    /// Tells whether two servers report the same event. Their reasons can differ.
    pub fn is_same(&self, other: &Self) -> bool {
        self.about == other.about && self.kind == other.kind && self.change() == other.change()
    }

    /// Returns what happened, without how long the previous state lasted: each server measures that time itself.
    fn change(&self) -> &str {
        let what = self.parts().0;
        what.split_once(" after ").map_or(what, |(change, _)| change)
    }
}
