//! The facts from which the start page and `causeway status` derive their advice.
//!
//! Only the status of the federation is required. If another read fails, the page says what is missing and shows
//! the rest.

use std::time::Duration;

use answers::{
    catalog::HealthEntry,
    drain::DrainStatus,
    error_rates::ErrorRates,
    forecast::FailoverReport,
    status::{DatacenterStatus, FederationStatus, Health},
    timeline::Timeline,
};
use api::{
    catalog::{CONSUL_SERVICE, CheckStatus, SERF_HEALTH},
    rpc::union::DATACENTERS_MAX,
};

use crate::{
    api::{Api, PageError},
    error_rates,
    failover::{self, Lookups},
    links::Url,
    status::{age, is_reachable},
    timeline::{self, RaftFailure},
};

pub(crate) struct Situation<'a> {
    pub(crate) status: &'a FederationStatus,
    pub(crate) report: FailoverReport,
    /// Whether the report covers all services in all datacenters that are not lost.
    pub(crate) is_report_complete: bool,
    /// Whether the token may not read everything that the page is based on.
    pub(crate) is_filtered: bool,
    /// The drains that have not ended.
    pub(crate) drains: Vec<DrainStatus>,
    /// The rates that are high, or that move lookups.
    pub(crate) errors: ErrorRates,
    pub(crate) timeline: Timeline,
    /// The servers in the catalogs of the reachable datacenters that have a leader.
    pub(crate) servers: Vec<HealthEntry>,
    /// What could not be read, and why.
    pub(crate) missing: Vec<(String, String)>,
}

impl<'a> Situation<'a> {
    pub(crate) async fn read(api: &Api, status: &'a FederationStatus) -> Self {
        let (report, drains, errors, timeline, servers) = tokio::join!(
            failover::report(api, &[], ""),
            api.get::<Vec<DrainStatus>>(Url::new("/v1/federation/drain").with("stale", "")),
            error_rates::read(api, Some(status), ""),
            timeline::read(api),
            read_servers(api, status),
        );
        let mut missing = Vec::new();
        let report = or_missing(report, "where lookups go", &mut missing);
        for silent in &report.unknown {
            let subject = format!("where lookups from {} go", silent.datacenter);
            missing.push((subject, silent.reason.clone()));
        }
        let is_filtered = api.is_filtered();
        let is_report_complete = missing.is_empty() && !is_filtered;
        let mut drains = or_missing(drains, "the drains", &mut missing);
        drains.retain(DrainStatus::is_active);
        let errors = or_missing(errors, "the error rates", &mut missing);
        let timeline = or_missing(timeline, "the timeline", &mut missing);
        let servers = or_missing(servers, "the failed servers", &mut missing);
        Self {
            status,
            report,
            is_report_complete,
            is_filtered,
            drains,
            errors,
            timeline,
            servers,
            missing,
        }
    }

    /// Returns how long a datacenter has had its health, and the Unix time in milliseconds of the change, if known.
    /// A loss counts from the earliest verdict, because a server that restarts marks the datacenter as lost again.
    pub(crate) fn since(&self, dc: &DatacenterStatus) -> Option<(Duration, Option<u64>)> {
        let held = age(dc.held_seconds)?;
        let own_ms = timeline::last_change_ms(&self.timeline, self.status, &dc.name);
        let first_ms = timeline::loss_start_ms(&self.timeline, &dc.name)
            .filter(|_| *dc.effective_health() == Health::Lost);
        Some(match (own_ms, first_ms) {
            (Some(own_ms), Some(first_ms)) if first_ms < own_ms => {
                (held + Duration::from_millis(own_ms.abs_diff(first_ms)), Some(first_ms))
            }
            _ => (held, own_ms),
        })
    }

    /// Tells whether everything was read, so that the absence of advice means that nothing is wrong.
    pub(crate) fn is_complete(&self) -> bool {
        !self.is_filtered && self.missing.is_empty()
    }

    /// Returns the failed servers that autopilot has removed. The status lists them as `left`, like servers that have
    /// left on purpose, but only the failed ones remain in the catalog.
    pub(crate) fn removed_servers(&self, dc: &DatacenterStatus) -> Vec<&str> {
        let mut removed = Vec::new();
        for entry in self.servers.iter().filter(|entry| entry.node.datacenter == dc.name) {
            let has_failed = entry
                .checks
                .iter()
                .any(|check| check.id == SERF_HEALTH && check.status == CheckStatus::Critical);
            if has_failed && dc.present_servers().all(|server| server.name != entry.node.name) {
                removed.push(entry.node.name.as_str());
            }
        }
        removed
    }

    /// Returns the servers that never vote. The status of the federation does not tell them from the voters.
    pub(crate) fn read_replicas(&self, dc: &DatacenterStatus) -> Vec<&str> {
        let replicas = self.servers.iter().filter(|entry| {
            let never_votes =
                entry.service.meta.get("non_voter").is_some_and(|value| value == "true");
            never_votes && entry.node.datacenter == dc.name
        });
        replicas.map(|entry| entry.node.name.as_str()).collect()
    }

    pub(crate) fn raft_failures<'s>(
        &'s self,
        dc: &'s str,
    ) -> impl Iterator<Item = RaftFailure<'s>> {
        RaftFailure::all_in(&self.timeline, dc)
    }

    pub(crate) fn lookups(&self) -> impl Iterator<Item = Lookups<'_>> {
        failover::lookups(&self.report)
    }

    pub(crate) fn drain(&self, dc: &str) -> Option<&DrainStatus> {
        self.drains.iter().find(|drain| drain.datacenter == dc)
    }
}

/// Leaves out the datacenters that would not answer, or whose catalog no leader updates.
async fn read_servers(api: &Api, status: &FederationStatus) -> Result<Vec<HealthEntry>, PageError> {
    let names: Vec<&str> = status
        .datacenters
        .iter()
        .filter(|dc| is_reachable(&dc.health) && dc.health != Health::Leaderless)
        .map(|dc| dc.name.as_str())
        .collect();

    let mut servers = Vec::new();
    for chunk in names.chunks(DATACENTERS_MAX) {
        // With a comma, even a single name is a list, to which no failover policy applies.
        let list = format!("{},", chunk.join(","));
        let url = Url::new("/v1/health/service").name(CONSUL_SERVICE);
        let entries: Vec<HealthEntry> = api.poll(url.with("dc", &list).with("stale", "")).await?;
        servers.extend(entries);
    }
    Ok(servers)
}

fn or_missing<T: Default>(
    result: Result<T, PageError>,
    subject: &str,
    missing: &mut Vec<(String, String)>,
) -> T {
    result.map_err(|error| missing.push((subject.to_owned(), error.text))).unwrap_or_default()
}
