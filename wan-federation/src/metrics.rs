//! The metrics of the federation.

use std::{collections::BTreeMap, time::Duration};

use primitives::series;
use topology::{Datacenter, MemberStatus, PoolMember};
use transport::ServiceRejection;

use crate::{
    error::ForwardError,
    forward::{Forwarded, relay::RelayReply},
    health::{DatacenterHealth, REJECTING},
    routing::table::RoutingTable,
};

/// The number of members by status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemberCounts {
    /// Includes this server.
    pub alive: usize,
    pub failed: usize,
    /// Includes those that are leaving.
    pub left: usize,
}

impl MemberCounts {
    pub fn of(members: &[PoolMember]) -> Self {
        let mut counts = Self::default();
        for member in members {
            match member.status {
                MemberStatus::Alive => counts.alive += 1,
                MemberStatus::Failed => counts.failed += 1,
                MemberStatus::Leaving | MemberStatus::Left => counts.left += 1,
            }
        }
        counts
    }
}

series! {
    pub struct FederationMetrics {
        /// Requests to other datacenters, by outcome.
        forwarded: Counter by dc, outcome = "causeway.wan.forwarded",
        /// Time from a forwarded request to its response in seconds, including blocking queries.
        forward_seconds: Histogram = "causeway.wan.forward_seconds",
        /// Requests relayed between other datacenters, by outcome.
        relayed: Counter by outcome = "causeway.wan.relayed",
        /// Requests from other datacenters that were answered.
        answered: Counter = "causeway.wan.answered",
        /// Requests from other datacenters that were rejected.
        answer_refused: Counter = "causeway.wan.answer_refused",
        /// Gossip packets dropped because the sender's certificate belongs to another member.
        impostors: Counter = "causeway.wan.wrong_senders",
        /// Messages dropped because this server was overloaded.
        overflow: Counter = "causeway.wan.overflow",
        /// Alive members of the WAN pool, including this server.
        members_alive: Gauge = "causeway.wan.members_alive",
        /// Failed members of the WAN pool.
        members_failed: Gauge = "causeway.wan.members_failed",
        /// 1 for the current health of a datacenter, 0 for the others.
        health: Gauge by dc, health = "causeway.wan.health",
        /// Requests in progress to a datacenter.
        in_progress: Gauge by dc = "causeway.wan.in_progress",
        /// 1 while the circuit breaker of a datacenter rejects requests.
        breaker_open: Gauge by dc = "causeway.wan.breaker_open",
        /// Reads also sent to a second server because the first one was late.
        hedges: Counter by dc = "causeway.wan.hedges",
    }
}

impl FederationMetrics {
    pub(crate) fn forwarded(
        &self,
        dc: &str,
        duration: Duration,
        result: Result<&Forwarded, &ForwardError>,
    ) {
        // Unknown names come from clients and must not create new time series.
        let dc = match result {
            Err(ForwardError::UnknownDatacenter { .. }) => "unknown",
            _ => dc,
        };
        let outcome = match result {
            Ok(forwarded) if forwarded.is_detour() => "detour",
            Ok(_) => "answered",
            Err(error) => error.kind(),
        };
        self.forwarded.with([dc, outcome]).increment(1);
        self.forward_seconds.record(duration.as_secs_f64());
    }

    pub(crate) fn relayed(&self, result: Result<&RelayReply, &ServiceRejection>) {
        let outcome = match result {
            Ok(RelayReply::Answer(_)) => "answered",
            Ok(RelayReply::Lost(_)) => "lost",
            Err(_) => "refused",
        };
        self.relayed.with([outcome]).increment(1);
    }

    pub(crate) fn members(&self, census: &MemberCounts) {
        self.members_alive.set(census.alive as f64);
        self.members_failed.set(census.failed as f64);
    }

    /// Ends the series of datacenters that are no longer known. The gauges become 0 first, because statsd
    /// keeps their last value.
    pub(crate) fn clear_removed(&self, before: &RoutingTable, now: &RoutingTable) {
        for dc in before.remotes.keys().filter(|dc| !now.remotes.contains_key(*dc)) {
            self.set_health(dc, None);
            for health in health_labels() {
                self.health.remove([dc.as_str(), health]);
            }
            for gauge in [&self.in_progress, &self.breaker_open] {
                gauge.with([dc.as_str()]).set(0.0);
                gauge.remove([dc.as_str()]);
            }

            self.hedges.remove([dc.as_str()]);
            for outcome in ["detour", "answered"].into_iter().chain(ForwardError::KINDS) {
                self.forwarded.remove([dc.as_str(), outcome]);
            }
        }
    }

    /// Updates the metrics of all datacenters.
    pub(crate) fn datacenters(
        &self,
        table: &RoutingTable,
        rejections: &BTreeMap<Datacenter, String>,
    ) {
        for (dc, remote) in &table.remotes {
            let health = remote.verdict.health;
            let is_rejecting = health.accepts_requests() && rejections.contains_key(dc);
            self.set_health(dc, Some(if is_rejecting { REJECTING } else { health.as_str() }));
            let limiters = &remote.limiters;
            self.in_progress.with([dc.as_str()]).set(limiters.under_way() as f64);
            let is_open = f64::from(u8::from(limiters.direct.is_open()));
            self.breaker_open.with([dc.as_str()]).set(is_open);
            self.hedges.with([dc.as_str()]).absolute(limiters.hedges.lock().sent());
        }
    }

    fn set_health(&self, dc: &Datacenter, current: Option<&str>) {
        for health in health_labels() {
            let value = f64::from(u8::from(current == Some(health)));
            self.health.with([dc.as_str(), health]).set(value);
        }
    }
}

/// Returns all values of the label `health`.
fn health_labels() -> impl Iterator<Item = &'static str> {
    DatacenterHealth::ALL.map(DatacenterHealth::as_str).into_iter().chain([REJECTING])
}
