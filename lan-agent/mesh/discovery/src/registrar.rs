//! Registers the services that a proxy or gateway represents, and removes them when it stops.
//!
//! Each has a TTL check, which becomes critical if the process is killed or frozen. Services that the
//! agent has lost are registered again.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use api::catalog::CheckStatus;
use client::{AgentConnection, ApiRequest};
use hyper::Method;
use serde_json::{Value, json};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

/// The agent answers when it has told the servers, or has given up on that.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

const TTL: &str = "15s";

/// The agent removes the services of a process that has been gone for this time.
const REMOVAL_DELAY: &str = "1h";

/// Two reports may be lost within the TTL.
const REPORT_INTERVAL: Duration = Duration::from_secs(4);

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// How long the end of the process waits for the agent.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq)]
pub struct OwnService {
    pub id: String,
    /// Without ID and checks.
    pub definition: Value,
    /// Why it must not get connections; `None` if it is healthy.
    pub problem: Option<&'static str>,
}

pub struct Registrar {
    wanted: watch::Sender<Vec<OwnService>>,
    task: AbortOnDropHandle<()>,
}

struct Synchronizer {
    agent: AgentConnection,
    /// What the agent may have, with the definition if that is certain.
    registered: BTreeMap<String, Option<Value>>,
}

impl OwnService {
    /// Without a specific IP address, the service has that of its node.
    pub fn new(kind: &str, name: &str, id: &str, addr: SocketAddr) -> Self {
        let host = if addr.ip().is_unspecified() { String::new() } else { addr.ip().to_string() };
        let definition =
            json!({ "Kind": kind, "Name": name, "Address": host, "Port": addr.port() });
        Self { id: id.to_owned(), definition, problem: None }
    }

    pub fn with(mut self, field: &str, value: Value) -> Self {
        self.definition[field] = value;
        self
    }
}

impl Registrar {
    pub fn start(agent: &AgentConnection) -> Self {
        let (wanted, changes) = watch::channel(Vec::new());
        let synchronizer = Synchronizer { agent: agent.another(), registered: BTreeMap::new() };
        Self { wanted, task: AbortOnDropHandle::new(tokio::spawn(synchronizer.run(changes))) }
    }

    /// Registers exactly these services.
    pub fn set(&self, services: Vec<OwnService>) {
        if *self.wanted.borrow() != services {
            self.wanted.send_replace(services);
        }
    }

    /// Removes all services.
    pub async fn shutdown(self) {
        drop(self.wanted);
        if timeout(REMOVAL_TIMEOUT, self.task).await.is_err() {
            warn!("could not deregister: the agent does not answer");
        }
    }
}

impl Synchronizer {
    async fn run(mut self, mut changes: watch::Receiver<Vec<OwnService>>) {
        let mut is_failing = false;
        loop {
            let wanted = changes.borrow_and_update().clone();
            let outcome = self.synchronize(&wanted).await;
            if let (Err(error), false) = (&outcome, is_failing) {
                warn!(error = format!("{error:#}"), "could not register at the agent; retrying");
            }
            is_failing = outcome.is_err();
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { break },
                () = sleep(if is_failing { RETRY_DELAY } else { REPORT_INTERVAL }) => {}
            }
        }
        if let Err(error) = self.synchronize(&[]).await {
            warn!(error = format!("{error:#}"), "could not deregister");
        }
    }

    /// A service that fails does not hold up the others.
    async fn synchronize(&mut self, wanted: &[OwnService]) -> anyhow::Result<()> {
        let mut outcome = Ok(());
        for service in wanted {
            outcome = outcome.and(self.report(service).await);
        }
        let is_obsolete = |id: &&String| wanted.iter().all(|service| service.id != **id);
        let obsolete: Vec<String> = self.registered.keys().filter(is_obsolete).cloned().collect();
        for id in obsolete {
            let removed =
                self.put(&format!("/v1/agent/service/deregister/{id}"), String::new()).await;
            if removed.is_ok() {
                self.registered.remove(&id);
            }
            outcome = outcome.and(removed);
        }
        outcome
    }

    async fn put(&mut self, path: &str, body: String) -> anyhow::Result<()> {
        let request = ApiRequest { method: Method::PUT, path, query: &[], body: body.into() };
        self.agent.send(request, CHANGE_TIMEOUT).await?.ok().map(drop)
    }

    async fn report(&mut self, service: &OwnService) -> anyhow::Result<()> {
        let OwnService { id, definition, problem } = service;
        let status = if problem.is_some() { CheckStatus::Critical } else { CheckStatus::Passing };
        let check = format!("{id}-ttl");
        if self.registered.insert(id.clone(), None).flatten().as_ref() != Some(definition) {
            let mut body = definition.clone();
            body["ID"] = id.as_str().into();
            body["Check"] = json!({
                "CheckID": check, "Name": "Proxy running", "TTL": TTL, "Status": status,
                "DeregisterCriticalServiceAfter": REMOVAL_DELAY,
            });
            self.put("/v1/agent/service/register", body.to_string()).await?;
            info!(id, "service registered");
        }
        let result = json!({ "Status": status, "Output": problem.unwrap_or_default() });
        self.put(&format!("/v1/agent/check/update/{check}"), result.to_string()).await?;
        self.registered.insert(id.clone(), Some(definition.clone()));
        Ok(())
    }
}
