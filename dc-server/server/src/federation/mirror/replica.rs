//! A replica of another datacenter's state: what to request next, and how to apply the response.
//! There is no I/O here: requests and the publication of complete states are handled elsewhere.
//!
//! ```text
//! complete ──▶ requests changes ──▶ a single batch ──────────────────▶ complete
//!                               └──▶ first of several ──▶ pending ──┘ after the last
//! ```
//!
//! Only complete states are published: they equal the state of the source at the versions that they
//! claim. A complete catalog does not wait for keys that are still arriving. If a batch does not match, the last complete state is kept and a full copy is requested.

use std::time::Duration;

use api::rpc::{FeedRequest, feed::FeedPage};
use state::{
    ChangeSet, ReplicatedState,
    catalog::{Catalog, CatalogPart, GatewayLinks},
    clock::ReplicatedClock,
    failovers::FailoverTable,
    kv::{self, KvTable},
};

use super::batch::{ReplicationBatch, failovers_version};

#[derive(Debug)]
pub struct Replica {
    prefixes: Vec<String>,
    complete: ReplicaState,
    pending: Option<PendingUpdate>,
    /// Whether the next request asks for a full copy, because a batch did not match.
    needs_full_copy: bool,
    /// Whether the datacenter was restored to an earlier state: its versions and indexes start
    /// again from lower values.
    rolled_back: bool,
}

/// The state at certain versions.
#[derive(Debug, Clone, Default)]
struct ReplicaState {
    created_ms: u64,
    catalog: Catalog,
    gateways: GatewayLinks,
    failovers: FailoverTable,
    kv: KvTable,
    progress: kv::KvProgress,
}

/// A state that is being assembled from pages.
#[derive(Debug)]
struct PendingUpdate {
    state: ReplicaState,
    /// The catalog that the pages are based on.
    base: Catalog,
    /// The next page; `None` when all pages of the catalog have arrived.
    page: Option<FeedPage>,
    /// The index that the keys must reach before they are consistent.
    kv_target: u64,
    /// When the result was current: at the first batch.
    as_of: Duration,
    wake: WakeScope,
}

/// Which watchers to wake for a new state.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum WakeScope {
    /// Those of the changed items.
    Affected(Box<ChangeSet>),
    /// All, because the changes are not known.
    #[default]
    All,
    /// All, and earlier indexes are invalid: the datacenter was rebuilt under the same name, or was
    /// restored to an earlier state.
    Replaced,
}

/// The result of applying a batch.
#[derive(Debug)]
pub enum BatchOutcome {
    /// Nothing had changed.
    Unchanged { as_of: Duration },
    /// The next batch is available immediately.
    More,
    /// The same, and [`Replica::state`] has a new catalog with the previous keys.
    NewCatalog,
    /// There is a new state: [`Replica::state`].
    Complete { as_of: Duration, wake: WakeScope },
    /// The responding server has an older state than the replica.
    Behind,
}

/// Why a batch was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchMismatch {
    /// It is not based on the state of the replica.
    #[error("it does not match the request")]
    NotRequested,
    #[error(transparent)]
    Orphan(#[from] state::catalog::OrphanRecord),
    /// The result has another version than announced.
    #[error("it results in catalog version {found} instead of {wanted}")]
    Version { found: u64, wanted: u64 },
}

impl Replica {
    /// Starts empty. `prefixes` selects the keys that are copied.
    pub fn new(prefixes: Vec<String>) -> Self {
        Self {
            prefixes,
            complete: ReplicaState::default(),
            pending: None,
            needs_full_copy: false,
            rolled_back: false,
        }
    }

    /// Returns the next request for changes.
    pub fn next_request(&self) -> FeedRequest {
        let prefixes = self.prefixes.clone();
        let (state, since, page) = match &self.pending {
            None if self.needs_full_copy => {
                let none = Some(0);
                let empty = FeedRequest::default();
                return FeedRequest { prefixes, gateways: none, failovers: none, ..empty };
            }
            None => (&self.complete, self.complete.catalog.version(), None),
            Some(update) => (&update.state, update.base.version(), update.page.clone()),
        };
        FeedRequest {
            created_ms: state.created_ms,
            catalog: since,
            page,
            prefixes,
            kv_index: state.progress.index,
            kv_reaped: state.progress.reaped,
            gateways: Some(state.gateways.index()),
            failovers: Some(failovers_version(&state.failovers)),
        }
    }

    /// Returns the last complete state.
    pub fn state(&self) -> ReplicatedState {
        self.complete.state()
    }

    /// Requests a full copy, because the datacenter was restored to an earlier state.
    pub fn roll_back(&mut self) {
        self.pending = None;
        (self.needs_full_copy, self.rolled_back) = (true, true);
        self.assert_invariants();
    }

    /// Returns whether the next response may wait for changes: all earlier ones were applied.
    pub fn is_complete(&self) -> bool {
        self.pending.is_none() && !self.needs_full_copy && self.complete.created_ms != 0
    }

    /// Applies the response to [`Replica::next_request`]. `as_of` is when it was current.
    ///
    /// If it does not match, this fails, and the next request asks for a full copy.
    pub fn apply(
        &mut self,
        batch: ReplicationBatch,
        as_of: Duration,
    ) -> Result<BatchOutcome, BatchMismatch> {
        let outcome = self.try_apply(batch, as_of);
        if outcome.is_err() {
            self.pending = None;
            self.needs_full_copy = true;
        }

        self.assert_invariants();
        debug_assert!(
            !matches!(outcome, Ok(BatchOutcome::Complete { .. } | BatchOutcome::Unchanged { .. }))
                || (self.pending.is_none() && !self.needs_full_copy),
            "a state is only reported as current when no page and no full copy is missing"
        );
        outcome
    }

    fn assert_invariants(&self) {
        debug_assert!(
            self.needs_full_copy || !self.rolled_back,
            "only a full copy ends a rollback"
        );
        debug_assert!(
            self.pending.as_ref().is_none_or(|update| {
                update.page.is_some() || update.base.version() == update.state.catalog.version()
            }),
            "an update that only lacks keys asks for the changes since its own catalog"
        );
    }

    fn try_apply(
        &mut self,
        batch: ReplicationBatch,
        as_of: Duration,
    ) -> Result<BatchOutcome, BatchMismatch> {
        let request = self.next_request();
        if batch.behind {
            return Ok(BatchOutcome::Behind);
        }
        // Keys outside of the prefixes raise the progress, too. That must be published: a local server that has seen this
        // progress would otherwise take the lower index of this mirror for a restore.
        if self.is_complete()
            && changes_nothing(&batch, &request)
            && batch.kv.upto() == self.complete.progress
        {
            return Ok(BatchOutcome::Unchanged { as_of });
        }
        let mut update = self.begin_update(&request, &batch, as_of)?;
        let kv_since = batch.kv.since();
        if kv_since != 0 && kv_since != update.state.progress.index {
            return Err(BatchMismatch::NotRequested);
        }
        if kv_since == 0 {
            update.kv_target = 0;
            if update.state.progress.index != 0 {
                update.wake.widen(WakeScope::All);
            }
        }
        let mut unused = ChangeSet::default();
        let changes = match &mut update.wake {
            WakeScope::Affected(changes) => &mut **changes,
            WakeScope::All | WakeScope::Replaced => &mut unused,
        };
        if let Some(gateways) = batch.gateways {
            update.state.gateways = gateways;
            changes.catalog_parts.push(CatalogPart::Gateways);
        }
        if let Some(rows) = batch.failovers {
            update.state.failovers = rows.into_iter().collect();
        }
        let last = batch.catalog.last().cloned();
        update.state.catalog.patch(batch.catalog, changes)?;
        update.state.progress = batch.kv.upto();
        let kv_target = batch.kv.target();
        update.kv_target = update.kv_target.max(kv_target.unwrap_or_default());
        update.state.kv.patch(batch.kv, changes);
        update.page = last.map(|after| FeedPage { version: batch.version, after });
        if update.page.is_none() {
            let version = update.state.catalog.version();
            if version != batch.version {
                return Err(BatchMismatch::Version { found: version, wanted: batch.version });
            }
            update.base = update.state.catalog.clone();
        }
        let more = update.page.is_some() || kv_target.is_some();
        if more || update.state.progress.index < update.kv_target {
            let has_new_catalog = more && self.adopt_catalog(&update);
            self.pending = Some(update);
            return Ok(match (has_new_catalog, more) {
                (true, _) => BatchOutcome::NewCatalog,
                (false, true) => BatchOutcome::More,
                (false, false) => BatchOutcome::Behind,
            });
        }
        (self.needs_full_copy, self.rolled_back) = (false, false);
        self.complete = update.state;
        Ok(BatchOutcome::Complete { as_of: update.as_of, wake: update.wake })
    }

    /// Takes over the catalog of an update that only lacks keys. Returns whether it is a new one.
    fn adopt_catalog(&mut self, update: &PendingUpdate) -> bool {
        let new = &update.state;
        let complete = &mut self.complete;
        let is_newer = new.catalog.version() > complete.catalog.version()
            || new.gateways.index() > complete.gateways.index();
        let continues = new.created_ms == complete.created_ms && !self.needs_full_copy;
        let is_adopted = update.page.is_none() && continues && is_newer;
        if is_adopted {
            (complete.catalog, complete.gateways) = (new.catalog.clone(), new.gateways.clone());
        }
        is_adopted
    }

    /// Returns the pending update that a batch belongs to.
    fn begin_update(
        &mut self,
        request: &FeedRequest,
        batch: &ReplicationBatch,
        as_of: Duration,
    ) -> Result<PendingUpdate, BatchMismatch> {
        let pending = self.pending.take();
        if batch.created_ms != request.created_ms {
            let is_full = batch.since == 0 && batch.after.is_none() && batch.kv.since() == 0;
            let continues = self.complete.created_ms == batch.created_ms && !self.rolled_back;
            let wake = if self.complete.created_ms == 0 || continues {
                WakeScope::All
            } else {
                WakeScope::Replaced
            };
            let state = ReplicaState { created_ms: batch.created_ms, ..ReplicaState::default() };
            let base = Catalog::default();
            let update = PendingUpdate { state, base, page: None, kv_target: 0, as_of, wake };
            return if is_full { Ok(update) } else { Err(BatchMismatch::NotRequested) };
        }
        let page = pending.as_ref().and_then(|update| update.page.as_ref());
        if let Some(after) = &batch.after {
            let is_next =
                page.is_some_and(|page| page.version == batch.version && page.after == *after);
            return pending
                .filter(|_| is_next && batch.since == request.catalog)
                .ok_or(BatchMismatch::NotRequested);
        }
        let is_first = page.is_none();
        let mut update = pending.unwrap_or_else(|| PendingUpdate {
            state: self.complete.clone(),
            base: self.complete.catalog.clone(),
            page: None,
            kv_target: 0,
            as_of,
            wake: WakeScope::Affected(Box::default()),
        });
        // The version that the pages led to is gone, or this is the first page.
        if batch.since == 0 {
            update.base = Catalog::default();
            update.wake.widen(WakeScope::All);
        } else if batch.since != request.catalog {
            return Err(BatchMismatch::NotRequested);
        }
        if !is_first || batch.since == 0 {
            update.state.catalog = update.base.clone();
            update.as_of = as_of;
        }
        Ok(update)
    }
}

fn changes_nothing(batch: &ReplicationBatch, request: &FeedRequest) -> bool {
    let kv_unchanged = batch.kv.is_empty() && batch.kv.since() == request.kv_index;
    let catalog_unchanged = batch.catalog.is_empty() && batch.since == batch.version;
    batch.created_ms == request.created_ms
        && batch.since == request.catalog
        && catalog_unchanged
        && kv_unchanged
        && batch.gateways.is_none()
        && batch.failovers.is_none()
}

impl ReplicaState {
    /// Returns the state in the form that queries use.
    fn state(&self) -> ReplicatedState {
        let catalog = self.catalog.clone().with_gateways(self.gateways.clone());
        let applied = catalog.last_change().max(self.kv.index());
        let kv = self.kv.clone();
        let clock = ReplicatedClock::created_at(self.created_ms);
        ReplicatedState::from_parts(applied, clock, kv, catalog, Default::default())
            .with_failovers(self.failovers.clone())
    }
}

impl WakeScope {
    /// Extends the scope, unless everything was replaced.
    fn widen(&mut self, wider: WakeScope) {
        if *self != WakeScope::Replaced {
            *self = wider;
        }
    }
}
