//! Collects the facts about the targets of a lookup from a view: their instances and normal sizes, the connections to them,
//! their drains and their stored ceilings. Pure functions.

use api::{
    catalog::{Text, Unconfirmed, fold},
    failover_policy::{ErrorResponse, InstanceCount, MinHealthy},
    gateway_mode::GatewayMode,
    rpc::RpcError,
};
use state::{
    caller_limits::PathFailure,
    failovers::{CeilingCause, ReturnPhase, ServiceFailover, StoredCeiling},
    sizes::{Amount, LookupScope, ServiceSizes, TargetSize},
};
use topology::Datacenter;
use wan_federation::{DatacenterHealth, health::Degradation};

use super::{
    ceiling::{Evidence, TargetStatus},
    plan::{FailoverPlan, gateway_lookup},
    record_format::stored_ceiling,
};
use crate::failover::facts::{
    outages::MirrorState, scope, size, subject::FailoverSubject, target::FailoverTarget,
    view::FederationView, waits::awaits_permission,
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
}

impl Candidate {
    /// Returns the status for a caller that accepts instances which warn. A subset may exclude them.
    pub fn status_with_warnings(&self) -> TargetStatus {
        if self.target.only_passing { self.status } else { self.status.with_warnings() }
    }
}

/// Sets the floors of all candidates of a plan.
pub(crate) fn compare(plan: &FailoverPlan, candidates: &mut [Candidate]) {
    let mut statuses = Vec::from_iter(candidates.iter().map(|candidate| candidate.status));
    plan.comparison().set_floors(&mut statuses);
    candidates.iter_mut().zip(statuses).for_each(|(candidate, status)| candidate.status = status);
}

/// The targets of one lookup.
pub struct Targets<'a> {
    pub(crate) view: &'a FederationView,
    pub(crate) plan: &'a FailoverPlan,
    scope: LookupScope,
    /// The description of the scope.
    scope_name: String,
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
            record: service.and_then(|lookup| view.failover(&lookup.name)),
            sizes: service.and_then(|lookup| view.sizes(&lookup.name)),
        }
    }

    /// Returns all targets in order of preference, after their comparison.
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
        let mut all = [Ok(requested)].into_iter().chain(others).collect::<Result<Vec<_>, _>>()?;
        compare(self.plan, &mut all);
        Ok(all)
    }

    /// Returns whether the lookup selects a tag or subset that has no records yet.
    pub(crate) fn follows_whole_service(&self) -> bool {
        !self.scope_name.is_empty()
            && self.sizes.is_none_or(|sizes| !sizes.scopes.contains(&self.scope))
    }

    /// Returns whether the requested instances answer although their checks fail ([`super::check_limit`]). A drain
    /// overrides that: the checks in a drained datacenter fail because its instances are stopped.
    pub(crate) fn ignores_checks(&self, Candidate { target, status, .. }: &Candidate) -> bool {
        self.record.is_some_and(|record| {
            record.ignores_checks && record.target == target.name(self.view.home())
        }) && status.reachable
            && status.drained == 0
            && status.count.healthy + status.count.failing > 0
    }

    fn candidate(&self, target: &FailoverTarget) -> Result<Candidate, RpcError> {
        let Self { view, plan: FailoverPlan { policy, .. }, .. } = self;
        let dc = target.datacenter(view);
        let name = scope::target_name(target.name(view.home()), &self.scope_name);
        let count = self.count(target)?;
        let stored = self.stored(target, &name, count)?;
        let (mut size, normal) = self.size_and_normal(target, &name, count, stored.as_ref())?;
        let is_declared = self.declared_size(target).is_some();
        let unselected = self.unselected(target, count)?;

        // Instances that are only unconfirmed have not been stopped.
        let drained = view.drained_percent(dc, &target.service);
        size.awaits_stopped |=
            size.stopped > 0 && (drained > 0 || count.available + count.unconfirmed == 0);

        let health = view.health(dc);
        let mirror = view.mirror_state(dc);
        let limit = view.caller_limit(dc, &target.service);
        let errors = limit
            .and_then(|limit| limit.errors)
            .filter(|_| policy.on_errors == ErrorResponse::Move);
        let status = TargetStatus {
            count,
            unselected,
            normal,
            has_failed: size.has_failed() || unselected.0 < unselected.1,
            earlier: if is_declared { 0 } else { size::earlier(size, count) },
            floor: 0,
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
            is_blocked: limit
                .and_then(|limit| limit.path.as_ref())
                .is_some_and(PathFailure::is_confirmed),
            errors: errors.map(|errors| errors.percent),
            drained,
            weight: policy.mode.weights().and_then(|weights| weights.get(dc)).copied().unwrap_or(0),
            stored: stored.as_ref().map(|stored| stored.percent),
            awaits_permission: stored.as_ref().is_some_and(awaits_permission),
            only_warns: false,
        };
        Ok(Candidate { target: target.clone(), name, status, stored, size, is_declared })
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

    /// See [`TargetStatus::unselected`]. They are only counted if the policy has a number that needs them.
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

    /// Returns the stored ceiling of a target. A tag or subset that has no records yet uses the stored ceiling of the
    /// whole service if that is 0 or rising, unless all unhealthy instances are outside the tag or subset.
    fn stored(
        &self,
        target: &FailoverTarget,
        name: &Text,
        count: InstanceCount,
    ) -> Result<Option<StoredCeiling>, RpcError> {
        let Some(record) = self.record else { return Ok(None) };

        if !self.follows_whole_service() {
            return Ok(stored_ceiling(record, name, count));
        }

        let whole = target.whole_service();
        let all = self.view.count(whole.datacenter(self.view), &whole.count_lookup(None))?;
        let is_unaffected = count.healthy == count.total && all.healthy < all.total;
        let of_whole = stored_ceiling(record, &whole.name(self.view.home()), all);
        let has_left =
            |stored: &StoredCeiling| stored.percent == 0 || stored.phase == ReturnPhase::Rising;
        let inherited = of_whole.filter(|stored| has_left(stored) && !is_unaffected);
        Ok(inherited.map(|stored| StoredCeiling { target: name.clone(), normal: 0, ..stored }))
    }

    /// Returns the size of a target's instances, and the normal size of what `count` covers.
    fn size_and_normal(
        &self,
        target: &FailoverTarget,
        name: &Text,
        count: InstanceCount,
        stored: Option<&StoredCeiling>,
    ) -> Result<(TargetSize, u64), RpcError> {
        if target.selection.connect {
            // Sizes count instances, not proxies, so assume that the same part of the proxies is missing. With a normal
            // size of 10, and 5 registered instances with 5 proxies, 10 proxies are normal.
            let mut service = target.clone();
            service.selection.connect = false;
            let instances = self.count(&service)?;
            let (size, normal) = self.size_and_normal(&service, name, instances, stored)?;
            let scaled = (normal * count.total_weight).checked_div(instances.total_weight);
            return Ok((size, scaled.unwrap_or(count.total_weight).max(count.healthy_weight)));
        }

        let size = match self.sizes.and_then(|sizes| sizes.get(name)) {
            Some(known) => self.present_size(target, known, count)?,
            None => self.first_size(target, count, stored)?,
        };

        let normal =
            match (self.declared_size(target), size::normal(size, &self.plan.policy).weight) {
                (Some(declared), _) => declared,
                // Instances that start for the first time get their lookups by the rules for a return.
                (None, 0) => count.total_weight,
                (None, observed) => observed,
            };
        Ok((size, normal))
    }

    /// Returns the present size of a target whose stored size is `known`.
    fn present_size(
        &self,
        target: &FailoverTarget,
        known: TargetSize,
        count: InstanceCount,
    ) -> Result<TargetSize, RpcError> {
        let dc = target.datacenter(self.view);
        let size = self.view.follow(
            known,
            dc,
            &target.count_lookup(self.scope.filter.as_deref()),
            count,
        )?;
        if count.total > 0 || known.healthy.is_empty() || known.failed > 0 {
            return Ok(size);
        }

        // If the whole service has lost no instance, the last ones have only lost their tag, as in a planned switchover.
        let whole = FailoverTarget::local(target.service.clone());
        let Some(before) = self.sizes.and_then(|sizes| sizes.get(&whole.name(dc))) else {
            return Ok(size);
        };
        let healthy = self.view.count(dc, &whole.count_lookup(None))?.healthy as u64;
        let is_retagged = healthy >= before.healthy.instances.max(1);
        Ok(if is_retagged { TargetSize::default() } else { size })
    }

    /// A policy declares the sizes of the requested service or subset, and of no other.
    fn declared_size(&self, target: &FailoverTarget) -> Option<u64> {
        let requested = &self.plan.targets[0];
        let is_same = (&target.service, &target.selection.filter)
            == (&requested.service, &requested.selection.filter);
        let declared = self.plan.policy.normal_sizes.get(target.datacenter(self.view));
        declared.filter(|_| is_same && self.scope.filter.is_none()).map(|size| u64::from(*size))
    }

    /// Returns the size of a target that the records lack: its service has just got a policy, the scope is new, or the
    /// leader has an earlier version. At most as many instances have failed as in the whole service.
    fn first_size(
        &self,
        target: &FailoverTarget,
        count: InstanceCount,
        stored: Option<&StoredCeiling>,
    ) -> Result<TargetSize, RpcError> {
        let dc = target.datacenter(self.view);
        let mut size = size::first(count, 0);
        if count.healthy < count.total {
            size = size::first(count, self.view.failed_instances(dc, &fold(&target.service))?);
        }

        // A ceiling from an earlier version has the only record of the missing instances.
        let known = size::normal(size, &self.plan.policy).weight;
        let stored = stored.filter(|stored| stored.cause != CeilingCause::Deployment);
        let weight = stored.map_or(0, |stored| stored.normal.saturating_sub(known));
        let mean = count.total_weight.checked_div(count.total as u64).unwrap_or(1).max(1);
        size.lost = size.lost.plus(Amount { instances: weight.div_ceil(mean), weight });
        Ok(size)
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
