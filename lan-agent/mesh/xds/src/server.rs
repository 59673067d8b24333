//! The gRPC interface of an agent (`ports.grpc`, `ports.grpc_tls`): its connections and its three methods.
//!
//! Clients send their token as `x-consul-token`. When the agent stops, all connections close at once,
//! because streams never end by themselves.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    marker::PhantomData,
    sync::Arc,
    time::Duration,
};

use api::acl::Secret;
use client::exchange::IoStream;
use futures::{StreamExt, future::join_all, stream::BoxStream};
use host::{
    connection_activity::ConnectionActivity,
    connection_slots::{Confirmation, ConnectionSlots},
};
use hyper::{Request, Response, body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use lan_agent::{
    Agent,
    agent::mesh::envoy_support::GrpcPorts,
    http::listen::{BoundAddress, HttpBindError, HttpListener, IncomingConnection, ListenConfig},
    limits,
};
use tokio::{sync::mpsc, task::JoinSet, time::sleep};
use tokio_util::task::AbortOnDropHandle;
use tonic::{
    Code, Status, Streaming,
    body::Body,
    server::{Grpc, StreamingService},
};
use tonic_prost::ProstCodec;
use tracing::{debug, info, warn};

use crate::{
    failure_logs, load_reports,
    proxies::Proxies,
    session::{self, Responses, START_TIMEOUT},
};

const DELTA_METHOD: &str =
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources";
const LOAD_METHOD: &str = "/envoy.service.load_stats.v3.LoadReportingService/StreamLoadStats";
const LOG_METHOD: &str = "/envoy.service.accesslog.v3.AccessLogService/StreamAccessLogs";

/// Limit for the streams of one connection. Envoy opens up to four.
const STREAMS_MAX: u32 = 16;

/// A connection is closed if a ping after this time gets no answer within the same time.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// Longest request: the names and versions of all resources of a large gateway.
const REQUEST_LEN_MAX: usize = 16 << 20;

/// Delay after a failed accept, which is usually caused by a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The open listeners.
pub struct XdsServer {
    listeners: Vec<HttpListener>,
    ports: GrpcPorts,
}

/// A method with a stream in each direction.
struct Method<F, Sent>(Arc<Proxies>, F, PhantomData<fn() -> Sent>);

impl XdsServer {
    /// Opens the listeners.
    pub fn bind(listen: &[ListenConfig]) -> Result<Self, HttpBindError> {
        let mut server = Self { listeners: Vec::new(), ports: GrpcPorts::default() };
        for listen in listen {
            let (listener, address) = HttpListener::bind(listen)?;
            info!(%address, "serving Envoy over gRPC");
            match address {
                BoundAddress::Http(addr) => server.ports.plaintext = Some(addr.port()),
                BoundAddress::Https(addr) => server.ports.tls = Some(addr.port()),
                BoundAddress::Unix(_) => server.ports.has_socket = true,
            }
            server.listeners.push(listener);
        }
        Ok(server)
    }

    pub fn ports(&self) -> GrpcPorts {
        self.ports
    }

    /// Serves until the agent stops.
    pub async fn run(self, agent: Arc<Agent>) {
        if self.listeners.is_empty() {
            return;
        }
        let proxies = Arc::new(Proxies::new(agent.clone()));
        let slots = ConnectionSlots::new(limits::grpc_connections());
        let accepting = self.listeners.iter().map(|it| accept(&proxies, &slots, it));
        agent.stopping().run_until_cancelled(join_all(accepting)).await;
    }
}

async fn accept(proxies: &Arc<Proxies>, slots: &ConnectionSlots, listener: &HttpListener) {
    let mut connections = JoinSet::new();
    loop {
        let (incoming, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "could not accept a gRPC connection");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        let Some(slot) = slots.take().await else {
            host::metrics::count_overflow("grpc_connections");
            if proxies.should_warn("connections") {
                warn!(
                    "gRPC connection rejected: too many are open; raise the limit for open files"
                );
            }
            continue;
        };
        let proxies = proxies.clone();
        let confirmation = slot.confirmation();
        connections.spawn(slot.run(async move {
            if let Err(error) = serve_connection(&proxies, incoming, confirmation).await {
                debug!(%peer, error = format!("{error:#}"), "gRPC connection ended");
            }
        }));
    }
}

async fn serve_connection(
    proxies: &Arc<Proxies>,
    incoming: IncomingConnection,
    confirmation: Confirmation,
) -> anyhow::Result<()> {
    let stream: Box<dyn IoStream> = match incoming {
        IncomingConnection::Unix(stream) => Box::new(stream),
        IncomingConnection::Tcp(stream, acceptor) => {
            stream.set_nodelay(true)?;
            match acceptor {
                None => Box::new(stream),
                Some(acceptor) => Box::new(acceptor.accept(stream).await.inspect_err(|error| {
                    if proxies.should_warn("handshake") {
                        warn!(%error, "TLS handshake of a gRPC client failed");
                    }
                })?),
            }
        }
    };
    let activity = ConnectionActivity::new();
    let service = service_fn(|request| {
        confirmation.confirm();
        let proxies = proxies.clone();
        let active = activity.begin();
        async move { Ok::<_, Infallible>(active.until_end_of(route(proxies, request).await)) }
    });
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.timer(TokioTimer::new()).max_concurrent_streams(STREAMS_MAX);
    builder.keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_INTERVAL);
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    Ok(activity.unless_idle(START_TIMEOUT, connection).await.transpose().map(drop)?)
}

async fn route(proxies: Arc<Proxies>, request: Request<Incoming>) -> Response<Body> {
    match request.uri().path() {
        DELTA_METHOD => grpc().streaming(Method(proxies, session::serve, PhantomData), request).await,
        LOAD_METHOD => grpc().streaming(Method(proxies, load_reports::serve, PhantomData), request).await,
        LOG_METHOD => grpc().streaming(Method(proxies, failure_logs::serve, PhantomData), request).await,
        path => Status::unimplemented(format!(
            "{path} is not supported: Causeway only serves incremental xDS (DELTA_GRPC) and load reports"
        ))
        .into_http(),
    }
}

fn grpc<Sent, Received>() -> Grpc<ProstCodec<Sent, Received>>
where
    Sent: prost::Message + 'static,
    Received: prost::Message + Default + 'static,
{
    Grpc::new(ProstCodec::new()).max_decoding_message_size(REQUEST_LEN_MAX)
}

/// A call runs as a task of its own, which ends with the stream of responses.
impl<Received, Sent, F, Serving> StreamingService<Received> for Method<F, Sent>
where
    Sent: Send + 'static,
    F: Fn(Arc<Proxies>, Secret, Streaming<Received>, Responses<Sent>) -> Serving,
    Serving: Future<Output = Result<(), Status>> + Send + 'static,
{
    type Response = Sent;
    type ResponseStream = BoxStream<'static, Result<Sent, Status>>;
    type Future = Ready<Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<Received>>) -> Self::Future {
        let Self(proxies, serve, _) = self;
        let token = request.metadata().get("x-consul-token").and_then(|token| token.to_str().ok());
        let token = Secret::new(token.unwrap_or_default());
        let (sender, mut receiver) = mpsc::channel(1);
        let serving = serve(proxies.clone(), token, request.into_inner(), sender.clone());
        let proxies = proxies.clone();
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let Err(status) = serving.await else { return };
            if [Code::NotFound, Code::PermissionDenied, Code::FailedPrecondition]
                .contains(&status.code())
            {
                proxies.metrics.refused.increment(1);
                if proxies.should_warn(status.message()) {
                    warn!(reason = status.message(), "Envoy refused");
                }
            }
            let _is_gone = sender.send(Err(status)).await;
        }));
        let responses =
            futures::stream::poll_fn(move |context| (&task, receiver.poll_recv(context)).1);
        ready(Ok(tonic::Response::new(responses.boxed())))
    }
}
