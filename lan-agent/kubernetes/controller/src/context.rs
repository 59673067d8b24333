//! What all tasks of the controller share, and how long they wait before a retry.

use std::{sync::Arc, time::Duration};

use decisions::{admission::ImportRules, evidence::Confirmation};
use tokio::{sync::watch, time::Instant};

use crate::{
    causeway::Causeway, config::Config, error::Result, events::Events, kubernetes::Kubernetes,
    metrics::Metrics,
};

const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// A restart of one server causes fewer failures in a row, and is not worth an Event for each Service.
const PERSISTENT_FAILURES: u32 = 6;

/// Data in an answer can be older than the controller, so its clock does not begin at zero.
const START_TIME: Duration = Duration::from_secs(3600);

pub(crate) struct Context {
    pub(crate) rules: ImportRules,
    pub(crate) causeway: Causeway,
    pub(crate) kubernetes: Kubernetes,
    pub(crate) events: Events,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) confirmation: watch::Sender<Confirmation>,
    started: Instant,
}

/// Counts the failures in a row.
#[derive(Default)]
pub(crate) struct Backoff(u32);

impl Context {
    pub(crate) fn start(config: &Config, client: kube::Client, pod: &str) -> Result<Arc<Self>> {
        let metrics = Arc::default();
        Ok(Arc::new(Self {
            rules: config.rules.clone(),
            causeway: Causeway::new(config)?,
            kubernetes: Kubernetes::new(client.clone()),
            events: Events::start(client, pod, Arc::clone(&metrics)),
            metrics,
            confirmation: watch::Sender::default(),
            started: Instant::now(),
        }))
    }

    /// Returns the time as the decisions count it.
    pub(crate) fn now(&self) -> Duration {
        START_TIME + self.started.elapsed()
    }
}

impl Backoff {
    pub(crate) fn record<T>(&mut self, result: &Result<T>) {
        self.0 = if result.is_ok() { 0 } else { self.0.saturating_add(1) };
    }

    pub(crate) fn is_persistent(&self) -> bool {
        self.0 >= PERSISTENT_FAILURES
    }

    /// Waits until the next retry is due: forever, if the last attempt has succeeded.
    pub(crate) async fn wait(&self) {
        let Some(doublings) = self.0.checked_sub(1) else { return std::future::pending().await };
        tokio::time::sleep(RETRY_MAX.min(RETRY_MIN * 2_u32.saturating_pow(doublings))).await;
    }
}
