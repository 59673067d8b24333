//! `/v1/federation/serves/:service`, for the health checks of outside load balancers and DNS providers.
//!
//! It answers 200 if a lookup at this agent returns healthy instances of its own datacenter, and otherwise
//! 503. With `?threshold`, these instances must get at least this percentage of the lookups.
//!
//! A failure of Causeway alone must not take a working site off the internet. So the lookup accepts stale and cached data, as DNS
//! does, and without any data, the instances of this agent count. But an evicted machine learns of no drain, so it serves nothing.

use std::time::Duration;

use api::{
    acl::{Access, Permission, Resource, Secret},
    catalog::{
        AnswerFormat, CatalogLookup, CheckStatus, InstanceWithChecks, LookupSubject, Selection,
        Trust,
    },
    rpc::{Answer, Consistency, RpcError},
};
use axum::http::StatusCode;
use primitives::msgpack;
use tokio::time::timeout;
use topology::{Datacenter, letter_case::is_same_name};

use super::{
    context::RequestContext,
    error::RequestError,
    lookup::{CachePolicy, MISSING_SERVICE, selection},
    reply::{ApiReply, ApiResult},
};
use crate::{
    agent::lookup::{LookupAnswer, LookupRequest, is_unavailable},
    cache::CacheKey,
    local::state::LocalService,
};

/// How long a check waits if the cache has no answer. Load balancers usually give up after two seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// The other parameters would let strangers probe the metadata of instances, or keep requests waiting.
const PUBLIC_PARAMETERS: [&str; 4] = ["stale", "tag", "threshold", "token"];

/// Answers on `ports.serves`, which may be reachable from the internet.
pub(super) async fn answer_public(cx: RequestContext) -> ApiResult {
    if let Some((name, _)) = cx.query.pairs().find(|(name, _)| !PUBLIC_PARAMETERS.contains(name)) {
        let accepted = PUBLIC_PARAMETERS.join(", ");
        let text = format!("?{name} is not possible on this port, only {accepted}");
        return Err(RequestError::bad_request(text));
    }

    // Many load balancers cannot send a token. Without one, they only learn about the services of this machine.
    let service = cx.name(MISSING_SERVICE)?;
    let is_instance = |entry: &LocalService| is_same_name(&entry.service.name, &service);
    let is_registered = cx.agent.local.read(|state| state.services().any(is_instance));
    let uses_dns_token = is_registered && cx.client_token().is_empty();
    let token = uses_dns_token.then(|| cx.agent.config.tokens.current().for_dns().clone());
    answer(cx, token).await
}

/// `token` replaces the token of the request.
pub(super) async fn answer(cx: RequestContext, token: Option<Secret>) -> ApiResult {
    let service = cx.name(MISSING_SERVICE)?;
    let home = &cx.agent.config.me.dc;
    if let Some(dc) = cx.remote_datacenter()? {
        return Err(RequestError::bad_request(format!(
            "?dc is not possible: ask an agent of {dc}"
        )));
    }
    if cx.agent.rpc_client.is_revoked() {
        let text = "this machine was evicted: its certificate is revoked\n".to_owned();
        return Ok(ApiReply::text(PLAIN_TEXT, text).with_status(StatusCode::SERVICE_UNAVAILABLE));
    }
    let threshold = cx.query.get("threshold").map(parse_threshold).transpose()?;
    let subject = LookupSubject::Health { service: service.clone(), passing: true };
    let lookup = CatalogLookup {
        subject: subject.clone(),
        selection: selection(&cx),
        format: AnswerFormat::Records,
    };
    let mut request =
        LookupRequest { is_probe: true, ..cx.lookup_request(lookup, CachePolicy::IfRequested)? };
    let token = token.unwrap_or(request.key.token);
    request.key.token = token.clone();
    let whole_service = CatalogLookup::records(subject).into();
    let whole_service = CacheKey { lookup: whole_service, ..request.key.clone() };
    let is_consistent = request.consistency == Consistency::Consistent;
    let own_percent = async || {
        let authorizer = cx.agent.known_authorizer(&token).await.ok()?;
        let percent = own_percent(&cx, &service)?;
        // A tag without an answer of its own must not skip a manual return or a hold-down of its service.
        let cached = cx.agent.cache.get(&whole_service).and_then(|entry| entry.answer());
        let has_moved =
            cached.is_some_and(|answer| matches!(local_percent(&answer, home), Ok(Some(0))));
        authorizer.may_read(Resource::Service, &service).then_some(if has_moved {
            0
        } else {
            percent
        })
    };

    let (percent, is_filtered) = match look_up(&cx, request).await {
        Ok(LookupAnswer { answer, age }) => {
            let percent = match local_percent(&answer, home)? {
                // An instance may have recovered since the cache got its empty answer.
                None if age.is_some() && !answer.meta.filtered => own_percent().await,
                percent => percent,
            };
            (percent.unwrap_or(0), answer.meta.filtered)
        }
        Err(error) if is_unavailable(&error) && !is_consistent => {
            (own_percent().await.ok_or(error)?, false)
        }
        Err(error) => return Err(error.into()),
    };
    if percent >= threshold.unwrap_or(1) {
        return Ok(ApiReply::text(PLAIN_TEXT, format!("{home} serves {service}\n")));
    }

    // A wrong token must not look like an outage, nor an outage like a wrong token.
    let authorizer = cx.agent.known_authorizer(&token).await?;
    if authorizer.is_checked() {
        authorizer.require(&Permission::exact(Resource::Service, Access::Read, &service))?;
    }
    if is_filtered {
        let text =
            "Permission denied: the token may not read all instances that answer, or their nodes\n";
        let reply = ApiReply::text(PLAIN_TEXT, text.to_owned()).with_filtered_mark();
        return Ok(reply.with_status(StatusCode::FORBIDDEN));
    }
    let text = match percent {
        0 => format!("{home} does not serve {service}\n"),
        _ => format!("{home} only serves {percent} % of the lookups of {service}\n"),
    };
    Ok(ApiReply::text(PLAIN_TEXT, text).with_status(StatusCode::SERVICE_UNAVAILABLE))
}

async fn look_up(cx: &RequestContext, request: LookupRequest) -> Result<LookupAnswer, RpcError> {
    if request.consistency == Consistency::Consistent {
        return cx.agent.look_up(request).await;
    }
    let wait = request.blocking.map_or(ANSWER_TIMEOUT, |_| cx.agent.timeout(request.blocking));
    let found = cx.agent.look_up(LookupRequest { consistency: Consistency::Stale, ..request });
    let late = |_| RpcError::Deadline("no server answered in time".to_owned());
    timeout(wait, found).await.map_err(late)?
}

/// Returns 100 if an instance of this agent is healthy, and otherwise 0. Returns `None` if the agent has no instance that the
/// request selects, or if the request has a filter, which only servers evaluate.
fn own_percent(cx: &RequestContext, service: &str) -> Option<u64> {
    let Selection { tags, filter, node_meta, .. } = selection(cx);
    if !filter.is_empty() || !node_meta.is_empty() {
        return None;
    }

    let best = cx.agent.local.read(|state| {
        let selected = state.services().map(|entry| &entry.service).filter(|instance| {
            is_same_name(&instance.name, service)
                && tags.iter().all(|tag| instance.tags.iter().any(|own| is_same_name(own, tag)))
        });
        selected.map(|instance| state.service_status(&instance.id)).min()
    })?;
    let serves = best == CheckStatus::Passing && !cx.agent.rpc_client.is_drained();
    Some(if serves { 100 } else { 0 })
}

fn parse_threshold(text: &str) -> Result<u64, RequestError> {
    let percent = text.parse().ok().filter(|percent| (1..=100).contains(percent));
    percent.ok_or_else(|| {
        RequestError::bad_request("Invalid value for ?threshold: expected a number from 1 to 100")
    })
}

/// Returns the share of the local instances, by their weights. It is only 0 if there is none, and `None` for an empty answer.
fn local_percent(answer: &Answer, home: &Datacenter) -> Result<Option<u64>, RequestError> {
    let instances: Vec<InstanceWithChecks> = msgpack::decode(&answer.body)
        .map_err(|error| RequestError::internal(format!("invalid answer: {error}")))?;
    let weight = |instance: &InstanceWithChecks| u64::from(instance.service.weights.passing.max(1));
    let local = instances.iter().filter(|it| it.dc.as_ref().is_none_or(|dc| dc == home));
    // The clients of a load balancer are remote callers, which only return to confirmed instances.
    let local = local.filter(|it| Trust::Remote.includes(&it.node, &it.service));
    let all: u64 = instances.iter().map(weight).sum();
    Ok(match local.map(weight).sum::<u64>() {
        _ if all == 0 => None,
        0 => Some(0),
        local => Some(((100 * local + all / 2) / all).max(1)),
    })
}
