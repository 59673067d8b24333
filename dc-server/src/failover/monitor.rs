//! Watches everything that a decision depends on, for blocking queries.

use std::time::Duration;

use api::rpc::{Blocking, RpcError};
use futures::future::{BoxFuture, select_all};
use state::watch::{StateWatch, WatchTopic};
use tokio::{sync::watch, time::Instant};
use wan_federation::Federation;

use super::{Failover, cache::DecisionKey, decision::Reason, plan::plan_subject};
use crate::blocking::with_jitter;

/// Retry interval for datacenters without a mirror, which can't be watched.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Notifies when a decision may have changed.
struct ChangeWatcher {
    changed: Vec<BoxFuture<'static, ()>>,
    federation_changes: Option<watch::Receiver<u64>>,
    /// When to check again even without a notification.
    retry_at: Option<Instant>,
    /// Keeps the registrations alive.
    _watches: Vec<StateWatch>,
}

impl ChangeWatcher {
    /// Waits for the first change, or until the given time.
    async fn wait(mut self, until: Instant) {
        let federation_changes = async {
            match &mut self.federation_changes {
                Some(changes) => drop(changes.changed().await),
                None => std::future::pending().await,
            }
        };
        let until = self.retry_at.map_or(until, |retry_at| retry_at.min(until));
        tokio::select! {
            _ = select_all(self.changed) => {}
            () = federation_changes => {}
            () = tokio::time::sleep_until(until) => {}
        }
    }
}

impl Failover {
    /// Waits until the index differs from the one that the client has seen, and the answer is known.
    pub(super) async fn wait(&self, key: &DecisionKey, blocking: Blocking) -> Result<(), RpcError> {
        let seed = self.jitter.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let until = Instant::now() + with_jitter(blocking.wait, seed);
        while Instant::now() < until {
            let changes = self.watch_changes(key)?;
            let state = self.local.view.load();
            let index = match self.decide_cached(&state, key)? {
                Some(cached) if cached.decision.reason == Reason::NoMirror => blocking.index,
                Some(cached) => cached.index,
                None => key.subject.rules_index(&state).max(1),
            };
            if index != blocking.index {
                return Ok(());
            }
            changes.wait(until).await;
        }
        Ok(())
    }

    /// Registers for all changes that can affect the decision. Must be called before the state is
    /// read.
    fn watch_changes(&self, key: &DecisionKey) -> Result<ChangeWatcher, RpcError> {
        let mut federation_changes = self.federation.as_ref().map(Federation::changes);
        federation_changes.iter_mut().for_each(watch::Receiver::mark_unchanged);
        let mut watches = vec![self.local.view.watches().watch(key.subject.topics())];
        let view = self.view_for(self.local.view.load(), key)?;
        let plan = plan_subject(&view, &key.subject)?;
        let parts = plan.map(|(plan, _)| plan.catalog_parts(view.home(), usize::MAX));
        let mut retry_at = None;
        for (dc, part) in parts.unwrap_or_default() {
            let topics = vec![WatchTopic::Catalog(part)];
            match self.mirrors.get(&dc) {
                _ if dc == *self.home() => watches.push(self.local.view.watches().watch(topics)),
                Some(mirror) => watches.push(mirror.view().watches().watch(topics)),
                None => retry_at = Some(Instant::now() + RETRY_INTERVAL),
            }
        }
        let changed = watches.iter().map(StateWatch::changed).collect();
        Ok(ChangeWatcher { changed, federation_changes, retry_at, _watches: watches })
    }
}
