//! Serves the metrics of the process to Prometheus.

use std::{convert::Infallible, net::IpAddr, sync::Arc};

use bytes::Bytes;
use discovery::ingress_ports::HEAD_TIMEOUT;
use host::{connection_activity::ConnectionActivity, metrics::MetricsRegistry};
use http_body_util::Full;
use hyper::{
    Request, Response, StatusCode,
    body::Incoming,
    header::{CONTENT_TYPE, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use tracing::debug;

use crate::socket::Socket;

pub(crate) async fn serve(registry: Arc<MetricsRegistry>, mut socket: Socket, client: IpAddr) {
    let activity = ConnectionActivity::new();
    let confirmation = std::mem::take(&mut socket.confirmation);
    let service = service_fn(|request| {
        confirmation.confirm();
        let _active = activity.begin();
        std::future::ready(Ok::<_, Infallible>(answer(&registry, &request)))
    });
    let connection = http1::Builder::new().serve_connection(TokioIo::new(socket), service);
    if let Some(Err(error)) = activity.unless_idle(HEAD_TIMEOUT, connection).await {
        debug!(%client, %error, "request for metrics failed");
    }
}

fn answer(registry: &MetricsRegistry, request: &Request<Incoming>) -> Response<Full<Bytes>> {
    let (status, text) = match request.uri().path() {
        "/metrics" => (StatusCode::OK, registry.prometheus()),
        _ => (StatusCode::NOT_FOUND, "the metrics are at /metrics\n".to_owned()),
    };
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static("text/plain; version=0.0.4");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}
