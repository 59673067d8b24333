//! Questions about a report that several findings and the web UI share.

use std::time::Duration;

use answers::{
    OpenEnum,
    drain::DrainStatus,
    report::{RegisteredServer, StatusReport},
    status::{DatacenterStatus, Health},
    timeline::TimelineSource,
};
use primitives::duration;

use crate::Since;

pub trait Facts {
    /// Returns since when a datacenter has had its health; `None` for the local one. A loss counts from the earliest
    /// verdict, because a server that restarts marks the datacenter as lost again.
    fn since(&self, dc: &DatacenterStatus) -> Option<Since>;

    /// Returns the servers that run, but take no part in Raft.
    fn raft_failures(&self, dc: &str) -> Vec<&TimelineSource>;

    /// Returns the failed servers that autopilot has removed, unless others have replaced them. The status lists them as
    /// `left`, like servers that have left on purpose, but only the failed ones remain in the catalog.
    fn removed_servers(&self, dc: &DatacenterStatus) -> Vec<&str>;

    fn drain(&self, dc: &str) -> Option<&DrainStatus>;

    fn is_lost(&self, dc: &str) -> bool;

    /// Tells whether the report covers all services in all datacenters that are not lost.
    fn has_all_lookups(&self) -> bool;
}

impl Facts for StatusReport {
    fn since(&self, dc: &DatacenterStatus) -> Option<Since> {
        let lost = self.servers.iter().filter_map(|server| server.lost_seconds.get(&dc.name));
        let lost = lost.filter(|_| self.is_lost(&dc.name)).copied();
        let age = age(Some(lost.fold(dc.held_seconds?, f64::max)))?;
        Some(Since { time_ms: self.time_ms.saturating_sub(duration::millis(age)), age })
    }

    fn raft_failures(&self, dc: &str) -> Vec<&TimelineSource> {
        let servers = self.servers.iter().map(|server| &server.source);
        servers.filter(|server| server.datacenter == dc && server.raft_failure.is_some()).collect()
    }

    fn removed_servers(&self, dc: &DatacenterStatus) -> Vec<&str> {
        let registered = self.registered_servers.iter().filter(|it| it.datacenter == dc.name);
        let (mut present, mut removed): (Vec<_>, Vec<_>) =
            registered.partition(|it| dc.present_servers().any(|server| server.name == it.name));
        present.retain(|server| !server.read_replica);
        removed.retain(|server| server.failure_index.is_some());

        let voters = Vec::from_iter(removed.iter().copied().filter(|server| !server.read_replica));
        if are_replaced(&present, &voters) {
            removed.retain(|server| server.read_replica);
        }
        removed.into_iter().map(|server| server.name.as_str()).collect()
    }

    fn drain(&self, dc: &str) -> Option<&DrainStatus> {
        self.drains.iter().find(|drain| drain.datacenter == dc)
    }

    fn is_lost(&self, dc: &str) -> bool {
        *self.status.health(dc) == Health::Lost
    }

    fn has_all_lookups(&self) -> bool {
        let mut silent = self.unreachable.iter().filter(|source| source.server.is_none());
        !self.filtered && silent.all(|source| self.is_lost(&source.datacenter))
    }
}

/// Tells whether requests can be sent to a datacenter with this health.
pub fn is_reachable(health: &OpenEnum<Health>) -> bool {
    !matches!(
        health.known(),
        Some(Health::Lost | Health::OneWay | Health::Unseen | Health::Left | Health::Rejecting)
    )
}

/// Converts an age of the API.
pub fn age(seconds: Option<f64>) -> Option<Duration> {
    seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
}

/// Returns whether new voters have taken the place of the failed ones. A datacenter is meant to have an odd number of voters.
fn are_replaced(present: &[&RegisteredServer], failed: &[&RegisteredServer]) -> bool {
    let mut joins = Vec::from_iter(present.iter().map(|server| server.join_index));
    let mut failures = Vec::from_iter(failed.iter().filter_map(|server| server.failure_index));
    joins.sort_unstable();
    failures.sort_unstable();

    // Each server that has joined after a failure replaces one failed server.
    let mut joins = joins.into_iter();
    let unreplaced = failures.into_iter().filter(|failure| !joins.any(|join| join > *failure));
    match unreplaced.count() {
        0 => present.len() % 2 == 1,
        // The replacement may have joined before the old server was switched off.
        1 => present.len() % 2 == 1 && present.len() >= 3,
        _ => false,
    }
}
