//! Accepts, limits and closes connections.
//!
//! A connection uses HTTP/1.1 or HTTP/2, detected from its first bytes, with or without TLS. It is
//! closed if the client is idle for [`IDLE_TIMEOUT`] ([`host::connection_activity`]) or reads nothing for
//! [`STALL_TIMEOUT`]. A client with too many connections gets status 429. If there are too many in
//! total, a new one displaces the oldest one without a request ([`host::connection_slots`]), or gets
//! status 503 if there is none. On the port of the health URL, 503 would move all traffic to another
//! datacenter, so a new connection displaces the oldest one there even if that has made requests.
//!
//! When the agent stops, the listeners close first. Connections end after their current request.
//! Those that remain after the grace period are closed.

use std::{convert::Infallible, future::Future, sync::Arc, time::Duration};

use axum::{Router, response::IntoResponse};
use certs::{
    https::{HandshakeError, HttpsAcceptor},
    warning_limiter::WarningLimiter,
};
use client::exchange::IoStream;
use futures::{
    FutureExt,
    future::{BoxFuture, ready},
};
use host::{
    connection_activity::{ConnectionActivity, ResponseBody},
    connection_slots::Confirmation,
};
use hyper::{
    Request, Response, StatusCode,
    body::Incoming as Body,
    header::{self, HeaderValue},
    rt::Executor,
    service::Service,
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::conn::auto,
    service::TowerToHyperService,
};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{debug, warn};
use transport::wake_queue::WakeQueue;

use super::{
    AdjustableLimit, Config, Endpoints,
    context::{HttpState, RemoteDatacenter},
    listen::{BoundAddress, HttpBindError, HttpListener, IncomingConnection},
    origin::OriginRules,
    routes,
    rules::PeerAddress,
    stall::StallTimeoutStream,
};
use crate::{
    agent::Agent,
    limits,
    sockets::{ConnectionLimiter, ExceededLimit},
};

/// How long a client may neither complete a request head nor read a part of a response. Longer than
/// the 90 s for which Go's clients keep idle connections, so that clients close first.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a client may remain idle after its connection was asked to end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a client may stop reading a response.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How far hyper reads a request head beyond its limit. hyper's own rejection has no text, so it must come later
/// than [`check_head_len`].
const HEAD_LEN_MARGIN: usize = 64 * 1024;

/// Maximum concurrent requests on one HTTP/2 connection: twice the connections of one client.
const STREAMS_MAX: u32 = 400;

/// How long an HTTP/2 client may take to answer a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay after a failed accept, which is usually caused by a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a rejected client may take to read the response.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Response to a client with too many connections.
const TOO_MANY_CONNECTIONS: &[u8] =
    b"HTTP/1.1 429 Too Many Requests\r\nContent-Type: text/plain\r\n\
    Connection: close\r\nRetry-After: 1\r\nContent-Length: 82\r\n\r\n\
    Your IP is issuing too many concurrent connections, please rate limit your calls\r\n";

/// Response if all clients together have too many connections.
const CONNECTIONS_EXHAUSTED: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain\r\n\
    Connection: close\r\nRetry-After: 1\r\nContent-Length: 93\r\n\r\n\
    This agent has too many open connections in total: retry later, or raise its open file limit\n";

/// Response to plain HTTP on an HTTPS address.
const TLS_REQUIRED: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Connection: close\r\nContent-Length: 49\r\n\r\n\
    This address requires HTTPS: use an https:// URL\n";

/// The number of connections and HTTP/2 streams that are served between two rounds of all other
/// tasks.
const CONNECTION_TURNS: usize = 32;

/// How many of these turns blocking queries can take, so that short requests do not wait behind thousands of them.
const BLOCKING_TURNS: usize = 8;

struct HttpServer {
    agent: Arc<Agent>,
    endpoints: Endpoints,
    router: Router,
    connections: Arc<ConnectionLimiter>,
    connections_per_client_max: AdjustableLimit,
    head_len_max: usize,
    protocol: auto::Builder<StreamExecutor>,
    reported_errors: Mutex<WarningLimiter>,
    tasks: TaskTracker,
    /// Keeps busy connections from delaying Raft, gossip and DNS.
    woken: WakeQueue,
    /// Blocking queries pass this queue before their connections are woken.
    woken_queries: WakeQueue,
    /// Closes the remaining connections after the grace period.
    force_close: CancellationToken,
}

/// Runs the task of each HTTP/2 stream. Streams take turns in the same queue as connections.
#[derive(Clone)]
struct StreamExecutor(WakeQueue);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        tokio::spawn(self.0.run(stream.boxed()));
    }
}

/// The client of a connection, and the listener that it has chosen.
struct Caller {
    peer: PeerAddress,
    remote: Option<RemoteDatacenter>,
    /// Protects the connection from displacement after its first request.
    confirmation: Confirmation,
}

/// Opens the listeners. Returns their addresses and a future that serves requests. The future ends
/// when the agent has stopped and all requests have ended or [`Config::shutdown_grace`] has passed.
///
/// Must be called within a tokio runtime.
pub fn bind(
    config: Config,
    agent: Arc<Agent>,
) -> Result<(Vec<BoundAddress>, impl Future<Output = ()> + Send + use<>), HttpBindError> {
    let mut listeners = Vec::new();
    let mut places = Vec::new();
    let remote =
        config.remote.iter().flat_map(|(dc, all)| all.iter().map(move |it| (it, Some(dc))));
    for (listen, dc) in config.listen.iter().map(|it| (it, None)).chain(remote) {
        let (listener, place) = HttpListener::bind(listen)?;
        listeners.push((listener, dc.cloned().map(RemoteDatacenter)));
        places.push(place);
    }
    let Config { rules, headers, domains, pages, endpoints, .. } = config;
    let bounds = config.bounds.capped();
    let origins = OriginRules::new(&agent, &headers, domains, &places);
    let state = HttpState::new(agent.clone(), rules, origins, bounds);
    let router = match endpoints {
        Endpoints::All => routes::router(state, headers.into(), pages),
        Endpoints::HealthUrl => routes::health_url_router(state),
    };
    let total_max = config.connections_max.unwrap_or_else(limits::http_connections);
    let woken = WakeQueue::new(CONNECTION_TURNS);
    let server = Arc::new(HttpServer {
        endpoints,
        router,
        connections: ConnectionLimiter::new(total_max, agent.metrics.http_connections.clone()),
        connections_per_client_max: config.connections_per_client_max,
        head_len_max: bounds.head_len_max,
        protocol: protocol(bounds.head_len_max, woken.clone()),
        reported_errors: Mutex::default(),
        tasks: TaskTracker::new(),
        woken,
        woken_queries: WakeQueue::new(BLOCKING_TURNS),
        force_close: CancellationToken::new(),
        agent,
    });
    Ok((places, run(server, listeners, config.shutdown_grace)))
}

fn protocol(head_len_max: usize, woken: WakeQueue) -> auto::Builder<StreamExecutor> {
    let head_len_max = head_len_max + HEAD_LEN_MARGIN;
    let mut protocol = auto::Builder::new(StreamExecutor(woken));
    protocol
        .http1()
        .timer(TokioTimer::new())
        // Does not cover connections without any bytes. `ConnectionActivity` handles both cases.
        .header_read_timeout(None)
        .max_buf_size(head_len_max)
        // Like Go's server, because scripts search for `X-Consul-Index`.
        .title_case_headers(true);
    protocol
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(u32::try_from(head_len_max).unwrap_or(u32::MAX))
        .keep_alive_interval(IDLE_TIMEOUT)
        .keep_alive_timeout(PING_TIMEOUT);
    protocol
}

async fn run(
    server: Arc<HttpServer>,
    listeners: Vec<(HttpListener, Option<RemoteDatacenter>)>,
    grace: Duration,
) {
    for (listener, remote) in listeners {
        server.tasks.spawn(accept(server.clone(), listener, remote));
    }
    server.agent.stopping().cancelled().await;
    server.tasks.close();
    if tokio::time::timeout(grace, server.tasks.wait()).await.is_err() {
        warn!(
            connections = server.tasks.len(),
            "HTTP requests dropped because the agent is stopping"
        );
        server.force_close.cancel();
        server.tasks.wait().await;
    }
}

async fn accept(server: Arc<HttpServer>, listener: HttpListener, remote: Option<RemoteDatacenter>) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = server.agent.stopping().cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((incoming, peer)) => {
                handle_connection(&server, incoming, peer, remote.clone()).await
            }
            Err(error) => {
                warn!(%error, "could not accept an HTTP connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn handle_connection(
    server: &Arc<HttpServer>,
    incoming: IncomingConnection,
    peer: PeerAddress,
    remote: Option<RemoteDatacenter>,
) {
    let per_client_max = server.connections_per_client_max.get();
    let permit = match server.connections.open(peer.key(), per_client_max).await {
        Ok(permit) => permit,
        Err(exceeded) => return reject_connection(server, incoming, exceeded),
    };
    if let IncomingConnection::Tcp(stream, _) = &incoming
        && let Err(error) = stream.set_nodelay(true)
    {
        debug!(%peer, %error, "could not set TCP_NODELAY");
    }

    let confirmation = match server.endpoints {
        Endpoints::All => permit.confirmation(),
        Endpoints::HealthUrl => Confirmation::default(),
    };
    let caller = Caller { peer, remote, confirmation };
    let served: BoxFuture<'static, ()> = match incoming {
        IncomingConnection::Tcp(stream, None) => {
            Box::pin(serve_connection(server.clone(), Box::new(stream), caller))
        }
        IncomingConnection::Tcp(stream, Some(acceptor)) => {
            Box::pin(serve_tls(server.clone(), stream, acceptor, caller))
        }
        IncomingConnection::Unix(stream) => {
            Box::pin(serve_connection(server.clone(), Box::new(stream), caller))
        }
    };
    server.tasks.spawn(server.woken.run(permit.run(served).boxed()));
}

fn reject_connection(
    server: &Arc<HttpServer>,
    incoming: IncomingConnection,
    exceeded: ExceededLimit,
) {
    server.agent.metrics.http_connections_refused.increment(1);
    let why = match exceeded {
        ExceededLimit::Client => {
            api::limits::exceeded("http_connections_per_client");
            TOO_MANY_CONNECTIONS
        }
        ExceededLimit::Total => {
            api::limits::exceeded("http_connections");
            CONNECTIONS_EXHAUSTED
        }
    };
    match incoming {
        IncomingConnection::Tcp(stream, None) => {
            drop(server.tasks.spawn(send_refusal(stream, why)));
        }
        IncomingConnection::Unix(stream) => drop(server.tasks.spawn(send_refusal(stream, why))),
        // Sending a reason would require the TLS handshake.
        IncomingConnection::Tcp(_, Some(_)) => {}
    }
}

async fn serve_tls(
    server: Arc<HttpServer>,
    stream: TcpStream,
    acceptor: HttpsAcceptor,
    caller: Caller,
) {
    let shaken = tokio::select! {
        biased;
        shaken = tls_handshake(stream, &acceptor) => shaken,
        () = server.agent.stopping().cancelled() => return,
    };
    match shaken {
        Ok(Some(stream)) => serve_connection(server, Box::new(stream), caller).await,
        Ok(None) => {}
        Err(error) => server.log_handshake_error(&caller.peer, &error),
    }
}

/// Performs the TLS handshake; `None` if the client used plain HTTP, which was answered with an
/// error.
async fn tls_handshake(
    stream: TcpStream,
    acceptor: &HttpsAcceptor,
) -> Result<Option<impl AsyncRead + AsyncWrite + Unpin + Send + use<>>, HandshakeError> {
    let mut first = [0];
    let handshake_timeout = acceptor.handshake_timeout();
    match timeout(handshake_timeout, stream.peek(&mut first)).await {
        Err(_) => return Err(HandshakeError::Timeout(handshake_timeout)),
        Ok(Err(error)) => return Err(HandshakeError::Failed(error.to_string())),
        Ok(Ok(_)) => {}
    }
    // A TLS record starts with a small number, an HTTP request with the name of its method.
    if first[0].is_ascii_uppercase() {
        send_refusal(stream, TLS_REQUIRED).await;
        return Ok(None);
    }
    acceptor.accept(stream).await.map(Some)
}

/// Serves the requests of a TCP, TLS or Unix socket until the connection ends.
async fn serve_connection(server: Arc<HttpServer>, stream: Box<dyn IoStream>, caller: Caller) {
    let stream = StallTimeoutStream::new(stream, STALL_TIMEOUT);
    let activity = ConnectionActivity::new();
    let router = TowerToHyperService::new(server.router.clone());
    let peer = caller.peer.clone();
    let service = ConnectionService {
        router,
        head_len_max: server.head_len_max,
        caller,
        activity: activity.clone(),
        woken_queries: server.woken_queries.clone(),
    };
    let connection = server.protocol.serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    // A token of its own: each poll locks the token, which would be shared by all threads.
    let stopping = server.agent.stopping().child_token();
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => Some(ended),
        () = stopping.cancelled() => None,
        () = activity.wait_idle(IDLE_TIMEOUT) => None,
    };
    let ended = match ended {
        Some(ended) => ended,
        None => {
            // Tells HTTP/2 clients not to start further requests.
            connection.as_mut().graceful_shutdown();
            activity.touch();
            tokio::select! {
                biased;
                ended = connection => ended,
                () = server.force_close.cancelled() => return,
                () = activity.wait_idle(CLOSE_TIMEOUT) => return,
            }
        }
    };
    if let Err(error) = ended {
        debug!(%peer, %error, "HTTP connection ended");
    }
}

/// Handles the requests of one connection.
struct ConnectionService {
    router: TowerToHyperService<Router>,
    head_len_max: usize,
    caller: Caller,
    activity: Arc<ConnectionActivity>,
    woken_queries: WakeQueue,
}

impl Service<Request<Body>> for ConnectionService {
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn call(&self, mut request: Request<Body>) -> Self::Future {
        // With HTTP/2, the authority replaces the header. In HTTP/1.1, it has precedence.
        let authority = request.uri().authority().map(|it| HeaderValue::from_str(it.as_str()));
        if let Some(Ok(host)) = authority {
            request.headers_mut().insert(header::HOST, host);
        }
        self.caller.confirmation.confirm();
        let exchange = self.activity.begin();
        if let Err(text) = check_head_len(&request, self.head_len_max) {
            let response = (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, text).into_response();
            return Box::pin(ready(Ok(response.map(|body| exchange.respond(body)))));
        }

        let mut parameters = request.uri().query().unwrap_or_default().split('&');
        let is_blocking = parameters.any(|parameter| parameter.starts_with("index="));

        request.extensions_mut().insert(self.caller.peer.clone());
        if let Some(remote) = &self.caller.remote {
            request.extensions_mut().insert(remote.clone());
        }
        let routed = self.router.call(request);
        let answering =
            Box::pin(routed.map(|Ok(response)| Ok(response.map(|body| exchange.respond(body)))));
        if is_blocking { Box::pin(self.woken_queries.run(answering)) } else { answering }
    }
}

fn check_head_len(request: &Request<Body>, len_max: usize) -> Result<(), String> {
    let target_len = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let header_lens =
        request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    let len = target_len + header_lens.sum::<usize>();
    if len > len_max {
        return Err(format!(
            "Request URL and headers ({len} bytes) too large, max size: {len_max} bytes. It is set by \
             http_config.max_header_bytes."
        ));
    }
    Ok(())
}

async fn send_refusal(mut stream: impl AsyncWrite + Unpin, why: &'static [u8]) {
    let sending = async {
        stream.write_all(why).await?;
        stream.shutdown().await
    };
    // It does not matter whether the rejected client reads the response.
    let _result = timeout(REFUSAL_TIMEOUT, sending).await;
}

impl HttpServer {
    /// Logs a failed handshake. Only certificate errors are warnings; other errors may come from
    /// any client.
    fn log_handshake_error(&self, peer: &PeerAddress, error: &HandshakeError) {
        match (error, peer) {
            (HandshakeError::Certificate(reason), PeerAddress::Addr(addr))
                if self.reported_errors.lock().should_log(Instant::now(), addr.ip(), reason) =>
            {
                warn!(%peer, reason, "HTTPS client rejected");
            }
            _ => debug!(%peer, %error, "HTTPS handshake failed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use futures::StreamExt;
    use hyper_util::rt::TokioExecutor;
    use tokio::{
        sync::{Notify, mpsc},
        task::yield_now,
    };

    use super::*;
    use crate::http::rules::HEAD_LEN_MAX;

    #[tokio::test]
    async fn another_task_waits_for_only_a_few_woken_http2_streams() {
        const STREAMS: usize = 100;
        const TURNS: usize = 4;
        let change = Arc::new(Notify::new());
        let waiting = Arc::new(AtomicUsize::new(0));
        let answered = Arc::new(AtomicUsize::new(0));
        let shared = (change.clone(), waiting.clone(), answered.clone());
        let service = hyper::service::service_fn(move |_| {
            let (change, waiting, answered) = shared.clone();
            async move {
                waiting.fetch_add(1, Relaxed);
                change.notified().await;
                answered.fetch_add(1, Relaxed);
                Ok::<_, Infallible>(Response::new(String::new()))
            }
        });
        let (near, far) = tokio::io::duplex(64 * 1024);
        let server = protocol(HEAD_LEN_MAX, WakeQueue::new(TURNS));
        tokio::spawn(async move { server.serve_connection(TokioIo::new(far), service).await });
        let handshake =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
        let (mut client, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        let request = || Request::get("http://agent/").body(String::new()).unwrap();
        let responses: futures::stream::FuturesUnordered<_> =
            (0..STREAMS).map(|_| client.send_request(request())).collect();
        while waiting.load(Relaxed) < STREAMS {
            yield_now().await;
        }

        change.notify_waiters();
        let ahead = tokio::spawn(async move { answered.load(Relaxed) }).await.unwrap();
        assert!(ahead <= TURNS, "{ahead} streams ran ahead");
        assert!(responses.all(|response| async move { response.is_ok() }).await);
    }

    #[tokio::test]
    async fn a_short_request_waits_for_only_a_few_woken_blocking_queries() {
        const QUERIES: usize = 1000;
        let [change, reply] = [(); 2].map(|()| Arc::new(Notify::new()));
        let waiting = Arc::new(AtomicUsize::new(0));
        let (answered, mut answers) = mpsc::unbounded_channel();
        let handler = |name, awaited: &Arc<Notify>| {
            let awaited = awaited.clone();
            let waiting = waiting.clone();
            let answered = answered.clone();
            axum::routing::get(move || async move {
                waiting.fetch_add(1, Relaxed);
                awaited.notified().await;
                answered.send(name).unwrap();
            })
        };
        let router = Router::new()
            .route("/list", handler("blocking", &change))
            .route("/key", handler("short", &reply));

        let woken = WakeQueue::new(CONNECTION_TURNS);
        let woken_queries = WakeQueue::new(BLOCKING_TURNS);
        let mut clients = Vec::new();
        for path in ["/list?stale&index=7"; QUERIES].into_iter().chain(["/key"]) {
            let peer = PeerAddress::Addr(([127, 0, 0, 1], 1).into());
            let service = ConnectionService {
                router: TowerToHyperService::new(router.clone()),
                head_len_max: HEAD_LEN_MAX,
                caller: Caller { peer, remote: None, confirmation: Default::default() },
                activity: ConnectionActivity::new(),
                woken_queries: woken_queries.clone(),
            };
            let (mut near, far) = tokio::io::duplex(1024);
            let server = protocol(HEAD_LEN_MAX, woken.clone());
            let served = async move { server.serve_connection(TokioIo::new(far), service).await };
            tokio::spawn(woken.run(served.boxed()));
            near.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).await.unwrap();
            clients.push(near);
        }
        while waiting.load(Relaxed) <= QUERIES {
            yield_now().await;
        }

        change.notify_waiters();
        reply.notify_waiters();
        let mut ahead = 0;
        while answers.recv().await == Some("blocking") {
            ahead += 1;
        }
        assert!(ahead <= BLOCKING_TURNS, "{ahead} blocking queries ran ahead");
    }
}
