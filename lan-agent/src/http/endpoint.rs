//! What every request passes on its way to a handler and back: tracing, the rules of the configuration,
//! the check of its token, logs and metrics.

use std::sync::Arc;

use api::{
    json_record::{FieldError, namespace},
    rpc::span::{RequestSpan, SpanContext, SpanResult, SpanSubject},
};
use axum::{
    body::Body,
    extract::{MatchedPath, Request},
    handler::Handler,
    http::Response,
};
use futures::future::BoxFuture;
use tokio::time::Instant;
use tracing::{Instrument, debug, warn};

use super::{
    access::{self, Required},
    context::{HttpState, RequestContext, TRACEPARENT_HEADER, find_header},
    error::RequestError,
    reply::{ApiReply, ApiResult, ResponseOptions},
    rules::is_read,
    unsupported, warnings, write_params,
};

/// A handler and the access that it requires. It implements axum's [`Handler`] itself, because axum would
/// wrap each request to a closure in another future.
#[derive(Clone)]
pub(super) struct Endpoint {
    required: Required,
    handler: Arc<dyn Fn(RequestContext) -> BoxFuture<'static, ApiResult> + Send + Sync>,
}

impl Endpoint {
    pub(super) fn new<F>(
        required: Required,
        handler: impl Fn(RequestContext) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = ApiResult> + Send + 'static,
    {
        Self { required, handler: Arc::new(move |cx| Box::pin(handler(cx))) }
    }
}

impl Handler<(), Arc<HttpState>> for Endpoint {
    type Future = BoxFuture<'static, Response<Body>>;

    /// Handles a request within its spans.
    fn call(self, request: Request, state: Arc<HttpState>) -> Self::Future {
        let cx = RequestContext::new(&state, request);
        let log_span = cx.trace_id.span();
        let exported_span = start_span(&cx);
        Box::pin(exported_span.run(handle(self, state, cx).instrument(log_span), span_result))
    }
}

/// Checks the access, runs the handler, and records metrics.
async fn handle(endpoint: Endpoint, state: Arc<HttpState>, cx: RequestContext) -> Response<Body> {
    let began = Instant::now();
    let agent = &state.agent;
    let method = cx.parts.method.clone();
    let uri = cx.parts.uri.clone();
    let client = cx.peer().cloned();
    // Log only the path, because parameters may contain tokens.
    let path = unsupported::legacy_acl_endpoint(uri.path()).unwrap_or(uri.path());
    debug!(%method, path, client = client.as_ref().map(display), "HTTP request");
    let access = endpoint.required.access(&cx);
    let allowed = match (check_rules(&state, &cx, path), &access) {
        (Ok(()), Some(access)) => Box::pin(access.check()).await,
        (checked, _) => checked,
    };
    let options = ResponseOptions::from_request(&cx);
    let blocking = cx.query.has("index");
    let trace = cx.trace_id;
    let ignored = cx.ignored.clone();
    let outcome = match allowed {
        Ok(()) => (endpoint.handler)(cx).await,
        Err(failure) => Err(failure),
    };
    let outcome = outcome.map(|reply| {
        let Some(warning) = warnings::describe(&ignored) else { return reply };
        if state.logged_warnings.admit(&warning, began) {
            warn!(%method, path, client = client.as_ref().map(display), %warning, "a part of a request has no effect");
        }
        reply.with_warning(&warning)
    });
    let reply = outcome.unwrap_or_else(|failure| {
        if failure.status.is_server_error() {
            let client = client.as_ref().map(tracing::field::display);
            let error = &failure.text;
            if state.logged_failures.admit(error, Instant::now()) {
                warn!(%method, path, client, %trace, %error, "request failed");
            } else {
                debug!(%method, path, client, %trace, %error, "request failed");
            }
        }
        ApiReply::from(failure)
    });
    let reply = match access {
        Some(access) => reply.while_permitted(access),
        None => reply,
    };
    let response = options.respond(reply, &state.compressors);
    debug!(status = response.status().as_u16(), took = ?began.elapsed(), "HTTP answer");
    agent.metrics.count_response(response.status().as_u16(), (!blocking).then(|| began.elapsed()));
    response
}

/// Checks what the configuration permits, whatever the token is.
fn check_rules(state: &HttpState, cx: &RequestContext, path: &str) -> Result<(), RequestError> {
    let method = &cx.parts.method;
    state.rules.check(method, path, cx.peer())?;
    state.check_host(&cx.parts.headers)?;
    check_namespace(cx)?;
    if !is_read(method) {
        state.origins.sender(&cx.parts.headers)?;
        write_params::check(cx, path)?;
    }
    access::check_enabled(&state.agent, path)
}

fn check_namespace(cx: &RequestContext) -> Result<(), FieldError> {
    for name in ["x-consul-namespace", "x-consul-partition"] {
        if let Some(value) = find_header(&cx.parts.headers, name) {
            namespace::check(name, &String::from_utf8_lossy(value.as_bytes()))?;
        }
    }
    let mut selectors = cx.query.pairs().filter(|(name, _)| matches!(*name, "ns" | "partition"));
    selectors.try_for_each(|(name, value)| namespace::check(name, value))
}

/// Starts the span of a request for the export of traces. Its parent is the client's span, if the request has a
/// `traceparent`.
fn start_span(cx: &RequestContext) -> RequestSpan {
    let headers = &cx.parts.headers;
    let parent = find_header(headers, TRACEPARENT_HEADER).and_then(|header| header.to_str().ok());
    RequestSpan::start(cx.trace_id, parent.and_then(SpanContext::parse), || {
        let route = cx.parts.extensions.get::<MatchedPath>().map(|path| path.as_str().to_owned());
        SpanSubject::Http { method: cx.parts.method.to_string(), route }
    })
}

fn span_result(response: &Response<Body>) -> SpanResult {
    let status = response.status();
    SpanResult {
        http_status: Some(status.as_u16()),
        error: status.is_server_error().then(|| status.as_str().to_owned()),
    }
}
