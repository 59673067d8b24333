//! Decides how a drain continues. Pure functions.
//!
//! A drain moves the lookups of a datacenter to *receivers*, the instances in other datacenters.
//! Its share is the percentage that should have moved. A practice is a drain that rehearses a loss.
//!
//! A step is only taken while the instances that receive the lookups still pass and no other datacenter is
//! lost. Otherwise a drain pauses until a person resumes it, and a practice ends at once. If the receivers
//! of a service collapse ([`super::receivers`]), its lookups use the drained datacenter
//! again. A drain also pauses for as long as a rule would refuse it.
//!
//! When a drain expires, its lookups return in steps, but only while the drained datacenter can take them.

use std::{collections::BTreeSet, time::Duration};

use api::rpc::drain::{DrainChange, DrainOptions};
use primitives::duration::{self, millis};
use topology::{
    Datacenter,
    drain::{
        AcceptedFinding, DatacenterDrain, DrainState, EXPIRES_HOURS_MAX, Practice, PracticeOutcome,
        PracticeResult, STEP_PERCENT, TEXT_LEN_MAX,
    },
};

use super::{objections::RuleCheck, receivers::Shortage};
use crate::failover::reports::readiness::{ReadinessRule, parse_finding};

/// How long lookups take to return after a practice that has passed.
const PRACTICE_RETURN: Duration = Duration::from_secs(60);

const EXPIRES_MAX: Duration = Duration::from_secs(EXPIRES_HOURS_MAX * 60 * 60);

/// What the coordinator, the leader that takes the steps of drains, knows when it decides how one
/// drain continues.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DrainFacts {
    /// Whether the drained datacenter is reachable and has a leader, so that lookups can return to it.
    pub is_healthy: bool,
    /// Whether the last forecast confirms that the drained datacenter has enough healthy instances for a
    /// return ([`super::remaining::instances_obstacle`]).
    pub has_instances: bool,
    /// Whether the drained datacenter is marked as lost.
    pub is_lost: bool,
    /// The services whose receiving instances in other datacenters have begun to fail.
    pub shortages: Vec<Shortage>,
    /// A text such as `dc3 is lost` if another datacenter is lost. A practice ends then, and a
    /// drain moves no further lookups unless the rule `datacenter` is overridden.
    pub emergency: Option<String>,
    /// Whether an outage of another datacenter may still turn out to be a pause. The drain then takes no step, but needs no
    /// operator either.
    pub is_interrupted: bool,
    pub rules: RuleCheck,
    /// The objection that callers cannot reach the instances that take over, or get errors from them; `None`
    /// without one.
    pub harm: Option<String>,
    /// The name of a lookup from another datacenter that a real loss of the drained one would leave
    /// without instances, and that no operator has accepted. It makes a practice fail.
    pub stranded_lookup: Option<String>,
    /// Whether the drained datacenter has left the federation. It may only be switched off for a while, so
    /// its drain continues until it expires, and then ends without steps.
    pub is_gone: bool,
    /// Whether an operator has removed the drained datacenter from the federation, which ends its drain.
    pub is_removed: bool,
    /// Describes a health check that the practice watches, and that is critical or missing.
    pub failed_check: Option<String>,
    /// The index of the drained datacenter's catalog. The result of a practice stores it, to count the
    /// services that are registered later.
    pub catalog_index: u64,
}

/// Returns the next version of a drain at `now_ms`, in milliseconds since 1970; `None` if nothing is to
/// change yet.
pub fn next(drain: &DatacenterDrain, facts: &DrainFacts, now_ms: u64) -> Option<DatacenterDrain> {
    let next = advance(drain, facts, now_ms)?;
    assert_step(drain, &next, facts);
    Some(next)
}

/// Asserts what holds for each change by the coordinator. `before` may come from another datacenter, so nothing is
/// assumed about it.
fn assert_step(before: &DatacenterDrain, next: &DatacenterDrain, facts: &DrainFacts) {
    debug_assert!(
        next.supersedes(before) || before.version == u64::MAX,
        "a step supersedes the drain that it continues"
    );
    debug_assert!(next.is_active() || next.share == 0, "a drain only ends with a share of 0");

    let is_returning = before.state == DrainState::Returning;
    if next.share > before.share {
        debug_assert!(!is_returning, "the share never rises during a return");
        debug_assert!(before.paused.is_empty(), "the share never rises during a pause");
        debug_assert!(facts.shortages.is_empty(), "the share never rises while receivers fail");
        debug_assert!(
            before.over_ms == 0 || next.share - before.share <= STEP_PERCENT,
            "the share of a gradual drain rises by one step at most"
        );
    }
    if is_returning && next.share < before.share {
        debug_assert!(
            may_return(before, facts) || facts.is_removed || facts.is_gone,
            "a return only continues while the datacenter can take lookups, or no longer exists"
        );
    }
}

fn advance(drain: &DatacenterDrain, facts: &DrainFacts, now_ms: u64) -> Option<DatacenterDrain> {
    if !drain.is_active() {
        return None;
    }

    let has_expired = drain.expires_ms.is_some_and(|end| now_ms >= end);
    if facts.is_removed || (facts.is_gone && has_expired) {
        return Some(DatacenterDrain {
            state: DrainState::Returned,
            share: 0,
            ..stepped(drain, now_ms)
        });
    }

    let is_practising = drain.practice.is_some() && drain.state != DrainState::Returning;
    if let Some((outcome, reason)) = facts.interruption(&drain.datacenter).filter(|_| is_practising)
    {
        let ended =
            end_practice(stepped(drain, now_ms), outcome, reason, facts.catalog_index, now_ms);
        return Some(DatacenterDrain { state: DrainState::Returned, share: 0, ..ended });
    }

    if facts.is_interrupted && drain.state != DrainState::Returning {
        return None;
    }
    if let Some(suspended) = suspend(drain, facts, now_ms) {
        return Some(suspended);
    }

    // The last step may have been taken by a datacenter with a fast clock. The absolute difference keeps such
    // a time in the future from delaying the next step for long.
    let interval_ms = drain.over_ms.saturating_mul(u64::from(STEP_PERCENT)) / 100;
    let is_due = now_ms.abs_diff(drain.stepped_ms) >= interval_ms;

    match drain.state {
        DrainState::Planned | DrainState::Draining | DrainState::Drained if has_expired => {
            let next = stepped(drain, now_ms);
            let (ended, over_ms) = if is_practising {
                let outcome = PracticeOutcome::Passed;
                let index = facts.catalog_index;
                let ended = end_practice(next, outcome, String::new(), index, now_ms);
                (ended, millis(PRACTICE_RETURN))
            } else {
                (next, drain.over_ms)
            };
            may_return(drain, facts).then(|| returning(ended, over_ms))
        }
        _ if drain.paused_by_rule => follow_objection(drain, facts, now_ms),
        _ if !drain.paused.is_empty() => None,
        DrainState::Planned | DrainState::Draining | DrainState::Drained
            if matches!(facts.rules, RuleCheck::Refused(_)) =>
        {
            follow_objection(drain, facts, now_ms)
        }
        DrainState::Draining | DrainState::Returning if !is_due => None,
        DrainState::Planned | DrainState::Draining => Some(step(drain, facts, now_ms)),
        DrainState::Returning if may_return(drain, facts) => {
            let share = match drain.over_ms {
                0 => 0,
                _ => drain.share.saturating_sub(STEP_PERCENT),
            };
            let state = if share == 0 { DrainState::Returned } else { DrainState::Returning };
            Some(DatacenterDrain { state, share, ..stepped(drain, now_ms) })
        }
        DrainState::Drained | DrainState::Returning | DrainState::Returned => None,
    }
}

/// Raises the share by `STEP_PERCENT`, or to 100 if `over_ms` is 0. Pauses the drain instead if `facts` has a
/// shortage, or an emergency that is not overridden. The caller checks that the step is due.
fn step(drain: &DatacenterDrain, facts: &DrainFacts, now_ms: u64) -> DatacenterDrain {
    let next = stepped(drain, now_ms);
    let is_overridden = has_overridden(drain, ReadinessRule::Datacenter);
    let emergency = facts.emergency.as_ref().filter(|_| !is_overridden);
    if let Some(reason) = emergency.or(facts.shortages.first().map(|shortage| &shortage.text)) {
        return DatacenterDrain { paused: reason.clone(), ..next };
    }

    let share =
        if drain.over_ms == 0 { 100 } else { drain.share.saturating_add(STEP_PERCENT).min(100) };
    let state = if share == 100 { DrainState::Drained } else { DrainState::Draining };
    DatacenterDrain { state, share, ..next }
}

/// Pauses a drain with the present objection, or ends the pause if the rules pass. Returns `None`
/// if the pause stays as it is, or no check has had a clear result yet.
fn follow_objection(
    drain: &DatacenterDrain,
    facts: &DrainFacts,
    now_ms: u64,
) -> Option<DatacenterDrain> {
    let (paused_by_rule, paused) = match &facts.rules {
        RuleCheck::Unknown => return None,
        RuleCheck::Passed => (false, String::new()),
        RuleCheck::Refused(objection) => (true, objection.clone()),
    };
    (paused != drain.paused).then(|| DatacenterDrain {
        paused,
        paused_by_rule,
        ..stepped(drain, now_ms)
    })
}

fn may_return(drain: &DatacenterDrain, facts: &DrainFacts) -> bool {
    facts.is_healthy && (facts.has_instances || !waits_for_instances(drain))
}

/// Returns whether the return waits until the drained datacenter has enough healthy instances.
/// Otherwise all prepared queries would go to the first instance that starts. A practice does not
/// wait, because it stops no instance.
pub fn waits_for_instances(drain: &DatacenterDrain) -> bool {
    drain.practice.is_none()
}

/// Pauses the drain, and lets the services whose receivers have collapsed use the drained
/// datacenter again. If their names do not fit into the record, all lookups move back. Returns
/// `None` if there are no new such services, no lookups have moved, or the drain is returning.
fn suspend(drain: &DatacenterDrain, facts: &DrainFacts, now_ms: u64) -> Option<DatacenterDrain> {
    let is_new =
        |shortage: &&Shortage| shortage.is_collapse && !drain.is_suspended(&shortage.service);
    let collapsed = || facts.shortages.iter().filter(is_new);
    let first =
        collapsed().next().filter(|_| drain.share > 0 && drain.state != DrainState::Returning)?;

    let paused = format!("{}; its lookups use {} again", first.text, drain.datacenter);
    let mut next = DatacenterDrain { paused, ..stepped(drain, now_ms) };
    next.suspended.extend(collapsed().map(|shortage| shortage.service.clone()));

    if !next.is_within_limits() {
        let paused = "instances of many services that take over have failed".to_owned();
        next = DatacenterDrain {
            paused,
            state: DrainState::Planned,
            share: 0,
            ..stepped(drain, now_ms)
        };
    }
    Some(next)
}

/// Returns the drain of `dc` after an operator's request or the start of a scheduled practice.
/// `known` is the stored drain, `by` the server that received the request or `schedule`, and
/// `catalog_index` the present index of the datacenter's catalog. Fails if the request is invalid,
/// exceeds a limit, or does not fit the state of the drain.
///
/// A start or a return interrupts a running practice. The caller checks the objections to a start.
pub fn apply(
    dc: &Datacenter,
    known: Option<&DatacenterDrain>,
    change: &DrainChange,
    by: &str,
    catalog_index: u64,
    now_ms: u64,
) -> Result<DatacenterDrain, String> {
    let known = known.cloned().unwrap_or_else(|| DatacenterDrain::new(dc.clone()));
    let next = apply_to(known.clone(), change, by, catalog_index, now_ms)?;

    debug_assert!(
        next.supersedes(&known) || known.version == u64::MAX,
        "a request supersedes the drain that it changes"
    );
    debug_assert!(next.share <= known.share, "only the steps of the coordinator raise the share");
    Ok(next)
}

fn apply_to(
    known: DatacenterDrain,
    change: &DrainChange,
    by: &str,
    catalog_index: u64,
    now_ms: u64,
) -> Result<DatacenterDrain, String> {
    if let DrainChange::Start(options) = change {
        return start(interrupt_practice(known, catalog_index, now_ms), options, by, now_ms);
    }
    if let DrainChange::Accept { finding, reason } = change {
        return accept(known, finding, reason.as_deref(), now_ms);
    }

    let dc = &known.datacenter;
    let drain = Some(&known)
        .filter(|drain| drain.is_active())
        .ok_or_else(|| format!("{dc} is not drained"))?;
    let version = later(drain.version, now_ms);
    let next = DatacenterDrain { version, by: by.to_owned(), ..stepped(drain, now_ms) };

    match change {
        DrainChange::Pause { reason } => {
            let reason = if reason.is_empty() { "requested by an operator" } else { reason };
            Ok(DatacenterDrain { paused: reason.to_owned(), ..next })
        }
        DrainChange::Resume => Ok(DatacenterDrain { suspended: Vec::new(), ..next }),
        DrainChange::Extend { by } => {
            let is_returning = drain.state == DrainState::Returning;
            if is_returning && drain.practice.is_some() {
                return Err(format!("the practice of {dc} has ended: start another one"));
            }

            let end = drain.expires_ms.or(is_returning.then_some(now_ms));
            let end = end.ok_or_else(|| format!("the drain of {dc} does not expire"))?;
            let end = end.max(now_ms).saturating_add(millis(*by));
            if !has_overridden(drain, ReadinessRule::Expiry) {
                check_expiry(Some(Duration::from_millis(end - now_ms)))?;
            }

            Ok(DatacenterDrain {
                state: if is_returning { DrainState::Draining } else { drain.state },
                expires_ms: Some(end),
                paused: drain.paused.clone(),
                paused_by_rule: drain.paused_by_rule,
                stepped_ms: drain.stepped_ms,
                ..next
            })
        }
        DrainChange::Return { over } => {
            check_over(over.unwrap_or_default())?;
            let ended = interrupt_practice(next, catalog_index, now_ms);
            let over_ms = over.map_or(ended.over_ms, millis);
            let next = returning(ended, over_ms);
            Ok(if next.share == 0 || *over == Some(Duration::ZERO) {
                DatacenterDrain { state: DrainState::Returned, share: 0, ..next }
            } else {
                next
            })
        }
        DrainChange::Start(_) | DrainChange::Accept { .. } => Err("unexpected request".to_owned()),
    }
}

/// Starts a drain, or replaces the settings of one and ends its pause and suspensions. The share stays the
/// same, so once lookups have moved, the list of services may only change if `over` is 0. Also fails if a
/// practice would replace an active drain, or a limit is exceeded.
fn start(
    known: DatacenterDrain,
    options: &DrainOptions,
    by: &str,
    now_ms: u64,
) -> Result<DatacenterDrain, String> {
    let DrainOptions { over, expires, services, reason, overrides, practice, .. } = options;
    check_over(*over)?;
    if practice.is_some() && known.is_active() && known.practice.is_none() {
        // A practice must not replace an active drain, because the end of the practice would also end the drain.
        let dc = &known.datacenter;
        let state = known.state;
        return Err(format!(
            "{dc} is already {state}: let its lookups return first (causeway federation return {dc})"
        ));
    }

    let services: Vec<String> = services.iter().map(|name| name.to_lowercase()).collect();
    let is_same =
        services.iter().collect::<BTreeSet<_>>() == known.services.iter().collect::<BTreeSet<_>>();
    if known.share > 0 && !is_same && !over.is_zero() {
        return Err(format!(
            "the lookups of added or removed services would move at once, because {} % have moved: \
             use -now, or let them return first",
            known.share
        ));
    }

    let drain = DatacenterDrain {
        version: later(known.version, now_ms),
        state: match known.share {
            0 => DrainState::Planned,
            100 => DrainState::Drained,
            _ => DrainState::Draining,
        },
        over_ms: millis(*over),
        stepped_ms: now_ms,
        expires_ms: expires.map(|after| now_ms.saturating_add(millis(after))),
        paused: String::new(),
        paused_by_rule: false,
        services,
        reason: reason.clone(),
        by: by.to_owned(),
        overrides: overrides.clone(),
        suspended: Vec::new(),
        practice: practice.clone().map(|checks| Practice {
            started_ms: now_ms,
            checks,
            owners: None,
        }),
        ..known
    };

    if drain.is_within_limits() {
        Ok(drain)
    } else {
        Err("too many services or too long texts: drain all services instead".to_owned())
    }
}

/// Records in `drain` that an operator accepts a finding of the readiness check, named
/// `RULE:SUBJECT`, or withdraws the acceptance if `reason` is `None`. Fails if the name is invalid
/// or its rule cannot be accepted, the reason is empty or does not fit, or there is nothing to
/// withdraw.
fn accept(
    mut drain: DatacenterDrain,
    finding: &str,
    reason: Option<&str>,
    now_ms: u64,
) -> Result<DatacenterDrain, String> {
    use ReadinessRule::{
        Caller, Capacity, Dependency, Egress, Errors, Majority, Nowhere, Path, Unconfirmed,
    };
    let finding = finding.to_lowercase();
    let (
        Nowhere | Capacity | Path | Egress | Errors | Unconfirmed | Caller | Dependency | Majority,
        Some(_),
    ) = parse_finding(&finding)?
    else {
        return Err(
            "name a finding as nowhere:SERVICE, capacity:SERVICE, path:SERVICE, errors:SERVICE, \
                    unconfirmed:SERVICE, caller:SERVICE@NODE, egress:DATACENTER/NAMESPACE@FINGERPRINT, \
                    dependency:KIND or majority:DATACENTER"
                .to_owned(),
        );
    };

    let count = drain.accepted.len();
    drain.accepted.retain(|accepted| accepted.finding != finding);
    match reason {
        Some("") => return Err("say why the finding is accepted: set -reason".to_owned()),
        Some(reason) => drain.accepted.push(AcceptedFinding { finding, reason: reason.to_owned() }),
        None if count == drain.accepted.len() => return Err(format!("{finding} is not accepted")),
        None => {}
    }

    // Accepted findings may only fill half of the record's text, because a drain needs room in the same
    // record.
    let len: usize =
        drain.accepted.iter().map(|accepted| accepted.finding.len() + accepted.reason.len()).sum();
    if reason.is_some() && (len > TEXT_LEN_MAX / 2 || !drain.is_within_limits()) {
        return Err("too many accepted findings: shorten their reasons, or undo some".to_owned());
    }

    Ok(DatacenterDrain { version: later(drain.version, now_ms), ..drain })
}

fn has_overridden(drain: &DatacenterDrain, rule: ReadinessRule) -> bool {
    drain.overrides.iter().any(|name| name.split(':').next() == Some(rule.as_str()))
}

fn check_over(over: Duration) -> Result<(), String> {
    if over > EXPIRES_MAX {
        Err(format!("lookups must move within {EXPIRES_HOURS_MAX} hours"))
    } else {
        Ok(())
    }
}

/// Fails if a drain would have no end, or would last longer than [`EXPIRES_MAX`]. An operator can
/// override that in a request, but not in the schedule of practices.
pub fn check_expiry(expires: Option<Duration>) -> Result<(), String> {
    match expires {
        None => Err("the drain has no end: set -expires".to_owned()),
        Some(after) if after > EXPIRES_MAX => Err(format!(
            "the drain would last {}, more than {EXPIRES_HOURS_MAX} hours",
            duration::format(after)
        )),
        Some(_) => Ok(()),
    }
}

/// Returns a copy of the drain with the next version and `now_ms` as the time of its last step. The copy is
/// not paused: a caller that wants to keep a pause sets it again.
fn stepped(drain: &DatacenterDrain, now_ms: u64) -> DatacenterDrain {
    let version = drain.version.saturating_add(1);
    let paused = String::new();
    let paused_by_rule = false;
    DatacenterDrain { version, stepped_ms: now_ms, paused, paused_by_rule, ..drain.clone() }
}

fn returning(drain: DatacenterDrain, over_ms: u64) -> DatacenterDrain {
    DatacenterDrain { state: DrainState::Returning, expires_ms: None, over_ms, ..drain }
}

/// Records a running practice as interrupted by an operator, with `index` as the catalog index of the result.
/// The state and the share stay the same: the caller changes them.
fn interrupt_practice(drain: DatacenterDrain, index: u64, now_ms: u64) -> DatacenterDrain {
    if drain.practice.is_none()
        || matches!(drain.state, DrainState::Returning | DrainState::Returned)
    {
        return drain;
    }
    let reason = "requested by an operator".to_owned();
    end_practice(drain, PracticeOutcome::Interrupted, reason, index, now_ms)
}

fn end_practice(
    next: DatacenterDrain,
    outcome: PracticeOutcome,
    reason: String,
    index: u64,
    now_ms: u64,
) -> DatacenterDrain {
    let started_ms = next.practice.as_ref().map_or(now_ms, |practice| practice.started_ms);
    let lasted_ms = now_ms.saturating_sub(started_ms);
    let practised =
        Some(PracticeResult { outcome, reason, started_ms, lasted_ms, index, callers: None });
    DatacenterDrain { practised, ..next }
}

/// Returns the version for an operator's request: the present time, but at least 1000 above the known
/// `version`. A step only adds 1, so the request supersedes steps that another datacenter takes meanwhile,
/// even if clocks differ.
fn later(version: u64, now_ms: u64) -> u64 {
    now_ms.max(version.saturating_add(1000))
}

impl DrainFacts {
    /// Returns the outcome and the reason if the practice of `dc` must end now; `None` if it can
    /// continue. The first cause counts, in this order: a datacenter is really lost
    /// (`Interrupted`), the practice has failed (`Failed`), a rule would refuse the practice
    /// (`Interrupted`).
    fn interruption(&self, dc: &Datacenter) -> Option<(PracticeOutcome, String)> {
        let emergency =
            self.emergency.clone().or(self.is_lost.then(|| format!("{dc} is really lost")));
        let stranded =
            self.stranded_lookup.as_ref().map(|lookup| format!("{lookup} would have no instances"));
        let shortage = self.shortages.first().map(|shortage| shortage.text.clone());
        let failure = self.failed_check.clone().or(self.harm.clone()).or(shortage).or(stranded);

        let interrupted = emergency.map(|reason| (PracticeOutcome::Interrupted, reason));
        let refused = match &self.rules {
            RuleCheck::Refused(reason) => Some((PracticeOutcome::Interrupted, reason.clone())),
            RuleCheck::Unknown | RuleCheck::Passed => None,
        };
        interrupted.or(failure.map(|reason| (PracticeOutcome::Failed, reason))).or(refused)
    }
}

#[cfg(test)]
mod tests;
