//! Selects the services that the status has to examine. Pure functions.
//!
//! A forecast of every service would take hundreds of milliseconds. The counts of instances and the stored records show
//! far more cheaply which services may have a problem. The selection may include too many, but never too few: only the
//! forecast says what is wrong.

use std::collections::BTreeMap;

use api::{
    catalog::{Text, fold},
    config_entry::{SERVICE_RESOLVER, ServiceResolver},
};
use state::catalog::FoldedKey;
use wan_federation::{DatacenterHealth, health::Degradation};

use crate::failover::facts::{
    counts::CountEntry,
    outages::MirrorState,
    subject::is_internal_service,
    view::{FederationView, application_name},
};

/// Returns the services that may have a problem, by their names in lower case.
pub(crate) fn services(view: &FederationView) -> BTreeMap<FoldedKey, Text> {
    let mut affected = BTreeMap::new();
    for (service, entries) in view.counts().by_service() {
        if entries.iter().any(|entry| is_troubled(view, service, entry)) {
            let name = name_for_callers(view, service, entries);
            affected.extend(name.map(|name| (fold(&name), name)));
        }
    }

    let state = view.rules();
    let moved = state.failovers().all().map(|(service, _)| service);
    let limited = state.caller_limits().all().map(|((service, _), _)| service);
    let undersized = state.config_entries().of_kind(SERVICE_RESOLVER).filter_map(|entry| {
        let name = &entry.definition.name;
        may_lack_declared_size(view, name, entry.definition.resolver()?).then_some(name)
    });
    for service in moved.chain(limited).chain(undersized) {
        affected.entry(fold(service)).or_insert_with(|| service.clone());
    }
    affected
}

/// Returns the services whose working instances are all in lost datacenters.
pub(crate) fn stranded(view: &FederationView) -> Vec<Text> {
    let stranded = view.counts().by_service().filter(|(_, entries)| {
        let mut working = entries.iter().filter(|entry| entry.count.available > 0).peekable();
        working.peek().is_some()
            && working.all(|entry| view.health(&entry.dc) == DatacenterHealth::Lost)
    });
    // Leave out proxies: their service may also run in another datacenter without a proxy.
    let names = stranded.filter_map(|(service, entries)| {
        name_for_callers(view, service, entries).filter(|name| fold(name) == *service)
    });
    let mut names = Vec::from_iter(names);
    names.sort_unstable();
    names
}

fn is_troubled(view: &FederationView, service: &FoldedKey, entry: &CountEntry) -> bool {
    let CountEntry { dc, count, .. } = entry;
    count.healthy < count.total
        || count.unconfirmed > 0
        || !matches!(
            view.health(dc),
            DatacenterHealth::Healthy | DatacenterHealth::Degraded(Degradation::Partial)
        )
        || view.mirror_state(dc) != MirrorState::Current
        || view.drained_percent(dc, service) > 0
}

fn name_for_callers(
    view: &FederationView,
    service: &FoldedKey,
    entries: &[CountEntry],
) -> Option<Text> {
    let name = entries.iter().find_map(|entry| application_name(view.state(&entry.dc)?, service));
    name.filter(|name| !is_internal_service(name))
}

/// Returns whether a service may be below a size that its policy declares. Deregistered instances
/// leave no failing check that would show this.
fn may_lack_declared_size(
    view: &FederationView,
    service: &Text,
    resolver: &ServiceResolver,
) -> bool {
    let mut declared = resolver.failovers().flat_map(|(_, failover)| &failover.policy.normal_sizes);
    declared.any(|(dc, size)| {
        // The counts only cover whole services.
        let whole = view.counts().get(dc, &fold(service)).filter(|_| resolver.subsets.is_empty());
        whole.is_none_or(|entry| entry.count.healthy_weight < u64::from(*size))
    })
}
