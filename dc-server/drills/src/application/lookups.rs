//! Watches where the lookups of an application's services go during a drill. It only reads.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use answers::catalog::HealthEntry;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use topology::Datacenter;

use crate::{
    drill::{
        blast_radius::datacenter_of,
        history::{LookupMethod, LookupResult, ServiceLookup},
    },
    runner::observer::reporting_agents,
    target::agent::Agent,
};

/// Limits the resolution of the times in the report.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Each service is looked up in every datacenter, in every interval.
pub(super) const SERVICES_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct LookupObserver {
    seen: Arc<Mutex<Vec<ServiceLookup>>>,
    /// The services that are looked up, each with the datacenters in which that happens.
    pub(super) services: BTreeMap<Arc<str>, Vec<Datacenter>>,
    tasks: JoinSet<()>,
}

impl LookupObserver {
    /// Starts to look up the registered services in each datacenter. Returns how many were left out.
    pub(super) async fn watch_services(&mut self, agents: &[Agent], start: Instant) -> usize {
        let mut callers: BTreeMap<&Datacenter, &Agent> = BTreeMap::new();
        for agent in reporting_agents(agents) {
            if datacenter_of(&agent.endpoint.label) == agent.endpoint.dc.as_str() {
                callers.entry(&agent.endpoint.dc).or_insert(agent);
            }
        }
        let mut names: BTreeMap<String, Value> = BTreeMap::new();
        for agent in callers.values() {
            let registered = agent.api.get::<BTreeMap<String, Value>>("/v1/catalog/services?stale");
            names.extend(registered.await.unwrap_or_default());
        }
        names.remove("consul");
        for name in names.keys().take(SERVICES_MAX).map(|name| Arc::<str>::from(name.as_str())) {
            self.services.insert(name.clone(), callers.keys().copied().cloned().collect());
            for agent in callers.values() {
                let agent = (*agent).clone();
                let seen = self.seen.clone();
                self.tasks.spawn(watch_lookups(agent, name.clone(), start, seen));
            }
        }
        names.len().saturating_sub(SERVICES_MAX)
    }

    pub(super) async fn stop(&mut self) -> Vec<ServiceLookup> {
        self.tasks.shutdown().await;
        std::mem::take(&mut self.seen.lock())
    }
}

async fn watch_lookups(
    agent: Agent,
    service: Arc<str>,
    start: Instant,
    seen: Arc<Mutex<Vec<ServiceLookup>>>,
) {
    let name = utf8_percent_encode(&service, NON_ALPHANUMERIC);
    let path = format!("/v1/health/service/{name}?passing&stale");
    let label = |HealthEntry { node, .. }: &HealthEntry| {
        Arc::from(format!("{}.{}", node.name, node.datacenter))
    };
    loop {
        let sent = start.elapsed();
        let result = match agent.api.get_with_index::<Vec<HealthEntry>>(&path, POLL_TIMEOUT).await {
            Ok((entries, _)) if entries.is_empty() => LookupResult::NoInstances,
            Ok((entries, _)) => {
                let labels = entries.iter().map(label).collect();
                LookupResult::Instances { labels, age: Duration::ZERO, answered: None }
            }
            Err(reason) => LookupResult::Failed(reason),
        };
        seen.lock().push(ServiceLookup {
            via: agent.endpoint.clone(),
            service: service.clone(),
            method: LookupMethod::Http,
            start: sent,
            end: start.elapsed(),
            result,
        });
        sleep(POLL_INTERVAL).await;
    }
}
