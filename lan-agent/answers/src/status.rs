//! `/v1/federation/status`: the state of all datacenters as seen by one server.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::OpenEnum;

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Status"))]
#[serde(default, rename_all = "PascalCase")]
pub struct FederationStatus {
    /// The datacenter of the server that answered.
    pub datacenter: String,
    /// The server that answered.
    pub server: String,
    #[cfg_attr(test, schemars(with = "PrimaryDatacenter"))]
    pub primary: Option<PrimaryDatacenter>,
    /// The local datacenter first, the others by name.
    pub datacenters: Vec<DatacenterStatus>,
    /// How each datacenter sees the others.
    pub matrix: Vec<MatrixRow>,
    pub removed: Vec<RemovedDatacenter>,
    /// Servers whose datacenter name belongs to another cluster.
    pub refused: Vec<RefusedServer>,
    /// Datacenters with a drain that has not ended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub in_drain: Vec<String>,
    /// Addresses in `retry_join_wan` that the answering server cannot join.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_joins: Vec<FailedJoin>,
}

/// The primary datacenter, as the answering datacenter knows it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Primary"))]
#[serde(default, rename_all = "PascalCase")]
pub struct PrimaryDatacenter {
    pub datacenter: String,
    /// Increases with each promotion; 0 if the primary is the configured one.
    pub epoch: u64,
    /// Records whose latest change only the answering datacenter had.
    pub restored: Vec<String>,
    /// Datacenters whose configuration names another primary, while this one has global records that they would not copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disputed_by: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Datacenter"))]
#[serde(default, rename_all = "PascalCase")]
pub struct DatacenterStatus {
    pub name: String,
    /// Whether this is the local datacenter, which is either healthy or leaderless.
    pub own: bool,
    /// healthy, unseen, partial, lossy, slow, lagging, leaderless, one-way, rejecting, lost or left.
    pub health: OpenEnum<Health>,
    /// Time since the health changed. Absent for the local datacenter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_seconds: Option<f64>,
    /// The current observations, and which servers made them.
    pub evidence: String,
    /// Median round-trip time to the servers of the datacenter.
    #[serde(rename = "RTTMillis")]
    pub rtt: Option<f64>,
    /// The server that reports to be the leader.
    pub leader: Option<String>,
    /// Age of the answering server's mirror of the datacenter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror_age_seconds: Option<f64>,
    pub servers: Vec<ServerStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests: Option<Routes>,
    /// Absent unless the voters of the datacenter have sites.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sites: Option<Vec<SiteStatus>>,
    /// How the voters violate the rule for sites.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site_problem: Option<String>,
    /// The agents that are alive, but cannot write to the servers of the datacenter, by cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sync_failures: Vec<FailingAgents>,
}

/// Agents that cannot write to their servers for the same reason.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct FailingAgents {
    /// certificate, unreachable, denied or failed.
    pub cause: String,
    pub count: usize,
    /// Up to five of their nodes that the token may read.
    pub nodes: Vec<String>,
    /// The instances whose failure or removal the agents could not report.
    pub unconfirmed_instances: usize,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Site"))]
#[serde(default, rename_all = "PascalCase")]
pub struct SiteStatus {
    /// Null for the voters without a site.
    pub name: Option<String>,
    pub voters: usize,
    pub available: usize,
    pub leader: bool,
    /// Whether the available voters of the other sites are a majority.
    pub can_be_lost: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Server"))]
#[serde(default, rename_all = "PascalCase")]
pub struct ServerStatus {
    pub name: String,
    pub address: String,
    /// According to gossip: alive, failed, leaving or left.
    pub status: String,
    /// up if a server of the answering datacenter receives its heartbeats, down, or unknown if it is too early to tell.
    pub path: String,
    #[serde(rename = "RTTMillis")]
    pub rtt: Option<f64>,
    /// Recently lost heartbeats.
    pub loss_percent: Option<f64>,
    /// Whether the server reports to be the leader.
    pub leader: bool,
    /// The Raft term that the server reports.
    pub term: Option<u64>,
    /// The applied index that the server reports.
    pub applied: Option<u64>,
    /// The requests in progress that the server reports.
    pub load: Option<u32>,
    /// The servers that monitor this server.
    pub watched_by: Vec<Observer>,
}

/// A server that monitors another server.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct Observer {
    pub server: String,
    pub path: String,
    pub for_seconds: f64,
    /// Why the path is down.
    pub reason: String,
}

/// The routes on which the answering server sends requests to a datacenter.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct Routes {
    pub direct: Route,
    pub detours: Route,
    /// Requests that the server relays for other datacenters.
    pub relays: Route,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct Route {
    /// Circuit breaker of the answering server: closed or open.
    pub breaker: String,
    /// Requests in progress.
    pub under_way: usize,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct MatrixRow {
    pub from: String,
    /// The server that reported the row.
    pub told_by: String,
    pub told_seconds_ago: f64,
    /// False if the datacenter of the row is unreachable.
    pub current: bool,
    pub to: Vec<MatrixCell>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct MatrixCell {
    pub datacenter: String,
    pub health: OpenEnum<Health>,
    #[serde(rename = "RTTMillis")]
    pub rtt: Option<f64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Removed"))]
#[serde(default, rename_all = "PascalCase")]
pub struct RemovedDatacenter {
    pub name: String,
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// The server where the datacenter was removed.
    pub by: String,
}

/// A server that is rejected because another cluster uses the same datacenter name.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Refused"))]
#[serde(default, rename_all = "PascalCase")]
pub struct RefusedServer {
    pub name: String,
    pub address: String,
    pub cluster: String,
    pub reason: String,
    /// Milliseconds since 1970.
    pub time_ms: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct FailedJoin {
    pub address: String,
    pub reason: String,
}

primitives::named_enum! {
    /// The health of a datacenter, as one server sees it.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum Health {
        Healthy = "healthy",
        /// No server has been reached yet.
        Unseen = "unseen",
        /// Some servers are unreachable.
        Partial = "partial",
        /// Many heartbeats are lost, or the line flaps.
        Lossy = "lossy",
        /// The round trip takes far longer than usual.
        Slow = "slow",
        /// The mirror of the datacenter is behind.
        Lagging = "lagging",
        Leaderless = "leaderless",
        /// Packets get through in one direction only.
        OneWay = "one-way",
        /// The datacenter is reachable, but rejects the requests of the local datacenter.
        Rejecting = "rejecting",
        /// No server is reachable.
        Lost = "lost",
        /// All servers have left.
        Left = "left",
        /// The observer cannot tell, for example because the reporting server has a later version.
        Unknown = "unknown",
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl OpenEnum<Health> {
    /// Returns the name that the server has sent.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Known(health) => health.as_str(),
            Self::Unknown(name) => name,
        }
    }
}

impl FederationStatus {
    pub fn position(&self, dc: &str) -> Option<usize> {
        self.datacenters.iter().position(|it| it.name == dc)
    }

    /// Returns the effective health of a datacenter. A datacenter that is not listed has left.
    pub fn health(&self, dc: &str) -> &OpenEnum<Health> {
        match self.position(dc) {
            Some(at) => self.datacenters[at].effective_health(),
            None => &OpenEnum::Known(Health::Left),
        }
    }

    /// Returns the primary datacenter if it is no member of the federation: it was removed, has left, or has never joined.
    pub fn missing_primary(&self) -> Option<&str> {
        let primary = &self.primary.as_ref()?.datacenter;
        (*self.health(primary) == Health::Left).then_some(primary)
    }

    pub fn has_local_leader(&self) -> bool {
        *self.health(&self.datacenter) != Health::Leaderless
    }

    /// Returns what the other datacenters that can be asked now report about a datacenter.
    pub fn reports_of_others<'a>(
        &'a self,
        about: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a MatrixCell)> {
        let others = self.matrix.iter().filter(|row| row.current && row.from != self.datacenter);
        others.filter_map(move |row| Some((&*row.from, row.cell(about)?)))
    }
}

impl DatacenterStatus {
    /// Returns the health, but `partial` for a local datacenter with failed servers: servers only report that
    /// state for remote datacenters.
    pub fn effective_health(&self) -> &OpenEnum<Health> {
        let has_failed_servers = self.failed_servers().next().is_some();
        match self.health.known() {
            Some(Health::Healthy) if self.own && has_failed_servers => {
                &OpenEnum::Known(Health::Partial)
            }
            _ => &self.health,
        }
    }

    pub fn failed_servers(&self) -> impl Iterator<Item = &ServerStatus> {
        self.present_servers().filter(|server| server.path == "down")
    }

    /// Returns how many of the present servers can be reached, and how many there are.
    pub fn servers_up(&self) -> (usize, usize) {
        let up = self.present_servers().filter(|server| server.path == "up");
        (up.count(), self.present_servers().count())
    }

    /// Returns the servers that have not left, and are not leaving.
    pub fn present_servers(&self) -> impl Iterator<Item = &ServerStatus> {
        self.servers.iter().filter(|server| !matches!(&*server.status, "left" | "leaving"))
    }
}

impl MatrixRow {
    pub fn cell(&self, datacenter: &str) -> Option<&MatrixCell> {
        self.to.iter().find(|cell| cell.datacenter == datacenter)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn health_has_the_same_name_in_json_and_in_text() {
        for name in Health::ALL.map(Health::as_str).into_iter().chain(["of-a-later-version"]) {
            let health: OpenEnum<Health> = serde_json::from_value(json!(name)).unwrap();
            assert_eq!(health.known(), Health::from_name(name));
            assert_eq!(health.to_string(), name);
            assert_eq!(json!(health), json!(name));
        }
    }
}
