//! The invariants of the member list, which builds with debug assertions check after each change.
//!
//! They hold whatever other nodes send. A change of one member checks only that member, so that
//! simulations of large pools stay fast. Reaping visits every member anyway, and checks the whole list.

use super::{MEMBERS_MAX, MemberList};
use crate::member::{MemberStatus, NodeRole};

impl MemberList {
    /// Checks the size of the list, and the entry of this node.
    pub(super) fn assert_invariants(&self) {
        debug_assert!(
            1 <= self.alive && self.alive <= self.len() && self.len() <= MEMBERS_MAX,
            "1 <= live members <= members <= MEMBERS_MAX"
        );
        debug_assert!(
            matches!(self.me().member.status, MemberStatus::Alive | MemberStatus::Leaving),
            "this node never lists itself as failed or left"
        );
        debug_assert!(
            self.owners.get(&self.me().member.profile.addr) == Some(&self.own_key),
            "this node owns its address"
        );
    }

    /// Checks the entry of another member that has just changed.
    pub(super) fn assert_member_invariants(&self, key: &str) {
        if !cfg!(debug_assertions) {
            return;
        }
        self.assert_invariants();

        let entry = &self.entries[key];
        let profile = &entry.member.profile;
        debug_assert!(
            profile.role != NodeRole::Server || self.servers.contains(key),
            "every server is in the index of servers: {key}"
        );
        debug_assert!(
            self.at(profile.addr).is_none_or(|owner| owner.member.profile.addr == profile.addr),
            "the owner of an address has that address: {key}"
        );

        let responds = matches!(entry.member.status, MemberStatus::Alive | MemberStatus::Leaving);
        debug_assert!(
            !responds || entry.reap_at.is_none(),
            "a member that responds is never due for reaping: {key}"
        );
        debug_assert!(
            entry.reap_at.is_some() == entry.silent_since.is_some(),
            "a member has a time of reaping exactly while it is silent: {key}"
        );
        debug_assert!(
            !entry.member.is_alive() || (entry.is_reported() && entry.presence.is_some()),
            "a live member is visible to users, and its presence is tracked: {key}"
        );
    }

    /// Checks the invariants that take a pass over all members.
    pub(super) fn assert_all_invariants(&self) {
        self.assert_invariants();
        debug_assert_eq!(
            self.alive,
            1 + self.others(MemberStatus::Alive).count(),
            "`alive` counts this node and the other live members"
        );
        debug_assert!(
            self.owners
                .iter()
                .all(|(addr, owner)| self.entries[owner].member.profile.addr == *addr),
            "the owner of an address has that address"
        );
    }
}
