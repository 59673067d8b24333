//! `/v1/agent/check*`: the checks of this node, answered by the agent itself.

use api::{
    acl::{Access, Authorizer, Permission, Resource},
    catalog::{CheckStatus, CheckView, HealthCheck, Text, to_json},
    definition::{self, Probe},
    filter::FilterSchema,
    json_record::{RecordFields, RecordFormat},
    rpc::RpcError,
};
use serde_json::{Map, Value, json};

use super::{
    access::{ListFilter, check_permission},
    context::RequestContext,
    error::RequestError,
    lookup::filter,
    reply::{ApiReply, ApiResult},
    services::{apply_change, check_scripts_allowed, read_json},
};
use crate::{
    agent::Agent,
    checks::truncate_output,
    local::{
        ignore_unknown,
        state::{DefinitionSource, LocalCheck, NodeState, UnknownId},
    },
};

/// `GET /v1/agent/checks`, with `?filter`.
pub(super) async fn list(cx: RequestContext) -> ApiResult {
    let filter = filter(&cx, FilterSchema::Checks)?;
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
        ApiReply::value(&Value::Object(checks))
    };
    Ok(readable.mark(cx.run(count, encode).await?))
}

/// `PUT /v1/agent/check/register`.
pub(super) async fn register(mut cx: RequestContext) -> ApiResult {
    let value = read_json(&mut cx).await?;
    let mut check =
        definition::check(&value).map_err(|error| RequestError::bad_request(error.to_string()))?;
    check_scripts_allowed(&cx, &check)?;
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
    require_write(&cx.agent, &authorizer, &check.id)?;
    apply_change(cx.agent.local.clone(), move |local| {
        local.register_check(check, DefinitionSource::Api)
    })
    .await
}

/// `PUT /v1/agent/check/deregister/:id`.
pub(super) async fn deregister(cx: RequestContext) -> ApiResult {
    let id: Text = cx.path_end()?.into();
    let authorizer = cx.authorizer().await?;
    require_write(&cx.agent, &authorizer, &id)?;
    apply_change(cx.agent.local.clone(), move |local| ignore_unknown(local.deregister_check(&id)))
        .await
}

/// `PUT /v1/agent/check/update/:id` with `{"Status": "passing", "Output": ""}`.
pub(super) async fn update(mut cx: RequestContext) -> ApiResult {
    let id = cx.path_end()?;
    let value = read_json(&mut cx).await?;
    let mut fields = RecordFields::new(&value, RecordFormat::Agent)?;
    let (status, output) = (fields.text("status")?, fields.document("output")?.to_string());
    let Some(health) = CheckStatus::from_name(&status) else {
        return Err(RequestError::bad_request(format!("Invalid check status: '{status}'")));
    };
    report(cx, id, health, output).await
}

/// `PUT /v1/agent/check/pass/:id?note=`, and the same with `warn` and `fail`.
pub(super) async fn report_note(cx: RequestContext, health: CheckStatus) -> ApiResult {
    let id = cx.path_end()?;
    let note = cx.query.get("note").unwrap_or_default().to_owned();
    report(cx, id, health, note).await
}

/// Records the result of a TTL check. Other checks do not accept results.
async fn report(cx: RequestContext, id: String, health: CheckStatus, output: String) -> ApiResult {
    let id: Text = id.into();
    let authorizer = cx.authorizer().await?;
    require_write(&cx.agent, &authorizer, &id)?;
    let ttl = cx.agent.local.read(|state| {
        let definition = &state.check(&id)?.definition;
        let len_max = cx.agent.local.output_len_max(definition);
        matches!(definition.probe, Probe::Ttl(_)).then_some(len_max)
    });
    let Some(len_max) = ttl else {
        let text = format!("CheckID {id:?} does not have associated TTL");
        return Err(RequestError::internal(text));
    };
    let output = truncate_output(output, len_max);
    apply_change(cx.agent.local.clone(), move |local| local.report(&id, health, &output)).await
}

/// Checks whether a token permits to change a registered check.
pub(super) fn require_write(
    agent: &Agent,
    authorizer: &Authorizer,
    id: &str,
) -> Result<(), RpcError> {
    agent.local.read(|state| match state.check(id) {
        Some(check) => authorizer.require(&check_permission(state, check, Access::Write)),
        None => Ok(()),
    })
}

/// Returns the tags of a check's service.
fn tags<'a>(state: &'a NodeState, entry: &LocalCheck) -> &'a [Text] {
    let owner = state.service(&entry.check.service_id);
    owner.map(|it| it.service.tags.as_slice()).unwrap_or_default()
}

pub(super) fn check_json(state: &NodeState, entry: &LocalCheck) -> Value {
    let (node, tags) = (&state.node().name, tags(state, entry));
    view_json(&CheckView { node, check: &entry.check, tags })
}

fn view_json(check: &CheckView<'_>) -> Value {
    let mut body = to_json(&check.fields());
    (body["CreateIndex"], body["ModifyIndex"]) = (json!(0), json!(0));
    body
}
