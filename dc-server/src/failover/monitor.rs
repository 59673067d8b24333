//! Watches everything that a decision depends on, for blocking queries.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use answers::forecast::Reason;
use api::rpc::{Blocking, RpcError};
use futures::future::{BoxFuture, select_all};
use state::{
    catalog::CatalogPart,
    watch::{StateWatch, WatchTopic},
};
use tokio::{sync::watch, time::Instant};
use topology::Datacenter;
use wan_federation::Federation;

use super::{
    Failover, cache::DecisionKey, plan::plan_subject, step::LookupRequest, subject::FailoverSubject,
};
use crate::query::blocking::with_jitter;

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

    /// Waits for the first change, or until the given time.
    pub(super) async fn wait(self, until: Instant) {
        let until = self.retry_at.map_or(until, |retry_at| retry_at.min(until));
        tokio::select! {
            _ = select_all(self.changed) => {}
            () = tokio::time::sleep_until(until) => {}
        }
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
        let index = move |this: &Self, LookupRequest { key, .. }: LookupRequest<'_>| {
            let mut states = this.states();
            Ok(match this.decide_cached(&mut states, key)? {
                Some(cached) if cached.decision.reason == Reason::NoMirror => blocking.index,
                Some(cached) => cached.index,
                None => key.subject.rules_index(&states.local).max(1),
            })
        };
        let until = self.wait_end(blocking);
        while Instant::now() < until {
            let changes = self.watch_changes(request.key)?;
            if self.run_step(request, index).await? != blocking.index {
                return Ok(());
            }
            changes.wait(until).await;
        }
        Ok(())
    }

    /// Returns when a blocking query times out. Jitter keeps clients from all asking again at the same
    /// moment.
    pub(super) fn wait_end(&self, blocking: Blocking) -> Instant {
        let seed = self.jitter.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        Instant::now() + with_jitter(blocking.wait, seed)
    }

    /// Registers for all changes that can affect the decision. Call it before reading the state, or a change
    /// in between would be missed.
    pub(super) fn watch_changes(&self, key: &DecisionKey) -> Result<ChangeWatcher, RpcError> {
        let mut watcher = self.watch_rules(key.subject.topics());
        let view = self.view_for(&mut self.states(), key.remote_caller.as_ref())?;
        let plan = plan_subject(&view, &key.subject)?;
        let parts = plan.map(|(plan, _)| plan.catalog_parts(&view, usize::MAX));
        for (dc, part) in parts.unwrap_or_default() {
            self.watch_catalog(&mut watcher, &dc, part);
        }
        Ok(watcher)
    }

    /// Registers for all changes that can affect the decision for any service, for answers that list the
    /// catalog.
    pub(super) fn watch_catalogs(&self) -> ChangeWatcher {
        let mut watcher = self.watch_rules(vec![WatchTopic::Drains]);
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

    fn watch_rules(&self, topics: Vec<WatchTopic>) -> ChangeWatcher {
        let mut watcher = ChangeWatcher::default();
        let federation = self.federation.as_ref().map(Federation::changes);
        for version in federation.into_iter().chain([self.observations_version.subscribe()]) {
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
