//! The servers as a source of answers: sends a lookup, and stores the answer in the cache.
//!
//! Identical lookups share a call where their consistency permits it:
//!
//! ```text
//! send          a call of its own, with the wait and the deadline of the request
//! join_next     the next shared call, whose answer is not older than the request
//! join_current  the shared call in progress, for requests that accept an older answer
//! ```
//!
//! If the servers deny a request, its cached answer is removed, so that the token cannot read it during a
//! later outage.

use std::sync::Arc;

use api::{
    failover_policy::CallingAgent,
    rpc::{Answer, Consistency, RpcError, RpcRequest},
};
use tokio::time::Instant;

use super::{LookupRequest, cached, mesh_rules, rebuilt_servers};
use crate::{
    agent::Agent,
    cache::{CacheKey, CachedRead, entry::CacheEntry, rules::RefreshState},
};

pub(super) async fn send(agent: &Agent, request: &LookupRequest) -> Result<Answer, RpcError> {
    let answer = call_or_forget(agent, &request.key, rpc_request(agent, request)).await?;
    if cached::is_cacheable(agent, &request.key) {
        store(agent, &cached::use_entry(agent, &request.key), &answer).await;
    }
    Ok(answer)
}

/// Sends the request by itself where sharing does not pay: a server agent answers locally, and a blocking
/// query or a request to another datacenter would take too long if it had to wait for two calls.
pub(super) async fn join_next(
    agent: &Arc<Agent>,
    request: &LookupRequest,
) -> Result<Answer, RpcError> {
    let is_slow = request.blocking.is_some() || request.key.dc.is_some();
    let shared_call = if is_slow || agent.rpc_client.server().is_some() {
        None
    } else {
        let key = (request.key.clone(), request.consistency == Consistency::Consistent);
        let sender = agent.clone();
        let mut shared = request.clone();
        agent.lookups.join(&key, move || async move {
            shared.deadline = shared_deadline(&sender);
            send(&sender, &shared).await
        })
    };
    match shared_call {
        Some(call) => call.answer(request.deadline).await,
        None => send(agent, request).await,
    }
}

/// The call never blocks, even if the request does, and stores its answer in `entry`.
pub(super) async fn join_current(
    agent: &Arc<Agent>,
    entry: &Arc<CacheEntry>,
    request: &LookupRequest,
) -> Result<Answer, RpcError> {
    let start_call = || {
        let mut shared = rpc_request(agent, request);
        shared.deadline = shared_deadline(agent);
        shared.blocking = None;
        let agent = agent.clone();
        let entry = entry.clone();
        async move {
            let answer = call_or_forget(&agent, &entry.key, shared).await?;
            store(&agent, &entry, &answer).await;
            Ok(answer)
        }
    };
    let Some(call) = agent.fetches.join_current(&entry.key, start_call) else {
        // This error counts as an outage, so that a cached answer is used.
        let reason = "too many lookups wait for the servers: retry later";
        return Err(RpcError::Deadline(reason.to_owned()));
    };
    call.answer_within(agent.config.request_timeout).await
}

/// A shared call gets the full timeout, because the requests that join it may have later deadlines than
/// the request that starts it.
fn shared_deadline(agent: &Agent) -> Instant {
    Instant::now() + agent.config.request_timeout
}

fn rpc_request(agent: &Agent, request: &LookupRequest) -> RpcRequest {
    let operation = request.key.lookup.operation();
    let local = agent.request(operation, request.key.token.clone(), request.blocking);
    RpcRequest {
        agent: CallingAgent { has_no_caller: request.is_probe, ..local.agent },
        dc: request.key.dc.clone(),
        consistency: request.consistency,
        max_stale: request.max_stale,
        trace_id: request.trace_id,
        deadline: request.deadline,
        ..local
    }
}

async fn call_or_forget(
    agent: &Agent,
    key: &CacheKey,
    request: RpcRequest,
) -> Result<Answer, RpcError> {
    let answered = mesh_rules::call(agent, key, request).await;
    if let Err(RpcError::Denied(_)) = answered {
        agent.cache.forget(key);
    }
    answered
}

/// Stores an answer of the servers, and whether this datacenter knows the token.
async fn store(agent: &Agent, entry: &Arc<CacheEntry>, answer: &Answer) {
    // The refresh has already stored a newer answer, and would not send it again.
    let is_late = entry.refresh_state() == RefreshState::Active
        && entry.answer().is_some_and(|cached| cached.meta.index > answer.meta.index);
    if answer.meta.partial {
        rebuilt_servers::remember(agent, entry);
    }
    match entry.key.lookup {
        CachedRead::Catalog(_) => agent.cache.update(entry, answer, agent.now_ms()),
        _ if is_late => {}
        _ => Box::pin(mesh_rules::replace_cached(agent, entry, answer)).await,
    }
    let is_remote = entry.key.dc.is_some();
    if is_remote && agent.has_token(&entry.key.token).await == Some(true) {
        entry.mark_token_known();
    }
}
