//! The one decision: who answers a lookup, with which share, and why. A pure function.
//!
//! ```text
//! subject ─▶ plan: policy, targets ─▶ status of each target ─▶ shares ─▶ parts, reason
//!              ▲                        ▲
//!              └──── FederationView ────┘
//! ```
//!
//! Lookups over HTTP and DNS, prepared queries, proxies and fallback servers are answered with its
//! result. Forecasts, the readiness and the status of drains call it, too.
//!
//! The decision is made for the service as a whole, so that lookups with tags move together with the
//! others. If the instances that answer have no healthy one with the tags, it is made again for the
//! instances that have them.

pub mod shares;

use api::{
    catalog::Text, failover_policy::InstanceCount, gateway_mode::GatewayMode,
    prepared_query::QuerySpec, rpc::RpcError,
};
use serde::{Deserialize, Serialize};
use state::failovers::ServiceFailover;
use topology::Datacenter;
use wan_federation::DatacenterHealth;

use self::shares::{ActiveFailover, Grade, TargetPart, TargetStatus, choose, grade};
use super::{
    plan::{FailoverPlan, FailoverTarget, gateway_lookup, plan_subject},
    progress::is_recovering,
    subject::{FailoverSubject, InstanceFilter},
    view::FederationView,
};
use crate::query::InstancePortion;

#[derive(Debug, Clone)]
pub struct Decision {
    pub plan: FailoverPlan,
    /// `None` for a service.
    pub query: Option<QuerySpec>,
    /// The targets that mattered, in order of preference, with the instances that match the lookup.
    pub candidates: Vec<Candidate>,
    /// The candidates that answer.
    pub parts: Vec<TargetPart>,
    pub reason: Reason,
    /// How many targets of the plan were read. The others do not affect the decision.
    pub targets_read: usize,
}

/// A target with what the decision needs to know about it.
#[derive(Debug, Clone)]
pub struct Candidate {
    pub target: FailoverTarget,
    /// The name in records and messages.
    pub name: Text,
    pub status: TargetStatus,
}

/// Why these instances answer, from the most to the least ordinary reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[derive(derive_more::Display)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// The requested instances are sufficient.
    #[display("these are the requested instances")]
    Requested,
    /// The policy divides the lookups.
    #[display("the policy divides the lookups")]
    Weights,
    /// The service is not registered in the requested datacenter.
    #[display("the service is not registered in the callers' datacenter")]
    NotRegistered,
    #[display("a preferred datacenter has too few healthy instances")]
    TooFewHealthy,
    /// A preferred target has instances, but its datacenter is lost or lacks mesh gateways.
    #[display("a preferred datacenter or its mesh gateways cannot be reached")]
    Unreachable,
    /// Lookups have left a target that is sufficient again, and have not all returned.
    #[display("lookups have not returned to the preferred datacenter yet")]
    Waiting,
    #[display("a datacenter is drained")]
    Drained,
    /// Health checks have removed more than `max_failing`.
    #[display("health checks are ignored (failover.max_failing)")]
    ChecksIgnored,
    /// Lookups should move, but the plan has no other datacenter.
    #[display("no failover policy leads to another datacenter")]
    NoPolicy,
    /// Lookups should move, but no other target is sufficient.
    #[display(
        "no other datacenter of the policy is reachable and has enough healthy instances for it"
    )]
    NoSubstitute,
    /// There is no instance, but a datacenter without a mirror may have some.
    #[display("there is no mirror of a datacenter yet")]
    NoMirror,
    /// From a server of another version.
    #[default]
    #[serde(other)]
    #[display("the servers of the callers have another version")]
    Unknown,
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

/// Decides who answers a lookup; `None` if it is a query that does not exist.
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
    let (mut candidates, mut parts, mut reason) = whole.run()?;
    let mut targets_read = candidates.len();
    if filter.is_some() {
        for Candidate { target, status, .. } in &mut candidates {
            status.count = view.count(target.datacenter(view), &target.count_lookup(filter))?;
        }
        let has_match = |part: &TargetPart| {
            let TargetStatus { count, reachable, .. } = candidates[part.target].status;
            reachable && (count.healthy > 0 || (part.portion.ignores_checks && count.failing > 0))
        };
        if !parts.iter().any(has_match) {
            (candidates, parts, reason) = Evaluation { filter, record: None, ..whole }.run()?;
            targets_read = targets_read.max(candidates.len());
        }
    }
    Ok(Some(Decision { plan, query, candidates, parts, reason, targets_read }))
}

/// Returns all targets of a plan with their status, in order of preference.
pub fn candidates(
    view: &FederationView,
    plan: &FailoverPlan,
    record: Option<&ServiceFailover>,
) -> Result<Vec<Candidate>, RpcError> {
    let evaluation = Evaluation { view, plan, filter: None, record, is_standby: false };
    evaluation.with_substitutes(evaluation.candidate(&plan.targets[0])?)
}

impl Decision {
    /// Returns the targets that answer, each with a part of its instances.
    pub fn targets(&self) -> impl Iterator<Item = (&FailoverTarget, InstancePortion)> {
        self.parts.iter().map(|part| (&self.candidates[part.target].target, part.portion))
    }

    /// Returns the instances that clients can use. As in [`FailoverTarget::lookup`], substitutes must
    /// pass all checks, and the requested instances must not be critical.
    pub fn answering(&self, view: &FederationView) -> Vec<AnsweringInstances> {
        let group = |part @ TargetPart { target: at, portion }: &TargetPart| {
            let Candidate { target, status, .. } = &self.candidates[*at];
            let count = status.count;
            let is_plain = !part.is_substitute() && !target.only_passing;
            // A query has its own rule for checks, which `healthy` follows.
            let (all, weight) = match is_plain && self.query.is_none() {
                true => (count.available, count.available_weight),
                false => (count.healthy, count.healthy_weight),
            };
            let limit = portion.limit.filter(|_| self.query.is_none()).unwrap_or(usize::MAX);
            let ignored = if portion.ignores_checks { count.failing } else { 0 };
            let instances = (all + ignored).min(limit);
            (status.reachable && instances > 0).then(|| AnsweringInstances {
                datacenter: target.datacenter(view).clone(),
                service: target.service.clone(),
                instances,
                weight: weight * instances as u64 / all.max(1) as u64,
            })
        };
        self.parts.iter().filter_map(group).collect()
    }

    /// Returns whether all local instances of this service answer, as without a policy.
    pub fn is_unchanged(&self, service: &str) -> bool {
        self.parts == [TargetPart::all(0)] && self.candidates[0].target.is_all_of(service)
    }

    /// Returns the number of reachable targets before the one that answers, or of all substitutes.
    pub fn failovers(&self) -> usize {
        let is_healthy = |at: &usize| self.candidates[*at].status.is_usable();
        let Some(at) = self.parts.iter().map(|part| part.target).filter(is_healthy).min() else {
            return self.candidates.len() - 1;
        };
        self.candidates[..at].iter().filter(|it| it.status.reachable).count()
    }
}

impl AnsweringInstances {
    /// Returns the sum of their weights, as far as it is known.
    pub fn capacity(&self) -> f64 {
        (if self.weight == 0 { self.instances as u64 } else { self.weight }) as f64
    }
}

/// One pass over the targets of a plan.
#[derive(Clone, Copy)]
struct Evaluation<'a> {
    view: &'a FederationView,
    plan: &'a FailoverPlan,
    /// Which instances count; `None` for all.
    filter: Option<&'a InstanceFilter>,
    record: Option<&'a ServiceFailover>,
    /// Whether the lookup asks for the targets that would answer next.
    is_standby: bool,
}

impl Evaluation<'_> {
    fn run(self) -> Result<(Vec<Candidate>, Vec<TargetPart>, Reason), RpcError> {
        let policy = &self.plan.policy;
        let requested = self.candidate(&self.plan.targets[0])?;
        let is_settled = self.record.is_none() && !self.is_standby;
        if is_settled && shares::answers_alone(policy, &requested.status) {
            return Ok((vec![requested], vec![TargetPart::all(0)], Reason::Requested));
        }
        let candidates = self.with_substitutes(requested)?;
        let mut statuses: Vec<TargetStatus> = candidates.iter().map(|it| it.status).collect();
        let active = self.active_failover(&candidates);
        let mut parts = choose(policy, &statuses, active.as_ref());
        let reason = self.reason(&candidates, &parts, active.as_ref());
        if self.is_standby {
            parts.iter().for_each(|part| statuses[part.target].fail());
            parts = choose(policy, &statuses, active.as_ref());
            parts.retain(|part| statuses[part.target].is_usable());
        }
        Ok((candidates, parts, reason))
    }

    /// Adds the other targets. Those in degraded datacenters come last. Unreachable ones keep their
    /// place, so that the leader records that lookups have left them.
    fn with_substitutes(self, requested: Candidate) -> Result<Vec<Candidate>, RpcError> {
        let mut candidates = vec![requested];
        for target in &self.plan.targets[1..] {
            candidates.push(self.candidate(target)?);
        }
        candidates[1..].sort_by_key(|it| it.status.reachable && it.status.is_degraded);
        Ok(candidates)
    }

    fn candidate(self, target: &FailoverTarget) -> Result<Candidate, RpcError> {
        let Self { view, plan: FailoverPlan { policy, .. }, .. } = self;
        let (dc, name) = (target.datacenter(view), target.name(view.home()));
        let (count, health) = (view.count(dc, &target.count_lookup(self.filter))?, view.health(dc));
        let status = TargetStatus {
            count,
            reachable: health.accepts_requests() && self.has_gateways(dc)?,
            is_degraded: health != DatacenterHealth::Healthy,
            drained: view.drained_percent(dc, &target.service),
            weight: policy.weights.get(dc).copied().unwrap_or(0),
            is_recovering: is_recovering(policy, self.record, &name, count.healthy),
        };
        Ok(Candidate { target: target.clone(), name, status })
    }

    /// Returns whether the mesh gateways work that callers need to reach a datacenter.
    fn has_gateways(self, dc: &Datacenter) -> Result<bool, RpcError> {
        // Without a mirror, it is not known.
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

    fn active_failover(self, candidates: &[Candidate]) -> Option<ActiveFailover> {
        let ServiceFailover { target, returning, ignores_checks, .. } = self.record?;
        let position = |name: &Text| candidates.iter().position(|it| it.name == *name);
        Some(ActiveFailover {
            target: position(target)?,
            returning: returning.as_ref().and_then(|it| Some((position(&it.target)?, it.percent))),
            ignores_checks: *ignores_checks,
        })
    }

    fn reason(
        self,
        candidates: &[Candidate],
        parts: &[TargetPart],
        active: Option<&ActiveFailover>,
    ) -> Reason {
        let (view, policy) = (self.view, &self.plan.policy);
        let statuses = || candidates.iter().map(|it| it.status);
        let is_sufficient = |status: TargetStatus| grade(policy, &status) == Grade::Sufficient;
        let answering = || parts.iter().map(|part| candidates[part.target].status);
        let requested = candidates[0].status;
        let lacks_mirror = |it: &Candidate| {
            it.status.reachable && view.state(it.target.datacenter(view)).is_none()
        };
        if parts.iter().any(|part| part.portion.ignores_checks) {
            return Reason::ChecksIgnored;
        }
        if answering().all(|it| it.count.available == 0) && candidates.iter().any(lacks_mirror) {
            return Reason::NoMirror;
        }
        let has_stayed = answering().any(|it| it.drained == 100);
        if has_stayed && statuses().any(|it| it.drained == 0 && is_sufficient(it)) {
            return Reason::Waiting;
        }
        if has_stayed || (parts == [TargetPart::all(0)] && !is_sufficient(requested)) {
            let is_alone = candidates.iter().all(|it| it.target.dc == candidates[0].target.dc);
            return if is_alone { Reason::NoPolicy } else { Reason::NoSubstitute };
        }
        let undrained: Vec<_> = statuses().map(|it| TargetStatus { drained: 0, ..it }).collect();
        let left = active.map_or(0, |active| active.target);
        let preferred = || statuses().take(parts.iter().map(|it| it.target).max().unwrap_or(0));
        match requested.count {
            _ if choose(policy, &undrained, active) != parts => Reason::Drained,
            _ if statuses().any(|it| shares::has_lost_weight(policy, &it)) => Reason::TooFewHealthy,
            _ if parts == [TargetPart::all(0)] => Reason::Requested,
            _ if statuses().take(left).any(is_sufficient) => Reason::Waiting,
            _ if self.record.is_none()
                && preferred().any(|it| !it.reachable && it.count.healthy > 0) =>
            {
                Reason::Unreachable
            }
            InstanceCount { total: 0, .. } if self.record.is_none() => Reason::NotRegistered,
            _ if is_sufficient(requested) && !policy.weights.is_empty() => Reason::Weights,
            _ => Reason::TooFewHealthy,
        }
    }
}

#[cfg(test)]
mod tests;
