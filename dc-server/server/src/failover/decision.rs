//! The one decision: who answers a lookup, with which share, and why. A pure function.
//!
//! ```text
//! subject ─▶ plan: policy, targets ─▶ status of each target ─▶ ceilings ─▶ shares, reason
//!              ▲                        ▲
//!              └──── FederationView ────┘
//! ```
//!
//! A target is the instances of a service in one datacenter. The plan lists the requested target,
//! then its substitutes. A target's ceiling is the part of the lookups that it accepts, and its
//! share is the part that it gets. A standby lookup asks who would answer if the present targets
//! failed.
//!
//! Lookups over HTTP and DNS, prepared queries, proxies and fallback servers are answered with the
//! decision. Forecasts, the readiness and the status of drains use it, too.
//!
//! The decision is made for the service as a whole, so that lookups with tags move together with the
//! others. If the instances that answer have no healthy one with the tags, it is made again for the
//! instances that have them.

use answers::forecast::{AnsweringInstances, Reason};
use api::{
    catalog::{Text, fold},
    failover_policy::{ErrorResponse, FailoverPolicy, InstanceCount},
    gateway_mode::GatewayMode,
    prepared_query::QuerySpec,
    rpc::RpcError,
};
use state::{
    caller_limits::PathFailure,
    failovers::{ServiceFailover, StoredCeiling},
};
use topology::Datacenter;
use wan_federation::{DatacenterHealth, health::Degradation};

use super::{
    ceiling::{Ceiling, TargetStatus, ceilings},
    plan::{FailoverPlan, FailoverTarget, gateway_lookup, plan_subject},
    record::stored_ceiling,
    shares::{self, EPSILON, divide, intact_share, percent},
    subject::{FailoverSubject, InstanceFilter},
    view::FederationView,
};

#[derive(Debug, Clone)]
pub struct Decision {
    pub plan: FailoverPlan,
    /// The prepared query that is executed; `None` for a lookup of a service.
    pub query: Option<QuerySpec>,
    /// The targets in order of preference, each with the count of its instances that match the lookup. Only
    /// the requested target is listed if the decision did not need the others.
    pub candidates: Vec<Candidate>,
    /// The candidates that answer. If none can, the requested target answers with its failed
    /// instances, but a standby lookup gets no target at all.
    pub parts: Vec<TargetPart>,
    pub reason: Reason,
    /// The percentage of the lookups that go to other targets than they would without any failure,
    /// drain or stored ceiling.
    pub moved: u8,
    /// The ceilings that take lookups away from their targets, each with the target's index in `candidates`.
    pub limited: Vec<(usize, Ceiling)>,
    /// How many targets at the start of the plan were evaluated. Changes of later targets cannot affect the
    /// decision, so the cache ignores them.
    pub targets_read: usize,
}

/// A target with what the decision needs to know about it.
#[derive(Debug, Clone)]
pub struct Candidate {
    pub target: FailoverTarget,
    /// The name of the target in records and messages, such as `web in dc2`.
    pub name: Text,
    pub status: TargetStatus,
    pub stored: Option<StoredCeiling>,
}

/// A candidate that answers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TargetPart {
    /// The index of the target in [`Decision::candidates`].
    pub target: usize,
    /// The part of the lookups that the target answers: above 0, and at most 1.
    pub share: f64,
}

/// Decides who answers a lookup; `None` for a prepared query that does not exist. Fails for an
/// undefined subset, an invalid filter, or a query template that cannot be rendered.
pub fn decide(
    view: &FederationView,
    subject: &FailoverSubject,
) -> Result<Option<Decision>, RpcError> {
    let Some((plan, query)) = plan_subject(view, subject)? else { return Ok(None) };
    let service = subject.as_service();
    let filter = service.and_then(|it| it.filter.as_deref());
    let whole = Evaluation {
        view,
        plan: &plan,
        filter: None,
        record: service.and_then(|it| view.failover(&it.name)),
        is_standby: service.is_some_and(|it| it.target.standby),
    };
    let (mut candidates, mut outcome) = whole.run()?;
    let mut targets_read = candidates.len();
    if filter.is_some() {
        for Candidate { target, status, .. } in &mut candidates {
            status.count = view.count(target.datacenter(view), &target.count_lookup(filter))?;
        }
        let ignores_checks = outcome.reason == Reason::ChecksIgnored;
        outcome.parts.retain(|part| {
            let status = candidates[part.target].status;
            status.is_usable() || (ignores_checks && status.count.failing > 0)
        });
        let sum: f64 = outcome.parts.iter().map(|part| part.share).sum();
        outcome.parts.iter_mut().for_each(|part| part.share /= sum);
        if outcome.parts.is_empty() {
            (candidates, outcome) = Evaluation { filter, record: None, ..whole }.run()?;
            targets_read = targets_read.max(candidates.len());
        }
    }
    let Outcome { parts, reason, moved, limited } = outcome;
    Ok(Some(Decision { plan, query, candidates, parts, reason, moved, limited, targets_read }))
}

/// Returns all targets of a plan with their status, in order of preference. `record` is the service's stored
/// failover, which provides the stored ceilings; with `None`, no target has one.
pub fn candidates(
    view: &FederationView,
    plan: &FailoverPlan,
    record: Option<&ServiceFailover>,
) -> Result<Vec<Candidate>, RpcError> {
    let evaluation = Evaluation { view, plan, filter: None, record, is_standby: false };
    plan.targets.iter().map(|target| evaluation.candidate(target)).collect()
}

impl Decision {
    /// Returns the targets that answer, with their shares.
    pub fn targets(&self) -> impl Iterator<Item = (&FailoverTarget, f64)> {
        self.parts.iter().map(|part| (&self.candidates[part.target].target, part.share))
    }

    /// Returns whether any target but the requested one answers. The answer for a service then only
    /// has instances that pass all checks. A prepared query keeps its own rule for checks.
    pub fn has_substitutes(&self) -> bool {
        self.parts.iter().any(|part| part.target != 0)
    }

    /// Returns whether the requested instances answer even if their checks fail, because health
    /// checks alone would remove more instances than `failover.max_failing` permits.
    pub fn ignores_checks(&self) -> bool {
        self.reason == Reason::ChecksIgnored && !self.has_substitutes()
    }

    /// Counts the usable instances of each target that answers, and leaves out targets without any.
    /// Instances with warnings only count if the requested target answers alone, and neither
    /// `passing` nor its subset excludes them. A prepared query has its own rule for checks. While
    /// checks are ignored, instances with warnings or failing checks count too.
    pub fn answering(&self, view: &FederationView, passing: bool) -> Vec<AnsweringInstances> {
        let group = |part: &TargetPart| {
            let Candidate { target, status, .. } = &self.candidates[part.target];
            let count = status.count;
            // For a prepared query, `healthy` is already counted by the query's own rule for checks.
            let only_healthy =
                passing || target.only_passing || self.has_substitutes() || self.query.is_some();
            let (all, weight) = if only_healthy && !self.ignores_checks() {
                (count.healthy, count.healthy_weight)
            } else {
                (count.available, count.available_weight)
            };
            let instances = all + if self.ignores_checks() { count.failing } else { 0 };
            (status.reachable && instances > 0).then(|| AnsweringInstances {
                datacenter: target.datacenter(view).clone(),
                service: target.service.clone(),
                instances,
                weight: weight * instances as u64 / all.max(1) as u64,
                share: Some(percent(part.share)),
            })
        };
        self.parts.iter().filter_map(group).collect()
    }

    /// Returns whether failover leaves the answer as it is without a policy: the local instances of
    /// `service` answer alone, without a subset, and their checks apply.
    pub fn is_unchanged(&self, service: &str) -> bool {
        let is_requested = self.parts == [TargetPart::REQUESTED] && !self.ignores_checks();
        is_requested && self.candidates[0].target.is_all_of(service)
    }

    /// Returns the field `Failovers` of a prepared query: the number of reachable candidates before the one
    /// at index `answering`. If that candidate has no usable instance either, all substitutes count as tried.
    pub fn failovers(&self, answering: usize) -> usize {
        if !self.candidates[answering].status.is_usable() {
            return self.candidates.len() - 1;
        }
        self.candidates[..answering].iter().filter(|it| it.status.reachable).count()
    }
}

impl TargetPart {
    const REQUESTED: Self = Self { target: 0, share: 1.0 };
}

/// One pass over the targets of a plan.
#[derive(Clone, Copy)]
struct Evaluation<'a> {
    view: &'a FederationView,
    plan: &'a FailoverPlan,
    /// The tags and filter that instances must match to count; `None` counts all instances.
    filter: Option<&'a InstanceFilter>,
    /// The stored failover of the service; `None` decides without stored ceilings, and so without a hold-down
    /// time.
    record: Option<&'a ServiceFailover>,
    /// Whether the lookup asks for the targets that would answer if the present ones failed.
    is_standby: bool,
}

/// The fields of [`Decision`] that an [`Evaluation`] determines.
struct Outcome {
    parts: Vec<TargetPart>,
    reason: Reason,
    moved: u8,
    limited: Vec<(usize, Ceiling)>,
}

impl Outcome {
    fn requested(reason: Reason) -> Self {
        Self { parts: vec![TargetPart::REQUESTED], reason, moved: 0, limited: Vec::new() }
    }

    /// Divides the lookups among targets with these statuses. The reason is a placeholder that the caller
    /// replaces.
    fn of(policy: &FailoverPolicy, statuses: &[TargetStatus]) -> Self {
        let shares = divide(policy, statuses);
        let mut limited = Vec::from_iter(ceilings(policy, statuses).into_iter().enumerate());
        limited.retain(|(at, ceiling)| {
            ceiling.value() < 1.0 && intact_share(policy, statuses, *at) > shares[*at] + EPSILON
        });
        let moved = percent(shares::moved(policy, statuses, &shares));
        let parts = shares.into_iter().enumerate().filter(|(_, share)| *share > 0.0);
        let mut parts = Vec::from_iter(parts.map(|(target, share)| TargetPart { target, share }));
        match &mut *parts {
            [] => parts.push(TargetPart::REQUESTED),
            [only] => only.share = 1.0,
            _ => {}
        }
        Self { parts, reason: Reason::Requested, moved, limited }
    }
}

impl Evaluation<'_> {
    /// Returns the evaluated candidates and who answers. In the common case that the requested target answers
    /// alone, the other targets are not counted at all.
    fn run(self) -> Result<(Vec<Candidate>, Outcome), RpcError> {
        let policy = &self.plan.policy;
        let requested = self.candidate(&self.plan.targets[0])?;
        let TargetStatus { reachable, drained, is_degraded, count, .. } = requested.status;
        // A drain overrides `max_failing`: the checks in a drained datacenter fail because its instances are
        // stopped.
        let ignores_checks =
            self.record.is_some_and(|it| it.ignores_checks && it.target == requested.name)
                && reachable
                && drained == 0
                && count.healthy + count.failing > 0;
        let answers_alone = policy.weights.is_empty()
            && !is_degraded
            && Ceiling::of(policy, &requested.status).value() == 1.0;
        if (ignores_checks || answers_alone) && !self.is_standby {
            let reason = if ignores_checks { Reason::ChecksIgnored } else { Reason::Requested };
            return Ok((vec![requested], Outcome::requested(reason)));
        }
        let others = self.plan.targets[1..].iter().map(|target| self.candidate(target));
        let candidates =
            [Ok(requested)].into_iter().chain(others).collect::<Result<Vec<_>, _>>()?;
        let mut statuses = Vec::from_iter(candidates.iter().map(|it| it.status));
        let mut outcome = Outcome::of(policy, &statuses);
        outcome.reason = self.reason(&candidates, &outcome);
        if self.is_standby {
            outcome.parts.iter().for_each(|it| statuses[it.target] = statuses[it.target].failed());
            outcome.parts = Outcome::of(policy, &statuses).parts;
            outcome.parts.retain(|part| statuses[part.target].is_usable());
        }
        Ok((candidates, outcome))
    }

    fn candidate(self, target: &FailoverTarget) -> Result<Candidate, RpcError> {
        let Self { view, plan: FailoverPlan { policy, .. }, .. } = self;
        let dc = target.datacenter(view);
        let name = target.name(view.home());
        let count = view.count(dc, &target.count_lookup(self.filter))?;
        let health = view.health(dc);
        let stored = self.record.and_then(|record| stored_ceiling(record, &name, count));
        let limit = view.caller_limit(dc, &target.service);
        let errors =
            limit.and_then(|it| it.errors).filter(|_| policy.on_errors == ErrorResponse::Move);
        let status = TargetStatus {
            count,
            normal: self.normal(target, count, stored.as_ref())?,
            reachable: health.accepts_requests() && self.has_gateways(dc)?,
            // A datacenter that only lacks a server or has an old mirror keeps its lookups: its instances
            // still work.
            is_degraded: matches!(
                health,
                DatacenterHealth::Degraded(
                    Degradation::Lossy | Degradation::Slow | Degradation::Leaderless
                )
            ),
            is_blocked: limit
                .and_then(|it| it.path.as_ref())
                .is_some_and(PathFailure::is_confirmed),
            errors: errors.map(|errors| errors.percent),
            drained: view.drained_percent(dc, &target.service),
            weight: policy.weights.get(dc).copied().unwrap_or(0),
            stored: stored.as_ref().map(|stored| stored.percent),
        };
        Ok(Candidate { target: target.clone(), name, status, stored })
    }

    /// Returns the normal capacity (the sum of weights when none has failed) of the instances that
    /// `count` covers, at least their healthy capacity. The first known value counts: the capacity
    /// in the stored ceiling, the history (only for a whole service), or the weights of the
    /// registered instances. While all registered instances are healthy, the stored capacity is
    /// limited to the highest recent registered capacity in the history.
    fn normal(
        self,
        target: &FailoverTarget,
        count: InstanceCount,
        stored: Option<&StoredCeiling>,
    ) -> Result<u64, RpcError> {
        let dc = target.datacenter(self.view);
        if target.selection.connect {
            // The history and the record count instances, not proxies, so assume that the same part of the
            // proxies is missing. With a normal capacity of 10, and 5 registered instances with 5 proxies, 10
            // proxies are normal.
            let mut service = target.clone();
            service.selection.connect = false;
            let instances = self.view.count(dc, &service.count_lookup(self.filter))?;
            let scaled = self.normal(&service, instances, stored)? * count.total_weight;
            let scaled = scaled.checked_div(instances.total_weight);
            return Ok(scaled.unwrap_or(count.total_weight).max(count.healthy_weight));
        }
        let history = self.view.history();
        let service = fold(&target.service);
        let is_intact = count.healthy == count.total && count.total > 0;
        let settled = history.get(dc, &service).filter(|_| is_intact).map(|it| it.settled_size());
        let stored = stored.map(|stored| stored.normal.min(settled.unwrap_or(u64::MAX)));
        // The history only knows whole services, so it says nothing about a subset or a filter.
        let is_whole = self.filter.is_none() && target.selection == Default::default();
        let normal =
            stored.or_else(|| history.normal(dc, &service).filter(|_| is_whole)).unwrap_or(0);
        // If nothing else is known, the registered instances are expected.
        Ok(if normal == 0 { count.total_weight } else { normal.max(count.healthy_weight) })
    }

    /// Returns whether the mesh gateways that callers need to reach `dc` are working; `true` if the
    /// callers need none.
    fn has_gateways(self, dc: &Datacenter) -> Result<bool, RpcError> {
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

    /// Returns the one reason that best explains an outcome. Reasons why lookups cannot move come first, then
    /// a drain, then the ceiling of the most preferred target that has lost lookups.
    fn reason(self, candidates: &[Candidate], Outcome { parts, limited, .. }: &Outcome) -> Reason {
        let view = self.view;
        let policy = &self.plan.policy;
        let answering = || parts.iter().map(|part| candidates[part.target].status);
        let lacks_mirror = |it: &Candidate| {
            it.status.reachable && view.state(it.target.datacenter(view)).is_none()
        };
        if answering().all(|it| it.count.available == 0) && candidates.iter().any(lacks_mirror) {
            return Reason::NoMirror;
        }
        let is_requested = *parts == [TargetPart::REQUESTED];
        let has_stayed = answering().any(|it| it.drained == 100);
        let waits = |it: &Candidate| {
            it.status.drained == 0 && !it.status.is_blocked && it.status.is_sufficient(policy)
        };
        if has_stayed && candidates.iter().any(waits) {
            return Reason::Waiting;
        }
        if has_stayed || (is_requested && !candidates[0].status.is_sufficient(policy)) {
            let is_alone = candidates.iter().all(|it| it.target.dc == candidates[0].target.dc);
            return if is_alone { Reason::NoPolicy } else { Reason::NoSubstitute };
        }
        let mut reasons = limited.iter().map(|(_, ceiling)| ceiling.reason());
        let drained = reasons.clone().find(|reason| *reason == Reason::Drained);
        drained.or_else(|| reasons.next()).unwrap_or(match candidates[0].status {
            _ if is_requested => Reason::Requested,
            requested if requested.count.total == 0 => Reason::NotRegistered,
            requested if requested.is_sufficient(policy) => Reason::Weights,
            _ => Reason::TooFewHealthy,
        })
    }
}

#[cfg(test)]
mod tests;
