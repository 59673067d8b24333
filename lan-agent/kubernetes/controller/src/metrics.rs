//! Serves the controller's metrics to Prometheus, and its readiness to the kubelet.

use std::{
    convert::Infallible,
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use hyper::{
    Request, Response, StatusCode,
    body::Incoming,
    header::{CONTENT_TYPE, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use tokio::{
    net::TcpListener,
    task::JoinSet,
    time::{sleep, timeout},
};
use tracing::warn;

pub(crate) const PORT: u16 = 9500;

/// Only Prometheus and the kubelet connect, each for one short request.
const CONNECTIONS_MAX: usize = 64;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Metrics {
    /// Whether this replica leads, or could take over.
    pub(crate) is_ready: AtomicBool,
    pub(crate) leader: AtomicUsize,
    pub(crate) confirmed: AtomicUsize,
    pub(crate) connected: AtomicUsize,
    pub(crate) services: AtomicUsize,
    pub(crate) importing: AtomicUsize,
    pub(crate) warnings: AtomicUsize,
}

impl Metrics {
    fn answer(&self, request: &Request<Incoming>) -> Response<String> {
        if request.uri().path() != "/ready" {
            return self.page();
        }
        if self.is_ready.load(Relaxed) {
            return Response::new("ready\n".into());
        }
        let mut failure = Response::new("cannot take part in the election: read the log\n".into());
        *failure.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        failure
    }

    fn page(&self) -> Response<String> {
        let gauges = [
            ("leader", &self.leader, "1 if this replica leads and has listed the Services."),
            ("connected", &self.connected, "1 if the last read of the catalog has succeeded."),
            ("confirmed", &self.confirmed, "1 while the lease on the exports is renewed."),
            ("services", &self.services, "Annotated Services."),
            ("importing", &self.importing, "Services with imported endpoints."),
            ("warnings", &self.warnings, "Problems that were reported as Events, and still exist."),
        ];
        let lines = gauges.map(|(name, value, help)| {
            let name = format!("causeway_controller_{name}");
            format!("# HELP {name} {help}\n# TYPE {name} gauge\n{name} {}\n", value.load(Relaxed))
        });
        let mut page = Response::new(lines.concat());
        page.headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
        page
    }
}

pub(crate) async fn serve(listener: TcpListener, metrics: Arc<Metrics>) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        match listener.accept().await {
            Ok((stream, _)) => {
                let metrics = Arc::clone(&metrics);
                let answer =
                    service_fn(move |request| ready(Ok::<_, Infallible>(metrics.answer(&request))));
                let connection = http1::Builder::new()
                    .keep_alive(false)
                    .serve_connection(TokioIo::new(stream), answer);
                connections.spawn(timeout(CONNECTION_TIMEOUT, connection));
            }
            Err(error) => {
                warn!(%error, "cannot accept a connection for metrics");
                sleep(CONNECTION_TIMEOUT).await;
            }
        }
    }
}
