//! `/v1/agent/service*`, `/v1/agent/health/service/*`, `/v1/agent/maintenance`: the services of
//! this node, answered by the agent itself.

use api::{
    acl::Access,
    catalog::{CatalogService, CheckStatus, NODE_MAINTENANCE, SERVICE_MAINTENANCE, Text},
    filter::FilterSchema,
    rpc::{RpcError, operation::VALUE_LEN_MAX},
};
use axum::http::{HeaderName, HeaderValue, StatusCode, header::ACCEPT};
use bytes::Bytes;
use primitives::boolean;
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::{
    access::ListFilter,
    checks::check_json,
    context::{RequestContext, parse_wait},
    error::RequestError,
    go_json,
    lookup::filter,
    reply::{ApiReply, ApiResult},
};
use crate::{
    agent::registrations::{service_json, service_permission},
    local::state::NodeState,
};

/// Changes whenever the service definition does.
const CONTENT_HASH: HeaderName = HeaderName::from_static("x-consul-contenthash");

/// The combined status of a service.
const REASON: HeaderName = HeaderName::from_static("x-consul-reason");

/// Explanation in 413 responses.
const BODY_SETTING: &str = "A higher limits.kv_max_value_size raises it.";

/// `GET /v1/agent/services`, with `?filter`.
pub(super) async fn list(cx: RequestContext) -> ApiResult {
    let filter = filter(&cx, FilterSchema::Services).await?;
    let mut readable = ListFilter::new(cx.authorizer().await?);
    let services: Vec<CatalogService> = cx.agent.local.read(|state| {
        let all = state.services().map(|it| &it.service);
        all.filter(|it| readable.shows(&service_permission(&it.name, Access::Read)))
            .cloned()
            .collect()
    });
    let dc = cx.agent.config.me.dc.clone();
    let count = services.len();
    let encode = move || {
        let wanted = services.iter().filter(|it| filter.matches(*it));
        let services: Map<String, Value> =
            wanted.map(|it| (it.id.to_string(), service_json(&dc, it))).collect();
        filter.check_work().map(|()| ApiReply::value(&Value::Object(services)))
    };
    Ok(readable.mark(cx.run(count, encode).await?.map_err(RpcError::from)?))
}

/// `GET /v1/agent/service/:id`. With `?hash`, waits until the service differs from that hash, at
/// most for `?wait`.
pub(super) async fn get(cx: RequestContext) -> ApiResult {
    let id = cx.path_end()?;
    let known = cx.query.get("hash").and_then(|hash| u64::from_str_radix(hash, 16).ok());
    let wait = cx.query.get("wait").map_or(Some(std::time::Duration::ZERO), parse_wait);
    let wait = wait.ok_or_else(|| RequestError::bad_request("Invalid wait time"))?;
    let until = Instant::now() + cx.bounds.wait(wait);
    let Some((mut body, hash)) =
        cx.agent.watch_service(&id, &cx.client_token(), known, until).await?
    else {
        return Err(RequestError::new(StatusCode::NOT_FOUND, format!("unknown service ID: {id}")));
    };
    // Consul's format.
    let hash = format!("{hash:016x}");
    body["ContentHash"] = Value::from(hash.as_str());
    let value = HeaderValue::from_str(&hash).unwrap_or(HeaderValue::from_static(""));
    Ok(ApiReply::value(&body).with_header(CONTENT_HASH, value))
}

/// `PUT /v1/agent/service/register`, with `?replace-existing-checks`.
pub(super) async fn register(mut cx: RequestContext) -> ApiResult {
    let replace = cx.query.is_true("replace-existing-checks");
    let value = read_json(&mut cx).await?;
    cx.agent.register_service(&value, &cx.ignored, cx.client_token(), replace).await?;
    Ok(ApiReply::empty())
}

/// `PUT /v1/agent/service/deregister/:id`.
pub(super) async fn deregister(cx: RequestContext) -> ApiResult {
    cx.agent.deregister_service(cx.path_end()?.into(), &cx.client_token()).await?;
    Ok(ApiReply::empty())
}

/// `PUT /v1/agent/service/maintenance/:id?enable=true|false&reason=`.
pub(super) async fn maintain(cx: RequestContext) -> ApiResult {
    let id: Text = cx.path_end()?.into();
    if id.is_empty() {
        return Err(RequestError::bad_request("Missing service ID"));
    }
    let (enable, reason) = maintenance(&cx)?;
    if cx.agent.local.read(|state| state.service(&id).is_none()) {
        let text = format!("No service registered with ID {id:?}");
        return Err(RequestError::new(StatusCode::NOT_FOUND, text));
    }
    let authorizer = cx.authorizer().await?;
    cx.agent.require_service_write(&authorizer, &id)?;
    let token = cx.client_token();
    cx.agent
        .apply_change(move |local| local.set_maintenance(Some(&id), enable, &reason, token))
        .await?;
    Ok(ApiReply::empty())
}

/// `PUT /v1/agent/maintenance?enable=true|false&reason=`.
pub(super) async fn maintain_node(cx: RequestContext) -> ApiResult {
    let (enable, reason) = maintenance(&cx)?;
    let token = cx.client_token();
    cx.agent.apply_change(move |local| local.set_maintenance(None, enable, &reason, token)).await?;
    Ok(ApiReply::empty())
}

/// `GET /v1/agent/health/service/id/:id`: status 200, 429 or 503 depending on the health.
/// `?format=text` and `Accept: text/plain` return only the state.
pub(super) async fn health_by_id(cx: RequestContext) -> ApiResult {
    let id = cx.path_end()?;
    let authorizer = cx.authorizer().await?;
    let found = cx.agent.local.read(|state| {
        let Some(entry) = state.service(&id) else { return Ok(None) };
        authorizer.require(&service_permission(&entry.service.name, Access::Read))?;
        let health = aggregated_status(state, &entry.service.id);
        Ok::<_, RpcError>(Some((health, health_json(&cx, state, &entry.service, health))))
    })?;
    let unknown = || json!({ "AggregatedStatus": "critical", "Service": null, "Checks": null });
    Ok(match found {
        Some((health, body)) => health_reply(&cx, health, &body),
        None => health_reply(&cx, AggregatedStatus::Critical, &unknown())
            .with_status(StatusCode::NOT_FOUND),
    })
}

/// `GET /v1/agent/health/service/name/:name`: the same for all instances of a service. The worst
/// state determines the status.
pub(super) async fn health_by_name(cx: RequestContext) -> ApiResult {
    let name = cx.path_end()?;
    cx.authorizer().await?.require(&service_permission(&name, Access::Read))?;
    let found: Vec<(AggregatedStatus, Value)> = cx.agent.local.read(|state| {
        let named = state.services().filter(|it| *it.service.name == *name);
        named
            .map(|it| {
                let health = aggregated_status(state, &it.service.id);
                (health, health_json(&cx, state, &it.service, health))
            })
            .collect()
    });
    let Some(worst) = found.iter().map(|(health, _)| *health).max() else {
        let none = health_reply(&cx, AggregatedStatus::Critical, &json!([]));
        return Ok(none.with_status(StatusCode::NOT_FOUND));
    };
    Ok(health_reply(&cx, worst, &found.into_iter().map(|(_, body)| body).collect()))
}

/// The combined status of all checks of a service, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AggregatedStatus {
    Passing,
    Warning,
    Critical,
    Maintenance,
}

impl AggregatedStatus {
    /// Returns the name and the status of the response.
    fn shown(self) -> (&'static str, StatusCode) {
        match self {
            AggregatedStatus::Passing => ("passing", StatusCode::OK),
            AggregatedStatus::Warning => ("warning", StatusCode::TOO_MANY_REQUESTS),
            AggregatedStatus::Critical => ("critical", StatusCode::SERVICE_UNAVAILABLE),
            AggregatedStatus::Maintenance => ("maintenance", StatusCode::SERVICE_UNAVAILABLE),
        }
    }
}

fn aggregated_status(state: &NodeState, service: &str) -> AggregatedStatus {
    let maintained = state.check(NODE_MAINTENANCE).is_some()
        || state.check(&format!("{SERVICE_MAINTENANCE}{service}")).is_some();
    match state.service_status(service) {
        _ if maintained => AggregatedStatus::Maintenance,
        CheckStatus::Passing => AggregatedStatus::Passing,
        CheckStatus::Warning => AggregatedStatus::Warning,
        CheckStatus::Critical => AggregatedStatus::Critical,
    }
}

fn health_reply(cx: &RequestContext, health: AggregatedStatus, body: &Value) -> ApiReply {
    let accepted = cx.parts.headers.get(ACCEPT).map(HeaderValue::as_bytes).unwrap_or_default();
    let as_text = accepted.starts_with(b"text/plain") || cx.query.get("format") == Some("text");
    let (name, status) = health.shown();
    let reply = if as_text {
        ApiReply::text("text/plain; charset=utf-8", name.to_owned())
    } else {
        ApiReply::value(body)
    };
    reply.with_status(status).with_header(REASON, HeaderValue::from_static(name))
}

fn health_json(
    cx: &RequestContext,
    state: &NodeState,
    service: &CatalogService,
    health: AggregatedStatus,
) -> Value {
    let checks: Vec<Value> =
        state.checks_for(&service.id).map(|entry| check_json(state, entry)).collect();
    json!({
        "AggregatedStatus": health.shown().0,
        "Service": service_json(&cx.agent.config.me.dc, service),
        "Checks": checks,
    })
}

pub(super) async fn read_json(cx: &mut RequestContext) -> Result<Value, RequestError> {
    go_json::value(&receive(cx).await?)
}

pub(super) async fn receive(cx: &mut RequestContext) -> Result<Bytes, RequestError> {
    cx.receive_body(cx.bounds.value_len_max.max(VALUE_LEN_MAX), BODY_SETTING).await
}

fn maintenance(cx: &RequestContext) -> Result<(bool, String), RequestError> {
    let missing = || RequestError::bad_request("Missing value for enable");
    let text = cx.query.non_empty("enable").ok_or_else(missing)?;
    let invalid = || RequestError::bad_request(format!("Invalid value for enable: {text:?}"));
    let enable = boolean::parse(text).ok_or_else(invalid)?;
    Ok((enable, cx.query.get("reason").unwrap_or_default().to_owned()))
}
