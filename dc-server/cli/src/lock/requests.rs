//! The HTTP requests of `causeway lock`, and the meaning of their responses.

use std::time::Duration;

use answers::CreatedRecord;
use bytes::Bytes;
use client::{AgentConnection, ApiRequest, response::ApiResponse};
use hyper::{Method, StatusCode};
use primitives::duration;
use serde::de::IgnoredAny;
use serde_json::json;

use super::{
    engine::{KeysAnswer, RequestError, SessionAnswer},
    keys::{KvWrite, LockKeys},
    lease::TTL,
};

const CREATE_SESSION: &str = "/v1/session/create";

/// How long a blocking query waits for a change. If the connection to the agent is lost without
/// notice, the next change is noticed this much later.
const WAIT: Duration = Duration::from_secs(30);

/// Timeout of requests that do not block. Long enough for the election of a leader.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of renewals and of the last request, which the user waits for.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LockRequest {
    method: Method,
    path: String,
    query: Vec<(&'static str, String)>,
    body: String,
    timeout: Duration,
}

impl LockRequest {
    fn new(method: Method, path: String) -> Self {
        Self { method, path, query: Vec::new(), body: String::new(), timeout: TIMEOUT }
    }

    /// Reads all keys of the lock. With an index, waits for a change.
    pub(super) fn read(keys: &LockKeys, after: Option<u64>) -> Self {
        let mut request = Self::new(Method::GET, String::new());
        // A server that is not the leader any more could return an earlier state of the lock.
        request.query.push(("consistent", String::new()));
        request.path = match keys {
            LockKeys::Exclusive { key } => key_path(key),
            LockKeys::Semaphore { prefix, .. } => {
                request.query.push(("recurse", String::new()));
                key_path(prefix) + "/"
            }
        };
        if let Some(index) = after {
            request.query.push(("index", index.to_string()));
            request.query.push(("wait", duration::format(WAIT)));
            request.timeout = TIMEOUT + WAIT;
        }
        request
    }

    pub(super) fn write(write: KvWrite, session: &str) -> Self {
        let put = |key: &str, parameter, value, flags: u64| {
            let mut request = Self::new(Method::PUT, key_path(key));
            request.query = vec![(parameter, value), ("flags", flags.to_string())];
            request
        };
        match write {
            KvWrite::Acquire { key, flags } => put(&key, "acquire", session.to_owned(), flags),
            KvWrite::Release { key, flags } => put(&key, "release", session.to_owned(), flags),
            KvWrite::Set { key, flags, value, index } => {
                Self { body: value, ..put(&key, "cas", index.to_string(), flags) }
            }
            KvWrite::Delete { key, index } => Self {
                query: index.map(|index| ("cas", index.to_string())).into_iter().collect(),
                ..Self::new(Method::DELETE, key_path(&key))
            },
        }
    }

    pub(super) fn create_session(keys: &LockKeys, name: &str) -> Self {
        let ttl = duration::format(TTL);
        let body = match keys {
            LockKeys::Exclusive { .. } => json!({ "Name": name, "TTL": ttl }),
            // Others can take the place in a semaphore as soon as the session ends. Without checks,
            // this is not before the TTL, when the child is gone.
            LockKeys::Semaphore { .. } => {
                json!({ "Name": name, "TTL": ttl, "Behavior": "delete", "NodeChecks": [] })
            }
        };
        let request = Self::new(Method::PUT, CREATE_SESSION.to_owned());
        Self { body: body.to_string(), ..request }
    }

    pub(super) fn renew_session(id: &str) -> Self {
        let request = Self::new(Method::PUT, format!("/v1/session/renew/{id}"));
        Self { timeout: SHORT_TIMEOUT, ..request }
    }

    pub(super) fn destroy_session(id: &str) -> Self {
        let request = Self::new(Method::PUT, format!("/v1/session/destroy/{id}"));
        Self { timeout: SHORT_TIMEOUT, ..request }
    }

    /// Sends the request. Also returns successful responses with status 404.
    async fn send(&self, agent: &mut AgentConnection) -> Result<ApiResponse, RequestError> {
        let query: Vec<(&str, &str)> =
            self.query.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let method = self.method.clone();
        let body = Bytes::from(self.body.clone());
        let request = ApiRequest { method, path: &self.path, query: &query, body };
        let response = agent.send(request, self.timeout).await;
        let response = response.map_err(|error| RequestError::Temporary(format!("{error:#}")))?;
        let status = response.status;
        if status.is_success() || status == StatusCode::NOT_FOUND {
            return Ok(response);
        }
        let message = response.error().to_string();
        Err(if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            RequestError::Temporary(message)
        } else {
            RequestError::Permanent(message)
        })
    }

    /// Sends a request about keys.
    pub(super) async fn keys(
        self,
        agent: &mut AgentConnection,
    ) -> Result<KeysAnswer, RequestError> {
        let response = self.send(agent).await?;
        if self.method == Method::GET {
            // At least 1: with 0, the next query would not wait.
            let index = response.number("x-consul-index").unwrap_or_default().max(1);
            let entries = match response.status {
                StatusCode::NOT_FOUND => Vec::new(),
                _ => response.json().map_err(|error| RequestError::Permanent(error.to_string()))?,
            };
            return Ok(KeysAnswer::Read { index, entries });
        }
        match response.json() {
            Ok(true) => Ok(KeysAnswer::Written),
            Ok(false) => Ok(KeysAnswer::Refused),
            Err(error) => Err(RequestError::Permanent(error.to_string())),
        }
    }

    /// Sends a request about the session.
    pub(super) async fn session(
        self,
        agent: &mut AgentConnection,
    ) -> Result<SessionAnswer, RequestError> {
        let response = self.send(agent).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(SessionAnswer::Missing);
        }
        let answer = if self.path == CREATE_SESSION {
            response.json().map(|created: CreatedRecord| SessionAnswer::Created(created.id))
        } else {
            response.json().map(|_: IgnoredAny| SessionAnswer::Confirmed)
        };
        answer.map_err(|error| RequestError::Permanent(error.to_string()))
    }
}

fn key_path(key: &str) -> String {
    format!("/v1/kv/{key}")
}
