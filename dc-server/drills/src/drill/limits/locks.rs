//! Limits for locks: one holder at a time, increasing fencing numbers, and sessions that last.

use std::collections::BTreeMap;

use super::{no_failures, none_in_time, none_of};
use crate::{
    drill::history::{DrillHistory, LockEndReason, LockHolding, RecordedOperation},
    report::LimitResult,
};

pub(super) fn evaluate(history: &DrillHistory) -> Vec<LimitResult> {
    let mut by_lock: BTreeMap<_, Vec<&LockHolding>> = BTreeMap::new();
    for holding in history.locks.iter().filter(|holding| !was_erased(history, holding)) {
        by_lock.entry((&holding.dc, holding.key)).or_default().push(holding);
    }
    let count = by_lock.values().map(Vec::len).sum();
    let mut shared = Vec::new();
    let mut disordered = Vec::new();
    for holdings in by_lock.values_mut() {
        holdings.sort_by_key(|holding| holding.start);
        for pair in holdings.windows(2) {
            let former = pair[0];
            let next = pair[1];
            let same_session = former.session == next.session;
            if !same_session && next.start < former.end {
                let overlap = (former.end - next.start).as_secs_f64();
                let text = describe(history, next);
                let holder = &former.via.label;
                shared.push(format!("{text}, {overlap:.1} s before {holder} stopped using it"));
            }
            // A session that acquires a lock again keeps its number.
            let is_ordered =
                if same_session { next.fence == former.fence } else { next.fence > former.fence };
            if !is_ordered {
                let text = describe(history, next);
                disordered.push(format!("{text} after {}", former.fence));
            }
        }
    }
    let ended_early = by_lock.values().flatten().filter(|holding| {
        holding.end_reason == LockEndReason::SessionEnded
            && !history.was_unresponsive(&holding.via.label, holding.renewed, holding.end)
    });
    let ended_early = ended_early.map(|holding| {
        let at = history.seconds_since_fault(holding.end);
        let text = format!("{} for {} at {at:.1} s", holding.via.label, holding.lock_name());
        (holding.renewed..holding.end, text)
    });

    let holders =
        ["no lock has two holders at the same time", "a lock had two holders at the same time"];
    let fences =
        ["the fencing numbers of every lock increase", "a fencing number did not increase"];
    let sessions = [
        "no session of an unaffected node ends before its TTL",
        "sessions of unaffected nodes ended early",
    ];
    vec![
        none_of(holders, &shared, count),
        none_of(fences, &disordered, count),
        none_in_time(history, sessions, ended_early.collect(), count),
    ]
}

/// Clients give up a lock at the first error. Returns `None` if no datacenter has sites.
pub(super) fn no_errors_for_holders(history: &DrillHistory) -> Option<LimitResult> {
    let is_unaffected =
        |it: &&RecordedOperation| !history.faults.iter().any(|fault| fault.explains_failure(it));
    let requests: Vec<_> = history.holder_requests.iter().filter(is_unaffected).collect();
    let failed = requests.iter().copied().filter(|request| !request.succeeded());
    let wording = [
        "no holder of a lock in another site sees an error",
        "holders of a lock in another site saw errors",
    ];
    (!requests.is_empty()).then(|| no_failures(history, wording, failed, requests.len()))
}

/// Whether the datacenter lost its data, including the lock, after the lock was acquired.
fn was_erased(history: &DrillHistory, holding: &LockHolding) -> bool {
    let mut faults = history.faults.iter();
    faults.any(|it| it.affected.erased.contains(&holding.dc) && holding.start < it.injected_at)
}

fn describe(history: &DrillHistory, holding: &LockHolding) -> String {
    let at = history.seconds_since_fault(holding.start);
    let LockHolding { via, fence, .. } = holding;
    format!("{} acquired {} with number {fence} at {at:.1} s", via.label, holding.lock_name())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::drill::sample;

    /// Returns the limits that are exceeded if these clients hold a lock.
    fn exceeded(locks: Vec<LockHolding>) -> Vec<String> {
        let history = DrillHistory { locks, ..sample::history() };
        let results = evaluate(&history).into_iter();
        results.filter(|result| !result.is_met()).map(|result| result.measured).collect()
    }

    #[test]
    fn successive_holders_meet_all_limits() {
        let one = sample::lock("a", 7, 0..12);
        let mut resumed = sample::lock("a", 7, 13..15);
        assert!(exceeded(vec![sample::lock("b", 9, 20..21), one.clone()]).is_empty());
        assert!(exceeded(vec![one.clone(), resumed.clone()]).is_empty());
        resumed.fence = 8;
        assert_eq!(exceeded(vec![one, resumed]).len(), 1);
        assert_eq!(exceeded(Vec::new()).len(), 3, "without a holder, nothing is tested");
    }

    #[test]
    fn two_holders_exceed_a_limit() {
        let locks = vec![sample::lock("a", 7, 0..12), sample::lock("b", 9, 11..15)];
        assert_eq!(
            exceeded(locks),
            [
                "1 of 2; first: server-1.dc1 acquired drill/lock/remote of dc2 with number 9 at 1.0 s, \
                 1.0 s before server-1.dc1 stopped using it"
            ]
        );
    }

    #[test]
    fn lower_number_exceeds_a_limit_unless_data_was_erased() {
        let locks = vec![sample::lock("a", 7, 0..8), sample::lock("b", 6, 12..15)];
        assert_eq!(exceeded(locks.clone()).len(), 1);
        let mut history = DrillHistory { locks, ..sample::history() };
        history.faults[0].affected.erased = history.faults[0].affected.lost.clone();
        assert!(evaluate(&history).iter().all(LimitResult::is_met));
    }

    #[test]
    fn early_end_of_a_session_needs_a_fault_of_its_node() {
        let mut lock = sample::lock("a", 7, 0..12);
        lock.end_reason = LockEndReason::SessionEnded;
        assert_eq!(
            exceeded(vec![lock.clone()]),
            ["1 of 1; first: server-1.dc1 for drill/lock/remote of dc2 at 2.0 s"]
        );
        let mut history = DrillHistory { locks: vec![lock], ..sample::history() };
        history.faults[0].affected.nodes.insert("server-1.dc1".to_owned());
        assert!(evaluate(&history).iter().all(LimitResult::is_met));
        history.locks[0].end = Duration::from_secs(9);
        assert!(evaluate(&history).iter().any(|result| !result.is_met()), "before the fault");
    }
}
