//! Answers catalog lookups from the servers or from the cache.
//!
//! ```text
//! LookupRequest ─┬─ `?cached` ─▶ cached answer ─┬─ usable ───▶ HIT
//!                │                              └─ otherwise ▶ servers ─▶ MISS, start to refresh
//!                ├─ `?stale` ──▶ servers ─┬─ answer ─▶ store in the cache
//!                │                        └─ none ───▶ cached answer with its age
//!                └─ otherwise ─▶ servers, or an immediate error
//! ```
//!
//! Without a leader, answers may be outdated. Instances that this agent knows to have failed are
//! then removed. If none is left of a service with failover, the agent asks for those that answer next.
//!
//! "Servers" includes the fallback servers while the local ones are away: only they know about later
//! failures and drains.

mod cache_tasks;
mod disconnected;
mod mesh_rules;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use api::{
    catalog::{LookupSubject, Selection, TargetSelection},
    failover_policy::FAILOVER_INDEX_MIN,
    rpc::{Answer, Blocking, Consistency, RpcError, RpcRequest, TraceId},
};
use tokio::time::Instant;
use topology::duration;

use crate::{
    agent::{Agent, ClientFailover},
    cache::{
        self, CacheKey, CachedRead,
        entry::CacheEntry,
        prune,
        rules::{self, CacheControl, CacheDecision, RefreshState},
    },
    servers::server_status::{Reachability, detection_delay},
};

pub use self::cache_tasks::maintain_cache;

/// How long a stale lookup waits for the servers if a cached answer exists.
const CACHED_ANSWER_TIMEOUT: Duration = Duration::from_millis(400);

/// While the local servers are away, fallback servers are asked at most this often for each answer.
const FALLBACK_INTERVAL_MS: u64 = 1000;

/// How much older than a cached answer the mirror of a fallback server may be: the time to detect the loss
/// of the local servers, with a margin. An older mirror has missed changes that the cache has.
const MIRROR_LAG_MAX: Duration = Duration::from_secs(15);

#[derive(Debug, Clone)]
pub struct LookupRequest {
    pub key: CacheKey,
    /// Required consistency of answers from the servers.
    pub consistency: Consistency,
    /// Maximum age of a stale answer.
    pub max_stale: Option<Duration>,
    pub blocking: Option<Blocking>,
    /// The conditions for using a cached answer; `None` uses it only if no server answers.
    pub cached: Option<CacheControl>,
    pub trace_id: TraceId,
    pub deadline: Instant,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LookupAnswer {
    /// [`api::rpc::AnswerMeta`] contains its age and whether there is a leader.
    pub answer: Answer,
    /// Age of the cached answer; `None` if a server answered.
    pub age: Option<Duration>,
    /// Whether the servers chose the instances, but this agent knows that all of them have failed.
    pub has_failed: bool,
}

impl Agent {
    pub async fn look_up(
        self: &Arc<Self>,
        mut request: LookupRequest,
    ) -> Result<LookupAnswer, RpcError> {
        if let CacheKey { dc, lookup: CachedRead::Catalog(lookup), .. } = &mut request.key {
            let translates = self.config.translate_wan;
            lookup.selection.wan = translates && dc.is_some();
            lookup.selection.wan_outside_of = translates.then(|| self.config.me.dc.clone());
        }
        match request.blocking.filter(|_| request.waits_without_servers()) {
            Some(blocking) => Box::pin(self.look_up_waiting(request, blocking)).await,
            None => self.look_up_once(request).await,
        }
    }

    /// Applies `http_config.failover = false` to a client's lookup of a service. Proxies, and clients that
    /// name a target of a resolver, still fail over.
    pub(crate) fn for_client(&self, selection: Selection) -> Selection {
        let is_plain = !selection.connect && selection.target == TargetSelection::default();
        let is_off = is_plain && self.config.failover == ClientFailover::Off;
        Selection { no_failover: selection.no_failover || is_off, ..selection }
    }

    async fn look_up_once(
        self: &Arc<Self>,
        request: LookupRequest,
    ) -> Result<LookupAnswer, RpcError> {
        // Boxed: they have some KiB, and each caller copies this future.
        let mut found = match request.cached {
            Some(control) => Box::pin(self.look_up_cached(&request, control)).await?,
            None if request.consistency == Consistency::Stale => {
                Box::pin(self.look_up_stale(&request)).await?
            }
            None => Box::pin(self.look_up_current(&request)).await?,
        };
        if found.has_failed {
            found = Box::pin(self.look_up_standby(request.clone(), found)).await?;
        }
        // Reading the status takes a lock, which answers of local servers do not need.
        if (found.age.is_some() || found.answer.meta.mirrored)
            && !found.answer.meta.served.is_empty()
            && request.waits_without_servers()
            && self.is_disconnected()
        {
            found.answer.meta.index =
                disconnected::content_index(&found.answer, &request.key.lookup);
        }
        Ok(found)
    }

    /// Asks for the instances that replace those of an answer. Fails if that is not known.
    async fn look_up_standby(
        self: &Arc<Self>,
        mut request: LookupRequest,
        failed: LookupAnswer,
    ) -> Result<LookupAnswer, RpcError> {
        let CachedRead::Catalog(lookup) = &mut request.key.lookup else { return Ok(failed) };
        if matches!(lookup.subject, LookupSubject::Query(_)) {
            let reason = "all known instances of the prepared query have failed";
            return Err(RpcError::Disconnected(reason.to_owned()));
        }
        if std::mem::replace(&mut lookup.selection.target.standby, true) {
            return Ok(failed);
        }
        let request = LookupRequest { consistency: Consistency::Stale, blocking: None, ..request };
        let mut standby = self.look_up_stale(&request).await?;
        // Blocking queries continue with the first lookup.
        standby.answer.meta.index = failed.answer.meta.index;
        Ok(standby)
    }

    /// Answers from the cache if possible, and keeps the entry up to date from now on.
    async fn look_up_cached(
        self: &Arc<Self>,
        request: &LookupRequest,
        control: CacheControl,
    ) -> Result<LookupAnswer, RpcError> {
        let entry = self.cache.get_or_insert(&request.key, self.now_ms());
        entry.touch(self.now_ms());
        let cached = self.cached_answer(&entry).map(|(_, freshness)| freshness);
        let reachable = self.rpc_client.current_status().disconnect_reason().is_none();
        // Fallback servers only answer stale reads. Without conditions, the caller accepts any age.
        let stale = (!reachable
            && control == CacheControl::default()
            && request.consistency == Consistency::Default)
            .then(|| LookupRequest { consistency: Consistency::Stale, ..request.clone() });
        let request = stale.as_ref().unwrap_or(request);
        match rules::decide(control, cached, reachable) {
            CacheDecision::UseCached => self.start_refresh(&entry),
            CacheDecision::Fetch { or_cached } => match self.fetch(&entry, request).await {
                Ok(answer) => {
                    entry.mark_refreshing();
                    self.start_refresh(&entry);
                    if !is_unchanged(request.blocking, &answer) {
                        self.cache.metrics().missed.increment(1);
                        return Ok(self.without_known_failures(&entry.key, answer));
                    }
                }
                Err(error) if !or_cached || !is_unavailable(&error) => return Err(error),
                Err(_) => self.start_refresh(&entry),
            },
        }
        if let Some(blocking) = request.blocking {
            self.wait_for_change(&entry, blocking).await?;
        }
        if let Some(answer) = self.permitted_cached_answer(&entry).await? {
            return Ok(answer);
        }
        // The token permits less than before, so that the cached answer was removed.
        let answer = self.fetch(&entry, request).await?;
        Ok(self.without_known_failures(&entry.key, answer))
    }

    /// Asks the servers. If they are unavailable, the cached answer is used.
    async fn look_up_stale(
        self: &Arc<Self>,
        request: &LookupRequest,
    ) -> Result<LookupAnswer, RpcError> {
        let error = match self.fetch_soon(request).await {
            Ok(answer) => return Ok(self.without_known_failures(&request.key, answer)),
            Err(error) => error,
        };
        let Some(entry) = self.cache.get(&request.key).filter(|_| is_unavailable(&error)) else {
            return Err(error);
        };
        let is_usable = |cached: &LookupAnswer| {
            let age = cached.answer.meta.last_contact;
            !is_unchanged(request.blocking, &cached.answer)
                && request.max_stale.is_none_or(|max| age <= max)
        };
        self.permitted_cached_answer(&entry).await?.filter(is_usable).ok_or(error)
    }

    /// Asks the servers. Identical requests share a call, except on server agents, which answer
    /// locally, and to other datacenters, because waiting for two calls would take too long.
    async fn look_up_current(
        self: &Arc<Self>,
        request: &LookupRequest,
    ) -> Result<LookupAnswer, RpcError> {
        let is_far = request.blocking.is_some() || request.key.dc.is_some();
        let shared_call = if is_far || self.rpc_client.server().is_some() {
            None
        } else {
            let key = (request.key.clone(), request.consistency == Consistency::Consistent);
            let (agent, mut shared) = (self.clone(), request.clone());
            let send = move || async move {
                // Other requests share the call and may have later deadlines.
                shared.deadline = Instant::now() + agent.config.request_timeout;
                agent.fetch_alone(&shared).await
            };
            self.lookups.join(&key, send)
        };
        let answer = match shared_call {
            Some(call) => call.answer(request.deadline).await?,
            None => self.fetch_alone(request).await?,
        };
        Ok(self.without_known_failures(&request.key, answer))
    }

    /// Sends a request for a single caller and caches the answer.
    async fn fetch_alone(&self, request: &LookupRequest) -> Result<Answer, RpcError> {
        let answer = self.call_or_forget(&request.key, request.rpc_request(self)).await?;
        if self.is_cacheable(&request.key) {
            let entry = self.cache.get_or_insert(&request.key, self.now_ms());
            entry.touch(self.now_ms());
            self.cache_answer(&entry, &answer).await;
        }
        Ok(answer)
    }

    /// Sends a request. If it is not permitted, the cached answer is removed.
    async fn call_or_forget(
        &self,
        key: &CacheKey,
        request: RpcRequest,
    ) -> Result<Answer, RpcError> {
        let answered = self.call_for_cache(key, request).await;
        if let Err(RpcError::Denied(_)) = answered {
            self.cache.forget(key);
        }
        answered
    }

    /// Sends a request, with a short timeout if the cache has an acceptable answer.
    async fn fetch_soon(self: &Arc<Self>, request: &LookupRequest) -> Result<Answer, RpcError> {
        if request.blocking.is_some() || !self.is_cacheable(&request.key) {
            return self.fetch_alone(request).await;
        }
        let entry = self.cache.get_or_insert(&request.key, self.now_ms());
        entry.touch(self.now_ms());
        let disconnect =
            self.rpc_client.current_status().disconnect_reason().map(ToString::to_string);
        let age = self.cached_answer(&entry).map(|(_, freshness)| freshness.age);
        let age = age.filter(|age| request.max_stale.is_none_or(|it| *age <= it));
        let (Some(why), Some(_)) = (disconnect, age) else {
            return self.fetch_briefly(&entry, request).await;
        };
        if self.now_ms().abs_diff(entry.fallback_ms.load(Relaxed)) < FALLBACK_INTERVAL_MS {
            return Err(RpcError::Disconnected(why));
        }
        let max_stale = request.max_stale.into_iter().chain(self.mirror_age_max(&entry)).min();
        let answer =
            self.fetch_briefly(&entry, &LookupRequest { max_stale, ..request.clone() }).await;
        entry.fallback_ms.store(self.now_ms(), Relaxed);
        answer
    }

    /// Returns how old a mirror may be to replace a cached answer; `None` if there is none.
    fn mirror_age_max(&self, entry: &CacheEntry) -> Option<Duration> {
        let (answer, freshness) = self.cached_answer(entry)?;
        Some(freshness.age.saturating_add(answer.meta.last_contact).saturating_add(MIRROR_LAG_MAX))
    }

    /// Like [`Self::fetch`], but does not wait long if there is a cached answer.
    async fn fetch_briefly(
        self: &Arc<Self>,
        entry: &Arc<CacheEntry>,
        request: &LookupRequest,
    ) -> Result<Answer, RpcError> {
        let fetching = self.fetch(entry, request);
        if entry.answer().is_none() {
            return fetching.await;
        }
        tokio::select! {
            biased;
            answer = fetching => answer,
            () = self.timer.sleep(CACHED_ANSWER_TIMEOUT) => {
                Err(RpcError::Deadline("no server answered immediately".to_owned()))
            }
        }
    }

    /// Sends one request for all concurrent callers and caches the answer.
    async fn fetch(
        self: &Arc<Self>,
        entry: &Arc<CacheEntry>,
        request: &LookupRequest,
    ) -> Result<Answer, RpcError> {
        let send = || {
            let mut rpc_request = request.rpc_request(self);
            // Other requests share the call and may have later deadlines.
            rpc_request.deadline = Instant::now() + self.config.request_timeout;
            rpc_request.blocking = None;
            let (agent, entry) = (self.clone(), entry.clone());
            async move {
                let answer = agent.call_or_forget(&entry.key, rpc_request).await?;
                agent.cache_answer(&entry, &answer).await;
                Ok(answer)
            }
        };
        let Some(call) = self.fetches.join_current(&entry.key, send) else {
            // Like an outage, so that a cached answer is used.
            let reason = "too many lookups wait for the servers: retry later";
            return Err(RpcError::Deadline(reason.to_owned()));
        };
        call.answer_within(self.config.request_timeout).await
    }

    /// Starts to refresh an entry, unless it is refreshed already.
    fn start_refresh(self: &Arc<Self>, entry: &Arc<CacheEntry>) {
        if entry.start_refresh() {
            tokio::spawn(cache_tasks::refresh(self.clone(), entry.clone()));
        }
    }

    /// Waits until the entry changes or the wait is over.
    ///
    /// Returns an error if the servers become unreachable.
    async fn wait_for_change(
        &self,
        entry: &CacheEntry,
        blocking: Blocking,
    ) -> Result<(), RpcError> {
        let mut changes = entry.changes();
        let mut status = self.rpc_client.server_status();
        let until = Instant::now() + blocking.wait;
        loop {
            changes.mark_unchanged();
            status.mark_unchanged();
            // With a failover policy, the answering datacenter may change. Any different index then
            // means a change. So it does for proxies, which must not miss rules after a rebuild.
            let is_mesh = !matches!(entry.key.lookup, CachedRead::Catalog(_));
            let is_newer = |cached: &Answer| {
                let index = cached.meta.index;
                let has_failover =
                    blocking.index >= FAILOVER_INDEX_MIN || !cached.meta.served.is_empty();
                index > blocking.index || (index != blocking.index && (is_mesh || has_failover))
            };
            // Without an answer, the request is no longer permitted.
            if entry.answer().is_none_or(|cached| is_newer(&cached)) {
                return Ok(());
            }
            if entry.key.dc.is_none()
                && let Some(why) = status.borrow().disconnect_reason()
            {
                return Err(RpcError::Disconnected(why.to_string()));
            }
            tokio::select! {
                biased;
                () = self.stopping().cancelled() => return Ok(()),
                _ = changes.changed() => {}
                _ = status.changed() => {}
                () = tokio::time::sleep_until(until) => return Ok(()),
            }
        }
    }

    /// Returns the cached answer with its age. Fails if the token no longer exists.
    ///
    /// This datacenter does not know the local tokens of other ones. These check them during the
    /// refresh, which removes the answer if it is no longer permitted.
    async fn permitted_cached_answer(
        &self,
        entry: &CacheEntry,
    ) -> Result<Option<LookupAnswer>, RpcError> {
        let may_be_remote = entry.key.dc.is_some() && !entry.is_token_known();
        if self.has_token(&entry.key.token).await == Some(false) && !may_be_remote {
            self.cache.forget(&entry.key);
            return Err(RpcError::token_not_found());
        }
        let Some((cached, freshness)) = self.cached_answer(entry) else { return Ok(None) };
        let is_remote = cached.meta.is_served_by_other_datacenter(&self.config.me.dc);
        // Servers that have just failed do not count as disconnected yet, but they confirm nothing.
        let is_confirmed = freshness.refresh == RefreshState::Active;
        let mut answer = if is_confirmed || is_remote || entry.key.dc.is_some() {
            Answer::clone(&cached)
        } else {
            entry.prune(&cached, &self.cache.known_failures())
        };
        let has_failed = prune::has_removed_all(&cached, &answer, &entry.key.lookup);
        // The datacenter path applied only to the original request.
        answer.meta.path.clear();
        answer.meta.mirrored = false;
        self.cache.metrics().hit.increment(1);
        if is_confirmed {
            return Ok(Some(LookupAnswer { answer, age: Some(Duration::ZERO), has_failed }));
        }
        answer.meta.known_leader = answer.meta.known_leader.map(|_| false);
        answer.meta.last_contact = freshness.age;
        answer.meta.consistency = Consistency::Stale;
        Ok(Some(LookupAnswer { answer, age: Some(freshness.age), has_failed }))
    }

    /// Returns the answer of a server. Without a leader, known failures are removed.
    fn without_known_failures(&self, key: &CacheKey, answer: Answer) -> LookupAnswer {
        // An answer from a mirror in another datacenter has no leader behind it either.
        let has_leader = answer.meta.known_leader != Some(false) && !answer.meta.mirrored;
        let own =
            key.dc.is_none() && !answer.meta.is_served_by_other_datacenter(&self.config.me.dc);
        if !own || has_leader {
            return LookupAnswer { answer, age: None, has_failed: false };
        }
        let pruned = prune::prune_answer(&answer, &key.lookup, &self.cache.known_failures());
        let has_failed = prune::has_removed_all(&answer, &pruned, &key.lookup);
        LookupAnswer { answer: pruned, age: None, has_failed }
    }

    fn cached_answer(&self, entry: &CacheEntry) -> Option<(Arc<Answer>, rules::EntryFreshness)> {
        let freshness =
            cache::freshness(entry, self.now_ms(), self.leaderless_since_ms(&entry.key));
        Some((entry.answer()?, freshness))
    }

    /// Returns since when answers for a datacenter may be outdated because of a missing leader or
    /// connection, in milliseconds since 1970; `None` if they are current.
    fn leaderless_since_ms(&self, key: &CacheKey) -> Option<u64> {
        let status = self.rpc_client.current_status();
        let leaderless = match status.reachability {
            Reachability::Connected => false,
            // Servers without a leader still forward requests to other datacenters.
            Reachability::Leaderless => key.dc.is_none(),
            Reachability::Disconnected(_) => true,
        };
        let for_ms = || duration::millis(status.since.elapsed() + self.detection_delay());
        leaderless.then(|| self.now_ms().saturating_sub(for_ms()))
    }

    fn detection_delay(&self) -> Duration {
        detection_delay(self.config.me.role, self.pool.size())
    }

    /// Stores an answer of the servers, and whether this datacenter knows the token.
    async fn cache_answer(&self, entry: &Arc<CacheEntry>, answer: &Answer) {
        let is_late = entry.refresh_state() == RefreshState::Active
            && entry.answer().is_some_and(|cached| cached.meta.index > answer.meta.index);
        match entry.key.lookup {
            CachedRead::Catalog(_) => self.cache.update(entry, answer, self.now_ms()),
            _ if is_late => {}
            _ => Box::pin(self.replace_cached(entry, answer)).await,
        }
        let is_remote = entry.key.dc.is_some();
        if is_remote && self.has_token(&entry.key.token).await == Some(true) {
            entry.mark_token_known();
        }
    }

    /// Returns whether to cache answers for a datacenter. Servers have the state of their own
    /// datacenter.
    fn is_cacheable(&self, key: &CacheKey) -> bool {
        key.dc.is_some() || self.rpc_client.server().is_none()
    }
}

impl LookupRequest {
    fn rpc_request(&self, agent: &Agent) -> RpcRequest {
        let operation = self.key.lookup.operation();
        RpcRequest {
            dc: self.key.dc.clone(),
            consistency: self.consistency,
            max_stale: self.max_stale,
            trace_id: self.trace_id,
            deadline: self.deadline,
            ..agent.request(operation, self.key.token.clone(), self.blocking)
        }
    }
}

/// Returns whether a blocking query has to continue, because the answer contains nothing new.
fn is_unchanged(blocking: Option<Blocking>, answer: &Answer) -> bool {
    blocking.is_some_and(|blocking| answer.meta.index <= blocking.index)
}

/// Returns whether the request failed because no server was available, so that a cached answer is
/// acceptable.
fn is_unavailable(error: &RpcError) -> bool {
    match error {
        RpcError::NoLeader
        | RpcError::OutcomeUnknown
        | RpcError::RateLimited { .. }
        | RpcError::NoServer { .. }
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

#[cfg(test)]
mod tests;
