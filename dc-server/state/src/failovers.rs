//! The ceilings of the targets that lookups of a service have left, completely or in part.
//!
//! The leader decides them. All servers follow them, also after a restart.

use api::catalog::Text;
use serde::{Deserialize, Serialize};

use crate::service_table::ServiceTable;

pub type FailoverTable = ServiceTable<ServiceFailover>;

/// The failover of a service. Versions before 0.4 neither know nor keep `ceilings`; they follow `target`,
/// `returning`, `left` and `may_return`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceFailover {
    #[serde(rename = "c", default, skip_serializing_if = "Vec::is_empty")]
    pub ceilings: Vec<StoredCeiling>,
    /// The first target that answers and is not in `left`. Empty: the record is removed.
    #[serde(rename = "t")]
    pub target: Text,
    /// The better target that lookups are returning to.
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    pub returning: Option<ReturningLookups>,
    /// The targets that lookups have left, with the numbers of healthy instances that they had.
    #[serde(rename = "b", default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<(Text, u32)>,
    /// Whether a person has permitted the return, although the policy does not.
    #[serde(rename = "a", default, skip_serializing_if = "std::ops::Not::not")]
    pub may_return: bool,
    /// Whether the target's instances answer even if their checks fail: health checks alone would
    /// have removed too many instances.
    #[serde(rename = "k", default, skip_serializing_if = "std::ops::Not::not")]
    pub ignores_checks: bool,
}

/// The limit on the lookups of a target. It falls with the target's health, and only rises by the rules
/// for a return.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedCeiling", into = "EncodedCeiling")]
pub struct StoredCeiling {
    pub target: Text,
    /// Below 100.
    pub percent: u8,
    /// The normal size of the target when the ceiling fell. It only counts while [`crate::sizes`] lacks the target, as
    /// after an upgrade from 0.4, and on servers of that version.
    pub normal: u64,
    pub cause: CeilingCause,
    pub phase: ReturnPhase,
    /// How often in a row the target has failed again soon after a return.
    pub relapses: u8,
}

/// Why a ceiling has fallen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CeilingCause {
    #[default]
    Failure,
    /// Only errors that callers report. If a step of that move is taken back, the ceiling rises without a hold-down time.
    Errors,
    /// Instances are starting or were deregistered while passing, and none has failed. That needs no alert and no operator.
    Deployment,
    /// The target is healthy, but waits for an operator in its own datacenter.
    RemoteWait,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReturnPhase {
    /// Waits for the target to recover, for an operator if the return is manual, and for the hold-down time.
    #[default]
    Waiting,
    /// The same, but needs no operator any more.
    Permitted,
    /// The hold-down time is over, and the steps have begun.
    Rising,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturningLookups {
    #[serde(rename = "t")]
    pub target: Text,
    /// The percentage of the lookups that have returned.
    #[serde(rename = "p")]
    pub percent: u8,
}

/// A ceiling in the log and in snapshots, where its cause and its phase are flags.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct EncodedCeiling {
    #[serde(rename = "t")]
    target: Text,
    #[serde(rename = "p")]
    percent: u8,
    #[serde(rename = "n")]
    normal: u64,
    #[serde(rename = "r", skip_serializing_if = "std::ops::Not::not")]
    is_rising: bool,
    #[serde(rename = "a", skip_serializing_if = "std::ops::Not::not")]
    may_return: bool,
    #[serde(rename = "e", skip_serializing_if = "std::ops::Not::not")]
    follows_errors: bool,
    #[serde(rename = "d", skip_serializing_if = "std::ops::Not::not")]
    follows_deployment: bool,
    #[serde(rename = "w", skip_serializing_if = "std::ops::Not::not")]
    follows_remote_wait: bool,
    #[serde(rename = "f")]
    relapses: u8,
}

impl ServiceFailover {
    /// Returns whether lookups have moved because something has failed. The alert counts such services.
    pub fn is_failover(&self) -> bool {
        let is_deployment = |ceiling: &StoredCeiling| ceiling.cause == CeilingCause::Deployment;
        let only_deploys = !self.ceilings.is_empty() && self.ceilings.iter().all(is_deployment);
        !self.ignores_checks && !only_deploys
    }
}

impl ReturnPhase {
    pub fn from_flags(is_rising: bool, may_return: bool) -> Self {
        match (is_rising, may_return) {
            (true, _) => Self::Rising,
            (false, true) => Self::Permitted,
            (false, false) => Self::Waiting,
        }
    }
}

impl From<EncodedCeiling> for StoredCeiling {
    fn from(encoded: EncodedCeiling) -> Self {
        let cause = match encoded {
            EncodedCeiling { follows_errors: true, .. } => CeilingCause::Errors,
            EncodedCeiling { follows_deployment: true, .. } => CeilingCause::Deployment,
            EncodedCeiling { follows_remote_wait: true, .. } => CeilingCause::RemoteWait,
            _ => CeilingCause::Failure,
        };
        let phase = ReturnPhase::from_flags(encoded.is_rising, encoded.may_return);
        let EncodedCeiling { target, percent, normal, relapses, .. } = encoded;
        Self { target, percent, normal, cause, phase, relapses }
    }
}

impl From<StoredCeiling> for EncodedCeiling {
    fn from(
        StoredCeiling { target, percent, normal, cause, phase, relapses }: StoredCeiling,
    ) -> Self {
        Self {
            target,
            percent,
            normal,
            is_rising: phase == ReturnPhase::Rising,
            may_return: phase != ReturnPhase::Waiting,
            follows_errors: cause == CeilingCause::Errors,
            follows_deployment: cause == CeilingCause::Deployment,
            follows_remote_wait: cause == CeilingCause::RemoteWait,
            relapses,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_flags_of_release_0_4_keep_their_meaning() {
        for (flag, cause, phase) in [
            ("r", CeilingCause::Failure, ReturnPhase::Rising),
            ("a", CeilingCause::Failure, ReturnPhase::Permitted),
            ("e", CeilingCause::Errors, ReturnPhase::Waiting),
        ] {
            let written = json!({ "t": "web in dc1", "p": 30, "n": 10, "f": 1, flag: true });
            let target = "web in dc1".into();
            let ceiling =
                StoredCeiling { target, percent: 30, normal: 10, cause, phase, relapses: 1 };
            assert_eq!(serde_json::from_value::<StoredCeiling>(written).unwrap(), ceiling);
            assert_eq!(json!(ceiling)[flag], true);
        }
    }
}
