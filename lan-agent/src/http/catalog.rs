//! `/v1/catalog/register` and `deregister`: direct registrations of nodes, services and checks.

use api::{
    catalog::{DeregistrationTarget, Text},
    definition::{self, DefinitionError},
    json_record::ignored::Place,
    rpc::{Operation, RecordWrite, operation::VALUE_LEN_MAX},
};
use axum::http::StatusCode;
use serde_json::json;
use topology::Datacenter;

use super::{
    context::RequestContext,
    error::RequestError,
    go_json,
    reply::{ApiReply, ApiResult, IndexHeader},
};

/// Explanation in 413 responses.
const BODY_SETTING: &str = "The limit for registrations is not configurable.";

/// `register`: registers a node, a service and checks, completely or not at all.
pub(super) async fn register(mut cx: RequestContext) -> ApiResult {
    let body = go_json::value(&cx.receive_body(VALUE_LEN_MAX, BODY_SETTING).await?)?;
    let (dc, registration) =
        definition::registration_with_warnings(&body, &cx.ignored).map_err(definition_error)?;
    write(cx, dc, Operation::Write(RecordWrite::Register(registration.into()))).await
}

/// `lease/:name`: confirms the nodes that name the lease.
pub(super) async fn renew_lease(cx: RequestContext) -> ApiResult {
    let name = cx.name("Missing lease name")?;
    cx.answer_call(Operation::LeaseRenew { name }).await
}

/// `deregister`: removes a node, a service or a check.
pub(super) async fn deregister(mut cx: RequestContext) -> ApiResult {
    let body = go_json::value(&cx.receive_body(VALUE_LEN_MAX, BODY_SETTING).await?)?;
    let (dc, what) = definition::deregistration(&body).map_err(definition_error)?;
    // With `?ServiceID` in place of the field, the request would remove the whole node.
    let (service, check) = match &what.target {
        DeregistrationTarget::Service(id) => (Some(id), None),
        DeregistrationTarget::Check(id) => (None, Some(id)),
        DeregistrationTarget::Node => (None, None),
    };
    cx.ignored.guard(&["service", "serviceid"], &json!(service))?;
    cx.ignored.guard(&["checkid"], &json!(check))?;
    write(cx, dc, Operation::Write(RecordWrite::Deregister(what))).await
}

/// Sends the operation to the datacenter from the body, or else from the parameters.
async fn write(cx: RequestContext, dc: Text, operation: Operation) -> ApiResult {
    let dc = if dc.is_empty() { None } else { Some(Datacenter::new(&*dc)?) };
    cx.guard_destination(dc.as_ref())?;
    // As in Consul, the body takes precedence.
    if let (Some(dc), Some(other)) = (&dc, cx.query.get("dc"))
        && !other.eq_ignore_ascii_case(dc.as_str())
    {
        cx.ignored.add(Place::Query, "dc", &other.into(), []);
    }
    Ok(ApiReply::answer(cx.call_in(dc, operation).await?, IndexHeader::No))
}

/// Like Consul, returns 500 for valid JSON with invalid content.
fn definition_error(error: DefinitionError) -> RequestError {
    let status = match error {
        DefinitionError::Malformed(_) => StatusCode::BAD_REQUEST,
        DefinitionError::Invalid(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    RequestError::new(status, error.to_string())
}
