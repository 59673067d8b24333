//! An HTTP client that never retries a request.

use std::{net::SocketAddr, time::Duration};

use super::timeouts;
use anyhow::{Context, Result, bail};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{HeaderMap, Method, Request, StatusCode};
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::TokioExecutor,
};
use serde_json::Value;

/// A client of one agent. Clones share connections.
#[derive(Debug, Clone)]
pub struct Client {
    addr: SocketAddr,
    inner: legacy::Client<HttpConnector, Full<Bytes>>,
    timeout: Duration,
}

#[derive(Debug, Clone)]
pub struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// A key-value entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredValue {
    pub value: String,
    pub modify_index: u64,
}

impl Client {
    pub fn new(addr: SocketAddr) -> Self {
        let inner = legacy::Client::builder(TokioExecutor::new())
            .retry_canceled_requests(false)
            .build_http();
        Self { addr, inner, timeout: timeouts::ANSWER }
    }

    /// Creates a client that sends all requests over one connection (HTTP/2 without TLS).
    pub fn multiplexed(addr: SocketAddr) -> Self {
        let mut connector = HttpConnector::new();
        // Without this, delayed acknowledgements would look like a slow agent.
        connector.set_nodelay(true);
        let inner = legacy::Client::builder(TokioExecutor::new())
            .retry_canceled_requests(false)
            .http2_only(true)
            .build(connector);
        Self { addr, inner, timeout: timeouts::ANSWER }
    }

    /// Returns a client with another request timeout.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Sends a request; an error means that there was no response.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Result<Response> {
        self.send_with(method, path, &[], body).await
    }

    pub async fn send_with(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Result<Response> {
        let uri = format!("http://{}{path}", self.addr);
        let mut request = Request::builder().method(method).uri(&uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(body.into()))?;
        let answer = async {
            let response = self.inner.request(request).await?;
            let (parts, body) = response.into_parts();
            let body = body.collect().await?.to_bytes();
            anyhow::Ok(Response { status: parts.status, headers: parts.headers, body })
        };
        tokio::time::timeout(self.timeout, answer)
            .await
            .with_context(|| format!("{uri}: no response within {:?}", self.timeout))?
    }

    pub async fn get(&self, path: &str) -> Result<Response> {
        self.send(Method::GET, path, Bytes::new()).await
    }

    /// Sends a GET and parses the response as JSON; fails unless the status is 200.
    pub async fn json(&self, path: &str) -> Result<Value> {
        let response = self.get(path).await?;
        response.ok()?;
        Ok(serde_json::from_slice(&response.body)?)
    }

    pub async fn put(&self, path: &str, body: impl Into<Bytes>) -> Result<Response> {
        self.send(Method::PUT, path, body).await
    }

    pub async fn post(&self, path: &str, body: impl Into<Bytes>) -> Result<Response> {
        self.send(Method::POST, path, body).await
    }

    pub async fn delete(&self, path: &str) -> Result<Response> {
        self.send(Method::DELETE, path, Bytes::new()).await
    }

    /// Sets a key. `path` may include a query string. `false` means that the check-and-set failed.
    pub async fn kv_put(&self, path: &str, value: &str) -> Result<bool> {
        let response = self.put(&format!("/v1/kv/{path}"), value.to_owned()).await?;
        response.ok()?;
        match response.text().trim() {
            "true" => Ok(true),
            "false" => Ok(false),
            other => bail!("expected true or false: {other:?}"),
        }
    }

    /// Reads a key. `path` may include a query string.
    pub async fn kv_get(&self, path: &str) -> Result<Option<StoredValue>> {
        let response = self.get(&format!("/v1/kv/{path}")).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        response.ok()?;
        StoredValue::parse(&response.body).map(Some)
    }
}

impl StoredValue {
    /// Parses the first entry of a list.
    pub fn parse(body: &[u8]) -> Result<Self> {
        let list: Value = serde_json::from_slice(body)?;
        Self::from_entry(&list[0])
    }

    pub fn from_entry(entry: &Value) -> Result<Self> {
        let value = entry["Value"].as_str().unwrap_or_default();
        Ok(StoredValue {
            value: String::from_utf8(STANDARD.decode(value)?)?,
            modify_index: entry["ModifyIndex"].as_u64().context("missing ModifyIndex")?,
        })
    }
}

impl Response {
    /// Fails unless the status is 200.
    pub fn ok(&self) -> Result<()> {
        match self.status {
            StatusCode::OK => Ok(()),
            status => bail!("{status}: {}", self.text()),
        }
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns a header, or an empty string if it is missing.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    pub fn index(&self) -> u64 {
        self.header("x-consul-index").parse().unwrap_or_default()
    }

    pub fn last_contact(&self) -> Duration {
        Duration::from_millis(self.header("x-consul-lastcontact").parse().unwrap_or_default())
    }
}
