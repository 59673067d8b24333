//! Requests to Causeway's HTTP API.
//!
//! They use the HTTP client of `kube`, which already pools connections and reloads the CA and the token.
//! The crate `client` would add QUIC and gossip to this program.

use std::time::Duration;

use hyper::{Method, Request, Uri, http};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::{sync::Semaphore, time::timeout};

use crate::{
    config::Config,
    error::{Error, Result},
};

/// Longer than the servers wait for a leader (7 s), so that their explanation arrives.
const TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The duration of a blocking query. It limits how long a server that vanishes silently goes unnoticed.
const WAIT: Duration = Duration::from_secs(30);

/// Concurrent requests that do not block, so that a start with many Services does not flood the servers.
const REQUESTS_MAX: usize = 32;

/// Concurrent requests that can wait. They have a limit of their own, so that exports never queue behind them.
const BACKGROUND_REQUESTS_MAX: usize = 2;

pub(crate) struct Causeway {
    client: kube::Client,
    permits: Semaphore,
    background_permits: Semaphore,
}

pub(crate) struct Indexed<T> {
    pub(crate) value: T,
    pub(crate) index: u64,
}

impl Causeway {
    pub(crate) fn new(config: &Config) -> Result<Self> {
        let mut options =
            kube::Config::new(config.address.parse::<Uri>().map_err(http::Error::from)?);
        // Trust nothing but the file. Without a list, kube looks for the CAs of the system.
        options.root_cert = Some(Vec::new());
        options.root_cert_file.clone_from(&config.ca_file);
        options.tls_server_name = Some(format!("server.{}.consul", config.rules.datacenter));
        options.auth_info.token_file.clone_from(&config.token_file);
        options.connect_timeout = Some(CONNECT_TIMEOUT);
        options.default_retry = false;
        let client = options.try_into().map_err(Error::from_causeway)?;
        Ok(Self {
            client,
            permits: Semaphore::new(REQUESTS_MAX),
            background_permits: Semaphore::new(BACKGROUND_REQUESTS_MAX),
        })
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Indexed<T>> {
        let _permit = self.permits.acquire().await;
        self.send(Method::GET, path, Vec::new(), TIMEOUT).await
    }

    pub(crate) async fn get_in_background<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<Indexed<T>> {
        let _permit = self.background_permits.acquire().await;
        self.send(Method::GET, path, Vec::new(), TIMEOUT).await
    }

    /// Waits for a change after `index`, at any server. The path must already have a query.
    pub(crate) async fn watch<T: DeserializeOwned>(
        &self,
        path: &str,
        index: u64,
    ) -> Result<Indexed<T>> {
        let path = format!("{path}&stale&index={index}&wait={}s", WAIT.as_secs());
        self.send(Method::GET, &path, Vec::new(), WAIT + TIMEOUT).await
    }

    pub(crate) async fn put(&self, path: &str, body: &Value) -> Result<()> {
        self.write(Method::PUT, path, body.to_string().into()).await
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<()> {
        self.write(Method::DELETE, path, Vec::new()).await
    }

    async fn write(&self, method: Method, path: &str, body: Vec<u8>) -> Result<()> {
        let _permit = self.permits.acquire().await;
        self.send::<serde::de::IgnoredAny>(method, path, body, TIMEOUT).await.map(drop)
    }

    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Indexed<T>> {
        let request = Request::builder().method(method).uri(path).body(body.into())?;
        let exchange = Box::pin(async {
            let (head, body) = self.client.send(request).await?.into_parts();
            Ok((head, body.collect_bytes().await?))
        });
        let result = timeout(limit, exchange)
            .await
            .map_err(|_| Error::Timeout("the Causeway servers", limit))?;
        let (head, body) = result.map_err(Error::from_causeway)?;
        if !head.status.is_success() {
            let message = String::from_utf8_lossy(&body).trim().to_owned();
            return Err(Error::CausewayRejected { status: head.status, message });
        }
        let index =
            head.headers.get("x-consul-index").and_then(|it| it.to_str().ok()?.parse().ok());
        Ok(Indexed { value: serde_json::from_slice(&body)?, index: index.unwrap_or(1) })
    }
}
