//! Serves the HTTP/1.1 and HTTP/2 connections of clients, and routes each request by its host.
//!
//! | status of the gateway | cause |
//! | --- | --- |
//! | 400, 405 | no valid host; `CONNECT` |
//! | 403 | an intention denies the gateway |
//! | 404 | no route for the host |
//! | 502 | the instances failed |
//! | 503 | no healthy instance |
//! | 504 | no instance accepted a connection in time |

use std::{
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Version,
    body::Incoming,
    header::{CONTENT_TYPE, HeaderValue, UPGRADE},
    service::service_fn,
    upgrade::{self, OnUpgrade},
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use parking_lot::Mutex;
use tracing::debug;

use super::{Ingress, headers, routes::IngressPort};
use crate::{error::ConnectionError, member::Lease, socket::Socket};

/// Time for the head of a request, also between requests. Longer than the minute for which load
/// balancers usually keep their connections.
const HEAD_TIMEOUT: Duration = Duration::from_secs(75);

/// Longest head of a request.
const HEAD_LEN_MAX: u32 = 64 << 10;

type ResponseBody = BoxBody<Bytes, hyper::Error>;

/// An answer of the gateway itself.
struct Rejection(StatusCode, String);

/// A connection of a client.
struct Session {
    ingress: Arc<Ingress>,
    port: SocketAddr,
    client: IpAddr,
    /// Takes over the connection after an upgrade.
    tunnel: Mutex<Option<BoxFuture<'static, ()>>>,
}

pub(super) async fn serve(
    listener: Arc<(Arc<Ingress>, SocketAddr)>,
    socket: Socket,
    client: IpAddr,
) {
    let (ingress, port) = (listener.0.clone(), listener.1);
    let session = Arc::new(Session { ingress, port, client, tunnel: Mutex::default() });
    let service = service_fn(|request| {
        let session = session.clone();
        async move {
            Ok::<_, Infallible>(
                session.forward(request).await.unwrap_or_else(Rejection::into_response),
            )
        }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    builder.http1().max_buf_size(HEAD_LEN_MAX as usize);
    builder.http2().max_header_list_size(HEAD_LEN_MAX);
    let mut connection =
        pin!(builder.serve_connection_with_upgrades(TokioIo::new(socket), service));
    let stopping = &session.ingress.source.context.stopping;
    let outcome = match stopping.run_until_cancelled(connection.as_mut()).await {
        Some(outcome) => outcome,
        None => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    let tunnel = session.tunnel.lock().take();
    match (outcome, tunnel) {
        (Ok(()), Some(tunnel)) => tunnel.await,
        (Ok(()), None) => {}
        (Err(error), _) => debug!(%client, %error, "HTTP connection failed"),
    }
}

impl Session {
    async fn forward(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let (mut head, body) = request.into_parts();
        if head.method == Method::CONNECT {
            return Err(Rejection(
                StatusCode::METHOD_NOT_ALLOWED,
                "CONNECT is not supported".into(),
            ));
        }
        let invalid = |text: &str| Rejection(StatusCode::BAD_REQUEST, text.to_owned());
        let authority =
            headers::authority(&head).ok_or_else(|| invalid("expected one valid host"))?;
        let Ingress { source, ports, defaults, domain, .. } = &*self.ingress;
        let target = match ports.get().await.get(&self.port) {
            Some(IngressPort::Http(routes)) => routes.resolve(authority.host(), domain),
            Some(IngressPort::Tcp(_)) | None => None,
        };
        let Some(target) = target else {
            source.context.metrics.failures.with(["", "unknown_name"]).increment(1);
            return Err(Rejection(
                StatusCode::NOT_FOUND,
                format!("no route for the host {authority}"),
            ));
        };
        let defaults = defaults.get().await;
        let upgrade = headers::requested_upgrade(&head).zip(head.extensions.remove::<OnUpgrade>());
        let needs_http2 = is_grpc(&head.headers) || defaults.speaks_http2(&target.service);
        let version =
            if needs_http2 && upgrade.is_none() { Version::HTTP_2 } else { Version::HTTP_11 };
        headers::rewrite_request(&mut head, &authority, self.client, version)
            .map_err(|error| invalid(&error.to_string()))?;
        if let Some((protocol, _)) = &upgrade {
            headers::set_upgrade(&mut head.headers, protocol.clone());
        }
        let upstream = self.ingress.upstream(&target, &defaults).ok_or_else(|| {
            Rejection(StatusCode::SERVICE_UNAVAILABLE, "too many different services".to_owned())
        })?;
        match upstream.send(Request::from_parts(head, body)).await {
            Ok((response, lease)) => {
                self.respond(response, lease, upgrade.map(|(_, client)| client))
            }
            Err(error) => {
                if upstream.upstream.pool.was_ever_filled() {
                    source.context.record_failure(&target.service, self.client, &error);
                } else {
                    source.context.record_unknown_name(authority.host(), self.client);
                }
                Err(Rejection::of(&target.service, &error))
            }
        }
    }

    fn respond(
        &self,
        mut response: Response<Incoming>,
        lease: Lease,
        client: Option<OnUpgrade>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let protocol = response.headers().get(UPGRADE).cloned();
        headers::remove_hop_by_hop(response.headers_mut());
        *response.version_mut() = Version::HTTP_11;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            // The closure keeps the lease as long as the body.
            let keep_lease = move |error| (&lease, error).1;
            return Ok(response.map(|body| body.map_err(keep_lease).boxed()));
        }
        let Some((client, protocol)) = client.zip(protocol) else {
            return Err(Rejection(StatusCode::BAD_GATEWAY, "unexpected upgrade".to_owned()));
        };
        headers::set_upgrade(response.headers_mut(), protocol);
        let server = upgrade::on(&mut response);
        *self.tunnel.lock() = Some(Box::pin(async move {
            if let Ok((client, server)) = tokio::try_join!(client, server) {
                lease.forward(TokioIo::new(client), TokioIo::new(server)).await;
            }
        }));
        Ok(response.map(BodyExt::boxed))
    }
}

impl Rejection {
    /// Clients are outside of the mesh: the details are only in the log.
    fn of(service: &str, error: &ConnectionError) -> Self {
        let (status, reason) = match error {
            ConnectionError::Denied | ConnectionError::SourceDenied(_) => {
                (StatusCode::FORBIDDEN, "denied by an intention")
            }
            ConnectionError::NoInstance | ConnectionError::NotLoaded => {
                (StatusCode::SERVICE_UNAVAILABLE, "no healthy instance")
            }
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

fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    content_type == b"application/grpc" || content_type.starts_with(b"application/grpc+")
}
