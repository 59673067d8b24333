//! A connection to an agent. It carries one request at a time.
//!
//! Dropping the future of a request closes the connection, so that the agent stops working on it.
//! The next request opens a new one.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use certs::https;
use hyper::{
    HeaderMap, Method, Request, StatusCode,
    header::{self, HeaderValue},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::{Instant, timeout_at};

use crate::{
    exchange::{HttpConnection, HttpReply, RequestBody, body_error, full_body, with_causes},
    forward_proxy::{ForwardProxies, Forwarding},
    response::{ApiResponse, StreamingResponse},
    target::{AgentTarget, InProcessHandler, SettingLookup},
    token,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response: the export of a large key-value store.
const RESPONSE_LEN_MAX: usize = 1 << 30;
const DEFAULT_ADDR: &str = "127.0.0.1:8500";

/// What is escaped in paths: everything but unreserved characters, slashes and colons.
const PATH: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/').remove(b':');

pub struct AgentConnection {
    target: AgentTarget,
    proxies: ForwardProxies,
    headers: HeaderMap,
    /// Read again when the agent rejects the token.
    token_file: Option<String>,
    /// Parameters of all requests.
    query: Vec<(&'static str, String)>,
    /// `None` while not connected.
    open: Option<HttpConnection>,
    /// Set if the last connection was opened to a proxy.
    forwarding: Option<Forwarding>,
}

pub struct ConnectionConfig<'a> {
    /// The address, the TLS settings and the proxies.
    pub setting: SettingLookup<'a>,
    /// `None`: anonymous.
    pub token: Option<HeaderValue>,
    /// Read again when the agent rejects the token.
    pub token_file: Option<String>,
    /// Parameters of all requests.
    pub query: Vec<(&'static str, String)>,
}

/// A request without the address of the agent.
#[derive(Debug, Clone)]
pub struct ApiRequest<'a> {
    pub method: Method,
    pub path: &'a str,
    /// In addition to the parameters of all requests. An empty value is omitted, as in `?recurse`.
    pub query: &'a [(&'a str, &'a str)],
    pub body: Bytes,
}

impl<'a> ApiRequest<'a> {
    pub fn get(path: &'a str, query: &'a [(&'a str, &'a str)]) -> Self {
        Self { method: Method::GET, path, query, body: Bytes::new() }
    }
}

impl AgentConnection {
    /// Connects at the first request.
    pub fn new(config: ConnectionConfig<'_>) -> anyhow::Result<Self> {
        let ConnectionConfig { setting, token, token_file, query } = config;
        let address = setting("http-addr", "CONSUL_HTTP_ADDR").unwrap_or(DEFAULT_ADDR);
        let target = AgentTarget::new(address, setting)?;
        let mut headers = HeaderMap::new();
        let host = target.host();
        headers
            .insert(header::HOST, host.parse().with_context(|| format!("bad address {host:?}"))?);
        if let Some(auth) = setting("", "CONSUL_HTTP_AUTH") {
            headers
                .insert(header::AUTHORIZATION, format!("Basic {}", STANDARD.encode(auth)).parse()?);
        }
        if let Some(token) = token {
            headers.insert(token::HEADER, token);
        }
        let proxies = ForwardProxies::from_variables(|name| setting("", name));
        Ok(Self { target, proxies, headers, token_file, query, open: None, forwarding: None })
    }

    /// For simulations, which have no sockets. Requests have no token.
    pub fn in_process(api: InProcessHandler) -> Self {
        Self {
            target: AgentTarget::InProcess(api),
            proxies: ForwardProxies::default(),
            headers: HeaderMap::new(),
            token_file: None,
            query: Vec::new(),
            open: None,
            forwarding: None,
        }
    }

    /// Creates another connection with the same settings.
    pub fn another(&self) -> Self {
        Self {
            target: self.target.clone(),
            proxies: self.proxies.clone(),
            headers: self.headers.clone(),
            token_file: self.token_file.clone(),
            query: self.query.clone(),
            open: None,
            forwarding: None,
        }
    }

    pub fn has_token(&self) -> bool {
        self.headers.contains_key(token::HEADER)
    }

    pub async fn send(
        &mut self,
        request: ApiRequest<'_>,
        timeout: Duration,
    ) -> anyhow::Result<ApiResponse> {
        let uri = self.uri(request.path, request.query);
        self.send_encoded(request.method, &uri, request.body, timeout).await
    }

    /// Sends a request whose path and query are already percent-encoded.
    pub async fn send_encoded(
        &mut self,
        method: Method,
        uri: &str,
        body: Bytes,
        timeout: Duration,
    ) -> anyhow::Result<ApiResponse> {
        loop {
            let (call, prepared) = self.prepare(method.clone(), uri, body.clone())?;
            let response = self.exchange(call, prepared, timeout).await?;
            if response.status != StatusCode::FORBIDDEN || !self.reload_token() {
                return Ok(response);
            }
        }
    }

    /// Connects unless the connection is open. Callers use this to tell a request that was never sent from one whose
    /// effect is unknown.
    pub async fn ensure_open(&mut self) -> anyhow::Result<()> {
        self.open = Some(self.take_connection().await?);
        Ok(())
    }

    /// Returns whether the file has another token now.
    fn reload_token(&mut self) -> bool {
        let read = |path| token::header_value(&token::read_file(path).ok()?).ok()?;
        let Some(token) = self.token_file.as_deref().and_then(read) else { return false };
        self.headers.insert(token::HEADER, token.clone()) != Some(token)
    }

    /// Sends a PUT request with a body that may be larger than the memory.
    pub async fn upload(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
        body: RequestBody,
        timeout: Duration,
    ) -> anyhow::Result<ApiResponse> {
        let (call, request) = self.prepare(Method::PUT, &self.uri(path, query), Bytes::new())?;
        self.exchange(call, request.map(|_| body), timeout).await
    }

    async fn exchange(
        &mut self,
        call: Call,
        request: Request<RequestBody>,
        timeout: Duration,
    ) -> anyhow::Result<ApiResponse> {
        let deadline = Instant::now() + timeout;
        let exchange = async {
            if let AgentTarget::InProcess(api) = &self.target {
                let (head, body) = api(request).await?.into_parts();
                let hint = token::hint(&self.headers);
                return Ok(ApiResponse { status: head.status, headers: head.headers, body, hint });
            }
            let reply = self.send_head(request).await?;
            self.read(reply).await
        };
        let response = timeout_at(deadline, exchange).await;
        response
            .unwrap_or_else(|_| Err(timeout_error(timeout)))
            .map_err(|error| call.failed(&error))
    }

    /// Sends a request whose response may be endless, or larger than the memory. `timeout` applies
    /// to its head.
    pub async fn open(
        &mut self,
        request: ApiRequest<'_>,
        timeout: Duration,
    ) -> anyhow::Result<StreamingResponse> {
        let uri = self.uri(request.path, request.query);
        let (call, request) = self.prepare(request.method, &uri, request.body)?;
        let deadline = Instant::now() + timeout;
        let head = timeout_at(deadline, self.send_head(request)).await;
        let head = head.unwrap_or_else(|_| Err(timeout_error(timeout)));
        let reply = head.map_err(|error| call.failed(&error))?;
        if reply.head.status.is_success() {
            return Ok(StreamingResponse(reply));
        }
        let rejection = self.read(reply).await.map_err(|error| call.failed(&error))?;
        Err(rejection.error())
    }

    fn uri(&self, path: &str, query: &[(&str, &str)]) -> String {
        let common = self.query.iter().map(|(name, value)| (*name, value.as_str()));
        let pairs: Vec<String> = common.chain(query.iter().copied()).map(query_pair).collect();
        let path = percent_encoded(path);
        if pairs.is_empty() { path } else { format!("{path}?{}", pairs.join("&")) }
    }

    /// Returns the request, and its description for errors.
    fn prepare(
        &self,
        method: Method,
        uri: &str,
        body: Bytes,
    ) -> anyhow::Result<(Call, Request<RequestBody>)> {
        let mut request = Request::builder().method(&method).uri(uri).body(full_body(body))?;
        *request.headers_mut() = self.headers.clone();
        Ok((Call { method, url: format!("{}{uri}", self.target) }, request))
    }

    /// Returns the response, whose body may still arrive.
    async fn send_head(&mut self, mut request: Request<RequestBody>) -> anyhow::Result<HttpReply> {
        let open = self.take_connection().await?;
        let Some(forwarding) = &self.forwarding else {
            return open.send(request).await.map_err(with_causes);
        };
        forwarding.prepare(&mut request)?;
        let reply = open.send(request).await.map_err(with_causes)?;
        // While the agent restarts, the 403 or 404 of a proxy must not look like a lost token or session. The error
        // also closes the connection, so the next request tries the agent again.
        let is_from_agent = reply.head.status.is_success()
            || reply.head.headers.keys().any(|name| name.as_str().starts_with("x-consul-"));
        ensure!(is_from_agent, "{forwarding}, which answered with {}", reply.head.status);
        Ok(reply)
    }

    /// Returns the open connection, or a new one.
    async fn take_connection(&mut self) -> anyhow::Result<HttpConnection> {
        if let Some(open) = self.open.take().filter(|connection| !connection.is_closed()) {
            return Ok(open);
        }
        let (open, forwarding) =
            tokio::time::timeout(CONNECT_TIMEOUT, self.target.connect(&self.proxies))
                .await
                .unwrap_or_else(|_| Err(anyhow!("could not connect within {CONNECT_TIMEOUT:?}")))?;
        self.forwarding = forwarding;
        Ok(open)
    }

    /// Reads the body, and keeps the connection for the next request.
    async fn read(&mut self, mut reply: HttpReply) -> anyhow::Result<ApiResponse> {
        let body = reply.read(RESPONSE_LEN_MAX).await.map_err(body_error)?;
        let status = reply.head.status;
        let headers = reply.head.headers.clone();
        self.open = reply.into_connection();
        Ok(ApiResponse { status, headers, body, hint: token::hint(&self.headers) })
    }
}

/// Names a request in errors.
struct Call {
    method: Method,
    url: String,
}

impl Call {
    fn failed(&self, error: &anyhow::Error) -> anyhow::Error {
        let name = method_name(&self.method);
        let url = &self.url;
        match https::tls_failure(error.as_ref()) {
            Some(reason) => anyhow!("{name} \"{url}\": tls: {reason}"),
            None => anyhow!("{name} \"{url}\": {error:#}"),
        }
    }
}

fn timeout_error(timeout: Duration) -> anyhow::Error {
    anyhow!("no response within {timeout:?}")
}

fn method_name(method: &Method) -> &'static str {
    match *method {
        Method::GET => "Get",
        Method::PUT => "Put",
        Method::POST => "Post",
        _ => "Delete",
    }
}

fn query_pair((name, value): (&str, &str)) -> String {
    match value {
        "" => name.to_owned(),
        value => format!("{name}={}", percent_encoded(value).replace('/', "%2F")),
    }
}

/// Percent-encodes a path, except for single slashes. Of several slashes, which HTTP servers and
/// proxies merge, every second one is encoded: a key may start with a slash.
fn percent_encoded(path: &str) -> String {
    utf8_percent_encode(path, PATH).to_string().replace("//", "/%2F")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forward_proxy::tests::mock_proxy;

    /// Sends a request to an agent that only a proxy knows. Returns the result, and what the proxy received.
    async fn get_through_proxy(answer: &'static str) -> (anyhow::Result<ApiResponse>, String) {
        let (proxy, received) = mock_proxy(answer).await;
        // The label is too long for DNS, so no name server is asked.
        let address = format!("{}.invalid:8500", "a".repeat(64));
        let setting = |_: &str, variable: &str| match variable {
            "CONSUL_HTTP_ADDR" => Some(address.as_str()),
            "HTTP_PROXY" => Some(proxy.as_str()),
            _ => None,
        };
        let config = ConnectionConfig {
            setting: &setting,
            token: None,
            token_file: None,
            query: Vec::new(),
        };
        let mut agent = AgentConnection::new(config).unwrap();
        let response = agent.send(ApiRequest::get("/v1/kv/a", &[]), CONNECT_TIMEOUT).await;
        (response, received.await.unwrap())
    }

    #[tokio::test]
    async fn agent_is_reached_through_the_proxy() {
        let (response, received) =
            get_through_proxy("HTTP/1.1 404 -\r\nX-Consul-Index: 1\r\n\r\n").await;
        assert_eq!(response.unwrap().status, StatusCode::NOT_FOUND);
        assert!(received.contains("a.invalid:8500/v1/kv/a HTTP/1.1"), "{received}");
    }

    #[tokio::test]
    async fn error_of_the_proxy_is_no_answer_of_the_agent() {
        let (response, _) = get_through_proxy("HTTP/1.1 404 -\r\n\r\n").await;
        let error = response.err().unwrap().to_string();
        assert!(error.contains("sent to the proxy") && error.ends_with("404 Not Found"), "{error}");
    }

    #[test]
    fn keys_are_percent_encoded_except_slashes() {
        assert_eq!(percent_encoded("/v1/kv/a b/ü?%"), "/v1/kv/a%20b/%C3%BC%3F%25");
        assert_eq!(percent_encoded("/v1/kv//a///b"), "/v1/kv/%2Fa/%2F/b");
        assert_eq!(query_pair(("separator", "/")), "separator=%2F");
        assert_eq!(query_pair(("keys", "")), "keys");
    }
}
