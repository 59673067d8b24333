//! Keeps the cached instances of a service while rebuilt servers are still empty.
//!
//! New servers answer as soon as they have a leader. The agents register their services some seconds later, and the
//! failover policies are copied back after ten. An empty answer in between says nothing about the service, so it counts
//! as part of the outage. Otherwise resolvers would cache an NXDOMAIN.

use std::time::Duration;

use api::{
    catalog::LookupSubject,
    rpc::{Answer, AnswerOutcome, RpcError},
};

use crate::{
    agent::Agent,
    cache::{CacheKey, CachedRead},
};

/// How long after the return of the servers an empty answer may be premature.
const REFILL_TIME: Duration = Duration::from_secs(15);

/// An empty list in MessagePack.
const EMPTY_RECORDS: [u8; 1] = [0x90];

/// Fails for an empty answer of servers that have just returned with an older state than the cached answer.
pub(super) fn check(agent: &Agent, key: &CacheKey, answer: &Answer) -> Result<(), RpcError> {
    let CachedRead::Catalog(lookup) = &key.lookup else { return Ok(()) };
    let finds_instances =
        matches!(lookup.subject, LookupSubject::Service(_) | LookupSubject::Health { .. });
    if !finds_instances || key.dc.is_some() || !is_empty(answer) {
        return Ok(());
    }

    let has_just_returned = agent.rpc_client.current_status().since.elapsed() < REFILL_TIME;
    let cached = agent.cache.get(key).and_then(|entry| entry.answer());
    // Servers that apply a failover policy have also looked in other datacenters, so their empty answer is true.
    let is_older = |cached: &Answer| {
        answer.meta.index < cached.meta.index && answer.meta.served.is_empty() && !is_empty(cached)
    };
    if has_just_returned && cached.is_some_and(|cached| is_older(&cached)) {
        let reason =
            "its servers have lost their catalog, and the agents are registering again".to_owned();
        return Err(RpcError::NoServer { dc: agent.config.me.dc.clone(), reason });
    }
    Ok(())
}

fn is_empty(answer: &Answer) -> bool {
    answer.outcome == AnswerOutcome::Absent
        || answer.body.trim_ascii() == b"[]"
        || *answer.body == EMPTY_RECORDS
}
