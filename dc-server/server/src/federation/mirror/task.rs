//! The task that keeps the mirrors of all other datacenters up to date.
//!
//! Each mirror requests changes from one [`MirrorSource`]. A source works if it is the mirrored
//! datacenter, or a server that is connected to that datacenter. While the usual source does not
//! work, the task tries the others once per second.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use api::rpc::{Answer, Blocking, Consistency, Operation, RpcError, RpcRequest};
use host::blocking::in_place;
use lan_agent::servers::rpc_client::RpcClient;
use primitives::{
    series,
    series::{Counter, Gauge},
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use state::{ReplicatedState, catalog::Catalog, failovers::FailoverTable, kv::KvTable};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep_until},
};
use topology::Datacenter;
use tracing::{debug, info, warn};
use uuid::{Builder, Uuid};
use wan_federation::Federation;

use super::{
    Mirror, Mirrors,
    batch::{BatchDecodeError, ReplicationBatch},
    publish_to,
    replica::{BatchMismatch, BatchOutcome, Replica, WakeScope},
    source::MirrorSource,
};
use crate::context::Context;

/// How long a response waits for changes: the maximum age of a mirror while nothing changes.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Time for a response to begin, in addition to the wait. It may take longer to arrive ([`transport::progress`]).
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum time between two requests. Changes during this time arrive together.
const PULL_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Delay after a failed request.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Ages are transmitted in whole milliseconds. If they were rounded down, the mirrors of a lost
/// datacenter would become younger each time that servers ask each other.
const AGE_ROUNDING: Duration = Duration::from_millis(1);

/// If the responding server is this far behind its leader, the leader is asked instead: the nearest
/// server may be isolated from the others. Local mirrors that are this far behind the replica are
/// ignored.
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
    /// The source that is used because the usual one does not work.
    fallback: Option<MirrorSource>,
    /// Earliest time at which other sources are tried.
    next_search: Instant,
    /// Whether the server that responded last was behind its leader.
    lagging: bool,
    /// When the last usable response arrived ([`Mirror::time_of`]). Everything in the replica was
    /// current before that.
    last_update: Duration,
    /// When the complete state of the replica was last known to be current.
    replica_as_of: Duration,
    /// The last state from before a rebuild, while the new state is partial. It only keeps the nodes that are still missing.
    previous: Option<PreviousState>,
    metrics: MirrorMetrics,
}

struct PreviousState {
    catalog: Catalog,
    kv: KvTable,
    failovers: FailoverTable,
}

/// What a response says about the state of the datacenter.
#[derive(Clone, Copy)]
struct SourceStatus {
    /// When the state was current ([`Mirror::time_of`]).
    as_of: Duration,
    has_leader: bool,
    is_partial: bool,
}

/// The result of one request for changes.
struct Pulled {
    is_source_working: bool,
    /// Time from the start of this request to the next one.
    delay: Duration,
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
                    MirrorMetrics::remove(dc);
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
            fallback: None,
            next_search: Instant::now(),
            lagging: false,
            last_update: Duration::ZERO,
            replica_as_of: Duration::ZERO,
            previous: None,
            metrics: MirrorMetrics::resolve(dc),
        }
    }
}

impl MirrorTask {
    async fn run(mut self) {
        let mut status = self.client.server_status();
        loop {
            // A server that has just started must not wait for a lost datacenter once it knows a leader. In a
            // rolling restart, the last server that has the mirror may be stopped next.
            let is_empty = self.mirror.age().is_none();
            tokio::select! {
                biased;
                Ok(()) = status.changed(), if is_empty => {}
                () = self.update() => {}
            }
        }
    }

    /// Requests changes once, and waits until the next request is due. It can be cancelled at any time.
    async fn update(&mut self) {
        let started = Instant::now();
        let source = self.fallback.clone().unwrap_or_else(|| MirrorSource::usual(&self.context));
        let pulled = self.pull(&source, HEARTBEAT).await;
        let is_connected = source == MirrorSource::Datacenter && pulled.is_ok();
        self.mirror.is_connected.store(is_connected, Ordering::Relaxed);

        let (works, mut delay) = match pulled {
            Ok(pulled) => (pulled.is_source_working, pulled.delay),
            Err(failure) => {
                self.record_failure(&failure);
                (false, RETRY_DELAY)
            }
        };
        if self.switch_source(&source, works).await {
            delay = delay.min(PULL_INTERVAL_MIN);
        }

        self.metrics.age.set(self.mirror.age().map_or(f64::NAN, |age| age.as_secs_f64()));
        sleep_until(started + delay).await;
    }

    /// Tries the sources that are better than the `current` one: the usual source, or all others if
    /// the current one does not work. Returns whether one of them works, and is used from now on.
    ///
    /// The answers of the other sources count, too: one of them may have the last known state of a
    /// lost datacenter.
    async fn switch_source(&mut self, current: &MirrorSource, works: bool) -> bool {
        let usual = MirrorSource::usual(&self.context);
        if !works || *current == usual {
            self.fallback = None;
        }
        if (works && self.fallback.is_none()) || Instant::now() < self.next_search {
            return false;
        }

        self.next_search = Instant::now() + RETRY_DELAY;
        let candidates = if works { vec![usual.clone()] } else { MirrorSource::all(&self.context) };
        for source in candidates.into_iter().filter(|source| source != current) {
            let pulled = self.pull(&source, Duration::ZERO).await;
            if pulled.is_ok_and(|pulled| pulled.is_source_working) {
                debug!(dc = %self.dc, ?source, "mirror uses another source");
                self.fallback = (source != usual).then_some(source);
                return true;
            }
        }
        false
    }

    /// Requests changes once and publishes them. A complete replica waits up to `wait` for changes.
    async fn pull(&mut self, source: &MirrorSource, wait: Duration) -> Result<Pulled, PullError> {
        let started = Instant::now();
        let direct = *source == MirrorSource::Datacenter;
        let request = self.question(started, wait);
        let Answer { meta, body, .. } =
            source.ask(&self.context, &*self.client, &self.dc, request).await?;
        self.metrics.batches.increment(1);
        self.metrics.bytes.increment(body.len() as u64);
        let batch = ReplicationBatch::decode(&body)?;

        // The response was current when it was sent, minus the age that the server reports. It was
        // sent after the request and the wait.
        let waited = Duration::from_millis(batch.waited_ms).min(started.elapsed());
        let age = meta.last_contact.saturating_add(AGE_ROUNDING);
        let as_of = self.mirror.time_of(started + waited).saturating_sub(age);
        let is_connected = !batch.indirect;
        if !direct {
            // Versions can't be compared across a restore or a rebuild, but times can.
            if as_of + LAG_MAX < self.replica_as_of {
                return Ok(Pulled { is_source_working: is_connected, delay: HEARTBEAT });
            }
            if is_connected || meta.mirrored {
                self.mirror.may_be_ahead.store(meta.mirrored, Ordering::Relaxed);
            }
        }

        // A leader that was just replaced reports an age of 0 until it notices the election. So only an answer with the leader's
        // lease proves that the datacenter has lost data.
        if direct && batch.behind && !self.lagging {
            self.lagging = true;
            return Ok(Pulled { is_source_working: true, delay: Duration::ZERO });
        }

        let has_leader = meta.known_leader.unwrap_or_default();
        let status = SourceStatus { as_of, has_leader, is_partial: meta.partial };
        let outcome = self.apply(batch, direct, status)?;
        if direct {
            self.lagging = matches!(outcome, BatchOutcome::Behind) || meta.last_contact > LAG_MAX;
        }
        Ok(match outcome {
            // Another source might start the pages from the beginning.
            BatchOutcome::More | BatchOutcome::NewCatalog => {
                Pulled { is_source_working: true, delay: Duration::ZERO }
            }
            BatchOutcome::Complete { .. } if self.replica.is_complete() => {
                Pulled { is_source_working: is_connected, delay: PULL_INTERVAL_MIN }
            }
            BatchOutcome::Complete { .. }
            | BatchOutcome::Unchanged { .. }
            | BatchOutcome::Behind => Pulled { is_source_working: is_connected, delay: HEARTBEAT },
        })
    }

    /// Applies a batch, and publishes the result.
    fn apply(
        &mut self,
        batch: ReplicationBatch,
        direct: bool,
        status: SourceStatus,
    ) -> Result<BatchOutcome, BatchMismatch> {
        let as_of = status.as_of;
        if !batch.behind {
            self.last_update = self.mirror.time_of(Instant::now());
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
        match &mut outcome {
            BatchOutcome::Unchanged { as_of } => {
                self.publish(None, direct, SourceStatus { as_of: *as_of, ..status });
            }
            BatchOutcome::Complete { as_of, wake, .. } => {
                let status = SourceStatus { as_of: *as_of, ..status };
                self.publish(Some(std::mem::take(wake)), direct, status);
            }
            // The age stays that of the keys.
            BatchOutcome::NewCatalog if self.previous.is_none() => {
                self.mirror.publish(self.replica.state(), WakeScope::All);
            }
            BatchOutcome::NewCatalog | BatchOutcome::More | BatchOutcome::Behind => {}
        }
        Ok(outcome)
    }

    /// Publishes the replica if it has changed, and records the status of the datacenter.
    fn publish(&mut self, wake: Option<WakeScope>, direct: bool, status: SourceStatus) {
        let SourceStatus { as_of, has_leader, is_partial } = status;
        self.replica_as_of = self.replica_as_of.max(as_of);
        if is_partial {
            self.publish_partial(wake);
        } else {
            let wake =
                if self.previous.take().is_some() { Some(WakeScope::Replaced) } else { wake };
            if let Some(wake) = wake {
                self.mirror.publish(self.replica.state(), wake);
            }
            self.mirror.is_partial.store(false, Ordering::Relaxed);
            self.mirror.keys_as_of_us.store(0, Ordering::Relaxed);
        }

        if direct {
            self.mirror.may_be_ahead.store(false, Ordering::Relaxed);
        }
        self.mirror.confirm(as_of, has_leader);
    }

    /// Publishes the replica of a rebuilt datacenter. Lookups also see what it lacks of the previous state.
    fn publish_partial(&mut self, wake: Option<WakeScope>) {
        let Mirror { view, exact, as_of_us, keys_as_of_us, is_partial, .. } = &*self.mirror;
        let is_replaced = wake == Some(WakeScope::Replaced);
        if is_replaced && self.previous.is_none() {
            info!(dc = %self.dc, "datacenter was rebuilt; serving its last known services until they are registered again");
            let state = view.load();
            let catalog = state.catalog().clone();
            let failovers = state.failovers().clone();
            self.previous = Some(PreviousState { catalog, kv: state.kv().clone(), failovers });
            if !is_partial.load(Ordering::Relaxed) {
                keys_as_of_us.store(as_of_us.load(Ordering::Relaxed), Ordering::Relaxed);
            }
        }
        is_partial.store(true, Ordering::Relaxed);

        let Some(wake) = wake else { return };
        let state = self.replica.state();
        let Some(previous) = &mut self.previous else { return self.mirror.publish(state, wake) };
        let catalog = in_place(|| state.catalog().with_missing_nodes(&mut previous.catalog));
        let applied = state.applied().max(previous.kv.index());
        let kv = previous.kv.clone();
        let completed =
            ReplicatedState::from_parts(applied, state.clock(), kv, catalog, Default::default())
                .with_failovers(previous.failovers.clone());

        publish_to(exact, state, &wake);
        // A node that has returned may lack services, which the changes of the replica do not name.
        publish_to(view, completed, if is_replaced { &wake } else { &WakeScope::All });
    }

    fn question(&mut self, now: Instant, wait: Duration) -> RpcRequest {
        let wait = if self.replica.is_complete() { wait } else { Duration::ZERO };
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

    fn record_failure(&mut self, failure: &PullError) {
        self.metrics.failures.increment(1);
        // Without a leader, an outdated server is better than none.
        self.lagging = false;
        let dc = &self.dc;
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

    fn remove(dc: &Datacenter) {
        let MirrorSeries { age, batches, bytes, failures } = MirrorSeries::resolve();
        // statsd keeps the last value of a gauge, which must not look like the age of a mirror.
        age.with([dc.as_str()]).set(f64::NAN);
        age.remove([dc.as_str()]);
        for counter in [batches, bytes, failures] {
            counter.remove([dc.as_str()]);
        }
    }
}
