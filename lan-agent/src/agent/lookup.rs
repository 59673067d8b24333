//! Answers lookups of the catalog and of the service mesh.
//!
//! A lookup has two sources, the servers and the cache, and its request only chooses their order. Every
//! answer then takes the same steps, which make up for a missing leader with what this agent knows itself:
//!
//! ```text
//! 1. sources         `?cached`: the cache, then the servers ─┐
//!                    `?stale`:  the servers, then the cache ─┼─▶ server_calls, cached
//!                    otherwise: only the servers ────────────┘
//! 2. known_failures  No leader confirms the answer? Remove the instances that this agent knows to have
//!                    failed. None is left? Look up the standby instances.
//! 3. disconnected    No local server is reachable? Derive the index from the content, and let blocking
//!                    queries repeat these steps until it changes.
//! ```
//!
//! "Servers" includes the fallback servers while the local ones are unreachable: only they know about
//! later failures and drains. In the background, `cache_tasks` refreshes the cache, and `mesh_rules` keeps
//! older rules of the service mesh out of it. `rebuilt_servers` fills the gaps in answers after a rebuild, and
//! `other_cluster` empties the cache of an agent that has moved.

mod cache_tasks;
mod cached;
mod disconnected;
mod known_failures;
mod mesh_rules;
mod other_cluster;
mod rebuilt_servers;
mod server_calls;
mod sources;

use std::{sync::Arc, time::Duration};

use api::{
    catalog::{Selection, TargetSelection},
    rpc::{Answer, Blocking, Consistency, RpcError, TraceId},
};
use tokio::time::Instant;

use self::known_failures::PrunedAnswer;
use crate::{
    agent::{Agent, ClientFailover},
    cache::{CacheKey, CachedRead, rules::CacheControl},
};

pub use self::cache_tasks::maintain_cache;
pub(crate) use self::sources::is_unavailable;

#[derive(Debug, Clone)]
pub struct LookupRequest {
    pub key: CacheKey,
    /// Required consistency of answers from the servers.
    pub consistency: Consistency,
    /// Maximum age of a stale answer.
    pub max_stale: Option<Duration>,
    pub blocking: Option<Blocking>,
    /// The conditions under which the cache answers first (`?cached`). With `None`, the cache only
    /// answers stale lookups, and only if no server does.
    pub cached: Option<CacheControl>,
    /// Whether a load balancer only asks if there are instances. The status does not count it as a caller.
    pub is_probe: bool,
    pub trace_id: TraceId,
    pub deadline: Instant,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LookupAnswer {
    /// [`api::rpc::AnswerMeta`] tells how old the answer is, and whether there is a leader.
    pub answer: Answer,
    /// Age of the cached answer; `None` if a server answered.
    pub age: Option<Duration>,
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
        match request.blocking.filter(|_| disconnected::can_answer(&request)) {
            Some(blocking) => Box::pin(disconnected::block(self, request, blocking)).await,
            None => resolve(self, request).await,
        }
    }

    /// Applies `http_config.failover = false` to a client's lookup of a service. Proxies, and clients that
    /// name a target of a resolver, still fail over.
    pub(crate) fn for_client(&self, selection: Selection) -> Selection {
        let is_plain = !selection.connect && selection.target == TargetSelection::default();
        let is_off = is_plain && self.config.failover == ClientFailover::Off;
        Selection { no_failover: selection.no_failover || is_off, ..selection }
    }
}

/// Takes the three steps of a lookup once.
async fn resolve(agent: &Arc<Agent>, request: LookupRequest) -> Result<LookupAnswer, RpcError> {
    let read = sources::read(agent, &request).await?;
    let mut found = match known_failures::remove(agent, &request.key, read) {
        PrunedAnswer::Usable(found) => found,
        PrunedAnswer::AllFailed(failed) => {
            Box::pin(known_failures::look_up_standby(agent, request.clone(), failed)).await?
        }
    };
    disconnected::derive_index(agent, &request, &mut found);
    agent.remote_lookups.record(&request.key, &found.answer.meta, &agent.config.me.dc);
    Ok(found)
}

#[cfg(test)]
mod tests;
