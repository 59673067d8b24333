//! Combines the reports of the agents into the list of callers of a drained datacenter. Pure.

use std::{cmp::Reverse, collections::BTreeMap, net::IpAddr};

use api::{
    catalog::{CONNECT_PROXY, CheckStatus, SERF_HEALTH, Text},
    rpc::callers::{CallerCoverage, CallerReport, ConnectionCounts},
};
use state::catalog::{CatalogHost, CatalogInstance};
use topology::{
    Datacenter,
    drain::{
        DatacenterDrain,
        callers::{CallerList, SeenCaller, UnknownCallers},
    },
    letter_case::is_same_name,
};

use super::{CalledInstances, acceptance::mark_accepted, drained_service, is_moved};
use crate::failover::facts::view::FederationView;

/// Maximum number of listed callers, and of services with unknown callers. The list is sent with each usage report.
const ROWS_MAX: usize = 100;

const LEASED: &str =
    "open connections cannot be listed for Kubernetes pods and other instances with a lease";

#[derive(Clone, Copy)]
pub(super) enum NodeReport<'a> {
    Current(&'a CallerReport),
    /// The agent may not have learned of the drain yet.
    Awaited,
    Missing,
}

/// Whether all callers of an instance are known.
enum Evidence {
    Complete,
    Sampling,
    Missing(&'static str),
}

pub(super) fn summarize<'a>(
    view: &FederationView,
    drain: &DatacenterDrain,
    called: &CalledInstances,
    report_of: impl Fn(&Text) -> NodeReport<'a>,
) -> CallerList {
    let mut seen = BTreeMap::<(&str, IpAddr), ConnectionCounts>::new();
    let mut unknown = BTreeMap::<(&str, &str), (&Text, usize)>::new();
    let mut sampling = false;
    for (node, id, service, evidence) in drained_instances(view, drain, called, &report_of) {
        if let NodeReport::Current(report) = report_of(node) {
            for (address, counts) in
                report.instances.get(id).iter().flat_map(|reported| &reported.callers)
            {
                let sum = seen.entry((service, *address)).or_default();
                *sum = sum.plus(*counts);
            }
        }
        match evidence {
            Evidence::Complete => {}
            Evidence::Sampling => sampling = true,
            Evidence::Missing(reason) => {
                unknown.entry((service, reason)).or_insert((node, 0)).1 += 1
            }
        }
    }

    let unknown =
        unknown.into_iter().map(|((service, reason), (node, instances))| UnknownCallers {
            service: service.to_owned(),
            node: node.to_string(),
            instances,
            reason: reason.to_owned(),
            accepted: false,
        });
    let mut list = CallerList {
        seen: name_callers(view, seen),
        unknown: unknown.collect(),
        omitted: 0,
        sampling,
    };
    mark_accepted(&mut list, &drain.accepted, &drain.overrides);
    merge_leased(&mut list.unknown);
    list.truncate(ROWS_MAX);
    list
}

/// Merges the rows about instances with a lease into one. Otherwise the same row would repeat for each Kubernetes Service.
fn merge_leased(rows: &mut Vec<UnknownCallers>) {
    let before = rows.len();
    rows.retain(|row| row.accepted || row.reason != LEASED);
    if rows.len() < before {
        rows.push(UnknownCallers { reason: LEASED.to_owned(), ..UnknownCallers::default() });
    }
}

/// Returns the node, the ID and the service of each instance, also of the deregistered instances that may have callers.
fn drained_instances<'a, 'r>(
    view: &'a FederationView,
    drain: &DatacenterDrain,
    called: &'a CalledInstances,
    report_of: impl Fn(&Text) -> NodeReport<'r>,
) -> Vec<(&'a Text, &'a Text, &'a str, Evidence)> {
    let catalog = view.rules().catalog();
    let mut instances = Vec::new();
    for host in catalog.hosts() {
        let node = &host.node().value.name;
        for instance in host.instances() {
            let registered = &instance.service().value;
            let Some(service) = drained_service(drain, registered) else { continue };
            instances.push((
                node,
                &registered.id,
                service,
                evidence(host, instance, report_of(node)),
            ));
        }
    }
    for (node, services) in called {
        let is_registered = |id| catalog.host(node).is_some_and(|host| host.instance(id).is_some());
        for (id, service) in
            services.iter().filter(|(id, service)| !is_registered(id) && is_moved(drain, service))
        {
            let evidence = match report_of(node) {
                NodeReport::Current(report) if report.instances.contains_key(id) => {
                    Evidence::Complete
                }
                NodeReport::Current(_) => {
                    Evidence::Missing("the instance was deregistered, and its agent has restarted")
                }
                NodeReport::Awaited | NodeReport::Missing => {
                    Evidence::Missing("the agent has left, and the instance may still run")
                }
            };
            instances.push((node, id, service, evidence));
        }
    }
    instances
}

fn evidence(host: &CatalogHost, instance: &CatalogInstance, report: NodeReport<'_>) -> Evidence {
    use Evidence::{Complete, Missing, Sampling};
    let coverage = match report {
        NodeReport::Current(report) => {
            let reported = report.instances.get(&instance.service().value.id);
            reported.map_or(CallerCoverage::Sampling, |reported| reported.coverage)
        }
        _ if host.node().value.lease().is_some() => return Missing(LEASED),
        _ if host.check(SERF_HEALTH).is_none() => return Missing("the node has no Causeway agent"),
        _ if !host.is_alive() => return Missing("the agent has failed"),
        NodeReport::Awaited => return Sampling,
        NodeReport::Missing => {
            return Missing(
                "the agent does not report: if that lasts, check that its token has node:write",
            );
        }
    };

    match coverage {
        CallerCoverage::Complete => Complete,
        CallerCoverage::Sampling => Sampling,
        CallerCoverage::NotListening if has_reason_not_to_listen(host, instance) => Complete,
        CallerCoverage::NotListening => {
            Missing("nothing accepts TCP connections at the registered address")
        }
        CallerCoverage::NoPort => Missing("no port is registered"),
        CallerCoverage::OtherNetwork => {
            Missing("the sockets are not in the agent's network namespace")
        }
        CallerCoverage::Truncated => Missing("there are more callers than an agent can report"),
        CallerCoverage::Unsupported => Missing("the agent cannot list sockets: see its log"),
    }
}

/// Returns whether an instance is down, or is called through its sidecar. Any other instance may be serving UDP.
fn has_reason_not_to_listen(host: &CatalogHost, instance: &CatalogInstance) -> bool {
    let name = &instance.service().value.name;
    let mut others = host.instances().map(|other| &other.service().value);
    host.checks_of(instance).any(|check| check.value.status == CheckStatus::Critical)
        || others.any(|other| {
            &*other.kind == CONNECT_PROXY
                && is_same_name(other.proxy.text("/DestinationServiceName"), name)
        })
}

/// Returns the callers with the most connections first.
fn name_callers(
    view: &FederationView,
    seen: BTreeMap<(&str, IpAddr), ConnectionCounts>,
) -> Vec<SeenCaller> {
    let nodes = if seen.is_empty() { BTreeMap::new() } else { nodes_by_address(view) };
    let mut callers = Vec::from_iter(seen.into_iter().map(|((service, address), counts)| {
        let owner = nodes.get(&address).copied().flatten();
        SeenCaller {
            service: service.to_owned(),
            address: address.to_string(),
            node: owner.map(|(_, node)| node.to_string()).unwrap_or_default(),
            datacenter: owner.map(|(dc, _)| dc.to_string()).unwrap_or_default(),
            open: counts.open,
            closed: counts.closed,
            accepted: false,
        }
    }));
    callers.sort_by_key(|caller| Reverse(caller.open.saturating_add(caller.closed)));
    callers
}

/// Maps each address to its node, or to `None` if several nodes share the address, for example behind a NAT.
fn nodes_by_address(view: &FederationView) -> BTreeMap<IpAddr, Option<(&Datacenter, &Text)>> {
    let mut nodes = BTreeMap::new();
    for dc in view.datacenters() {
        for host in dc.state.iter().flat_map(|state| state.catalog().hosts()) {
            let node = &host.node().value;
            let owner = Some((&dc.name, &node.name));
            let addresses = node.tagged_addresses.values().chain([&node.address]);
            for address in addresses.filter_map(|address| address.parse().ok()) {
                let known = nodes.entry(address).or_insert(owner);
                if *known != owner {
                    *known = None;
                }
            }
        }
    }
    nodes
}
