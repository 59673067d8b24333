//! Tells operators about failed paths and errors: in the log, the timeline and the metrics. The moves that follow
//! are reported like all others ([`crate::failover::moves`]).
//!
//! A *target* is the instances of a service in one datacenter. A *path* has failed if local agents
//! cannot connect to a remote target.

use std::collections::{BTreeMap, BTreeSet};

use state::caller_limits::{LimitChange, LimitKey};
use topology::Datacenter;
use tracing::{info, warn};
use wan_federation::health::timeline::{TimelineEventKind, TimelineNote};

use super::{error_moves::MoveNote, error_table::STATUS_WINDOW, requests::is_registered};
use crate::{
    failover::{Failover, view::FederationView},
    metrics::SignalMetrics,
};

/// Maximum number of targets with metrics of their own. A limit is needed because a process never removes a
/// series.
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
        let mut silent = self.targets.clone();
        for (key, recent) in failover.signals.errors.lock().recent(failover.start.elapsed()) {
            let is_new = !silent.remove(key);
            if is_new && (self.targets.len() >= METRIC_TARGETS_MAX || !is_registered(view, key)) {
                continue;
            }
            self.targets.insert(key.clone());
            let counts = if recent.callers.is_empty() { recent.instances } else { recent.callers };
            let per_second = counts.requests as f64 / STATUS_WINDOW.as_secs_f64();
            self.set_rates(
                key,
                per_second,
                100.0 * counts.error_rate(),
                counts.latency_ms().unwrap_or(0.0),
            );
        }
        silent.iter().for_each(|key| self.set_rates(key, 0.0, 0.0, 0.0));
        self.datacenters.extend(view.datacenters()[1..].iter().map(|dc| dc.name.clone()));
        for dc in &self.datacenters {
            let failed = view
                .rules()
                .caller_limits()
                .all()
                .filter(|(key, it)| key.1 == *dc && it.path.is_some());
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
        for LimitChange { key: (service, dc), before, after } in changes {
            let text = match (&before.path, &after.path) {
                (None, Some(failure)) => {
                    warn!(%service, %dc, error = &*failure.error, "callers cannot reach the instances that would take over");
                    format!("callers in {home} cannot reach instances in {dc}")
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
            warn!(%service, %dc, action = %note, "instances answer with errors");
            let text = format!("instances in {dc} answer callers in {home} with errors; {note}");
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
            let note = TimelineNote::with_details(dc, TimelineEventKind::Effect, text, &details);
            // Fails only when the server stops.
            let _stopped = federation.record(note).await;
        }
    }
}
