//! Encodes large answers without delaying other requests, and once for identical requests.
//!
//! There is one queue for the catalog and one for everything else, so that large values in the KV
//! store don't delay lookups of services. In each, the tokens take turns ([`LongWork`]). A body that is
//! still being sent is reused.

use api::{
    acl::Authorizer,
    catalog::Text,
    rpc::{Answer, AnswerMeta, AnswerOutcome, Operation, RpcError},
};
use lan_agent::limits::{
    large_bodies::{LargeBodies, WeakBody},
    long_work::LongWork,
};
use parking_lot::Mutex;

use super::StateVersion;

#[derive(Debug, Default)]
pub(super) struct LargeAnswerEncoder {
    /// The queues, in which the tokens take turns by their accessor IDs.
    catalog: LongWork<Text>,
    other: LongWork<Text>,
    /// Answers whose bodies may still be in memory.
    recent: Mutex<Vec<RecentAnswer>>,
    bodies: LargeBodies,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EncodingQueue {
    Catalog,
    Other,
}

/// Identifies the content of an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AnswerKey {
    pub(super) operation: Operation,
    /// Identifies what the token can see; 0 for everything.
    pub(super) view: u64,
    /// Whether the client learns that records were hidden.
    pub(super) reports_hidden: bool,
    pub(super) version: StateVersion,
    /// Index up to which tombstones were removed. The index of a prefix may decrease when this
    /// changes.
    pub(super) reaped: u64,
}

#[derive(derive_more::Debug)]
#[debug("Recent {{ shown: {key:?} }}")]
struct RecentAnswer {
    key: AnswerKey,
    outcome: AnswerOutcome,
    meta: AnswerMeta,
    body: WeakBody,
}

impl LargeAnswerEncoder {
    /// Runs `encode` when it is the token's turn.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        queue: EncodingQueue,
        authorizer: &Authorizer,
        encode: impl FnOnce() -> Result<T, RpcError> + Send + 'static,
    ) -> Result<T, RpcError> {
        let queue = match queue {
            EncodingQueue::Catalog => &self.catalog,
            EncodingQueue::Other => &self.other,
        };
        queue.run(&authorizer.token().accessor, encode).await?
    }

    /// Returns the answer for a key if it is still being sent.
    pub(super) fn find(&self, key: &AnswerKey) -> Option<Answer> {
        let recent = self.recent.lock();
        let found = recent.iter().find(|it| it.key == *key)?;
        let body = found.body.upgrade()?;
        Some(Answer { outcome: found.outcome, meta: found.meta.clone(), body })
    }

    /// Counts the body towards the memory limit, and makes it available to identical requests.
    pub(super) fn add(&self, answer: Answer, key: Option<AnswerKey>) -> Result<Answer, RpcError> {
        let answer = self.bodies.add(answer)?;
        if let Some((key, body)) = key.zip(self.bodies.downgrade(&answer.body)) {
            let mut recent = self.recent.lock();
            // The list has at most one entry per large body in memory.
            recent.retain(|it| !it.body.is_dropped() && it.key != key);
            let outcome = answer.outcome;
            let meta = answer.meta.clone();
            recent.push(RecentAnswer { key, outcome, meta, body });
        }
        Ok(answer)
    }
}
