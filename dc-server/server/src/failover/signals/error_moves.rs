//! Decides whether lookups move away from a target because of its errors. Pure functions, called by the leader.
//!
//! A *target* is the instances of a service in one datacenter. Lookups move from the *source*, the
//! target with errors, to *receivers*, the targets that get more lookups as a result.
//!
//! ```text
//! lasting errors ─▶ 75 % ─▶ 40 % ─▶ 5 % ── the errors end ──▶ no limit: return by the usual rules
//!                     ◀───────◀───────┘ the errors follow the lookups: steps back, then stopped
//! ```
//!
//! Lookups only move if the policy's `on_errors` is `move`, other datacenters have the capacity and no
//! similar errors, and not too many targets have moved already. The percentages are the shares that the
//! target keeps. Nothing is known about a receiver without requests, so the first step is also the test of
//! whether it is better.

use std::time::Duration;

use api::failover_policy::{ErrorResponse, FailoverPolicy};
use state::caller_limits::{ErrorMove, MoveStage};

use super::evidence::{Doubt, Evidence, Observer, Outlook, SAMPLES_MAX};
use crate::failover::decision::{
    ceiling::TargetStatus,
    shares::{EPSILON, divide},
};

/// The percentage of its lookups that a target with errors keeps after each step, if the receivers
/// can carry the rest. The last step leaves the target enough requests to notice its recovery.
const STEPS: [u8; 3] = [75, 40, 5];

/// How long a step needs to take effect. The next step waits until each receiver has a sample (a
/// period of reported requests and errors) that has ended at least this long after the step.
const STEP_EFFECT: Duration = Duration::from_secs(3);

/// How long a move rests after it was stopped by errors at a receiver, or ended by an operator. If
/// the source still has errors then, the move may continue or begin again.
const RETRY_AFTER: Duration = Duration::from_secs(60 * 60);

/// What the leader knows when it decides on the move away from one target.
pub(super) struct MoveFacts<'a> {
    pub(super) policy: &'a FailoverPolicy,
    /// The status of each target of the plan, in order of preference.
    pub(super) statuses: &'a [TargetStatus],
    /// The evidence about the errors of each target, in the order of `statuses`.
    pub(super) evidence: &'a [Evidence],
    /// The index in `statuses` of the target that lookups may move away from.
    pub(super) source: usize,
    /// Whether the limits on simultaneous moves permit a new move.
    pub(super) has_room: bool,
    /// Whether reports about the service have stopped altogether.
    pub(super) is_unreported: bool,
    /// The time since this leader first saw the move in its present state; 0 without a move.
    pub(super) unchanged_for: Duration,
}

/// What is done about the errors of a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub(super) enum MoveNote {
    #[display("lookups stay: at least half of the callers see no errors")]
    NoMajority,
    #[display("lookups stay: neither the service nor a second token confirms the errors")]
    Unconfirmed,
    #[display("lookups would move away, but the policy only reports errors")]
    WouldMove,
    #[display("lookups stay: the datacenters that would get them have errors, too")]
    NoBetterTarget,
    #[display("lookups stay: the move from another datacenter is taken back first")]
    IsReceiver,
    #[display("lookups stay: no other datacenter has the capacity")]
    NoCapacity,
    #[display("lookups stay: too many services have moved because of errors")]
    TooManyMoves,
    #[display("lookups move away in steps")]
    Moving,
    #[display("lookups have moved away until the errors end")]
    Moved,
    #[display("lookups have moved away as far as the other datacenters have capacity")]
    AtCapacity,
    #[display("the move has stopped: the errors followed the lookups")]
    Stopped,
    #[display("an operator has ended the move")]
    Ended,
    #[display("the move has ended, because no more reports arrive")]
    Unreported,
}

impl MoveNote {
    /// Returns whether the errors behind this note are proven: most callers see them, and they are
    /// confirmed. Unproven errors are only shown in the status, because any token could otherwise
    /// fill the log and the timeline.
    pub(super) fn is_proven(self) -> bool {
        !matches!(self, Self::NoMajority | Self::Unconfirmed)
    }
}

/// Returns the move that should replace the stored move `known`, and the note for operators. If the returned
/// move is `None`, errors do not limit the target, and a stored move is to be removed.
pub(super) fn next(
    known: Option<ErrorMove>,
    facts: &MoveFacts<'_>,
) -> (Option<ErrorMove>, Option<MoveNote>) {
    let Some(known) = known.filter(|_| facts.policy.on_errors == ErrorResponse::Move) else {
        let note = begin(facts);
        let first = ErrorMove { percent: STEPS[0], stage: MoveStage::Moving };
        return ((note == Some(MoveNote::Moving)).then_some(first), note);
    };

    let next = match facts.evidence[facts.source].outlook(Observer::has_recovered) {
        Outlook::Errors(rate) => advance(known, rate, facts),
        // A recovery normally needs confirmation. But one of the two callers that confirmed the
        // errors may be gone for good, so a single caller suffices after `RETRY_AFTER`.
        Outlook::Recovered { is_confirmed } => {
            Some(known).filter(|_| !is_confirmed && facts.unchanged_for < RETRY_AFTER)
        }
        Outlook::Undecided if facts.is_unreported => {
            return (None, (known.percent < 100).then_some(MoveNote::Unreported));
        }
        Outlook::Undecided => {
            Some(known).filter(|known| known.percent < 100 || facts.unchanged_for < RETRY_AFTER)
        }
    };

    let note = next.map(|ErrorMove { percent, stage }| match stage {
        MoveStage::Moving => match next_step(percent) {
            None => MoveNote::Moved,
            Some(next) if facts.receivers(percent, next).is_empty() => MoveNote::AtCapacity,
            Some(_) => MoveNote::Moving,
        },
        MoveStage::Stopped => MoveNote::Stopped,
        MoveStage::Ended => MoveNote::Ended,
    });
    (next, note)
}

/// Decides whether a move begins: returns [`MoveNote::Moving`] if so, and otherwise the reason why not.
/// Returns `None` if the policy ignores errors, or the target has no lookups or no lasting errors.
fn begin(facts: &MoveFacts<'_>) -> Option<MoveNote> {
    if facts.policy.on_errors == ErrorResponse::Off || facts.shares(100)[facts.source] == 0.0 {
        return None;
    }

    let rate = match facts.evidence[facts.source].lasting_errors(SAMPLES_MAX) {
        Ok(rate) => rate,
        Err(Doubt::NoErrors) => return None,
        Err(Doubt::NoMajority) => return Some(MoveNote::NoMajority),
        Err(Doubt::Unconfirmed) => return Some(MoveNote::Unconfirmed),
    };

    // The samples may still have errors when a long run of successes already shows their end.
    if !matches!(facts.evidence[facts.source].outlook(Observer::has_recovered), Outlook::Errors(_))
    {
        return None;
    }

    let receivers = facts.receivers(100, STEPS[0]);
    // While another target's lookups have moved, these errors may be an overload from that move. Passing it
    // on would overload the next datacenter.
    let is_moved = |status: &TargetStatus| status.errors.is_some_and(|percent| percent < 100);
    Some(if facts.statuses.iter().any(is_moved) {
        MoveNote::IsReceiver
    } else if receivers.is_empty() {
        MoveNote::NoCapacity
    } else if receivers.iter().any(|receiver| receiver.is_as_bad_as(rate, 1, Duration::MAX)) {
        MoveNote::NoBetterTarget
    } else if !facts.has_room {
        MoveNote::TooManyMoves
    } else if facts.policy.on_errors == ErrorResponse::Report {
        MoveNote::WouldMove
    } else {
        MoveNote::Moving
    })
}

/// Continues a move while the source still has errors at this `rate`. Takes a step back and stops
/// if a receiver has errors too, and a step forward once the receivers have shown that they cope. A
/// stopped or ended move first rests for [`RETRY_AFTER`]. Then it continues, or the result is
/// `None` if it was taken back completely.
fn advance(known: ErrorMove, rate: f64, facts: &MoveFacts<'_>) -> Option<ErrorMove> {
    let present = facts.receivers(100, known.percent);
    let unchanged_for = facts.unchanged_for;
    // Require two bad samples, so that a restart at a receiver only delays the move instead of stopping it.
    if present.iter().any(|receiver| receiver.is_as_bad_as(rate, 2, unchanged_for)) {
        let before = STEPS.into_iter().rfind(|step| *step > known.percent);
        return Some(ErrorMove { percent: before.unwrap_or(100), stage: MoveStage::Stopped });
    }

    if known.stage != MoveStage::Moving {
        let resumed =
            (known.percent < 100).then_some(ErrorMove { stage: MoveStage::Moving, ..known });
        return if unchanged_for < RETRY_AFTER { Some(known) } else { resumed };
    }

    let Some(percent) = next_step(known.percent) else {
        return Some(known);
    };
    let further = facts.receivers(known.percent, percent);
    let has_effect = |receiver: &&Evidence| {
        unchanged_for.checked_sub(STEP_EFFECT).is_some_and(|time| receiver.has_sample(time))
    };
    let is_safe = !further.is_empty()
        && present.iter().all(has_effect)
        && !further.iter().any(|receiver| receiver.is_as_bad_as(rate, 1, Duration::MAX));
    Some(if is_safe { ErrorMove { percent, ..known } } else { known })
}

fn next_step(percent: u8) -> Option<u8> {
    STEPS.into_iter().find(|step| *step < percent)
}

impl MoveFacts<'_> {
    /// Returns each target's share of the lookups, from 0 to 1 and in the order of `statuses`, if
    /// errors limit the source to `percent`. Ignores the ceiling that the leader has stored for the
    /// source.
    fn shares(&self, percent: u8) -> Vec<f64> {
        let mut statuses = self.statuses.to_vec();
        let source = &mut statuses[self.source];
        source.errors = Some(percent);
        source.stored = None;
        divide(self.policy, &statuses)
    }

    /// Returns the evidence about the targets that get more lookups if the percentage that the
    /// source keeps falls from `from` to `to`. Empty if no other target would take more.
    fn receivers(&self, from: u8, to: u8) -> Vec<&Evidence> {
        let before = self.shares(from);
        let after = self.shares(to);
        let growing = (0..before.len()).filter(|at| after[*at] > before[*at] + EPSILON);
        growing.map(|at| &self.evidence[at]).collect()
    }
}

#[cfg(test)]
mod tests;
