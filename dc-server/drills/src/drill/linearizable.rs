//! Checks the calls of concurrent clients on a key-value store for linearizability.
//!
//! Keys are independent and searched separately ([`order_search`](super::order_search)). The model is
//! a register with an optional value and the operations read, write, delete, and compare-and-set on
//! the value.
//!
//! A call whose response was lost may take effect at any time after it began, or never. It can be
//! placed anywhere after its begin, or omitted. Every write has a unique value, so a value
//! identifies its write, and a value that was overwritten never returns.
//!
//! This narrows the search without excluding a valid order:
//!
//! - A call that changes nothing and is consistent with the state (a read, a failed comparison) is
//!   placed immediately.
//! - A value is not overwritten while another call still has to read it.
//! - Deletes with unknown outcome are interchangeable once they have begun: only the first one is
//!   tried.
//!
//! The search is limited to [`STEPS_MAX`] steps. Beyond that the result is
//! [`Violation::Undecided`]. A test must treat it as a failure and record shorter histories.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use super::order_search::{CallModel, PlacedCalls, SearchFailure, find_order};

/// Maximum number of search steps per key, which takes some seconds. Histories of a thousand calls
/// by ten clients take about ten thousand steps.
pub const STEPS_MAX: usize = 1_000_000;

/// Maximum number of steps of the second search, which includes unobserved writes. Each of them
/// doubles the search space.
const STEPS_UNSEEN_MAX: usize = 100_000;

/// A written value, unique in its history.
pub type RegisterValue = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegisterOp {
    Read,
    Write(RegisterValue),
    Delete,
    /// Compare-and-set: expected value (`None`: no key), new value.
    Cas(Option<RegisterValue>, RegisterValue),
}

/// The response to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegisterOutcome {
    /// The write, delete or compare-and-set took effect.
    Done,
    /// The comparison failed, nothing was changed.
    Mismatch,
    /// The value that was read.
    Saw(Option<RegisterValue>),
    /// No response: the call may have taken effect, or may do so later.
    Unknown,
}

/// One call of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegisterCall {
    pub client: usize,
    pub op: RegisterOp,
    /// Position in the order of events.
    pub begin: u64,
    /// Position in the order of events; `u64::MAX` if the outcome is unknown.
    pub end: u64,
    pub outcome: RegisterOutcome,
}

/// Why a history is not linearizable.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Violation {
    /// No order explains the responses.
    #[display("key {key}: not linearizable:\n{explanation}")]
    NoValidOrder {
        key: String,
        /// The longest valid order, then the calls that cannot follow it.
        explanation: String,
    },
    /// The search exceeded its limit.
    #[display(
        "key {key}: undecided after {} operations, {} of them with unknown outcome: record a \
         shorter history\n{calls:?}",
        calls.len(),
        count_unknown(calls)
    )]
    Undecided { key: String, calls: Vec<RegisterCall> },
}

fn count_unknown(calls: &[RegisterCall]) -> usize {
    calls.iter().filter(|call| call.outcome == RegisterOutcome::Unknown).count()
}

impl RegisterCall {
    /// Whether it changes nothing in any state.
    fn is_read_only(&self) -> bool {
        self.op == RegisterOp::Read || self.outcome == RegisterOutcome::Mismatch
    }

    /// Whether it changes nothing, and its known outcome is possible in this state.
    fn is_no_op_in(&self, state: Option<RegisterValue>) -> bool {
        self.is_read_only() && apply(self, state).is_some()
    }

    /// Whether it must come directly after the write of this state.
    fn depends_on(&self, state: Option<RegisterValue>) -> bool {
        state.is_some()
            && match (self.op, self.outcome) {
                (RegisterOp::Read, RegisterOutcome::Saw(value)) => value == state,
                (RegisterOp::Cas(expected, _), RegisterOutcome::Done) => expected == state,
                _ => false,
            }
    }

    fn is_unknown_delete(&self) -> bool {
        (self.op, self.outcome) == (RegisterOp::Delete, RegisterOutcome::Unknown)
    }
}

/// Records the calls of concurrent clients. Clones share one record.
#[derive(Debug, Clone, Default)]
pub struct CallHistory(Arc<Mutex<CallLog>>);

#[derive(Debug, Default)]
struct CallLog {
    clock: u64,
    calls: BTreeMap<String, Vec<RegisterCall>>,
}

/// A call in progress. Its outcome is unknown if it is dropped without one.
#[derive(Debug)]
pub struct PendingCall {
    history: CallHistory,
    key: String,
    index: usize,
}

impl CallHistory {
    /// Records the begin of a call. Must be called before the request is sent.
    pub fn begin(&self, client: usize, key: &str, op: RegisterOp) -> PendingCall {
        let mut events = self.0.lock();
        events.clock += 1;
        let begin = events.clock;
        let calls = events.calls.entry(key.to_owned()).or_default();
        calls.push(RegisterCall {
            client,
            op,
            begin,
            end: u64::MAX,
            outcome: RegisterOutcome::Unknown,
        });
        let index = calls.len() - 1;
        PendingCall { history: self.clone(), key: key.to_owned(), index }
    }

    /// Returns the calls on each key, in the order of their begin.
    pub fn calls(&self) -> BTreeMap<String, Vec<RegisterCall>> {
        self.0.lock().calls.clone()
    }

    /// Counts the calls with a known outcome.
    pub fn completed(&self) -> usize {
        let calls = self.calls();
        calls.values().flatten().filter(|call| call.outcome != RegisterOutcome::Unknown).count()
    }

    pub fn check(&self) -> Result<(), Violation> {
        self.calls().into_iter().try_for_each(|(key, calls)| check(&key, &calls))
    }
}

impl PendingCall {
    /// Discards a call that certainly had no effect.
    pub fn discard(self) {
        self.update(|call| call.op = RegisterOp::Read);
    }

    /// Records the outcome. Must be called after the response was received.
    pub fn complete(self, outcome: RegisterOutcome) {
        if outcome == RegisterOutcome::Unknown {
            return;
        }
        let end = {
            let mut events = self.history.0.lock();
            events.clock += 1;
            events.clock
        };
        self.update(|call| (call.end, call.outcome) = (end, outcome));
    }

    fn update(&self, change: impl FnMut(&mut RegisterCall)) {
        let mut events = self.history.0.lock();
        let call = events.calls.get_mut(&self.key).and_then(|calls| calls.get_mut(self.index));
        call.into_iter().for_each(change);
    }
}

pub fn check(key: &str, calls: &[RegisterCall]) -> Result<(), Violation> {
    let mut calls = calls.to_vec();
    calls.sort_by_key(|call| call.begin);
    // Omit unobserved writes with unknown outcome first: they are numerous and slow the search
    // down. An order without them is valid. Only a failed comparison may need them.
    let seen: Vec<RegisterCall> =
        calls.iter().copied().filter(|call| is_observed(call, &calls)).collect();
    let Err(failure) = find_order(&RegisterModel(&seen), STEPS_MAX) else { return Ok(()) };
    let failed = calls.iter().any(|call| call.outcome == RegisterOutcome::Mismatch);
    let retry = failed && seen.len() < calls.len();
    if retry && find_order(&RegisterModel(&calls), STEPS_UNSEEN_MAX).is_ok() {
        return Ok(());
    }
    let key = key.to_owned();
    Err(match failure {
        SearchFailure::NoValidOrder(explanation) => Violation::NoValidOrder { key, explanation },
        SearchFailure::Undecided(_) => Violation::Undecided { key, calls: seen },
    })
}

/// Whether another call proves that this one took effect, or its own outcome is known.
fn is_observed(call: &RegisterCall, calls: &[RegisterCall]) -> bool {
    let (RegisterOp::Write(value) | RegisterOp::Cas(_, value), RegisterOutcome::Unknown) =
        (call.op, call.outcome)
    else {
        return call.op != RegisterOp::Read || call.outcome != RegisterOutcome::Unknown;
    };
    calls.iter().any(|other| match (other.op, other.outcome) {
        (_, RegisterOutcome::Saw(saw)) => saw == Some(value),
        (RegisterOp::Cas(expected, _), RegisterOutcome::Done | RegisterOutcome::Unknown) => {
            expected == Some(value)
        }
        _ => false,
    })
}

/// Applies a call to a state. Returns `None` if its outcome is impossible there.
fn apply(call: &RegisterCall, state: Option<RegisterValue>) -> Option<Option<RegisterValue>> {
    match (call.op, call.outcome) {
        (RegisterOp::Read, RegisterOutcome::Saw(value)) => (value == state).then_some(state),
        (RegisterOp::Write(value), RegisterOutcome::Done | RegisterOutcome::Unknown) => {
            Some(Some(value))
        }
        (RegisterOp::Delete, RegisterOutcome::Done | RegisterOutcome::Unknown) => Some(None),
        (RegisterOp::Cas(expected, value), RegisterOutcome::Done | RegisterOutcome::Unknown) => {
            (expected == state).then_some(Some(value))
        }
        (RegisterOp::Cas(expected, _), RegisterOutcome::Mismatch) => {
            (expected != state).then_some(state)
        }
        _ => None,
    }
}

struct RegisterModel<'a>(&'a [RegisterCall]);

impl CallModel for RegisterModel<'_> {
    type State = Option<RegisterValue>;

    fn count(&self) -> usize {
        self.0.len()
    }

    fn is_known(&self, call: usize) -> bool {
        self.0[call].outcome != RegisterOutcome::Unknown
    }

    fn apply(&self, call: usize, _: &PlacedCalls, state: &Self::State) -> Option<Self::State> {
        apply(&self.0[call], *state)
    }

    /// Those with the earliest known end are best.
    fn candidates(&self, placed: &PlacedCalls, state: &Self::State) -> Vec<usize> {
        let calls = self.0;
        let open = || placed.open(calls.len());
        let first_end = open().map(|index| calls[index].end).min().unwrap_or(u64::MAX);
        let started = || open().take_while(|index| calls[*index].begin < first_end);
        if let Some(no_op) = started().find(|index| calls[*index].is_no_op_in(*state)) {
            return vec![no_op];
        }
        let dependents: Vec<usize> =
            open().filter(|index| calls[*index].depends_on(*state)).collect();
        let first_delete = started().find(|index| calls[*index].is_unknown_delete());
        let may = |index: &usize| {
            let call = &calls[*index];
            let overwrites = !call.is_read_only();
            let is_needed = dependents.iter().any(|other| other != index);
            let is_another = call.is_unknown_delete() && first_delete != Some(*index);
            !(is_another || overwrites && is_needed)
        };
        let mut next: Vec<usize> = started().filter(may).collect();
        next.sort_by_key(|index| std::cmp::Reverse(calls[*index].end));
        next
    }

    fn describe(&self, call: usize) -> String {
        let RegisterCall { client, op, begin, end, outcome } = self.0[call];
        let end = if end == u64::MAX { "..".to_owned() } else { end.to_string() };
        format!("client {client} [{begin}, {end}] {op:?} -> {outcome:?}")
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;

    fn call(
        client: usize,
        op: RegisterOp,
        begin: u64,
        end: u64,
        outcome: RegisterOutcome,
    ) -> RegisterCall {
        let end = if outcome == RegisterOutcome::Unknown { u64::MAX } else { end };
        RegisterCall { client, op, begin, end, outcome }
    }

    #[test]
    fn read_returns_preceding_write() {
        let calls = [
            call(0, RegisterOp::Write(1), 1, 2, RegisterOutcome::Done),
            call(1, RegisterOp::Read, 3, 4, RegisterOutcome::Saw(Some(1))),
        ];
        assert_eq!(check("k", &calls), Ok(()));
    }

    #[test]
    fn stale_read_is_a_violation() {
        let calls = [
            call(0, RegisterOp::Write(1), 1, 2, RegisterOutcome::Done),
            call(0, RegisterOp::Write(2), 3, 4, RegisterOutcome::Done),
            call(1, RegisterOp::Read, 5, 6, RegisterOutcome::Saw(Some(1))),
        ];
        assert!(matches!(check("k", &calls), Err(Violation::NoValidOrder { .. })));
    }

    #[test]
    fn lost_write_is_a_violation() {
        let calls = [
            call(0, RegisterOp::Write(1), 1, 2, RegisterOutcome::Done),
            call(1, RegisterOp::Read, 3, 4, RegisterOutcome::Saw(None)),
        ];
        assert!(check("k", &calls).is_err());
    }

    #[test]
    fn non_monotonic_reads_are_a_violation() {
        let calls = [
            call(0, RegisterOp::Write(1), 1, 2, RegisterOutcome::Done),
            call(0, RegisterOp::Write(2), 3, 20, RegisterOutcome::Done),
            call(1, RegisterOp::Read, 4, 5, RegisterOutcome::Saw(Some(2))),
            call(2, RegisterOp::Read, 6, 7, RegisterOutcome::Saw(Some(1))),
        ];
        assert!(check("k", &calls).is_err());
    }

    #[test]
    fn concurrent_writes_may_apply_in_either_order() {
        for last in [1, 2] {
            let calls = [
                call(0, RegisterOp::Write(1), 1, 4, RegisterOutcome::Done),
                call(1, RegisterOp::Write(2), 2, 3, RegisterOutcome::Done),
                call(2, RegisterOp::Read, 5, 6, RegisterOutcome::Saw(Some(last))),
            ];
            assert_eq!(check("k", &calls), Ok(()), "last {last}");
        }
    }

    #[test]
    fn unknown_write_may_apply_late_or_never() {
        let unknown = call(0, RegisterOp::Write(1), 1, 0, RegisterOutcome::Unknown);
        let other = call(1, RegisterOp::Write(2), 2, 3, RegisterOutcome::Done);
        for value in [1, 2] {
            let calls = [
                unknown,
                other,
                call(1, RegisterOp::Read, 8, 9, RegisterOutcome::Saw(Some(value))),
            ];
            assert_eq!(check("k", &calls), Ok(()), "value {value}");
        }
    }

    #[test]
    fn unknown_write_applies_at_most_once() {
        let calls = [
            call(0, RegisterOp::Write(1), 1, 0, RegisterOutcome::Unknown),
            call(1, RegisterOp::Read, 2, 3, RegisterOutcome::Saw(Some(1))),
            call(1, RegisterOp::Write(2), 4, 5, RegisterOutcome::Done),
            call(1, RegisterOp::Read, 6, 7, RegisterOutcome::Saw(Some(1))),
        ];
        assert!(check("k", &calls).is_err());
    }

    #[test]
    fn only_one_cas_on_the_same_value_succeeds() {
        let calls = [
            call(0, RegisterOp::Write(1), 1, 2, RegisterOutcome::Done),
            call(0, RegisterOp::Cas(Some(1), 2), 3, 6, RegisterOutcome::Done),
            call(1, RegisterOp::Cas(Some(1), 3), 4, 5, RegisterOutcome::Done),
        ];
        assert!(check("k", &calls).is_err());
        let mut one_fails = calls;
        one_fails[2].outcome = RegisterOutcome::Mismatch;
        assert_eq!(check("k", &one_fails), Ok(()));
    }

    #[test]
    fn failed_cas_may_reveal_an_unknown_write() {
        let calls = [
            call(0, RegisterOp::Write(1), 1, 2, RegisterOutcome::Done),
            call(1, RegisterOp::Write(7), 3, 0, RegisterOutcome::Unknown),
            call(0, RegisterOp::Cas(Some(1), 2), 4, 5, RegisterOutcome::Mismatch),
        ];
        assert_eq!(check("k", &calls), Ok(()));
        assert!(check("k", &[calls[0], calls[2]]).is_err());
    }

    #[test]
    fn deleted_key_reads_as_none() {
        let calls = [
            call(0, RegisterOp::Write(1), 1, 2, RegisterOutcome::Done),
            call(0, RegisterOp::Delete, 3, 4, RegisterOutcome::Done),
            call(1, RegisterOp::Read, 5, 6, RegisterOutcome::Saw(Some(1))),
        ];
        assert!(check("k", &calls).is_err());
    }

    /// Simulates clients of a real register. Calls take effect at a random time; `lost` percent of
    /// the responses are dropped.
    fn simulate(seed: u64, count: usize, loss_percent: u32) -> Vec<RegisterCall> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut state = None;
        let mut clock = 0_u64;
        let mut value = 0_u64;
        let mut open: Vec<(RegisterCall, bool)> = Vec::new();
        let mut done = Vec::new();
        while done.len() < count {
            clock += 1;
            let client = rng.random_range(0..10_usize);
            match open.iter().position(|(call, _)| call.client == client) {
                None => {
                    value += 1;
                    let op = match rng.random_range(0..8) {
                        0 | 1 => RegisterOp::Write(value),
                        2 | 3 => RegisterOp::Cas(state, value),
                        4 => RegisterOp::Delete,
                        _ => RegisterOp::Read,
                    };
                    open.push((call(client, op, clock, u64::MAX, RegisterOutcome::Unknown), false));
                }
                Some(index) if !open[index].1 => {
                    let (call, applied) = &mut open[index];
                    *applied = true;
                    call.outcome = match call.op {
                        RegisterOp::Read => RegisterOutcome::Saw(state),
                        RegisterOp::Cas(expected, _) if expected != state => {
                            RegisterOutcome::Mismatch
                        }
                        _ => RegisterOutcome::Done,
                    };
                    state = apply(call, state).expect("the outcome was taken from this state");
                }
                Some(index) => {
                    let (mut call, _) = open.remove(index);
                    call.end = clock;
                    if rng.random_ratio(loss_percent, 100) {
                        (call.end, call.outcome) = (u64::MAX, RegisterOutcome::Unknown);
                    }
                    done.push(call);
                }
            }
        }
        let open = open.into_iter().filter(|(_, applied)| *applied);
        done.extend(
            open.map(|(call, _)| RegisterCall { outcome: RegisterOutcome::Unknown, ..call }),
        );
        done
    }

    #[test]
    fn simulated_register_histories_pass() {
        for (seed, loss_percent) in (0..60).zip([5, 15, 30].into_iter().cycle()) {
            assert_eq!(check("k", &simulate(seed, 600, loss_percent)), Ok(()), "seed {seed}");
        }
    }

    /// Exhaustive search.
    fn has_valid_order(open: &[RegisterCall], state: Option<RegisterValue>) -> bool {
        let first_end = open.iter().map(|call| call.end).min().unwrap_or(u64::MAX);
        open.iter().all(|call| call.outcome == RegisterOutcome::Unknown)
            || open.iter().enumerate().any(|(index, call)| {
                let others = || [&open[..index], &open[index + 1..]].concat();
                call.begin < first_end
                    && apply(call, state).is_some_and(|state| has_valid_order(&others(), state))
            })
    }

    #[test]
    fn search_agrees_with_exhaustive_check() {
        let mut found = [0, 0];
        for seed in 0..3000 {
            let mut calls = simulate(seed, 7, 20);
            calls.truncate(8);
            let mut rng = SmallRng::seed_from_u64(seed);
            let values = [None, Some(1), Some(2), Some(3), Some(4)];
            let place = rng.random_range(0..calls.len());
            match (calls[place].op, calls[place].outcome) {
                (RegisterOp::Read, RegisterOutcome::Saw(_)) => {
                    calls[place].outcome = RegisterOutcome::Saw(values[rng.random_range(0..5)]);
                }
                (RegisterOp::Cas(_, value), RegisterOutcome::Done | RegisterOutcome::Mismatch) => {
                    calls[place].op = RegisterOp::Cas(values[rng.random_range(0..5)], value);
                }
                _ => {}
            }
            let expected = has_valid_order(&calls, None);
            assert_eq!(check("k", &calls).is_ok(), expected, "seed {seed}: {calls:?}");
            found[usize::from(expected)] += 1;
        }
        assert!(found.iter().all(|count| *count > 300), "{found:?}");
    }

    #[test]
    fn falsified_read_in_a_long_history_is_found() {
        for seed in 0..20 {
            let mut calls = simulate(seed, 100, 5);
            calls.sort_by_key(|call| call.begin);
            let saw = |call: &RegisterCall| matches!(call.outcome, RegisterOutcome::Saw(Some(_)));
            let early = *calls.iter().find(|call| saw(call)).expect("there are reads");
            let late = calls.iter_mut().rev().find(|call| saw(call)).expect("there are reads");
            assert_ne!(late.outcome, early.outcome, "seed {seed}");
            late.outcome = early.outcome;
            assert!(check("k", &calls).is_err(), "seed {seed}");
        }
    }

    #[test]
    fn dropped_call_has_unknown_outcome() {
        let history = CallHistory::default();
        drop(history.begin(0, "a", RegisterOp::Write(1)));
        history.begin(1, "a", RegisterOp::Read).complete(RegisterOutcome::Saw(Some(1)));
        assert_eq!(history.completed(), 1);
        assert_eq!(history.check(), Ok(()));
    }
}
