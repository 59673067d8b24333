//! What `/v1/federation/status` says about all datacenters.

use std::time::Duration;

use serde::Deserialize;

/// Answer of `/v1/federation/status`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct FederationStatus {
    /// The datacenter and the server that answered.
    pub(crate) datacenter: String,
    pub(crate) server: String,
    pub(crate) primary: Option<PrimaryDatacenter>,
    /// That of the agent first.
    pub(crate) datacenters: Vec<DatacenterStatus>,
    #[serde(default)]
    pub(crate) matrix: Vec<MatrixRow>,
    #[serde(default)]
    pub(crate) refused: Vec<RefusedServer>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PrimaryDatacenter {
    pub(crate) datacenter: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct DatacenterStatus {
    pub(crate) name: String,
    pub(crate) own: bool,
    health: String,
    pub(crate) held_seconds: Option<f64>,
    #[serde(default)]
    pub(crate) evidence: String,
    #[serde(rename = "RTTMillis")]
    pub(crate) rtt: Option<f64>,
    pub(crate) leader: Option<String>,
    pub(crate) mirror_age_seconds: Option<f64>,
    pub(crate) servers: Vec<ServerStatus>,
    /// How its voters violate the rule for sites.
    pub(crate) site_problem: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ServerStatus {
    pub(crate) name: String,
    pub(crate) status: String,
    pub(crate) path: String,
    #[serde(default)]
    pub(crate) watched_by: Vec<Observer>,
}

/// A server that monitors another one.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Observer {
    pub(crate) server: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct MatrixRow {
    pub(crate) from: String,
    pub(crate) current: bool,
    pub(crate) to: Vec<MatrixCell>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct MatrixCell {
    pub(crate) datacenter: String,
    pub(crate) health: String,
    #[serde(rename = "RTTMillis")]
    pub(crate) rtt: Option<f64>,
}

/// A server whose datacenter has the name of another one.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct RefusedServer {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) reason: String,
}

impl FederationStatus {
    pub(crate) fn position(&self, dc: &str) -> Option<usize> {
        self.datacenters.iter().position(|it| it.name == dc)
    }

    pub(crate) fn health(&self, dc: &str) -> &str {
        self.position(dc).map_or("left", |at| self.datacenters[at].health())
    }

    pub(crate) fn has_local_leader(&self) -> bool {
        self.health(&self.datacenter) != "leaderless"
    }

    /// Returns what the other datacenters that can be asked now report about a datacenter.
    pub(crate) fn reports_of_others<'a>(
        &'a self,
        about: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a MatrixCell)> {
        let others = self.matrix.iter().filter(|row| row.current && row.from != self.datacenter);
        others.filter_map(move |row| Some((&*row.from, row.cell(about)?)))
    }
}

impl DatacenterStatus {
    /// Returns the health. The API reports failed servers only for other datacenters.
    pub(crate) fn health(&self) -> &str {
        let has_failed_servers = self.failed_servers().next().is_some();
        match &*self.health {
            "healthy" if self.own && has_failed_servers => "partial",
            health => health,
        }
    }

    pub(crate) fn failed_servers(&self) -> impl Iterator<Item = &ServerStatus> {
        self.present_servers().filter(|server| server.path == "down")
    }

    /// Returns how many servers can be reached, and how many there are.
    pub(crate) fn servers_up(&self) -> (usize, usize) {
        let up = self.present_servers().filter(|server| server.path == "up");
        (up.count(), self.present_servers().count())
    }

    fn present_servers(&self) -> impl Iterator<Item = &ServerStatus> {
        self.servers.iter().filter(|server| !matches!(&*server.status, "left" | "leaving"))
    }
}

impl MatrixRow {
    pub(crate) fn cell(&self, datacenter: &str) -> Option<&MatrixCell> {
        self.to.iter().find(|cell| cell.datacenter == datacenter)
    }
}

/// Tells whether requests can be sent to a datacenter with this health.
pub(crate) fn is_reachable(health: &str) -> bool {
    !matches!(health, "lost" | "one-way" | "unseen" | "left" | "rejecting")
}

/// Converts an age of the API.
pub(crate) fn age(seconds: Option<f64>) -> Option<Duration> {
    seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
}
