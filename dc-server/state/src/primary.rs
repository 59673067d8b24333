//! What a datacenter stores about the primary one.

use std::collections::BTreeMap;

use api::catalog::Text;
use serde::{Deserialize, Serialize};
use topology::{Datacenter, Primary};

use crate::ReplicatedState;

/// Maximum number of names in [`PrimaryRecord::restored`]. The latest ones are kept.
pub const RESTORED_MAX: usize = 100;

/// Maximum length of [`PrimaryRecord::merged_tokens`]. The first ones are kept.
pub const MERGED_TOKENS_MAX: usize = 100;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryRecord {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    promoted: Option<Primary>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    former: Option<Datacenter>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    restored: Vec<Text>,
    /// Whether the first copy of a table is complete. Earlier versions do not record it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    replicated: BTreeMap<ReplicatedRecords, bool>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    merged_tokens: Vec<Text>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    origin: Option<RecordOrigin>,
}

/// Where the global records of a datacenter come from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordOrigin {
    /// This datacenter was the primary when the records were last written or copied.
    Primary(Datacenter),
    /// The records are from before the datacenter joined its present primary, and only apply at home.
    Unaccepted,
}

/// What datacenters copy from the primary one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicatedRecords {
    ConfigEntries,
    Acl,
}

impl ReplicatedState {
    /// Returns whether this datacenter has ever had all records of the primary one. Until then, a missing
    /// record says nothing.
    pub fn has_replicated(&self, table: ReplicatedRecords) -> bool {
        self.primary.replicated(table).unwrap_or_else(|| match table {
            ReplicatedRecords::ConfigEntries => self.config_entries.index() > 0,
            ReplicatedRecords::Acl => self.acl.global().index() > 0,
        })
    }
}

impl PrimaryRecord {
    /// Returns the datacenter that was last promoted; `None` if the primary is the configured one.
    pub fn promoted(&self) -> Option<&Primary> {
        self.promoted.as_ref()
    }

    /// Returns the promoted datacenter that the primary has replaced; `None` if there was none.
    pub fn former(&self) -> Option<&Datacenter> {
        self.former.as_ref()
    }

    /// Returns the epoch of the primary; 0 if it is the configured one.
    pub fn epoch(&self) -> u64 {
        self.promoted.as_ref().map_or(0, |primary| primary.epoch)
    }

    /// Returns the names of records whose latest change the current primary lacked. It was restored
    /// from this datacenter. The earliest one comes first.
    pub fn restored(&self) -> &[Text] {
        &self.restored
    }

    /// Returns the accessor IDs of tokens from another cluster that have become valid in the federation, until an operator
    /// accepts them.
    pub fn merged_tokens(&self) -> &[Text] {
        &self.merged_tokens
    }

    /// Returns `None` if no leader with ACLs has recorded the origin.
    pub fn origin(&self) -> Option<&RecordOrigin> {
        self.origin.as_ref()
    }

    pub fn is_unaccepted(&self) -> bool {
        self.origin == Some(RecordOrigin::Unaccepted)
    }

    /// Returns whether this datacenter has ever begun to copy a table from another one.
    pub fn has_followed(&self, table: ReplicatedRecords) -> bool {
        self.replicated(table).is_some()
    }

    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns `false` if a later promotion is known.
    pub(super) fn promote(&mut self, primary: Primary) -> bool {
        if self.promoted.as_ref().is_none_or(|known| primary.supersedes(known)) {
            if let Some(known) = self.promoted.take().filter(|known| known.dc != primary.dc) {
                self.former = Some(known.dc);
            }
            (self.promoted, self.restored) = (Some(primary), Vec::new());
            return true;
        }
        self.promoted == Some(primary)
    }

    fn replicated(&self, table: ReplicatedRecords) -> Option<bool> {
        self.replicated.get(&table).copied()
    }

    pub(super) fn set_replicated(&mut self, table: ReplicatedRecords, is_complete: bool) {
        self.replicated.insert(table, is_complete);
    }

    pub(super) fn set_origin(&mut self, origin: RecordOrigin) {
        self.origin = Some(origin);
    }

    pub(super) fn add_merged_tokens(&mut self, mut accessors: Vec<Text>) {
        accessors.retain(|accessor| !self.merged_tokens.contains(accessor));
        self.merged_tokens.extend(accessors);
        self.merged_tokens.truncate(MERGED_TOKENS_MAX);
    }

    /// Returns whether there were any.
    pub(super) fn accept_merged_tokens(&mut self) -> bool {
        !std::mem::take(&mut self.merged_tokens).is_empty()
    }

    pub(super) fn add_restored(&mut self, names: Vec<Text>) {
        self.restored.retain(|known| !names.contains(known));
        self.restored.extend(names);
        self.restored.drain(..self.restored.len().saturating_sub(RESTORED_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_promotion_applies() {
        let primary = |epoch, dc: &str| Primary { epoch, dc: dc.parse().unwrap() };
        let mut record = PrimaryRecord::default();
        assert!(record.promote(primary(2, "dc2")));
        record.add_restored(vec!["service-resolver/web".into()]);
        assert!(!record.promote(primary(1, "dc3")) && !record.promote(primary(2, "dc3")));
        assert!(record.promote(primary(2, "dc2")), "a repeated command has the same result");
        assert_eq!(record.restored().len(), 1);
        assert!(record.promote(primary(3, "dc3")));
        assert_eq!((record.promoted(), record.restored()), (Some(&primary(3, "dc3")), &[][..]));
        assert!(record.promote(primary(4, "dc3")));
        assert_eq!(record.former().map(Datacenter::as_str), Some("dc2"));
    }

    #[test]
    fn the_latest_restored_names_are_kept_once() {
        let mut record = PrimaryRecord::default();
        let name = |number: usize| Text::from(number.to_string().as_str());
        record.add_restored((0..RESTORED_MAX).map(name).collect());
        record.add_restored(vec![name(5), name(RESTORED_MAX)]);
        assert_eq!(record.restored().len(), RESTORED_MAX);
        assert_eq!(record.restored()[..2], [name(1), name(2)]);
        assert_eq!(record.restored()[RESTORED_MAX - 2..], [name(5), name(RESTORED_MAX)]);
    }
}
