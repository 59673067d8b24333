//! Blocking queries: a read that waits until its result changes.
//!
//! ```text
//! register -> read the state -> index above the given one? answer
//!                ^              otherwise wait for a change, or for the timeout
//!                +---- woken ---------+                          timeout: answer
//! ```
//!
//! The rules are Consul's. The query returns when its index is above the one given. A key that was
//! absent and still is does not end the wait, even though the index for "absent" has grown. When a
//! snapshot replaces the state, waiting queries return, because the old indexes are meaningless. For the same
//! reason, a query returns soon if its index is from another cluster ([`UNKNOWN_INDEX_WAIT`]).
//! The topics to wait for may depend on the state and are computed again after each change.
//! Dropping the future ends the wait and removes the registration.

use std::{pin::pin, sync::Arc, time::Duration};

use api::{
    acl::Authorizer,
    rpc::{
        Answer, AnswerOutcome, Blocking, Operation, RecordRead, RpcError, RpcRequest,
        mesh::MeshRead,
    },
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use state::view::{CurrentState, StateView};
use tokio::time::Instant;

use crate::query::{self, QueryEngine, ResponseHead};

/// Up to 1/16 of the wait time is added as jitter, so that many clients do not return at once.
pub const JITTER_FRACTION: u32 = 16;

/// Time for an answer to reach the client, also in another datacenter.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// The wait time of a query whose index is higher than any that this server knows. It lets a
/// follower catch up with the leader. If the index is still unknown then, it is from another
/// cluster, such as Consul before a migration, and the client has to start over.
const UNKNOWN_INDEX_WAIT: Duration = Duration::from_secs(1);

/// Default and maximum wait time of blocking queries on this server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WaitLimits {
    /// For queries without a `wait` parameter (`default_query_time`).
    pub default: Duration,
    /// Upper limit for all queries (`max_query_time`).
    pub max: Duration,
}

impl WaitLimits {
    /// Returns how a request waits: with the default and the limit, and not beyond its deadline. A query that is
    /// repeated after an election has used a part of its time, and its client expects an answer rather than an error.
    pub fn apply(&self, request: &RpcRequest) -> Option<Blocking> {
        let blocking = request.blocking?;
        let wait = if blocking.wait.is_zero() { self.default } else { blocking.wait };
        let left = request.deadline.saturating_duration_since(Instant::now());
        let usable = left - (left / 4).min(ANSWER_TIME);
        let without_jitter = usable - usable / (JITTER_FRACTION + 1);
        Some(Blocking { wait: wait.min(self.max).min(without_jitter), ..blocking })
    }
}

/// Adds a random jitter to a wait time.
pub fn with_jitter(wait: Duration, seed: u64) -> Duration {
    let jitter_max = (wait / JITTER_FRACTION).as_nanos() as u64;
    wait + Duration::from_nanos(SmallRng::seed_from_u64(seed).random_range(0..=jitter_max))
}

/// Answers a read from the state, after waiting for a change if `blocking` is set.
///
/// The caller has checked that the state is fresh enough. `last_contact` returns the time since the
/// last contact with the leader. It is called before the final read of the state: even if the
/// process is suspended in between, the answer is no older than it reports. `seed` determines the
/// jitter. The answer contains what the token may read, and only changes of that end the wait.
pub async fn answer(
    view: &StateView,
    queries: &QueryEngine,
    operation: &Operation,
    authorizer: &Arc<Authorizer>,
    blocking: Option<Blocking>,
    seed: u64,
    last_contact: impl FnOnce() -> Duration,
) -> Result<Answer, RpcError> {
    wait_for_change(view, queries, operation, authorizer, blocking, seed).await?;
    let last_contact = last_contact();
    let index_min = blocking.map_or(0, |blocking| {
        queries.index_min(&view.load(), operation, authorizer, blocking.index)
    });
    let mut answer = queries.read(view, operation, authorizer).await?;
    answer.meta.last_contact = last_contact;
    answer.meta.index = answer.meta.index.max(index_min);
    Ok(answer)
}

/// Waits for a change of the answer, if `blocking` is set. The parameters are those of [`answer`].
pub async fn wait_for_change(
    view: &StateView,
    queries: &QueryEngine,
    operation: &Operation,
    authorizer: &Arc<Authorizer>,
    blocking: Option<Blocking>,
    seed: u64,
) -> Result<(), RpcError> {
    match blocking.filter(|blocking| blocking.index > 0) {
        // The future is boxed so that it does not enlarge the future of every read that does not block.
        Some(blocking) => {
            Box::pin(block(view, queries, operation, authorizer, blocking, seed)).await
        }
        None => Ok(()),
    }
}

async fn block(
    view: &StateView,
    queries: &QueryEngine,
    operation: &Operation,
    authorizer: &Arc<Authorizer>,
    blocking: Blocking,
    seed: u64,
) -> Result<(), RpcError> {
    query::check(operation)?;
    let _permit = queries.blocking_permit()?;
    let known = view.load().applied().max(queries.head(view, operation, authorizer).await?.index);
    let until = Instant::now()
        + if blocking.index > known {
            blocking.wait.min(UNKNOWN_INDEX_WAIT)
        } else {
            with_jitter(blocking.wait, seed)
        };
    if query::hides_changes(operation, authorizer) {
        wait_for_visible(view, queries, operation, authorizer, blocking.index, until).await
    } else {
        let since = view.load();
        wait(view, queries, &since, operation, authorizer, blocking.index, until).await
    }
}

/// Waits until the visible content of an answer has changed. Changes of hidden records only cause
/// another comparison.
async fn wait_for_visible(
    view: &StateView,
    queries: &QueryEngine,
    operation: &Operation,
    authorizer: &Arc<Authorizer>,
    above: u64,
    until: Instant,
) -> Result<(), RpcError> {
    let start = view.load().lineage();
    while Instant::now() < until {
        let before = view.load();
        let index_min = queries.index_min(&before, operation, authorizer, above);
        let answer = queries.read(view, operation, authorizer).await?;
        let can_wait = !query::topics(&before, operation).is_empty();
        if answer.meta.index.max(index_min) > above || before.lineage() != start || !can_wait {
            break;
        }
        let known = query::head(&before, operation, authorizer).index;
        wait(view, queries, &before, operation, authorizer, known, until).await?;
    }
    Ok(())
}

/// Waits until the index of an answer is above the given one, or `since` was replaced by another
/// state.
async fn wait(
    view: &StateView,
    queries: &QueryEngine,
    since: &CurrentState,
    operation: &Operation,
    authorizer: &Arc<Authorizer>,
    mut above: u64,
    until: Instant,
) -> Result<(), RpcError> {
    let lineage = since.lineage();
    let mut state = view.load();
    let mut timer = pin!(tokio::time::sleep_until(until));
    let mut watch = view.watches().watch(query::topics(&state, operation));
    let mut was_absent = false;

    loop {
        let changed = watch.changed();
        state = view.load();
        let topics = query::topics(&state, operation);
        if topics.is_empty() {
            return Ok(());
        }
        if !watch.is_for(&topics) {
            watch = view.watches().watch(topics);
            continue;
        }

        let lineage_now = state.lineage();
        drop(state);
        let ResponseHead { index, outcome } = queries.head(view, operation, authorizer).await?;
        if was_absent && outcome == AnswerOutcome::Absent {
            above = above.max(index);
        }
        was_absent = outcome == AnswerOutcome::Absent;

        let has_changed = match operation {
            // A lower index is possible: the primary datacenter may have been rebuilt.
            Operation::Read(RecordRead::ConfigRead { replicate: true, .. })
            | Operation::Read(RecordRead::AclReplicate { .. })
            | Operation::Read(RecordRead::MeshRead(MeshRead::TrustBundle)) => index != above,
            _ => index > above,
        };
        if has_changed || lineage_now != lineage {
            return Ok(());
        }

        tokio::select! {
            biased;
            () = queries.woken().run(changed) => {}
            () = &mut timer => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
