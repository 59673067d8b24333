//! Answers of an agent.

use std::time::Duration;

use answers::failure::Failure;
use anyhow::{Context, anyhow};
use bytes::Bytes;
use hyper::{HeaderMap, StatusCode};
use serde::de::DeserializeOwned;

use crate::exchange::{HttpReply, body_error};

/// Header of answers that lack records.
const FILTERED: &str = "x-consul-results-filtered-by-acls";

#[derive(Debug, Clone)]
pub struct ApiResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// Shown after a permission error; empty if the request contained a token.
    pub(crate) hint: &'static str,
}

/// Response whose body is read incrementally.
pub struct StreamingResponse(pub HttpReply);

impl StreamingResponse {
    /// Returns a numeric header.
    pub fn number(&self, header: &str) -> Option<u64> {
        number(&self.0.head.headers, header)
    }

    /// Returns a header.
    pub fn header(&self, header: &str) -> Option<String> {
        let value = self.0.head.headers.get(header)?;
        value.to_str().ok().map(str::to_owned)
    }

    /// Returns the next data; `None` after the end. Fails if the body is interrupted, or if nothing
    /// arrives for some time.
    pub async fn next(&mut self, timeout: Duration) -> anyhow::Result<Option<Bytes>> {
        let chunk = tokio::time::timeout(timeout, self.0.next_chunk()).await;
        let chunk = chunk.map_err(|_| anyhow!("no data arrived for {timeout:?}"))?;
        chunk.transpose().map_err(body_error)
    }
}

impl ApiResponse {
    /// Returns the agent's description of the fields that it has ignored.
    pub fn warning(&self) -> Option<&str> {
        self.headers.get("x-causeway-warning")?.to_str().ok()
    }

    /// Returns the body of a successful response.
    pub fn ok(self) -> anyhow::Result<Bytes> {
        if self.status.is_success() { Ok(self.body) } else { Err(self.error()) }
    }

    /// Classifies the response; `None` if it is successful.
    pub fn failure(&self) -> Option<Failure> {
        if self.status.is_success() {
            return None;
        }
        Some(Failure::of(self.status.as_u16(), &String::from_utf8_lossy(&self.body)))
    }

    /// Describes a response that is not successful.
    pub fn error(&self) -> anyhow::Error {
        let text = String::from_utf8_lossy(&self.body);
        let hint = if self.failure() == Some(Failure::MissingPermission) { self.hint } else { "" };
        anyhow!("Unexpected response code: {} ({}){hint}", self.status.as_u16(), text.trim_end())
    }

    /// Returns whether it lacks records that the token may not read.
    pub fn is_filtered(&self) -> bool {
        self.headers.contains_key(FILTERED)
    }

    /// Parses the body of a successful response as JSON.
    pub fn json<T: DeserializeOwned>(self) -> anyhow::Result<T> {
        serde_json::from_slice(&self.ok()?).context("unexpected response from the agent")
    }

    /// Returns a numeric header.
    pub fn number(&self, header: &str) -> Option<u64> {
        number(&self.headers, header)
    }
}

fn number(headers: &HeaderMap, header: &str) -> Option<u64> {
    headers.get(header)?.to_str().ok()?.parse().ok()
}
