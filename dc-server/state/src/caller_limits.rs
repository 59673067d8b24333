//! What the callers of this datacenter experience with the instances of a service in some datacenter, as far as it
//! limits their lookups: a path that fails, or errors.
//!
//! The leader decides the limits. All servers follow them, also without a leader and after a restart.

use std::ops::Bound;

use api::catalog::Text;
use imbl::{OrdMap, ordmap::DiffItem};
use serde::{Deserialize, Serialize};
use topology::Datacenter;

use crate::catalog::FoldedKey;

/// The instances of a service in a datacenter.
pub type LimitKey = (FoldedKey, Datacenter);

/// The default limits nothing, and is not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CallerLimit {
    #[serde(rename = "p", skip_serializing_if = "Option::is_none")]
    pub path: Option<PathFailure>,
    #[serde(rename = "e", skip_serializing_if = "Option::is_none")]
    pub errors: Option<ErrorMove>,
    /// The last confirmed error rate, until reports show a recovery. It limits no lookups, but keeps a new leader from
    /// taking its lack of reports for success.
    #[serde(rename = "f", skip_serializing_if = "Option::is_none")]
    pub failed_percent: Option<u8>,
}

/// Agents that check a path have failed to connect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathFailure {
    /// An address and its error.
    #[serde(rename = "e")]
    pub error: Text,
    /// The agents that have failed, if all have; only one of them without `path_checks.enabled`. Empty if some callers can
    /// connect; `error` then names the others.
    #[serde(rename = "a")]
    pub agents: Vec<Text>,
    /// Whether the instances may only listen on UDP, behind a firewall that drops TCP. Such a failure is no finding. Earlier
    /// versions drop this field.
    #[serde(rename = "d", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_doubtful: bool,
}

/// Lookups that have moved because of errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorMove {
    /// The ceiling of the instances. 100 if the move was taken back.
    #[serde(rename = "p")]
    pub percent: u8,
    #[serde(rename = "s")]
    pub stage: MoveStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MoveStage {
    /// Further steps may follow.
    Moving,
    /// The errors have followed the lookups.
    Stopped,
    /// An operator has ended the move.
    Ended,
}

/// Replaces a limit, unless it has changed meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitChange {
    #[serde(rename = "k")]
    pub key: LimitKey,
    #[serde(rename = "b")]
    pub before: CallerLimit,
    #[serde(rename = "a")]
    pub after: CallerLimit,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CallerLimitTable {
    limits: OrdMap<LimitKey, CallerLimit>,
}

impl PathFailure {
    /// A single agent may have a broken network itself, so its failures make no lookups skip a datacenter.
    pub fn is_confirmed(&self) -> bool {
        self.agents.len() >= 2
    }
}

impl CallerLimitTable {
    pub fn get(&self, key: &LimitKey) -> Option<&CallerLimit> {
        self.limits.get(key)
    }

    pub fn all(&self) -> impl Iterator<Item = (&LimitKey, &CallerLimit)> {
        self.limits.iter()
    }

    /// Returns the keys whose limits differ from those in an earlier version of the table.
    pub fn changed_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a LimitKey> {
        earlier.limits.diff(&self.limits).map(|change| match change {
            DiffItem::Add(key, _) | DiffItem::Remove(key, _) => key,
            DiffItem::Update { new: (key, _), .. } => key,
        })
    }

    /// Returns whether all changes were applied.
    pub(super) fn update(&mut self, changes: Vec<LimitChange>) -> bool {
        let mut is_complete = true;
        for LimitChange { key, before, after } in changes {
            // A server may have lost `failed_percent` and `is_doubtful` while it ran an earlier version, so they are not compared.
            let known = self.get(&key).cloned().unwrap_or_default();
            let compared = |limit: CallerLimit| {
                (limit.path.map(|path| (path.error, path.agents)), limit.errors)
            };
            if compared(known) != compared(before) {
                is_complete = false;
            } else if after == CallerLimit::default() {
                self.limits.remove(&key);
            } else {
                self.limits.insert(key, after);
            }
        }
        is_complete
    }

    pub(super) fn restore(&mut self, (key, limit): (LimitKey, CallerLimit)) {
        self.limits.insert(key, limit);
    }

    pub(super) fn after(
        &self,
        last: Option<&LimitKey>,
    ) -> impl Iterator<Item = (LimitKey, (&LimitKey, &CallerLimit))> {
        let start = last.cloned().map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.limits.range((start, Bound::Unbounded));
        rest.map(|(key, limit)| (key.clone(), (key, limit)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_does_not_overwrite_what_an_operator_has_written_meanwhile() {
        let key: LimitKey = ("web".into(), "dc1".parse().unwrap());
        let limit = |percent, stage| CallerLimit {
            errors: Some(ErrorMove { percent, stage }),
            ..CallerLimit::default()
        };
        let change = |before, after| vec![LimitChange { key: key.clone(), before, after }];
        let moving = limit(75, MoveStage::Moving);
        let ended = limit(100, MoveStage::Ended);
        let mut table = CallerLimitTable::default();
        assert!(table.update(change(CallerLimit::default(), moving.clone())));
        let earlier = table.clone();
        assert!(table.update(change(moving.clone(), ended.clone())));
        assert!(!table.update(change(moving, limit(40, MoveStage::Moving))));
        assert_eq!(Vec::from_iter(table.changed_since(&earlier)), [&key]);
        assert!(table.update(change(ended, CallerLimit::default())));
        assert_eq!(table, CallerLimitTable::default());
    }
}
