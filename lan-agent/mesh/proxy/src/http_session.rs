//! Serves the HTTP/1.1 and HTTP/2 connections of clients, of an ingress gateway, or of a sidecar
//! whose upstream has routes.
//!
//! | status of the proxy | cause |
//! | --- | --- |
//! | 400, 405 | no valid host; `CONNECT` |
//! | 403 | an intention denies the proxy |
//! | 404 | no route for the host |
//! | 501 | a transfer coding other than `chunked` |
//! | 502 | the instances failed |
//! | 503 | no healthy instance |
//! | 504 | no instance accepted a connection, or responded, in time |

use std::{convert::Infallible, net::IpAddr, pin::pin, sync::Arc};

use api::http_route::HeaderChanges;
use bytes::Bytes;
use discovery::ingress_ports::HEAD_TIMEOUT;
use futures::future::{BoxFuture, OptionFuture};
use host::connection_activity::ConnectionActivity;
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::{
    Method, Request, Response, StatusCode, Version,
    body::Incoming,
    header::{CONTENT_TYPE, HeaderValue, UPGRADE},
    http::uri::Authority,
    service::service_fn,
    upgrade::{self, OnUpgrade},
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use parking_lot::Mutex;
use tracing::debug;

use crate::{
    access_log::{AccessRecord, FAILURE, INSTANCE, SERVICE},
    chain_upstream::ChainUpstream,
    context::Context,
    error::ConnectionError,
    http_body::StreamTimer,
    http_exchange::RequestLease,
    http_headers as headers,
    http_router::{self, RequestOrigin},
    pool_cache::CachedPool,
    socket::Socket,
};

const OTHER_CODING: &str = "Transfer-Encoding must be chunked: use Content-Encoding to compress";

/// Longest head of a request.
const HEAD_LEN_MAX: u32 = 64 << 10;

pub(crate) type ResponseBody = BoxBody<Bytes, ConnectionError>;

/// An answer of the proxy itself.
pub(crate) struct Rejection(pub(crate) StatusCode, pub(crate) String);

/// The services of a port.
pub(crate) trait HttpPort: Send + Sync + 'static {
    /// Whether its clients are outside of the mesh.
    const IS_INGRESS: bool;

    fn context(&self) -> &Context;

    /// Returns the upstream for a host, and how the port changes its messages.
    fn upstream(
        self: &Arc<Self>,
        host: &Authority,
    ) -> Result<(Arc<ChainUpstream>, HeaderChanges), Rejection>;
}

/// A connection of a client.
struct Session<P> {
    port: Arc<P>,
    client: IpAddr,
    /// Takes over the connection after an upgrade.
    tunnel: Mutex<Option<BoxFuture<'static, ()>>>,
}

pub(crate) async fn serve(port: Arc<impl HttpPort>, socket: Socket, client: IpAddr) {
    let session = Arc::new(Session { port, client, tunnel: Mutex::default() });
    let forward = |request, record| {
        let session = session.clone();
        async move { session.forward(request, &record).await }
    };
    if serve_requests(session.port.context(), socket, client, forward).await {
        let tunnel = session.tunnel.lock().take();
        OptionFuture::from(tunnel).await;
    }
}

/// Answers and logs the requests of a connection. Returns whether it has ended without an error.
pub(crate) async fn serve_requests<F>(
    context: &Context,
    mut socket: Socket,
    client: IpAddr,
    forward: impl Fn(Request<Incoming>, AccessRecord) -> F,
) -> bool
where
    F: Future<Output = Result<Response<ResponseBody>, Rejection>> + Send + 'static,
{
    let activity = ConnectionActivity::new();
    let confirmation = std::mem::take(&mut socket.confirmation);
    let service = service_fn(|request| {
        confirmation.confirm();
        let record = context.access_log.begin(client);
        let active = activity.begin();
        describe(&record, &request);
        let forwarding = forward(request, record.clone());
        async move {
            let response = forwarding.await.unwrap_or_else(Rejection::into_response);
            record.add("RESPONSE_CODE", response.status().as_u16().into());
            record.set_headers("RESP", response.headers());
            Ok::<_, Infallible>(active.until_end_of(response))
        }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(HEAD_LEN_MAX as usize);
    builder.http2().max_header_list_size(HEAD_LEN_MAX);
    let mut connection =
        pin!(builder.serve_connection_with_upgrades(TokioIo::new(socket), service));
    let stopping = &context.stopping;
    let serving = async {
        if let Some(outcome) = stopping.run_until_cancelled(connection.as_mut()).await {
            return outcome;
        }
        connection.as_mut().graceful_shutdown();
        connection.await
    };
    let outcome = activity.unless_idle(HEAD_TIMEOUT, serving).await;
    outcome.is_some_and(|it| {
        it.inspect_err(|error| debug!(%client, %error, "HTTP connection failed")).is_ok()
    })
}

fn describe(record: &AccessRecord, request: &Request<Incoming>) {
    record.set(SERVICE, "-");
    record.set("PROTOCOL", format_args!("{:?}", request.version()));
    record.set("REQ(:METHOD)", request.method());
    record.set("REQ(:PATH)", request.uri().path_and_query().map_or("", |it| it.as_str()));
    record.set_headers("REQ", request.headers());
}

/// The port of a sidecar for one upstream.
impl HttpPort for ChainUpstream {
    const IS_INGRESS: bool = false;

    fn context(&self) -> &Context {
        &self.source.context
    }

    fn upstream(self: &Arc<Self>, _: &Authority) -> Result<(Arc<Self>, HeaderChanges), Rejection> {
        Ok((self.clone(), HeaderChanges::default()))
    }
}

impl<P: HttpPort> Session<P> {
    async fn forward(
        &self,
        request: Request<Incoming>,
        record: &AccessRecord,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let (mut head, body) = request.into_parts();
        if head.method == Method::CONNECT {
            let text = "CONNECT is not supported".to_owned();
            return Err(Rejection(StatusCode::METHOD_NOT_ALLOWED, text));
        }
        if headers::has_other_coding(&head.headers) {
            return Err(Rejection(StatusCode::NOT_IMPLEMENTED, OTHER_CODING.to_owned()));
        }
        let invalid = |text: &str| Rejection(StatusCode::BAD_REQUEST, text.to_owned());
        let authority =
            headers::authority(&head).ok_or_else(|| invalid("expected one valid host"))?;
        record.set("REQ(:AUTHORITY)", &authority);
        let (upstream, changes) = self.port.upstream(&authority)?;
        record.set(SERVICE, &upstream.plan.chain.service);
        let upgrade = headers::requested_upgrade(&head).zip(head.extensions.remove::<OnUpgrade>());
        let origin = RequestOrigin {
            authority: &authority,
            outsider: P::IS_INGRESS.then_some(self.client),
            upgrade: upgrade.as_ref().map(|(protocol, _)| protocol),
            headers: &changes,
            record,
        };
        match http_router::send(&upstream, Request::from_parts(head, body), origin).await {
            Ok((response, lease, timer)) => {
                record.set(INSTANCE, &lease.member.endpoint().addr);
                self.respond(response, lease, timer, upgrade.map(|(_, client)| client))
            }
            Err(error) => {
                let context = self.port.context();
                let service = &upstream.plan.chain.service;
                if upstream.was_ever_filled() || !P::IS_INGRESS {
                    context.record_failure(service, self.client, &error);
                } else {
                    context.record_unknown_name(authority.host(), self.client);
                }
                record.set(FAILURE, error.reason());
                Err(Rejection::of(service, &error))
            }
        }
    }

    fn respond(
        &self,
        mut response: Response<Incoming>,
        lease: RequestLease,
        timer: Arc<StreamTimer>,
        client: Option<OnUpgrade>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        prepare_response(&mut response)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response.map(|body| timer.response(body, lease).boxed()));
        }
        let Some(client) = client.filter(|_| response.headers().contains_key(UPGRADE)) else {
            return Err(Rejection(StatusCode::BAD_GATEWAY, "unexpected upgrade".to_owned()));
        };
        let server = upgrade::on(&mut response);
        *self.tunnel.lock() = Some(Box::pin(async move {
            if let Ok((client, server)) = tokio::try_join!(client, server) {
                lease.member.copy(TokioIo::new(client), TokioIo::new(server)).await;
            }
        }));
        Ok(response.map(|body| timer.response(body, ()).boxed()))
    }
}

/// Rewrites the head of the response of an instance for the client.
pub(crate) fn prepare_response(response: &mut Response<Incoming>) -> Result<(), Rejection> {
    if headers::has_other_coding(response.headers()) {
        return Err(Rejection(StatusCode::BAD_GATEWAY, OTHER_CODING.to_owned()));
    }
    let names_protocol = [StatusCode::SWITCHING_PROTOCOLS, StatusCode::UPGRADE_REQUIRED]
        .contains(&response.status());
    let protocol = response.headers().get(UPGRADE).filter(|_| names_protocol).cloned();
    headers::remove_hop_by_hop(response.headers_mut());
    *response.version_mut() = Version::HTTP_11;
    if let Some(protocol) = protocol {
        headers::set_upgrade(response.headers_mut(), protocol);
    }
    Ok(())
}

impl Rejection {
    /// Clients may be outside of the mesh: the details are only in the log.
    pub(crate) fn of(service: &str, error: &ConnectionError) -> Self {
        let (status, reason) = match error {
            ConnectionError::Denied | ConnectionError::SourceDenied(_) => {
                (StatusCode::FORBIDDEN, "denied by an intention")
            }
            ConnectionError::NoInstance | ConnectionError::NotLoaded => {
                (StatusCode::SERVICE_UNAVAILABLE, "no healthy instance")
            }
            ConnectionError::NotExposed => (StatusCode::NOT_FOUND, "no route"),
            ConnectionError::Timeout(_) => (StatusCode::GATEWAY_TIMEOUT, "no instance responds"),
            ConnectionError::Connect(_)
            | ConnectionError::Certificate(_)
            | ConnectionError::Handshake(_)
            | ConnectionError::Exchange(_)
            | ConnectionError::Unavailable => (StatusCode::BAD_GATEWAY, "the connection failed"),
        };
        Self(status, format!("service {service}: {reason}"))
    }

    fn into_response(self) -> Response<ResponseBody> {
        let Self(status, text) = self;
        let mut response =
            Response::new(Full::from(text + "\n").map_err(|never| match never {}).boxed());
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        response
    }
}
