//! Predicts where lookups would go if some datacenters were lost, with the same plan and choice
//! that lookups use.
//!
//! ```text
//! each datacenter        services ─▶ plan ─▶ candidates ──────────────────▶ choice: now
//!                                                └─▶ without the lost ones ─▶ choice: then
//! contacted datacenter   forecasts of all datacenters, healthy instances ─▶ report
//! ```

pub mod report;

use std::collections::{BTreeMap, BTreeSet};

use api::{
    catalog::{TargetSelection, Text},
    config_entry::{SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER},
    discovery_chain::{ChainRequest, ChainTarget, Route, compile::compile},
    rpc::RpcError,
};
use serde::{Deserialize, Serialize};
use state::{
    catalog::fold,
    view::{CurrentState, StateView},
};
use topology::Datacenter;
use wan_federation::HealthVerdict;

use super::{
    Failover,
    choice_cache::{FailoverCandidate, LookupPlan, healthy_first},
    plan::{FailoverPlan, FailoverTarget, has_policy},
    subject::FailoverSubject,
};
use crate::{
    acl::engine::RequestAccess,
    query::{InstancePortion, QueryEngine},
};

/// Where the lookups of clients in one datacenter go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DatacenterForecast {
    pub datacenter: Datacenter,
    /// Services that are registered there or reached through a policy, by name.
    pub services: Vec<ServiceForecast>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceForecast {
    pub service: Text,
    /// Whether a failover policy applies.
    pub policy: bool,
    /// Number of instances in the datacenter of the clients, healthy or not.
    pub registered: usize,
    /// Instances that answer now.
    pub now: Vec<AnsweringInstances>,
    /// Instances that would answer if the given datacenters were lost.
    pub then: Vec<AnsweringInstances>,
    /// Whether the instances are the proxies of the service: if none of them would remain, if the
    /// service only has proxies, or if it has a router or a splitter.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub proxies: bool,
}

/// The instances of one datacenter that answer a lookup.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AnsweringInstances {
    pub datacenter: Datacenter,
    /// Differs from the requested service if a resolver names another one.
    pub service: Text,
    /// Number of instances that a lookup returns, at least 1.
    pub instances: usize,
    /// The sum of their weights; 0 if a server of version 0.1 has answered.
    #[serde(default)]
    pub weight: u64,
}

impl AnsweringInstances {
    /// Returns the sum of their weights, as far as it is known.
    fn capacity(&self) -> f64 {
        (if self.weight == 0 { self.instances as u64 } else { self.weight }) as f64
    }
}

/// The sum of the weights of the instances without a critical check, by service and datacenter.
pub type AvailableWeights = BTreeMap<Text, BTreeMap<Datacenter, u64>>;

impl DatacenterForecast {
    /// Removes services that a token may not read, and instances that it may not read in their own
    /// datacenter. Returns whether there were any.
    pub fn retain_visible(&mut self, access: &RequestAccess) -> bool {
        let mut has_hidden = false;
        let mut is_visible = |dc: &Datacenter, service: &Text| {
            let visible = access.may_read_service(dc, service);
            has_hidden |= !visible;
            visible
        };
        let home = &self.datacenter;
        self.services.retain_mut(|forecast| {
            if !is_visible(home, &forecast.service) {
                return false;
            }
            forecast.now.retain(|it| is_visible(&it.datacenter, &it.service));
            forecast.then.retain(|it| is_visible(&it.datacenter, &it.service));
            forecast.has_instances()
        });
        has_hidden
    }
}

impl ServiceForecast {
    /// Returns whether there are instances, here or where lookups go.
    fn has_instances(&self) -> bool {
        self.registered > 0 || !self.now.is_empty() || !self.then.is_empty()
    }
}

impl Failover {
    /// Returns the forecast for clients of this datacenter, for one service or all.
    pub fn forecast(
        &self,
        service: Option<&Text>,
        lost: &[Datacenter],
    ) -> Result<DatacenterForecast, RpcError> {
        let state = self.local.view.load();
        let verdicts = self.verdicts();
        let names = match service {
            Some(service) => BTreeSet::from([service.clone()]),
            None => self.service_names(&state),
        };
        let mut services = Vec::with_capacity(names.len());
        for name in &names {
            let forecast = |subject: FailoverSubject<'_>| {
                self.forecast_service(&state, name, subject, lost, &verdicts)
            };
            let plain = forecast(FailoverSubject::Service(name))?;
            let target = &TargetSelection::default();
            let mut mesh =
                forecast(FailoverSubject::Target { service: name, connect: true, target })?;
            let routes = self.routes(&state, name);
            if !routes.is_empty() {
                mesh = Self::forecast_routes(mesh, &routes, forecast)?;
            }
            let is_worse = (mesh.then.is_empty() || !routes.is_empty()) && !plain.then.is_empty();
            let is_decisive = !mesh.now.is_empty() && (is_worse || plain.now.is_empty());
            let forecast = if is_decisive { mesh } else { plain };
            if forecast.has_instances() {
                services.push(forecast);
            }
        }
        Ok(DatacenterForecast { datacenter: self.local.queries.home().clone(), services })
    }

    /// Adds up the instances without a critical check in the local state and all mirrors, for one
    /// service or all.
    pub fn available_weights(&self, service: Option<&Text>) -> Result<AvailableWeights, RpcError> {
        let mut available_weights = AvailableWeights::new();
        let mut count_instances = |view: &StateView,
                                   engine: &QueryEngine|
         -> Result<(), RpcError> {
            let state = view.load();
            let all = application_names(&state);
            let names: Vec<Text> = service.map_or_else(|| all.collect(), |one| vec![one.clone()]);
            for name in names {
                let target = FailoverTarget::local(name.clone());
                let count = engine.count(&state, &target.count_lookup())?;
                if count.available > 0 {
                    let by_datacenter = available_weights.entry(name).or_default();
                    by_datacenter.insert(engine.home().clone(), count.available_weight);
                }
            }
            Ok(())
        };
        count_instances(&self.local.view, &self.local.queries)?;
        for mirror in self.mirrors.ages().keys().filter_map(|dc| self.mirrors.get(dc)) {
            count_instances(mirror.view(), mirror.answers())?;
        }
        Ok(available_weights)
    }

    /// Returns the names of all known services. Names that only differ in case appear once.
    pub(super) fn service_names(&self, state: &CurrentState) -> BTreeSet<Text> {
        let mut names: BTreeMap<Text, Text> = BTreeMap::new();
        let mut add = |name: Text| {
            names.entry(fold(&name)).or_insert(name);
        };
        application_names(state).for_each(&mut add);
        for mirror in self.mirrors.ages().keys().filter_map(|dc| self.mirrors.get(dc)) {
            application_names(&mirror.view().load()).for_each(&mut add);
        }
        for kind in [SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER] {
            state.config_entries().of_kind(kind).for_each(|it| add(it.definition.name.clone()));
        }
        names.into_values().collect()
    }

    /// Returns the routes that proxies follow; none without a router or a splitter.
    fn routes(&self, state: &CurrentState, service: &Text) -> Vec<Route> {
        let entries = state.config_entries();
        if [SERVICE_ROUTER, SERVICE_SPLITTER]
            .iter()
            .all(|kind| entries.get(kind, service).is_none())
        {
            return Vec::new();
        }
        let request = ChainRequest { service: service.clone(), ..ChainRequest::default() };
        let chain = compile(entries, &request, self.local.queries.home(), "");
        if chain.is_routed() { chain.routes() } else { Vec::new() }
    }

    /// Replaces the instances in a forecast by those of all targets. A service would be unavailable if
    /// a route lost the instances of all its splits.
    fn forecast_routes(
        own: ServiceForecast,
        routes: &[Route],
        forecast: impl Fn(FailoverSubject<'_>) -> Result<ServiceForecast, RpcError>,
    ) -> Result<ServiceForecast, RpcError> {
        let mut targets = BTreeMap::new();
        for split in routes.iter().flat_map(|route| &route.splits) {
            let ChainTarget { id, service, service_subset, datacenter, .. } = &split.target;
            let target = &TargetSelection {
                subset: Some(service_subset.clone()).filter(|subset| !subset.is_empty()),
                dc: Some(datacenter.clone()),
                standby: false,
            };
            targets
                .insert(id, forecast(FailoverSubject::Target { service, connect: true, target })?);
        }
        let would_fail = |route: &Route| {
            let mut of_splits = route.splits.iter().filter_map(|it| targets.get(&it.target.id));
            of_splits.clone().any(|it| !it.now.is_empty()) && of_splits.all(|it| it.then.is_empty())
        };
        let now = add_up(targets.values().flat_map(|target| &target.now));
        let then = add_up(targets.values().flat_map(|target| &target.then));
        let then = if routes.iter().any(would_fail) { Vec::new() } else { then };
        Ok(ServiceForecast { policy: targets.values().any(|it| it.policy), now, then, ..own })
    }

    fn forecast_service(
        &self,
        state: &CurrentState,
        service: &Text,
        subject: FailoverSubject<'_>,
        lost: &[Datacenter],
        verdicts: &[(Datacenter, HealthVerdict)],
    ) -> Result<ServiceForecast, RpcError> {
        let home = self.local.queries.home();
        let Some(LookupPlan { plan, .. }) = self.plan(state, subject)? else {
            return Err(RpcError::Failed(format!("unknown service {service}")));
        };
        let FailoverPlan { policy, targets } = plan;
        let candidate = |target| self.candidate(state, &policy, target, verdicts);
        let mut candidates = targets.iter().map(candidate).collect::<Result<Vec<_>, _>>()?;
        healthy_first(&mut candidates, verdicts);
        let answering = |candidates: &[FailoverCandidate]| {
            let parts = self.parts(state, subject, &policy, candidates);
            answering_instances(home, &parts, candidates)
        };
        let now = answering(&candidates);
        for FailoverCandidate { target, status } in &mut candidates {
            status.reachable &= !lost.contains(target.dc.as_ref().unwrap_or(home));
        }
        // The clients are lost with their datacenter.
        let then = if lost.contains(home) { Vec::new() } else { answering(&candidates) };
        let registered = self
            .local
            .queries
            .count(state, &FailoverTarget::local(service.clone()).count_lookup())?
            .total;
        let resolved = match subject {
            FailoverSubject::Target { service, .. } => service,
            FailoverSubject::Service(_) | FailoverSubject::Query(_) => service,
        };
        Ok(ServiceForecast {
            service: service.clone(),
            policy: has_policy(state.config_entries(), self.default.as_ref(), resolved),
            registered,
            now,
            then,
            proxies: matches!(subject, FailoverSubject::Target { .. }),
        })
    }
}

/// Returns one group for each service in each datacenter.
fn add_up<'a>(groups: impl Iterator<Item = &'a AnsweringInstances>) -> Vec<AnsweringInstances> {
    let mut sums = BTreeMap::new();
    for group in groups {
        let empty = || AnsweringInstances { instances: 0, weight: 0, ..group.clone() };
        let sum = sums.entry((&group.service, &group.datacenter)).or_insert_with(empty);
        sum.instances += group.instances;
        sum.weight += group.weight;
    }
    sums.into_values().collect()
}

/// Returns the names that clients look up: that of its service instead of a proxy's, and none of a
/// gateway. They may be repeated.
fn application_names(state: &CurrentState) -> impl Iterator<Item = Text> + '_ {
    state.catalog().names().iter().filter_map(|(name, _)| {
        let (_, instance) = state.catalog().instances(name).next()?;
        let service = &instance.service().value;
        if service.kind.is_empty() {
            Some(name.clone())
        } else {
            service.connect_service().map(Text::from)
        }
    })
}

/// Returns the instances that answer. As in lookups ([`FailoverTarget::lookup`]), substitutes must pass
/// all checks, and the requested instances must not be critical.
fn answering_instances(
    home: &Datacenter,
    parts: &[(FailoverTarget, InstancePortion)],
    candidates: &[FailoverCandidate],
) -> Vec<AnsweringInstances> {
    let group = |(target, portion): &(FailoverTarget, InstancePortion)| {
        let candidate = candidates.iter().find(|it| it.target == *target && it.status.reachable)?;
        let count = candidate.status.count;
        let is_requested = candidates.first().is_some_and(|first| first.target == *target);
        let is_plain = is_requested && !target.only_passing && portion.limit.is_none();
        let (all, weight) = match is_plain {
            true => (count.available, count.available_weight),
            false => (count.healthy, count.healthy_weight),
        };
        let instances = all.min(portion.limit.unwrap_or(usize::MAX));
        let datacenter = target.dc.as_ref().unwrap_or(home).clone();
        (instances > 0).then(|| AnsweringInstances {
            datacenter,
            service: target.service.clone(),
            instances,
            weight: weight * instances as u64 / all as u64,
        })
    };
    parts.iter().filter_map(group).collect()
}
