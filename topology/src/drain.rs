//! Draining a datacenter: its lookups are answered by other datacenters, in steps, while everything
//! in it continues to run.
//!
//! ```text
//! planned ──▶ draining ──▶ drained ──▶ returning ──▶ returned
//!              0 to 100 %               100 to 0 %
//! ```
//!
//! There is one record per datacenter. Every datacenter stores all of them, and passes them on; the
//! latest version wins. So they spread without the primary datacenter. A practice is a drain that
//! moves all lookups at once, as a loss would.
//!
//! Callers in other datacenters move in the first half, those in the drained datacenter in the second
//! half. On return, the order is reversed.

pub mod callers;

use serde::{Deserialize, Serialize};

use self::callers::CallerList;
use crate::{Datacenter, letter_case::is_same_name, member::LABEL_LEN_MAX};

/// The longest drain in hours, unless the operator overrides it.
pub const EXPIRES_HOURS_MAX: u64 = 72;

/// Maximum number of services in a record. A drain without a list applies to all services.
pub const SERVICES_MAX: usize = 256;

/// Maximum total length of the texts of a record. It is sent to all datacenters in each step.
pub const TEXT_LEN_MAX: usize = 16 * 1024;

/// How much of the lookups moves in one step, in percent.
pub const STEP_PERCENT: u8 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[derive(derive_more::Display)]
#[serde(rename_all = "lowercase")]
pub enum DrainState {
    /// Accepted, but nothing has moved yet.
    #[display("planned")]
    Planned,
    #[display("draining")]
    Draining,
    /// All steps are taken. Operators only get this state if no lookup has stayed.
    #[display("drained")]
    Drained,
    #[display("returning")]
    Returning,
    /// All lookups have returned.
    #[display("returned")]
    Returned,
}

/// The last change of a drain, with everything that servers need to know about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DatacenterDrain {
    pub datacenter: Datacenter,
    /// Increases with each change. A request sets it to the time in milliseconds since 1970, or to 1000
    /// more. A step adds 1, so a request wins over steps that were taken without knowing it.
    pub version: u64,
    pub state: DrainState,
    /// Percentage of the lookups that other datacenters should answer.
    pub share: u8,
    /// How long it takes to move all lookups, in milliseconds.
    pub over_ms: u64,
    /// When the last step was taken, in milliseconds since 1970.
    pub stepped_ms: u64,
    /// When the lookups return, in milliseconds since 1970. `None`: only on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// Why no further steps are taken; empty: they are.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub paused: String,
    /// Whether the pause comes from a rule that would refuse the drain. It then ends with its cause.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused_by_rule: bool,
    /// The names of the services in lower case; empty: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    /// Why the datacenter is drained, according to the operator.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The server that received the request: `node.dc`.
    #[serde(default)]
    pub by: String,
    /// What the operator has overridden: `RULE`, or `RULE:SUBJECT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overrides: Vec<String>,
    /// Services that use the datacenter again, because the instances that received their lookups have
    /// failed. In lower case.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suspended: Vec<String>,
    /// Set if this is a practice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub practice: Option<Practice>,
    /// The result of the last practice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub practised: Option<PracticeResult>,
    /// What may fail with the datacenter. These remain when a drain ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accepted: Vec<AcceptedFinding>,
}

/// A finding of the readiness that an operator has accepted for good.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AcceptedFinding {
    /// `RULE:SUBJECT`, in lower case.
    pub finding: String,
    pub reason: String,
}

/// What ends a practice early.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Practice {
    /// When it began, in milliseconds since 1970.
    pub started_ms: u64,
    /// The names of health checks that must pass in all datacenters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<String>,
    /// The services that had these checks at the beginning, in lower case; an empty name for nodes. Only
    /// their checks count, so that no other team can fail the practice. `None`: all count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owners: Option<Vec<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PracticeResult {
    pub outcome: PracticeOutcome,
    /// Why it has not passed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// When it began, in milliseconds since 1970.
    pub started_ms: u64,
    pub lasted_ms: u64,
    /// The index of the datacenter's state at the end. Later changes are not covered.
    #[serde(default)]
    pub index: u64,
    /// Who still connected to the datacenter at the end; `None` if the datacenter has not reported that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callers: Option<CallerList>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "kebab-case")]
pub enum PracticeOutcome {
    #[display("passed")]
    Passed,
    /// A check failed, or other datacenters had too few healthy instances.
    #[display("failed")]
    Failed,
    /// An operator ended it, or another datacenter was lost.
    #[display("interrupted")]
    Interrupted,
    #[display("not started")]
    NotStarted,
}

impl DatacenterDrain {
    /// Returns the record of a datacenter that has never been drained.
    pub fn new(datacenter: Datacenter) -> Self {
        Self {
            datacenter,
            version: 0,
            state: DrainState::Returned,
            share: 0,
            over_ms: 0,
            stepped_ms: 0,
            expires_ms: None,
            paused: String::new(),
            paused_by_rule: false,
            services: Vec::new(),
            reason: String::new(),
            by: String::new(),
            overrides: Vec::new(),
            suspended: Vec::new(),
            practice: None,
            practised: None,
            accepted: Vec::new(),
        }
    }

    /// Returns whether this is a later version than the other one.
    pub fn supersedes(&self, other: &Self) -> bool {
        (self.version, self.state, self.share, &self.by)
            > (other.version, other.state, other.share, &other.by)
    }

    /// Returns whether lookups may be answered by other datacenters, now or soon.
    pub fn is_active(&self) -> bool {
        self.state != DrainState::Returned
    }

    /// Returns whether the operator prepares to switch off everything in the site of the datacenter.
    pub fn empties_site(&self) -> bool {
        let is_leaving = !matches!(self.state, DrainState::Returning | DrainState::Returned);
        is_leaving && self.services.is_empty() && self.practice.is_none()
    }

    /// Returns whether the operator has selected a service.
    pub fn selects(&self, service: &str) -> bool {
        self.services.is_empty() || self.services.iter().any(|it| is_same_name(it, service))
    }

    pub fn is_suspended(&self, service: &str) -> bool {
        self.suspended.iter().any(|name| is_same_name(name, service))
    }

    /// Returns the percentage of the lookups of a service that other datacenters answer, for callers
    /// inside or outside of the datacenter.
    pub fn share_for(&self, service: &str, is_inside: bool) -> u8 {
        let is_moved = self.selects(service) && !self.is_suspended(service);
        if is_moved { self.moved_percent(is_inside) } else { 0 }
    }

    /// Returns [`Self::share_for`] of the services that the drain moves.
    pub fn moved_percent(&self, is_inside: bool) -> u8 {
        let share = self.share.min(100);
        if is_inside { share.saturating_sub(50) * 2 } else { share.min(50) * 2 }
    }

    /// Returns whether all texts together are short enough.
    pub fn is_within_limits(&self) -> bool {
        let practice = self.practice.iter().flat_map(|practice| &practice.checks);
        let accepted = self.accepted.iter().flat_map(|it| [&it.finding, &it.reason]);
        let lists = [&self.services, &self.overrides, &self.suspended];
        let texts = lists.into_iter().flatten().chain(practice).chain(accepted);
        let result = self.practised.as_ref().map_or(0, |result| result.reason.len());
        let len = texts.map(String::len).sum::<usize>()
            + result
            + [&self.reason, &self.paused].map(String::len).iter().sum::<usize>();
        self.services.len() <= SERVICES_MAX && len <= TEXT_LEN_MAX && self.by.len() <= LABEL_LEN_MAX
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn drain(version: u64, share: u8) -> DatacenterDrain {
        DatacenterDrain {
            version,
            state: DrainState::Draining,
            share,
            services: vec!["web".to_owned()],
            by: "a1.dc1".to_owned(),
            ..DatacenterDrain::new("dc2".parse().unwrap())
        }
    }

    #[test]
    fn callers_outside_move_first() {
        let shares = |share| [false, true].map(|inside| drain(1, share).share_for("web", inside));
        assert_eq!(shares(25), [50, 0]);
        assert_eq!(shares(50), [100, 0]);
        assert_eq!(shares(75), [100, 50]);
        assert_eq!(shares(100), [100, 100]);
        assert_eq!(drain(1, 100).share_for("db", false), 0, "not selected");
        let suspended = DatacenterDrain { suspended: vec!["web".to_owned()], ..drain(1, 100) };
        assert_eq!(suspended.share_for("Web", false), 0);
    }

    #[test]
    fn long_texts_are_rejected() {
        assert!(drain(1, 0).is_within_limits());
        let reason = "x".repeat(TEXT_LEN_MAX);
        assert!(!DatacenterDrain { reason, ..drain(1, 0) }.is_within_limits());
    }

    proptest! {
        #[test]
        fn all_datacenters_agree_on_the_latest_version(
            versions in proptest::collection::vec((0..3_u64, 0..3_u8), 1..9), start: usize,
        ) {
            let all: Vec<_> = versions.iter().map(|(version, share)| drain(*version, *share)).collect();
            let start = start % all.len();
            let latest = |order: Vec<&DatacenterDrain>| {
                let later = |known, it: &'_ DatacenterDrain| if it.supersedes(&known) {
                    it.clone()
                } else {
                    known
                };
                order.into_iter().fold(all[0].clone(), later)
            };
            let rotated = all[start..].iter().chain(&all[..start]).rev().collect();
            prop_assert_eq!(latest(all.iter().collect()), latest(rotated));
        }
    }
}
