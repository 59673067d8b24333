//! Responses: bodies, Consul's headers and compression.

use std::sync::Arc;

use api::{
    acl::{AclSettings, DefaultPolicy},
    rpc::{Answer, AnswerMeta, AnswerOutcome, TraceId},
};
use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header},
};
use bytes::Bytes;
use futures::StreamExt;
use primitives::duration;
use tokio::sync::Semaphore;
use topology::Datacenter;

use super::{
    access::RequiredAccess,
    context::{RequestContext, TRACE_HEADER, TRACEPARENT_HEADER, find_header},
    encoding::{BodyEncoder, Gzip},
    error::RequestError,
};

/// Smaller bodies fit into one packet without compression.
const GZIP_LEN_MIN: usize = 1024;

/// Room for the headers of most answers, so that the map does not grow.
const HEADERS_CAPACITY: usize = 12;

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const TRUE: HeaderValue = HeaderValue::from_static("true");
const FALSE: HeaderValue = HeaderValue::from_static("false");
pub(super) const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
pub(super) const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
pub(super) const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");
const EFFECTIVE_CONSISTENCY: HeaderName = HeaderName::from_static("x-consul-effective-consistency");
const SOURCE: HeaderName = HeaderName::from_static("x-causeway-source");
const DEFAULT_ACL_POLICY: HeaderName = HeaderName::from_static("x-consul-default-acl-policy");
const FILTERED: HeaderName = HeaderName::from_static("x-consul-results-filtered-by-acls");
const LOCK_FENCE: HeaderName = HeaderName::from_static("x-causeway-lock-fence");
const WARNING: HeaderName = HeaderName::from_static("x-causeway-warning");
const MIRROR: HeaderValue = HeaderValue::from_static("mirror");
const DATACENTER_PATH: HeaderName = HeaderName::from_static("x-causeway-path");
const UNCONFIRMED: HeaderName = HeaderName::from_static("x-causeway-unconfirmed");
const SERVED_DC: HeaderName = HeaderName::from_static("x-causeway-served-dc");

pub(super) type ApiResult = Result<ApiReply, RequestError>;

#[derive(Debug)]
pub(super) struct ApiReply {
    status: StatusCode,
    headers: HeaderMap,
    body: ApiReplyBody,
}

#[derive(Debug)]
enum ApiReplyBody {
    /// No body and no content type.
    Empty,
    /// Compact JSON, which `?pretty` indents.
    Json(Bytes),
    /// Any other content. The content type is in the headers.
    Bytes(Bytes),
    /// Streamed content.
    Stream(Body),
}

/// Whether the response has an `X-Consul-Index` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IndexHeader {
    Yes,
    No,
}

impl ApiReply {
    /// Status 200 without a body.
    pub(super) fn empty() -> Self {
        Self { status: StatusCode::OK, headers: HeaderMap::new(), body: ApiReplyBody::Empty }
    }

    /// Status 200 with compact JSON.
    pub(super) fn json(body: impl Into<Bytes>) -> Self {
        Self { body: ApiReplyBody::Json(body.into()), ..Self::empty() }
    }

    /// Status 200 with a JSON value.
    pub(super) fn value(value: &serde_json::Value) -> Self {
        Self::json(value.to_string())
    }

    /// Status 200 with plain text of the given content type.
    pub(super) fn text(content_type: &'static str, body: String) -> Self {
        let reply = Self { body: ApiReplyBody::Bytes(body.into()), ..Self::empty() };
        reply.with_header(header::CONTENT_TYPE, HeaderValue::from_static(content_type))
    }

    /// Status 200 with a streamed body.
    pub(super) fn stream(body: Body) -> Self {
        Self { body: ApiReplyBody::Stream(body), ..Self::empty() }
    }

    /// Returns the JSON body and the metadata headers of an answer. Absent records result in status
    /// 404 with the same headers.
    pub(super) fn answer(answer: Answer, indexed: IndexHeader) -> Self {
        let (status, body) = match answer.outcome {
            AnswerOutcome::Found => (StatusCode::OK, ApiReplyBody::Json(answer.body)),
            AnswerOutcome::Absent => (StatusCode::NOT_FOUND, ApiReplyBody::Empty),
            AnswerOutcome::Conflict => (StatusCode::CONFLICT, ApiReplyBody::Json(answer.body)),
        };
        Self { status, headers: meta_headers(&answer.meta, indexed), body }
    }

    /// Returns the value of a key. The headers prevent browsers from rendering it as a page.
    pub(super) fn raw(answer: Answer) -> Self {
        let mut reply = Self::answer(answer, IndexHeader::Yes);
        if let ApiReplyBody::Json(bytes) = reply.body {
            let headers = &mut reply.headers;
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
            let policy = HeaderValue::from_static("sandbox");
            headers.insert(header::CONTENT_SECURITY_POLICY, policy);
            reply.body = ApiReplyBody::Bytes(bytes);
        }
        reply
    }

    pub(super) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Replaces the body with plain text.
    pub(super) fn with_text(mut self, text: String) -> Self {
        self.headers.insert(header::CONTENT_TYPE, TEXT);
        Self { body: ApiReplyBody::Bytes(text.into()), ..self }
    }

    /// Explains status 404, if the reply has it.
    pub(super) fn or_missing(self, text: impl Into<String>) -> Self {
        if self.status == StatusCode::NOT_FOUND { self.with_text(text.into()) } else { self }
    }

    /// Replaces the body with streamed content.
    pub(super) fn with_stream(self, body: Body) -> Self {
        Self { body: ApiReplyBody::Stream(body), ..self }
    }

    /// Ends a streamed body when the token of the request no longer permits it.
    pub(super) fn while_permitted(self, access: RequiredAccess) -> Self {
        let ApiReplyBody::Stream(body) = self.body else { return self };
        let permitted = body.into_data_stream().take_until(access.wait_until_denied());
        Self { body: ApiReplyBody::Stream(Body::from_stream(permitted)), ..self }
    }

    /// Tells the client that records are missing because of its token.
    pub(super) fn with_filtered_mark(self) -> Self {
        self.with_header(FILTERED, TRUE)
    }

    /// Tells the client that a part of its request has had no effect. The text is printable ASCII.
    pub(super) fn with_warning(self, text: &str) -> Self {
        match HeaderValue::from_str(text) {
            Ok(value) => self.with_header(WARNING, value),
            Err(_) => self,
        }
    }

    pub(super) fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }
}

impl From<RequestError> for ApiReply {
    fn from(failure: RequestError) -> Self {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, TEXT);
        if let Some(allow) = failure.allow {
            headers.insert(header::ALLOW, HeaderValue::from_static(allow));
        }
        if let StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE = failure.status {
            // Zero would ask the client to retry immediately.
            let seconds = failure.retry_after.as_secs_f64().ceil().max(1.0);
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds as u64));
        }
        if failure.close {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        let body = match failure.text {
            std::borrow::Cow::Borrowed(text) => Bytes::from_static(text.as_bytes()),
            std::borrow::Cow::Owned(text) => Bytes::from(text),
        };
        Self { status: failure.status, headers, body: ApiReplyBody::Bytes(body) }
    }
}

/// The properties of the request that affect its response.
pub(super) struct ResponseOptions {
    pretty: bool,
    gzip: bool,
    /// Whether to return the trace ID, because the client sent one.
    returns_trace_id: bool,
    trace_id: TraceId,
    default_policy: DefaultPolicy,
}

impl ResponseOptions {
    pub(super) fn from_request(context: &RequestContext) -> Self {
        let headers = &context.parts.headers;
        let accepted = headers.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
        let traced = [TRACE_HEADER, TRACEPARENT_HEADER]
            .iter()
            .any(|name| find_header(headers, name).is_some());
        Self {
            pretty: context.query.has("pretty"),
            gzip: accepted.is_some_and(accepts_gzip),
            returns_trace_id: traced,
            trace_id: context.trace_id,
            default_policy: match &context.agent.config.acl {
                AclSettings { enabled: true, default_policy, .. } => *default_policy,
                _ => DefaultPolicy::Allow,
            },
        }
    }

    /// Creates the response. `compressors` are the permits for compressing long bodies.
    pub(super) fn respond(self, reply: ApiReply, compressors: &Arc<Semaphore>) -> Response<Body> {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = reply.status;
        let headers = response.headers_mut();
        *headers = reply.headers;
        let policy = HeaderValue::from_static(self.default_policy.as_str());
        headers.insert(DEFAULT_ACL_POLICY, policy);
        let (body, pretty) = match reply.body {
            ApiReplyBody::Empty => (Bytes::new(), false),
            ApiReplyBody::Stream(body) => {
                *response.body_mut() = body;
                return response;
            }
            ApiReplyBody::Json(body) => {
                headers.insert(header::CONTENT_TYPE, JSON);
                (body, self.pretty)
            }
            ApiReplyBody::Bytes(body) => (body, false),
        };
        headers.insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        // Server errors always contain the trace ID, to find them in the logs.
        if (self.returns_trace_id || reply.status.is_server_error())
            && let Ok(value) = HeaderValue::try_from(self.trace_id.to_string())
        {
            headers.insert(HeaderName::from_static(TRACE_HEADER), value);
        }
        let gzip = if self.gzip && body.len() > GZIP_LEN_MIN {
            Gzip::choose(body.len(), compressors)
        } else {
            Gzip::No
        };
        if matches!(gzip, Gzip::Yes(_)) {
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        *response.body_mut() = BodyEncoder::new(pretty, gzip).encode(body);
        response
    }
}

/// Formats a list of datacenters. Their names are valid in headers.
fn datacenter_names(dcs: &[Datacenter]) -> Option<HeaderValue> {
    match dcs {
        [] => None,
        [only] => HeaderValue::from_str(only.as_str()).ok(),
        several => {
            let names: Vec<&str> = several.iter().map(Datacenter::as_str).collect();
            HeaderValue::try_from(names.join(", ")).ok()
        }
    }
}

fn meta_headers(meta: &AnswerMeta, indexed: IndexHeader) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(HEADERS_CAPACITY);
    for (header, dcs) in [(DATACENTER_PATH, &meta.path), (SERVED_DC, &meta.served)] {
        if let Some(names) = datacenter_names(dcs) {
            headers.insert(header, names);
        }
    }
    if meta.mirrored {
        headers.insert(SOURCE, MIRROR);
    }
    if meta.unconfirmed {
        headers.insert(UNCONFIRMED, TRUE);
    }
    if meta.filtered {
        headers.insert(FILTERED, TRUE);
    }
    if let Some(fence) = meta.lock_fence {
        headers.insert(LOCK_FENCE, HeaderValue::from(fence));
    }
    let Some(known_leader) = meta.known_leader else { return headers };
    if indexed == IndexHeader::Yes {
        // Clients send the index back, and 0 would not block.
        headers.insert(INDEX, HeaderValue::from(meta.index.max(1)));
    }
    headers.insert(KNOWN_LEADER, if known_leader { TRUE } else { FALSE });
    let millis = duration::millis(meta.last_contact);
    headers.insert(LAST_CONTACT, HeaderValue::from(millis));
    let effective = meta.consistency.effective_name();
    headers.insert(EFFECTIVE_CONSISTENCY, HeaderValue::from_static(effective));
    headers
}

/// Returns whether `gzip` or `*` is accepted with a weight above 0.
fn accepts_gzip(accepted: &str) -> bool {
    accepted.split(',').any(|one| {
        let mut parts = one.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let weight = parts.find_map(|part| part.strip_prefix("q=")?.trim().parse::<f32>().ok());
        (name.eq_ignore_ascii_case("gzip") || name == "*") && weight.unwrap_or(1.0) > 0.0
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use api::rpc::RpcError;

    use super::*;

    #[test]
    fn exceeded_limits_tell_when_to_retry() {
        let limited = |millis| RpcError::RateLimited {
            reason: String::new(),
            retry_after: Duration::from_millis(millis),
        };
        for (error, seconds) in [
            (limited(0), Some("1")),
            (limited(1000), Some("1")),
            (limited(1001), Some("2")),
            (RpcError::Busy(String::new()), Some("1")),
            (RpcError::NoLeader, None),
        ] {
            let reply = ApiReply::from(RequestError::from(error.clone()));
            let header = reply.headers.get(header::RETRY_AFTER).map(|it| it.to_str().unwrap());
            assert_eq!(header, seconds, "{error:?}");
        }
    }

    #[test]
    fn gzip_is_used_only_when_accepted() {
        for accepted in ["gzip", "deflate, gzip;q=1.0", "GZIP", "*", "br;q=1, gzip; q=0.1"] {
            assert!(accepts_gzip(accepted), "{accepted}");
        }
        for refused in ["", "deflate", "gzip;q=0", "identity, *;q=0", "gzipped"] {
            assert!(!accepts_gzip(refused), "{refused}");
        }
    }
}
