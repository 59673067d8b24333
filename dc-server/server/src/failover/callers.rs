//! Who still connects to the instances that the lookups of a drain have left. This only informs operators: no decision
//! reads it.
//!
//! ```text
//! agents ──▶ CallerTable of their leader ──▶ summary ──▶ usage report ─┬─▶ status of the drain
//!                                                                      └─▶ result of a practice ──▶ readiness
//! ```
//!
//! Like the reports of proxies, the reports of agents are only in the leader's memory, and reach other datacenters in its
//! usage report. The summary starts from the catalog, so an instance without a current report has unknown callers. An instance
//! that leaves the catalog may keep running, so it stays in the summary until its agent reports that it has no callers.

pub(crate) mod acceptance;
pub(crate) mod hidden_names;
pub(crate) mod practice;
mod summary;

use std::{collections::BTreeMap, time::Duration};

use api::{
    catalog::{CONNECT_PROXY, CatalogService, Text},
    rpc::callers::{CALLERS_MAX, CallerAssignment, CallerCoverage, CallerReport},
};
use parking_lot::Mutex;
use state::ReplicatedState;
use tokio::time::Instant;
use topology::{
    Datacenter,
    drain::{DatacenterDrain, DrainState, callers::CallerList},
};
use transport::RARE_HEARTBEAT_INTERVAL;

use self::summary::NodeReport;
use super::facts::{subject::is_internal_service, view::FederationView};

/// The time between two reports of an agent, in a datacenter of up to 1,000 nodes.
const INTERVAL_MIN: Duration = Duration::from_secs(2);

/// Limits all agents together to 500 reports per second.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(2);

/// How long a report counts beyond two intervals. Probes and a busy machine delay the next one.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(6);

/// The number of callers that all nodes share equally, about 6 MiB.
const ALL_CALLERS_MAX: usize = 200_000;

/// The reports that agents have sent about their callers; `None` unless this server leads a drained datacenter.
#[derive(Debug, Default)]
pub(crate) struct CallerTable(Mutex<Option<Reports>>);

#[derive(Debug)]
struct Reports {
    began: Instant,
    interval: Duration,
    callers_per_node: usize,
    /// The latest report of each node with its arrival time, by the node's name in the catalog.
    latest: BTreeMap<Text, (Instant, CallerReport)>,
    called: CalledInstances,
}

/// The services of the instances that may have callers according to their last report, by node and ID.
type CalledInstances = BTreeMap<Text, BTreeMap<Text, Text>>;

impl CallerTable {
    /// Starts or continues to collect the reports of a pool with this number of nodes, and drops old reports.
    pub(crate) fn collect(&self, nodes: usize, now: Instant) {
        let mut table = self.0.lock();
        let (began, mut latest, called) = match table.take() {
            Some(reports) => (reports.began, reports.latest, reports.called),
            None => (now, BTreeMap::new(), BTreeMap::new()),
        };

        let interval = INTERVAL_MIN.max(INTERVAL_PER_NODE.mul_f64(nodes as f64));
        latest.retain(|_, (received, _)| now - *received < 2 * interval + REPORT_DELAY_MAX);
        let callers_per_node = (ALL_CALLERS_MAX / nodes.max(1)).min(CALLERS_MAX);
        *table = Some(Reports { began, interval, callers_per_node, latest, called });
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Keeps what an agent reports about its own instances. Returns `None` if the datacenter is not drained.
    pub(crate) fn record(
        &self,
        view: &FederationView,
        mut report: CallerReport,
        now: Instant,
    ) -> Option<CallerAssignment> {
        let drain = completed_drain(view.rules(), view.home())?;
        let host = view.rules().catalog().host(&report.node).filter(|host| host.is_alive());
        let mut table = self.0.lock();
        let Some((reports, host)) = table.as_mut().zip(host) else {
            return Some(CallerAssignment { instances: Vec::new(), interval: INTERVAL_MIN });
        };

        let node = &host.node().value.name;
        let known = reports.called.remove(node).unwrap_or_default();
        let mut services = known.clone();
        for instance in host.instances().map(|instance| &instance.service().value) {
            services.extend(
                drained_service(drain, instance)
                    .map(|service| (instance.id.clone(), service.into())),
            );
        }
        let instances = services.keys().cloned().collect();
        report.instances.retain(|id, _| services.contains_key(id));
        report.truncate(reports.callers_per_node);

        services.retain(|id, _| match report.instances.get(id) {
            Some(reported) if !reported.callers.is_empty() => true,
            Some(reported) => {
                host.instance(id).is_some() && reported.coverage != CallerCoverage::NotListening
            }
            // An agent that has restarted does not know the ports of deregistered instances.
            None => known.contains_key(id),
        });
        if !services.is_empty() {
            reports.called.insert(
                node.clone(),
                services.into_iter().take(reports.callers_per_node).collect(),
            );
        }
        reports.latest.insert(node.clone(), (now, report));
        Some(CallerAssignment { instances, interval: reports.interval })
    }

    /// Summarizes the reports in a list of callers; `None` if the datacenter is not drained.
    pub(crate) fn summary(&self, view: &FederationView, now: Instant) -> Option<CallerList> {
        let drain = completed_drain(view.rules(), view.home())?;
        let table = self.0.lock();
        let is_starting = table.as_ref().is_none_or(|reports| {
            now - reports.began < RARE_HEARTBEAT_INTERVAL + reports.interval + REPORT_DELAY_MAX
        });
        let report_of =
            |node: &Text| match table.as_ref().and_then(|reports| reports.latest.get(node)) {
                Some((_, report)) => NodeReport::Current(report),
                None if is_starting => NodeReport::Awaited,
                None => NodeReport::Missing,
            };
        let none = CalledInstances::new();
        Some(summary::summarize(
            view,
            drain,
            table.as_ref().map_or(&none, |reports| &reports.called),
            report_of,
        ))
    }
}

/// Returns the drain of a datacenter once it has taken its last step. Until then, callers are still expected to connect.
pub(crate) fn completed_drain<'a>(
    state: &'a ReplicatedState,
    dc: &Datacenter,
) -> Option<&'a DatacenterDrain> {
    state.drains().get(dc).filter(|drain| drain.state == DrainState::Drained)
}

/// Returns the service that the callers of an instance want, if the drain moves its lookups. Gateways are left out,
/// because they also carry the requests that leave the datacenter.
fn drained_service<'a>(drain: &DatacenterDrain, instance: &'a CatalogService) -> Option<&'a str> {
    let service = match &*instance.kind {
        "" => &instance.name,
        CONNECT_PROXY => instance.proxy.text("/DestinationServiceName"),
        _ => return None,
    };
    is_moved(drain, service).then_some(service)
}

fn is_moved(drain: &DatacenterDrain, service: &str) -> bool {
    drain.selects(service) && !drain.is_suspended(service) && !is_internal_service(service)
}

#[cfg(test)]
mod tests;
