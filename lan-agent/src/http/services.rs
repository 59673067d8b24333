//! `/v1/agent/service*`, `/v1/agent/health/service/*`, `/v1/agent/maintenance`: the services of
//! this node, answered by the agent itself.

use std::hash::{DefaultHasher, Hash, Hasher};

use api::{
    acl::{Access, Authorizer, Permission, Resource},
    catalog::{
        CatalogService, CheckStatus, Field, FieldValue, NODE_MAINTENANCE, SERVICE_MAINTENANCE,
        Text, to_json,
    },
    definition::{self, CheckDefinition, ServiceDefinition},
    filter::FilterSchema,
    rpc::RpcError,
};
use axum::http::{HeaderName, HeaderValue, StatusCode, header::ACCEPT};
use serde_json::{Map, Value, json};
use tokio::time::{Instant, timeout_at};
use topology::{Datacenter, boolean};

use super::{
    access::ListFilter,
    checks::{self, check_json},
    context::{RequestContext, parse_wait},
    error::RequestError,
    go_json::read_body,
    lookup::filter,
    reply::{ApiReply, ApiResult},
};
use crate::{
    agent::Agent,
    local::{
        LocalError, LocalServices, ServiceWatch, ignore_unknown,
        state::{DefinitionSource, NodeState},
    },
};

/// Changes whenever the service definition does.
const CONTENT_HASH: HeaderName = HeaderName::from_static("x-consul-contenthash");

/// The combined status of a service.
const REASON: HeaderName = HeaderName::from_static("x-consul-reason");

/// Explanation in 413 responses.
const BODY_SETTING: &str = "It is the limit for KV values (limits.kv_max_value_size).";

/// Agents return these fields first, in another order than servers.
const FIRST_FIELDS: [&str; 12] = [
    "Kind",
    "ID",
    "Service",
    "Tags",
    "Meta",
    "Port",
    "Address",
    "SocketPath",
    "TaggedAddresses",
    "Weights",
    "EnableTagOverride",
    "Datacenter",
];

const SCRIPTS_DISABLED: &str = "Scripts are disabled on this agent from remote calls; to enable, \
                          configure 'enable_script_checks' to true";

/// `GET /v1/agent/services`, with `?filter`.
pub(super) async fn list(cx: RequestContext) -> ApiResult {
    let filter = filter(&cx, FilterSchema::Services)?;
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
        ApiReply::value(&Value::Object(services))
    };
    Ok(readable.mark(cx.run(count, encode).await?))
}

/// `GET /v1/agent/service/:id`. With `?hash`, waits until the service differs from that hash, at
/// most for `?wait`.
pub(super) async fn get(cx: RequestContext) -> ApiResult {
    let id = cx.path_end()?;
    let known = cx.query.get("hash").map(str::to_owned);
    let wait = match cx.query.get("wait") {
        Some(text) => {
            parse_wait(text).ok_or_else(|| RequestError::bad_request("Invalid wait time"))?
        }
        None => std::time::Duration::ZERO,
    };
    let until = Instant::now() + cx.bounds.wait(wait);
    let mut watch = None;
    loop {
        watch.iter_mut().for_each(ServiceWatch::mark_unchanged);
        let found = cx.agent.local.read(|state| state.service(&id).map(|it| it.service.clone()));
        let Some(service) = found else {
            let text = format!("unknown service ID: {id}");
            return Err(RequestError::new(StatusCode::NOT_FOUND, text));
        };
        // The token may have changed in the meantime.
        cx.authorizer().await?.require(&service_permission(&service.name, Access::Read))?;
        let mut body = service_json(&cx.agent.config.me.dc, &service);
        let hash = content_hash(&body);
        let is_known = known.as_ref() == Some(&hash) && !cx.agent.stopping().is_cancelled();
        let waits = is_known && Instant::now() < until;
        // After a change or the wait, the permission is checked again.
        if waits {
            match &mut watch {
                // The service may have changed since it was read.
                None => watch = Some(cx.agent.local.watch(&id.as_str().into())),
                Some(watch) => drop(timeout_at(until, watch.changed()).await),
            }
            continue;
        }
        body["ContentHash"] = Value::from(hash.as_str());
        let value = HeaderValue::from_str(&hash).unwrap_or(HeaderValue::from_static(""));
        return Ok(ApiReply::value(&body).with_header(CONTENT_HASH, value));
    }
}

/// `PUT /v1/agent/service/register`, with `?replace-existing-checks`.
pub(super) async fn register(mut cx: RequestContext) -> ApiResult {
    let replace = cx.query.is_true("replace-existing-checks");
    let value = read_json(&mut cx).await?;
    let mut definition = definition::service(&value)
        .map_err(|error| RequestError::bad_request(error.to_string()))?;
    definition.all_checks().try_for_each(|check| check_scripts_allowed(&cx, check))?;
    definition.set_token(cx.client_token());
    let agent = cx.agent.clone();
    require_register(&agent, &definition).await?;
    if let Some(sidecar) = &definition.sidecar {
        require_register(&agent, sidecar).await?;
    }
    apply_change(cx.agent.local.clone(), move |local| {
        local.register(definition, DefinitionSource::Api, replace)
    })
    .await
}

/// Checks whether the token of a definition permits to register it, and to replace the service and
/// the checks with its IDs.
async fn require_register(agent: &Agent, definition: &ServiceDefinition) -> Result<(), RpcError> {
    let token = agent.config.tokens.or_default(definition.token.clone());
    let authorizer = agent.authorizer(&token).await?;
    authorizer.require_registration(&definition.service)?;
    let mut checks = definition.checks.iter();
    checks.try_for_each(|check| checks::require_write(agent, &authorizer, &check.id))?;
    agent.local.read(|state| {
        let replaced = state.service(&definition.service.id);
        replaced.map_or(Ok(()), |it| authorizer.require_registration(&it.service))
    })
}

/// Checks whether a token permits to change a registered service.
fn require_write(agent: &Agent, authorizer: &Authorizer, id: &str) -> Result<(), RpcError> {
    agent.local.read(|state| match state.service(id) {
        Some(it) => authorizer.require(&service_permission(&it.service.name, Access::Write)),
        None => Ok(()),
    })
}

fn service_permission(name: &str, access: Access) -> Permission<'_> {
    Permission::exact(Resource::Service, access, name)
}

/// `PUT /v1/agent/service/deregister/:id`.
pub(super) async fn deregister(cx: RequestContext) -> ApiResult {
    let id: Text = cx.path_end()?.into();
    let authorizer = cx.authorizer().await?;
    require_write(&cx.agent, &authorizer, &id)?;
    apply_change(cx.agent.local.clone(), move |local| ignore_unknown(local.deregister(&id))).await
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
    require_write(&cx.agent, &authorizer, &id)?;
    let token = cx.client_token();
    apply_change(cx.agent.local.clone(), move |local| {
        local.set_maintenance(Some(&id), enable, &reason, token)
    })
    .await
}

/// `PUT /v1/agent/maintenance?enable=true|false&reason=`.
pub(super) async fn maintain_node(cx: RequestContext) -> ApiResult {
    let (enable, reason) = maintenance(&cx)?;
    let token = cx.client_token();
    apply_change(cx.agent.local.clone(), move |local| {
        local.set_maintenance(None, enable, &reason, token)
    })
    .await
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
    let bodies: Vec<Value> = found.into_iter().map(|(_, body)| body).collect();
    Ok(health_reply(&cx, worst, &Value::from(bodies)))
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
    let reply = match as_text {
        true => ApiReply::text("text/plain; charset=utf-8", name.to_owned()),
        false => ApiReply::value(body),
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

fn service_json(dc: &Datacenter, service: &CatalogService) -> Value {
    let mut fields = Vec::from(service.fields());
    fields.push(Field::new("Datacenter", FieldValue::Text(dc.as_str())));
    fields.retain(|Field { value, optional, .. }| {
        let optional = *optional || matches!(value, FieldValue::Proxy(_) | FieldValue::Native(_));
        !(optional && value.is_empty())
    });
    fields.sort_by_key(|field| {
        FIRST_FIELDS.iter().position(|name| *name == field.name).unwrap_or(FIRST_FIELDS.len())
    });
    to_json(&fields)
}

/// Returns a hash of the service in Consul's format: 16 hexadecimal digits.
fn content_hash(service: &Value) -> String {
    let mut hasher = DefaultHasher::new();
    service.to_string().hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

pub(super) async fn read_json(cx: &mut RequestContext) -> Result<Value, RequestError> {
    read_body(cx, cx.bounds.value_len_max, BODY_SETTING).await
}

/// Rejects checks that run programs unless they are enabled for API clients.
pub(super) fn check_scripts_allowed(
    cx: &RequestContext,
    check: &CheckDefinition,
) -> Result<(), RequestError> {
    match check.probe.runs_programs() && !cx.agent.config.remote_scripts {
        true => Err(RequestError::internal(SCRIPTS_DISABLED)),
        false => Ok(()),
    }
}

/// Applies a change to the services of this node, and waits until the servers know it, so that the
/// client's next request can read it from the catalog. If the servers cannot be reached, the change
/// remains in effect and is synced later.
pub(super) async fn apply_change(
    local: LocalServices,
    change: impl FnOnce(&LocalServices) -> Result<(), LocalError> + Send + 'static,
) -> ApiResult {
    let changes = local.changes();
    let changing = local.clone();
    // Writes to disk.
    let changed = tokio::task::spawn_blocking(move || change(&changing)).await?;
    changed.map_err(|error| RequestError::internal(error.to_string()))?;
    // A TTL check with an unchanged result has nothing to sync.
    if changes.has_changed().unwrap_or(false) {
        local.sync().await;
    }
    Ok(ApiReply::empty())
}

fn maintenance(cx: &RequestContext) -> Result<(bool, String), RequestError> {
    let enable = match cx.query.get("enable") {
        None | Some("") => return Err(RequestError::bad_request("Missing value for enable")),
        Some(text) => boolean::parse(text).ok_or_else(|| {
            RequestError::bad_request(format!("Invalid value for enable: {text:?}"))
        })?,
    };
    Ok((enable, cx.query.get("reason").unwrap_or_default().to_owned()))
}
