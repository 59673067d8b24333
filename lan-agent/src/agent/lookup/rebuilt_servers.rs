//! Fills the gaps in the answers of rebuilt servers with the instances that this agent has cached from their predecessors.
//!
//! Until their restore, the servers mark their answers as partial, and fail instead of giving an empty one. Without the cached instances,
//! all callers would go to the first instance that has registered again. But the cache never overrides the servers:
//!
//! | the servers | a cached instance |
//! | --- | --- |
//! | have not heard from its node | stands in, unless this agent knows that it has failed |
//! | have it, or have the services of its node without it | is left out: their answer decides |
//! | send the lookup to another datacenter | is left out |
//!
//! A prepared query is lost, so its cached answer also keeps the instances that the servers know as healthy.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{
    acl::Secret,
    catalog::{CatalogLookup, LookupSubject, Text},
    rpc::{
        Answer, AnswerMeta, Blocking, Consistency, Operation, RpcError, RpcRequest,
        rebuild::{InstanceState, RebuildStatus},
    },
};
use topology::Datacenter;

use crate::{
    agent::Agent,
    cache::{CacheKey, entry::CacheEntry, rows},
};

/// The longest wait of a blocking query with cached instances. The servers cannot know when these must go.
const WAIT_MAX: Duration = Duration::from_secs(2);

type InstanceStates = BTreeMap<(Text, Text), InstanceState>;

/// Sends a lookup. Adds cached instances to a partial answer if the request accepts their age.
pub(super) async fn call(
    agent: &Agent,
    key: &CacheKey,
    lookup: &CatalogLookup,
    mut request: RpcRequest,
) -> Result<Answer, RpcError> {
    let entry = agent.cache.get(key).filter(|_| request.consistency == Consistency::Stale);
    let Some(entry) = entry else { return agent.call(request).await };
    if entry.before_rebuild.load().is_some() {
        let shorten = |blocking: Blocking| match blocking.wait {
            Duration::ZERO => Blocking { wait: WAIT_MAX, ..blocking },
            wait => Blocking { wait: wait.min(WAIT_MAX), ..blocking },
        };
        request.blocking = request.blocking.map(shorten);
    }

    let answered = agent.call(request.clone()).await;
    if !has_gaps(&answered, datacenter(agent, key)) {
        return answered;
    }

    let filled = Box::pin(fill_gaps(agent, &entry, lookup, request, answered)).await;
    // A cached answer replaces this error as in an outage, but not if these servers have taken it back.
    let is_from_these_servers = entry.answer().is_some_and(|cached| cached.meta.partial);
    if matches!(filled, Err(RpcError::Rebuilt { .. })) && is_from_these_servers {
        agent.cache.discard(&entry);
    }
    filled
}

/// Keeps the cached answer for later gaps, before an answer of rebuilt servers replaces it.
pub(super) fn remember(agent: &Agent, entry: &CacheEntry) -> Option<Arc<(Answer, u64)>> {
    if entry.before_rebuild.load().is_none() {
        let cached = entry.answer().filter(|cached| !cached.meta.partial)?;
        let confirmed_ms = entry.confirmed_ms(agent.now_ms());
        entry.before_rebuild.store(Some(Arc::new((Answer::clone(&cached), confirmed_ms))));
    }
    entry.before_rebuild.load_full()
}

/// Asks the servers of a datacenter about their rebuild, and about these instances.
pub(super) async fn ask_status(
    agent: &Agent,
    dc: Option<Datacenter>,
    consistency: Consistency,
    instances: Vec<(Text, Text)>,
) -> Result<RebuildStatus, RpcError> {
    let request = agent.request(Operation::RebuildStatus { instances }, Secret::default(), None);
    let answer = agent.call(RpcRequest { dc, consistency, ..request }).await?;
    serde_json::from_slice(&answer.body)
        .map_err(|error| RpcError::Failed(format!("cannot decode the answer: {error}")))
}

fn datacenter<'a>(agent: &'a Agent, key: &'a CacheKey) -> &'a Datacenter {
    key.dc.as_ref().unwrap_or(&agent.config.me.dc)
}

fn has_gaps(answered: &Result<Answer, RpcError>, dc: &Datacenter) -> bool {
    match answered {
        Ok(answer) => answer.meta.partial && !answer.meta.is_served_by_other_datacenter(dc),
        Err(error) => matches!(error, RpcError::Rebuilt { .. }),
    }
}

async fn fill_gaps(
    agent: &Agent,
    entry: &Arc<CacheEntry>,
    lookup: &CatalogLookup,
    request: RpcRequest,
    answered: Result<Answer, RpcError>,
) -> Result<Answer, RpcError> {
    let dc = datacenter(agent, &entry.key);
    let Some(before) = remember(agent, entry) else { return answered };
    let (cached, confirmed_ms) = &*before;
    let age = Duration::from_millis(agent.now_ms().saturating_sub(*confirmed_ms));
    let instances = rows::instances(cached, lookup);
    if instances.is_empty()
        || cached.meta.is_served_by_other_datacenter(dc)
        || request.max_stale.is_some_and(|max| age > max)
    {
        return answered;
    }

    let status = ask_status(agent, entry.key.dc.clone(), Consistency::Stale, instances.clone());
    let Ok(status) = status.await else { return answered };
    let states: InstanceStates = instances.into_iter().zip(status.instances).collect();
    // The first answer may lack an instance that has registered in the meantime.
    let answered = agent.call(RpcRequest { blocking: None, ..request }).await;
    if !has_gaps(&answered, dc) {
        return answered;
    }

    let is_lost_query = answered.is_err() && matches!(lookup.subject, LookupSubject::Query(_));
    if !is_lost_query {
        // If such an instance is deregistered later, it must not come back.
        let is_unregistered = |instance: &_| {
            matches!(states.get(instance), Some(InstanceState::Unknown | InstanceState::Absent))
        };
        let unregistered = select(cached, lookup, is_unregistered);
        entry.before_rebuild.store(Some(Arc::new((unregistered, *confirmed_ms))));
    }

    let found = answered.as_ref().map(|answer| rows::instances(answer, lookup)).unwrap_or_default();
    let failures = agent.cache.known_failures();
    let stand_ins = select(cached, lookup, |instance| {
        let may_run = match states.get(instance) {
            Some(InstanceState::Unknown) => true,
            Some(InstanceState::Healthy) => is_lost_query,
            Some(InstanceState::Absent | InstanceState::Critical) | None => false,
        };
        let has_failed = entry.key.dc.is_none() && failures.contains(&instance.0, &instance.1);
        may_run && !has_failed && !found.contains(instance)
    });
    if rows::instances(&stand_ins, lookup).is_empty() {
        return answered.inspect_err(|_| agent.cache.discard(entry));
    }

    let answer = match answered {
        Ok(answer) => match rows::concat([&answer.body, &stand_ins.body], lookup.format) {
            Some(body) => Answer { body, ..answer },
            None => return Ok(answer),
        },
        Err(_) => stand_ins,
    };
    let meta = AnswerMeta { partial: true, unconfirmed: true, last_contact: age, ..answer.meta };
    Ok(Answer { meta, ..answer })
}

/// Returns an answer with the instances that `keep` accepts.
fn select(answer: &Answer, lookup: &CatalogLookup, keep: impl Fn(&(Text, Text)) -> bool) -> Answer {
    let keep = &mut |row: rows::RowKey<'_>| keep(&(row.node.into(), row.service_id.into()));
    let body = rows::retain(&answer.body, lookup, keep).unwrap_or_else(|| answer.body.clone());
    Answer { body, ..answer.clone() }
}
