//! `/v1/operator`: the servers of a Raft cluster, autopilot, imports, and the number of services.

use api::rpc::{
    Answer, Operation,
    autopilot::AutopilotRequest,
    operation::{RaftChange, WRITE_LEN_MAX},
    rebuild::AcceptableWarning,
};
use axum::http::StatusCode;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use topology::Datacenter;

use super::{
    context::RequestContext,
    error::RequestError,
    go_json::decode_error,
    reply::{ApiReply, ApiResult, IndexHeader},
};

/// Maximum size of the settings of autopilot, which are a few short values.
const AUTOPILOT_LEN_MAX: usize = 16 * 1024;

/// `PUT /v1/operator/raft/transfer-leader` with `?id=`.
pub(super) async fn transfer(cx: RequestContext) -> ApiResult {
    let to = cx.query.non_empty("id").map(Into::into);
    cx.answer_call(Operation::RaftChange(RaftChange::TransferLeadership { to })).await
}

/// `PUT /v1/operator/accept/:warning`.
pub(super) async fn accept(cx: RequestContext) -> ApiResult {
    let name = cx.name("Missing warning")?;
    let warning = AcceptableWarning::from_name(&name).ok_or_else(|| {
        let known = AcceptableWarning::ALL.map(AcceptableWarning::as_str).join(", ");
        RequestError::bad_request(format!("Unknown warning {name:?}: choose one of {known}"))
    })?;
    cx.answer_call(Operation::AcceptWarning { warning }).await
}

/// `PUT /v1/operator/import`, which only `causeway import` uses.
pub(super) async fn import(mut cx: RequestContext) -> ApiResult {
    let body = cx.receive_json(WRITE_LEN_MAX, "The limit is not configurable.").await?;
    let request = serde_json::from_str(&body).map_err(decode_error)?;
    cx.answer_call(Operation::Import(request)).await
}

/// `DELETE /v1/operator/raft/peer` with `?id=` or `?address=`, and `?force`.
pub(super) async fn remove_peer(cx: RequestContext) -> ApiResult {
    let change = match (cx.query.get("id"), cx.query.get("address")) {
        (Some(server), None) | (None, Some(server)) if cx.query.is_true("force") => {
            RaftChange::ForceRemove(server.into())
        }
        (Some(id), None) => RaftChange::RemoveId(id.into()),
        (None, Some(address)) => RaftChange::RemoveAddress(address.into()),
        (Some(_), Some(_)) => {
            return Err(RequestError::bad_request("Must specify only one of ?id or ?address"));
        }
        (None, None) => {
            return Err(RequestError::bad_request(
                "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove",
            ));
        }
    };
    cx.call(Operation::RaftChange(change)).await?;
    Ok(ApiReply::empty())
}

/// `GET /v1/operator/usage`; with `?global` for all datacenters. Fails if one of them does.
pub(super) async fn usage(cx: RequestContext) -> ApiResult {
    if !cx.query.has("global") {
        return cx.answer_call(Operation::Usage).await;
    }
    let dcs = datacenters(&cx).await?;
    let calls = dcs.iter().map(|dc| cx.call_in(Some(dc.clone()), Operation::Usage));
    let answers = join_all(calls).await;
    let mut usage = Map::new();
    // The fields that describe the answer of the local datacenter.
    let mut merged = UsageBody::default();
    for (dc, answer) in dcs.iter().zip(answers) {
        let answer = answer.map_err(|error| RequestError {
            text: format!("cannot count the services of {dc}: {}", error.text).into(),
            ..error
        })?;
        let mut body: UsageBody = decode(&answer)?;
        usage.append(&mut body.usage);
        if *dc == cx.agent.config.me.dc {
            merged = body;
        }
    }
    Ok(ApiReply::value(&json!(UsageBody { usage, ..merged })))
}

#[derive(Default, Serialize, Deserialize)]
struct UsageBody {
    #[serde(rename = "Usage")]
    usage: Map<String, Value>,
    #[serde(flatten)]
    meta: Map<String, Value>,
}

/// Returns the names of all datacenters.
pub(super) async fn datacenters(cx: &RequestContext) -> Result<Vec<Datacenter>, RequestError> {
    decode(&cx.call(Operation::Datacenters).await?)
}

/// `PUT /v1/operator/autopilot/configuration`, with `?cas`.
pub(super) async fn configure_autopilot(mut cx: RequestContext) -> ApiResult {
    let cas = cx.query.number("cas")?;
    let setting = "The limit for the settings of autopilot is not configurable.";
    let settings = cx.receive_json(AUTOPILOT_LEN_MAX, setting).await?;
    cx.answer_call(Operation::Autopilot(AutopilotRequest::Configure { settings, cas })).await
}

/// `GET /v1/operator/autopilot/health`: status 429 unless all servers are healthy.
pub(super) async fn autopilot_health(cx: RequestContext) -> ApiResult {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Health {
        healthy: bool,
    }
    let answer = cx.call(Operation::Autopilot(AutopilotRequest::Health)).await?;
    let Health { healthy } = decode(&answer)?;
    let status = if healthy { StatusCode::OK } else { StatusCode::TOO_MANY_REQUESTS };
    Ok(ApiReply::answer(answer, IndexHeader::No).with_status(status))
}

pub(super) fn decode<T: serde::de::DeserializeOwned>(answer: &Answer) -> Result<T, RequestError> {
    let invalid = |error| RequestError::internal(format!("invalid answer of a server: {error}"));
    serde_json::from_slice(&answer.body).map_err(invalid)
}
