//! Blocking lookups with failover while no local server is reachable.
//!
//! Their answer then also depends on the failures that this agent knows, which no server can wait for.
//! So the agent repeats the lookup, and derives the index from the content. Servers return from such
//! lookups whenever the index differs, so they answer at once when they are back.

use std::{sync::Arc, time::Duration};

use api::{
    catalog::LookupSubject,
    rpc::{Answer, Blocking, Consistency, RpcError},
};
use tokio::time::{Instant, sleep_until};
use topology::hash::hash;

use super::{LookupAnswer, LookupRequest};
use crate::{agent::Agent, cache::CachedRead};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The content adds at most this to an index.
const CONTENT_INDEXES: u64 = 1 << 16;

impl Agent {
    pub(super) fn is_disconnected(&self) -> bool {
        self.rpc_client.current_status().disconnect_reason().is_some()
    }

    /// Answers a request of which [`LookupRequest::waits_without_servers`] is true.
    pub(super) async fn look_up_waiting(
        self: &Arc<Self>,
        request: LookupRequest,
        Blocking { index, wait }: Blocking,
    ) -> Result<LookupAnswer, RpcError> {
        let until = Instant::now() + wait;
        loop {
            let is_disconnected = self.is_disconnected();
            if is_disconnected {
                let found =
                    self.look_up_once(LookupRequest { blocking: None, ..request.clone() }).await;
                if let Some(found) = found.ok().filter(|it| !it.answer.meta.served.is_empty()) {
                    let now = Instant::now();
                    if found.answer.meta.index != index
                        || now >= until
                        || self.stopping().is_cancelled()
                    {
                        return Ok(found);
                    }
                    sleep_until(until.min(now + POLL_INTERVAL)).await;
                    continue;
                }
            }
            let blocking =
                Some(Blocking { index, wait: until.saturating_duration_since(Instant::now()) });
            match self.look_up_once(LookupRequest { blocking, ..request.clone() }).await {
                // The status may only change after the request has failed.
                Err(RpcError::Disconnected(_))
                    if !is_disconnected
                        && Instant::now() < until
                        && self.has_failover(&request) =>
                {
                    sleep_until(until.min(Instant::now() + POLL_INTERVAL)).await;
                }
                answered => return answered,
            }
        }
    }

    fn has_failover(&self, request: &LookupRequest) -> bool {
        !self.stopping().is_cancelled()
            && self.cache.get(&request.key).is_some_and(|it| it.has_failover())
    }
}

impl LookupRequest {
    /// Returns whether it asks the local catalog, and accepts stale answers.
    pub(super) fn waits_without_servers(&self) -> bool {
        self.key.dc.is_none()
            && matches!(self.key.lookup, CachedRead::Catalog(_))
            && (self.cached.is_some() || self.consistency == Consistency::Stale)
    }
}

/// Returns an index that changes with the instances in an answer.
pub(super) fn content_index(answer: &Answer, read: &CachedRead) -> u64 {
    let content = match read {
        // Their order is random, and instances are only removed.
        CachedRead::Catalog(lookup) if matches!(lookup.subject, LookupSubject::Query(_)) => {
            answer.body.len() as u64
        }
        _ => hash(answer.body.iter().copied()),
    };
    answer.meta.index.saturating_add(content % CONTENT_INDEXES)
}
