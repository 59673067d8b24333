//! `/v1/agent/check*`: the checks of this node, answered by the agent itself.

use api::{
    acl::{Access, Permission, Resource},
    catalog::{CheckStatus, CheckView, HealthCheck, Text, to_json},
    definition::{self},
    filter::FilterSchema,
    json_record::{RecordFields, RecordFormat},
    rpc::RpcError,
};
use serde_json::{Map, Value, json};

use super::{
    access::ListFilter,
    context::RequestContext,
    error::RequestError,
    go_json,
    lookup::filter,
    reply::{ApiReply, ApiResult},
    services::{read_json, receive},
};
use crate::{
    agent::registrations::check_permission,
    local::{
        ignore_unknown,
        state::{DefinitionSource, LocalCheck, NodeState, UnknownId},
    },
};

/// `GET /v1/agent/checks`, with `?filter`.
pub(super) async fn list(cx: RequestContext) -> ApiResult {
    let filter = filter(&cx, FilterSchema::Checks).await?;
    let mut readable = ListFilter::new(cx.authorizer().await?);
    let (node, checks) = cx.agent.local.read(|state| {
        let is_visible =
            |it: &&LocalCheck| readable.shows(&check_permission(state, it, Access::Read));
        let with_tags = state
            .checks()
            .filter(is_visible)
            .map(|it| (it.check.clone(), tags(state, it).to_vec()));
        (state.node().name.clone(), with_tags.collect::<Vec<(HealthCheck, Vec<Text>)>>())
    });
    let count = checks.len();
    let encode = move || {
        let views = checks.iter().map(|(check, tags)| CheckView { node: &node, check, tags });
        let wanted = views.filter(|it| filter.matches(it));
        let checks: Map<String, Value> =
            wanted.map(|it| (it.check.id.to_string(), view_json(&it))).collect();
        filter.check_work().map(|()| ApiReply::value(&Value::Object(checks)))
    };
    Ok(readable.mark(cx.run(count, encode).await?.map_err(RpcError::from)?))
}

/// `PUT /v1/agent/check/register`.
pub(super) async fn register(mut cx: RequestContext) -> ApiResult {
    let value = read_json(&mut cx).await?;
    let mut check =
        definition::check(&value).map_err(|error| RequestError::bad_request(error.to_string()))?;
    cx.agent.check_scripts_allowed(&check)?;
    check.token = cx.client_token();
    let authorizer = cx.authorizer().await?;
    let allowed = cx.agent.local.read(|state| {
        let permission = match state.service_of_check(&check.service_id)? {
            Some(it) => Permission::exact(Resource::Service, Access::Write, &it.service.name),
            None => Permission::exact(Resource::Node, Access::Write, &state.node().name),
        };
        Ok(authorizer.require(&permission))
    });
    allowed.map_err(|unknown: UnknownId| RequestError::internal(unknown.to_string()))??;
    cx.agent.require_check_write(&authorizer, &check.id)?;
    let service =
        cx.agent.local.read(|state| Some(state.service(&check.service_id)?.service.clone()));
    service.map_or(Ok(()), |it| cx.agent.check_room(&it, std::slice::from_ref(&check), false))?;
    cx.agent.apply_change(move |local| local.register_check(check, DefinitionSource::Api)).await?;
    Ok(ApiReply::empty())
}

/// `PUT /v1/agent/check/deregister/:id`.
pub(super) async fn deregister(cx: RequestContext) -> ApiResult {
    let id: Text = cx.path_end()?.into();
    let authorizer = cx.authorizer().await?;
    cx.agent.require_check_write(&authorizer, &id)?;
    cx.agent.apply_change(move |local| ignore_unknown(local.deregister_check(&id))).await?;
    Ok(ApiReply::empty())
}

/// `PUT /v1/agent/check/update/:id` with `{"Status": "passing", "Output": ""}`.
pub(super) async fn update(mut cx: RequestContext) -> ApiResult {
    let id = cx.path_end()?;
    // A check must not fail because a program has printed its output in another encoding.
    let body = receive(&mut cx).await?;
    let value = go_json::value(String::from_utf8_lossy(&body).as_bytes())?;
    let mut fields = RecordFields::new(&value, RecordFormat::Agent)?.reporting_to(&cx.ignored);
    let status = fields.text("status")?;
    let output = fields.text("output")?.to_string();
    fields.ignore_rest(&[]);
    let Some(health) = CheckStatus::from_name(&status) else {
        return Err(RequestError::bad_request(format!("Invalid check status: '{status}'")));
    };
    cx.agent.report_check(id.into(), health, output, &cx.client_token()).await?;
    Ok(ApiReply::empty())
}

/// `PUT /v1/agent/check/pass/:id?note=`, and the same with `warn` and `fail`.
pub(super) async fn report_note(cx: RequestContext, health: CheckStatus) -> ApiResult {
    let id = cx.path_end()?;
    let note = cx.query.get("note").unwrap_or_default().to_owned();
    cx.agent.report_check(id.into(), health, note, &cx.client_token()).await?;
    Ok(ApiReply::empty())
}

/// Returns the tags of a check's service.
fn tags<'a>(state: &'a NodeState, entry: &LocalCheck) -> &'a [Text] {
    let owner = state.service(&entry.check.service_id);
    owner.map(|it| it.service.tags.as_slice()).unwrap_or_default()
}

pub(super) fn check_json(state: &NodeState, entry: &LocalCheck) -> Value {
    let node = &state.node().name;
    let tags = tags(state, entry);
    view_json(&CheckView { node, check: &entry.check, tags })
}

fn view_json(check: &CheckView<'_>) -> Value {
    let mut body = to_json(&check.fields());
    (body["CreateIndex"], body["ModifyIndex"]) = (json!(0), json!(0));
    body
}
