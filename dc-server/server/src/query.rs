//! Answers read requests from the state, in Consul's format.
//!
//! The index of an answer follows Consul's rules. A key has the index of its last change, a prefix
//! that of the last change or deletion below it. If nothing exists, it is the index of the whole
//! table. A catalog lookup has the index of the parts of the catalog that it contains. The index is
//! never 0, because a blocking query with index 0 would not wait.
//!
//! Catalog lookups are frequent and their results rarely change, so encoded answers are cached
//! ([`body_cache`]). Large answers are encoded on separate threads ([`large`]).

pub mod blocking;
mod body_cache;
mod deflated_bodies;
mod json;
mod keys;
pub mod lan_segment;
mod large;
mod lookup;
mod mesh;
mod reads;
mod records;
mod size;
mod stored_records;
mod summary;
mod validation;
mod visibility;
mod visible_changes;

pub mod link_replies;

use std::{borrow::Cow, sync::Arc};

use api::{
    acl::{Authorizer, Resource},
    catalog::CatalogLookup,
    rpc::{Answer, AnswerMeta, AnswerOutcome, Operation, RecordRead, RpcError},
};
use state::{
    ApplyResult,
    catalog::{RejectionCause, WriteRejection},
    txn,
    view::{CurrentState, StateView},
};
use tokio::sync::{Semaphore, SemaphorePermit};
use topology::Datacenter;
use transport::wake_queue::WakeQueue;

pub use body_cache::StateVersion;
pub use json::session::describe_session;
pub use lookup::{
    InstanceSample, count, healthy_addresses,
    portion::{CheckRule, InstancePortion, PortionWeights},
    served, service_parts,
};
pub use mesh::intention_by_id;
pub(crate) use mesh::intentions_to;
pub use reads::{ResponseHead, head, hides_changes, topics, version};
pub use stored_records::{acl_index, query_permission};
pub use validation::{check, check_lookup, check_room};
pub(crate) use visibility::CATALOG;
pub(crate) use visible_changes::{AnswerSubject, VisibleChanges};

use body_cache::{BodyCache, CachedAnswer};
use large::{AnswerKey, EncodingQueue, LargeAnswerEncoder};
use lookup::CatalogSource;
use reads::resources;
use visibility::Visibility;

/// The number of woken blocking queries that run between two rounds of all other tasks. Each takes about
/// 0.1 ms, and a write needs about ten rounds.
const WOKEN_TURNS: usize = 8;

/// The kinds of ACL resources that decide which results of a transaction are visible.
const TXN_RESOURCES: [Resource; 3] = [Resource::Key, Resource::Node, Resource::Service];

/// Size limit of the cache for one mirror, in bytes.
const MIRROR_BODIES_LEN_MAX: usize = 16 * 1024 * 1024;

/// Maximum number of waiting blocking queries: ten times the number in a large datacenter. Each
/// needs a few KiB.
const BLOCKING_QUERIES_MAX: usize = 100_000;

/// Answers read requests from the state of one datacenter. Clones share the same caches and limits.
#[derive(Debug, Clone)]
pub struct QueryEngine {
    home: Datacenter,
    /// Whether this is a mirror of another datacenter.
    is_remote: bool,
    cache: Arc<BodyCache>,
    encoder: Arc<LargeAnswerEncoder>,
    changes: Arc<VisibleChanges>,
    waits: Arc<Semaphore>,
    woken: WakeQueue,
}

impl QueryEngine {
    /// `home` is the name of the datacenter, which answers contain.
    pub fn new(home: Datacenter) -> Self {
        Self::build(home, false, BodyCache::default())
    }

    /// Creates the engine for the mirror of another datacenter. Its cache is smaller, because there may be many mirrors.
    pub fn for_mirror(dc: Datacenter) -> Self {
        Self::build(dc, true, BodyCache::new(MIRROR_BODIES_LEN_MAX))
    }

    fn build(home: Datacenter, is_remote: bool, bodies: BodyCache) -> Self {
        let waits = Arc::new(Semaphore::new(BLOCKING_QUERIES_MAX));
        let (encoder, changes) = Default::default();
        let woken = WakeQueue::new(WOKEN_TURNS);
        Self { home, is_remote, cache: Arc::new(bodies), encoder, changes, waits, woken }
    }

    /// Returns a permit that a blocking query holds while it waits. Fails if too many are waiting.
    pub fn blocking_permit(&self) -> Result<SemaphorePermit<'_>, RpcError> {
        self.waits.try_acquire().map_err(|_| {
            api::limits::exceeded("blocking_queries");
            RpcError::Busy(format!(
                "More than {BLOCKING_QUERIES_MAX} blocking queries are waiting on this server: retry later"
            ))
        })
    }

    /// Returns the queue through which changes wake blocking queries.
    pub fn woken(&self) -> &WakeQueue {
        &self.woken
    }

    /// Answers a request from the current state, with what the token may read. Large answers are
    /// encoded without delaying other requests.
    pub async fn read(
        &self,
        view: &StateView,
        operation: &Operation,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        let state = view.load();
        if let Operation::Lookup(lookup) = operation
            && let Some(answer) = self.cached(&state, lookup, authorizer)
        {
            return Ok(answer);
        }
        let sees_all = authorizer.view(resources(operation)) == 0;
        if !reads::is_large(&state, operation, sees_all) {
            return self.answer(&state, operation, authorizer);
        }
        drop(state);
        // The future is boxed so that this rare path does not enlarge the future of every read.
        Box::pin(self.read_large(view, operation, authorizer)).await
    }

    async fn read_large(
        &self,
        view: &StateView,
        operation: &Operation,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        let engine = self.clone();
        let view = view.clone();
        let operation = operation.clone();
        let authorizer = authorizer.clone();
        let kind = match operation {
            Operation::Lookup(_) => EncodingQueue::Catalog,
            _ => EncodingQueue::Other,
        };
        let client = authorizer.clone();
        let encode = move || engine.answer_large(&view.load(), &operation, &authorizer);
        self.encoder.run(kind, &client, encode).await
    }

    /// Like [`head`], without delaying other requests: for a restricted token, the index of a prefix
    /// depends on every key below it.
    pub async fn head(
        &self,
        view: &StateView,
        operation: &Operation,
        authorizer: &Arc<Authorizer>,
    ) -> Result<ResponseHead, RpcError> {
        let state = view.load();
        let is_tree = matches!(
            operation,
            Operation::Read(RecordRead::KvList { .. }) | Operation::Read(RecordRead::KvKeys { .. })
        );
        let checks_keys = is_tree && authorizer.view(&[Resource::Key]) != 0;
        if !checks_keys || !reads::is_large(&state, operation, false) {
            return Ok(head(&state, operation, authorizer));
        }
        drop(state);
        let view = view.clone();
        let operation = operation.clone();
        let client = authorizer.clone();
        let check = move || Ok(head(&view.load(), &operation, &client));
        Box::pin(self.encoder.run(EncodingQueue::Other, authorizer, check)).await
    }

    /// Returns the minimum index of the next answer for a client whose last answer, possibly from
    /// another server, had `client_index`. Returns 0 if the index does not depend on hidden
    /// records. Read the answer after this call, so that it is not older than its index.
    pub fn index_min(
        &self,
        state: &CurrentState,
        operation: &Operation,
        authorizer: &Authorizer,
        client_index: u64,
    ) -> u64 {
        let view = authorizer.view(resources(operation));
        let Some(subject) = AnswerSubject::of(operation).filter(|_| view != 0) else { return 0 };
        let index = match operation {
            Operation::Lookup(_) => state.catalog().last_change(),
            _ => head(state, operation, authorizer).index,
        };
        let lineage = state.lineage();
        let index = self.changes.index_for_client(subject, &[view], lineage, index, client_index);
        // The index of a client must not decrease.
        index.max(client_index.min(state.applied()))
    }

    /// Reuses an identical answer that is still being sent.
    fn answer_large(
        &self,
        state: &CurrentState,
        operation: &Operation,
        authorizer: &Authorizer,
    ) -> Result<Answer, RpcError> {
        let key = answer_key(state, operation, authorizer);
        match key.as_ref().and_then(|key| self.encoder.find(key)) {
            Some(answer) => Ok(answer),
            None => self.encoder.add(self.answer(state, operation, authorizer)?, key),
        }
    }

    /// Runs work that processes `len` bytes for a token, on a separate thread if that takes long.
    pub async fn run<T: Send + 'static>(
        &self,
        authorizer: &Authorizer,
        len: usize,
        work: impl FnOnce() -> Result<T, RpcError> + Send + 'static,
    ) -> Result<T, RpcError> {
        if size::is_large_len(len) {
            self.encoder.run(EncodingQueue::Catalog, authorizer, work).await
        } else {
            work()
        }
    }

    /// Runs work of unknown length for a token, on a separate thread.
    pub async fn run_apart<T: Send + 'static>(
        &self,
        authorizer: &Authorizer,
        work: impl FnOnce() -> Result<T, RpcError> + Send + 'static,
    ) -> Result<T, RpcError> {
        self.encoder.run(EncodingQueue::Other, authorizer, work).await
    }

    /// Answers a request from the state, with what the token may read.
    ///
    /// Only the index is set in the answer's [`AnswerMeta`], and whether records were hidden; the
    /// caller adds the rest. Fails for writes, for requests that are not about the state, and for
    /// invalid ones.
    pub fn answer(
        &self,
        state: &CurrentState,
        operation: &Operation,
        authorizer: &Authorizer,
    ) -> Result<Answer, RpcError> {
        let kv = state.kv();
        let visibility = Visibility::new(authorizer, resources(operation));
        let body = match operation {
            Operation::Lookup(lookup) => return self.look_up(state, lookup, authorizer),
            Operation::Txn { ops } if operation.is_read_only() => {
                size::check_tree_size(state, ops)?;
                let outcome = txn::read(state.kv(), state.catalog(), ops);
                return Ok(self.read_txn_answer(&outcome, authorizer));
            }
            Operation::Read(read) => reads::body(state, &self.home, read, authorizer, &visibility)?,
            _ => return Err(RpcError::Bad("not a read of stored records".to_owned())),
        };

        let ResponseHead { index, outcome } = head(state, operation, authorizer);
        let body = body.unwrap_or_default();
        let version = StateVersion { lineage: state.lineage(), index };
        let subject = AnswerSubject::of(operation);
        let index = match subject.filter(|_| !visibility.shows_all()) {
            Some(subject) => {
                self.changes.index(subject, &[visibility.view()], version, index, &body)
            }
            None => index,
        };

        let lock_fence = match operation {
            Operation::Read(RecordRead::KvGet { key, .. }) => {
                kv.get(key).and_then(|entry| entry.fence())
            }
            _ => None,
        };

        let filtered = visibility.is_filtered();
        let meta = AnswerMeta { index, filtered, lock_fence, ..AnswerMeta::default() };
        Ok(Answer { outcome, meta, body })
    }

    /// Answers a catalog lookup. If nothing matches, the answer is an empty list, not "absent".
    pub fn look_up(
        &self,
        state: &CurrentState,
        lookup: &CatalogLookup,
        authorizer: &Authorizer,
    ) -> Result<Answer, RpcError> {
        let (index, version) = version_of(state, lookup);
        let visibility = Visibility::new(authorizer, &CATALOG);

        let encode = || {
            let source = self.source();
            let body = lookup::body(state, source, lookup, InstanceSample::ALL, &visibility)?;
            let index = if visibility.shows_all() {
                index
            } else {
                let subject = AnswerSubject::Lookup(Box::new(lookup.clone()));
                // The index of a hidden service or node would reveal that it exists.
                let index = state.catalog().last_change();
                self.changes.index(subject, &[visibility.view()], version, index, &body)
            };
            Ok::<_, RpcError>(CachedAnswer { index, body, has_hidden: visibility.has_hidden() })
        };

        let found = self.cache.get_or_encode(
            lookup,
            (visibility.view(), InstancePortion::ALL),
            version,
            encode,
        )?;
        Ok(found.into_answer(authorizer))
    }

    fn cached(
        &self,
        state: &CurrentState,
        lookup: &CatalogLookup,
        authorizer: &Authorizer,
    ) -> Option<Answer> {
        let (_, version) = version_of(state, lookup);
        let found =
            self.cache.get(lookup, (authorizer.view(&CATALOG), InstancePortion::ALL), version)?;
        Some(found.into_answer(authorizer))
    }

    /// Returns the body for a sample of the instances. It is only cached if it is the same for all callers.
    pub fn sampled(
        &self,
        state: &CurrentState,
        lookup: &CatalogLookup,
        sample: InstanceSample,
        authorizer: &Authorizer,
    ) -> Result<Answer, RpcError> {
        let visibility = Visibility::new(authorizer, &CATALOG);
        let encode = || {
            let body = lookup::body(state, self.source(), lookup, sample, &visibility)?;
            Ok::<_, RpcError>(CachedAnswer { index: 0, body, has_hidden: visibility.has_hidden() })
        };
        let found = match (sample.seed, sample.limit, sample.portion.subset) {
            (None, usize::MAX, None) => {
                let view = (visibility.view(), sample.portion);
                self.cache.get_or_encode(lookup, view, version_of(state, lookup).1, encode)
            }
            _ => encode(),
        };
        Ok(found?.into_answer(authorizer))
    }

    /// Returns the name of the datacenter.
    pub fn home(&self) -> &Datacenter {
        &self.home
    }

    fn source(&self) -> CatalogSource<'_> {
        CatalogSource { home: &self.home, remote: self.is_remote.then_some(&self.home) }
    }

    /// Converts the result of a write to an answer, with what the token may read.
    pub fn write_answer(
        &self,
        applied: &ApplyResult,
        authorizer: &Authorizer,
    ) -> Result<Answer, RpcError> {
        Ok(match applied {
            ApplyResult::Nothing | ApplyResult::AclRecord(_) | ApplyResult::Done(true) => {
                Answer::plain("true")
            }
            ApplyResult::Done(false) | ApplyResult::PrimaryChanged => Answer::plain("false"),
            ApplyResult::Session(id) => Answer::plain(json::created(id)),
            ApplyResult::Locked(fence) => {
                let meta = AnswerMeta { lock_fence: Some(*fence), ..AnswerMeta::default() };
                Answer { meta, ..Answer::plain("true") }
            }
            ApplyResult::Txn(outcome) => {
                self.transaction(outcome, json::FreshnessFields::Omitted, authorizer)
            }
            ApplyResult::Forgotten => {
                let text = "the request was already applied, but its result is no longer stored";
                return Err(RpcError::Failed(text.to_owned()));
            }
            ApplyResult::Refused(WriteRejection { fault, sentence }) => {
                return Err(match fault {
                    RejectionCause::Registration => RpcError::Bad(sentence.to_string()),
                    RejectionCause::Catalog => RpcError::Failed(sentence.to_string()),
                });
            }
        })
    }

    /// Returns the answer to a transaction that only reads.
    pub fn read_txn_answer(&self, result: &txn::TxnOutcome, authorizer: &Authorizer) -> Answer {
        self.transaction(result, json::FreshnessFields::Included, authorizer)
    }

    fn transaction(
        &self,
        result: &txn::TxnOutcome,
        freshness: json::FreshnessFields,
        authorizer: &Authorizer,
    ) -> Answer {
        let outcome =
            if result.failures.is_empty() { AnswerOutcome::Found } else { AnswerOutcome::Conflict };

        let visibility = Visibility::new(authorizer, &TXN_RESOURCES);
        let visible = if visibility.shows_all() {
            Cow::Borrowed(result)
        } else {
            Cow::Owned(txn::TxnOutcome {
                results: result
                    .results
                    .iter()
                    .filter(|it| visibility.shows_result(it))
                    .cloned()
                    .collect(),
                failures: result.failures.clone(),
            })
        };

        let body = json::transaction(&self.home, &visible, freshness);
        let meta = AnswerMeta { filtered: visibility.is_filtered(), ..AnswerMeta::default() };
        Answer { outcome, meta, body }
    }
}

impl CachedAnswer {
    fn into_answer(self, authorizer: &Authorizer) -> Answer {
        let Self { index, body, has_hidden } = self;
        let filtered = has_hidden && !authorizer.token().is_anonymous();
        let meta = AnswerMeta { index: index.max(1), filtered, ..AnswerMeta::default() };
        Answer { outcome: AnswerOutcome::Found, meta, body }
    }
}

/// Returns the index of a lookup's answer, and the version of its body.
fn version_of(state: &CurrentState, lookup: &CatalogLookup) -> (u64, StateVersion) {
    let index = lookup::index(state.catalog(), lookup);
    // Lists that are sorted by distance also change when a node's coordinate does. Both indexes
    // come from the same Raft log, so the higher one identifies the version.
    let order = if lookup.selection.near.is_empty() { 0 } else { state.coordinates().index() };
    (index, StateVersion { lineage: state.lineage(), index: index.max(order) })
}

/// Returns the key for sharing an answer; `None` for requests that are rarely identical.
fn answer_key(
    state: &CurrentState,
    operation: &Operation,
    authorizer: &Authorizer,
) -> Option<AnswerKey> {
    let version = match operation {
        Operation::Read(RecordRead::KvList { prefix })
        | Operation::Read(RecordRead::KvKeys { prefix, .. }) => {
            StateVersion { lineage: state.lineage(), index: state.kv().index_below(prefix) }
        }
        Operation::Lookup(lookup) => version_of(state, lookup).1,
        _ => return None,
    };
    let view = authorizer.view(resources(operation));
    let reports_hidden = view != 0 && !authorizer.token().is_anonymous();
    let operation = operation.clone();
    let reaped = state.kv().reaped();
    Some(AnswerKey { operation, view, reports_hidden, version, reaped })
}

#[cfg(test)]
mod tests;
