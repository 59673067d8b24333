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
use state::ReplicatedState;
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
    publish_to, rebuilt,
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
    /// Set while the state of a rebuilt datacenter cannot stand alone.
    rebuild: Option<Rebuild>,
    metrics: MirrorMetrics,
}

struct Rebuild {
    since: Instant,
    /// The last state from before, and when it was current ([`Mirror::as_of_us`]).
    previous: ReplicatedState,
    previous_as_of_us: u64,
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
            rebuild: None,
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

        self.mirror.is_partial.store(meta.partial, Ordering::Relaxed);
        let has_leader = meta.known_leader.unwrap_or_default();
        let outcome = self.apply(batch, direct, (as_of, has_leader))?;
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

    /// Applies a batch that was current at `as_of`, and publishes the result.
    fn apply(
        &mut self,
        batch: ReplicationBatch,
        direct: bool,
        (as_of, has_leader): (Duration, bool),
    ) -> Result<BatchOutcome, BatchMismatch> {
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
            BatchOutcome::Unchanged { as_of } => self.publish(None, direct, (*as_of, has_leader)),
            BatchOutcome::Complete { as_of, wake, .. } => {
                self.publish(Some(std::mem::take(wake)), direct, (*as_of, has_leader));
            }
            // The age stays that of the keys.
            BatchOutcome::NewCatalog if self.rebuild.is_none() => {
                self.mirror.publish(self.replica.state(), WakeScope::All);
            }
            BatchOutcome::NewCatalog | BatchOutcome::More | BatchOutcome::Behind => {}
        }
        Ok(outcome)
    }

    /// Publishes the replica if it has changed, and records when it was current and whether there
    /// was a leader.
    fn publish(
        &mut self,
        wake: Option<WakeScope>,
        direct: bool,
        (as_of, has_leader): (Duration, bool),
    ) {
        self.replica_as_of = self.replica_as_of.max(as_of);
        let is_replaced = wake == Some(WakeScope::Replaced);
        let is_newly_replaced = is_replaced && self.rebuild.is_none();
        if is_newly_replaced {
            self.rebuild = Some(Rebuild {
                since: Instant::now(),
                previous: ReplicatedState::clone(&self.mirror.view.load()),
                previous_as_of_us: self.mirror.as_of_us.load(Ordering::Relaxed),
            });
        }

        match (self.rebuild.take(), wake) {
            (None, None) => {}
            (None, Some(wake)) => self.mirror.publish(self.replica.state(), wake),
            (Some(rebuild), wake) => self.publish_rebuilt(rebuild, wake),
        }
        if is_newly_replaced && self.rebuild.is_some() {
            info!(dc = %self.dc, "datacenter was rebuilt; serving its last known services until they are registered again");
        }
        if direct || self.rebuild.is_some() {
            self.mirror.may_be_ahead.store(self.rebuild.is_some(), Ordering::Relaxed);
        }
        self.mirror.confirm(as_of, has_leader);
        debug_assert!(
            self.rebuild.is_some() || self.mirror.keys_as_of_us.load(Ordering::Relaxed) == 0,
            "keys only have an age of their own during a rebuild"
        );
    }

    /// Publishes the replica together with what it lacks of the previous state, or ends that if it lacks little.
    fn publish_rebuilt(&mut self, rebuild: Rebuild, wake: Option<WakeScope>) {
        let Mirror { view, exact, keys_as_of_us, is_partial, .. } = &*self.mirror;
        let state = self.replica.state();
        if let Some(wake) = &wake {
            publish_to(exact, state.clone(), wake);
        }
        let is_over = !is_partial.load(Ordering::Relaxed)
            && rebuild.since.elapsed() >= rebuilt::KEEP_PREVIOUS_MAX;
        if is_over || rebuilt::is_complete(&rebuild.previous, &state) {
            view.replace(state);
            keys_as_of_us.store(0, Ordering::Relaxed);
            return;
        }

        if let Some(wake) = wake {
            let lacks_keys = rebuilt::lacks_keys(&rebuild.previous, &state);
            keys_as_of_us
                .store(if lacks_keys { rebuild.previous_as_of_us } else { 0 }, Ordering::Relaxed);
            let completed = in_place(|| rebuilt::complete(&rebuild.previous, &state));
            // A node that has returned may lack services, which the changes of the replica do not name.
            publish_to(
                view,
                completed,
                if wake == WakeScope::Replaced { &wake } else { &WakeScope::All },
            );
        }
        self.rebuild = Some(rebuild);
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
