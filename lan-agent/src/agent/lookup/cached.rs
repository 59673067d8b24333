//! The cache as a source of answers: how old an answer is, and whether its token may still read it.
//!
//! A cached answer is confirmed while its refresh waits at a server that has a leader. Otherwise it has an
//! age, and is returned like the stale answer of a server without a leader.

use std::{sync::Arc, time::Duration};

use api::{
    failover_policy::FAILOVER_INDEX_MIN,
    rpc::{Answer, Blocking, Consistency, RpcError},
};
use primitives::duration;
use tokio::time::Instant;

use super::LookupAnswer;
use crate::{
    agent::Agent,
    cache::{
        self, CacheKey, CachedRead,
        entry::CacheEntry,
        rules::{EntryFreshness, RefreshState},
    },
    servers::server_status::{self, Reachability},
};

/// How much older than a cached answer the mirror of a fallback server may be: the time to detect the loss
/// of the local servers, with a margin. An older mirror has missed changes that the cache has.
const MIRROR_LAG_MAX: Duration = Duration::from_secs(15);

pub(super) struct CachedAnswer {
    pub(super) answer: Arc<Answer>,
    pub(super) freshness: EntryFreshness,
}

impl CachedAnswer {
    /// Asks the refresh rather than the status of the servers: servers that have just failed do not count
    /// as disconnected yet, but they confirm nothing.
    pub(super) fn is_confirmed(&self) -> bool {
        self.freshness.refresh == RefreshState::Active
    }

    /// Returns the time since a leader last confirmed the answer, which `max_stale` limits.
    pub(super) fn last_contact(&self) -> Duration {
        if self.is_confirmed() { self.answer.meta.last_contact } else { self.freshness.age }
    }

    /// Returns the answer with the metadata of a cache hit. `pruned` replaces it, if given.
    pub(super) fn into_hit(self, pruned: Option<Answer>) -> LookupAnswer {
        let mut answer = pruned.unwrap_or_else(|| Answer::clone(&self.answer));
        // The route through other datacenters applied only to the original request.
        answer.meta.path.clear();
        answer.meta.mirrored = false;
        if self.is_confirmed() {
            return LookupAnswer { answer, age: Some(Duration::ZERO) };
        }
        answer.meta.known_leader = answer.meta.known_leader.map(|_| false);
        answer.meta.last_contact = self.freshness.age;
        answer.meta.consistency = Consistency::Stale;
        LookupAnswer { answer, age: Some(self.freshness.age) }
    }
}

/// Returns whether to store answers that no client has asked to cache. A server needs no copy of the
/// state of its own datacenter.
pub(super) fn is_cacheable(agent: &Agent, key: &CacheKey) -> bool {
    key.dc.is_some() || agent.rpc_client.server().is_none()
}

/// Returns the entry for a key, which may be new and empty, and postpones its eviction.
pub(super) fn use_entry(agent: &Agent, key: &CacheKey) -> Arc<CacheEntry> {
    let entry = agent.cache.get_or_insert(key, agent.now_ms());
    entry.touch(agent.now_ms());
    entry
}

/// Returns the cached answer for a client, and counts a hit. Fails if the token no longer exists.
///
/// This datacenter does not know the local tokens of other datacenters. Those datacenters check them
/// during the refresh, which removes the answer if it is no longer permitted.
pub(super) async fn read(
    agent: &Agent,
    entry: &CacheEntry,
) -> Result<Option<CachedAnswer>, RpcError> {
    let may_be_remote_token = entry.key.dc.is_some() && !entry.is_token_known();
    if agent.has_token(&entry.key.token).await == Some(false) && !may_be_remote_token {
        agent.cache.forget(&entry.key);
        return Err(RpcError::token_not_found());
    }
    Ok(peek(agent, entry).inspect(|_| agent.cache.metrics().hit.increment(1)))
}

/// Returns the cached answer without checking the token, so it is for decisions and not for clients.
pub(super) fn peek(agent: &Agent, entry: &CacheEntry) -> Option<CachedAnswer> {
    let freshness = cache::freshness(entry, agent.now_ms(), leaderless_since_ms(agent, &entry.key));
    Some(CachedAnswer { answer: entry.answer()?, freshness })
}

/// Returns how old the mirror of a fallback server may be to replace the cached answer; `None` if the
/// entry has no answer.
pub(super) fn mirror_age_max(agent: &Agent, entry: &CacheEntry) -> Option<Duration> {
    let CachedAnswer { answer, freshness } = peek(agent, entry)?;
    Some(freshness.age.saturating_add(answer.meta.last_contact).saturating_add(MIRROR_LAG_MAX))
}

/// Waits until the entry changes, its refresh ends or the wait is over. Fails if the servers become
/// unreachable.
pub(super) async fn wait_for_change(
    agent: &Agent,
    entry: &CacheEntry,
    blocking: Blocking,
) -> Result<(), RpcError> {
    let mut changes = entry.changes();
    let mut status = agent.rpc_client.server_status();
    let until = Instant::now() + blocking.wait;
    loop {
        changes.mark_unchanged();
        status.mark_unchanged();
        // An entry loses its answer when the request is no longer permitted.
        if entry.answer().is_none_or(|answer| has_changed(&entry.key, &answer, blocking.index)) {
            return Ok(());
        }
        // No change would arrive. The next request of the client starts a new refresh.
        if !entry.has_refresher() {
            return Ok(());
        }
        if entry.key.dc.is_none()
            && let Some(reason) = status.borrow().disconnect_reason()
        {
            return Err(RpcError::Disconnected(reason.to_string()));
        }
        tokio::select! {
            biased;
            () = agent.stopping().cancelled() => return Ok(()),
            _ = changes.changed() => {}
            _ = status.changed() => {}
            () = tokio::time::sleep_until(until) => return Ok(()),
        }
    }
}

/// Returns whether an answer is new to a client that has seen `seen_index`.
///
/// A lower index is also a change in two cases. With a failover policy, another datacenter may answer now.
/// And proxies must not miss the rules of the mesh after their datacenter was rebuilt.
fn has_changed(key: &CacheKey, answer: &Answer, seen_index: u64) -> bool {
    let has_failover = seen_index >= FAILOVER_INDEX_MIN || !answer.meta.served.is_empty();
    let is_mesh = !matches!(key.lookup, CachedRead::Catalog(_));
    if has_failover || is_mesh {
        answer.meta.index != seen_index
    } else {
        answer.meta.index > seen_index
    }
}

/// Returns since when answers for a datacenter may be outdated because of a missing leader or
/// connection, in milliseconds since 1970; `None` if they are current.
fn leaderless_since_ms(agent: &Agent, key: &CacheKey) -> Option<u64> {
    let status = agent.rpc_client.current_status();
    let is_leaderless = match status.reachability {
        Reachability::Connected => false,
        // Servers without a leader still forward requests to other datacenters.
        Reachability::Leaderless => key.dc.is_none(),
        Reachability::Disconnected(_) => true,
    };
    let for_ms = || duration::millis(status.since.elapsed() + detection_delay(agent));
    is_leaderless.then(|| agent.now_ms().saturating_sub(for_ms()))
}

/// Returns how much later than usual this agent notices a failed server, because it pings rarely in a
/// large pool.
pub(super) fn detection_delay(agent: &Agent) -> Duration {
    server_status::detection_delay(agent.config.me.role, agent.pool.size())
}
