//! `/v1/connect/intentions` and `/v1/agent/connect/authorize`: which services may connect.
//!
//! The servers store and select the intentions. The default policy is that of this agent.

use answers::access::IntentionCheck;
use api::{
    acl::Access,
    catalog::Text,
    intention::{self, DEFAULT_POLICY_HEADER, Intention, permission::HttpRequest},
    intention_change::{IntentionChange, IntentionKey, service_name},
    json_record::{RecordFields, RecordFormat},
    rpc::{
        Answer, AnswerOutcome, Operation, RecordRead, mesh::MeshRead,
        operation::CONFIG_ENTRY_LEN_MAX,
    },
};
use axum::http::{HeaderName, HeaderValue};
use certs::mesh::identity::ServiceIdentity;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    context::RequestContext,
    error::RequestError,
    go_json::decode_error,
    json_filter::{JsonFilter, MissingField},
    lookup::{CachePolicy, cached_reply},
    reply::{ApiReply, ApiResult, IndexHeader},
};
use crate::agent::{lookup::LookupAnswer, registrations::service_permission};

/// `GET /v1/connect/intentions`, with `?filter`.
pub(super) async fn list(cx: RequestContext) -> ApiResult {
    let filter = JsonFilter::from_request(&cx, MissingField::Empty).await?;
    let mut answer = cx.read(Operation::Read(RecordRead::MeshRead(MeshRead::Intentions))).await?;
    if !filter.is_empty() {
        answer.body = Value::from(filter.select(decode(&answer)?)?).to_string().into();
    }
    Ok(with_default_policy(ApiReply::answer(answer, IndexHeader::Yes), &cx))
}

/// `POST /v1/connect/intentions`: creates an intention with an ID.
pub(super) async fn create(mut cx: RequestContext) -> ApiResult {
    let id = cx.agent.new_request_id().0.to_string().into();
    let body = body(&mut cx).await?;
    cx.answer_call(Operation::IntentionChange(IntentionChange::Create { id, body })).await
}

/// `GET /v1/connect/intentions/:id` or `/exact`.
pub(super) async fn get(cx: RequestContext) -> ApiResult {
    let key = key(&cx)?;
    let is_malformed = matches!(&key, IntentionKey::Id(id) if Uuid::try_parse(id).is_err());
    let answer = cx.read(Operation::Read(RecordRead::MeshRead(MeshRead::Intention(key)))).await?;
    // An entry may have any text as a `LegacyID`.
    if is_malformed && answer.outcome == AnswerOutcome::Absent {
        return Err(RequestError::bad_request(
            "invalid intention ID: UUID must be 36 characters, in hexadecimal with dashes",
        ));
    }
    let reply = ApiReply::answer(answer, IndexHeader::Yes).or_missing("Intention not found");
    Ok(with_default_policy(reply, &cx))
}

/// `PUT /v1/connect/intentions/:id` or `/exact`.
pub(super) async fn put(mut cx: RequestContext) -> ApiResult {
    let key = key(&cx)?;
    let body = body(&mut cx).await?;
    cx.answer_call(Operation::IntentionChange(IntentionChange::Set { key, body })).await
}

/// `DELETE /v1/connect/intentions/:id` or `/exact`.
pub(super) async fn delete(cx: RequestContext) -> ApiResult {
    let change = IntentionChange::Delete(key(&cx)?);
    cx.answer_call(Operation::IntentionChange(change)).await
}

/// `GET /v1/connect/intentions/match`: the intentions from or to a service, with `?cached`.
pub(super) async fn matching(cx: RequestContext) -> ApiResult {
    let read = match required(&cx, "by")? {
        "source" => MeshRead::IntentionsFrom,
        "destination" => MeshRead::IntentionsTo,
        _ => {
            let text = "'by' parameter must be one of 'source' or 'destination'";
            return Err(RequestError::bad_request(text));
        }
    };
    let name = required(&cx, "name")?;
    if cx.query.pairs().filter(|(parameter, _)| *parameter == "name").count() > 1 {
        return Err(RequestError::bad_request("only one 'name' is possible in a request"));
    }
    let found = cx.look_up(read(service_name(name)?), CachePolicy::IfRequested).await?;
    let start = format!("{{{}:", Value::from(name));
    let body = [start.as_bytes(), &found.answer.body, b"}"].concat().into();
    let found = LookupAnswer { answer: Answer { body, ..found.answer }, ..found };
    Ok(with_default_policy(cached_reply(&cx, found, CachePolicy::IfRequested), &cx))
}

/// `GET /v1/connect/intentions/check`: whether a connection would be allowed; with `?path`, a request.
pub(super) async fn check(cx: RequestContext) -> ApiResult {
    let (source, destination) = names(&cx)?;
    let read =
        MeshRead::DecidingIntention { source: source.clone(), destination: destination.clone() };
    let intentions: Vec<Intention> =
        decode(&cx.call(Operation::Read(RecordRead::MeshRead(read))).await?)?;
    let default = cx.agent.config.default_intention;
    let decision = intention::decide(&intentions, &source, &destination, default);
    let is_allowed = match described_request(&cx)? {
        None => decision.is_allowed,
        Some(request) => {
            // Regular expressions are compiled.
            let decide = move || {
                let decision = intention::decide(&intentions, &source, &destination, default);
                intention::allows_request(decision, &request, default)
            };
            cx.run(usize::MAX, decide).await?
        }
    };
    let check = IntentionCheck { allowed: is_allowed };
    Ok(with_default_policy(ApiReply::value(&json!(check)), &cx))
}

/// Reads `?path`, `?method` and `?header=NAME:VALUE`.
fn described_request(cx: &RequestContext) -> Result<Option<HttpRequest>, RequestError> {
    if !["path", "method", "header"].iter().any(|name| cx.query.has(name)) {
        return Ok(None);
    }
    let path = cx.query.get("path").unwrap_or("/");
    if !path.starts_with('/') {
        return Err(RequestError::bad_request("the path must begin with /"));
    }
    let headers = cx.query.pairs().filter(|(name, _)| *name == "header").map(|(_, header)| {
        let invalid =
            || RequestError::bad_request(format!("header {header:?}: expected NAME:VALUE"));
        header.split_once(':').map(|(name, value)| (name.into(), value.into())).ok_or_else(invalid)
    });
    let method = cx.query.get("method").unwrap_or("GET");
    Ok(Some(HttpRequest::new(method, path, headers.collect::<Result<_, _>>()?)))
}

/// `POST /v1/agent/connect/authorize`: decides about a connection, with the cached intentions.
pub(super) async fn authorize(mut cx: RequestContext) -> ApiResult {
    let body: Value = serde_json::from_str(&body(&mut cx).await?).map_err(decode_error)?;
    let fields = RecordFields::new(&body, RecordFormat::Catalog)
        .and_then(|mut fields| Ok((fields.text("target")?, fields.text("clientcerturi")?)));
    let (target, uri) = fields.map_err(decode_error)?;
    if target.is_empty() {
        return Err(RequestError::bad_request("Target service must be specified"));
    }
    let client = uri.parse::<ServiceIdentity>().map_err(|error| {
        RequestError::bad_request(format!("ClientCertURI not a valid Connect identifier: {error}"))
    })?;
    cx.authorizer().await?.require(&service_permission(&target, Access::Write))?;
    let token = cx.agent.config.tokens.or_default(cx.client_token());
    let answer = cx.agent.read_mesh_cached(MeshRead::IntentionsTo(target.clone()), token, None);
    let intentions: Vec<Intention> = decode(&answer.await?)?;
    let default = cx.agent.config.default_intention;
    let decision = intention::decide(&intentions, &client.service, &target, default);
    let reason = match decision.intention {
        Some(Intention { source_name, destination_name, precedence, .. }) => format!(
            "Matched intention: {source_name} => {destination_name} (precedence {precedence})"
        ),
        None => format!("No intention matches, the default policy is {}", default.as_str()),
    };
    Ok(ApiReply::value(&json!({ "Authorized": decision.is_allowed, "Reason": reason })))
}

fn key(cx: &RequestContext) -> Result<IntentionKey, RequestError> {
    let id = cx.name("Missing intention ID")?;
    if &*id != "exact" {
        return Ok(IntentionKey::Id(id));
    }
    let (source, destination) = names(cx)?;
    Ok(IntentionKey::Names { source, destination })
}

fn names(cx: &RequestContext) -> Result<(Text, Text), RequestError> {
    Ok((service_name(required(cx, "source")?)?, service_name(required(cx, "destination")?)?))
}

fn required<'a>(cx: &'a RequestContext, name: &str) -> Result<&'a str, RequestError> {
    let missing =
        || RequestError::bad_request(format!("required query parameter '{name}' not set"));
    cx.query.non_empty(name).ok_or_else(missing)
}

async fn body(cx: &mut RequestContext) -> Result<Text, RequestError> {
    cx.receive_json(CONFIG_ENTRY_LEN_MAX, "The limit for intentions is not configurable.").await
}

fn decode<T: DeserializeOwned>(answer: &Answer) -> Result<T, RequestError> {
    serde_json::from_slice(&answer.body)
        .map_err(|error| RequestError::internal(format!("cannot read the intentions: {error}")))
}

fn with_default_policy(reply: ApiReply, cx: &RequestContext) -> ApiReply {
    let policy = HeaderValue::from_static(cx.agent.config.default_intention.as_str());
    reply.with_header(HeaderName::from_static(DEFAULT_POLICY_HEADER), policy)
}
