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

use super::cached::{self, CachedAnswer};
use crate::{
    agent::Agent,
    cache::{CacheKey, CachedRead},
};

/// How long after the return of the servers an empty answer may be premature.
const REFILL_TIME: Duration = Duration::from_secs(15);

/// An empty list in MessagePack.
const EMPTY_RECORDS: [u8; 1] = [0x90];

/// Fails for an empty answer of servers that have just returned with an older state than the answer from before the outage.
pub(super) fn check(agent: &Agent, key: &CacheKey, answer: &Answer) -> Result<(), RpcError> {
    let CachedRead::Catalog(lookup) = &key.lookup else { return Ok(()) };
    let finds_instances =
        matches!(lookup.subject, LookupSubject::Service(_) | LookupSubject::Health { .. });
    if !finds_instances || key.dc.is_some() || !is_empty(answer) {
        return Ok(());
    }

    let connected_for = agent.rpc_client.current_status().since.elapsed();
    let cached = agent.cache.get(key).and_then(|entry| cached::peek(agent, &entry));
    let is_newer = |cached: CachedAnswer| {
        let is_from_before = cached.freshness.age > connected_for;
        is_from_before && cached.answer.meta.index > answer.meta.index && !is_empty(&cached.answer)
    };
    // Servers that apply a failover policy have also looked in other datacenters, so their empty answer is true.
    if connected_for < REFILL_TIME && answer.meta.served.is_empty() && cached.is_some_and(is_newer)
    {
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
