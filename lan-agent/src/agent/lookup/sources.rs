//! Reads an answer from the servers or from the cache, in the order that the request permits.
//!
//! ```text
//! CacheFirst    cached answer ─┬─ usable ────▶ hit
//!                              └─ otherwise ─▶ servers ─▶ miss, and refresh the entry from now on
//! ServersFirst  servers ─┬─ answer ──────▶ store it in the cache
//!                        └─ unavailable ─▶ cached answer with its age
//! ServersOnly   servers, or an immediate error
//! ```
//!
//! The cache only stands in for servers that are unavailable. If they reject a request, the caller gets
//! their error.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use api::rpc::{Answer, Blocking, Consistency, RpcError};

use super::{
    LookupRequest, cache_tasks,
    cached::{self, CachedAnswer},
    server_calls,
};
use crate::{
    agent::Agent,
    cache::{
        entry::CacheEntry,
        rules::{self, CacheControl, CacheDecision},
    },
};

/// How long a stale lookup waits for the servers if a cached answer exists.
pub(super) const CACHED_ANSWER_TIMEOUT: Duration = Duration::from_millis(400);

/// While the local servers are unreachable, fallback servers are asked at most this often for each entry.
const FALLBACK_INTERVAL_MS: u64 = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceOrder {
    CacheFirst(CacheControl),
    ServersFirst,
    ServersOnly,
}

/// An answer as its source has it, with instances that may have failed since.
pub(super) enum SourceAnswer {
    Servers(Answer),
    Cache(Arc<CacheEntry>, CachedAnswer),
}

impl SourceOrder {
    pub(super) fn of(request: &LookupRequest) -> Self {
        match request.cached {
            Some(control) => Self::CacheFirst(control),
            None if request.consistency == Consistency::Stale => Self::ServersFirst,
            None => Self::ServersOnly,
        }
    }
}

pub(super) async fn read(
    agent: &Arc<Agent>,
    request: &LookupRequest,
) -> Result<SourceAnswer, RpcError> {
    // These futures are boxed because they have some KiB, which each caller would copy.
    match SourceOrder::of(request) {
        SourceOrder::CacheFirst(control) => Box::pin(cache_first(agent, request, control)).await,
        SourceOrder::ServersFirst => Box::pin(servers_first(agent, request)).await,
        SourceOrder::ServersOnly => {
            Box::pin(server_calls::join_next(agent, request)).await.map(SourceAnswer::Servers)
        }
    }
}

async fn cache_first(
    agent: &Arc<Agent>,
    request: &LookupRequest,
    control: CacheControl,
) -> Result<SourceAnswer, RpcError> {
    let entry = cached::use_entry(agent, &request.key);
    let freshness = cached::peek(agent, &entry).map(|cached| cached.freshness);
    let is_reachable = !agent.is_disconnected();
    // Fallback servers only answer stale reads. Without conditions, the caller accepts any age.
    let asks_for_stale = !is_reachable
        && control == CacheControl::default()
        && request.consistency == Consistency::Default;
    let stale = asks_for_stale
        .then(|| LookupRequest { consistency: Consistency::Stale, ..request.clone() });
    let request = stale.as_ref().unwrap_or(request);
    let mut fetched = None;
    if let CacheDecision::Fetch { or_cached } = rules::decide(control, freshness, is_reachable) {
        match server_calls::join_current(agent, &entry, request).await {
            Ok(answer) => {
                entry.mark_refreshing();
                fetched = Some(answer);
            }
            Err(error) if or_cached && is_unavailable(&error) => {}
            Err(error) => return Err(error),
        }
    }
    cache_tasks::start_refresh(agent, &entry);
    if let Some(answer) = fetched.filter(|answer| !is_unchanged(request.blocking, answer)) {
        agent.cache.metrics().missed.increment(1);
        return Ok(SourceAnswer::Servers(answer));
    }
    if let Some(blocking) = request.blocking {
        cached::wait_for_change(agent, &entry, blocking).await?;
    }
    match cached::read(agent, &entry).await? {
        Some(cached) => {
            if !request.is_probe {
                cache_tasks::report_hit(agent, &entry);
            }
            Ok(SourceAnswer::Cache(entry, cached))
        }
        // The token permits less than before, so the refresh has removed the cached answer.
        None => server_calls::join_current(agent, &entry, request).await.map(SourceAnswer::Servers),
    }
}

pub(super) async fn servers_first(
    agent: &Arc<Agent>,
    request: &LookupRequest,
) -> Result<SourceAnswer, RpcError> {
    let error = match call_for_stale_answer(agent, request).await {
        Ok(answer) => return Ok(SourceAnswer::Servers(answer)),
        Err(error) if is_unavailable(&error) => error,
        Err(error) => return Err(error),
    };
    let Some(entry) = agent.cache.get(&request.key) else { return Err(error) };
    let is_usable = |cached: &CachedAnswer| {
        !is_unchanged(request.blocking, &cached.answer)
            && request.max_stale.is_none_or(|max| cached.last_contact() <= max)
    };
    let cached = cached::read(agent, &entry).await?.filter(is_usable).ok_or(error)?;
    Ok(SourceAnswer::Cache(entry, cached))
}

/// Asks the servers, but gives up early if the cache can answer instead.
async fn call_for_stale_answer(
    agent: &Arc<Agent>,
    request: &LookupRequest,
) -> Result<Answer, RpcError> {
    if request.blocking.is_some() || !cached::is_cacheable(agent, &request.key) {
        return server_calls::send(agent, request).await;
    }
    let entry = cached::use_entry(agent, &request.key);
    let status = agent.rpc_client.current_status();
    let is_cached = cached::peek(agent, &entry)
        .is_some_and(|cached| request.max_stale.is_none_or(|max| cached.freshness.age <= max));
    let Some(reason) = status.disconnect_reason().filter(|_| is_cached) else {
        return call_briefly(agent, &entry, request).await;
    };
    // Only a fallback server can answer now, and only a recent mirror is better than the cache.
    if agent.now_ms().abs_diff(entry.fallback_ms.load(Relaxed)) < FALLBACK_INTERVAL_MS {
        return Err(RpcError::Disconnected(reason.to_string()));
    }
    let max_stale =
        request.max_stale.into_iter().chain(cached::mirror_age_max(agent, &entry)).min();
    let answer = call_briefly(agent, &entry, &LookupRequest { max_stale, ..request.clone() }).await;
    entry.fallback_ms.store(agent.now_ms(), Relaxed);
    answer
}

/// Asks the servers. If the entry has an answer, waits for them at most [`CACHED_ANSWER_TIMEOUT`].
async fn call_briefly(
    agent: &Arc<Agent>,
    entry: &Arc<CacheEntry>,
    request: &LookupRequest,
) -> Result<Answer, RpcError> {
    let call = server_calls::join_current(agent, entry, request);
    if entry.answer().is_none() {
        return call.await;
    }
    tokio::select! {
        biased;
        answer = call => answer,
        () = agent.timer.sleep(CACHED_ANSWER_TIMEOUT) => {
            Err(RpcError::Deadline("no server answered immediately".to_owned()))
        }
    }
}

/// Returns whether a blocking query has to continue, because the answer contains nothing new.
fn is_unchanged(blocking: Option<Blocking>, answer: &Answer) -> bool {
    blocking.is_some_and(|blocking| answer.meta.index <= blocking.index)
}

/// Returns whether the request failed because no server was available, so that a cached answer is
/// acceptable.
pub(crate) fn is_unavailable(error: &RpcError) -> bool {
    match error {
        RpcError::NoLeader
        | RpcError::OutcomeUnknown
        | RpcError::RateLimited { .. }
        | RpcError::NoServer { .. }
        | RpcError::Rebuilt { .. }
        | RpcError::Disconnected(_)
        | RpcError::Deadline(_) => true,
        RpcError::Bad(_)
        | RpcError::Denied(_)
        | RpcError::TooLarge(_)
        | RpcError::Busy(_)
        | RpcError::NoPath { .. }
        | RpcError::NotPrimary(_)
        | RpcError::Failed(_) => false,
    }
}
