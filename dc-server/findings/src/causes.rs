//! Sorts everything that the servers say about a lookup into normal, planned and problems.
//!
//! A state without a [`Cause`] is normal, or has its own finding, such as a drain, a service that is down, or a datacenter
//! that is not healthy.

use answers::{
    forecast::{Answers, LookupOutcome, Reason, Shortage, ShortageCause, UnconfirmedInstances},
    report::{LookupReport, StatusReport},
    status::Health,
};

use crate::{down::is_down, facts::Facts, lookups::last_resort};

primitives::named_enum! {
    /// The most urgent first. The names are the codes of the findings.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Cause {
        /// The service has no healthy instance, and had no lookups in the last 15 minutes.
        NoInstance = "no-instance",
        /// The callers get unconfirmed instances, because there are no others.
        LastResort = "last-resort",
        Errors = "errors",
        BlockedPath = "blocked-path",
        ChecksIgnored = "checks-ignored",
        /// Instances have failed, and lookups have moved or should move.
        TooFewHealthy = "too-few-healthy",
        /// Instances have failed, and the remaining ones get their lookups.
        FailedInstances = "failed-instances",
        Unconfirmed = "unconfirmed",
        /// The callers avoid a datacenter that this agent considers healthy.
        Connection = "target-avoided",
        /// The callers prefer a datacenter that has left without a drain.
        Left = "target-left",
        /// The policy has `Return = "manual"`, and no operator has approved the return.
        ManualReturn = "manual-return",
        Overload = "overload",
        /// Instances are missing, but the lookups stay because a move would overload the datacenter.
        AvoidedOverload = "avoided-overload",
        /// The servers give a reason or an outcome that this version does not know.
        Unexplained = "unexplained-lookups",
        /// Some instances are missing, but no longer than a restart takes.
        Restart = "restart",
        /// Lookups have moved while instances start, or after they were deregistered.
        Deployment = "deployment",
        /// Instances are unconfirmed just after a restart of the servers.
        Confirmation = "confirmation",
        /// The hold-down time or the steps of a return.
        Waiting = "returning",
    }
}

impl Cause {
    /// Tells whether the state consists of instances that do not pass their checks.
    pub(crate) fn is_lack(self) -> bool {
        matches!(
            self,
            Self::NoInstance | Self::TooFewHealthy | Self::FailedInstances | Self::Restart
        )
    }

    /// Tells whether the state only matters to callers that exist.
    fn needs_callers(self) -> bool {
        matches!(self, Self::Overload | Self::AvoidedOverload | Self::Deployment | Self::Waiting)
    }
}

/// Returns the causes from which a lookup suffers, each with its datacenter.
pub(crate) fn find<'a>(
    report: &'a StatusReport,
    lookup: &'a LookupReport,
) -> Vec<(Cause, &'a str)> {
    let caller = &lookup.caller;
    let own = caller.datacenter.as_str();
    let mut causes = match (caller.outcome, last_resort(&caller.answers)) {
        _ if is_down(report, lookup) => return Vec::new(),
        (LookupOutcome::Own | LookupOutcome::Elsewhere, _) => of_answered(report, lookup),
        (LookupOutcome::Nowhere, Some(dc)) if lookup.asked => vec![(Cause::LastResort, dc)],
        (LookupOutcome::Nowhere, Some(dc)) if dc == own => vec![(Cause::Unconfirmed, dc)],
        // The state of another datacenter has its own finding, and a drain permits stopping the instances.
        (LookupOutcome::Nowhere, _) if caller.answers.shortage_in(own).is_none() => Vec::new(),
        (LookupOutcome::Nowhere, _) => vec![(Cause::NoInstance, own)],
        (LookupOutcome::Lost, _) => Vec::new(),
        // Only the forecast of a loss calls the outcome of callers overloaded.
        (LookupOutcome::Overloaded | LookupOutcome::Unknown, _) => vec![(Cause::Unexplained, own)],
    };
    causes.extend(of_overload(&caller.answers));
    causes.retain(|(cause, _)| lookup.asked || !cause.needs_callers());
    causes.sort();
    causes.dedup();
    causes
}

fn of_answered<'a>(report: &'a StatusReport, lookup: &'a LookupReport) -> Vec<(Cause, &'a str)> {
    let LookupReport { service, caller, .. } = lookup;
    let answers = &caller.answers;
    let own = caller.datacenter.as_str();
    let mut causes = Vec::new();
    let mut add = |cause: Option<Cause>, dc: &'a str| causes.extend(cause.map(|cause| (cause, dc)));

    for ceiling in &answers.ceilings {
        let dc = ceiling.datacenter.as_str();
        add(of_reason(report, answers, ceiling.reason, dc), dc);
    }
    if answers.ceilings.iter().all(|ceiling| ceiling.reason != answers.reason) {
        add(of_reason(report, answers, answers.reason, own), own);
    }
    if needs_operator(answers) {
        let waiting = answers.ceilings.iter().find(|ceiling| ceiling.reason == Reason::Waiting);
        add(Some(Cause::ManualReturn), waiting.map_or(own, |ceiling| ceiling.datacenter.as_str()));
    }

    // The state of any other target is reported with the lookups of the callers beside it.
    let matters = |dc: &str| dc == own || answers.uses(dc) || limit(answers, dc).is_some();
    for shortage in answers.shortages.iter().filter(|it| matters(it.datacenter.as_str())) {
        add(of_shortage(answers, shortage), shortage.datacenter.as_str());
    }
    for group in answers.unconfirmed.iter().filter(|it| matters(it.datacenter.as_str())) {
        add(of_unconfirmed(report, group), group.datacenter.as_str());
    }

    for path in &answers.failed_paths {
        let dc = path.datacenter.as_str();
        add(of_reason(report, answers, Reason::PathFails, dc), dc);
    }
    for rate in report.errors.rates.iter().filter(|it| *it.service == **service && it.is_high()) {
        let dc = rate.datacenter.as_str();
        let is_reporter = rate.callers.as_ref().map(|callers| *callers == caller.datacenter);
        if is_reporter.unwrap_or_else(|| answers.uses(dc)) {
            add(Some(Cause::Errors), dc);
        }
    }
    causes
}

/// `dc` is the datacenter of a ceiling, or else that of the callers. If the servers also report the instances behind a reason,
/// [`of_shortage`] and [`of_unconfirmed`] judge these instead.
fn of_reason(report: &StatusReport, answers: &Answers, reason: Reason, dc: &str) -> Option<Cause> {
    let has_details = !answers.shortages.is_empty() || !answers.unconfirmed.is_empty();
    let lack = (!has_details).then_some(Cause::TooFewHealthy);
    let is_drained = |dc: &str| report.drain(dc).is_some();
    let pending = answers.pending_return.as_ref();

    match reason {
        Reason::Requested | Reason::Weights | Reason::NotRegistered | Reason::Drained => None,
        Reason::TooFewHealthy => lack,
        Reason::NoPolicy | Reason::NoSubstitute => {
            lack.filter(|_| !answers.now.iter().any(|group| is_drained(group.datacenter.as_str())))
        }
        Reason::WouldOverload if answers.overload.is_some() => None,
        Reason::WouldOverload if pending.is_none() => lack,
        Reason::WouldOverload | Reason::Waiting => {
            let mut incomplete = pending.into_iter().flat_map(|pending| &pending.incomplete);
            let is_incomplete = incomplete.any(|other| other.as_str() == dc) && !is_drained(dc);
            // The finding for the missing instances says what the return waits for.
            if is_incomplete { lack } else { (!needs_operator(answers)).then_some(Cause::Waiting) }
        }
        Reason::Unreachable | Reason::Degraded => match report.status.health(dc).known() {
            Some(Health::Healthy) => Some(Cause::Connection),
            Some(Health::Left) => (!is_drained(dc)).then_some(Cause::Left),
            // Every other health is a problem of the datacenter.
            Some(_) | None => None,
        },
        Reason::Unconfirmed => answers.unconfirmed.is_empty().then_some(Cause::Unconfirmed),
        Reason::PathFails => (!report.is_lost(dc)).then_some(Cause::BlockedPath),
        Reason::Errors => Some(Cause::Errors),
        Reason::ChecksIgnored => Some(Cause::ChecksIgnored),
        Reason::NoMirror | Reason::Unknown => Some(Cause::Unexplained),
    }
}

fn of_shortage(answers: &Answers, shortage: &Shortage) -> Option<Cause> {
    let limit = limit(answers, shortage.datacenter.as_str());
    match shortage.cause {
        ShortageCause::Policy => None,
        ShortageCause::Deployment => {
            (limit == Some(Reason::TooFewHealthy)).then_some(Cause::Deployment)
        }
        ShortageCause::Restart => Some(Cause::Restart),
        ShortageCause::Failure if limit.is_some() => Some(Cause::TooFewHealthy),
        ShortageCause::Failure => Some(Cause::FailedInstances),
    }
}

fn of_unconfirmed(report: &StatusReport, group: &UnconfirmedInstances) -> Option<Cause> {
    let cause = if group.expected { Cause::Confirmation } else { Cause::Unconfirmed };
    (!report.is_lost(group.datacenter.as_str())).then_some(cause)
}

/// An overload has its own finding, because the finding for a drain or a failure does not mention the load.
fn of_overload(answers: &Answers) -> Option<(Cause, &str)> {
    let overload = answers.overload.as_ref()?;
    let dc = overload.datacenter.as_str();
    if !overload.avoided {
        return Some((Cause::Overload, dc));
    }

    let needs_repair = answers.shortages.is_empty()
        || answers.shortages.iter().any(|shortage| shortage.cause == ShortageCause::Failure);
    needs_repair.then_some((Cause::AvoidedOverload, dc))
}

/// Returns why a datacenter gets fewer lookups than usual, if it does.
fn limit(answers: &Answers, dc: &str) -> Option<Reason> {
    let ceiling = answers.ceilings.iter().find(|ceiling| ceiling.datacenter.as_str() == dc)?;
    Some(ceiling.reason)
}

fn needs_operator(answers: &Answers) -> bool {
    answers.pending_return.as_ref().is_some_and(|pending| pending.needs_operator)
}
