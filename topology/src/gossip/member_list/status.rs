//! Derives the status of members from their records and from failure detection.

use std::{net::SocketAddr, time::Duration};

use super::{MemberEntry, MemberList};
use crate::{
    gossip::{GossipEvent, MemberPresence, record::LeaveState},
    member::MemberStatus,
};

impl MemberList {
    /// Derives the status from whether the member responds and whether its record says that it has
    /// left (see the table in [`crate::gossip::member_list`]). A member whose address now belongs
    /// to another node counts as silent.
    pub(super) fn derive_status(&self, key: &str, entry: &MemberEntry) -> MemberStatus {
        let addr = entry.member.profile.addr;
        let answers = self
            .owners
            .get(&addr)
            .filter(|owner| *owner == key)
            .and_then(|_| self.peers.get(&addr))
            .filter(|peer| peer.active);
        match (answers, entry.stamp.leave_state) {
            (Some(_), LeaveState::Stays) => MemberStatus::Alive,
            (Some(peer), _) if peer.boot > entry.stamp.boot => MemberStatus::Alive,
            (Some(_), _) => MemberStatus::Leaving,
            (None, LeaveState::Stays) => MemberStatus::Failed,
            (None, _) => MemberStatus::Left,
        }
    }

    /// Updates the status of a member, its time of reaping and the number of live members. Call
    /// this after its record or SWIM state has changed. Returns the event to report, only once;
    /// `None` if there is nothing new to report, for an unknown name and for this node.
    pub(crate) fn update_status(&mut self, key: &str, now: Duration) -> Option<GossipEvent> {
        if key == self.own_key {
            return None;
        }

        let status = self.derive_status(key, self.entries.get(key)?);
        let entry = self.entries.get_mut(key)?;
        let was_alive = entry.member.is_alive();
        entry.member.status = status;

        let answers = matches!(status, MemberStatus::Alive | MemberStatus::Leaving);
        entry.reap_at = (!answers).then(|| entry.reap_at.unwrap_or_else(|| now + self.reap_after));
        entry.silent_since = (!answers).then(|| entry.silent_since.unwrap_or(now));
        let event = entry.take_event();

        let is_alive = status == MemberStatus::Alive;
        if is_alive && !was_alive {
            entry.presence.get_or_insert_with(|| MemberPresence::new(now)).return_at(now);
            self.alive += 1;
        } else if was_alive && !is_alive {
            entry.presence.iter_mut().for_each(|presence| presence.leave(now));
            self.alive -= 1;
            self.retry_rejected();
        }

        self.assert_member_invariants(key);
        event
    }

    /// Returns since when this node has known the member at an address, and how long the member was
    /// away; `None` unless it is another live member.
    pub(crate) fn presence(&self, addr: SocketAddr) -> Option<MemberPresence> {
        let entry = self.at(addr)?;
        entry.presence.filter(|_| entry.member.is_alive())
    }

    /// Forgets which addresses were rejected, because a name may have become free or a removal may
    /// have been lifted. The addresses are then asked for their records like any other.
    pub(super) fn retry_rejected(&mut self) {
        for addr in std::mem::take(&mut self.rejected) {
            self.update_unknown(addr);
        }
    }
}
