//! A cached answer and its refresh state.
//!
//! Readers use only atomics.

use std::{
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU8, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Duration,
};

use api::rpc::Answer;
use arc_swap::ArcSwapOption;
use primitives::duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{CacheKey, file::SavedEntry, prune::KnownFailures, rules::RefreshState};

/// An answer with a lower index than the cached one is ignored for this long, because the server
/// may lag behind. Afterwards the cluster is assumed to have been reset.
const LOWER_INDEX_IGNORED_FOR: Duration = Duration::from_secs(10);

/// Approximate size of an entry without its body, in bytes.
pub(super) const ENTRY_OVERHEAD: usize = 1024;

/// Length of an empty JSON list or map.
const EMPTY_LEN: usize = 2;

/// A cached answer. All times are in milliseconds since 1970.
pub struct CacheEntry {
    pub key: CacheKey,
    answer: ArcSwapOption<Answer>,
    /// When the answer was last confirmed as current.
    confirmed_ms: AtomicU64,
    last_used_ms: AtomicU64,
    /// When fallback servers were last asked for it.
    pub(crate) fallback_ms: AtomicU64,
    /// When the servers last heard that a caller uses it.
    pub(crate) reported_ms: AtomicU64,
    refresh_state: AtomicU8,
    /// Whether a task refreshes the entry.
    has_refresher: AtomicBool,
    is_token_known: AtomicBool,
    /// Notified when the answer changes.
    changes: watch::Sender<()>,
    pruned: ArcSwapOption<PrunedAnswer>,
    /// Only while the datacenter waits for its restore: the answer from before its rebuild, and when that was current.
    pub(crate) before_rebuild: ArcSwapOption<(Answer, u64)>,
    pub(crate) evicted: CancellationToken,
    /// Whether the entry differs from the cache file.
    pub(super) unsaved: AtomicBool,
}

/// An answer without known failures, kept for repeated use.
struct PrunedAnswer {
    source: Arc<Answer>,
    known_failures: Arc<KnownFailures>,
    answer: Answer,
}

const NONE: u8 = 0;
const ACTIVE: u8 = 1;
const INTERRUPTED: u8 = 2;

impl CacheEntry {
    pub(super) fn new(key: CacheKey, now_ms: u64) -> Self {
        Self {
            key,
            answer: ArcSwapOption::empty(),
            confirmed_ms: AtomicU64::new(0),
            last_used_ms: AtomicU64::new(now_ms),
            fallback_ms: AtomicU64::new(0),
            reported_ms: AtomicU64::new(now_ms),
            refresh_state: AtomicU8::new(NONE),
            has_refresher: AtomicBool::new(false),
            is_token_known: AtomicBool::new(false),
            changes: watch::Sender::new(()),
            pruned: ArcSwapOption::empty(),
            before_rebuild: ArcSwapOption::empty(),
            evicted: CancellationToken::new(),
            unsaved: AtomicBool::new(true),
        }
    }

    pub fn answer(&self) -> Option<Arc<Answer>> {
        self.answer.load_full()
    }

    /// Returns whether a failover decision has chosen the instances of the answer.
    pub(crate) fn has_failover(&self) -> bool {
        self.answer().is_some_and(|it| !it.meta.served.is_empty())
    }

    pub fn refresh_state(&self) -> RefreshState {
        match self.refresh_state.load(Relaxed) {
            ACTIVE => RefreshState::Active,
            INTERRUPTED => RefreshState::Interrupted,
            _ => RefreshState::None,
        }
    }

    /// Returns the last time at which the answer was certainly current.
    pub fn confirmed_ms(&self, now_ms: u64) -> u64 {
        if self.refresh_state() == RefreshState::Active { now_ms } else { self.last_confirmed_ms() }
    }

    /// Like `confirmed_ms`, but ignores that a refresh may be active.
    pub(super) fn last_confirmed_ms(&self) -> u64 {
        self.confirmed_ms.load(Relaxed)
    }

    pub fn last_used_ms(&self) -> u64 {
        self.last_used_ms.load(Relaxed)
    }

    /// Marks the entry as used.
    pub fn touch(&self, now_ms: u64) {
        self.last_used_ms.store(now_ms, Relaxed);
    }

    /// Returns whether the local datacenter has known the token since the entry exists. It does not
    /// know the local tokens of other datacenters.
    pub(crate) fn is_token_known(&self) -> bool {
        self.is_token_known.load(Relaxed)
    }

    pub(crate) fn mark_token_known(&self) {
        self.is_token_known.store(true, Relaxed);
    }

    /// Changes whenever the answer does.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns whether the answer contains no records.
    pub(crate) fn is_empty(&self) -> bool {
        self.answer.load().as_ref().is_none_or(|answer| answer.body.len() <= EMPTY_LEN)
    }

    /// Returns whether a blocking query waits for the answer to change.
    pub(super) fn is_awaited(&self) -> bool {
        self.changes.receiver_count() > 0
    }

    /// Orders entries: the lowest is the first to lose its refresh or its place. Lookups of nonexistent
    /// names must not displace others. Requests change the value at any time, also during a sort.
    pub(super) fn usefulness(&self) -> (bool, bool, u64) {
        (self.is_awaited(), !self.is_empty(), self.last_used_ms())
    }

    /// Returns the approximate size in bytes.
    pub(super) fn size(&self) -> usize {
        ENTRY_OVERHEAD + self.answer.load().as_ref().map_or(0, |answer| answer.body.len())
    }

    /// Reserves the refresh for the caller. Returns `false` if another task refreshes the entry
    /// already.
    pub(super) fn start_refresh(&self) -> bool {
        !self.has_refresher.swap(true, SeqCst)
    }

    pub(crate) fn has_refresher(&self) -> bool {
        self.has_refresher.load(SeqCst)
    }

    /// Marks the answer as no longer refreshed since `since_ms`, and wakes the requests that wait for it.
    pub(crate) fn end_refresh(&self, since_ms: u64) {
        // In this order, a request that marks the entry as refreshed afterwards also starts a refresh.
        self.has_refresher.store(false, SeqCst);
        if self.refresh_state.swap(NONE, SeqCst) == ACTIVE {
            self.confirmed_ms.fetch_max(since_ms, Relaxed);
        }
        self.changes.send_replace(());
    }

    /// Marks the answer as current and refreshed.
    pub(crate) fn mark_refreshing(&self) {
        self.refresh_state.store(ACTIVE, SeqCst);
    }

    /// Marks the answer as unconfirmed since `since_ms`.
    pub(crate) fn interrupt_refresh(&self, since_ms: u64) {
        if self.refresh_state.swap(INTERRUPTED, Relaxed) == ACTIVE {
            self.confirmed_ms.fetch_max(since_ms, Relaxed);
            self.changes.send_replace(());
        }
    }

    /// Replaces the answer, and records that it is current.
    pub(super) fn replace(&self, answer: &Answer, now_ms: u64) {
        if !answer.meta.partial && self.before_rebuild.load().is_some() {
            self.before_rebuild.store(None);
        }

        // Servers without a leader report how old their state is.
        let contact_ms = duration::millis(answer.meta.last_contact);
        self.confirmed_ms.fetch_max(now_ms.saturating_sub(contact_ms), Relaxed);

        if self.answer().is_none_or(|before| !is_same_answer(&before, answer)) {
            self.answer.store(Some(Arc::new(answer.clone())));
            self.unsaved.store(true, Relaxed);
            self.changes.send_replace(());
        }
    }

    /// Replaces the answer unless the new one is probably older.
    pub(super) fn update_unless_older(&self, answer: &Answer, now_ms: u64) {
        // The indexes of answers with failover do not grow from one server to the next. But a late answer
        // must not replace that of a refresh, which would not repeat it.
        let is_comparable =
            answer.meta.served.is_empty() || self.refresh_state() == RefreshState::Active;
        let behind = is_comparable
            && self.answer.load().as_ref().is_some_and(|it| it.meta.index > answer.meta.index);
        let age_ms = now_ms.saturating_sub(self.confirmed_ms(now_ms));
        if !behind || u128::from(age_ms) >= LOWER_INDEX_IGNORED_FOR.as_millis() {
            self.replace(answer, now_ms);
        }
    }

    /// Removes the answer. Blocking queries that wait for a change end.
    pub(super) fn clear(&self) {
        self.answer.store(None);
        self.pruned.store(None);
        self.changes.send_replace(());
    }

    /// Restores an answer from the cache file.
    pub(super) fn restore(&self, saved: &SavedEntry, now_ms: u64) {
        // The clock may have been set back.
        self.confirmed_ms.store(saved.confirmed_ms.min(now_ms), Relaxed);
        self.is_token_known.store(saved.is_token_known, Relaxed);
        self.answer.store(Some(Arc::new(saved.answer())));
        self.unsaved.store(false, Relaxed);
    }

    /// Returns the answer without known failures. The result is reused until either changes.
    pub(crate) fn prune(
        &self,
        cached: &Arc<Answer>,
        known_failures: &Arc<KnownFailures>,
    ) -> Answer {
        if known_failures.is_empty() {
            return Answer::clone(cached);
        }

        if let Some(pruned) = &*self.pruned.load()
            && Arc::ptr_eq(&pruned.source, cached)
            && Arc::ptr_eq(&pruned.known_failures, known_failures)
        {
            return pruned.answer.clone();
        }

        let answer = super::prune::prune_answer(cached, &self.key.lookup, known_failures);
        let pruned = PrunedAnswer {
            source: cached.clone(),
            known_failures: known_failures.clone(),
            answer: answer.clone(),
        };
        self.pruned.store(Some(Arc::new(pruned)));
        answer
    }
}

fn is_same_answer(one: &Answer, other: &Answer) -> bool {
    one.meta.index == other.meta.index
        && one.meta.partial == other.meta.partial
        && one.outcome == other.outcome
        && one.body == other.body
}
