//! Functions of the surrounding process that the agent offers to its clients: configuration reload,
//! metrics and log.
//!
//! ```text
//! SIGHUP ───────────────────────────────────┐
//! HTTP ──▶ Agent ──▶ ReloadHandle ──▶ ReloadRequests ──▶ the process reloads the configuration
//!            ▲                              │
//!            └───────── ReloadResult ◀──────┘
//! ```
//!
//! Reload requests are queued. If the process does not handle them, as in a simulation, they fail
//! immediately.

use std::sync::Arc;

use host::{
    log::{LogSource, NoLog},
    metrics::MetricsRegistry,
};
use tokio::sync::{mpsc, oneshot};

/// Maximum number of queued requests.
const WAITING_MAX: usize = 16;

/// Handles to the functions of the process. Clones share them.
#[derive(Clone)]
pub struct ProcessHandles {
    /// The metrics of the process.
    pub registry: MetricsRegistry,
    pub reloads: ReloadHandle,
    pub log: Arc<dyn LogSource>,
}

impl Default for ProcessHandles {
    fn default() -> Self {
        Self { registry: Default::default(), reloads: Default::default(), log: Arc::new(NoLog) }
    }
}

/// The result of a configuration reload.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReloadReport {
    /// Changed keys that are now in effect.
    pub changed: Vec<&'static str>,
    /// Changed keys that need a restart.
    pub restart: Vec<&'static str>,
    /// A sentence for each changed key that a flag or a variable overrides.
    pub overridden: Vec<String>,
}

impl ReloadReport {
    /// Returns the messages about changes that have no effect.
    pub fn warnings(&self) -> Vec<String> {
        let restart = match self.restart.as_slice() {
            [] => None,
            keys => Some(format!("needs a restart: {}", keys.join(", "))),
        };
        restart.into_iter().chain(self.overridden.iter().cloned()).collect()
    }

    /// Returns the same messages as lines; `None` if there are none.
    pub fn warning(&self) -> Option<String> {
        Some(self.warnings().join("\n")).filter(|lines| !lines.is_empty())
    }
}

/// An error means that the old configuration remains in effect.
pub type ReloadResult = Result<ReloadReport, String>;

#[derive(Clone)]
pub struct ReloadHandle(mpsc::Sender<oneshot::Sender<ReloadResult>>);

/// Receives reload requests.
pub struct ReloadRequests(mpsc::Receiver<oneshot::Sender<ReloadResult>>);

pub fn reload_channel() -> (ReloadHandle, ReloadRequests) {
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    (ReloadHandle(sender), ReloadRequests(receiver))
}

impl Default for ReloadHandle {
    fn default() -> Self {
        reload_channel().0
    }
}

impl ReloadHandle {
    /// Requests a reload and waits for its result.
    pub async fn reload(&self) -> ReloadResult {
        let (answer, outcome) = oneshot::channel();
        let unsupported = || "this agent cannot reload its configuration".to_owned();
        self.0.send(answer).await.map_err(|_| unsupported())?;
        outcome.await.unwrap_or_else(|_| Err(unsupported()))
    }
}

impl ReloadRequests {
    /// Waits for the next request. Send the result to the returned channel. Never returns if all
    /// handles are dropped.
    pub async fn next(&mut self) -> oneshot::Sender<ReloadResult> {
        match self.0.recv().await {
            Some(request) => request,
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reload_returns_the_result() {
        let (handle, mut requests) = reload_channel();
        let (outcome, ()) = tokio::join!(handle.reload(), async {
            requests.next().await.send(Err("no".to_owned())).unwrap();
        });
        assert_eq!(outcome, Err("no".to_owned()));
        assert!(ReloadHandle::default().reload().await.is_err(), "no process handles the request");
    }

    #[test]
    fn warning_names_keys_that_need_a_restart() {
        let restart = vec!["datacenter", "ports.http"];
        let warning = ReloadReport { restart, ..ReloadReport::default() }.warning();
        assert_eq!(warning.as_deref(), Some("needs a restart: datacenter, ports.http"));
        assert_eq!(ReloadReport::default().warning(), None);
    }
}
