//! What all tasks of the controller share, and how long they wait before a retry.

use std::{sync::Arc, time::Duration};

use decisions::{admission::ImportRules, evidence::Confirmation};
use tokio::{sync::watch, time::Instant};

use crate::{
    causeway::Causeway, config::Config, error::Result, events::Events, kubernetes::Kubernetes,
    metrics::Metrics, resolver::HostResolver,
};

const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// A restart of one server causes fewer failures in a row, and is not worth an Event for each Service.
const PERSISTENT_FAILURES: u32 = 6;

/// Requests that hang fail less often, so failures are also persistent if they last this long.
const PERSISTENT_TIME: Duration = Duration::from_secs(8);

/// Data in an answer can be older than the controller, so its clock does not begin at zero.
const START_TIME: Duration = Duration::from_secs(3600);

pub(crate) struct Context {
    pub(crate) rules: ImportRules,
    pub(crate) causeway: Causeway,
    pub(crate) kubernetes: Kubernetes,
    pub(crate) resolver: HostResolver,
    pub(crate) events: Events,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) confirmation: watch::Sender<Confirmation>,
    started: Instant,
}

/// Counts the failures in a row.
#[derive(Default)]
pub(crate) struct Backoff {
    failures: u32,
    failing_since: Option<Instant>,
}

impl Context {
    pub(crate) fn start(config: &Config, client: kube::Client, pod: &str) -> Result<Arc<Self>> {
        let metrics = Arc::default();
        Ok(Arc::new(Self {
            rules: config.rules.clone(),
            causeway: Causeway::new(config)?,
            kubernetes: Kubernetes::new(client.clone()),
            resolver: HostResolver::default(),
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
        if result.is_ok() {
            *self = Self::default();
        } else {
            self.failures = self.failures.saturating_add(1);
            self.failing_since.get_or_insert_with(Instant::now);
        }
    }

    pub(crate) fn is_persistent(&self) -> bool {
        self.failures >= PERSISTENT_FAILURES
            || self.failing_since.is_some_and(|since| since.elapsed() >= PERSISTENT_TIME)
    }

    /// Waits until the next retry is due: forever, if the last attempt has succeeded.
    pub(crate) async fn wait(&self) {
        let Some(doublings) = self.failures.checked_sub(1) else {
            return std::future::pending().await;
        };
        tokio::time::sleep(RETRY_MAX.min(RETRY_MIN * 2_u32.saturating_pow(doublings))).await;
    }
}
