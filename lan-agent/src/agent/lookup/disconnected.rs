//! Blocking lookups with failover while no local server is reachable.
//!
//! Their answer then also depends on the failures that this agent knows, which no server can wait for.
//! So the agent repeats the lookup, and derives the index from the content. Servers return from such
//! lookups whenever the index differs, so they answer at once when they are back.

use std::{sync::Arc, time::Duration};

use api::{
    catalog::LookupSubject,
    rpc::{Blocking, RpcError},
};
use primitives::hash::hash;
use tokio::time::{Instant, sleep_until};

use super::{LookupAnswer, LookupRequest, resolve, sources::SourceOrder};
use crate::{agent::Agent, cache::CachedRead};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The content of an answer adds less than this to its index.
const CONTENT_INDEXES: u64 = 1 << 16;

/// Returns whether a request can be answered without local servers: it asks for the local catalog, and
/// accepts a cached answer.
pub(super) fn can_answer(request: &LookupRequest) -> bool {
    request.key.dc.is_none()
        && matches!(request.key.lookup, CachedRead::Catalog(_))
        && SourceOrder::of(request) != SourceOrder::ServersOnly
}

/// Answers a blocking query for which [`can_answer`] is true. It waits at a server or in the cache while
/// the agent is connected, and polls while it is not.
pub(super) async fn block(
    agent: &Arc<Agent>,
    request: LookupRequest,
    Blocking { index, wait }: Blocking,
) -> Result<LookupAnswer, RpcError> {
    let until = Instant::now() + wait;
    let is_stopping = || agent.stopping().is_cancelled();
    let has_failover = || agent.cache.get(&request.key).is_some_and(|entry| entry.has_failover());
    loop {
        let is_disconnected = agent.is_disconnected();
        if is_disconnected
            && let Ok(found) =
                resolve(agent, LookupRequest { blocking: None, ..request.clone() }).await
            && !found.answer.meta.served.is_empty()
        {
            if found.answer.meta.index != index || Instant::now() >= until || is_stopping() {
                return Ok(found);
            }
        } else {
            let wait = until.saturating_duration_since(Instant::now());
            let blocking = Some(Blocking { index, wait });
            let answered = resolve(agent, LookupRequest { blocking, ..request.clone() }).await;
            // The status may only change after the request has failed, so poll from now on.
            let has_lost_servers =
                !is_disconnected && matches!(answered, Err(RpcError::Disconnected(_)));
            let continues =
                has_lost_servers && Instant::now() < until && !is_stopping() && has_failover();
            if !continues {
                return answered;
            }
        }
        sleep_until(until.min(Instant::now() + POLL_INTERVAL)).await;
    }
}

/// Makes the index of an answer with failover change with its instances, if no local server is reachable.
pub(super) fn derive_index(agent: &Agent, request: &LookupRequest, found: &mut LookupAnswer) {
    let answer = &mut found.answer;
    let is_from_local_server = found.age.is_none() && !answer.meta.mirrored;
    let has_failover = !answer.meta.served.is_empty();
    // The status comes last because reading it takes a lock, which answers of local servers do not need.
    if is_from_local_server || !has_failover || !can_answer(request) || !agent.is_disconnected() {
        return;
    }
    let content = match &request.key.lookup {
        // A prepared query shuffles its instances, so a hash would always differ. The length is enough,
        // because instances are only removed.
        CachedRead::Catalog(lookup) if matches!(lookup.subject, LookupSubject::Query(_)) => {
            answer.body.len() as u64
        }
        _ => hash(answer.body.iter().copied()),
    };
    answer.meta.index = answer.meta.index.saturating_add(content % CONTENT_INDEXES);
}
