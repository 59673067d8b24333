//! A small HTTP/1.1 client for requests to agents, used by the command line, topologies and drills.
//!
//! Connections are reused. Every request has a timeout and a maximum response size. Errors
//! distinguish requests without effect (no connection) from those that may have had one (connection
//! lost or timeout after the request was sent).

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use client::exchange::root_cause;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{HeaderMap, Method, Request, StatusCode, header::HeaderValue};
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use serde::de::DeserializeOwned;

/// Maximum response size: many times the keys of a drill.
const ANSWER_LEN_MAX: usize = 256 << 20;

const IDLE_MAX: Duration = Duration::from_secs(30);

/// Clones share their connections.
#[derive(Debug, Clone)]
pub struct HttpClient {
    inner: legacy::Client<HttpConnector, Full<Bytes>>,
    /// ACL token of all requests.
    token: Option<HeaderValue>,
}

/// A response, whatever its status.
#[derive(Debug, Clone)]
pub struct HttpAnswer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// No connection, so the request had no effect.
    #[error("cannot connect to {to}: {reason}")]
    Connect { to: SocketAddr, reason: String },
    /// The connection was lost after the request was sent, so its effect is unknown.
    #[error("connection to {to} lost: {reason}")]
    Lost { to: SocketAddr, reason: String },
    /// No response in time, so the effect is unknown.
    #[error("no response from {to} within {within:?}")]
    Deadline { to: SocketAddr, within: Duration },
    /// The request could not be built.
    #[error("invalid request: {reason}")]
    Request { reason: String },
}

impl HttpAnswer {
    /// Returns the value of a header that is a number.
    pub fn number(&self, header: &str) -> Option<u64> {
        self.headers.get(header)?.to_str().ok()?.parse().ok()
    }

    /// Returns the body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }

    /// Returns an error with the status and the text unless the status is 2xx.
    pub fn ok(self) -> Result<Self, String> {
        if self.status.is_success() {
            Ok(self)
        } else {
            Err(format!("{} {}", self.status.as_u16(), self.text()))
        }
    }

    /// Returns the value in the body; `None` if it is not of this type.
    pub fn json<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.body).ok()
    }
}

/// Returns why a request failed; nothing if its status is 2xx.
pub fn ensure_success(answer: Result<HttpAnswer, HttpError>) -> Result<(), String> {
    match answer {
        Ok(answer) if answer.status.is_success() => Ok(()),
        Ok(answer) => Err(answer.text()),
        Err(error) => Err(error.to_string()),
    }
}

impl HttpClient {
    pub fn new() -> Self {
        Self::with_idle_connections(usize::MAX)
    }

    /// Creates a client that opens a connection for each request.
    pub fn without_reuse() -> Self {
        Self::with_idle_connections(0)
    }

    fn with_idle_connections(per_host_max: usize) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let inner = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(per_host_max)
            .build(connector);
        Self { inner, token: None }
    }

    pub fn with_token(self, token: Option<HeaderValue>) -> Self {
        Self { token, ..self }
    }

    /// Sends a GET request. `path` includes the query.
    pub async fn get(
        &self,
        to: SocketAddr,
        path: &str,
        within: Duration,
    ) -> Result<HttpAnswer, HttpError> {
        self.send(to, Method::GET, path, Bytes::new(), within).await
    }

    pub async fn put(
        &self,
        to: SocketAddr,
        path: &str,
        body: impl Into<Bytes>,
        within: Duration,
    ) -> Result<HttpAnswer, HttpError> {
        self.send(to, Method::PUT, path, body.into(), within).await
    }

    pub async fn send(
        &self,
        to: SocketAddr,
        method: Method,
        path: &str,
        body: Bytes,
        within: Duration,
    ) -> Result<HttpAnswer, HttpError> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("http://{to}{path}"))
            .body(Full::new(body))
            .map_err(|error| HttpError::Request { reason: error.to_string() })?;
        if let Some(token) = &self.token {
            request.headers_mut().insert("x-consul-token", token.clone());
        }
        tokio::time::timeout(within, self.exchange(to, request))
            .await
            .unwrap_or(Err(HttpError::Deadline { to, within }))
    }

    async fn exchange(
        &self,
        to: SocketAddr,
        request: Request<Full<Bytes>>,
    ) -> Result<HttpAnswer, HttpError> {
        let answer = self.inner.request(request).await.map_err(|error| {
            let reason = root_cause(&error);
            if error.is_connect() {
                HttpError::Connect { to, reason }
            } else {
                HttpError::Lost { to, reason }
            }
        })?;
        let (head, body) = answer.into_parts();
        let body = Limited::new(body, ANSWER_LEN_MAX)
            .collect()
            .await
            .map_err(|error| HttpError::Lost { to, reason: root_cause(error.as_ref()) })?;
        Ok(HttpAnswer { status: head.status, headers: head.headers, body: body.to_bytes() })
    }
}

impl Default for HttpClient {
    fn default() -> Self {
        Self::new()
    }
}
