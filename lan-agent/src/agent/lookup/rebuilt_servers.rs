//! Keeps the cached instances of a service while the agents of a rebuilt datacenter register again.
//!
//! The servers mark their answers as partial in that time, and fail instead of giving an empty one. A cached answer from before
//! the rebuild is better than a partial one, which could send all callers to the first instance that has returned.

use api::rpc::{Answer, Consistency, RpcError, RpcRequest};

use crate::{agent::Agent, cache::CacheKey};

/// Sends a lookup. Fails as in an outage if the caller accepts the cached answer, and that answer is better.
pub(super) async fn call(
    agent: &Agent,
    key: &CacheKey,
    request: RpcRequest,
) -> Result<Answer, RpcError> {
    let accepts_cached = request.consistency == Consistency::Stale;
    let answer = agent.call(request).await?;
    if accepts_cached && is_cached_better(agent, key, &answer) {
        return Err(RpcError::NoServer {
            dc: key.dc.clone().unwrap_or_else(|| agent.config.me.dc.clone()),
            reason: "it was rebuilt, and its agents are registering their services again"
                .to_owned(),
        });
    }
    Ok(answer)
}

pub(super) fn is_cached_better(agent: &Agent, key: &CacheKey, answer: &Answer) -> bool {
    let cached = || agent.cache.get(key).and_then(|entry| entry.answer());
    answer.meta.partial && cached().is_some_and(|cached| !cached.meta.partial && !cached.is_empty())
}
