//! The stream with which one Envoy gets its configuration. It drives a [`DeltaStream`].
//!
//! When it ends, Envoy keeps what it has, logs the reason, and connects again. So if its token is no longer
//! permitted, it first has to close its ports: it would never learn of a new deny.

use std::{sync::Arc, time::Duration};

use api::acl::Secret;
use tokio::{
    sync::mpsc,
    time::{interval, timeout},
};
use tonic::{Code, Status, Streaming};
use tracing::{info, warn};

use crate::{
    bootstrap::{FAILURE_LOGS_KEY, RELAYS_KEY},
    config::{self, Features, ProxyConfig},
    delta::{DeltaStream, Rejection},
    inputs::Inputs,
    messages::{DeltaDiscoveryRequest, DeltaDiscoveryResponse, Node},
    proxies::{Proxies, ProxyClient},
};

/// Time for the first request of a stream.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(30);

/// How often the token is checked while nothing is sent, and rejected resources are sent again.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How long an Envoy without permission has to ask for its listeners, and to confirm their removal.
const LOCK_OUT_TIME: Duration = Duration::from_secs(1);

/// Limit for the resource names of one stream. A gateway has four for each service.
const NAMES_MAX: usize = 500_000;

pub(crate) type Responses<T> = mpsc::Sender<Result<T, Status>>;

struct Session<'a> {
    proxies: &'a Proxies,
    client: ProxyClient,
    stream: &'a mut DeltaStream,
    /// The settings that have been logged as unsupported.
    logged: Vec<String>,
}

pub(crate) async fn serve(
    proxies: Arc<Proxies>,
    token: Secret,
    mut requests: Streaming<DeltaDiscoveryRequest>,
    responses: Responses<DeltaDiscoveryResponse>,
) -> Result<(), Status> {
    let Some(first) = first_request(&mut requests).await? else { return Ok(()) };
    let mut stream = DeltaStream::default();
    let node = first.node.clone().unwrap_or_default();
    stream.handle(first);
    let served = configure(&proxies, token, node, &mut stream, &mut requests, &responses).await;
    if served.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied) {
        let lock_out = async {
            while stream.len() <= NAMES_MAX {
                for response in stream.lock_out() {
                    responses.send(Ok(response)).await.ok()?;
                }
                stream.handle(requests.message().await.ok()??);
            }
            Some(())
        };
        let _is_over = timeout(LOCK_OUT_TIME, lock_out).await;
    }
    served
}

async fn configure(
    proxies: &Proxies,
    token: Secret,
    node: Node,
    stream: &mut DeltaStream,
    requests: &mut Streaming<DeltaDiscoveryRequest>,
    responses: &Responses<DeltaDiscoveryResponse>,
) -> Result<(), Status> {
    let client = ProxyClient { id: node.id.clone(), token };
    let proxy = proxies.authorize(&client).await?;
    let logs_failures = proxy.reports_traffic() && has_key(&node, FAILURE_LOGS_KEY);
    let features = Features {
        has_relays: has_key(&node, RELAYS_KEY),
        log_token: logs_failures.then(|| client.token.clone()),
    };

    let api = proxies.api(&client.token);
    let inputs = Inputs::new(api, proxies.resolver.clone(), proxies.probes.clone());
    let mut configs = config::watch(client.id.clone(), features, inputs);
    let mut session = Session { proxies, client, stream, logged: Vec::new() };
    let mut checks = interval(CHECK_INTERVAL);
    proxies.metrics.streams.increment(1);
    info!(proxy = session.client.id, "Envoy connected");
    loop {
        session.check_access().await?;
        if let Some(config) = configs.observe() {
            for response in session.update(&config)? {
                proxies.metrics.updates.increment(1);
                let sent = responses.send(Ok(response)).await;
                sent.map_err(|_| Status::cancelled("the client is gone"))?;
            }
        }
        tokio::select! {
            biased;
            request = requests.message() => match request? {
                Some(request) => session.handle(request)?,
                None => return Ok(()),
            },
            () = configs.changed() => {}
            _ = checks.tick() => session.stream.retry_rejected(),
        }
    }
}

/// Returns `None` if the client has ended the stream without a request.
pub(crate) async fn first_request<T>(requests: &mut Streaming<T>) -> Result<Option<T>, Status> {
    let first = timeout(START_TIMEOUT, requests.message()).await;
    first.map_err(|_| Status::deadline_exceeded("no request"))?
}

/// Returns whether the bootstrap file of an Envoy has set a key in its metadata.
pub(crate) fn has_key(node: &Node, key: &str) -> bool {
    node.metadata.as_ref().is_some_and(|metadata| metadata.fields.contains_key(key))
}

impl Session<'_> {
    /// A stream continues while the servers cannot confirm its token. Its queries are checked, too.
    async fn check_access(&self) -> Result<(), Status> {
        match self.proxies.authorize(&self.client).await {
            Err(status) if status.code() != Code::Unavailable => Err(status),
            _ => Ok(()),
        }
    }

    fn handle(&mut self, request: DeltaDiscoveryRequest) -> Result<(), Status> {
        if let Some(Rejection { kind, name, reason }) = self.stream.handle(request) {
            self.proxies.metrics.rejected.increment(1);
            if self.proxies.should_warn(&format!("{} {name}", self.client.id)) {
                warn!(proxy = self.client.id, ?kind, name, reason, "Envoy rejected a resource");
            }
        }
        if self.stream.len() > NAMES_MAX {
            return Err(Status::resource_exhausted(format!("more than {NAMES_MAX} resources")));
        }
        Ok(())
    }

    fn update(&mut self, config: &ProxyConfig) -> Result<Vec<DeltaDiscoveryResponse>, Status> {
        let ProxyConfig { snapshot, unsupported } = config;
        if *unsupported != self.logged {
            // One that is serving must not lose its certificates and intentions because of a new entry.
            if !self.stream.has_configuration() {
                return Err(Status::failed_precondition(unsupported.join("; ")));
            }
            for setting in unsupported.iter().filter(|it| !self.logged.contains(it)) {
                warn!(
                    proxy = self.client.id,
                    setting, "a setting has no effect, and Envoy will not start with it"
                );
            }
            self.logged.clone_from(unsupported);
        }
        Ok(self.stream.respond(snapshot))
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.proxies.metrics.streams.decrement(1);
        info!(proxy = self.client.id, "Envoy disconnected");
    }
}
