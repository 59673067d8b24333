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
//! At first, only passing instances count. If the caller accepts warnings and the result is better,
//! the lookups are divided again, this time including the instances with warnings.
//!
//! A lookup with tags or a filter is decided by the instances that it selects ([`super::facts::scope`]).

pub mod candidate;
pub mod ceiling;
pub(super) mod check_limit;
pub mod plan;
pub(super) mod shares;

use answers::forecast::{AnsweringInstances, Reason};
use api::{
    catalog::CheckStatus, failover_policy::FailoverPolicy, prepared_query::QuerySpec, rpc::RpcError,
};
use topology::Datacenter;

use self::{
    candidate::{Candidate, Targets},
    ceiling::{Ceiling, Evidence, TargetStatus, ceilings},
    plan::{FailoverPlan, plan_subject},
    shares::{Division, EPSILON, LOAD_MAX, intact_share, percent},
};
use super::facts::{subject::FailoverSubject, target::FailoverTarget, view::FederationView};

#[derive(Debug, Clone)]
pub struct Decision {
    pub plan: FailoverPlan,
    /// The prepared query that is executed; `None` for a lookup of a service.
    pub query: Option<QuerySpec>,
    /// The targets in order of preference, each with the count of its instances that match the lookup. Only
    /// the requested target is listed if the decision did not need the others. Changes of the others cannot affect the
    /// decision then, so the cache ignores them.
    pub candidates: Vec<Candidate>,
    /// The candidates that answer. If none can, the last resort answers, or else the requested target with its failed
    /// instances. A standby lookup then gets no target at all.
    pub parts: Vec<TargetPart>,
    /// Whether the answer consists of the unconfirmed instances of one target. They are only used to avoid an empty answer.
    pub is_last_resort: bool,
    /// The statuses of the targets with warnings counted as healthy, if the lookups were divided by those; otherwise `None`.
    pub with_warnings: Option<Vec<TargetStatus>>,
    pub reason: Reason,
    /// The percentage of the lookups that go to other targets than they would without any failure,
    /// drain or stored ceiling.
    pub moved: u8,
    /// The ceilings that take lookups away from their targets, each with the target's index in `candidates`.
    pub limited: Vec<(usize, Ceiling)>,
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
    let (candidates, outcome, reason) = evaluate(&Targets::new(view, &plan, subject), subject)?;
    let Outcome { parts, moved, limited, with_warnings, .. } = outcome;
    let is_last_resort = false;
    let mut decision = Decision {
        plan,
        query,
        candidates,
        parts,
        is_last_resort,
        with_warnings,
        reason,
        moved,
        limited,
    };

    if !subject.is_standby() && !matches!(reason, Reason::NoMirror | Reason::ChecksIgnored) {
        add_last_resort(view, subject, &mut decision)?;
    }
    Ok(Some(decision))
}

/// Lets unconfirmed instances answer if there are no others. The last known instances of a lost
/// datacenter count too, because they may still run if only its servers have failed.
fn add_last_resort(
    view: &FederationView,
    subject: &FailoverSubject,
    decision: &mut Decision,
) -> Result<(), RpcError> {
    let candidates = &decision.candidates;
    let accepted = |candidate: &Candidate| {
        if subject.accepts_warnings() { candidate.status_with_warnings() } else { candidate.status }
    };
    let statuses = || candidates.iter().map(accepted);
    if statuses().any(|status| status.is_usable())
        || statuses().all(|status| status.count.healthy + status.count.unconfirmed == 0)
    {
        return Ok(());
    }

    let assumed = Targets::new(&view.assume_confirmed(), &decision.plan, subject).all()?;
    let usable = (0..candidates.len()).filter(|at| accepted(&assumed[*at]).is_usable());
    // The instances in a drained datacenter may have been stopped on purpose.
    let best = usable.min_by_key(|at| {
        (candidates[*at].status.drained == 100, !candidates[*at].status.reachable)
    });
    if let Some(target) = best {
        decision.with_warnings =
            (!assumed[target].status.is_usable()).then(|| statuses().collect());
        decision.parts = vec![TargetPart { target, share: 1.0 }];
        decision.is_last_resort = true;
    }
    Ok(())
}

impl Decision {
    /// Returns the targets that answer, with their shares.
    pub fn targets(&self) -> impl Iterator<Item = (&FailoverTarget, f64)> {
        self.parts.iter().map(|part| (&self.candidates[part.target].target, part.share))
    }

    /// Returns whether any target but the requested one answers. The answer for a service then only
    /// has instances with at most the [`Self::worst_status`]. A prepared query keeps its own rule for checks.
    pub fn has_substitutes(&self) -> bool {
        self.parts.iter().any(|part| part.target != 0)
    }

    /// Returns the worst status that the checks of an instance in the answer for a service may have; `None` if the answer is
    /// as without a policy.
    pub fn worst_status(&self) -> Option<CheckStatus> {
        let worst =
            if self.with_warnings.is_some() { CheckStatus::Warning } else { CheckStatus::Passing };
        self.has_substitutes().then_some(worst)
    }

    /// Returns the status of a candidate by which the lookups are divided.
    pub fn status(&self, at: usize) -> TargetStatus {
        self.with_warnings.as_ref().map_or(self.candidates[at].status, |statuses| statuses[at])
    }

    /// Returns whether the requested instances answer even if their checks fail, because health
    /// checks alone would remove more instances than `failover.max_failing` permits.
    pub fn ignores_checks(&self) -> bool {
        self.reason == Reason::ChecksIgnored && !self.has_substitutes()
    }

    /// Counts the usable instances of each target that answers, and leaves out targets without any.
    /// Instances with warnings only count if they are needed or the requested target answers alone, and neither
    /// `passing` nor its subset excludes them. A prepared query has its own rule for checks. While
    /// checks are ignored, instances with warnings or failing checks count too.
    pub fn answering(&self, view: &FederationView, passing: bool) -> Vec<AnsweringInstances> {
        let group = |part: &TargetPart| {
            let Candidate { target, status, .. } = &self.candidates[part.target];
            let count = self.status(part.target).count;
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
    /// `service` answer alone, without a subset, are confirmed, and their checks apply.
    pub fn is_unchanged(&self, service: &str) -> bool {
        let is_requested = self.parts == [TargetPart::REQUESTED] && !self.ignores_checks();
        is_requested
            && self.candidates[0].status.evidence != Evidence::Missing
            && self.candidates[0].target.is_all_of(service)
    }

    /// Returns the field `Failovers` of a prepared query: the number of reachable candidates before the one
    /// at index `answering`. If that candidate has no usable instance either, all substitutes count as tried.
    pub fn failovers(&self, answering: usize) -> usize {
        if !self.candidates[answering].status.is_usable() {
            return self.candidates.len() - 1;
        }
        self.candidates[..answering].iter().filter(|candidate| candidate.status.reachable).count()
    }
}

impl TargetPart {
    const REQUESTED: Self = Self { target: 0, share: 1.0 };
}

/// How the lookups are divided. [`Decision`] takes over these fields, and explains them.
struct Outcome {
    parts: Vec<TargetPart>,
    moved: u8,
    limited: Vec<(usize, Ceiling)>,
    with_warnings: Option<Vec<TargetStatus>>,
    /// See [`Division::relieves_others`].
    relieves_others: bool,
}

impl Outcome {
    fn requested() -> Self {
        Self {
            parts: vec![TargetPart::REQUESTED],
            moved: 0,
            limited: Vec::new(),
            with_warnings: None,
            relieves_others: false,
        }
    }

    /// Divides the lookups among targets with these statuses. If that overloads a target or
    /// overrides a hold, it tries the statuses `with_warnings` and keeps the better result. In both
    /// cases, the ceilings are calculated from passing instances only.
    fn of(
        policy: &FailoverPolicy,
        statuses: &[TargetStatus],
        with_warnings: Option<Vec<TargetStatus>>,
    ) -> Self {
        let ceilings = ceilings(policy, statuses);
        let passing = Division::new(policy, statuses, &ceilings, LOAD_MAX);
        let better = with_warnings.filter(|others| others != statuses).and_then(|others| {
            let division = Division::new(policy, &others, &ceilings, LOAD_MAX);
            let is_better =
                (division.hold, division.excess + EPSILON) < (passing.hold, passing.excess);
            // If the requested target answers alone, its instances with warnings are in the answer anyway.
            let is_alone = |division: &Division| division.shares[1..].iter().sum::<f64>() == 0.0;
            let is_same = is_alone(&passing) && is_alone(&division);
            (is_better && !is_same).then_some((division, Some(others)))
        });
        let (Division { shares, relieves_others, .. }, with_warnings) =
            better.unwrap_or((passing, None));

        let mut limited = Vec::from_iter(ceilings.into_iter().enumerate());
        limited.retain(|(at, ceiling)| {
            ceiling.value() < 1.0 && intact_share(policy, statuses, *at) > shares[*at] + EPSILON
        });

        let moved = percent(shares::moved(policy, statuses, &shares));
        // If no lookups have moved, the stored ceiling of a substitute has no effect, so it is not listed.
        limited.retain(|(_, ceiling)| moved > 0 || ceiling.reason() != Reason::Waiting);

        let parts = shares.into_iter().enumerate().filter(|(_, share)| *share > 0.0);
        let mut parts = Vec::from_iter(parts.map(|(target, share)| TargetPart { target, share }));
        match &mut *parts {
            [] => parts.push(TargetPart::REQUESTED),
            [only] => only.share = 1.0,
            _ => {}
        }
        Self { parts, moved, limited, with_warnings, relieves_others }
    }
}

/// Returns the evaluated candidates, who answers, and why. In the common case that the requested target answers
/// alone, the other targets are not counted at all.
fn evaluate(
    targets: &Targets<'_>,
    subject: &FailoverSubject,
) -> Result<(Vec<Candidate>, Outcome, Reason), RpcError> {
    let is_standby = subject.is_standby();
    let policy = &targets.plan.policy;
    let requested = targets.requested()?;
    let ignores_checks = targets.ignores_checks(&requested);
    let answers_alone = policy.mode.weights().is_none()
        && !requested.status.is_degraded
        && Ceiling::of(policy, &requested.status).value() == 1.0;
    if (ignores_checks || answers_alone) && !is_standby {
        let reason = if ignores_checks { Reason::ChecksIgnored } else { Reason::Requested };
        return Ok((vec![requested], Outcome::requested(), reason));
    }

    let candidates = targets.with_substitutes(requested)?;
    let mut statuses = Vec::from_iter(candidates.iter().map(|candidate| candidate.status));
    let with_warnings = (subject.accepts_warnings() && !is_standby)
        .then(|| candidates.iter().map(Candidate::status_with_warnings).collect());
    let mut outcome = Outcome::of(policy, &statuses, with_warnings);
    let reason = reason(targets, subject, &candidates, &outcome);

    if is_standby {
        outcome
            .parts
            .iter()
            .for_each(|part| statuses[part.target] = statuses[part.target].failed());
        outcome.parts = Outcome::of(policy, &statuses, None).parts;
        outcome.parts.retain(|part| statuses[part.target].is_usable());
    }
    Ok((candidates, outcome, reason))
}

/// Returns a datacenter that may have instances for a lookup, but of which this server has no mirror yet.
pub(super) fn missing_mirror(
    view: &FederationView,
    subject: &FailoverSubject,
    candidates: &[Candidate],
) -> Option<Datacenter> {
    let reachable = candidates.iter().filter(|candidate| candidate.status.reachable);
    let mut datacenters = reachable.map(|candidate| candidate.target.datacenter(view));
    let met = datacenters.find(|dc| view.state(dc).is_none()).cloned();
    met.or_else(|| view.unmet_datacenter(&subject.as_service()?.name))
}

/// Returns the one reason that best explains an outcome. Reasons why lookups cannot move come first, then
/// a drain, then the ceiling of the most preferred target that has lost lookups.
fn reason(
    Targets { view, plan: FailoverPlan { policy, .. }, .. }: &Targets<'_>,
    subject: &FailoverSubject,
    candidates: &[Candidate],
    Outcome { parts, limited, with_warnings, relieves_others, .. }: &Outcome,
) -> Reason {
    let answering = || parts.iter().map(|part| candidates[part.target].status);
    // Do not end a hold-down time, or answer with nothing, only because this server has no mirror of a substitute yet.
    let is_unfounded =
        |status: TargetStatus| status.count.available == 0 || status.stored == Some(0);
    if answering().all(is_unfounded) && missing_mirror(view, subject, candidates).is_some() {
        return Reason::NoMirror;
    }

    let is_requested = *parts == [TargetPart::REQUESTED];
    let has_stayed = answering().any(|status| status.drained == 100);
    let waits = |candidate: &Candidate| {
        candidate.status.drained == 0
            && !candidate.status.is_blocked
            && candidate.status.is_sufficient(policy)
    };
    if has_stayed && candidates.iter().any(waits) {
        return Reason::Waiting;
    }
    let is_kept = *relieves_others || (is_requested && with_warnings.is_some());
    if has_stayed || (is_requested && !is_kept && !candidates[0].status.is_sufficient(policy)) {
        let is_alone =
            candidates.iter().all(|candidate| candidate.target.dc == candidates[0].target.dc);
        return if is_alone { Reason::NoPolicy } else { Reason::NoSubstitute };
    }

    let mut reasons = limited.iter().map(|(_, ceiling)| ceiling.reason());
    let drained = reasons.clone().find(|reason| *reason == Reason::Drained);
    drained.or_else(|| reasons.next()).unwrap_or(match candidates[0].status {
        _ if is_kept => Reason::WouldOverload,
        _ if is_requested => Reason::Requested,
        requested if requested.count.total == 0 => Reason::NotRegistered,
        requested if requested.is_sufficient(policy) => Reason::Weights,
        _ => Reason::TooFewHealthy,
    })
}

#[cfg(test)]
mod tests;
