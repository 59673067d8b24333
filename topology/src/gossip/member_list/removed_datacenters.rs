//! Applies removals of datacenters to the member list.
//!
//! The WAN pool drops and rejects the servers of a datacenter that was removed from the federation.
//! A later `DatacenterRemoval` can lift the removal, so that they may join again.

use super::{MemberEntry, MemberList};
use crate::{
    gossip::{config::PoolScope, removal::DatacenterRemoval},
    member::PoolMember,
    name::Datacenter,
};

impl MemberList {
    pub(crate) fn removals(&self) -> impl Iterator<Item = &DatacenterRemoval> {
        self.removals.iter()
    }

    /// Tells whether members of a datacenter are rejected; never the case for the own datacenter.
    pub(crate) fn is_removed(&self, dc: &Datacenter) -> bool {
        self.scope == PoolScope::Wan
            && *dc != self.me().member.profile.dc
            && self.removals.is_removed(dc)
    }

    /// Merges a removal from another node. Returns whether it was new; rejected nodes then get
    /// another chance, because it may lift a removal. The datacenter's members stay in the list
    /// until the caller calls `drop_removed_members`.
    pub(crate) fn merge_removal(&mut self, removal: DatacenterRemoval) -> bool {
        let is_new = self.removals.merge(removal);
        if is_new {
            self.retry_rejected();
        }
        is_new
    }

    /// Records a removal that was requested on this node. Returns it with the time that was stored,
    /// which is later than that of the known removal of this datacenter. The datacenter's members
    /// stay in the list until the caller calls `drop_removed_members`.
    pub(crate) fn record_removal(&mut self, removal: DatacenterRemoval) -> DatacenterRemoval {
        let removal = self.removals.record(removal);
        self.retry_rejected();
        removal
    }

    /// Removes and returns all members of removed datacenters. Members of the local datacenter stay.
    pub(crate) fn drop_removed_members(&mut self) -> Vec<DroppedMember> {
        self.remove_others(|list, _, entry| list.is_removed(&entry.member.profile.dc))
    }

    /// Removes and returns the members for which `is_selected(list, name, entry)` is true, but
    /// never this node.
    pub(super) fn remove_others(
        &mut self,
        is_selected: impl Fn(&Self, &str, &MemberEntry) -> bool,
    ) -> Vec<DroppedMember> {
        let others = self.entries.iter().filter(|(key, _)| **key != self.own_key);
        let selected = others.filter(|(key, entry)| is_selected(self, key, entry));
        let keys: Vec<String> = selected.map(|(key, _)| key.clone()).collect();
        let dropped = keys.iter().filter_map(|key| self.remove(key)).collect();
        self.owners.retain(|_, owner| self.entries.contains_key(owner));
        self.assert_invariants();
        dropped
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<DroppedMember> {
        let entry = self.entries.remove(key)?;
        self.alive -= usize::from(entry.member.is_alive());
        Some(DroppedMember { was_reported: entry.is_reported(), member: entry.member })
    }
}

/// A member that was removed from the list.
#[derive(Debug)]
pub(crate) struct DroppedMember {
    /// Whether the member was visible to users, who then need an event about its removal.
    pub(crate) was_reported: bool,
    pub(crate) member: PoolMember,
}
