//! Runs the health checks of this node and its services.
//!
//! ```text
//! Local ──start, stop──▶ CheckRunner ──▶ driver ──when due──▶ probe: script, http, tcp ...
//!   ▲                                     │  ▲                  │
//!   └──── status, output ── thresholds ◀──┘  └───── result ─────┘
//! ```
//!
//! The [`driver`] is a single task that owns all checks: when each one is due ([`schedule`]), which
//! ones are running, and how many consecutive results change the status of a check
//! ([`thresholds`]). A check that is not due uses no timer and no task. Runs are limited in number
//! ([`slots`]), time, memory and processes. A run that exceeds its timeout is killed, and so is the
//! run of a stopped check, so a hanging check does not delay others. A failed run always produces a
//! message for people, never an error. TTL checks are handled by [`crate::local`].

pub mod status_log;

mod schedule;
mod thresholds;

mod output;

mod driver;
mod prober;
mod slots;

mod process;

mod script;

mod connect;
mod tls;

mod grpc;
mod h2ping;
mod http;
mod tcp;
mod udp;

mod docker;

mod os_service;

mod json_client;

mod alias;

use std::{collections::BTreeMap, sync::Arc};

use api::{
    catalog::{CheckStatus, Text},
    definition::CheckDefinition,
};
use client::forward_proxy::ForwardProxies;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub(crate) use self::process::{ProcessTree, kill_tree, run_on_new_thread};
pub use self::{
    alias::CatalogReader,
    docker::DockerHost,
    json_client::{JsonClient, JsonRequest, JsonResponse},
    output::truncate_output,
    tls::CheckCredentials,
};

use self::{
    driver::CheckDriver,
    prober::{ProbeContext, prepare},
    slots::RunLimits,
};
use crate::{
    local::{CheckControl, LocalServices},
    sockets::own_connections::OwnConnections,
};

#[derive(Debug, Clone)]
pub struct Config {
    /// Seed of random choices; different at each start.
    pub seed: u64,
    pub credentials: CheckCredentials,
    pub docker: DockerHost,
    pub proxies: ForwardProxies,
    pub connections: OwnConnections,
}

/// Starts and stops checks. Clones share the same driver.
#[derive(Debug, Clone, Default)]
pub struct CheckRunner(Arc<PendingCommands>);

/// Commands that the driver has not processed yet. Only the last one of each check is kept, so
/// there are never more commands than checks.
#[derive(Debug, Default)]
struct PendingCommands {
    pending: Mutex<BTreeMap<Text, CheckCommand>>,
    added: Notify,
}

#[derive(Debug)]
enum CheckCommand {
    Start {
        definition: Arc<CheckDefinition>,
        /// The check was stopped before this command: start it again even if the definition is the
        /// same.
        restart: bool,
    },
    Stop,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct CheckResult {
    health: CheckStatus,
    output: String,
}

impl CheckRunner {
    /// Runs checks until `stop` is cancelled, then kills all that are running.
    pub async fn run(
        self,
        config: Config,
        local: LocalServices,
        catalog: Arc<dyn CatalogReader>,
        stop: CancellationToken,
    ) {
        let Config { seed, credentials, docker, proxies, connections } = config;
        let context = ProbeContext::new(credentials, docker, proxies, connections);
        let local_state = local.clone();
        let prepare =
            Box::new(move |check: &_| prepare(check, local_state.output_len_max(check), &context));
        let limits = RunLimits::for_open_files(host::process_limits::open_files());
        CheckDriver::new(seed, limits, prepare, local, catalog).run(self.0, stop).await;
    }
}

impl CheckControl for CheckRunner {
    /// Runs a check and replaces the one with the same ID. If that one has the same definition, it
    /// continues undisturbed.
    fn start(&self, check: &CheckDefinition) {
        let definition = Arc::new(check.clone());
        let mut pending = self.0.pending.lock();
        let restart = matches!(
            pending.get(&check.id),
            Some(CheckCommand::Stop | CheckCommand::Start { restart: true, .. })
        );
        pending.insert(check.id.clone(), CheckCommand::Start { definition, restart });
        self.0.added.notify_one();
    }

    /// Stops a check and kills its current run.
    fn stop(&self, id: &Text) {
        self.0.pending.lock().insert(id.clone(), CheckCommand::Stop);
        self.0.added.notify_one();
    }
}

impl CheckResult {
    fn passing(output: String) -> Self {
        Self { health: CheckStatus::Passing, output }
    }

    fn warning(output: String) -> Self {
        Self { health: CheckStatus::Warning, output }
    }

    fn critical(output: String) -> Self {
        Self { health: CheckStatus::Critical, output }
    }
}

#[cfg(test)]
pub(crate) mod tests;
