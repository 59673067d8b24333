//! Decides on the stored ceilings of a service's targets. Pure functions, called by the leader
//! ([`crate::failover::task`]). A target is the instances of a service in one datacenter, and its ceiling is
//! the percentage of its lookups that it accepts. Points in time count from the start of the server.
//!
//! A ceiling falls at once. After the hold-down time, it rises in steps of 10 % as far as its target permits, through the
//! phases in [`super::phase`]. If it falls to 0 soon after a step (a relapse), its next hold-down time is twice as long.
//!
//! A ceiling is only stored if it moves lookups. The part that a drain moves is not stored, because a drain returns in steps of its
//! own. A ceiling that has fallen without a failure needs no permission, and is no relapse.
//!
//! Errors that proxies report can also move lookups away, in steps. If such a move takes a step
//! back, the ceiling rises at once, because the targets that received the lookups are overloaded.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::{
    catalog::Text,
    failover_policy::{FailoverPolicy, ReturnMode},
};
use state::failovers::{CeilingCause, ReturnPhase, StoredCeiling};
use topology::Datacenter;

use super::{
    pause::PausedTargets,
    phase::{ReturnEvent, next_phase},
};
use crate::failover::{
    decision::{
        candidate::Candidate,
        ceiling::{Ceiling, Evidence, TargetStatus, ceilings},
        shares::{EPSILON, divide, intact_share},
    },
    facts::scope,
};

/// How much a ceiling rises in one step, in percentage points.
const STEP_PERCENT: u8 = 10;

/// Maximum number of relapses that are counted for a target. Each one doubles its hold-down time.
const RELAPSES_MAX: u8 = 3;

/// How long after a step a new failure counts as a relapse, as a multiple of the policy's `hold_down`.
const PROBATION_FACTOR: u32 = 10;

/// What the leader remembers of a service between two checks. A new leader begins the hold-down time again.
#[derive(Debug, Clone, Default)]
pub struct ProgressMemory {
    /// When the ceiling of each target rises next.
    next_steps: BTreeMap<Text, Duration>,
    /// For each target whose ceiling has risen lately: until when a new failure counts as a relapse, and the
    /// number of its relapses so far.
    probations: BTreeMap<Text, (Duration, u8)>,
    pub(super) paused: PausedTargets,
}

impl ProgressMemory {
    /// Returns when to check the service again although nothing has changed; `None` if nothing is remembered.
    pub fn next_check(&self) -> Option<Duration> {
        let probations = self.probations.values().map(|(end, _)| end);
        self.next_steps.values().chain(probations).copied().chain(self.paused.next_check()).min()
    }

    /// Takes over the timers of the `whole` service for the targets that follow its ceilings. Their returns then end together.
    pub(super) fn follow(&mut self, whole: &Self, candidates: &[Candidate], home: &Datacenter) {
        for Candidate { name, target, .. } in candidates
            .iter()
            .filter(|candidate| candidate.follows_whole_service && candidate.stored.is_some())
        {
            let dc = target.dc.as_ref().unwrap_or(home);
            let mut steps = whole.next_steps.iter();
            let step = steps.find(|(other, _)| scope::is_whole_target(other, &target.service, dc));
            self.next_steps.extend(step.map(|(_, due)| (name.clone(), *due)));
        }
    }
}

/// Returns the ceilings that the leader should store at the time `now`, and updates the timers in `memory`.
/// The first candidate is the requested target. Call it again when the candidates change, and at
/// [`ProgressMemory::next_check`].
pub fn advance(
    policy: &FailoverPolicy,
    candidates: &[Candidate],
    memory: &mut ProgressMemory,
    now: Duration,
) -> Vec<StoredCeiling> {
    memory.probations.retain(|_, (end, _)| *end > now);
    let mut timers = Timers { policy, due: std::mem::take(&mut memory.next_steps), memory, now };

    let mut statuses = Vec::from_iter(candidates.iter().map(|candidate| candidate.status));
    let present = candidates.iter().zip(ceilings(policy, &statuses));
    let followed = present.map(|(candidate, ceiling)| timers.follow(candidate, &ceiling));
    let mut next = Vec::from_iter(followed);
    for (status, stored) in statuses.iter_mut().zip(&next) {
        *status = status.with_stored(stored.as_ref());
    }

    for (at, candidate) in candidates.iter().enumerate() {
        let is_new = candidate.stored.is_none();
        next[at].take_if(|stored| !is_needed(policy, &statuses, at, stored, is_new));
        statuses[at] = statuses[at].with_stored(next[at].as_ref());
        if next[at].is_none() {
            timers.memory.next_steps.remove(&candidate.name);
        }
    }

    let next = Vec::from_iter(next.into_iter().flatten());
    debug_assert!(
        timers
            .memory
            .next_steps
            .keys()
            .all(|name| next.iter().any(|stored| stored.target == *name)),
        "only a stored ceiling has a timer for its next step"
    );
    next
}

/// Returns the hold-down time of a target, which doubles with each relapse: a `hold_down` of 30 s becomes 60,
/// 120 and at most 240 s.
pub fn hold_down(policy: &FailoverPolicy, stored: &StoredCeiling) -> Duration {
    policy.hold_down.saturating_mul(1 << stored.relapses.min(RELAPSES_MAX))
}

/// Returns whether the return to a target waits for an operator to run `causeway failover return`.
/// A ceiling that follows a move because of errors still rises when that move takes a step back.
pub fn needs_permission(policy: &FailoverPolicy, stored: &StoredCeiling) -> bool {
    policy.returns == ReturnMode::Manual && stored.awaits_permission()
}

/// Returns the ceiling after an operator has permitted the return, which also resets its relapses.
pub fn permit_return(stored: &StoredCeiling) -> StoredCeiling {
    let phase = next_phase(stored.phase, ReturnEvent::Permission);
    StoredCeiling { phase, relapses: 0, ..stored.clone() }
}

/// While the requested target has a healthy instance and waits for an operator, holds back the substitutes that wait for an
/// operator in their own datacenters. Otherwise two working datacenters would send their callers to each other. If all
/// targets wait, each in turn takes what it can carry.
pub(super) fn adopt_waits(
    policy: &FailoverPolicy,
    candidates: &mut [Candidate],
    waiting: &BTreeSet<Text>,
) {
    let can_answer = candidates[0].status.is_usable();
    let waits = can_answer
        && candidates[0].stored.as_ref().is_some_and(|stored| needs_permission(policy, stored));

    for Candidate { name, status, stored, .. } in &mut candidates[1..] {
        if waits && waiting.contains(name) && status.is_usable() {
            let cause = CeilingCause::RemoteWait;
            *stored = Some(StoredCeiling { target: name.clone(), cause, ..Default::default() });
        }
        // A requested target that fails again needs its substitutes.
        stored.take_if(|stored| stored.cause == CeilingCause::RemoteWait && !can_answer);
        *status = status.with_stored(stored.as_ref());
    }
}

/// Returns whether the ceiling of the target at index `at` must be stored: it moves lookups, or it
/// is stored already and the target still waits for their return.
/// `statuses` already contain the new ceilings.
fn is_needed(
    policy: &FailoverPolicy,
    statuses: &[TargetStatus],
    at: usize,
    stored: &StoredCeiling,
    is_new: bool,
) -> bool {
    let shares = divide(policy, statuses);
    let usual = intact_share(policy, statuses, at);
    let moves_lookups = usual > shares[at] + EPSILON && shares.iter().any(|share| *share > 0.0);

    let target = &statuses[at];
    let may_rise = target.is_complete(policy) && !needs_permission(policy, stored);
    let awaits_operator =
        needs_permission(policy, stored) && stored.cause != CeilingCause::RemoteWait;
    let stays = if usual > 0.0 {
        // A waiting target answers if no other one can. Its ceiling then moves nothing, but must stay until the
        // target is complete and may take its lookups back.
        !may_rise
    } else {
        // The ranking of the nearest datacenters is unstable during an outage and just after it, so a substitute may only be
        // unneeded for a moment. Its return therefore continues while the requested target does not answer all lookups.
        let is_out = !target.reachable || target.evidence != Evidence::Confirmed;
        let goes_on = (is_out || may_rise || awaits_operator) && shares[0] < 1.0 - EPSILON;
        // The instances of a rebuilt datacenter may not have registered yet.
        goes_on || (at == 0 && awaits_operator)
    };
    moves_lookups || (!is_new && stays)
}

/// Returns why a target is limited. A ceiling that a failure has lowered keeps that cause until its return is over.
fn cause(policy: &FailoverPolicy, candidate: &Candidate, present: &Ceiling) -> CeilingCause {
    let Candidate { status, stored, .. } = candidate;
    let found = if status.errors.is_some() && present.errors <= present.by_condition() {
        CeilingCause::Errors
    } else if present.by_connection() < 1.0 {
        CeilingCause::Connection
    } else if status.has_failed(policy) {
        CeilingCause::Failure
    } else {
        CeilingCause::Deployment
    };

    let Some(stored) = stored else { return found };
    match (stored.cause, found) {
        (CeilingCause::Deployment, _) | (CeilingCause::Errors, CeilingCause::Errors) => found,
        (CeilingCause::RemoteWait, _) => CeilingCause::RemoteWait,
        (CeilingCause::Connection, CeilingCause::Connection | CeilingCause::Deployment) => {
            CeilingCause::Connection
        }
        _ => CeilingCause::Failure,
    }
}

struct Timers<'a> {
    policy: &'a FailoverPolicy,
    /// When each ceiling was to rise next, as of the last check. [`Self::raise`] puts the entries of ceilings
    /// that may still rise back into `memory`, so all other timers are cancelled.
    due: BTreeMap<Text, Duration>,
    memory: &'a mut ProgressMemory,
    now: Duration,
}

impl Timers<'_> {
    /// Lowers the stored ceiling of a target to the `present` one at once, or raises it by the steps that are due.
    /// Returns the new ceiling, or `None` once it is 100 %.
    fn follow(&mut self, candidate: &Candidate, present: &Ceiling) -> Option<StoredCeiling> {
        let Candidate { name, status, stored, .. } = candidate;
        let has_recovered = status.has_recovered(self.policy);
        let limit = (present.by_condition() * 100.0 - EPSILON).ceil() as u8;

        let unlimited =
            || StoredCeiling { target: name.clone(), percent: 100, ..Default::default() };
        let mut next = stored.clone().unwrap_or_else(unlimited);
        next.cause = cause(self.policy, candidate, present);
        let falls = limit < next.percent;
        let is_returning = next.phase == ReturnPhase::Rising || self.due.contains_key(name);
        if falls || (is_returning && !has_recovered) {
            next.phase = next_phase(next.phase, ReturnEvent::Setback);
        }
        if falls && limit == 0 {
            let probation = self.memory.probations.get(name);
            next.relapses = probation.map_or(0, |(_, relapses)| RELAPSES_MAX.min(relapses + 1));
        }
        next.percent = next.percent.min(limit);

        match next.cause {
            _ if limit <= next.percent || !has_recovered => {
                next.phase = next_phase(next.phase, ReturnEvent::Stall);
            }
            _ if status.evidence == Evidence::Awaited => {}
            CeilingCause::Errors => next.percent = limit,
            _ => next = self.raise(next, limit),
        }

        debug_assert!(next.percent <= limit, "a stored ceiling is never above the present one");
        if stored.as_ref().is_some_and(|before| next.percent > before.percent) {
            debug_assert!(has_recovered, "a ceiling only rises once its target has recovered");
            debug_assert!(
                status.evidence != Evidence::Awaited,
                "a ceiling never rises while the confirmation of its instances is awaited"
            );
            debug_assert!(
                next.cause == CeilingCause::Errors || !needs_permission(self.policy, &next),
                "a manual return only begins with the permission of an operator"
            );
        }
        (next.percent < 100).then_some(next)
    }

    /// Raises a ceiling by the steps that are due, up to `limit` percent, unless it waits for an
    /// operator. The first step follows the hold-down time, and each further one a tenth of
    /// `return_over`. Each step begins the time in which a failure is a relapse.
    fn raise(&mut self, mut stored: StoredCeiling, limit: u8) -> StoredCeiling {
        let Self { policy, now, .. } = *self;
        if needs_permission(policy, &stored) {
            return stored;
        }

        let step = policy.return_over() / u32::from(100 / STEP_PERCENT);
        let wait =
            if stored.phase == ReturnPhase::Rising { step } else { hold_down(policy, &stored) };
        let first = now.saturating_add(wait);
        // Take the earlier time: an operator may have reset the relapses, which shortens the hold-down time.
        let mut due = self.due.get(&stored.target).map_or(first, |due| first.min(*due));

        while due <= now && stored.percent < limit {
            stored.percent = (stored.percent + STEP_PERCENT).min(limit);
            stored.phase = next_phase(stored.phase, ReturnEvent::Step);
            due = due.saturating_add(step);
            if stored.cause != CeilingCause::Deployment {
                let end = now.saturating_add(policy.hold_down.saturating_mul(PROBATION_FACTOR));
                self.memory.probations.insert(stored.target.clone(), (end, stored.relapses));
            }
        }

        if stored.percent < limit {
            self.memory.next_steps.insert(stored.target.clone(), due);
        }
        stored
    }
}

#[cfg(test)]
mod tests;
