//! An alias check has the worst status of the checks of a service, on this or another node, and of
//! its node.
//!
//! Local checks are read again after each change, those of other nodes with blocking queries. A
//! failed query makes the alias critical from the second time on; queries are then retried with
//! increasing delays.

use std::{sync::Arc, time::Duration};

use api::{
    acl::Secret,
    catalog::{CatalogLookup, CheckStatus, HealthCheck, LookupSubject, NodeServices, Text},
    rpc::{Answer, Blocking, RpcError, SendFuture},
};
use primitives::backoff::Backoff;
use rand::{SeedableRng, rngs::SmallRng};
use tokio::{sync::mpsc, time::sleep};

use super::{CheckResult, driver::AliasResult};
use crate::local::LocalServices;

/// Shortest time between two evaluations of the local checks, of which hundreds may change every
/// second.
const LOCAL_UPDATE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Wait time of a blocking query.
const BLOCKING_WAIT: Duration = Duration::from_secs(60);

/// Delays after failed queries. The maximum is the same as in Consul.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Reads the catalog from any server.
pub trait CatalogReader: Send + Sync + 'static {
    /// Answers a lookup; with `blocking`, after the next change. `token` is that of the check.
    fn look_up(
        &self,
        lookup: CatalogLookup,
        token: &Secret,
        blocking: Option<Blocking>,
    ) -> SendFuture<Result<Answer, RpcError>>;
}

/// An alias check and its target.
#[derive(Debug)]
pub(super) struct AliasCheck {
    pub(super) check: Text,
    pub(super) generation: u64,
    /// Empty for this node.
    pub(super) node: Text,
    /// Empty for the node itself.
    pub(super) service: Text,
    pub(super) token: Secret,
    pub(super) seed: u64,
}

impl AliasCheck {
    /// Returns a future that never ends. It reports every result, also unchanged ones.
    pub(super) fn follow(
        self,
        local: &LocalServices,
        catalog: &Arc<dyn CatalogReader>,
        results: mpsc::Sender<AliasResult>,
    ) -> SendFuture<()> {
        if self.node.is_empty() {
            Box::pin(self.follow_local(local.clone(), results))
        } else {
            Box::pin(self.follow_other_node(catalog.clone(), results))
        }
    }

    async fn follow_local(self, local: LocalServices, results: mpsc::Sender<AliasResult>) {
        let mut of_service = local.watch(&self.service);
        let mut of_node = local.watch(&Text::default());
        loop {
            of_service.mark_unchanged();
            of_node.mark_unchanged();
            let checks = local.read(|state| {
                state.service(&self.service)?;
                let checks = state.checks_for(&self.service);
                Some(checks.map(|entry| entry.check.clone()).collect::<Vec<_>>())
            });
            self.send_result(&results, self.evaluate(checks.as_deref())).await;

            sleep(LOCAL_UPDATE_INTERVAL_MIN).await;
            tokio::select! {
                biased;
                () = of_service.changed() => {}
                () = of_node.changed() => {}
            }
        }
    }

    async fn follow_other_node(
        self,
        catalog: Arc<dyn CatalogReader>,
        results: mpsc::Sender<AliasResult>,
    ) {
        let mut random = SmallRng::seed_from_u64(self.seed);
        let mut index = 0;
        let mut failures = 0;
        loop {
            match self.fetch_result(&*catalog, index).await {
                Ok((result, at)) => {
                    self.send_result(&results, result).await;
                    // The index goes back when servers were restored.
                    index = if at < index { 0 } else { at };
                    failures = 0;
                }
                Err(error) => {
                    failures += 1;
                    index = 0;
                    if failures > 1 {
                        let text = format!("Failure checking aliased node or service: {error}");
                        self.send_result(&results, CheckResult::critical(text)).await;
                    }
                }
            }

            if index == 0 {
                // The next query does not block, so wait here.
                sleep(RETRY_BACKOFF.jittered_delay(failures, &mut random)).await;
            }
        }
    }

    async fn send_result(&self, results: &mpsc::Sender<AliasResult>, result: CheckResult) {
        let result = AliasResult { check: self.check.clone(), generation: self.generation, result };
        // Fails only when the driver has stopped, which drops this future too.
        let _ = results.send(result).await;
    }

    /// Fetches the checks of another node; blocks if there is an index.
    async fn fetch_result(
        &self,
        catalog: &dyn CatalogReader,
        index: u64,
    ) -> Result<(CheckResult, u64), RpcError> {
        let blocking = (index > 0).then_some(Blocking { index, wait: BLOCKING_WAIT });
        let lookup = CatalogLookup::records(LookupSubject::NodeChecks(self.node.clone()));
        let answer = catalog.look_up(lookup, &self.token, blocking).await?;
        let mut checks: Vec<HealthCheck> = answer.records()?.unwrap_or_default();
        let of_service = |check: &HealthCheck| check.service_id == self.service;
        let exists = checks.iter().any(of_service) || self.target_exists(catalog).await?;
        checks.retain(|check| check.service_id.is_empty() || of_service(check));
        Ok((self.evaluate(exists.then_some(&checks)), answer.meta.index))
    }

    /// Returns whether the node and the service exist, for targets without checks.
    async fn target_exists(&self, catalog: &dyn CatalogReader) -> Result<bool, RpcError> {
        let lookup = CatalogLookup::records(LookupSubject::NodeServices(self.node.clone()));
        let answer = catalog.look_up(lookup, &self.token, None).await?;
        let inventory: Option<NodeServices> = answer.records()?;
        Ok(inventory.is_some_and(|inventory| {
            let mut services = inventory.services.iter();
            self.service.is_empty() || services.any(|service| service.id == self.service)
        }))
    }

    /// Combines the checks to one result. `None`: the target does not exist.
    fn evaluate(&self, checks: Option<&[HealthCheck]>) -> CheckResult {
        let Some(checks) = checks else { return CheckResult::critical(self.not_found_message()) };
        // Ignore the alias check itself.
        let others = checks.iter().filter(|check| check.id != self.check);
        let Some(worst) = others.rev().max_by_key(|check| check.status) else {
            return CheckResult::passing("No checks found.".to_owned());
        };
        match worst.status {
            CheckStatus::Passing => CheckResult::passing("All checks passing.".to_owned()),
            health => {
                let text = format!("Aliased check {:?} failing: {}", worst.name, worst.output);
                CheckResult { health, output: text }
            }
        }
    }

    fn not_found_message(&self) -> String {
        match (&*self.node, &*self.service) {
            (node, "") => format!("Node {node} could not be found"),
            ("", service) => format!("Service {service} could not be found on this node"),
            (node, service) => format!("Service {service} could not be found on node {node}"),
        }
    }
}

#[cfg(test)]
mod tests;
