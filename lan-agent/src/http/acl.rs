//! `/v1/acl/`: tokens, policies, roles, auth methods and binding rules. The servers validate and
//! store them. `/v1/agent/token/`: the tokens of the agent.

use api::{
    acl::Secret,
    catalog::Text,
    error_text::UNKNOWN_ACL_RECORD,
    rpc::{
        Answer, AnswerOutcome, Operation,
        acl::{
            ACL_BODY_LEN_MAX, AclFilter, AclKind, AclRead, AclSelect, AclVerb, AclWrite,
            Confidential, TemplatedPolicyRead,
        },
    },
    token_name::TokenName,
};
use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::Value;
use tokio::task::spawn_blocking;
use tracing::info;

use super::{
    context::RequestContext,
    error::RequestError,
    go_json::{self, first_value},
    reply::{ApiReply, ApiResult, IndexHeader},
};
use crate::agent::Agent;

/// Explanation in 413 responses.
const BODY_SETTING: &str = "The limit for ACLs is not configurable.";

/// The endpoints of one kind of records.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordEndpoints {
    kind: AclKind,
    /// As in error messages.
    name: &'static str,
    /// What identifies a record, as in error messages.
    id_name: &'static str,
    /// Creates a record. Followed by a slash and an ID: reads, changes or deletes it.
    pub(super) path: &'static str,
    pub(super) list_path: &'static str,
}

pub(super) const RECORDS: [RecordEndpoints; 5] = [
    RecordEndpoints {
        kind: AclKind::Token,
        name: "token",
        id_name: "token AccessorID",
        path: "/v1/acl/token",
        list_path: "/v1/acl/tokens",
    },
    RecordEndpoints {
        kind: AclKind::Policy,
        name: "policy",
        id_name: "policy ID",
        path: "/v1/acl/policy",
        list_path: "/v1/acl/policies",
    },
    RecordEndpoints {
        kind: AclKind::Role,
        name: "role",
        id_name: "role ID",
        path: "/v1/acl/role",
        list_path: "/v1/acl/roles",
    },
    RecordEndpoints {
        kind: AclKind::AuthMethod,
        name: "auth method",
        id_name: "auth method name",
        path: "/v1/acl/auth-method",
        list_path: "/v1/acl/auth-methods",
    },
    RecordEndpoints {
        kind: AclKind::BindingRule,
        name: "binding rule",
        id_name: "binding rule ID",
        path: "/v1/acl/binding-rule",
        list_path: "/v1/acl/binding-rules",
    },
];

/// Lists records, with Consul's filters as parameters.
pub(super) async fn list(cx: RequestContext, endpoints: RecordEndpoints) -> ApiResult {
    let text = |name| cx.query.get(name).unwrap_or_default().into();
    let select = AclSelect::All(AclFilter {
        policy: text("policy"),
        role: text("role"),
        service_name: text("servicename"),
        auth_method: text("authmethod"),
    });
    let read = AclRead { kind: endpoints.kind, select, expanded: false };
    cx.answer_read(Operation::AclRead(read)).await
}

/// Reads a record; for tokens with `?expanded`, also its policies and roles.
pub(super) async fn read(cx: RequestContext, endpoints: RecordEndpoints) -> ApiResult {
    let select = AclSelect::Id(record_id(&cx, endpoints)?);
    read_one(cx, endpoints.kind, endpoints.name, select).await
}

/// `/v1/acl/policy/name/:name` and `/v1/acl/role/name/:name`.
pub(super) async fn read_named(cx: RequestContext, kind: AclKind, kind_name: &str) -> ApiResult {
    let select = AclSelect::Name(cx.path_end()?.into());
    read_one(cx, kind, kind_name, select).await
}

pub(super) async fn read_one(
    cx: RequestContext,
    kind: AclKind,
    name: &str,
    select: AclSelect,
) -> ApiResult {
    let expanded = cx.query.has("expanded") && kind == AclKind::Token;
    let mut answer = cx.read(Operation::AclRead(AclRead { kind, select, expanded })).await?;
    if expanded && let Ok(Value::Object(mut token)) = serde_json::from_slice(&answer.body) {
        token.extend(agent_fields(&cx.agent));
        answer.body = Value::Object(token).to_string().into();
    }
    Ok(record_reply(answer, IndexHeader::Yes, kind, name))
}

/// Returns the fields of an expanded token that depend on the agent that the client asks.
fn agent_fields(agent: &Agent) -> [(String, Value); 3] {
    let acl = &agent.config.acl;
    [
        ("AgentACLDefaultPolicy", acl.default_policy.as_str()),
        ("AgentACLDownPolicy", acl.down_policy.as_str()),
        ("ResolvedByAgent", agent.config.me.name.as_str()),
    ]
    .map(|(name, value)| (name.to_owned(), value.into()))
}

/// Creates a record and returns it.
pub(super) async fn create(cx: RequestContext, endpoints: RecordEndpoints) -> ApiResult {
    write(cx, endpoints, AclVerb::Create, Text::default()).await
}

/// Changes a record and returns it. `/v1/acl/token/:id/clone` returns a new token instead. With `?import`,
/// the record does not have to exist.
pub(super) async fn update(cx: RequestContext, endpoints: RecordEndpoints) -> ApiResult {
    let id = record_id(&cx, endpoints)?;
    match id.strip_suffix("/clone") {
        Some(id) if endpoints.kind == AclKind::Token => {
            write(cx, endpoints, AclVerb::Clone, id.into()).await
        }
        _ if cx.query.has("import") => write(cx, endpoints, AclVerb::Import, id).await,
        _ => write(cx, endpoints, AclVerb::Update, id).await,
    }
}

async fn write(
    mut cx: RequestContext,
    endpoints: RecordEndpoints,
    verb: AclVerb,
    id: Text,
) -> ApiResult {
    let body = read_body(&mut cx).await?;
    let change = AclWrite::new(endpoints.kind, verb, id, body);
    let answer = cx.call(Operation::AclWrite(change)).await?;
    Ok(record_reply(answer, IndexHeader::No, endpoints.kind, endpoints.name))
}

/// Deletes a record and returns `true`.
pub(super) async fn delete(cx: RequestContext, endpoints: RecordEndpoints) -> ApiResult {
    let id = record_id(&cx, endpoints)?;
    let change = AclWrite::new(endpoints.kind, AclVerb::Delete, id, "");
    let answer = cx.call(Operation::AclWrite(change)).await?;
    let reply = ApiReply::answer(answer, IndexHeader::No);
    Ok(reply.or_missing(format!("Cannot find {} to delete", endpoints.name)))
}

/// `/v1/acl/bootstrap`: returns the first management token. The body may contain its secret.
pub(super) async fn bootstrap(mut cx: RequestContext) -> ApiResult {
    let body = cx.receive_body(ACL_BODY_LEN_MAX, BODY_SETTING).await?;
    let body = match body.trim_ascii() {
        b"" => Text::default(),
        body => first_value(body)?.into(),
    };
    cx.answer_call(Operation::AclBootstrap { body: Confidential(body) }).await
}

/// `/v1/acl/login`: exchanges the credentials of an auth method for a token.
pub(super) async fn login(mut cx: RequestContext) -> ApiResult {
    let body = Confidential(read_body(&mut cx).await?);
    cx.answer_call(Operation::AclLogin { body }).await
}

/// `/v1/acl/logout`: deletes the token of the request, but never the default token of the agent.
pub(super) async fn logout(cx: RequestContext) -> ApiResult {
    if cx.client_token().is_empty() {
        let text = "Supplied token does not exist: the request has none";
        return Err(RequestError::new(StatusCode::UNAUTHORIZED, text));
    }
    cx.answer_call(Operation::AclLogout).await
}

/// `/v1/acl/templated-policies`.
pub(super) async fn templated_policies(cx: RequestContext) -> ApiResult {
    read_template(cx, TemplatedPolicyRead::All).await
}

/// `/v1/acl/templated-policy/name/:name`.
pub(super) async fn templated_policy(cx: RequestContext) -> ApiResult {
    let name = cx.path_end()?.into();
    read_template(cx, TemplatedPolicyRead::Name(name)).await
}

/// `/v1/acl/templated-policy/preview/:name`: the policy for the variables in the body.
pub(super) async fn preview(mut cx: RequestContext) -> ApiResult {
    let name = cx.path_end()?.into();
    let body = read_body(&mut cx).await?;
    read_template(cx, TemplatedPolicyRead::Preview { name, body }).await
}

async fn read_template(cx: RequestContext, read: TemplatedPolicyRead) -> ApiResult {
    let answer = cx.call(Operation::AclTemplatedPolicy(read)).await?;
    let reply = ApiReply::answer(answer, IndexHeader::No);
    Ok(reply.or_missing("Requested templated policy does not exist"))
}

/// Returns the ID at the end of the path.
fn record_id(cx: &RequestContext, endpoints: RecordEndpoints) -> Result<Text, RequestError> {
    match cx.path_end()?.trim_start_matches('/') {
        "" => Err(RequestError::bad_request(format!("Missing {}", endpoints.id_name))),
        id => Ok(id.into()),
    }
}

async fn read_body(cx: &mut RequestContext) -> Result<Text, RequestError> {
    cx.receive_json(ACL_BODY_LEN_MAX, BODY_SETTING).await
}

/// Returns the record in the answer of the servers. Status 403 for unknown tokens and policies is that
/// of Consul: its clients treat 404 as an empty result.
fn record_reply(answer: Answer, index: IndexHeader, kind: AclKind, name: &str) -> ApiReply {
    let is_absent = answer.outcome == AnswerOutcome::Absent;
    let reply = ApiReply::answer(answer, index)
        .or_missing(format!("Requested {name} {UNKNOWN_ACL_RECORD}"));
    match kind {
        AclKind::Token | AclKind::Policy if is_absent => reply.with_status(StatusCode::FORBIDDEN),
        _ => reply,
    }
}

/// Maximum size of a request that sets a token of the agent, which is a UUID.
const TOKEN_BODY_LEN_MAX: usize = 64 * 1024;

#[derive(Deserialize)]
struct NewToken {
    /// Empty to remove the token.
    #[serde(default)]
    token: Secret,
}

/// `PUT /v1/agent/token/:name` with `{"Token": "..."}`: sets a token that the agent itself uses.
pub(super) async fn set_agent_token(mut cx: RequestContext) -> ApiResult {
    let name = cx.path_end()?;
    let setting = "The limit for tokens is not configurable.";
    let body = cx.receive_body(TOKEN_BODY_LEN_MAX, setting).await?;
    let NewToken { token } = go_json::decode(&body, &["token"], &cx.ignored)?;
    // Without its token, the request removes the agent's token.
    cx.ignored.guard(&["token"], &token.expose().into())?;
    let Some(name) = TokenName::parse(&name) else {
        let text = format!("Token {name:?} is unknown");
        return Err(RequestError::new(StatusCode::NOT_FOUND, text));
    };
    let tokens = cx.agent.config.tokens.clone();
    let saved = spawn_blocking(move || tokens.set(name, token)).await;
    saved?.map_err(|error| {
        RequestError::internal(format!("The token is set, but could not be saved: {error}"))
    })?;
    info!(token = name.as_str(), "agent token updated");
    Ok(ApiReply::empty())
}
