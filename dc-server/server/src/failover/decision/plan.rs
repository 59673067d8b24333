//! Determines the targets of a lookup: the requested instances and their substitutes. Pure
//! functions.
//!
//! A service-resolver can redirect a lookup, select a subset and define failover targets. Without
//! failover settings in the resolver, the server's default policy applies, but adds no substitutes if the
//! requested target is in a remote datacenter. The service `consul` never fails over.

use std::time::Duration;

use api::{
    catalog::{
        CONSUL_SERVICE, CatalogLookup, CheckStatus, MESH_GATEWAY, NODE_MAINTENANCE, Selection,
        TargetSelection, Text,
    },
    config_entry::{ConfigEntries, ServiceResolver, ServiceTarget},
    failover_policy::{DatacenterPreference, FailoverPolicy, MinHealthy},
    gateway_mode::GatewayMode,
    prepared_query::QuerySpec,
    rpc::RpcError,
};
use state::{
    catalog::{Catalog, CatalogPart, kind_group},
    config_entries::ConfigEntryTable,
    failovers::ServiceFailover,
};
use topology::Datacenter;

use crate::{
    failover::facts::{
        outages::MirrorState,
        scope,
        subject::{FailoverSubject, ServiceSubject},
        target::FailoverTarget,
        view::FederationView,
    },
    query::service_parts,
};

/// The targets of a lookup and the policy to choose among them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverPlan {
    pub policy: FailoverPolicy,
    /// The requested target first, then its substitutes in order of preference.
    pub targets: Vec<FailoverTarget>,
    /// The mesh gateways that the caller needs for targets in other datacenters.
    pub gateway: GatewayMode,
}

/// Returns the plan of a lookup, with its prepared query if it executes one; `None` if that query does not
/// exist. Fails if the lookup names an undefined subset, or the query's template cannot be rendered.
pub fn plan_subject(
    view: &FederationView,
    subject: &FailoverSubject,
) -> Result<Option<(FailoverPlan, Option<QuerySpec>)>, RpcError> {
    let record = subject.as_service().and_then(|lookup| view.failover(&lookup.name));
    let nearest = |limit| nearest(view, record, limit);
    match subject {
        FailoverSubject::Service(ServiceSubject { name, connect, target, .. }) => {
            let entries = view.rules().config_entries();
            let TargetSelection { subset, dc, gateway, .. } = target.clone();
            let start = ServiceTarget { service: name.clone(), subset, dc };
            check_subset(entries, &start)?;
            let mut plan = plan(entries, view.default_policy(), view.home(), start, nearest);
            plan.targets.iter_mut().for_each(|target| target.selection.connect = *connect);
            Ok(Some((FailoverPlan { gateway, ..plan }, None)))
        }
        FailoverSubject::Query { name, segment, connect, gateway } => {
            let Some(entry) = view.rules().queries().find(name) else { return Ok(None) };
            let mut query = entry.definition.render(name, segment)?.spec();
            query.selection.connect |= connect;
            let plan = plan_query(&query, view.home(), nearest);
            Ok(Some((FailoverPlan { gateway: *gateway, ..plan }, Some(query))))
        }
    }
}

/// Returns the other datacenters by distance, until the list has `limit` datacenters that can take
/// lookups. An unreachable datacenter is listed but not counted. The same holds for one with a
/// ceiling in `record`, because the next datacenter must answer until the lookups have moved back.
fn nearest(
    view: &FederationView,
    record: Option<&ServiceFailover>,
    limit: usize,
) -> Vec<Datacenter> {
    let ceilings = record.map_or(&[][..], |record| &record.ceilings);
    let mut counted = 0;
    let within_limit = view.datacenters()[1..].iter().take_while(|dc| {
        let is_within = counted < limit;
        let is_limited =
            ceilings.iter().any(|stored| scope::datacenter_of(&stored.target) == dc.name.as_str());
        let answers = dc.health.accepts_requests() && dc.mirror < MirrorState::Outdated;
        counted += usize::from(answers && !is_limited);
        is_within
    });
    within_limit.map(|dc| dc.name.clone()).collect()
}

/// Rejects a subset that is not defined, rather than answering with all instances.
fn check_subset(entries: &impl ConfigEntries, target: &ServiceTarget) -> Result<(), RpcError> {
    let ServiceTarget { service, subset: Some(subset), .. } = target else { return Ok(()) };
    if entries.resolver(service).is_some_and(|resolver| resolver.subsets.contains_key(subset)) {
        return Ok(());
    }
    Err(RpcError::Bad(format!("service {service:?} does not have a subset named {subset:?}")))
}

/// Returns the lookup that counts working mesh gateways as healthy. `is_of_callers` is set for the gateways
/// of the callers' own datacenter: callers have no alternative to these, so they also count on nodes in
/// maintenance mode.
pub fn gateway_lookup(is_of_callers: bool) -> CatalogLookup {
    let mut lookup = FailoverTarget::local(MESH_GATEWAY.into()).count_lookup(None);
    lookup.selection.by_kind = true;
    lookup.selection.worst_status = Some(CheckStatus::Warning);
    lookup.selection.ignored_checks.extend(is_of_callers.then(|| NODE_MAINTENANCE.into()));
    lookup
}

impl FailoverPlan {
    fn new(
        policy: FailoverPolicy,
        requested: FailoverTarget,
        listed: impl IntoIterator<Item = FailoverTarget>,
    ) -> Self {
        let mut targets = vec![requested];
        for target in listed {
            if !targets.contains(&target) {
                targets.push(target);
            }
        }
        Self { policy, targets, gateway: GatewayMode::None }
    }

    /// Returns the parts of the catalogs that a decision reads for the first `targets` targets of the plan:
    /// their instances, and any mesh gateways on the route to them.
    pub fn catalog_parts(
        &self,
        view: &FederationView,
        targets: usize,
    ) -> Vec<(Datacenter, CatalogPart)> {
        let home = view.home();
        let unknown = Catalog::default();
        let mut parts = Vec::new();
        let gateways = || CatalogPart::Health(kind_group(MESH_GATEWAY));
        for FailoverTarget { dc, service, selection, .. } in self.targets.iter().take(targets) {
            let place = dc.as_ref().unwrap_or(home);
            let catalog = view.state(place).map_or(&unknown, |state| state.catalog());
            let own = service_parts(catalog, service, selection, CatalogPart::Health);
            parts.extend(own.into_iter().map(|part| (place.clone(), part)));
            if let Some(dc) = dc.as_ref().filter(|_| self.gateway != GatewayMode::None) {
                parts.extend([(dc.clone(), gateways()), (home.clone(), gateways())]);
            }
        }
        parts
    }
}

/// Plans a lookup of a service for callers in `home`. `start` is what the lookup asks for, before redirects.
/// `nearest` returns the other datacenters for a limit on their number, the nearest first.
pub fn plan(
    entries: &ConfigEntryTable,
    default: Option<&FailoverPolicy>,
    home: &Datacenter,
    start: ServiceTarget,
    nearest: impl FnOnce(usize) -> Vec<Datacenter>,
) -> FailoverPlan {
    let (requested, resolver) = start.resolve(entries);
    let local = target(home, &requested, resolver);

    // The service `consul` never fails over: the servers of other datacenters have other keys, locks and
    // sessions.
    if requested.service.eq_ignore_ascii_case(CONSUL_SERVICE) {
        return FailoverPlan::new(FailoverPolicy::default(), local, []);
    }

    let failover = resolver.and_then(|resolver| resolver.failover(requested.subset.as_deref()));
    if let Some(failover) = failover {
        let others = failover.targets.iter().map(|other| {
            let (step, resolver) = requested.follow(other).resolve(entries);
            target(home, &step, resolver)
        });
        let mut policy = failover.policy.clone();
        // `NormalSize` in the failover section `*` only applies to the default subset.
        let shares_section = |resolver: &ServiceResolver| {
            let other = requested
                .subset
                .as_ref()
                .filter(|subset| resolver.default_subset.as_ref() != Some(subset));
            other.is_some_and(|subset| !resolver.has_own_failover(subset))
        };
        if resolver.is_some_and(shares_section) {
            policy.normal_sizes.clear();
        }
        return FailoverPlan::new(policy, local, others);
    }

    let policy = default.cloned().unwrap_or_default();
    let dcs = match (default.map(|policy| &policy.to), &local.dc) {
        // There is no default policy, or a resolver redirects to a remote datacenter on purpose, which the
        // default policy must not override.
        (None, _) | (_, Some(_)) => Vec::new(),
        (Some(DatacenterPreference::These(dcs)), None) => dcs.clone(),
        (Some(DatacenterPreference::Nearest(limit)), None) => nearest(*limit),
    };

    let in_datacenter =
        |dc| FailoverTarget { dc: Some(dc).filter(|dc| dc != home), ..local.clone() };
    FailoverPlan::new(policy, local.clone(), dcs.into_iter().map(in_datacenter))
}

/// Plans the run of a prepared query: `home` first, then the nearest datacenters, then the datacenters that the query
/// lists. Resolvers and the server's default policy do not apply. `nearest` is as in `plan`.
pub fn plan_query(
    query: &QuerySpec,
    home: &Datacenter,
    nearest: impl FnOnce(usize) -> Vec<Datacenter>,
) -> FailoverPlan {
    let QuerySpec { service, selection, datacenters, .. } = query.clone();
    let local = FailoverTarget { dc: None, service, selection, only_passing: false };
    let others = nearest(query.nearest).into_iter().chain(datacenters);
    let others = others.filter(|dc| dc != home);
    let others =
        others.map(|dc| FailoverTarget { dc: Some(dc), ..local.clone() }).collect::<Vec<_>>();
    // As in Consul, the first datacenter with any instance answers alone.
    let min_healthy = MinHealthy::Instances(1);
    let policy = FailoverPolicy { min_healthy, hold_down: Duration::ZERO, ..Default::default() };
    FailoverPlan::new(policy, local, others)
}

fn target(
    home: &Datacenter,
    step: &ServiceTarget,
    resolver: Option<&ServiceResolver>,
) -> FailoverTarget {
    let subset = step.subset.as_ref().and_then(|name| resolver?.subsets.get(name));
    FailoverTarget {
        dc: step.dc.clone().filter(|dc| dc != home),
        service: step.service.clone(),
        selection: Selection {
            filter: subset.map_or_else(Text::default, |subset| subset.filter_text.clone()),
            ..Selection::default()
        },
        only_passing: subset.is_some_and(|subset| subset.only_passing),
    }
}

#[cfg(test)]
mod tests;
