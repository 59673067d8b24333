//! Watches everything that a decision depends on, for blocking queries.

use std::{collections::BTreeSet, pin::pin, sync::Arc, time::Duration};

use answers::forecast::Reason;
use api::rpc::{Blocking, RpcError};
use futures::future::{BoxFuture, select, select_all};
use state::{
    catalog::CatalogPart,
    watch::{StateWatch, WatchTopic},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};
use topology::Datacenter;

use super::{
    cache::{CachedDecision, DecisionKey},
    step::LookupRequest,
};
use crate::{
    failover::{
        Failover,
        facts::subject::{FailoverSubject, ServiceSubject},
    },
    query::blocking::with_jitter,
};

/// Retry interval for datacenters without a mirror, which can't be watched.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Notifies when a decision may have changed.
#[derive(Default)]
pub(super) struct ChangeWatcher {
    changed: Vec<BoxFuture<'static, ()>>,
    /// When to check again even without a notification.
    retry_at: Option<Instant>,
    /// The watches behind `changed`. Dropping a watch would end its notifications.
    watches: Vec<StateWatch>,
    /// The datacenter of the callers, and the effect that drains had on them when the decision was made.
    drain_effect: Option<(Datacenter, u64)>,
}

impl ChangeWatcher {
    fn add(&mut self, watch: StateWatch) {
        self.changed.push(watch.changed());
        self.watches.push(watch);
    }

    fn add_version(&mut self, mut version: watch::Receiver<u64>) {
        version.mark_unchanged();
        self.changed.push(Box::pin(async move { drop(version.changed().await) }));
    }
}

impl Failover {
    /// Waits until the index of the decision differs from `blocking.index`, or the wait time ends. A decision
    /// that lacks a mirror does not end the wait, because its answer would be an error.
    pub(super) async fn wait(
        self: &Arc<Self>,
        request: LookupRequest<'_>,
        blocking: Blocking,
    ) -> Result<(), RpcError> {
        // Returns `None` if the index differs, and otherwise a watcher for the next change.
        let watch = move |this: &Self, LookupRequest { key, .. }: LookupRequest<'_>| {
            let mut states = this.states();
            let cached = this.decide_cached(&mut states, key)?;
            let index = match &cached {
                Some(cached) if cached.decision.reason == Reason::NoMirror => blocking.index,
                Some(cached) => cached.index,
                None => key.subject.rules_index(&states.local).max(1),
            };
            Ok((index == blocking.index).then(|| this.watch_decision(key, cached.as_deref())))
        };

        let until = self.wait_end(blocking);
        // Clients repeat a blocking query as soon as it is answered. Yield to the woken queries
        // that still wait for their answers.
        self.local.queries.woken().give_way().await;
        while Instant::now() < until {
            let Some(watcher) = self.run_step(request, watch).await? else { break };
            self.wait_for_change(watcher, until, Duration::ZERO).await;
        }
        Ok(())
    }

    /// Waits for the first change that a watcher reports, its retry time or `until`, so the caller must check
    /// whether anything has changed. Then waits for `pause`, and for its turn among the woken queries.
    pub(super) async fn wait_for_change(
        &self,
        mut watcher: ChangeWatcher,
        until: Instant,
        pause: Duration,
    ) {
        let until = watcher.retry_at.map_or(until, |retry_at| retry_at.min(until));
        let changed = pin!(async {
            let drains = pin!(self.wait_for_drains(watcher.drain_effect.as_ref()));
            let changes = select(select_all(watcher.changed.iter_mut()), drains);
            let _timed_out = timeout_at(until, changes).await;
            if !pause.is_zero() {
                sleep(pause).await;
            }
        });
        self.local.queries.woken().run(changed).await;
    }

    /// Waits until the effect of drains on the callers differs from `known`. Not every change of a drain counts: half
    /// of its steps move other callers, and each step may arrive twice, first as a report and then through Raft.
    async fn wait_for_drains(&self, known: Option<&(Datacenter, u64)>) {
        let Some((caller, known)) = known else { return std::future::pending().await };
        let watch = self.local.view.watches().watch(vec![WatchTopic::Drains]);
        loop {
            let changed = watch.changed();
            if self.observations.load().drain_effect(&self.local.view.load(), caller) != *known {
                return;
            }
            changed.await;
        }
    }

    /// Returns when a blocking query times out. Jitter keeps clients from all asking again at the same
    /// moment.
    pub(super) fn wait_end(&self, blocking: Blocking) -> Instant {
        let seed = self.jitter.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        Instant::now() + with_jitter(blocking.wait, seed)
    }

    /// Registers for the changes that make a decision outdated, including any since it was made. `cached` is
    /// `None` for a prepared query that does not exist.
    pub(super) fn watch_decision(
        &self,
        key: &DecisionKey,
        cached: Option<&CachedDecision>,
    ) -> ChangeWatcher {
        let mut watcher = self.watch_rules(&key.subject, key.subject.topics());
        for (dc, part) in cached.into_iter().flat_map(CachedDecision::catalog_parts) {
            self.watch_catalog(&mut watcher, dc, part.clone());
        }
        watcher.drain_effect = cached.map(|cached| (cached.caller.clone(), cached.drain_effect()));

        let mut states = self.states();
        let is_current = match (cached, &key.subject) {
            (Some(cached), _) => self.is_current(cached, &mut states, key),
            (None, FailoverSubject::Query { name, .. }) => {
                states.local.queries().find(name).is_none()
            }
            (None, FailoverSubject::Service(_)) => true,
        };
        if !is_current {
            watcher.changed.push(Box::pin(std::future::ready(())));
        }
        watcher
    }

    /// Registers for all changes that can affect the decision for any service, for answers that list the
    /// catalog. Call it before reading the state, or a change in between would be missed.
    pub(super) fn watch_catalogs(&self) -> ChangeWatcher {
        let any_service = FailoverSubject::Service(ServiceSubject::default());
        let mut watcher = self.watch_rules(&any_service, vec![WatchTopic::Drains]);
        for dc in self.view().datacenters() {
            for part in [CatalogPart::Nodes, CatalogPart::Instances, CatalogPart::Checks(None)] {
                self.watch_catalog(&mut watcher, &dc.name, part);
            }
        }
        let names = self.view().service_names();
        let topics = names.iter().flat_map(|name| FailoverSubject::service(name).topics());
        let topics = topics.chain([WatchTopic::ConfigEntries]).collect::<BTreeSet<_>>();
        watcher.add(self.local.view.watches().watch(topics.into_iter().collect()));
        watcher
    }

    fn watch_rules(&self, subject: &FailoverSubject, topics: Vec<WatchTopic>) -> ChangeWatcher {
        let mut watcher = ChangeWatcher::default();
        let federation = self.federation_versions(subject).cloned();
        for version in federation.chain([self.observations_version.subscribe()]) {
            watcher.add_version(version);
        }
        watcher.add(self.local.view.watches().watch(topics));
        watcher
    }

    fn watch_catalog(&self, watcher: &mut ChangeWatcher, dc: &Datacenter, part: CatalogPart) {
        let topics = vec![WatchTopic::Catalog(part)];
        match self.mirrors.get(dc) {
            _ if dc == self.home() => watcher.add(self.local.view.watches().watch(topics)),
            Some(mirror) => watcher.add(mirror.view().watches().watch(topics)),
            None => watcher.retry_at = Some(Instant::now() + RETRY_INTERVAL),
        }
    }
}
