//! `/v1/connect/ca`, `/v1/agent/connect/ca` and `/v1/federation/mesh`: certificates of the service
//! mesh, and reports of its proxies.

use api::{
    catalog::Text,
    mesh_ca::CONFIGURATION_LEN_MAX,
    rpc::{
        Answer, AnswerOutcome, Operation,
        acl::Confidential,
        mesh::{CaChange, MeshRead, RequestCounts, Traffic, TrafficReport},
    },
};
use serde::Deserialize;
use serde_json::Value;
use topology::Datacenter;

use super::{
    context::RequestContext,
    error::RequestError,
    go_json::decode_error,
    lookup::MISSING_SERVICE,
    reply::{ApiReply, ApiResult, IndexHeader},
};

/// Longest report of a proxy: enough for hundreds of upstreams.
const USAGE_LEN_MAX: usize = 64 * 1024;

const FIXED_LIMIT: &str = "The limit is not configurable.";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UsageBody {
    proxy: Text,
    service: Text,
    #[serde(default)]
    inbound: TrafficBody,
    #[serde(default)]
    upstreams: Vec<UpstreamBody>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UpstreamBody {
    service: Text,
    datacenter: Datacenter,
    #[serde(flatten)]
    traffic: TrafficBody,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct TrafficBody {
    open_connections: u64,
    /// Per second.
    rate: f64,
    /// Since the last report, like the next two.
    requests: u64,
    errors: u64,
    /// The mean time until a response.
    latency_ms: Option<f64>,
}

/// `GET /v1/agent/connect/ca/roots`: from the cache.
pub(super) async fn cached_roots(cx: RequestContext) -> ApiResult {
    Ok(ApiReply::answer(cx.agent.watch_roots(cx.blocking()?).await?, IndexHeader::Yes))
}

/// `GET /v1/connect/ca/roots`; with `?pem`, only the certificates.
pub(super) async fn roots(cx: RequestContext) -> ApiResult {
    let answer = read_authority(&cx, MeshRead::Roots).await?;
    if !cx.query.is_true("pem") || answer.outcome != AnswerOutcome::Found {
        return Ok(authority_reply(answer));
    }
    let roots: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let roots = roots["Roots"].as_array().into_iter().flatten();
    let certificates = roots.flat_map(|root| {
        let intermediates = root["IntermediateCerts"].as_array().into_iter().flatten();
        [&root["RootCert"]].into_iter().chain(intermediates).filter_map(Value::as_str)
    });
    Ok(ApiReply::text("application/pem-certificate-chain", certificates.collect()))
}

/// `GET /v1/connect/ca/configuration`.
pub(super) async fn configuration(cx: RequestContext) -> ApiResult {
    Ok(authority_reply(read_authority(&cx, MeshRead::CaConfiguration).await?))
}

/// `PUT /v1/connect/ca/configuration`.
pub(super) async fn configure(mut cx: RequestContext) -> ApiResult {
    let body = cx.receive_json(CONFIGURATION_LEN_MAX, FIXED_LIMIT).await?;
    cx.call(Operation::CaChange(CaChange::Configure(Confidential(body)))).await?;
    Ok(ApiReply::empty())
}

/// `GET /v1/federation/mesh/ca`. Does not create the authority.
pub(super) async fn status(cx: RequestContext) -> ApiResult {
    Ok(authority_reply(cx.read(Operation::MeshRead(MeshRead::CaStatus)).await?))
}

/// `GET /v1/agent/connect/ca/leaf/:service`.
pub(super) async fn leaf(cx: RequestContext) -> ApiResult {
    let (service, blocking) = (cx.name(MISSING_SERVICE)?, cx.blocking()?);
    let token = cx.agent.config.tokens.or_default(cx.client_token());
    Ok(ApiReply::answer(cx.agent.watch_leaf(&service, &token, blocking).await?, IndexHeader::Yes))
}

/// `PUT /v1/federation/mesh/usage`.
pub(super) async fn report_usage(mut cx: RequestContext) -> ApiResult {
    let body = cx.receive_json(USAGE_LEN_MAX, FIXED_LIMIT).await?;
    let UsageBody { proxy, service, inbound, upstreams } =
        serde_json::from_str(&body).map_err(decode_error)?;
    let upstream = |it: UpstreamBody| Ok((it.datacenter, it.service, it.traffic.try_into()?));
    let report = TrafficReport {
        node: cx.agent.config.me.name.as_str().into(),
        proxy,
        service,
        inbound: inbound.try_into()?,
        upstreams: upstreams.into_iter().map(upstream).collect::<Result<_, RequestError>>()?,
    };
    cx.answer_call(Operation::ReportTraffic(report)).await
}

/// Reads from the authority, and creates it if it does not exist.
async fn read_authority(cx: &RequestContext, read: MeshRead) -> Result<Answer, RequestError> {
    let answer = cx.read(Operation::MeshRead(read.clone())).await?;
    if answer.outcome != AnswerOutcome::Absent {
        return Ok(answer);
    }
    cx.agent.mesh_roots().await?;
    cx.call(Operation::MeshRead(read)).await
}

fn authority_reply(answer: Answer) -> ApiReply {
    let reply = ApiReply::answer(answer, IndexHeader::Yes);
    reply.or_missing("The datacenter has no mesh CA yet: it is created when it is first used")
}

impl TryFrom<TrafficBody> for Traffic {
    type Error = RequestError;

    fn try_from(body: TrafficBody) -> Result<Self, RequestError> {
        let TrafficBody { open_connections, rate, requests, errors, latency_ms } = body;
        if errors > requests {
            return Err(RequestError::bad_request(format!(
                "Errors ({errors}) exceeds Requests ({requests}): count failed requests in both"
            )));
        }
        let timed = if latency_ms.is_some() { requests } else { 0 };
        let wait_us = (latency_ms.unwrap_or_default() * 1000.0 * timed as f64) as u64;
        let counts = RequestCounts { requests, errors, timed, wait_us };
        Ok(Self { open_connections, per_minute: (rate * 60.0).round() as u64, counts })
    }
}
