//! A fake RPC client, an agent that uses it, and an HTTP client for the agent.

use std::{collections::BTreeMap, io::Read, net::SocketAddr, sync::Arc, time::Duration};

use api::{
    acl::{
        ANONYMOUS_ACCESSOR, DefaultPolicy, Resource, Rule, RuleName, RuleSet, Secret, TokenInfo,
        TokenPermissions,
    },
    rpc::{Answer, AnswerMeta, AnswerOutcome, Operation, RpcError, RpcRequest, SendFuture},
};
use axum::{body::Body, http::HeaderMap};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{Semaphore, watch},
    task::JoinHandle,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use crate::{
    agent::{
        self,
        fixture::{self, AgentFixture},
    },
    http::{self, listen::BoundAddress},
    pool,
    servers::{
        rpc_client::{RpcClient, ServerControl},
        server_status::{Reachability, ServerStatus},
    },
    tokens::AgentTokens,
};

pub(in crate::http) fn found(meta: AnswerMeta, body: &str) -> Result<Answer, RpcError> {
    let body = Bytes::copy_from_slice(body.as_bytes());
    Ok(Answer { outcome: AnswerOutcome::Found, meta, body })
}

/// Returns the same answer to all requests and records them. Only tokens are resolved.
pub(in crate::http) struct FakeRpcClient {
    answer: Option<Result<Answer, RpcError>>,
    tokens: Mutex<BTreeMap<Secret, TokenPermissions>>,
    server: Option<Box<dyn ServerControl>>,
    requests: Mutex<Vec<RpcRequest>>,
    received: Semaphore,
    cancellations: Arc<Semaphore>,
    server_status: watch::Sender<ServerStatus>,
}

impl FakeRpcClient {
    pub(in crate::http) fn answering(answer: Result<Answer, RpcError>) -> Self {
        Self { answer: Some(answer), ..Self::hanging() }
    }

    pub(in crate::http) fn hanging() -> Self {
        Self {
            answer: None,
            tokens: Mutex::default(),
            server: None,
            requests: Mutex::default(),
            received: Semaphore::new(0),
            cancellations: Arc::new(Semaphore::new(0)),
            server_status: watch::Sender::new(ServerStatus {
                reachability: Reachability::Connected,
                since: Instant::now(),
            }),
        }
    }

    pub(in crate::http) fn with_server(self, server: impl ServerControl + 'static) -> Self {
        Self { server: Some(Box::new(server)), ..self }
    }

    /// Adds a token with one rule. The empty secret is that of the anonymous token.
    pub(in crate::http) fn with_token(
        self,
        secret: &str,
        (resource, name, rule): (Resource, RuleName, Rule),
    ) -> Self {
        let mut rules = RuleSet::default();
        rules.add(resource, name, rule);
        let accessor = if secret.is_empty() { ANONYMOUS_ACCESSOR } else { secret };
        let token = TokenInfo { accessor: accessor.into(), expires_ms: None, is_local: false };
        let default = DefaultPolicy::Deny;
        let permissions = TokenPermissions { token, rules: vec![Arc::new(rules)], default };
        self.tokens.lock().insert(Secret::new(secret), permissions);
        self
    }

    pub(in crate::http) fn delete_tokens(&self) {
        self.tokens.lock().clear();
    }

    fn resolve(&self, secret: &Secret) -> Result<Answer, RpcError> {
        let unknown = || RpcError::Denied("ACL not found".to_owned());
        let tokens = self.tokens.lock();
        let permissions = tokens.get(secret).ok_or_else(unknown)?;
        Ok(Answer::plain(permissions.encode()?))
    }

    pub(in crate::http) fn last_request(&self) -> RpcRequest {
        self.requests.lock().last().unwrap().clone()
    }

    pub(in crate::http) fn count(&self) -> usize {
        self.requests.lock().len()
    }

    pub(in crate::http) async fn wait_received(&self) {
        self.received.acquire().await.unwrap().forget();
    }

    pub(in crate::http) async fn wait_cancelled(&self) {
        self.cancellations.acquire().await.unwrap().forget();
    }
}

/// Signals that the future that holds it was dropped.
struct CancelSignal(Arc<Semaphore>);

impl Drop for CancelSignal {
    fn drop(&mut self) {
        self.0.add_permits(1);
    }
}

impl RpcClient for FakeRpcClient {
    fn call(&self, request: RpcRequest) -> SendFuture<Result<Answer, RpcError>> {
        if request.operation == Operation::AclResolve {
            return Box::pin(std::future::ready(self.resolve(&request.token)));
        }
        self.requests.lock().push(request);
        self.received.add_permits(1);
        let signal = CancelSignal(self.cancellations.clone());
        let answer = self.answer.clone();
        Box::pin(async move {
            let _signal = signal;
            match answer {
                Some(answer) => answer,
                None => std::future::pending().await,
            }
        })
    }

    fn server_status(&self) -> watch::Receiver<ServerStatus> {
        self.server_status.subscribe()
    }

    fn is_drained(&self) -> bool {
        false
    }

    fn server(&self) -> Option<&dyn ServerControl> {
        self.server.as_deref()
    }
}

/// An agent with its HTTP interface on a free port, and an HTTP client for it.
pub(in crate::http) struct HttpFixture {
    pub(in crate::http) addr: SocketAddr,
    pub(in crate::http) fake: Arc<FakeRpcClient>,
    pub(in crate::http) cache: crate::cache::Cache,
    pub(in crate::http) client: TestHttpClient,
    pub(in crate::http) stop: CancellationToken,
    pub(in crate::http) server: JoinHandle<()>,
    pub(in crate::http) pool: pool::PoolPublisher,
    pub(in crate::http) commands: tokio::sync::mpsc::Receiver<pool::PoolCommand>,
}

impl HttpFixture {
    pub(in crate::http) fn start(fake: FakeRpcClient) -> Self {
        Self::with(fake, |_| {})
    }

    pub(in crate::http) fn with(
        fake: FakeRpcClient,
        change: impl FnOnce(&mut http::Config),
    ) -> Self {
        Self::build(fake, |_| {}, change)
    }

    /// Creates an agent with access control.
    pub(in crate::http) fn with_acls(fake: FakeRpcClient, tokens: AgentTokens) -> Self {
        let change = |config: &mut agent::Config| {
            config.acl.enabled = true;
            config.acl.default_policy = DefaultPolicy::Deny;
            config.tokens = tokens;
        };
        Self::build(fake, change, |_| {})
    }

    /// Creates an agent that continues to answer for `drain_time` when it leaves.
    pub(in crate::http) fn draining(fake: FakeRpcClient, drain_time: Duration) -> Self {
        Self::build(fake, |config| config.drain_time = drain_time, |_| {})
    }

    fn build(
        fake: FakeRpcClient,
        change_agent: impl FnOnce(&mut agent::Config),
        change: impl FnOnce(&mut http::Config),
    ) -> Self {
        let fake = Arc::new(fake);
        let AgentFixture { agent, stop, pool, commands } =
            fixture::agent(fake.clone(), change_agent);
        let mut config = http::Config::new(vec!["127.0.0.1:0".parse().unwrap()]);
        change(&mut config);
        let cache = agent.cache.clone();
        let (places, run) = http::bind(config, agent).unwrap();
        let server = tokio::spawn(run);
        let addr = match places[0] {
            BoundAddress::Http(addr) | BoundAddress::Https(addr) => addr,
            BoundAddress::Unix(_) => "127.0.0.1:0".parse().unwrap(),
        };
        let client = TestHttpClient::http1(addr);
        Self { addr, fake, cache, client, stop, server, pool, commands }
    }
}

/// A completely received response.
pub(in crate::http) struct TestResponse {
    pub(in crate::http) status: u16,
    pub(in crate::http) headers: HeaderMap,
    pub(in crate::http) body: String,
    bytes: Bytes,
}

impl TestResponse {
    pub(in crate::http) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    pub(in crate::http) fn unzipped(&self) -> String {
        let mut text = String::new();
        flate2::read::GzDecoder::new(self.bytes.as_ref()).read_to_string(&mut text).unwrap();
        text
    }
}

type RequestBody = BoxBody<Bytes, std::convert::Infallible>;

/// Reconnects if its connection was closed.
pub(in crate::http) struct TestHttpClient {
    inner: hyper_util::client::legacy::Client<
        hyper_util::client::legacy::connect::HttpConnector,
        RequestBody,
    >,
    addr: SocketAddr,
}

impl TestHttpClient {
    pub(in crate::http) fn http1(addr: SocketAddr) -> Self {
        let inner = hyper_util::client::legacy::Client::builder(TokioExecutor::new()).build_http();
        Self { inner, addr }
    }

    pub(in crate::http) fn http2(addr: SocketAddr) -> Self {
        let inner = hyper_util::client::legacy::Client::builder(TokioExecutor::new())
            .http2_only(true)
            .build_http();
        Self { inner, addr }
    }

    pub(in crate::http) async fn get(&self, path: &str) -> TestResponse {
        self.send("GET", path, &[], "").await
    }

    pub(in crate::http) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> TestResponse {
        let body = Full::new(Bytes::copy_from_slice(body.as_bytes()));
        self.exchange(method, path, headers, body.boxed()).await
    }

    /// Sends a body without a `Content-Length` header.
    pub(in crate::http) async fn send_chunked(&self, path: &str, body: &str) -> TestResponse {
        let frame = Bytes::copy_from_slice(body.as_bytes());
        let stream = futures::stream::iter([Ok(hyper::body::Frame::data(frame))]);
        let body = http_body_util::StreamBody::new(stream);
        self.exchange("PUT", path, &[], BodyExt::boxed(body)).await
    }

    async fn exchange(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: RequestBody,
    ) -> TestResponse {
        let uri = format!("http://{}{path}", self.addr);
        let mut request = axum::http::Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = self.inner.request(request.body(body).unwrap()).await.unwrap();
        let (parts, body) = response.into_parts();
        let bytes = Body::new(body).collect().await.unwrap().to_bytes();
        let body = String::from_utf8_lossy(&bytes).into_owned();
        TestResponse { status: parts.status.as_u16(), headers: parts.headers, body, bytes }
    }
}

/// Sends bytes and returns everything received until the connection is closed.
pub(in crate::http) async fn raw_exchange(addr: SocketAddr, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    text
}
