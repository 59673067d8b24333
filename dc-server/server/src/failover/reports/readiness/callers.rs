//! The rule `caller`: if callers stayed connected during the last practice, the answer yes only holds if they reconnect.
//!
//! Such callers never make the answer no. A caller that keeps a working connection may well look
//! the name up again after a real loss.

use answers::{callers::GUIDE, readiness::Readiness};

use super::{Finding, ReadinessFacts, ReadinessRule};
use crate::failover::callers::acceptance::{CallerPattern, mark_accepted};

pub(super) fn findings(facts: &ReadinessFacts<'_>) -> Vec<Finding> {
    let seen = facts.practice_callers.iter().flat_map(|list| &list.seen);
    let findings = seen.map(|caller| {
        let accepted = facts.accepted.iter().find(|accepted| {
            CallerPattern::parse(&accepted.finding).is_some_and(|pattern| pattern.covers(caller))
        });
        let condition = if accepted.is_some() { "" } else { "if this caller reconnects: " };
        let named = answers::callers::SeenCaller::from(caller.clone());
        let text = format!("{condition}{named} at the end of the last practice");
        Finding {
            accepted: accepted.map(|accepted| accepted.reason.clone()),
            ..Finding::new(Readiness::Yes, ReadinessRule::Caller, &caller.service, &text)
        }
    });
    findings.collect()
}

/// Returns the entry about callers for the list of what is not checked.
pub(super) fn not_checked(facts: &ReadinessFacts<'_>) -> String {
    let Some(mut list) = facts.practice_callers.clone() else {
        return format!("whether callers follow ({GUIDE})");
    };
    mark_accepted(&mut list, &facts.accepted, &[]);

    let which = if list.omitted > 0 {
        "the callers that the last practice had no room to list"
    } else if list.sampling || list.unknown.iter().any(|row| !row.accepted) {
        "the callers that were unknown in the last practice"
    } else {
        "callers with short connections"
    };
    format!("whether {which} follow ({GUIDE})")
}
