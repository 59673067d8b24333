//! Keeps the rules of the service mesh from returning to an older state: intentions, roots and
//! configuration entries.
//!
//! ```text
//! answer with a lower index than the cached one ─▶ ask the leader ─┬─ no leader ─────▶ keep the cached one
//!                                                                  ├─ rebuilt, empty ─▶ keep it
//!                                                                  └─ otherwise ─────▶ replace it
//! ```
//!
//! Intentions and roots are on disk before a proxy sees them, so a crash brings no older ones back.

use std::sync::Arc;

use api::rpc::{Answer, Consistency, RpcError, RpcRequest, mesh::MeshRead};
use tokio::{
    task::spawn_blocking,
    time::{Instant, timeout},
};
use tracing::warn;

use super::{cache_tasks::SAVE_TIMEOUT, rebuilt_servers};
use crate::{
    agent::Agent,
    cache::{CacheKey, CachedRead, entry::CacheEntry},
};

/// The index of intentions in a datacenter that has never had any.
const INITIAL_INDEX: u64 = 1;

/// Sends the request for a key of the cache. Fails rather than return older rules of the mesh than the
/// cached ones. For lookups of the catalog, see [`rebuilt_servers`].
pub(super) async fn call(
    agent: &Agent,
    key: &CacheKey,
    request: RpcRequest,
) -> Result<Answer, RpcError> {
    if let CachedRead::Catalog(lookup) = &key.lookup {
        return rebuilt_servers::call(agent, key, lookup, request).await;
    }
    let mut answer = agent.call(request.clone()).await?;
    let cached = agent.cache.get(key).and_then(|entry| entry.answer());
    let is_older = |answer: &Answer| {
        cached.as_ref().is_some_and(|cached| {
            answer.meta.index < cached.meta.index && answer.body != cached.body
        })
    };
    if is_older(&answer) && request.consistency == Consistency::Stale {
        let deadline = Instant::now() + agent.config.request_timeout;
        let consistency = Consistency::Default;
        answer =
            agent.call(RpcRequest { consistency, blocking: None, deadline, ..request }).await?;
    }
    if is_older(&answer) && is_intentions(key) && answer.meta.index <= INITIAL_INDEX {
        return Err(RpcError::NoServer {
            dc: key.dc.clone().unwrap_or_else(|| agent.config.me.dc.clone()),
            reason: "its servers have lost their intentions: restore or write them".to_owned(),
        });
    }
    Ok(answer)
}

/// Stores an answer that [`call`] has returned. Writes new intentions and roots to disk first.
pub(super) async fn replace_cached(agent: &Agent, entry: &Arc<CacheEntry>, answer: &Answer) {
    let is_durable =
        is_intentions(&entry.key) || entry.key.lookup == CachedRead::Mesh(MeshRead::Roots);
    let is_same = entry.answer().is_some_and(|cached| cached.body == answer.body);
    let now_ms = agent.now_ms();
    if is_durable && !is_same && agent.cache.has_file() {
        let cache = agent.cache.clone();
        let entry = entry.clone();
        let answer = answer.clone();
        let saving = spawn_blocking(move || cache.append(&entry, &answer, now_ms));
        if timeout(SAVE_TIMEOUT, saving).await.is_ok() {
            return;
        }
        warn!("saving the cache timed out; using new rules of the mesh without it");
    }
    agent.cache.replace(entry, answer, now_ms);
}

fn is_intentions(key: &CacheKey) -> bool {
    matches!(&key.lookup, CachedRead::Mesh(read) if read.is_about_intentions())
}
