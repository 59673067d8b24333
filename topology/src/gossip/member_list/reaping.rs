//! Removes members that have been failed or left for long enough, or earlier if the list is full.
//!
//! The failed servers of a datacenter without live ones stay in the WAN pool. They are the only record
//! that the datacenter is lost, which lasts until it returns or an operator removes it.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use primitives::overflow::count_overflow;

use super::{DroppedMember, MEMBERS_MAX, MemberEntry, MemberList};
use crate::{
    gossip::record::{LeaveState, MemberRecord},
    member::{MemberProfile, MemberStatus, NodeRole, PoolMember},
    name::Datacenter,
};

impl MemberList {
    /// Makes a failed or left member due for removal at `at`, unless it is due earlier. Does
    /// nothing for other members.
    pub(crate) fn reap_no_later(&mut self, key: &str, at: Duration) {
        if let Some(reap_at) = self.entries.get_mut(key).and_then(|entry| entry.reap_at.as_mut()) {
            *reap_at = at.min(*reap_at);
        }
    }

    /// Removes the failed and left members that are due for removal, and returns those that users
    /// could see. Pruned members are removed but not returned.
    pub(crate) fn reap(&mut self, now: Duration) -> Vec<PoolMember> {
        let live: BTreeSet<Datacenter> = self.live_datacenters().cloned().collect();
        let is_due = |entry: &MemberEntry| {
            let PoolMember { profile, status } = &entry.member;
            let is_lost = *status == MemberStatus::Failed && !live.contains(&profile.dc);
            !is_lost && entry.reap_at.is_some_and(|at| at <= now)
        };

        let due: Vec<MemberEntry> =
            self.entries.extract_if(.., |_, entry| is_due(entry)).map(|(_, entry)| entry).collect();
        self.owners.retain(|_, owner| self.entries.contains_key(owner));
        self.ids.retain(|_, owner| self.entries.contains_key(owner));
        self.servers.retain(|key| self.entries.contains_key(key));

        self.assert_all_invariants();
        due.into_iter().filter(MemberEntry::is_reported).map(|entry| entry.member).collect()
    }

    /// Tells whether the list can take a member without removing another one.
    pub(crate) fn has_room_for(&self, profile: &MemberProfile) -> bool {
        self.entries.len() < MEMBERS_MAX || self.entries.contains_key(&self.scope.key(profile))
    }

    /// If the list has no room for the new member of a record, removes and returns the client that
    /// departed first. A member that has left displaces nobody.
    pub(crate) fn make_room(&mut self, record: &MemberRecord) -> Option<DroppedMember> {
        if self.has_room_for(&record.profile)
            || record.stamp.leave_state != LeaveState::Stays
            || self.rejection(record).is_some()
        {
            return None;
        }

        count_overflow("pool_members");
        let clients =
            self.entries.iter().filter(|(_, entry)| entry.member.profile.role == NodeRole::Client);
        let (_, key) = clients.filter_map(|(key, entry)| Some((entry.reap_at?, key))).min()?;
        let key = key.clone();

        let dropped = self.remove(&key)?;
        let profile = &dropped.member.profile;
        if self.owners.get(&profile.addr) == Some(&key) {
            self.owners.remove(&profile.addr);
        }
        if self.ids.get(&profile.id) == Some(&key) {
            self.ids.remove(&profile.id);
        }

        self.assert_invariants();
        Some(dropped)
    }

    /// Returns the datacenter of this node, and that of each live server.
    pub(crate) fn live_datacenters(&self) -> impl Iterator<Item = &Datacenter> {
        let servers = std::iter::once(self.me()).chain(self.other_servers());
        servers.map(|entry| &entry.member.profile.dc)
    }

    /// Forgets the SWIM state of an address, unless a member owns the address. Returns whether it
    /// is unowned.
    pub(crate) fn forget_unowned(&mut self, addr: SocketAddr) -> bool {
        let is_unowned = !self.owners.contains_key(&addr);
        if is_unowned {
            self.peers.remove(&addr);
        }
        is_unowned
    }
}
