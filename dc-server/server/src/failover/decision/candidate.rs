//! Collects the facts about the targets of a lookup from a view: their instances and normal sizes, the connections to them,
//! their drains and their stored ceilings. Pure functions.

use api::{
    catalog::{Text, Unconfirmed},
    config_entry::ConfigEntries,
    failover_policy::{ErrorResponse, InstanceCount, MinHealthy},
    gateway_mode::GatewayMode,
    rpc::RpcError,
};
use state::{
    caller_limits::PathFailure,
    failovers::{ServiceFailover, StoredCeiling},
    sizes::{InstanceFilter, LookupScope, ServiceSizes, TargetSize},
};
use topology::Datacenter;
use wan_federation::{DatacenterHealth, health::Degradation};

use super::{
    ceiling::{Evidence, TargetStatus},
    plan::{FailoverPlan, gateway_lookup},
    shares::keeper,
};
use crate::failover::facts::{
    outages::MirrorState,
    scope,
    size::{self, WeightedSize},
    subject::FailoverSubject,
    target::{FailoverTarget, narrow},
    view::FederationView,
};

/// A target with what the decision needs to know about it.
#[derive(Debug, Clone)]
pub struct Candidate {
    pub target: FailoverTarget,
    /// The name of the target in the records, such as `web in dc2` ([`scope::target_name`]).
    pub name: Text,
    pub status: TargetStatus,
    pub stored: Option<StoredCeiling>,
    /// The present size of the target's instances, also if the lookup asks for their proxies.
    pub size: TargetSize,
    /// Whether the policy declares the normal size.
    pub is_declared: bool,
    /// Whether this is the target of a tag or subset that has no records yet.
    pub follows_whole_service: bool,
}

impl Candidate {
    /// Returns the status for a caller that accepts instances which warn. A subset may exclude them.
    pub fn status_with_warnings(&self) -> TargetStatus {
        if self.target.only_passing { self.status } else { self.status.with_warnings() }
    }
}

/// The targets of one lookup.
pub struct Targets<'a> {
    pub(crate) view: &'a FederationView,
    pub(crate) plan: &'a FailoverPlan,
    scope: LookupScope,
    /// The description of the scope.
    scope_name: String,
    is_service: bool,
    /// The records of the service. A prepared query has none, and so no hold-down time.
    record: Option<&'a ServiceFailover>,
    sizes: Option<&'a ServiceSizes>,
}

impl<'a> Targets<'a> {
    pub fn new(
        view: &'a FederationView,
        plan: &'a FailoverPlan,
        subject: &FailoverSubject,
    ) -> Self {
        let service = subject.as_service();
        let scope = service.map(|lookup| scope::of(lookup, view.rules())).unwrap_or_default();
        Self {
            view,
            plan,
            scope_name: scope::describe(&scope),
            scope,
            is_service: service.is_some(),
            record: service.and_then(|lookup| view.failover(&lookup.name)),
            sizes: service.and_then(|lookup| view.sizes(&lookup.name)),
        }
    }

    /// Returns all targets in order of preference.
    pub fn all(&self) -> Result<Vec<Candidate>, RpcError> {
        self.with_substitutes(self.requested()?)
    }

    pub(crate) fn requested(&self) -> Result<Candidate, RpcError> {
        self.candidate(&self.plan.targets[0])
    }

    pub(crate) fn with_substitutes(
        &self,
        requested: Candidate,
    ) -> Result<Vec<Candidate>, RpcError> {
        let others = self.plan.targets[1..].iter().map(|target| self.candidate(target));
        let mut all: Vec<_> =
            [Ok(requested)].into_iter().chain(others).collect::<Result<_, _>>()?;
        let statuses = Vec::from_iter(all.iter().map(|candidate| candidate.status));
        if let Some(at) = keeper(&self.plan.policy, &statuses) {
            all[at].status.keeps_lookups = true;
        }
        Ok(all)
    }

    /// Returns whether the requested instances answer although their checks fail ([`super::check_limit`]). A drain
    /// overrides that: the checks in a drained datacenter fail because its instances are stopped.
    pub(crate) fn ignores_checks(&self, Candidate { target, status, .. }: &Candidate) -> bool {
        let unchecked = self.record.and_then(|record| record.unchecked_target.as_ref());
        unchecked.is_some_and(|name| *name == target.name(self.view.home()))
            && status.reachable
            && status.drained == 0
            && status.count.healthy + status.count.failing > 0
    }

    fn candidate(&self, target: &FailoverTarget) -> Result<Candidate, RpcError> {
        let Self { view, plan: FailoverPlan { policy, .. }, .. } = self;
        let dc = target.datacenter(view);
        let name = scope::target_name(target.name(view.home()), &self.scope_name);
        let count = self.count(target)?;
        let own = self.record.and_then(|record| record.ceiling(&name)).cloned();
        let follows_whole_service = own.is_none() && self.is_new_selection(&name);
        let stored =
            if follows_whole_service { self.inherited_ceiling(target, &name, count)? } else { own };
        let may_have_waited = self.is_service && target.dc.is_none() && view.awaits_earlier_waits();
        let assumed = || StoredCeiling { target: name.clone(), ..StoredCeiling::default() };
        let stored = stored.or_else(|| may_have_waited.then(assumed));
        let (size, WeightedSize { normal, counted }, has_failures) =
            self.size(target, &name, count)?;
        let is_declared = self.declared_size(target).is_some();
        let unselected = self.unselected(target, count)?;

        let health = view.health(dc);
        let mirror = view.mirror_state(dc);
        let limit = view.caller_limit(dc, &target.service);
        let path = limit.and_then(|limit| limit.path.as_ref());
        let errors = limit
            .and_then(|limit| limit.errors)
            .filter(|_| policy.on_errors == ErrorResponse::Move);
        let status = TargetStatus {
            count,
            unselected,
            normal,
            counted,
            in_use: if is_declared { 0 } else { size::in_use(size, count) },
            has_failures: has_failures || unselected.0 < unselected.1,
            reachable: health.accepts_requests()
                && mirror < MirrorState::Outdated
                && self.has_gateways(dc)?,
            evidence: self.evidence(dc, count),
            // A datacenter that only lacks a server keeps its lookups: its instances still work.
            is_degraded: mirror == MirrorState::Lagging
                || matches!(
                    health,
                    DatacenterHealth::Degraded(
                        Degradation::Lossy | Degradation::Slow | Degradation::Leaderless
                    )
                ),
            is_blocked: path.is_some_and(PathFailure::is_confirmed),
            has_failed_path: path.is_some_and(|failure| !failure.agents.is_empty()),
            errors: errors.map(|errors| errors.percent),
            drained: view.drained_percent(dc, &target.service),
            weight: policy.mode.weights().and_then(|weights| weights.get(dc)).copied().unwrap_or(0),
            ..TargetStatus::default()
        };
        let status = status.with_stored(stored.as_ref());
        let target = target.clone();
        Ok(Candidate { target, name, status, stored, size, is_declared, follows_whole_service })
    }

    fn count(&self, target: &FailoverTarget) -> Result<InstanceCount, RpcError> {
        let lookup = target.count_lookup(self.scope.filter.as_deref());
        self.view.count(target.datacenter(self.view), &lookup)
    }

    fn evidence(&self, dc: &Datacenter, count: InstanceCount) -> Evidence {
        match (self.view.mirror_state(dc), count.unconfirmed_by) {
            _ if !self.view.health(dc).accepts_requests() => Evidence::Confirmed,
            (MirrorState::Outdated | MirrorState::Expired, _) => Evidence::Missing,
            (MirrorState::Behind | MirrorState::Lagging, _) => Evidence::Awaited,
            (MirrorState::Current, None) => Evidence::Confirmed,
            (MirrorState::Current, Some(Unconfirmed::Restarted)) if dc == self.view.home() => {
                Evidence::Awaited
            }
            (MirrorState::Current, Some(_)) => Evidence::Missing,
        }
    }

    /// Counts the instances for [`TargetStatus::unselected`]. That is only needed if `min_healthy` is a number above 1.
    fn unselected(
        &self,
        target: &FailoverTarget,
        count: InstanceCount,
    ) -> Result<(usize, usize), RpcError> {
        let has_number = matches!(self.plan.policy.min_healthy, MinHealthy::Instances(2..));
        if self.scope.filter.is_none() || !has_number {
            return Ok((0, 0));
        }
        let all = self.view.count(target.datacenter(self.view), &target.count_lookup(None))?;
        Ok((all.healthy.saturating_sub(count.healthy), all.total.saturating_sub(count.total)))
    }

    fn is_new_selection(&self, name: &Text) -> bool {
        !self.scope_name.is_empty() && self.stored_size(name).is_none()
    }

    /// Returns the ceiling with which the target of a new tag or subset starts: the lowest one of its whole service, and of the
    /// other selections that contain all of its instances.
    fn inherited_ceiling(
        &self,
        target: &FailoverTarget,
        name: &Text,
        count: InstanceCount,
    ) -> Result<Option<StoredCeiling>, RpcError> {
        let dc = target.datacenter(self.view);
        let mut lowest: Option<&StoredCeiling> = None;
        for stored in self.record.iter().flat_map(|record| &record.ceilings) {
            let applies = scope::is_whole_target(&stored.target, &target.service, dc)
                || (count.total > 0 && self.count_within(target, &stored.target)? == count.total);
            if applies && lowest.is_none_or(|lowest| stored.percent < lowest.percent) {
                lowest = Some(stored);
            }
        }
        Ok(lowest.map(|stored| StoredCeiling { target: name.clone(), ..stored.clone() }))
    }

    /// Counts the instances of a target that also belong to the target with the name `other`, if that is one of a tag or subset.
    fn count_within(&self, target: &FailoverTarget, other: &str) -> Result<usize, RpcError> {
        let dc = target.datacenter(self.view);
        let mut scopes = self.sizes.iter().flat_map(|sizes| &sizes.scopes);
        let scope = scopes.find(|scope| scope::describe(scope) == scope::scope_of(other));
        let Some(scope) = scope.filter(|_| scope::datacenter_of(other) == dc.as_str()) else {
            return Ok(0);
        };

        let resolver = self.view.rules().config_entries().resolver(&target.service);
        let subset = scope.subset.as_ref().and_then(|name| resolver?.subsets.get(name));
        let expression = subset.map(|subset| subset.filter_text.clone()).unwrap_or_default();
        let mut lookup = target.count_lookup(self.scope.filter.as_deref());
        narrow(&mut lookup.selection, &InstanceFilter { expression, ..Default::default() });
        scope.filter.iter().for_each(|filter| narrow(&mut lookup.selection, filter));
        Ok(self.view.count(dc, &lookup)?.total)
    }

    fn stored_size(&self, name: &Text) -> Option<TargetSize> {
        self.sizes?.get(name)
    }

    /// Returns the size of a target's instances, its weights for what `count` covers, and [`TargetStatus::has_failures`].
    fn size(
        &self,
        target: &FailoverTarget,
        name: &Text,
        count: InstanceCount,
    ) -> Result<(TargetSize, WeightedSize, bool), RpcError> {
        if target.selection.connect {
            // Sizes count instances, not proxies, so assume that the same part of the proxies is missing. With a normal
            // size of 10, and 5 registered instances with 5 proxies, 10 proxies are normal.
            let mut service = target.clone();
            service.selection.connect = false;
            let instances = self.count(&service)?;
            let (size, weighted, has_failures) = self.size(&service, name, instances)?;
            let [normal, counted] = [weighted.normal, weighted.counted].map(|weight| {
                let scaled = (weight * count.total_weight).checked_div(instances.total_weight);
                scaled.unwrap_or(count.total_weight).max(count.healthy_weight)
            });
            return Ok((size, WeightedSize { normal, counted }, has_failures));
        }

        let size = self.present_size(target, name, count)?;
        let declared = self.declared_size(target);
        let weighted = declared.map(|normal| WeightedSize { normal, counted: normal });
        // Having no healthy instance, or fewer than the declared size, counts as a failure and never as a deliberate scale-in.
        let has_failures = size::missing(size, count) > 0
            && (size::failed(size, count) > 0 || count.healthy == 0 || declared.is_some());
        Ok((size, weighted.unwrap_or_else(|| size::weighted(size, count)), has_failures))
    }

    fn present_size(
        &self,
        target: &FailoverTarget,
        name: &Text,
        count: InstanceCount,
    ) -> Result<TargetSize, RpcError> {
        let Self { view, .. } = self;
        let dc = target.datacenter(view);
        let whole_lookup = || FailoverTarget::local(target.service.clone()).count_lookup(None);
        let Some(stored) = self.stored_size(name) else {
            // Instances that are spare for the whole service are spare for its tags, too.
            let whole = if count.failed() > 0 { view.count(dc, &whole_lookup())? } else { count };
            return Ok(size::first(count, view.failed_instances(&target.service, dc, whole)));
        };

        // The target is empty but the whole service is intact, so its instances have only lost
        // their tag, as in a planned switchover.
        if count.total == 0
            && let Some(whole) = view.whole_size(&target.service, dc)
            && view.count(dc, &whole_lookup())?.healthy as u64 >= whole.instances.max(1)
        {
            return Ok(TargetSize::default());
        }
        Ok(if view.state(dc).is_some() { size::present(stored, count) } else { stored })
    }

    /// Returns the size that the policy declares for a target. Declared sizes only apply to the requested service or subset.
    fn declared_size(&self, target: &FailoverTarget) -> Option<u64> {
        let requested = &self.plan.targets[0];
        let is_same = (&target.service, &target.selection.filter)
            == (&requested.service, &requested.selection.filter);
        let declared = self.plan.policy.normal_sizes.get(target.datacenter(self.view));
        declared.filter(|_| is_same && self.scope.filter.is_none()).map(|size| u64::from(*size))
    }

    /// Returns whether the mesh gateways that callers need to reach `dc` are working; `true` if the
    /// callers need none.
    fn has_gateways(&self, dc: &Datacenter) -> Result<bool, RpcError> {
        // Without a mirror, the gateways of a datacenter are assumed to work.
        let works = |dc| {
            let count = self.view.count(dc, &gateway_lookup(dc == self.view.home()))?;
            Ok::<_, RpcError>(count.healthy > 0 || self.view.state(dc).is_none())
        };
        Ok(match self.plan.gateway {
            _ if dc == self.view.home() => true,
            GatewayMode::None => true,
            GatewayMode::Remote => works(dc)?,
            GatewayMode::Local => works(dc)? && works(self.view.home())?,
        })
    }
}
