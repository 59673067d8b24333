//! Corrects answers that no leader confirms with the failures that this agent knows.
//!
//! Without a leader, nobody records failed nodes and checks in the catalog. The agent still learns of them
//! from the LAN pool and from its own checks, so it removes their instances itself. If no instance is left
//! of a service with failover, it asks for the standby instances: those that the policy would choose next.

use std::sync::Arc;

use api::{
    catalog::LookupSubject,
    rpc::{Answer, Consistency, RpcError},
};

use super::{
    LookupAnswer, LookupRequest,
    sources::{self, SourceAnswer},
};
use crate::{
    agent::Agent,
    cache::{CacheKey, CachedRead, prune},
};

pub(super) enum PrunedAnswer {
    Usable(LookupAnswer),
    /// A failover decision chose the instances, but this agent knows that all of them have failed.
    AllFailed(LookupAnswer),
}

/// Removes the failed instances of the local datacenter from an unconfirmed answer. The agent knows
/// nothing about the instances of other datacenters.
pub(super) fn remove(agent: &Agent, key: &CacheKey, read: SourceAnswer) -> PrunedAnswer {
    let (answer, is_confirmed) = match &read {
        SourceAnswer::Servers(answer) => (answer, has_leader(answer)),
        SourceAnswer::Cache(_, cached) => (&*cached.answer, cached.is_confirmed()),
    };
    let served = &answer.meta.served;
    let has_local = key.dc.is_none() && (served.is_empty() || served.contains(&agent.config.me.dc));

    // `None` if the answer is used as it is.
    let pruned = (has_local && !is_confirmed).then(|| {
        let failures = agent.cache.known_failures();
        match &read {
            SourceAnswer::Servers(answer) => prune::prune_answer(answer, &key.lookup, &failures),
            SourceAnswer::Cache(entry, cached) => entry.prune(&cached.answer, &failures),
        }
    });
    let have_all_failed =
        pruned.as_ref().is_some_and(|pruned| prune::has_removed_all(answer, pruned, &key.lookup));

    let corrected = match read {
        SourceAnswer::Servers(answer) => {
            LookupAnswer { answer: pruned.unwrap_or(answer), age: None }
        }
        SourceAnswer::Cache(_, cached) => cached.into_hit(pruned),
    };
    if have_all_failed {
        PrunedAnswer::AllFailed(corrected)
    } else {
        PrunedAnswer::Usable(corrected)
    }
}

/// Looks up the instances that replace the `failed` ones. Fails if neither a server nor the cache knows them.
pub(super) async fn look_up_standby(
    agent: &Arc<Agent>,
    mut request: LookupRequest,
    failed: LookupAnswer,
) -> Result<LookupAnswer, RpcError> {
    let CachedRead::Catalog(lookup) = &mut request.key.lookup else { return Ok(failed) };
    if matches!(lookup.subject, LookupSubject::Query(_)) {
        let reason = "all known instances of the prepared query have failed";
        return Err(RpcError::Disconnected(reason.to_owned()));
    }
    if lookup.selection.target.standby {
        // The client has asked for the standby instances, and nothing replaces them.
        return Ok(failed);
    }

    lookup.selection.target.standby = true;
    // Only a stale read can succeed without a leader.
    let request = LookupRequest { consistency: Consistency::Stale, blocking: None, ..request };
    let read = sources::servers_first(agent, &request).await?;
    let (PrunedAnswer::Usable(mut standby) | PrunedAnswer::AllFailed(mut standby)) =
        remove(agent, &request.key, read);

    if let CachedRead::Catalog(lookup) = &request.key.lookup {
        prune::add_observed_failures(&mut standby.answer, &failed.answer, lookup);
    }
    // The client's next blocking query repeats the original lookup, so it needs the index of that lookup.
    standby.answer.meta.index = failed.answer.meta.index;
    Ok(standby)
}

/// Returns whether a server with a leader has answered. A mirror in another datacenter has no leader either.
fn has_leader(answer: &Answer) -> bool {
    answer.meta.known_leader != Some(false) && !answer.meta.mirrored
}
