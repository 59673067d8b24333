//! Sorts everything that the servers say about a lookup into normal, planned and problems.
//!
//! A finding without a [`Cause`] is normal, or has its own advice, such as a drain or a datacenter that is not healthy.

use answers::{
    forecast::{Answers, LookupOutcome, Reason, Shortage, ShortageCause, UnconfirmedInstances},
    status::Health,
};

use crate::{error_rates::is_high, failover::Lookups, situation::Situation};

/// The most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    NoInstance,
    /// The callers get unconfirmed instances, because there are no others.
    LastResort,
    Errors,
    BlockedPath,
    ChecksIgnored,
    /// Instances have failed, and lookups have moved or should move.
    TooFewHealthy,
    /// Instances have failed, and the remaining ones get their lookups.
    FailedInstances,
    Unconfirmed,
    /// The callers avoid a datacenter that this agent considers healthy.
    Connection,
    /// The callers prefer a datacenter that has left without a drain.
    Left,
    /// The policy has `Return = "manual"`, and nobody has permitted the return.
    ManualReturn,
    Overload,
    /// Instances are missing, but the lookups stay because a move would overload the datacenter.
    AvoidedOverload,
    /// The servers give a reason or an outcome for which this version has no advice.
    Unexplained,
    /// Some instances are missing, but no longer than a restart takes.
    Restart,
    /// Lookups have moved while instances start, or after they were deregistered.
    Deployment,
    /// Instances are unconfirmed just after a restart of the servers.
    Confirmation,
    /// The hold-down time or the steps of a return.
    Waiting,
}

/// Returns the causes from which the lookups suffer, each with its datacenter.
pub(super) fn find<'a>(
    situation: &'a Situation<'_>,
    lookups: Lookups<'a>,
) -> Vec<(Cause, &'a str)> {
    let caller = lookups.caller;
    let own = caller.datacenter.as_str();
    let mut causes = match caller.outcome {
        LookupOutcome::Own | LookupOutcome::Elsewhere => of_answered(situation, lookups),
        LookupOutcome::Nowhere => match lookups.last_resort() {
            Some(dc) => vec![(Cause::LastResort, dc)],
            None => vec![(Cause::NoInstance, own)],
        },
        LookupOutcome::Lost => Vec::new(),
        // Only the forecast of a loss calls the outcome of callers overloaded.
        LookupOutcome::Overloaded | LookupOutcome::Unknown => vec![(Cause::Unexplained, own)],
    };
    causes.extend(of_overload(&caller.answers));
    causes.sort();
    causes.dedup();
    causes
}

fn of_answered<'a>(situation: &'a Situation<'_>, lookups: Lookups<'a>) -> Vec<(Cause, &'a str)> {
    let Lookups { service, caller } = lookups;
    let answers = &caller.answers;
    let own = caller.datacenter.as_str();
    let mut causes = Vec::new();
    let mut add = |cause: Option<Cause>, dc: &'a str| causes.extend(cause.map(|cause| (cause, dc)));

    for ceiling in &answers.ceilings {
        let dc = ceiling.datacenter.as_str();
        add(of_reason(situation, answers, ceiling.reason, dc), dc);
    }
    if answers.ceilings.iter().all(|ceiling| ceiling.reason != answers.reason) {
        add(of_reason(situation, answers, answers.reason, own), own);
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
        add(of_unconfirmed(situation, group), group.datacenter.as_str());
    }

    for path in &answers.failed_paths {
        let dc = path.datacenter.as_str();
        add(of_reason(situation, answers, Reason::PathFails, dc), dc);
    }
    for rate in situation.errors.rates.iter().filter(|it| *it.service == *service && is_high(it)) {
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
fn of_reason(
    situation: &Situation<'_>,
    answers: &Answers,
    reason: Reason,
    dc: &str,
) -> Option<Cause> {
    let has_details = !answers.shortages.is_empty() || !answers.unconfirmed.is_empty();
    let lack = (!has_details).then_some(Cause::TooFewHealthy);
    let is_drained = |dc: &str| situation.drain(dc).is_some();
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
            // The advice for the missing instances says what the return waits for.
            if is_incomplete { lack } else { (!needs_operator(answers)).then_some(Cause::Waiting) }
        }
        Reason::Unreachable | Reason::Degraded => match situation.status.health(dc).known() {
            Some(Health::Healthy) => Some(Cause::Connection),
            Some(Health::Left) => (!is_drained(dc)).then_some(Cause::Left),
            // Every other health is a problem of the datacenter.
            Some(_) | None => None,
        },
        Reason::Unconfirmed => answers.unconfirmed.is_empty().then_some(Cause::Unconfirmed),
        Reason::PathFails => (!is_lost(situation, dc)).then_some(Cause::BlockedPath),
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

fn of_unconfirmed(situation: &Situation<'_>, group: &UnconfirmedInstances) -> Option<Cause> {
    let cause = if group.expected { Cause::Confirmation } else { Cause::Unconfirmed };
    (!is_lost(situation, group.datacenter.as_str())).then_some(cause)
}

/// An overload has its own advice, because the advice for a drain or a failure does not mention the load.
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

fn is_lost(situation: &Situation<'_>, dc: &str) -> bool {
    *situation.status.health(dc) == Health::Lost
}
