//! Requests to Causeway's HTTP API.
//!
//! They use the HTTP client of `kube`, which already pools connections and reloads the CA.
//! The crate `client` would add QUIC and gossip to this program.

use std::{path::PathBuf, time::Duration};

use hyper::{Method, Request, Uri, http};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::{sync::Semaphore, time::timeout};

use crate::{
    config::Config,
    error::{Error, Result},
    secrets::read_secret,
};

/// Longer than the servers wait for a leader (7 s), so that their explanation arrives.
const TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a blocking query may take beyond its duration. The servers add up to a sixteenth.
const WAIT_MARGIN: Duration = Duration::from_secs(4);

/// A renewal that takes longer should rather be repeated on another connection.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(4);

/// Concurrent requests that do not block, so that a start with many Services does not flood the servers.
const REQUESTS_MAX: usize = 32;

/// Concurrent requests that can wait. They have a limit of their own, so that exports never queue behind them.
const BACKGROUND_REQUESTS_MAX: usize = 2;

pub(crate) struct Causeway {
    client: kube::Client,
    token_file: Option<PathBuf>,
    permits: Semaphore,
    background_permits: Semaphore,
}

pub(crate) struct Reply<T> {
    pub(crate) value: T,
    pub(crate) index: u64,
    /// The age of the oldest data in it.
    pub(crate) age: Duration,
    pub(crate) is_unconfirmed: bool,
}

impl Causeway {
    pub(crate) fn new(config: &Config) -> Result<Self> {
        let mut options =
            kube::Config::new(config.address.parse::<Uri>().map_err(http::Error::from)?);
        // Trust nothing but the file. Without a list, kube looks for the CAs of the system.
        options.root_cert = Some(Vec::new());
        options.root_cert_file.clone_from(&config.ca_file);
        options.tls_server_name = Some(format!("server.{}.consul", config.rules.datacenter));
        options.connect_timeout = Some(CONNECT_TIMEOUT);
        options.default_retry = false;
        let client = options.try_into().map_err(Error::from_causeway)?;
        Ok(Self {
            client,
            token_file: config.token_file.clone(),
            permits: Semaphore::new(REQUESTS_MAX),
            background_permits: Semaphore::new(BACKGROUND_REQUESTS_MAX),
        })
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Reply<T>> {
        let _permit = self.permits.acquire().await;
        self.send(Method::GET, path, Vec::new(), TIMEOUT).await
    }

    pub(crate) async fn get_in_background<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<Reply<T>> {
        let _permit = self.background_permits.acquire().await;
        self.send(Method::GET, path, Vec::new(), TIMEOUT).await
    }

    /// Waits for a change after `index`, at any server. The path must already have a query.
    pub(crate) async fn watch<T: DeserializeOwned>(
        &self,
        path: &str,
        index: u64,
        wait: Duration,
    ) -> Result<Reply<T>> {
        let path = format!("{path}&stale&index={index}&wait={}s", wait.as_secs());
        self.send(Method::GET, &path, Vec::new(), wait + WAIT_MARGIN).await
    }

    /// Renews a lease without queueing behind other requests.
    pub(crate) async fn renew(&self, lease: &str) -> Result<()> {
        let path = format!("/v1/catalog/lease/{lease}");
        let is_named = self.send(Method::PUT, &path, Vec::new(), RENEWAL_TIMEOUT).await?.value;
        if is_named { Ok(()) } else { Err(Error::NodeMissing) }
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
    ) -> Result<Reply<T>> {
        let mut request = Request::builder().method(method).uri(path);
        if let Some(file) = &self.token_file {
            request = request.header("x-consul-token", read_secret(file)?);
        }
        let request = request.body(body.into())?;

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

        let header = |name| head.headers.get(name)?.to_str().ok();
        let number = |name| header(name)?.parse::<u64>().ok();
        Ok(Reply {
            value: serde_json::from_slice(&body)?,
            index: number("x-consul-index").unwrap_or(1),
            age: Duration::from_millis(number("x-consul-lastcontact").unwrap_or(0)),
            is_unconfirmed: header("x-causeway-unconfirmed") == Some("true"),
        })
    }
}
