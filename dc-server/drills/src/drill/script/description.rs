//! How reports name the states that a drill waits for.

use answers::status::Health;

use super::ExpectedState;
use crate::wording::join;

/// The figure of the wait for the full recovery after the faults.
pub(crate) const RECOVERY_FIGURE: &str = "recovery_seconds";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateDescription {
    /// The name of the limit, which says what is expected.
    pub what: String,
    /// What happened if the limit was exceeded.
    pub failure: String,
    /// The name of the figure for the time until the state was reached.
    pub figure: &'static str,
    /// `false` for the recovery of the user's application.
    pub is_about_causeway: bool,
}

impl ExpectedState {
    pub(crate) fn describe(&self) -> StateDescription {
        let (what, failure, figure) = match self {
            Self::Health(dc, accepted) => {
                let states = join(accepted.iter().copied().map(Health::as_str), " or ");
                let is_loss = *accepted == [Health::Lost];
                let figure = if is_loss { "detection_seconds" } else { "verdict_seconds" };
                (
                    format!("all remote servers mark {dc} as {states}"),
                    format!("not all remote servers marked {dc} as {states}"),
                    figure,
                )
            }
            Self::AcceptsWrites(dc) => (
                format!("{dc} acknowledges writes again"),
                format!("{dc} acknowledged no write"),
                "writes_seconds",
            ),
            Self::AcceptsEntries => (
                "all unaffected datacenters accept configuration entries".to_owned(),
                "not all unaffected datacenters accepted configuration entries".to_owned(),
                "entries_seconds",
            ),
            Self::Promoted(dc) => (
                format!("{dc} is the primary and accepts configuration entries"),
                format!("{dc} did not become the primary"),
                "promotion_seconds",
            ),
            Self::LocksHeld(dc) => (
                format!("clients hold all locks of {dc}"),
                format!("clients did not get all locks of {dc}"),
                "locks_seconds",
            ),
            Self::Drain(dc, state) => (
                format!("all agents report that {dc} is {state}"),
                format!("not all agents reported {dc} as {state}"),
                "drain_seconds",
            ),
            Self::PathBlocked(dc) => (
                format!("{dc} cannot be lost or drained, because a path fails"),
                format!("the failed path did not block a drain of {dc}"),
                "readiness_seconds",
            ),
            Self::MovedBack(dc) => (
                format!("all lookups in {dc} have moved back"),
                format!("the lookups in {dc} did not move back"),
                "return_seconds",
            ),
            Self::ServicesReachable => (
                "every service resolves again from every reachable agent".to_owned(),
                "a service did not resolve again".to_owned(),
                "failover_seconds",
            ),
            Self::LeavesRenewed => (
                "all sidecars present certificates of the active root".to_owned(),
                "not all sidecars renewed their certificates".to_owned(),
                "renewal_seconds",
            ),
        };
        let failure = format!("{failure} in time");
        StateDescription { what, failure, figure, is_about_causeway: true }
    }
}
