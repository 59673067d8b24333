//! Tells operators about failed paths and errors: in the log, the timeline and the metrics. The moves that follow
//! are reported like all others ([`crate::failover::reports::moves`]).
//!
//! A *target* is the instances of a service in one datacenter. A *path* has failed if local agents
//! cannot connect to a remote target.

use std::collections::{BTreeMap, BTreeSet};

use api::{catalog::Text, rpc::path_check::ServicePath};
use state::caller_limits::{LimitChange, LimitKey};
use topology::Datacenter;
use tracing::{info, warn};
use wan_federation::health::timeline::{TimelineEventKind, TimelineNote};

use super::{
    error_moves::MoveNote, observer_series::STATUS_WINDOW, requests::is_registered,
    route_results::PathVerdict,
};
use crate::{
    failover::{Failover, facts::view::FederationView},
    metrics::SignalMetrics,
};

/// Maximum number of targets with metrics of their own. Those with errors come first, and those without requests last.
const METRIC_TARGETS_MAX: usize = 2000;

/// Maximum number of services that a timeline event names.
const NAMES_MAX: usize = 10;

pub(super) struct Announcements {
    metrics: SignalMetrics,
    /// The targets that have metrics, so that these can be reset to 0 when the reports stop.
    targets: BTreeSet<LimitKey>,
    /// The remote datacenters that have a metric of failed paths.
    datacenters: BTreeSet<Datacenter>,
}

impl Announcements {
    pub(super) fn new() -> Self {
        Self {
            metrics: SignalMetrics::resolve(),
            targets: BTreeSet::new(),
            datacenters: BTreeSet::new(),
        }
    }

    /// Sets the metrics of all targets and paths to 0 when this server stops acting as the leader.
    pub(super) fn clear(&self) {
        self.targets.iter().for_each(|key| self.set_rates(key, 0.0, 0.0, 0.0));
        self.datacenters
            .iter()
            .for_each(|dc| self.metrics.failed_paths.with([dc.as_str()]).set(0.0));
    }

    pub(super) fn update_metrics(&mut self, failover: &Failover, view: &FederationView) {
        let table = failover.signals.errors.lock();
        let recent = table.recent(failover.start.elapsed()).map(|(key, recent)| {
            (key.clone(), if recent.callers.is_empty() { recent.instances } else { recent.callers })
        });
        let mut rates = BTreeMap::from_iter(recent);
        drop(table);
        for key in self.targets.iter().filter(|key| is_registered(view, key)) {
            rates.entry(key.clone()).or_default();
        }

        let mut rates = Vec::from_iter(rates);
        if rates.len() > METRIC_TARGETS_MAX {
            host::metrics::count_overflow("error_metrics");
            rates.sort_by_key(|(key, counts)| {
                (counts.errors == 0, counts.is_empty(), !self.targets.contains(key))
            });
            rates.truncate(METRIC_TARGETS_MAX);
        }

        for (key, counts) in &rates {
            let per_second = counts.requests as f64 / STATUS_WINDOW.as_secs_f64();
            self.set_rates(
                key,
                per_second,
                100.0 * counts.error_rate(),
                counts.latency_ms().unwrap_or(0.0),
            );
        }

        let before =
            std::mem::replace(&mut self.targets, rates.into_iter().map(|(key, _)| key).collect());
        for key in before.difference(&self.targets) {
            self.set_rates(key, 0.0, 0.0, 0.0);
            let SignalMetrics { requests, errors, latency, .. } = &self.metrics;
            for series in [requests, errors, latency] {
                series.remove([&*key.0, key.1.as_str()]);
            }
        }
        self.update_failed_paths(view);
    }

    fn update_failed_paths(&mut self, view: &FederationView) {
        let remote = view.datacenters()[1..].iter().map(|dc| dc.name.clone()).collect();
        for dc in std::mem::replace(&mut self.datacenters, remote).difference(&self.datacenters) {
            self.metrics.failed_paths.with([dc.as_str()]).set(0.0);
            self.metrics.failed_paths.remove([dc.as_str()]);
        }
        for dc in &self.datacenters {
            let failed = view
                .rules()
                .caller_limits()
                .all()
                .filter(|(key, limit)| key.1 == *dc && limit.path.is_some());
            self.metrics.failed_paths.with([dc.as_str()]).set(failed.count() as f64);
        }
    }

    fn set_rates(
        &self,
        (service, dc): &LimitKey,
        requests: f64,
        error_percent: f64,
        latency_ms: f64,
    ) {
        let labels = [&**service, dc.as_str()];
        self.metrics.requests.with(labels).set(requests);
        self.metrics.errors.with(labels).set(error_percent);
        self.metrics.latency.with(labels).set(latency_ms / 1000.0);
    }

    /// Adds to the log and the timeline the paths that have failed or recovered in `changes`, and
    /// the `notes` that are new or changed. A note says what is done about the errors of a target;
    /// notes about unproven errors are not announced. All `notes` replace the last ones, which the
    /// status shows.
    pub(super) async fn announce(
        &self,
        failover: &Failover,
        changes: &[LimitChange],
        notes: BTreeMap<LimitKey, MoveNote>,
    ) {
        // The services that each event is about.
        let mut events: BTreeMap<(&Datacenter, String), Vec<&str>> = BTreeMap::new();
        let home = failover.home();
        let is_open = |service: &Text, dc: &Datacenter| {
            let path = ServicePath { service: service.clone(), dc: dc.clone() };
            failover.signals.paths.lock().verdict(&path) == PathVerdict::Open
        };
        for LimitChange { key: (service, dc), before, after } in changes {
            let text = match (&before.path, &after.path) {
                (None, Some(failure)) => {
                    warn!(%service, %dc, error = &*failure.error, "callers cannot reach the instances that would take over");
                    let callers =
                        if failure.agents.is_empty() { "some callers" } else { "callers" };
                    format!("{callers} in {home} cannot reach instances in {dc}")
                }
                (Some(_), None) if !is_open(service, dc) => {
                    info!(%service, %dc, "the failed path is no longer checked");
                    format!("failed paths from {home} to {dc} are no longer checked")
                }
                (Some(_), None) => {
                    info!(%service, %dc, "the path does not fail any more");
                    format!("paths from {home} to {dc} do not fail any more")
                }
                _ => continue,
            };
            events.entry((dc, text)).or_default().push(service);
        }

        let before = std::mem::replace(&mut *failover.signals.notes.lock(), notes.clone());
        for ((service, dc), note) in
            notes.iter().filter(|(key, note)| note.is_proven() && before.get(*key) != Some(*note))
        {
            let text = if *note == MoveNote::Unreported {
                warn!(%service, %dc, "lookups move back, because no more errors or successes are reported");
                format!("instances in {dc} answered callers in {home} with errors; {note}")
            } else {
                warn!(%service, %dc, action = %note, "instances answer with errors");
                format!("instances in {dc} answer callers in {home} with errors; {note}")
            };
            events.entry((dc, text)).or_default().push(service);
        }

        let Some(federation) = &failover.federation else { return };
        for ((dc, text), services) in events {
            let details = match services.split_at_checked(NAMES_MAX) {
                Some((named, rest @ [_, ..])) => {
                    format!(" ({} and {} more)", named.join(", "), rest.len())
                }
                _ => format!(" ({})", services.join(", ")),
            };
            let mut note =
                TimelineNote::with_details(dc, TimelineEventKind::Effect, text, &details);
            note.facts.moved_from = Some([dc.clone()].into());
            // Fails only when the server stops.
            let _stopped = federation.record(note).await;
        }
    }
}
