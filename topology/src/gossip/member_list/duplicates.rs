//! Nodes of the LAN pool with the name or node ID of another one, for example cloned machines.
//!
//! The first node keeps the name while it is alive; servers reject the other one
//! ([`crate::gossip::admission`]). Two such nodes can still be admitted by different servers at the
//! same time or during a partition. When the servers exchange their states, the node that started
//! first stays, unless it was rejected in the meantime. The order of starts follows from the boot
//! numbers: each begins as the start time of its process, and grows by one with each rejoin.

use std::net::SocketAddr;

use super::{DroppedMember, MemberEntry, MemberList, RecordOutcome};
use crate::{
    gossip::{
        admission::JoinRejection,
        config::PoolScope,
        identity::{SwimIdentity, is_same_process},
        record::MemberRecord,
    },
    member::{MemberProfile, MemberStatus, NodeRole},
    name::NodeId,
};

impl MemberList {
    /// Tells whether the process `node` was admitted, regardless of whether it responds: a record
    /// or SWIM knows the process at its address. `false` if a higher boot number is known there.
    pub(crate) fn is_member(&self, node: SwimIdentity) -> bool {
        let known = self.known_boot(node.addr);
        known.is_some_and(|known| node.boot >= known && is_same_process(node.boot, known))
    }

    /// Tells whether exactly this record is already known, as most records of a full state are.
    /// Always `false` in the WAN pool.
    pub(crate) fn has_record(&self, record: &MemberRecord) -> bool {
        let owner = self.at(record.profile.addr);
        let is_same = |entry: &MemberEntry| {
            entry.stamp == record.stamp && entry.member.profile == record.profile
        };
        self.scope == PoolScope::Lan && owner.is_some_and(is_same)
    }

    /// Returns the highest boot number that a record or SWIM has for an address; `None` if neither
    /// knows the address.
    pub(crate) fn known_boot(&self, addr: SocketAddr) -> Option<u64> {
        let written = self.at(addr).map(|entry| entry.stamp.boot);
        written.max(self.peers.get(&addr).map(|peer| peer.boot))
    }

    /// Returns the live or leaving member at another address with the same name or node ID.
    pub(crate) fn duplicate_of(&self, node: &MemberRecord) -> Option<&MemberEntry> {
        let profile = &node.profile;
        let by_name = self.entries.get(&self.scope.key(profile));
        let is_other = |entry: &&MemberEntry| {
            self.is_in_use(entry) && entry.member.profile.addr != profile.addr
        };
        by_name.into_iter().chain(self.by_id(profile.id)).find(is_other)
    }

    pub(crate) fn failed_server(&self, id: NodeId) -> Option<&MemberProfile> {
        let member = &self.by_id(id)?.member;
        let is_failed =
            member.status == MemberStatus::Failed && member.profile.role == NodeRole::Server;
        is_failed.then_some(&member.profile)
    }

    fn by_id(&self, id: NodeId) -> Option<&MemberEntry> {
        self.entries.get(self.ids.get(&id)?).filter(|entry| entry.member.profile.id == id)
    }

    /// Checks a record of the LAN pool against a live node at another address with the same name or
    /// node ID; `None` if no such node prevents the merge.
    pub(super) fn check_duplicate(&self, record: &MemberRecord) -> Option<RecordOutcome> {
        if self.scope != PoolScope::Lan {
            return None;
        }
        let holder = self.duplicate_of(record)?;
        if self.is_running(record) {
            Some(RecordOutcome::Rejected(holder.conflict(record)))
        } else if self.is_own(record) {
            // A record about a previous address of this node passes, so that it can be refuted.
            None
        } else {
            // If the address ever responds, it is asked for its record again.
            Some(RecordOutcome::Stale)
        }
    }

    /// In the LAN pool, removes and returns the live members that have the name or node ID of a
    /// record's node and started after it, provided that the record's node responds. Never removes
    /// this node.
    pub(crate) fn drop_duplicates(&mut self, record: &MemberRecord) -> Vec<DroppedMember> {
        let mut dropped = Vec::new();
        while self.scope == PoolScope::Lan
            && self.is_running(record)
            && let Some(holder) = self.duplicate_of(record)
            && holder.is_preceded_by(record)
        {
            let key = self.scope.key(&holder.member.profile);
            if key == self.own_key {
                break;
            }
            dropped.extend(self.remove(&key));
            self.owners.retain(|_, owner| *owner != key);
            self.assert_invariants();
        }
        dropped
    }

    /// Tells whether the node of a record takes over the name of a member of the LAN pool,
    /// because the member's process has ended and the node responds at another address.
    pub(super) fn replaces(&self, known: &MemberEntry, record: &MemberRecord) -> bool {
        self.scope == PoolScope::Lan
            && !self.is_in_use(known)
            && self.answers_elsewhere(known, record)
    }
}

impl MemberEntry {
    /// Returns the rejection for the node of `other`. The caller must have checked that the node
    /// has this member's name or node ID.
    pub(crate) fn conflict(&self, other: &MemberRecord) -> JoinRejection {
        JoinRejection::duplicate(&self.member.profile, &other.profile)
    }

    /// Tells whether the node of `other` started before this member. Node ID and address break
    /// ties, so that all servers decide alike.
    pub(crate) fn is_preceded_by(&self, other: &MemberRecord) -> bool {
        let start = |boot, profile: &MemberProfile| (boot, profile.id, profile.addr);
        start(other.stamp.boot, &other.profile) < start(self.stamp.boot, &self.member.profile)
    }
}
