//! A connection to an agent. It carries one request at a time.
//!
//! Dropping the future of a request closes the connection, so that the agent stops working on it.
//! The next request opens a new one.

use std::time::Duration;

use anyhow::{Context, anyhow};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use certs::https;
use hyper::{
    HeaderMap, Method, Request, StatusCode,
    header::{self, HeaderValue},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{
    exchange::{HttpConnection, HttpReply, RequestBody, body_error, full_body, with_causes},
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
    headers: HeaderMap,
    /// Read again when the agent rejects the token.
    token_file: Option<String>,
    /// Parameters of all requests.
    query: Vec<(&'static str, String)>,
    /// `None` while not connected.
    open: Option<HttpConnection>,
}

pub struct ConnectionConfig<'a> {
    /// The address and the TLS settings.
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
        Ok(Self { target, headers, token_file, query, open: None })
    }

    /// For simulations, which have no sockets. Requests have no token.
    pub fn in_process(api: InProcessHandler) -> Self {
        let (target, headers) = (AgentTarget::InProcess(api), HeaderMap::new());
        Self { target, headers, token_file: None, query: Vec::new(), open: None }
    }

    /// Creates another connection with the same settings.
    pub fn another(&self) -> Self {
        Self {
            target: self.target.clone(),
            headers: self.headers.clone(),
            token_file: self.token_file.clone(),
            query: self.query.clone(),
            open: None,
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
        loop {
            let (call, prepared) = self.prepare(request.clone())?;
            let response = self.exchange(call, prepared, timeout).await?;
            if response.status != StatusCode::FORBIDDEN || !self.reload_token() {
                return Ok(response);
            }
        }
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
        body: RequestBody,
        timeout: Duration,
    ) -> anyhow::Result<ApiResponse> {
        let head = ApiRequest { method: Method::PUT, path, query: &[], body: Bytes::new() };
        let (call, request) = self.prepare(head)?;
        self.exchange(call, request.map(|_| body), timeout).await
    }

    async fn exchange(
        &mut self,
        call: Call,
        request: Request<RequestBody>,
        timeout: Duration,
    ) -> anyhow::Result<ApiResponse> {
        let exchange = async {
            if let AgentTarget::InProcess(api) = &self.target {
                let (head, body) = api(request).await?.into_parts();
                let hint = token::hint(&self.headers);
                return Ok(ApiResponse { status: head.status, headers: head.headers, body, hint });
            }
            let reply = self.send_head(request).await?;
            self.read(reply).await
        };
        let response = tokio::time::timeout(timeout, exchange).await;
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
        let (call, request) = self.prepare(request)?;
        let head = tokio::time::timeout(timeout, self.send_head(request)).await;
        let head = head.unwrap_or_else(|_| Err(timeout_error(timeout)));
        let reply = head.map_err(|error| call.failed(&error))?;
        if reply.head.status.is_success() {
            return Ok(StreamingResponse(reply));
        }
        let rejection = self.read(reply).await.map_err(|error| call.failed(&error))?;
        Err(rejection.error())
    }

    /// Returns the request, and its description for errors.
    fn prepare(&self, request: ApiRequest<'_>) -> anyhow::Result<(Call, Request<RequestBody>)> {
        let ApiRequest { method, path, query, body } = request;
        let common = self.query.iter().map(|(name, value)| (*name, value.as_str()));
        let pairs: Vec<String> = common.chain(query.iter().copied()).map(query_pair).collect();
        let mut uri = percent_encoded(path);
        if !pairs.is_empty() {
            uri = format!("{uri}?{}", pairs.join("&"));
        }
        let mut request = Request::builder().method(&method).uri(&uri).body(full_body(body))?;
        *request.headers_mut() = self.headers.clone();
        Ok((Call { method, url: format!("{}{uri}", self.target) }, request))
    }

    /// Returns the response, whose body may still arrive.
    async fn send_head(&mut self, request: Request<RequestBody>) -> anyhow::Result<HttpReply> {
        let open = match self.open.take().filter(|connection| !connection.is_closed()) {
            Some(open) => open,
            None => tokio::time::timeout(CONNECT_TIMEOUT, self.target.connect())
                .await
                .unwrap_or_else(|_| Err(anyhow!("could not connect within {CONNECT_TIMEOUT:?}")))?,
        };
        open.send(request).await.map_err(with_causes)
    }

    /// Reads the body, and keeps the connection for the next request.
    async fn read(&mut self, mut reply: HttpReply) -> anyhow::Result<ApiResponse> {
        let body = reply.read(RESPONSE_LEN_MAX).await.map_err(body_error)?;
        let (status, headers) = (reply.head.status, reply.head.headers.clone());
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
        let (name, url) = (method_name(&self.method), &self.url);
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

    #[test]
    fn keys_are_percent_encoded_except_slashes() {
        assert_eq!(percent_encoded("/v1/kv/a b/ü?%"), "/v1/kv/a%20b/%C3%BC%3F%25");
        assert_eq!(percent_encoded("/v1/kv//a///b"), "/v1/kv/%2Fa/%2F/b");
        assert_eq!(query_pair(("separator", "/")), "separator=%2F");
        assert_eq!(query_pair(("keys", "")), "keys");
    }
}
