//! Remembers how the lookups of each service were divided during the last hour, for the plot of the web UI.
//!
//! Every server samples its own decisions for the services that have a policy, and logs a sample if it differs
//! from the previous one. No decision depends on the log, so it may lag behind when many services move at once.
//!
//! The log is in memory and bounded. The history of a service has no gaps, but after a restart or after very
//! many changes it begins less than an hour ago.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use answers::forecast::{Reason, ShareChange, ShareHistory, TargetShare};
use api::{
    catalog::{Text, fold},
    config_entry::ConfigEntries,
};
use host::metrics::count_overflow;
use state::catalog::FoldedKey;
use tokio::task::coop::consume_budget;
use topology::Datacenter;

use crate::failover::{
    Failover,
    decision::decide,
    facts::{subject::FailoverSubject, view::FederationView},
};

const RETENTION: Duration = Duration::from_secs(3600);

/// Maximum number of logged changes of all services together. That is enough for the 20 steps of a drain of
/// 800 services, and takes about 8 MB.
const CHANGES_MAX: usize = 16_384;

/// Maximum number of services without instances whose histories stay. Such a service may only be between two deployments.
const UNREGISTERED_MAX: usize = 512;

/// Maximum number of changes of one service in an answer, so that a flapping service does not make the answer
/// large.
const ANSWERED_MAX: usize = 240;

/// Minimum time between two samples, which limits the work in a busy catalog.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of services to sample in one interval. After the loss of a datacenter, lookups need the
/// processor more than the plot does: 20,000 services are sampled within ten intervals.
const BATCH_LEN: usize = 2000;

/// The recent samples of each service, oldest first. Times count from the start of the server.
#[derive(Default)]
pub(crate) struct ShareLog {
    samples: BTreeMap<FoldedKey, VecDeque<(Duration, Sample)>>,
    /// One entry for each sample that has a successor: when it was replaced, and its service. The oldest
    /// entry comes first, and tells which sample to drop next.
    replaced: VecDeque<(Duration, FoldedKey)>,
    /// The logged services that had no instance in any datacenter at their last sample.
    unregistered: BTreeSet<FoldedKey>,
}

/// Collects the services whose decisions may have changed, and samples them.
#[derive(Default)]
pub(crate) struct ShareSampler {
    due: BTreeSet<FoldedKey>,
    are_all_due: bool,
    /// The rest of the services that were due earlier. They come first, so that every service gets its turn.
    backlog: BTreeSet<FoldedKey>,
    next_at: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Sample {
    shares: Vec<TargetShare>,
    reason: Reason,
    causes: Vec<(Datacenter, Reason)>,
}

impl ShareSampler {
    pub(crate) fn mark(&mut self, services: &BTreeSet<FoldedKey>) {
        self.due.extend(services.iter().cloned());
    }

    pub(crate) fn mark_all(&mut self) {
        self.are_all_due = true;
    }

    pub(crate) async fn sample(&mut self, failover: &Failover) {
        let now = failover.start.elapsed();
        let is_idle = self.due.is_empty() && !self.are_all_due && self.backlog.is_empty();
        if now < self.next_at || is_idle {
            return;
        }

        self.next_at = now + SAMPLE_INTERVAL;
        let view = failover.view();
        if self.backlog.is_empty() {
            self.backlog = std::mem::take(&mut self.due);
            if std::mem::take(&mut self.are_all_due) {
                self.backlog.extend(view.service_names().iter().map(fold));
                self.backlog.extend(failover.share_log.lock().samples.keys().cloned());
            }
        }

        for service in std::iter::from_fn(|| self.backlog.pop_first()).take(BATCH_LEN) {
            consume_budget().await;
            let is_logged = view.default_policy().is_some()
                || view.rules().config_entries().resolver(&service).is_some()
                || failover.share_log.lock().samples.contains_key(&service);
            if is_logged {
                let sample = Sample::of(&view, &service);
                let is_unregistered = sample.shares.is_empty() && !view.is_registered(&service);
                let mut log = failover.share_log.lock();
                log.record(service.clone(), sample, now);
                if is_unregistered {
                    log.mark_unregistered(service);
                }
            }
        }
    }
}

impl ShareLog {
    /// Returns the recent changes of a service's shares; `None` if nothing is logged, or if the history names
    /// a target that the token may not see. `now_ms` is the same moment as `now`, in milliseconds since 1970.
    pub(crate) fn history(
        &self,
        service: &Text,
        now: Duration,
        now_ms: u64,
        is_visible: impl Fn(&Datacenter, &Text) -> bool,
    ) -> Option<ShareHistory> {
        let samples = self.samples.get(&fold(service))?;
        let mut changes = Vec::new();
        for (at, sample) in samples.iter().rev().take(ANSWERED_MAX) {
            if !sample.shares.iter().all(|share| is_visible(&share.datacenter, &share.service))
                || !sample.causes.iter().all(|(dc, _)| is_visible(dc, service))
            {
                return None;
            }
            let age = now.saturating_sub(*at);
            changes.push(sample.to_change(now_ms.saturating_sub(age.as_millis() as u64)));
            if age >= RETENTION {
                break;
            }
        }

        changes.reverse();
        Some(ShareHistory { until_ms: now_ms, changes })
    }

    fn record(&mut self, service: FoldedKey, sample: Sample, now: Duration) {
        self.unregistered.remove(&service);
        match self.samples.get_mut(&service) {
            None if sample.shares.is_empty() => {}
            None => drop(self.samples.insert(service, VecDeque::from([(now, sample)]))),
            Some(samples) if samples.back().is_some_and(|(_, last)| *last == sample) => {}
            Some(samples) => {
                samples.push_back((now, sample));
                self.replaced.push_back((now, service));
            }
        }

        while self.replaced.front().is_some_and(|(at, _)| *at + RETENTION < now) {
            self.drop_oldest();
        }
        if self.replaced.len() > CHANGES_MAX {
            self.drop_unregistered();
        }
        while self.replaced.len() > CHANGES_MAX {
            count_overflow("share_log");
            self.drop_oldest();
        }
    }

    fn mark_unregistered(&mut self, service: FoldedKey) {
        if self.samples.contains_key(&service) {
            self.unregistered.insert(service);
        }
        if self.unregistered.len() > UNREGISTERED_MAX {
            self.drop_unregistered();
        }
    }

    fn drop_unregistered(&mut self) {
        let services = std::mem::take(&mut self.unregistered);
        if !services.is_empty() {
            self.samples.retain(|service, _| !services.contains(service));
            self.replaced.retain(|(_, service)| !services.contains(service));
        }
    }

    fn drop_oldest(&mut self) {
        let Some((_, service)) = self.replaced.pop_front() else { return };
        let Some(samples) = self.samples.get_mut(&service) else { return };
        samples.pop_front();
        samples.shrink_to(2 * samples.len());
        // Forget a service whose only remaining sample has no instances, so that deregistered services leave
        // the log.
        if samples.len() == 1 && samples[0].1.shares.is_empty() {
            self.samples.remove(&service);
        }
    }
}

impl Sample {
    fn of(view: &FederationView, service: &FoldedKey) -> Self {
        let Ok(Some(decision)) = decide(view, &FailoverSubject::service(service)) else {
            // Lookups of the service fail with the same error, so no target has a share.
            return Self { shares: Vec::new(), reason: Reason::Requested, causes: Vec::new() };
        };
        let shares = decision.answering(view, false).into_iter().map(|group| TargetShare {
            datacenter: group.datacenter,
            service: group.service,
            share: group.share.unwrap_or(100),
        });
        let causes = decision.limited.iter().map(|(at, ceiling)| {
            (decision.candidates[*at].target.datacenter(view).clone(), ceiling.reason())
        });
        Self { shares: shares.collect(), reason: decision.reason, causes: causes.collect() }
    }

    fn to_change(&self, time_ms: u64) -> ShareChange {
        let causes = Vec::from_iter(self.causes.iter().map(|(dc, reason)| reason.about(dc)));
        let text = if causes.is_empty() { self.reason.to_string() } else { causes.join(", ") };
        ShareChange { time_ms, shares: self.shares.clone(), reason: self.reason, text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::fixture::dc;

    /// A share of 0 stands for a service without instances.
    fn record(log: &mut ShareLog, service: &str, share: u8, second: u64) {
        let target = TargetShare { datacenter: dc(2), service: service.into(), share };
        let shares = Vec::from_iter((share > 0).then_some(target));
        let causes = vec![(dc(1), Reason::Drained)];
        let sample = Sample { shares, reason: Reason::Drained, causes };
        log.record(service.into(), sample, Duration::from_secs(second));
    }

    fn seconds_of_changes(log: &ShareLog, service: &str, second: u64) -> Vec<u64> {
        let now = Duration::from_secs(second);
        let history = log.history(&service.into(), now, second * 1000, |_, _| true);
        history.iter().flat_map(|it| &it.changes).map(|it| it.time_ms / 1000).collect()
    }

    #[test]
    fn history_begins_with_the_shares_of_an_hour_ago() {
        let mut log = ShareLog::default();
        for (share, second) in [(100, 0), (50, 10), (50, 20), (25, 3000)] {
            record(&mut log, "web", share, second);
        }
        assert_eq!(seconds_of_changes(&log, "web", 3000), [0, 10, 3000]);
        assert_eq!(seconds_of_changes(&log, "WEB", 4000), [10, 3000]);
    }

    #[test]
    fn full_log_shortens_histories_and_forgets_removed_services() {
        let mut log = ShareLog::default();
        for (service, share) in [("web", 50), ("removed", 0)] {
            record(&mut log, service, 100, 0);
            record(&mut log, service, share, 1);
        }
        for number in 0..=CHANGES_MAX {
            record(&mut log, "flapping", 1 + (number % 2) as u8, 2);
        }
        assert_eq!(seconds_of_changes(&log, "web", 3), [1]);
        assert!(seconds_of_changes(&log, "removed", 3).is_empty());
        assert_eq!(seconds_of_changes(&log, "flapping", 3).len(), ANSWERED_MAX);
    }

    #[test]
    fn former_services_neither_stay_nor_shorten_other_histories() {
        let mut log = ShareLog::default();
        record(&mut log, "web", 100, 0);
        record(&mut log, "web", 50, 1);
        for number in 0..2 * CHANGES_MAX {
            let service = format!("former-{number}");
            record(&mut log, &service, 100, 2);
            record(&mut log, &service, 0, 2);
            log.mark_unregistered(service.into());
        }
        record(&mut log, "web", 25, 3);
        assert_eq!(seconds_of_changes(&log, "web", 4), [0, 1, 3]);
        assert!(log.samples.len() <= UNREGISTERED_MAX + 1);
    }

    #[test]
    fn history_is_hidden_with_any_of_its_datacenters() {
        let mut log = ShareLog::default();
        record(&mut log, "web", 100, 0);
        for hidden in [dc(1), dc(2)] {
            assert_eq!(log.history(&"web".into(), RETENTION, 0, |dc, _| *dc != hidden), None);
        }
    }
}
