//! Checks a server with the gRPC health protocol: passing if the server reports itself, or the
//! service after the slash, as serving; otherwise critical.
//!
//! ```text
//! POST /grpc.health.v1.Health/Check     { 1: service }  ──▶
//!                                       ◀──  { 1: status }, then grpc-status 0
//! ```
//!
//! A message has one byte (0: not compressed), its length in four bytes, and its content as protobuf.

use api::definition::TargetProbe;
use bytes::Bytes;
use client::{
    exchange::{ExchangeError, IoStream, over_http2},
    forward_proxy::Traffic,
};
use hyper::{
    HeaderMap, Request, StatusCode, Version,
    header::{CONTENT_TYPE, HeaderValue, TE, USER_AGENT},
};
use prost::Message;

use super::{CheckResult, connect::CheckTarget, http, prober::ProbeContext, tls::AlpnOffer};

/// Longest response that is read; a status has 7 bytes.
const ANSWER_LEN_MAX: usize = 4 * 1024;

/// Length of the header of a message: compression flag and length.
const PREFIX_LEN: usize = 5;

#[derive(Message)]
struct HealthCheckRequest {
    /// Empty for the whole server.
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// Sends one request. The caller enforces the deadline.
pub(super) async fn check(grpc: &TargetProbe, tools: &ProbeContext) -> CheckResult {
    match query_health(grpc, tools).await {
        Ok("SERVING") => CheckResult::passing(format!("gRPC check {}: success", grpc.target)),
        Ok(status) => {
            CheckResult::critical(format!("gRPC {} serving status: {status}", grpc.target))
        }
        Err(reason) => CheckResult::critical(format!("gRPC check {}: {reason}", grpc.target)),
    }
}

async fn query_health(grpc: &TargetProbe, tools: &ProbeContext) -> Result<&'static str, String> {
    let (address, service) = grpc.target.split_once('/').unwrap_or((&grpc.target, ""));
    let target = CheckTarget::parse(address).map_err(|error| error.to_string())?;
    let routed = tools.route(&target, Traffic::Tunnelled).await?;
    let stream = tools.secure(grpc, &target, AlpnOffer::Http2, routed.stream).await?;
    let scheme = if grpc.use_tls { "https" } else { "http" };
    call(stream, scheme, &target, service).await
}

async fn call(
    stream: impl IoStream,
    scheme: &str,
    target: &CheckTarget,
    service: &str,
) -> Result<&'static str, String> {
    let mut request = Request::new(encode_request(service));
    *request.method_mut() = hyper::Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = format!("{scheme}://{target}/grpc.health.v1.Health/Check")
        .parse()
        .map_err(|_| format!("invalid authority {target}"))?;
    let fields =
        [(CONTENT_TYPE, "application/grpc"), (TE, "trailers"), (USER_AGENT, http::USER_AGENT)];
    let fields = fields.map(|(name, value)| (name, HeaderValue::from_static(value)));
    request.headers_mut().extend(fields);

    let mut reply = over_http2(stream, request).await.map_err(|error| error.to_string())?;
    if reply.head.status != StatusCode::OK {
        return Err(format!("the server returned {}: it may not support gRPC", reply.head.status));
    }
    // A response without a body has the status in its headers.
    require_ok_status(&reply.head.headers)?;

    let answer = reply.read(ANSWER_LEN_MAX).await.map_err(|error| match error {
        ExchangeError::TooLong => "the response is too long".to_owned(),
        error => error.to_string(),
    })?;
    let trailers = reply.trailers().await.map_err(|error| error.to_string())?;
    require_ok_status(&trailers.unwrap_or_default())?;
    decode_status(&answer).ok_or_else(|| "invalid response".to_owned())
}

/// Returns an error if the server reports one.
fn require_ok_status(fields: &HeaderMap) -> Result<(), String> {
    let text = |name| fields.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    match text("grpc-status").as_deref() {
        None | Some("0") => Ok(()),
        Some(code) => {
            let message = text("grpc-message").unwrap_or_default();
            Err(format!("rpc error: code = {} desc = {message}", code_name(code)))
        }
    }
}

/// Encodes a request for the health of a service, or of the server if the name is empty.
fn encode_request(service: &str) -> Bytes {
    let message = HealthCheckRequest { service: service.to_owned() }.encode_to_vec();
    let len = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0][..], &len.to_be_bytes(), &message].concat().into()
}

/// Decodes the status in a response; `None` if it is invalid.
fn decode_status(answer: &[u8]) -> Option<&'static str> {
    let (prefix, message) = answer.split_at_checked(PREFIX_LEN)?;
    let len = u32::from_be_bytes(prefix[1..].try_into().ok()?);
    if prefix[0] != 0 || usize::try_from(len).ok()? != message.len() {
        return None;
    }
    Some(match HealthCheckResponse::decode(message).ok()?.status {
        0 => "UNKNOWN",
        1 => "SERVING",
        2 => "NOT_SERVING",
        3 => "SERVICE_UNKNOWN",
        _ => "unknown status",
    })
}

/// Returns the name of a gRPC status code, as gRPC libraries print it.
fn code_name(code: &str) -> &str {
    const NAMES: [&str; 17] = [
        "OK",
        "Canceled",
        "Unknown",
        "InvalidArgument",
        "DeadlineExceeded",
        "NotFound",
        "AlreadyExists",
        "PermissionDenied",
        "ResourceExhausted",
        "FailedPrecondition",
        "Aborted",
        "OutOfRange",
        "Unimplemented",
        "Internal",
        "Unavailable",
        "DataLoss",
        "Unauthenticated",
    ];
    code.parse().ok().and_then(|code: usize| NAMES.get(code).copied()).unwrap_or(code)
}

#[cfg(test)]
mod tests;
