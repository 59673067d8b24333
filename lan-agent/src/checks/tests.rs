//! Checks with real servers and real programs, in all kinds of failures.

mod driver;
mod forward_proxy;
pub(super) mod net;
pub(crate) mod process_tracker;

use std::{sync::Arc, time::Duration};

use api::{
    acl::Secret,
    catalog::{CatalogLookup, CatalogNode, CheckStatus, Text},
    definition::{CheckDefinition, OUTPUT_LEN_MAX, Probe, Thresholds},
    rpc::{Answer, Blocking, RpcError, SendFuture},
};
use client::forward_proxy::ForwardProxies;
use tokio::{task::JoinHandle, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    CatalogReader, CheckCredentials, CheckResult, CheckRunner, Config, DockerHost,
    driver::{CheckDriver, Prepare},
    prober::{PreparedCheck, ProbeContext, prepare},
    slots::RunLimits,
};
use crate::local::{self, LocalServices, state::DefinitionSource};

/// Longer than any successful operation.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for operations that never succeed.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_millis(300);

/// Few simultaneous runs, so that tests can reach the limit.
pub(super) const LIMITS: RunLimits = RunLimits { programs: 20, requests: 40 };

/// A check that runs every ten seconds.
pub(super) fn definition(id: &str, probe: Probe) -> CheckDefinition {
    CheckDefinition {
        id: id.into(),
        name: id.into(),
        notes: Text::default(),
        service_id: Text::default(),
        status: CheckStatus::Critical,
        probe,
        interval: Duration::from_secs(10),
        timeout: TEST_TIMEOUT,
        thresholds: Thresholds::default(),
        deregister_after: Duration::ZERO,
        output_len_max: 0,
        token: Secret::default(),
    }
}

pub(super) async fn run_probe(
    probe: Probe,
    credentials: &CheckCredentials,
    timeout: Duration,
) -> CheckResult {
    let tools = ProbeContext::new(
        credentials.clone(),
        DockerHost::default(),
        ForwardProxies::default(),
        Default::default(),
    );
    run_probe_with(probe, &tools, timeout).await
}

async fn run_probe_with(probe: Probe, tools: &Arc<ProbeContext>, timeout: Duration) -> CheckResult {
    let definition = CheckDefinition { timeout, ..definition("c", probe) };
    match prepare(&definition, OUTPUT_LEN_MAX, tools) {
        PreparedCheck::Probe(mut prober) => prober.run_once().await,
        PreparedCheck::Reported | PreparedCheck::Alias { .. } => panic!("the check has no probe"),
    }
}

/// An empty node and the task that runs its checks.
pub(super) struct CheckFixture {
    pub(super) local: LocalServices,
    pub(super) stop: CancellationToken,
    pub(super) task: JoinHandle<()>,
}

impl CheckFixture {
    pub(super) fn new(catalog: Arc<dyn CatalogReader>) -> Self {
        Self::with_driver(|runner, local, stop| {
            let config = Config {
                connections: Default::default(),
                seed: 7,
                credentials: CheckCredentials::default(),
                docker: DockerHost::default(),
                proxies: ForwardProxies::default(),
            };
            tokio::spawn(runner.run(config, local, catalog, stop))
        })
    }

    /// Runs the probes that `prepare` returns.
    pub(super) fn with_prepare(prepare: Prepare) -> Self {
        Self::with_driver(|runner, local, stop| {
            let driver = CheckDriver::new(7, LIMITS, prepare, local, Arc::new(UnansweringCatalog));
            tokio::spawn(driver.run(runner.0, stop))
        })
    }

    fn with_driver(
        run: impl FnOnce(CheckRunner, LocalServices, CancellationToken) -> JoinHandle<()>,
    ) -> Self {
        let node = CatalogNode { name: "n1".into(), ..CatalogNode::default() };
        let config = local::Config {
            node,
            output_delay: Duration::ZERO,
            discard_output: false,
            output_len_max: OUTPUT_LEN_MAX,
            remote_scripts: true,
            sidecar_ports: api::definition::SIDECAR_PORTS,
            expose_ports: crate::local::EXPOSE_PORTS,
        };
        let runner = CheckRunner::default();
        let local = LocalServices::new(config, None, Arc::new(runner.clone()));
        let stop = CancellationToken::new();
        let task = run(runner, local.clone(), stop.clone());
        Self { local, stop, task }
    }

    pub(super) fn start(&self, check: CheckDefinition) {
        self.local.register_check(check, DefinitionSource::Api).unwrap();
    }

    /// Returns the current status and output of a check.
    pub(super) fn result(&self, check: &str) -> CheckResult {
        self.local.read(|state| {
            let check = &state.check(check).unwrap().check;
            CheckResult { health: check.status, output: check.output.to_string() }
        })
    }

    /// Waits until the result of a check matches.
    pub(super) async fn wait_for(
        &self,
        check: &str,
        matches: impl Fn(&CheckResult) -> bool,
    ) -> CheckResult {
        let mut changes = self.local.changes();
        loop {
            let result = self.result(check);
            if matches(&result) {
                return result;
            }
            let changed = timeout(Duration::from_secs(600), changes.changed()).await;
            changed.unwrap_or_else(|_| panic!("{check} is still {result:?}")).unwrap();
        }
    }
}

/// A catalog that never answers.
pub(super) struct UnansweringCatalog;

impl CatalogReader for UnansweringCatalog {
    fn look_up(
        &self,
        _: CatalogLookup,
        _: &Secret,
        _: Option<Blocking>,
    ) -> SendFuture<Result<Answer, RpcError>> {
        Box::pin(std::future::pending())
    }
}
