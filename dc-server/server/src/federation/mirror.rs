//! Mirrors: local copies of the catalogs of other datacenters, of their failovers, and of selected keys.
//!
//! ```text
//! servers of dc2 ──WAN──▶ leader of dc1 ──LAN──▶ its followers
//!                  batches ─▶ Replica ─▶ StateView ─▶ `?dc=dc2&stale`, DNS
//! ```
//!
//! A mirror equals the state of its datacenter at some moment, and reports how long ago that was.
//! It is updated by long polling: "I have version 7, what changed?" The other side responds as soon
//! as something has changed, and after a second at the latest. So the response is also the
//! heartbeat that determines the age of the mirror. Slow readers need no queue: they ask less often
//! and get more changes at once.
//!
//! The state of a rebuilt datacenter is partial until it is restored or accepted as empty. As long as the datacenter says so, its
//! mirror keeps the earlier nodes that have not registered again, as unconfirmed, the earlier failovers, and the earlier
//! keys with their true age.

pub mod batch;
pub mod policy;
pub mod replica;
pub mod task;

mod source;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use api::{
    acl::Authorizer,
    rpc::{
        Answer, AnswerMeta, AnswerOutcome, Consistency, FeedRequest, Operation, RpcError,
        RpcRequest, rebuild::LostRecords,
    },
};
use arc_swap::ArcSwap;
use state::{ReplicatedState, catalog::FoldedKey, failovers::ServiceFailover, view::StateView};
use tokio::time::Instant;
use topology::Datacenter;

use self::{
    batch::ReplicationBatch,
    policy::{MirrorStatus, StalenessLimits},
    replica::WakeScope,
};
use crate::{
    context::empty_state::is_unfounded,
    query::{
        QueryEngine,
        blocking::{self, WaitLimits},
    },
};

/// The tag in the WAN pool of servers that maintain mirrors.
pub const MIRRORS_TAG: &str = "mirrors";

/// What [`Mirror::time_of`] returns for the start of this server. A mirror that is copied from
/// another server can be much older than this process.
const START_TIME: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MirrorSettings {
    /// Prefixes of the mirrored keys (`federation.mirror_kv`). None is below another one.
    pub prefixes: Vec<String>,
    pub limits: StalenessLimits,
}

/// The mirrors of a server; clones share them.
#[derive(Debug, Clone)]
pub struct Mirrors {
    pub(crate) settings: Arc<MirrorSettings>,
    start: Instant,
    mirrors: Arc<ArcSwap<BTreeMap<Datacenter, Arc<Mirror>>>>,
}

/// The mirror of one datacenter.
#[derive(Debug)]
pub struct Mirror {
    /// What lookups see. It only differs from `exact` while that is partial.
    view: StateView,
    /// What other servers copy.
    exact: StateView,
    answers: QueryEngine,
    pub(crate) settings: Arc<MirrorSettings>,
    start: Instant,
    opened: Instant,
    /// When the published state was current ([`Mirror::time_of`]), in microseconds plus one. 0:
    /// nothing is published yet.
    as_of_us: AtomicU64,
    /// The same for the keys from before a rebuild, while the state is partial. 0: the mirror has no such keys.
    keys_as_of_us: AtomicU64,
    /// Whether the datacenter had a leader at that time.
    has_leader: AtomicBool,
    /// Whether the mirror may contain data that the datacenter no longer has: it was lost, and has not
    /// responded since.
    pub(crate) may_be_ahead: AtomicBool,
    /// Whether the datacenter has said that it was rebuilt, and not restored yet.
    is_partial: AtomicBool,
    /// Whether this server gets the changes from the datacenter itself, and its last request
    /// succeeded.
    is_connected: AtomicBool,
}

impl Mirrors {
    pub fn new(settings: MirrorSettings) -> Self {
        Self { settings: Arc::new(settings), start: Instant::now(), mirrors: Arc::default() }
    }

    pub fn limits(&self) -> StalenessLimits {
        self.settings.limits
    }

    /// Returns the mirror of a datacenter, if it has data.
    pub fn get(&self, dc: &Datacenter) -> Option<Arc<Mirror>> {
        self.mirrors.load().get(dc).filter(|mirror| mirror.age().is_some()).cloned()
    }

    /// Returns the age of each mirror that has data.
    pub fn ages(&self) -> BTreeMap<Datacenter, Duration> {
        let mirrors = self.mirrors.load();
        mirrors.iter().filter_map(|(dc, mirror)| Some((dc.clone(), mirror.age()?))).collect()
    }

    /// Returns how far each mirror is behind: its age, or how long it has been waiting for its first copy.
    pub fn lags(&self) -> BTreeMap<Datacenter, Duration> {
        let lag = |mirror: &Mirror| mirror.age().unwrap_or_else(|| mirror.opened.elapsed());
        self.mirrors.load().iter().map(|(dc, mirror)| (dc.clone(), lag(mirror))).collect()
    }

    /// Returns the last failovers of each datacenter that was rebuilt and is not restored yet, or may be because it was lost.
    pub(crate) fn earlier_failovers(
        &self,
    ) -> BTreeMap<Datacenter, Vec<(FoldedKey, ServiceFailover)>> {
        let mirrors = self.mirrors.load();
        let rebuilt = mirrors.iter().filter(|(_, mirror)| {
            mirror.is_partial.load(Ordering::Relaxed) || mirror.may_be_ahead.load(Ordering::Relaxed)
        });
        let records = |mirror: &Mirror| {
            let state = mirror.view.load();
            state.failovers().all().map(|(name, record)| (name.clone(), record.clone())).collect()
        };
        rebuilt.map(|(dc, mirror)| (dc.clone(), records(mirror))).collect()
    }

    /// Adds an empty mirror.
    pub(crate) fn open(&self, dc: &Datacenter) -> Arc<Mirror> {
        let mirror = Arc::new(Mirror {
            view: StateView::default(),
            exact: StateView::default(),
            answers: QueryEngine::for_mirror(dc.clone()),
            settings: self.settings.clone(),
            start: self.start,
            opened: Instant::now(),
            as_of_us: AtomicU64::new(0),
            keys_as_of_us: AtomicU64::new(0),
            has_leader: AtomicBool::new(false),
            may_be_ahead: AtomicBool::new(false),
            is_partial: AtomicBool::new(false),
            is_connected: AtomicBool::new(false),
        });
        self.update(|mirrors| drop(mirrors.insert(dc.clone(), mirror.clone())));
        mirror
    }

    /// Removes the mirror of a datacenter.
    pub(crate) fn close(&self, dc: &Datacenter) {
        self.update(|mirrors| drop(mirrors.remove(dc)));
    }

    /// Updates the table. Only the puller does this, one update at a time.
    fn update(&self, change: impl FnOnce(&mut BTreeMap<Datacenter, Arc<Mirror>>)) {
        let mut mirrors = BTreeMap::clone(&self.mirrors.load());
        change(&mut mirrors);
        self.mirrors.store(Arc::new(mirrors));
    }
}

impl Mirror {
    /// Returns how long ago the published state was current; `None` if nothing is published yet.
    pub fn age(&self) -> Option<Duration> {
        self.age_since(&self.as_of_us)
    }

    /// Returns the age of the data that answers an operation; `None` if the mirror does not have that data.
    pub(crate) fn age_of(&self, operation: &Operation) -> Option<Duration> {
        let is_about_keys = matches!(operation, Operation::Read(_));
        if is_about_keys && self.is_partial.load(Ordering::Relaxed) {
            return self.age_since(&self.keys_as_of_us);
        }
        self.age()
    }

    fn age_since(&self, as_of_us: &AtomicU64) -> Option<Duration> {
        let as_of = as_of_us.load(Ordering::Relaxed).checked_sub(1)?;
        Some(self.time_of(Instant::now()).saturating_sub(Duration::from_micros(as_of)))
    }

    /// Converts an instant to the time in which mirrors record when they were current.
    fn time_of(&self, instant: Instant) -> Duration {
        START_TIME + instant.saturating_duration_since(self.start)
    }

    pub fn view(&self) -> &StateView {
        &self.view
    }

    pub fn answers(&self) -> &QueryEngine {
        &self.answers
    }

    /// Returns the age and coverage of the mirror for an operation. `lost`: the datacenter is
    /// marked as lost.
    pub fn status(&self, operation: &Operation, lost: bool) -> Option<MirrorStatus> {
        let covers = policy::covers(operation, &self.settings.prefixes);
        let lost = lost || self.may_be_ahead.load(Ordering::Relaxed);
        Some(MirrorStatus { age: self.age_of(operation)?, covers, lost })
    }

    /// Answers a stale read with what the token may read in the mirrored datacenter, or a request
    /// from another server that mirrors it.
    pub async fn answer(
        &self,
        request: &RpcRequest,
        authorizer: &Arc<Authorizer>,
        limits: WaitLimits,
        seed: u64,
    ) -> Result<Answer, RpcError> {
        if let Operation::Feed(feed) = &request.operation {
            return self.answer_peer(feed, request).await;
        }
        let blocking = limits.apply(request);
        let view = &self.view;
        let operation = &request.operation;
        let age = || self.age_of(operation).unwrap_or(Duration::MAX);
        let answer =
            blocking::answer(view, &self.answers, operation, authorizer, blocking, seed, age)
                .await?;
        if self.is_partial.load(Ordering::Relaxed) && is_unfounded(operation, &answer) {
            let dc = self.answers.home().clone();
            return Err(RpcError::Rebuilt { dc, lost: LostRecords::Local });
        }
        Ok(Answer { meta: AnswerMeta { mirrored: true, ..self.mark_stale(answer.meta) }, ..answer })
    }

    async fn answer_peer(
        &self,
        feed: &FeedRequest,
        request: &RpcRequest,
    ) -> Result<Answer, RpcError> {
        if feed.prefixes != self.settings.prefixes {
            let message = "federation.mirror_kv differs between the servers of this datacenter";
            return Err(RpcError::Failed(message.to_owned()));
        }

        let was_partial = self.is_partial.load(Ordering::Relaxed);
        let age = || self.age().unwrap_or(Duration::MAX);
        let (batch, age) =
            ReplicationBatch::wait_for_changes(&self.exact, feed, request, age).await;
        let indirect = !self.is_connected.load(Ordering::Relaxed);
        let answer =
            encode_feed(&self.answers, ReplicationBatch { indirect, ..batch }, age).await?;

        let mirrored = self.may_be_ahead.load(Ordering::Relaxed);
        let partial = was_partial || self.is_partial.load(Ordering::Relaxed);
        let meta = AnswerMeta { mirrored, partial, ..self.mark_stale(answer.meta) };
        Ok(Answer { meta, ..answer })
    }

    /// Returns whether an answer of this age may say that its datacenter has a leader.
    pub(crate) fn knows_leader(&self, age: Duration) -> bool {
        self.has_leader.load(Ordering::Relaxed) && age <= self.settings.limits.fresh
    }

    /// Adds the metadata of a mirrored answer.
    pub(crate) fn mark_stale(&self, meta: AnswerMeta) -> AnswerMeta {
        let known_leader = Some(self.knows_leader(meta.last_contact));
        AnswerMeta { known_leader, consistency: Consistency::Stale, ..meta }
    }

    pub(crate) fn publish(&self, state: ReplicatedState, wake: WakeScope) {
        publish_to(&self.exact, state.clone(), &wake);
        publish_to(&self.view, state, &wake);
    }

    /// Records that the published state was current at `as_of` ([`Mirror::time_of`]).
    pub(crate) fn confirm(&self, as_of: Duration, has_leader: bool) {
        let micros = u64::try_from(as_of.as_micros()).unwrap_or(u64::MAX - 1) + 1;
        self.as_of_us.fetch_max(micros, Ordering::Relaxed);
        self.has_leader.store(has_leader, Ordering::Relaxed);
        debug_assert!(
            self.keys_as_of_us.load(Ordering::Relaxed) <= self.as_of_us.load(Ordering::Relaxed),
            "the keys from before a rebuild are never newer than the catalog"
        );
    }
}

fn publish_to(view: &StateView, state: ReplicatedState, wake: &WakeScope) {
    match wake {
        WakeScope::Affected(changes) => {
            view.publish(state);
            view.watches().wake(changes);
        }
        WakeScope::All => {
            view.publish(state);
            view.watches().wake_all();
        }
        WakeScope::Replaced => view.replace(state),
    }
}

/// Returns what changed in a view since the last request of a mirror. Responds when something has
/// changed or the wait time is over. `age` is the age of the view.
pub async fn answer_feed(
    view: &StateView,
    queries: &QueryEngine,
    feed: &FeedRequest,
    request: &RpcRequest,
    age: impl FnOnce() -> Duration,
) -> Result<Answer, RpcError> {
    let (batch, age) = ReplicationBatch::wait_for_changes(view, feed, request, age).await;
    encode_feed(queries, batch, age).await
}

async fn encode_feed(
    queries: &QueryEngine,
    batch: ReplicationBatch,
    age: Duration,
) -> Result<Answer, RpcError> {
    let meta = AnswerMeta { last_contact: age, ..AnswerMeta::default() };
    let len = if batch.is_last() { 0 } else { batch::PAGE_LEN };
    let body = queries.run(&Authorizer::unrestricted(), len, move || Ok(batch.encode())).await?;
    Ok(Answer { outcome: AnswerOutcome::Found, meta, body })
}

#[cfg(test)]
mod tests;
