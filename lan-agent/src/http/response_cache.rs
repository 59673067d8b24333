//! Answers a repeated read at a server with the finished response, before any parsing and routing.
//!
//! ```text
//! GET ──▶ slot ──┬─ the same request, and its receipt holds ──▶ the response
//!                ├─ seen before ──▶ router ──▶ cache the response if the handler has left a receipt
//!                └─ otherwise ────▶ router
//! ```
//!
//! A request consists of its target and all headers, so nothing needs to know which of them matter. A
//! [`ReadReceipt`] is taken before the read and checked before each use, so a change needs no
//! invalidation. Each request has one slot; another one only takes it if it comes twice in a row.

use std::{
    hash::BuildHasher,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use api::{acl::Secret, rpc::span};
use arc_swap::ArcSwapOption;
use axum::{
    body::Body,
    http::{HeaderMap, Method, Request, Response, StatusCode},
};
use bytes::Bytes;
use foldhash::quality::FixedState;
use futures::future::{BoxFuture, Either, ready};
use http_body_util::BodyExt;
use hyper::body::Body as _;
use parking_lot::Mutex;
use primitives::duration;
use tokio::time::Instant;
use tracing::debug;

use super::{
    context::TRACE_HEADER,
    reply::{KNOWN_LEADER, LAST_CONTACT},
};
use crate::{agent::Agent, servers::rpc_client::ReadReceipt};

const SLOTS: usize = 1024;

/// Longest target with all headers.
const REQUEST_LEN_MAX: usize = 1024;

/// Sending a longer body costs more than the router. The cache has at most 18 MiB.
const BODY_LEN_MAX: u64 = 16 << 10;

pub(super) struct ResponseCache {
    agent: Arc<Agent>,
    slots: Box<[Slot]>,
}

#[derive(Default)]
struct Slot {
    /// The hash of the last request that has found no response here.
    missed: AtomicU64,
    response: ArcSwapOption<CachedResponse>,
}

struct CachedResponse {
    request: Vec<u8>,
    source: ResponseSource,
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

/// The only read that a response depends on.
pub(super) struct ResponseSource {
    pub(super) receipt: Box<dyn ReadReceipt>,
    /// The default token of the agent, if the read has used it.
    pub(super) default_token: Option<Secret>,
}

/// In the extensions of a request whose response would be cached.
#[derive(Clone, Default)]
pub(super) struct WantedSource(pub(super) Arc<Mutex<Option<ResponseSource>>>);

impl ResponseCache {
    /// Returns `None` on a client agent.
    pub(super) fn new(agent: &Arc<Agent>) -> Option<Arc<Self>> {
        agent.rpc_client.server()?;
        let slots = (0..SLOTS).map(|_| Slot::default()).collect();
        Some(Arc::new(Self { agent: agent.clone(), slots }))
    }

    /// Answers a request as `route` would.
    pub(super) fn answer<B: Send + 'static, F: Future<Output = Response<Body>> + Send + 'static>(
        self: &Arc<Self>,
        mut request: Request<B>,
        route: impl FnOnce(Request<B>) -> F + Send + 'static,
    ) -> Either<F, BoxFuture<'static, Response<Body>>> {
        let Some(key) = key(&request) else { return Either::Left(route(request)) };
        // Fixed hash keys are safe here: a collision only sends a request to the router.
        let hash = FixedState::default().hash_one(&key);
        let index = hash as usize % SLOTS;
        let slot = &self.slots[index];
        let began = Instant::now();
        let cached = slot.response.load();
        if let Some(cached) = cached.as_ref().filter(|cached| cached.request == key) {
            if let Some(age) = self.check(cached) {
                debug!(path = request.uri().path(), "HTTP request found in the response cache");
                let Some(confirmed) = cached.source.receipt.confirmation() else {
                    return Either::Right(Box::pin(ready(self.repeat(cached, age, began))));
                };
                let cache = self.clone();
                let cached = cached.clone();
                return Either::Right(Box::pin(async move {
                    match confirmed.await.then(|| cache.check(&cached)).flatten() {
                        Some(age) => cache.repeat(&cached, age, began),
                        None => route(request).await,
                    }
                }));
            }
            slot.response.store(None);
        }
        if slot.missed.swap(hash, Relaxed) != hash {
            return Either::Left(route(request));
        }
        slot.missed.store(0, Relaxed);
        let cache = self.clone();
        let source = WantedSource::default();
        request.extensions_mut().insert(source.clone());
        let routed = route(request);
        Either::Right(Box::pin(async move { cache.store(index, key, source, routed.await).await }))
    }

    /// Returns the age of the state if the response is still right.
    fn check(&self, cached: &CachedResponse) -> Option<Duration> {
        let ResponseSource { receipt, default_token } = &cached.source;
        let is_default = |token: &Secret| *token == self.agent.config.tokens.current().default;
        receipt.check().filter(|_| default_token.as_ref().is_none_or(is_default))
    }

    fn repeat(&self, cached: &CachedResponse, age: Duration, began: Instant) -> Response<Body> {
        let mut response = cached.response();
        if let Some(last_contact) = response.headers_mut().get_mut(LAST_CONTACT) {
            *last_contact = duration::millis(age).into();
        }
        cached.source.receipt.count();
        let metrics = &self.agent.metrics;
        metrics.http_repeated.increment(1);
        metrics.count_response(cached.status.as_u16(), Some(began.elapsed()));
        response
    }

    async fn store(
        &self,
        index: usize,
        request: Vec<u8>,
        WantedSource(source): WantedSource,
        response: Response<Body>,
    ) -> Response<Body> {
        let is_wanted = matches!(response.status(), StatusCode::OK | StatusCode::NOT_FOUND)
            && response.body().size_hint().exact().is_some_and(|len| len <= BODY_LEN_MAX)
            && !response.headers().contains_key(TRACE_HEADER)
            && response.headers().get(KNOWN_LEADER).is_some_and(|it| it == "true");
        let Some(source) = source.lock().take().filter(|_| is_wanted) else { return response };
        let (head, body) = response.into_parts();
        // The copy does not hold on to a buffer or a permit.
        let body = body.collect().await.expect("the body is in memory").to_bytes().to_vec().into();
        let cached =
            CachedResponse { request, source, status: head.status, headers: head.headers, body };
        let response = cached.response();
        if self.check(&cached).is_some() {
            self.slots[index].response.store(Some(Arc::new(cached)));
        }
        response
    }
}

impl CachedResponse {
    fn response(&self) -> Response<Body> {
        let mut response = Response::new(Body::from(self.body.clone()));
        (*response.status_mut(), *response.headers_mut()) = (self.status, self.headers.clone());
        response
    }
}

/// Returns the target and the headers; `None` if the request needs the router. Spans show each of its steps.
fn key<B>(request: &Request<B>) -> Option<Vec<u8>> {
    if request.method() != Method::GET || span::are_exported() {
        return None;
    }
    let mut key = Vec::with_capacity(256);
    key.extend_from_slice(request.uri().path_and_query()?.as_str().as_bytes());
    for (name, value) in request.headers() {
        // None of these can contain a line break.
        for part in [name.as_str().as_bytes(), value.as_bytes()] {
            key.push(b'\n');
            key.extend_from_slice(part);
        }
    }
    (key.len() <= REQUEST_LEN_MAX).then_some(key)
}
