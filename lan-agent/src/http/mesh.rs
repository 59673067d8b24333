//! `/v1/connect/ca`, `/v1/agent/connect/ca` and `/v1/federation/mesh`: certificates of the service
//! mesh, and reports of its proxies.

use answers::{
    certificates::RootList,
    mesh::{self, UsageReport},
};
use api::{
    catalog::Text,
    json_record::{
        FieldError,
        ignored::{IgnoredFields, Place},
    },
    mesh_ca::CONFIGURATION_LEN_MAX,
    rpc::{
        Answer, AnswerOutcome, Operation, RecordRead,
        acl::Confidential,
        mesh::{CaChange, MeshRead, ReportCoverage, RequestCounts, Traffic, TrafficReport},
    },
};
use serde_json::Value;

use super::{
    context::RequestContext,
    error::RequestError,
    go_json::decode_error,
    lookup::MISSING_SERVICE,
    reply::{ApiReply, ApiResult, IndexHeader},
};

/// Longest report of a proxy: enough for hundreds of upstreams.
const USAGE_LEN_MAX: usize = 64 * 1024;

/// How often proxies report.
const REPORT_SECONDS: f64 = 5.0;

const USAGE_FIELDS: [&str; 4] = ["Proxy", "Service", "Inbound", "Upstreams"];
const COUNT_FIELDS: [&str; 4] = ["OpenConnections", "Requests", "Errors", "Cancelled"];
const TRAFFIC_FIELDS: [&str; 3] = ["Rate", "LatencyMs", "ConnectionsOnly"];
const UPSTREAM_FIELDS: [&str; 2] = ["Datacenter", "Service"];

const FIXED_LIMIT: &str = "The limit is not configurable.";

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
    let RootList { roots, .. } = serde_json::from_slice(&answer.body).unwrap_or_default();
    let certificates = roots.into_iter().flat_map(|root| {
        [root.root_cert].into_iter().chain(root.intermediate_certs.unwrap_or_default())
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
    Ok(authority_reply(cx.read(Operation::Read(RecordRead::MeshRead(MeshRead::CaStatus))).await?))
}

/// `GET /v1/agent/connect/ca/leaf/:service`.
pub(super) async fn leaf(cx: RequestContext) -> ApiResult {
    let service = cx.name(MISSING_SERVICE)?;
    let blocking = cx.blocking()?;
    let token = cx.agent.config.tokens.or_default(cx.client_token());
    let answer = cx.agent.watch_leaf_json(&service, &token, blocking).await?;
    Ok(ApiReply::answer(answer, IndexHeader::Yes))
}

/// `PUT /v1/federation/mesh/usage`.
pub(super) async fn report_usage(mut cx: RequestContext) -> ApiResult {
    let body = cx.receive_json(USAGE_LEN_MAX, FIXED_LIMIT).await?;
    let report = parse_report(cx.agent.config.me.name.as_str().into(), &body, &cx.ignored)?;
    cx.answer_call(Operation::ReportTraffic(report)).await
}

fn parse_report(
    node: Text,
    body: &str,
    ignored: &IgnoredFields,
) -> Result<TrafficReport, RequestError> {
    check_fields(&serde_json::from_str(body).map_err(decode_error)?, ignored)?;
    let report: UsageReport = serde_json::from_str(body).map_err(decode_error)?;
    let mut upstreams = Vec::new();
    for upstream in report.upstreams {
        upstreams.push((upstream.datacenter, upstream.service.into(), traffic(&upstream.traffic)?));
    }
    let inbound = traffic(&report.inbound.unwrap_or_default())?;
    let proxy = report.proxy.into();
    let service = report.service.into();
    Ok(TrafficReport { node, proxy, service, inbound, upstreams })
}

/// Adds unknown fields to `ignored`. Rejects those without which a report would count as one without errors, such as
/// `Error` instead of `Errors`.
fn check_fields(report: &Value, ignored: &IgnoredFields) -> Result<(), FieldError> {
    let add_unknown = |object: &Value, known: &[&str]| {
        let fields = object.as_object().into_iter().flatten();
        for (name, value) in fields.filter(|(name, _)| !known.contains(&name.as_str())) {
            ignored.add(Place::Body, name, value, known.iter().copied());
        }
    };
    add_unknown(report, &USAGE_FIELDS);

    let inbound_fields = [&COUNT_FIELDS[..], &TRAFFIC_FIELDS].concat();
    let upstream_fields = [&inbound_fields[..], &UPSTREAM_FIELDS].concat();
    let upstreams = report["Upstreams"].as_array().into_iter().flatten();
    let upstreams = upstreams.map(|upstream| (upstream, &upstream_fields));
    for (traffic, known) in upstreams.chain([(&report["Inbound"], &inbound_fields)]) {
        add_unknown(traffic, known);
        check_counts(traffic)?;
    }
    ignored.guard(&["inbound", "upstreams", "requests", "errors"], &Value::Null)
}

/// Rejects counts that are not whole numbers, and errors under another name, such as `Failures`.
fn check_counts(traffic: &Value) -> Result<(), FieldError> {
    for (name, value) in traffic.as_object().into_iter().flatten() {
        if COUNT_FIELDS.contains(&name.as_str()) && !(value.is_u64() || value.is_null()) {
            return Err(FieldError::new(format!(
                "{name} must be a whole number from 0, without a decimal point or quotes"
            )));
        }

        let lowercase = name.to_ascii_lowercase();
        let means_errors = lowercase.contains("fail") || lowercase.contains("err");
        if means_errors && traffic["Errors"].is_null() && value.as_f64().is_some_and(|it| it > 0.0)
        {
            return Err(FieldError::new(format!(
                "json: unknown field {name:?}: report the number of failed requests as \"Errors\""
            )));
        }
    }
    Ok(())
}

/// Reads from the authority, and creates it if it does not exist.
async fn read_authority(cx: &RequestContext, read: MeshRead) -> Result<Answer, RequestError> {
    let answer = cx.read(Operation::Read(RecordRead::MeshRead(read.clone()))).await?;
    if answer.outcome != AnswerOutcome::Absent {
        return Ok(answer);
    }
    cx.agent.mesh_roots().await?;
    cx.call(Operation::Read(RecordRead::MeshRead(read))).await
}

fn authority_reply(answer: Answer) -> ApiReply {
    let reply = ApiReply::answer(answer, IndexHeader::Yes);
    reply.or_missing("The datacenter has no mesh CA yet: it is created when it is first used")
}

fn traffic(reported: &mesh::Traffic) -> Result<Traffic, RequestError> {
    let requests = reported.requests.unwrap_or_default();
    let errors = reported.errors.unwrap_or_default();
    if errors > requests {
        return Err(RequestError::bad_request(format!(
            "Errors ({errors}) exceeds Requests ({requests}): count failed requests in both"
        )));
    }
    let cancelled = reported.cancelled.unwrap_or_default();
    if cancelled > requests - errors {
        return Err(RequestError::bad_request(format!(
            "Errors ({errors}) and Cancelled ({cancelled}) exceed Requests ({requests}): count each request in Requests, and \
             in at most one of the other two"
        )));
    }
    let coverage = match reported.connections_only {
        Some(true) => ReportCoverage::Connections,
        Some(false) | None => ReportCoverage::Responses,
    };

    let timed = if reported.latency_ms.is_some() { requests - cancelled } else { 0 };
    let wait_us = (reported.latency_ms.unwrap_or_default() * 1000.0 * timed as f64) as u64;
    let rate = reported.rate.unwrap_or(requests as f64 / REPORT_SECONDS);
    Ok(Traffic {
        open_connections: reported.open_connections.unwrap_or_default(),
        per_minute: (rate * 60.0).round() as u64,
        counts: RequestCounts { requests, errors, cancelled, coverage, timed, wait_us },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(fields: &str) -> Result<TrafficReport, RequestError> {
        let body = format!(r#"{{"Proxy":"lb","Service":"api",{fields}}}"#);
        parse_report("node".into(), &body, &IgnoredFields::default())
    }

    #[test]
    fn a_report_without_a_rate_gets_that_of_its_requests() {
        let upstream =
            r#""Upstreams":[{"Service":"db","Datacenter":"dc2","Requests":10,"Later":1}]"#;
        assert_eq!(parse(upstream).unwrap().upstreams[0].2.per_minute, 120);
    }

    #[test]
    fn a_report_that_would_lose_its_errors_is_rejected() {
        for (fields, advice) in [
            (r#""Upstream":[{"Service":"db"}]"#, "Upstreams"),
            (r#""Inbound":{"requests":1}"#, "Requests"),
            (r#""Upstreams":[{"Service":"db","Datacenter":"dc2","Error":1}]"#, "Errors"),
            (r#""Errors":1"#, "no effect in this place"),
            (r#""Inbound":{"Requests":9,"Failures":5}"#, "failed requests as"),
            (r#""Inbound":{"Requests":200.0}"#, "Requests must be a whole number"),
            (r#""Inbound":{"Requests":9,"Errors":5,"Cancelled":5}"#, "exceed Requests"),
        ] {
            let error = format!("{:?}", parse(fields).unwrap_err());
            assert!(error.contains(advice), "{error}");
        }
    }
}
