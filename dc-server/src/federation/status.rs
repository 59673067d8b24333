//! `/v1/federation/status`: the state of all datacenters as seen by one server.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::catalog::Text;
use serde::Serialize;
use topology::{
    Datacenter, MemberProfile, MemberStatus, NodeName, Primary, Site,
    gossip::{ClusterConflict, DatacenterRemoval},
    site::{self, SiteVoters, VoterLayout},
};
use wan_federation::{
    FederationReport, Matrix,
    health::{
        Observation, PathStatus, REJECTING,
        report::{DatacenterReport, RouteStatus, ServerReport},
    },
};

use super::{millis, seconds};

/// What the responding server knows about its own datacenter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalServerInfo {
    pub me: NodeName,
    pub leader: Option<NodeName>,
    /// Servers that make no progress. Only the leader knows them.
    pub stalled: Vec<NodeName>,
    pub term: u64,
    /// The last applied index of the Raft log.
    pub applied: u64,
    pub primary: Primary,
    /// Names of records whose latest change the primary lacked and got from this datacenter.
    pub restored: Vec<Text>,
    /// The datacenters whose drain has not ended.
    pub in_drain: Vec<Datacenter>,
    pub voters: VoterLayout,
    /// The sites of the servers of all datacenters.
    pub sites: BTreeMap<Datacenter, BTreeSet<Site>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct FederationOverview {
    datacenter: Datacenter,
    server: NodeName,
    primary: PrimarySummary,
    datacenters: Vec<DatacenterSummary>,
    matrix: Vec<MatrixRowView>,
    removed: Vec<RemovedDatacenter>,
    refused: Vec<RefusedServer>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    in_drain: Vec<Datacenter>,
}

/// The primary datacenter, as the answering one knows it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PrimarySummary {
    datacenter: Datacenter,
    epoch: u64,
    restored: Vec<Text>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct RemovedDatacenter {
    name: Datacenter,
    time_ms: u64,
    by: String,
}

/// A server that is rejected because another cluster uses the same datacenter name.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct RefusedServer {
    name: String,
    address: String,
    cluster: String,
    reason: String,
    time_ms: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct DatacenterSummary {
    name: Datacenter,
    own: bool,
    health: &'static str,
    /// Absent for the local datacenter.
    #[serde(skip_serializing_if = "Option::is_none")]
    held_seconds: Option<f64>,
    evidence: String,
    #[serde(rename = "RTTMillis")]
    rtt: Option<f64>,
    leader: Option<NodeName>,
    /// Age of the responding server's mirror of this datacenter.
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror_age_seconds: Option<f64>,
    servers: Vec<ServerSummary>,
    #[serde(skip_serializing_if = "Option::is_none")]
    requests: Option<DatacenterRoutes>,
    /// Only if its voters have sites.
    #[serde(flatten)]
    sites: Option<SitesSummary>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct SitesSummary {
    sites: Vec<SiteSummary>,
    /// How the voters violate the rule for sites.
    #[serde(skip_serializing_if = "Option::is_none")]
    site_problem: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct SiteSummary {
    /// `None` for the voters without the setting.
    name: Option<Site>,
    voters: usize,
    available: usize,
    leader: bool,
    /// Whether the available voters of the other sites are a majority.
    can_be_lost: bool,
}

impl DatacenterSummary {
    /// The servers respond, but they reject all requests of the datacenter `home`.
    fn rejecting(self, home: &Datacenter, reason: &str) -> Self {
        let evidence = format!("rejects all requests from {home}: {reason}");
        Self { health: REJECTING, evidence, ..self }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServerSummary {
    name: NodeName,
    address: String,
    status: &'static str,
    path: &'static str,
    #[serde(rename = "RTTMillis")]
    rtt: Option<f64>,
    loss_percent: Option<f64>,
    leader: bool,
    term: Option<u64>,
    applied: Option<u64>,
    load: Option<u32>,
    watched_by: Vec<PathObserver>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PathObserver {
    server: NodeName,
    path: &'static str,
    for_seconds: f64,
    reason: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct DatacenterRoutes {
    direct: RouteView,
    detours: RouteView,
    relays: RouteView,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct RouteView {
    breaker: &'static str,
    under_way: usize,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct MatrixRowView {
    from: Datacenter,
    told_by: NodeName,
    told_seconds_ago: f64,
    current: bool,
    to: Vec<MatrixCellView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct MatrixCellView {
    datacenter: Datacenter,
    health: &'static str,
    #[serde(rename = "RTTMillis")]
    rtt: Option<f64>,
}

/// Ages of the mirrors of other datacenters.
pub type MirrorAges = BTreeMap<Datacenter, Duration>;

/// Returns the local datacenter first, then the others by name.
pub fn overview(
    me: &MemberProfile,
    home: &LocalServerInfo,
    report: &FederationReport,
    mirrored: &MirrorAges,
) -> FederationOverview {
    let others = report.datacenters.iter().map(|(dc, remote)| {
        let summary = remote_datacenter(dc, remote);
        let is_reachable = remote.verdict.health.accepts_requests();
        let summary = match report.rejections.get(dc).filter(|_| is_reachable) {
            Some(reason) => summary.rejecting(&me.dc, reason),
            None => summary,
        };
        DatacenterSummary { mirror_age_seconds: mirrored.get(dc).copied().map(seconds), ..summary }
    });
    FederationOverview {
        datacenter: me.dc.clone(),
        server: me.name.clone(),
        primary: PrimarySummary {
            datacenter: home.primary.dc.clone(),
            epoch: home.primary.epoch,
            restored: home.restored.clone(),
        },
        datacenters: std::iter::once(local_datacenter(&me.dc, home, report))
            .chain(others)
            .map(|summary| with_missing_sites(summary, home))
            .collect(),
        matrix: rows(report),
        removed: removed(report),
        refused: report.refused_servers.iter().map(refused).collect(),
        in_drain: home.in_drain.clone(),
    }
}

/// Says why a new datacenter has no leader, if its servers wait for further sites.
fn with_missing_sites(mut summary: DatacenterSummary, home: &LocalServerInfo) -> DatacenterSummary {
    let has_no_voters = summary.health == "leaderless" && summary.sites.is_none();
    if let Some(reason) =
        home.sites.get(&summary.name).filter(|_| has_no_voters).and_then(site::too_few)
    {
        summary.evidence = format!("{}: {reason}", summary.evidence);
    }
    summary
}

fn local_datacenter(
    dc: &Datacenter,
    home: &LocalServerInfo,
    report: &FederationReport,
) -> DatacenterSummary {
    let server = |(name, (addr, status)): (&NodeName, &(std::net::SocketAddr, MemberStatus))| {
        let is_me = *name == home.me;
        ServerSummary {
            name: name.clone(),
            address: addr.to_string(),
            status: status.as_str(),
            path: if *status == MemberStatus::Alive { "up" } else { "down" },
            rtt: None,
            loss_percent: None,
            leader: home.leader.as_ref() == Some(name),
            term: is_me.then_some(home.term),
            applied: is_me.then_some(home.applied),
            load: None,
            watched_by: Vec::new(),
        }
    };
    let (health, evidence) = match &home.leader {
        Some(leader) => {
            let stalled = home.stalled.iter().map(|name| format!("; {name} makes no progress"));
            ("healthy", format!("{leader} is the leader{}", stalled.collect::<String>()))
        }
        None => ("leaderless", format!("{} knows no leader", home.me)),
    };
    DatacenterSummary {
        name: dc.clone(),
        own: true,
        health,
        held_seconds: None,
        evidence,
        rtt: None,
        leader: home.leader.clone(),
        mirror_age_seconds: None,
        servers: report.local_servers.iter().map(server).collect(),
        requests: None,
        sites: Some(&home.voters).filter(|voters| !voters.is_empty()).map(sites_summary),
    }
}

fn remote_datacenter(dc: &Datacenter, report: &DatacenterReport) -> DatacenterSummary {
    let routes = |it: &DatacenterReport| DatacenterRoutes {
        direct: route_view(it.direct),
        detours: route_view(it.detours),
        relays: route_view(it.relays),
    };
    DatacenterSummary {
        name: dc.clone(),
        own: false,
        health: report.verdict.health.as_str(),
        held_seconds: Some(seconds(report.verdict_age)),
        evidence: report.verdict.evidence.clone(),
        rtt: report.rtt.map(millis),
        leader: report.leader.clone(),
        mirror_age_seconds: None,
        servers: report.servers.iter().map(|(name, server)| server_summary(name, server)).collect(),
        requests: Some(routes(report)),
        sites: report.voter_layout().as_ref().map(sites_summary),
    }
}

fn sites_summary(layout: &VoterLayout) -> SitesSummary {
    let site = |it: &SiteVoters| SiteSummary {
        name: it.site.clone(),
        voters: it.voters,
        available: it.available,
        leader: it.has_leader,
        can_be_lost: it
            .site
            .as_ref()
            .is_some_and(|site| layout.remaining_without(std::slice::from_ref(site)).1),
    };
    SitesSummary {
        sites: layout.sites().iter().map(site).collect(),
        site_problem: layout.violation(),
    }
}

fn server_summary(name: &NodeName, server: &ServerReport) -> ServerSummary {
    let heartbeat = server.heartbeat.as_ref();
    ServerSummary {
        name: name.clone(),
        address: server.addr.to_string(),
        status: server.status.as_str(),
        path: path(&server.observations),
        rtt: server.rtt.map(millis),
        loss_percent: server.loss().map(|loss| (loss * 1000.0).round() / 10.0),
        leader: heartbeat.is_some_and(|heartbeat| heartbeat.is_leader),
        term: heartbeat.map(|heartbeat| heartbeat.term),
        applied: heartbeat.map(|heartbeat| heartbeat.applied),
        load: heartbeat.map(|heartbeat| heartbeat.load),
        watched_by: server.observations.iter().map(watcher).collect(),
    }
}

fn watcher((name, observation): (&NodeName, &Observation)) -> PathObserver {
    PathObserver {
        server: name.clone(),
        path: path_name(observation.path),
        for_seconds: seconds(observation.age),
        reason: observation.reason.clone(),
    }
}

/// Combines the observations of all servers: `up` if any of them has a path.
fn path(observations: &BTreeMap<NodeName, Observation>) -> &'static str {
    let any = |path: PathStatus| observations.values().any(|it| it.path == path);
    let found = [PathStatus::Up, PathStatus::Down].into_iter().find(|path| any(*path));
    path_name(found.unwrap_or(PathStatus::Unknown))
}

fn path_name(path: PathStatus) -> &'static str {
    match path {
        PathStatus::Up => "up",
        PathStatus::Down => "down",
        PathStatus::Unknown => "unknown",
    }
}

fn route_view(route: RouteStatus) -> RouteView {
    RouteView {
        breaker: if route.breaker_open { "open" } else { "closed" },
        under_way: route.under_way,
    }
}

fn removed(report: &FederationReport) -> Vec<RemovedDatacenter> {
    let removals = report.removals.iter().filter(|removal| !removal.is_lifted);
    let one = |it: &DatacenterRemoval| RemovedDatacenter {
        name: it.dc.clone(),
        time_ms: it.at_ms,
        by: it.by.clone(),
    };
    removals.map(one).collect()
}

fn refused((time_ms, conflict): &(u64, ClusterConflict)) -> RefusedServer {
    let profile = &conflict.profile;
    RefusedServer {
        name: profile.name.wan_name(&profile.dc),
        address: profile.addr.to_string(),
        cluster: conflict.cluster().to_owned(),
        reason: conflict.to_string(),
        time_ms: *time_ms,
    }
}

fn rows(report: &FederationReport) -> Vec<MatrixRowView> {
    let Matrix { rows } = &*report.matrix;
    let cell =
        |(dc, cell): (&Datacenter, &wan_federation::health::matrix::MatrixCell)| MatrixCellView {
            datacenter: dc.clone(),
            health: cell.health.map_or("unknown", |health| health.as_str()),
            rtt: cell.rtt.map(millis),
        };
    let row = |(dc, reported): (&Datacenter, &wan_federation::health::matrix::ReportedRow)| {
        MatrixRowView {
            from: dc.clone(),
            told_by: reported.reported_by.clone(),
            told_seconds_ago: report.row_ages.get(dc).copied().map_or(0.0, seconds),
            current: reported.current,
            to: reported.row.0.iter().map(cell).collect(),
        }
    };
    rows.iter().map(row).collect()
}

#[cfg(test)]
mod tests;
