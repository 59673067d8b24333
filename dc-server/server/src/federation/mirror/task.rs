//! The task that keeps the mirrors of all other datacenters up to date.
//!
//! The leader requests changes from the servers of the other datacenter, and its followers request
//! them from the leader. So each pair of datacenters needs a single transfer over the WAN. A server
//! without a leader, or whose leader does not respond, requests changes directly.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use api::rpc::{Answer, Blocking, Consistency, Operation, RpcError, RpcRequest};
use host::blocking::in_place;
use lan_agent::servers::rpc_client::RpcClient;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep_until},
};
use topology::{
    Datacenter, series,
    series::{Counter, Gauge},
};
use tracing::{debug, info, warn};
use uuid::{Builder, Uuid};
use wan_federation::Federation;

use super::{
    Mirror, Mirrors,
    batch::{BatchDecodeError, ReplicationBatch},
    rebuilt,
    replica::{BatchMismatch, BatchOutcome, Replica, WakeScope},
};
use crate::context::Context;

/// How long a response waits for changes: the maximum age of a mirror while nothing changes.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Time for a response to begin, in addition to the wait. It may take longer to arrive ([`certs::progress`]).
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum time between two requests. Changes during this time arrive together.
const PULL_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Delay after a failed request.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long a follower requests changes directly after its leader did not respond.
const DIRECT_DURATION: Duration = Duration::from_secs(10);

/// If the responding server is this far behind its leader, the leader is asked instead: the nearest
/// server may be isolated from the others.
const LAG_MAX: Duration = Duration::from_secs(3);

/// Updates the mirrors of all other datacenters.
pub struct MirrorPuller {
    pub mirrors: Mirrors,
    pub context: Arc<Context>,
    pub client: Arc<dyn RpcClient>,
    pub federation: Federation,
    /// Seed for the request IDs.
    pub seed: u64,
}

/// Updates the mirror of one datacenter.
struct MirrorTask {
    dc: Datacenter,
    mirror: Arc<Mirror>,
    replica: Replica,
    context: Arc<Context>,
    client: Arc<dyn RpcClient>,
    random: SmallRng,
    /// Until when the local leader is not asked.
    direct_until: Option<Instant>,
    /// Whether the server that responded last was behind its leader.
    lagging: bool,
    /// When the last usable response arrived, as time after the mirror's start. Everything in the
    /// replica was current before that.
    last_update: Duration,
    /// Since when the replica has the state of a rebuilt datacenter, while the mirror still shows
    /// the previous state.
    rebuilt_since: Option<Instant>,
    metrics: MirrorMetrics,
}

series! {
    struct MirrorSeries {
        /// Age of the mirrored data of a datacenter in seconds; NaN if there is none.
        age: Gauge by dc = "causeway.mirror.age.seconds",
        /// Replication batches received from a datacenter.
        batches: Counter by dc = "causeway.mirror.batches",
        /// Size of these batches on the wire.
        bytes: Counter by dc = "causeway.mirror.bytes",
        /// Failed requests for replication batches of a datacenter.
        failures: Counter by dc = "causeway.mirror.failures",
    }
}

/// The metrics of one mirror.
struct MirrorMetrics {
    age: Gauge,
    batches: Counter,
    bytes: Counter,
    failures: Counter,
}

#[derive(Debug, thiserror::Error)]
enum PullError {
    #[error(transparent)]
    Unanswered(#[from] RpcError),
    #[error(transparent)]
    Unreadable(#[from] BatchDecodeError),
    #[error(transparent)]
    Mismatch(#[from] BatchMismatch),
}

impl MirrorPuller {
    /// Updates the mirrors until it is dropped.
    pub async fn run(self) {
        let mut changes = self.federation.changes();
        let mut tasks = JoinSet::new();
        let mut running: BTreeMap<Datacenter, AbortHandle> = BTreeMap::new();
        loop {
            changes.mark_unchanged();
            let all = self.federation.datacenters();
            let others: Vec<_> = all.into_iter().skip(1).map(|(dc, _)| dc).collect();
            running.retain(|dc, task| {
                let exists = others.contains(dc);
                if !exists {
                    task.abort();
                    self.mirrors.close(dc);
                    info!(%dc, "mirror removed, because the datacenter has left");
                }
                exists
            });
            // Reap the tasks that were aborted.
            while tasks.try_join_next().is_some() {}
            for (number, dc) in (0..).zip(others) {
                running
                    .entry(dc)
                    .or_insert_with_key(|dc| tasks.spawn(self.mirror_task(dc, number).run()));
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    fn mirror_task(&self, dc: &Datacenter, number: u64) -> MirrorTask {
        MirrorTask {
            dc: dc.clone(),
            mirror: self.mirrors.open(dc),
            replica: Replica::new(self.mirrors.settings.prefixes.clone()),
            context: self.context.clone(),
            client: self.client.clone(),
            random: SmallRng::seed_from_u64(self.seed.wrapping_add(number)),
            direct_until: None,
            lagging: false,
            last_update: Duration::ZERO,
            rebuilt_since: None,
            metrics: MirrorMetrics::resolve(dc),
        }
    }
}

impl MirrorTask {
    async fn run(mut self) {
        loop {
            let started = Instant::now();
            let delay = match self.pull(started).await {
                Ok(BatchOutcome::More | BatchOutcome::NewCatalog) => Duration::ZERO,
                Ok(BatchOutcome::Complete { .. }) if self.replica.is_complete() => {
                    PULL_INTERVAL_MIN
                }
                Ok(
                    BatchOutcome::Complete { .. }
                    | BatchOutcome::Unchanged { .. }
                    | BatchOutcome::Behind,
                ) => HEARTBEAT,
                Err(failure) => {
                    self.record_failure(&failure);
                    RETRY_DELAY
                }
            };
            self.metrics.age.set(self.mirror.age().map_or(f64::NAN, |age| age.as_secs_f64()));
            sleep_until(started + delay).await;
        }
    }

    /// Requests changes once and publishes them.
    async fn pull(&mut self, started: Instant) -> Result<BatchOutcome, PullError> {
        let request = self.question(started);
        let direct = self.pulls_directly(started);
        let Answer { meta, body, .. } = if direct {
            self.context.forward(&request, self.dc.clone()).await?
        } else {
            self.client.call(request).await?
        };
        self.metrics.batches.increment(1);
        self.metrics.bytes.increment(body.len() as u64);
        let batch = ReplicationBatch::decode(&body)?;
        // The response was current when it was sent, minus the age that the server reports. It was
        // sent after the request and the wait.
        let waited = Duration::from_millis(batch.waited_ms).min(started.elapsed());
        let answered = started + waited;
        let as_of = answered.saturating_duration_since(self.mirror.start);
        let as_of = as_of.saturating_sub(meta.last_contact);
        let has_leader = meta.known_leader.unwrap_or_default();
        if !direct {
            self.mirror.may_be_ahead.store(meta.mirrored, Ordering::Relaxed);
        }
        if !batch.behind {
            self.last_update = self.mirror.start.elapsed();
        } else if as_of > self.last_update {
            // The server has everything that was current when the replica was updated, and still
            // has less than the replica.
            info!(dc = %self.dc, "datacenter was restored to an earlier state; restarting with a full copy");
            self.replica.roll_back();
            return Ok(BatchOutcome::More);
        }
        // A page of a full copy takes tens of milliseconds.
        let is_page = !batch.is_last();
        let apply = || self.replica.apply(batch, as_of);
        let mut outcome = if is_page { in_place(apply) } else { apply() }?;
        self.lagging = matches!(outcome, BatchOutcome::Behind) || meta.last_contact > LAG_MAX;
        match &mut outcome {
            BatchOutcome::Unchanged { as_of } => self.publish(None, direct, (*as_of, has_leader)),
            BatchOutcome::Complete { as_of, wake, .. } => {
                self.publish(Some(std::mem::take(wake)), direct, (*as_of, has_leader));
            }
            // The age stays that of the keys.
            BatchOutcome::NewCatalog if self.rebuilt_since.is_none() => {
                self.mirror.publish(self.replica.state(), WakeScope::All);
            }
            BatchOutcome::NewCatalog | BatchOutcome::More | BatchOutcome::Behind => {}
        }
        Ok(outcome)
    }

    /// Publishes the replica if it has changed, and records when it was current and whether there
    /// was a leader.
    ///
    /// After a rebuild, the previous state stays published until the new one is complete.
    fn publish(
        &mut self,
        mut wake: Option<WakeScope>,
        direct: bool,
        (as_of, has_leader): (Duration, bool),
    ) {
        let newly_rebuilt =
            wake == Some(WakeScope::Replaced) && direct && self.rebuilt_since.is_none();
        if newly_rebuilt {
            self.rebuilt_since = Some(Instant::now());
        }
        if let Some(since) = self.rebuilt_since {
            let previous = self.mirror.view().load();
            let is_complete = rebuilt::is_complete(&previous, &self.replica.state());
            if !is_complete && since.elapsed() < rebuilt::KEEP_PREVIOUS_MAX {
                self.mirror.may_be_ahead.store(true, Ordering::Relaxed);
                if newly_rebuilt {
                    info!(dc = %self.dc, "datacenter was rebuilt; serving its last known services until they are registered again");
                }
                return;
            }
            self.rebuilt_since = None;
            wake = Some(WakeScope::Replaced);
        }
        if direct {
            self.mirror.may_be_ahead.store(false, Ordering::Relaxed);
        }
        if let Some(wake) = wake {
            self.mirror.publish(self.replica.state(), wake);
        }
        self.mirror.confirm(as_of, has_leader);
    }

    fn question(&mut self, now: Instant) -> RpcRequest {
        let wait = if self.replica.is_complete() { HEARTBEAT } else { Duration::ZERO };
        let mut id = || -> Uuid { Builder::from_random_bytes(self.random.random()).into_uuid() };
        RpcRequest {
            dc: Some(self.dc.clone()),
            consistency: if self.lagging { Consistency::Default } else { Consistency::Stale },
            // The request contains its own versions. Any index except 0 makes the server wait.
            blocking: (!wait.is_zero()).then_some(Blocking { index: 1, wait }),
            ..RpcRequest::new(
                Operation::Feed(self.replica.next_request()),
                id(),
                now + wait + RESPONSE_TIMEOUT,
            )
        }
    }

    fn pulls_directly(&self, now: Instant) -> bool {
        let raft = &self.context.raft;
        self.direct_until.is_some_and(|until| now < until)
            || raft.leader().is_none_or(|leader| leader.id == raft.id())
    }

    fn record_failure(&mut self, failure: &PullError) {
        self.metrics.failures.increment(1);
        // Without a leader, an outdated server is better than none.
        self.lagging = false;
        let dc = &self.dc;
        let now = Instant::now();
        if let PullError::Unanswered(RpcError::NoServer { .. } | RpcError::NoPath { .. }) = failure
        {
            // When the datacenter returns, it may have been rebuilt.
            self.mirror.may_be_ahead.store(true, Ordering::Relaxed);
        }
        match failure {
            // Expected while the datacenter is unreachable, which can take hours.
            PullError::Unanswered(error) => {
                debug!(%dc, %error, "catalog replication failed; retrying")
            }
            PullError::Unreadable(_) | PullError::Mismatch(_) => {
                warn!(%dc, error = %failure, "invalid catalog replication data; restarting with a full copy");
            }
        }
        if !self.pulls_directly(now) {
            self.direct_until = Some(now + DIRECT_DURATION);
        }
    }
}

impl Drop for MirrorMetrics {
    fn drop(&mut self) {
        // A removed mirror must not report a growing age.
        self.age.set(f64::NAN);
    }
}

impl MirrorMetrics {
    fn resolve(dc: &Datacenter) -> Self {
        let series = MirrorSeries::resolve();
        Self {
            age: series.age.with([dc.as_str()]),
            batches: series.batches.with([dc.as_str()]),
            bytes: series.bytes.with([dc.as_str()]),
            failures: series.failures.with([dc.as_str()]),
        }
    }
}
