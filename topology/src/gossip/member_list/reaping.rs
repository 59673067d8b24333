//! Removes members that have been failed or left for long enough.
//!
//! The failed servers of a datacenter without live ones stay in the WAN pool. They are the only record
//! that the datacenter is lost, which lasts until it returns or an operator removes it.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use super::{MemberEntry, MemberList};
use crate::{
    member::{MemberStatus, PoolMember},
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
        due.into_iter().filter(MemberEntry::is_reported).map(|entry| entry.member).collect()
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
