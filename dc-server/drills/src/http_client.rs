//! Concurrent requests to several agents, for topologies and drills: a pool of the connections of [`client`].
//!
//! Every request has a timeout. Errors distinguish requests without effect (no connection) from those that may have had
//! one (connection lost or timeout after the request was sent).

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use client::{AgentConnection, ConnectionConfig};
use hyper::{HeaderMap, Method, StatusCode};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

/// An agent may close an older connection just as a request is sent.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// Clones share their connections.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("HttpClient {{ .. }}")]
pub struct HttpClient {
    pools: Arc<Mutex<BTreeMap<SocketAddr, ConnectionPool>>>,
    /// Whether each request opens a connection of its own.
    never_reuses: bool,
}

/// The connections to one address. There are as many as there were concurrent requests.
struct ConnectionPool {
    /// Has the settings of new connections, and is never opened.
    template: AgentConnection,
    /// With the time of their last response, the newest last.
    idle: Vec<(Instant, AgentConnection)>,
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
}

impl From<HttpError> for String {
    fn from(error: HttpError) -> Self {
        error.to_string()
    }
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
    let answer = answer?;
    if answer.status.is_success() { Ok(()) } else { Err(answer.text()) }
}

impl HttpClient {
    /// Creates a client that uses plain HTTP without a token.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a client that opens a connection for each request.
    pub fn without_reuse() -> Self {
        Self { never_reuses: true, ..Self::new() }
    }

    /// Sends the requests for an address with the settings of a connection: its URL, its token and its certificates.
    pub fn configure(&self, address: SocketAddr, template: AgentConnection) {
        self.pools.lock().insert(address, ConnectionPool { template, idle: Vec::new() });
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
        let mut connection = self.take_connection(to)?;

        // The connection's own timeouts are longer, so that this one tells a deadline from a lost connection.
        let exchange = async {
            let opened = connection.ensure_open().await;
            opened.map_err(|error| HttpError::Connect { to, reason: format!("{error:#}") })?;
            let response = connection.send_encoded(method, path, body, 2 * within).await;
            response.map_err(|error| HttpError::Lost { to, reason: format!("{error:#}") })
        };
        let response = timeout(within, exchange).await;
        let response = response.unwrap_or(Err(HttpError::Deadline { to, within }))?;

        if !self.never_reuses
            && let Some(pool) = self.pools.lock().get_mut(&to)
        {
            pool.idle.push((Instant::now(), connection));
        }
        Ok(HttpAnswer { status: response.status, headers: response.headers, body: response.body })
    }

    fn take_connection(&self, to: SocketAddr) -> Result<AgentConnection, HttpError> {
        let mut pools = self.pools.lock();
        let pool = match pools.entry(to) {
            Entry::Occupied(pool) => pool.into_mut(),
            Entry::Vacant(pool) => {
                pool.insert(ConnectionPool { template: plain_connection(to)?, idle: Vec::new() })
            }
        };
        pool.idle.retain(|(used, _)| used.elapsed() < IDLE_MAX);
        Ok(pool.idle.pop().map_or_else(|| pool.template.another(), |(_, connection)| connection))
    }
}

/// Ignores the environment, whose settings are meant for the user's own agents.
fn plain_connection(to: SocketAddr) -> Result<AgentConnection, HttpError> {
    let address = to.to_string();
    let setting = |flag: &str, _: &str| (flag == "http-addr").then_some(address.as_str());
    let config =
        ConnectionConfig { setting: &setting, token: None, token_file: None, query: Vec::new() };
    AgentConnection::new(config)
        .map_err(|error| HttpError::Connect { to, reason: error.to_string() })
}
