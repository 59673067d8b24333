//! Checks calls on the lock of a key for linearizability.
//!
//! The search is that of [`drills::drill::order_search`]. The model is a lock with an optional holder.
//! Its fencing numbers increase with each acquisition, so the order of the holders is known, and the
//! search rarely has to turn back.
//!
//! The end of a session is an event without a call: it happens once, between the earliest and the
//! latest possible time. It unlocks the key, and then nobody acquires the lock during the lock
//! delay.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use drills::drill::order_search::{CallModel, PlacedCalls, SearchFailure, find_order};

/// Maximum number of search steps per key. A history needs little more than one per call.
const STEPS_MAX: usize = 200_000;

/// How much earlier a session or a lock delay may end, because the clock of a leader may be 2 % fast.
pub(super) const CLOCK_FACTOR: f64 = 0.98;

/// The time at which a call with unknown outcome ends.
pub const NEVER: Duration = Duration::MAX;

/// Position of a session in its history.
pub type SessionNumber = usize;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockOp {
    Acquire(SessionNumber),
    Release(SessionNumber),
    /// Succeeds if the session holds the lock.
    Check(SessionNumber),
    Read,
    /// Deletes the key, and with it the lock.
    Delete,
    SessionEnd {
        session: SessionNumber,
        lock_delay: Duration,
    },
}

/// One holder of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hold {
    pub session: SessionNumber,
    pub fence: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockOutcome {
    /// The session holds the lock with this fencing number.
    Acquired(u64),
    /// The release, check, delete or end took effect.
    Done,
    /// The acquisition, release or check failed.
    Refused,
    /// The holder that was read.
    Saw(Option<Hold>),
    /// No answer: the call may have taken effect, or may do so later.
    Unknown,
}

/// One call of a client, or the end of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockCall {
    pub client: usize,
    pub op: LockOp,
    pub begin: Duration,
    /// [`NEVER`] if the outcome is unknown.
    pub end: Duration,
    pub outcome: LockOutcome,
}

impl LockCall {
    /// Returns the holder that the answer shows.
    pub fn hold(&self) -> Option<Hold> {
        match (self.op, self.outcome) {
            (LockOp::Acquire(session), LockOutcome::Acquired(fence)) => {
                Some(Hold { session, fence })
            }
            (LockOp::Read, LockOutcome::Saw(hold)) => hold,
            _ => None,
        }
    }

    fn unlocks(&self) -> bool {
        matches!(self.op, LockOp::Release(_) | LockOp::Delete)
            && self.outcome != LockOutcome::Refused
    }

    fn ends(&self, session: SessionNumber) -> bool {
        matches!(self.op, LockOp::SessionEnd { session: ended, .. } if ended == session)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct LockState {
    /// The session that holds the lock, and its fencing number as soon as a call has shown it.
    holder: Option<(SessionNumber, Option<u64>)>,
    /// The highest fencing number so far.
    last_fence: u64,
    /// The lock delay has not ended before this time. `None` if there was no delay.
    delayed_until: Option<Duration>,
}

impl LockState {
    /// Applies a call. Returns `None` if its outcome is impossible in this state, or if it is
    /// unknown and the call would change nothing.
    fn apply(self, call: &LockCall) -> Option<Self> {
        let holds = |session| self.holder.is_some_and(|(holder, _)| holder == session);
        let free = Self { holder: None, delayed_until: None, ..self };
        let unchanged = |possible: bool| possible.then_some(self);
        match (call.op, call.outcome) {
            (LockOp::Acquire(session), LockOutcome::Acquired(fence)) => {
                let locked = if holds(session) { Some(self) } else { self.lock(session, call.end) };
                locked?.show(Hold { session, fence })
            }
            (LockOp::Acquire(session), LockOutcome::Unknown) => self.lock(session, call.end),
            (LockOp::Acquire(session), LockOutcome::Refused) => {
                let is_locked = self.holder.is_some() || self.delayed_until.is_some();
                unchanged(is_locked && !holds(session))
            }
            (LockOp::Release(session), LockOutcome::Done | LockOutcome::Unknown) => {
                holds(session).then_some(free)
            }
            (LockOp::Check(session), LockOutcome::Done) => unchanged(holds(session)),
            (LockOp::Release(session) | LockOp::Check(session), LockOutcome::Refused) => {
                unchanged(!holds(session))
            }
            (LockOp::Read, LockOutcome::Saw(Some(hold))) => self.show(hold),
            (LockOp::Read, LockOutcome::Saw(None)) => unchanged(self.holder.is_none()),
            (LockOp::Delete, _) if self.holder.is_some() => Some(free),
            (LockOp::SessionEnd { session, lock_delay }, _) if holds(session) => {
                let delayed_until = Some(call.begin + lock_delay.mul_f64(CLOCK_FACTOR));
                Some(Self { delayed_until, ..free })
            }
            (LockOp::Delete | LockOp::SessionEnd { .. }, LockOutcome::Done) => Some(self),
            _ => None,
        }
    }

    /// Locks a free key, unless the lock delay has not ended before the call.
    fn lock(self, session: SessionNumber, end: Duration) -> Option<Self> {
        let is_delayed = self.delayed_until.is_some_and(|until| end < until);
        let possible = self.holder.is_none() && !is_delayed;
        possible.then_some(Self { holder: Some((session, None)), delayed_until: None, ..self })
    }

    /// Records the fencing number that an answer shows for the holder.
    fn show(self, hold: Hold) -> Option<Self> {
        let (session, fence) = self.holder?;
        let is_first = fence.is_none() && hold.fence > self.last_fence;
        let possible = session == hold.session && (is_first || fence == Some(hold.fence));
        let holder = Some((session, Some(hold.fence)));
        possible.then_some(Self { holder, last_fence: hold.fence, ..self })
    }
}

struct LockModel {
    /// In the order of their begin.
    calls: Vec<LockCall>,
    /// The end of each session, as an index of `calls`.
    session_ends: BTreeMap<SessionNumber, usize>,
}

/// Checks the calls on one key. An error contains the longest valid order, then the calls that
/// cannot follow it.
pub fn check(calls: &[LockCall]) -> Result<(), String> {
    find_order(&LockModel::new(calls), STEPS_MAX).map_err(|failure| match failure {
        SearchFailure::NoValidOrder(explanation) => format!("no valid order:\n{explanation}"),
        SearchFailure::Undecided(explanation) => {
            format!("undecided after {STEPS_MAX} steps:\n{explanation}")
        }
    })
}

impl CallModel for LockModel {
    type State = LockState;

    fn count(&self) -> usize {
        self.calls.len()
    }

    fn is_known(&self, index: usize) -> bool {
        self.calls[index].end < NEVER
    }

    fn apply(&self, index: usize, placed: &PlacedCalls, state: &LockState) -> Option<LockState> {
        let call = &self.calls[index];
        let has_ended =
            |session| self.session_ends.get(&session).is_some_and(|end| placed.contains(*end));
        let locks = call.outcome != LockOutcome::Refused;
        match call.op {
            LockOp::Acquire(session) if locks && has_ended(session) => None,
            _ => state.apply(call),
        }
    }

    /// Those with the earliest known end are best.
    fn candidates(&self, placed: &PlacedCalls, state: &LockState) -> Vec<usize> {
        let open: Vec<usize> = placed.open(self.calls.len()).collect();
        let first_end = open.iter().map(|index| self.calls[*index].end).min().unwrap_or(NEVER);
        let is_started = |index: &&usize| self.calls[**index].begin < first_end;
        let started: Vec<usize> = open.iter().take_while(is_started).copied().collect();
        let changes_nothing = |index: &usize| {
            self.apply(*index, placed, state) == Some(*state)
                && match self.calls[*index].op {
                    // It could unlock the key later.
                    LockOp::Delete => false,
                    LockOp::SessionEnd { session, .. } => {
                        let acquire = LockOp::Acquire(session);
                        !open.iter().any(|other| self.calls[*other].op == acquire)
                    }
                    _ => true,
                }
        };
        if let Some(index) = started.iter().copied().find(changes_nothing) {
            return vec![index];
        }
        let needs_unanswered = self.needs_unanswered(&started, placed, state);
        let may_be_next = |index: &usize| {
            let mut others = open.iter().filter(|other| *other != index);
            (self.is_known(*index) || needs_unanswered)
                && others.all(|other| self.may_follow(*other, *index, state))
        };
        let mut next: Vec<usize> = started.into_iter().filter(may_be_next).collect();
        next.sort_by_key(|index| Reverse(self.calls[*index].end));
        next
    }

    fn describe(&self, index: usize) -> String {
        let LockCall { client, op, begin, end, outcome } = self.calls[index];
        let end = if end == NEVER { "..".to_owned() } else { format!("{end:?}") };
        format!("client {client} [{begin:?}, {end}] {op:?} -> {outcome:?}")
    }
}

impl LockModel {
    fn new(calls: &[LockCall]) -> Self {
        let mut calls = calls.to_vec();
        // They have no effect.
        calls.retain(|call| {
            call.outcome != LockOutcome::Unknown
                || !matches!(call.op, LockOp::Read | LockOp::Check(_))
        });
        calls.sort_by_key(|call| call.begin);
        let end = |(index, call): (usize, &LockCall)| match call.op {
            LockOp::SessionEnd { session, .. } => Some((session, index)),
            _ => None,
        };
        let session_ends = calls.iter().enumerate().filter_map(end).collect();
        Self { calls, session_ends }
    }

    /// Whether a call without an answer may have to come next. It can come later if all started calls
    /// are possible without it, unless it decides whether one of them starts a lock delay.
    fn needs_unanswered(&self, started: &[usize], placed: &PlacedCalls, state: &LockState) -> bool {
        let mut answered = started.iter().filter(|index| self.is_known(**index));
        answered.any(|index| {
            matches!(self.calls[*index].op, LockOp::Delete | LockOp::SessionEnd { .. })
                || self.apply(*index, placed, state).is_none()
        })
    }

    /// Whether a call can still come after the next one. Fencing numbers never decrease, and former
    /// holders and ended sessions do not return.
    fn may_follow(&self, index: usize, next: usize, state: &LockState) -> bool {
        let call = &self.calls[index];
        let next = &self.calls[next];
        // Equal calls without an answer are interchangeable.
        if call.outcome == LockOutcome::Unknown {
            return next.outcome != LockOutcome::Unknown
                || call.op != next.op
                || call.begin > next.begin;
        }
        let Some(hold) = call.hold() else {
            let (LockOp::Release(session) | LockOp::Check(session)) = call.op else { return true };
            return call.outcome != LockOutcome::Done || !next.ends(session);
        };
        let is_overtaken = next.hold().is_some_and(|next| hold.fence < next.fence);
        let is_current = state.holder == Some((hold.session, Some(hold.fence)));
        !(is_overtaken || is_current && next.unlocks() || next.ends(hold.session))
    }
}

#[cfg(test)]
mod tests;
