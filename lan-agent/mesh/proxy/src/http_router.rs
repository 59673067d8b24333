//! Sends an HTTP request along the routes of a discovery chain.
//!
//! ```text
//! first route that matches ─▶ a split with healthy instances ─▶ path, headers ─▶ send, repeat
//! ```
//!
//! Headers are changed in Envoy's order: by the split, by the route, by the ingress gateway.

use std::{
    net::IpAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use api::{
    discovery_chain::Route,
    http_route::{HeaderChanges, RoutedRequest},
};
use bytes::Bytes;
use http_body_util::{Either, Empty};
use hyper::{
    HeaderMap, Request, Response, Version,
    body::{Body, Incoming},
    header::{CONTENT_TYPE, HeaderValue},
    http::{request, uri::Authority},
};

use crate::{
    access_log::AccessRecord,
    chain_upstream::{ChainUpstream, Reach},
    error::ConnectionError,
    http_body::{StreamTimer, TimedBody},
    http_exchange::{AwaitedResponse, HttpUpstream, RequestLease},
    http_headers as headers,
    pool_cache::CachedPool,
    usage::Outcome,
};

/// What a listener knows about a request, in addition to its content.
pub(crate) struct RequestOrigin<'a> {
    pub(crate) authority: &'a Authority,
    /// The client of an ingress gateway; `None` for the service of a sidecar.
    pub(crate) outsider: Option<IpAddr>,
    /// The protocol that the client wants to switch to.
    pub(crate) upgrade: Option<&'a HeaderValue>,
    pub(crate) headers: &'a HeaderChanges,
    pub(crate) record: &'a AccessRecord,
}

struct Head<'a>(&'a request::Parts, &'a Authority);

/// The caller keeps the lease until the body of the response has ended.
pub(crate) async fn send(
    upstream: &ChainUpstream,
    request: Request<Incoming>,
    origin: RequestOrigin<'_>,
) -> Result<(Response<Incoming>, RequestLease, Arc<StreamTimer>), ConnectionError> {
    let (mut head, body) = request.into_parts();
    let targets = upstream.targets().await;
    if upstream.plan.reach == Reach::HttpInMesh && !targets.chain.protocol.is_http() {
        return Err(ConnectionError::NotExposed);
    }
    let matches = |it: &&Route| it.definition.matcher.http.matches(&Head(&head, origin.authority));
    let route = targets.chain.routes.iter().find(matches).or(targets.chain.routes.last());
    let route = route.ok_or(ConnectionError::NoInstance)?;
    let ticket = upstream.tickets.fetch_add(1, Relaxed);
    let (split, target) = targets.select(route, ticket).ok_or(ConnectionError::NoInstance)?;
    let needs_http2 = is_grpc(&head.headers) || split.target.protocol.is_http2();
    let version =
        if needs_http2 && origin.upgrade.is_none() { Version::HTTP_2 } else { Version::HTTP_11 };
    let path = route.definition.rewrite(head.uri.path());
    headers::rewrite_request(&mut head, origin.authority, path, origin.outsider, version)
        .map_err(|error| ConnectionError::Exchange(error.to_string()))?;
    let changes = [&split.headers, &route.definition.destination.headers, origin.headers];
    changes.iter().for_each(|it| headers::modify(&mut head.headers, &it.request_headers));
    if let Some(protocol) = origin.upgrade {
        headers::set_upgrade(&mut head.headers, protocol.clone());
    }
    let idle_timeout = route.definition.destination.idle_timeout;
    let timer = StreamTimer::new(idle_timeout, route.request_timeout(), origin.record.clone());
    let awaited = AwaitedResponse::default();
    let connect_timeout = upstream.connect_timeout(split);
    let sending =
        send_with_retries(target, route, head, timer.request(body), connect_timeout, &awaited);
    let outcome = timer.limit(sending).await;
    awaited.end(Outcome::Failed);
    // A client of an ingress gateway can send any name, which must not create a meter.
    let is_known = origin.outsider.is_none() || target.upstream.pool.was_ever_filled();
    if is_known && matches!(outcome, Err(ConnectionError::NoInstance | ConnectionError::NotLoaded))
    {
        upstream.count_without_instance(split);
    }
    let (mut response, lease) = outcome?;
    changes.iter().for_each(|it| headers::modify(response.headers_mut(), &it.response_headers));
    Ok((response, lease, timer))
}

/// Repeats a request without a body while the status of its response is a reason for that. Failed
/// connections are always tried again.
async fn send_with_retries(
    target: &Arc<HttpUpstream>,
    route: &Route,
    head: request::Parts,
    body: TimedBody<Incoming>,
    connect_timeout: Duration,
    awaited: &AwaitedResponse,
) -> Result<(Response<Incoming>, RequestLease), ConnectionError> {
    let destination = &route.definition.destination;
    if body.is_end_stream() {
        for _ in 0..destination.retries() {
            let request = Request::from_parts(head.clone(), Either::Right(Empty::<Bytes>::new()));
            let (response, lease) = target.send(request, connect_timeout, awaited).await?;
            if !destination.retries_status(response.status().as_u16()) {
                return Ok((response, lease));
            }
        }
    }
    target.send(Request::from_parts(head, Either::Left(body)), connect_timeout, awaited).await
}

fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    content_type == b"application/grpc" || content_type.starts_with(b"application/grpc+")
}

impl RoutedRequest for Head<'_> {
    fn method(&self) -> &str {
        self.0.method.as_str()
    }

    fn path(&self) -> &str {
        self.0.uri.path()
    }

    fn header(&self, name: &str) -> Option<String> {
        let Self(head, authority) = self;
        match &*name.to_ascii_lowercase() {
            "host" | ":authority" => Some(authority.to_string()),
            ":method" => Some(head.method.to_string()),
            ":path" => head.uri.path_and_query().map(ToString::to_string),
            name => {
                let values = head.headers.get_all(name).into_iter();
                let values: Vec<_> =
                    values.map(|it| String::from_utf8_lossy(it.as_bytes())).collect();
                (!values.is_empty()).then(|| values.join(","))
            }
        }
    }

    fn query_param(&self, name: &str) -> Option<&str> {
        let mut pairs =
            self.0.uri.query()?.split('&').map(|it| it.split_once('=').unwrap_or((it, "")));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
    }
}
