//! Decides on the stored ceilings of a service's targets. Pure functions, called by the leader
//! ([`super::task`]). A target is the instances of a service in one datacenter, and its ceiling is
//! the percentage of its lookups that it accepts. A target is complete when it has recovered enough
//! to take lookups back. Points in time count from the start of the server.
//!
//! ```text
//! damage ──▶ the ceiling falls at once
//!                 │ return_healthy is met again
//!                 ▼
//!            permission, if the return is manual ──▶ hold-down time ──▶ ten steps ──▶ removed at 100 %
//! ```
//!
//! A ceiling is only stored if it moves lookups. A drain only lowers the stored ceiling of a target
//! that is not complete, because a drain returns in steps of its own. If a target fails again
//! during or soon after a return (a relapse), its next hold-down time is twice as long.
//!
//! Errors that proxies report can also move lookups away, in steps. If such a move takes a step
//! back, the ceiling rises at once, because the targets that received the lookups are overloaded.

use std::{collections::BTreeMap, time::Duration};

use api::{
    catalog::Text,
    failover_policy::{FailoverPolicy, ReturnMode},
};
use state::failovers::StoredCeiling;

use super::{
    ceiling::{Ceiling, TargetStatus, ceilings},
    decision::Candidate,
    shares::{EPSILON, divide, intact_share},
};

/// How much a ceiling rises in one step, in percentage points.
const STEP_PERCENT: u8 = 10;

/// Maximum number of relapses that are counted for a target. Each one doubles its hold-down time.
const RELAPSES_MAX: u8 = 3;

/// How long after a return a new failure counts as a relapse, as a multiple of the policy's `hold_down`.
const PROBATION_FACTOR: u32 = 10;

/// What the leader remembers of a service between two checks. A new leader begins the hold-down time again.
#[derive(Debug, Clone, Default)]
pub struct ProgressMemory {
    /// When the ceiling of each target rises next.
    next_steps: BTreeMap<Text, Duration>,
    /// For each target whose lookups have returned: until when a new failure counts as a relapse, and the
    /// number of its relapses so far.
    probations: BTreeMap<Text, (Duration, u8)>,
}

impl ProgressMemory {
    /// Returns when to check the service again although nothing has changed; `None` if nothing is remembered.
    pub fn next_check(&self) -> Option<Duration> {
        let probations = self.probations.values().map(|(end, _)| end);
        self.next_steps.values().chain(probations).min().copied()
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
    let mut statuses = Vec::from_iter(candidates.iter().map(|it| it.status));
    let present = candidates.iter().zip(ceilings(policy, &statuses));
    let followed = present.map(|(candidate, ceiling)| timers.follow(candidate, &ceiling));
    let (mut next, setbacks): (Vec<_>, Vec<_>) = followed.unzip();
    for (status, stored) in statuses.iter_mut().zip(&next) {
        *status = status.with_stored(stored.as_ref());
    }
    for (at, candidate) in candidates.iter().enumerate() {
        let Some(mut stored) = next[at].take() else { continue };
        let shares = divide(policy, &statuses);
        // If this failure forces the lookups onto targets that all wait for an operator, they may later leave
        // those targets and return here without an operator.
        stored.may_return |= setbacks[at] && are_all_waiting(policy, candidates, &shares, at);
        let is_new = candidate.stored.is_none();
        next[at] = is_needed(policy, &statuses, &shares, at, &stored, is_new).then_some(stored);
        statuses[at] = statuses[at].with_stored(next[at].as_ref());
        if next[at].is_none() {
            timers.memory.next_steps.remove(&candidate.name);
        }
    }
    next.into_iter().flatten().collect()
}

/// Returns the hold-down time of a target, which doubles with each relapse: a `hold_down` of 30 s becomes 60,
/// 120 and at most 240 s.
pub fn hold_down(policy: &FailoverPolicy, stored: &StoredCeiling) -> Duration {
    policy.hold_down.saturating_mul(1 << stored.relapses.min(RELAPSES_MAX))
}

/// Returns whether the return to a target waits for an operator to run `causeway failover return`.
/// A ceiling that follows a move because of errors still rises when that move takes a step back.
pub fn needs_permission(policy: &FailoverPolicy, stored: &StoredCeiling) -> bool {
    policy.returns == ReturnMode::Manual && !stored.may_return
}

/// Returns the ceiling of a target after an operator has permitted the return, which also resets
/// its relapses; `None` if no ceiling is stored. If the service was made smaller or removed in a
/// reachable datacenter, its present size becomes the normal capacity.
pub fn permit_return(Candidate { stored, status, .. }: &Candidate) -> Option<StoredCeiling> {
    let stored = stored.clone()?;
    let registered = if status.reachable { status.count.total_weight } else { u64::MAX };
    let normal = stored.normal.min(registered);
    Some(StoredCeiling { normal, may_return: true, relapses: 0, ..stored })
}

/// Returns whether other targets than the one at index `at` answer, and all of those targets wait
/// for an operator.
fn are_all_waiting(
    policy: &FailoverPolicy,
    candidates: &[Candidate],
    shares: &[f64],
    at: usize,
) -> bool {
    let mut others =
        (0..shares.len()).filter(|other| *other != at && shares[*other] > 0.0).peekable();
    let waits = |other: usize| {
        candidates[other].stored.as_ref().is_some_and(|it| needs_permission(policy, it))
    };
    others.peek().is_some() && others.all(waits)
}

/// Returns whether the ceiling of the target at index `at` must be stored: it moves lookups, or it
/// is stored already and the target would usually have lookups but still waits for their return.
/// `statuses` already contain the new ceilings.
fn is_needed(
    policy: &FailoverPolicy,
    statuses: &[TargetStatus],
    shares: &[f64],
    at: usize,
    stored: &StoredCeiling,
    is_new: bool,
) -> bool {
    let usual = intact_share(policy, statuses, at);
    let moves_lookups = usual > shares[at] + EPSILON && shares.iter().any(|share| *share > 0.0);
    // A waiting target answers if no other one can. Its ceiling then moves nothing, but must stay until the
    // target is complete and may take its lookups back.
    let waits = !statuses[at].is_complete(policy) || needs_permission(policy, stored);
    // An unreachable datacenter may have dropped back among the nearest ones, so that its usual share is now
    // 0. It still counts as having had lookups while the requested target does not answer all of them.
    let has_had_lookups = usual > 0.0 || (!statuses[at].reachable && shares[0] < 1.0 - EPSILON);
    moves_lookups || (!is_new && waits && has_had_lookups)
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
    /// Lowers the stored ceiling of a target to the `present` one at once, or raises it, but only while the
    /// target is complete. Returns the new ceiling, or `None` once it is 100 %, and whether this is a
    /// setback: the target has just failed, for the first time or during its return.
    fn follow(
        &mut self,
        candidate: &Candidate,
        present: &Ceiling,
    ) -> (Option<StoredCeiling>, bool) {
        let Candidate { name, status, stored, .. } = candidate;
        let is_complete = status.is_complete(self.policy);
        let limit =
            if is_complete { present.damage() } else { present.damage().min(present.drain) };
        let limit = (limit * 100.0 - EPSILON).ceil() as u8;
        let unlimited =
            || StoredCeiling { target: name.clone(), percent: 100, ..Default::default() };
        let mut next = stored.clone().unwrap_or_else(unlimited);
        let falls = limit < next.percent;
        let is_returning = next.is_rising || self.due.contains_key(name);
        let is_setback =
            if is_returning { falls || !is_complete } else { falls && stored.is_none() };
        if is_setback {
            next.may_return = false;
            next.relapses = (next.relapses + u8::from(next.is_rising)).min(RELAPSES_MAX);
        }
        if falls {
            next.percent = limit;
            next.normal = status.normal;
            let probation = self.memory.probations.get(name);
            next.relapses =
                probation.map_or(next.relapses, |(_, relapses)| (relapses + 1).min(RELAPSES_MAX));
        }
        let is_only_errors = status.errors.is_some() && present.errors <= present.damage();
        next.follows_errors = is_only_errors && (next.follows_errors || stored.is_none());
        if limit > next.percent && is_complete && next.follows_errors {
            next.percent = limit;
        } else if limit > next.percent && is_complete {
            next = self.raise(next, limit);
        } else {
            next.is_rising = false;
        }
        ((next.percent < 100).then_some(next), is_setback)
    }

    /// Raises a ceiling by the steps that are due, up to `limit` percent, unless it waits for an
    /// operator. The first step follows the hold-down time, and each further one a tenth of
    /// `return_over`. Reaching the limit begins the time in which a failure is a relapse.
    fn raise(&mut self, mut stored: StoredCeiling, limit: u8) -> StoredCeiling {
        let Self { policy, now, .. } = *self;
        if needs_permission(policy, &stored) {
            return stored;
        }
        let step = policy.return_over() / u32::from(100 / STEP_PERCENT);
        let wait = if stored.is_rising { step } else { hold_down(policy, &stored) };
        let first = now.saturating_add(wait);
        // Take the earlier time: an operator may have reset the relapses, which shortens the hold-down time.
        let mut due = self.due.get(&stored.target).map_or(first, |due| first.min(*due));
        while due <= now && stored.percent < limit {
            stored.percent = (stored.percent + STEP_PERCENT).min(limit);
            stored.is_rising = true;
            due = due.saturating_add(step);
        }
        if stored.percent < limit {
            self.memory.next_steps.insert(stored.target.clone(), due);
        } else {
            let end = now.saturating_add(policy.hold_down.saturating_mul(PROBATION_FACTOR));
            self.memory.probations.insert(stored.target.clone(), (end, stored.relapses));
        }
        stored
    }
}

#[cfg(test)]
mod tests;
