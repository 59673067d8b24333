//! What all parts of a proxy share.

use std::{
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use certs::{resolver::HostResolver, warning_limiter::WarningLimiter};
use client::AgentConnection;
use discovery::query::AgentApi;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::{access_log::AccessLog, error::ConnectionError, metrics::ProxyMetrics, usage::Usage};

/// How long the start waits for configuration entries. The servers may be away.
pub(crate) const DEFAULTS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// For each listener.
    pub connections_max: usize,
    /// Closes connections without traffic; `None`: never.
    pub idle_timeout: Option<Duration>,
    /// How long connections may continue after their instance has left, or the proxy has been
    /// told to stop.
    pub drain_timeout: Duration,
}

pub(crate) struct Context {
    pub(crate) agent: AgentApi,
    /// For requests that only the built-in proxy sends.
    pub(crate) connection: AgentConnection,
    pub(crate) limits: Limits,
    /// Differs between processes, so that they do not all start with the same instance.
    pub(crate) seed: u64,
    pub(crate) stopping: CancellationToken,
    pub(crate) metrics: ProxyMetrics,
    pub(crate) usage: Usage,
    pub(crate) access_log: AccessLog,
    pub(crate) resolver: HostResolver,
    warnings: Mutex<WarningLimiter>,
}

impl Context {
    pub(crate) fn new(
        agent: AgentConnection,
        limits: Limits,
        seed: u64,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            agent: AgentApi::new(agent.another()),
            connection: agent,
            access_log: AccessLog::default(),
            limits,
            seed,
            stopping,
            metrics: ProxyMetrics::resolve(),
            usage: Usage::default(),
            resolver: HostResolver::default(),
            warnings: Mutex::default(),
        }
    }

    /// Returns an ID for the reports of a proxy that is not registered.
    pub(crate) fn unique_id(&self, service: &str) -> String {
        format!("{service}-{:016x}", self.seed)
    }

    /// Tells whether a warning about this topic has not been logged recently.
    pub(crate) fn should_warn(&self, topic: &str) -> bool {
        self.warnings.lock().should_log(Instant::now(), Ipv4Addr::UNSPECIFIED.into(), topic)
    }

    /// Counts and logs that a connection or request was not forwarded to a service.
    pub(crate) fn record_failure(&self, service: &str, client: IpAddr, error: &ConnectionError) {
        let reason = error.reason();
        self.metrics.failures.with([service, reason]).increment(1);
        if self.should_warn(&format!("{service} {reason}")) {
            warn!(service, %client, %error, "connection not forwarded");
        } else {
            debug!(service, %client, %error, "connection not forwarded");
        }
    }

    /// The same for a name that a gateway does not know. It is no label, because clients choose it.
    pub(crate) fn record_unknown_name(&self, name: &str, client: IpAddr) {
        self.metrics.failures.with(["", "unknown_name"]).increment(1);
        if self.should_warn("unknown name") {
            warn!(name, %client, "connection not forwarded: no healthy instance or gateway for this name");
        } else {
            debug!(name, %client, "connection not forwarded: no healthy instance or gateway for this name");
        }
    }
}
