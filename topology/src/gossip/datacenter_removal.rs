//! Removal of datacenters from the WAN pool.
//!
//! Removals are part of the full state. A node that learns of a removal immediately exchanges its
//! state with a few others, which do the same, so all nodes know within seconds. Nodes that missed
//! it learn of it with their next pull.

use rand::seq::IteratorRandom;

use super::{
    GossipEngine, GossipEvent, GossipOutput, config::PoolScope, packet::PacketKind,
    removal::DatacenterRemoval, swim,
};
use crate::{member::MemberStatus, name::Datacenter};

/// Number of members with which a node exchanges its state when it learns of a removal. One in e^12
/// nodes is missed (Pittel 1987), so in a federation of any size all nodes know after a few round
/// trips.
const REMOVAL_SYNC_FANOUT: usize = 12;

impl GossipEngine {
    /// Returns the latest known removal of each datacenter, including lifted removals, which no
    /// longer apply.
    pub fn removals(&self) -> impl Iterator<Item = &DatacenterRemoval> {
        self.member_list.removals()
    }

    /// Tells whether members of a datacenter are rejected because it was removed. Always `false`
    /// for this node's own datacenter and in the LAN pool.
    pub fn is_removed(&self, dc: &Datacenter) -> bool {
        self.member_list.is_removed(dc)
    }

    /// Merges removals, reports and spreads new ones, and drops the members of removed datacenters.
    /// Does nothing in the LAN pool.
    pub(super) fn merge_removals(
        &mut self,
        mut removals: Vec<DatacenterRemoval>,
        out: &mut Vec<GossipOutput>,
    ) {
        if self.config.scope != PoolScope::Wan {
            return;
        }
        removals.retain(|removal| self.member_list.merge_removal(removal.clone()));
        self.apply_removals(removals, out);
    }

    /// Records, reports and spreads a removal that was requested on this node, and drops the
    /// members of removed datacenters. Does nothing in the LAN pool.
    pub(super) fn record_removal(
        &mut self,
        removal: DatacenterRemoval,
        out: &mut Vec<GossipOutput>,
    ) {
        if self.config.scope == PoolScope::Wan {
            let removal = self.member_list.record_removal(removal);
            self.apply_removals(vec![removal], out);
        }
    }

    fn apply_removals(
        &mut self,
        new_removals: Vec<DatacenterRemoval>,
        out: &mut Vec<GossipOutput>,
    ) {
        if new_removals.is_empty() {
            return;
        }
        for removal in new_removals {
            out.push(GossipOutput::Event(GossipEvent::Removal(removal)));
        }
        self.drop_removed_members(out);
        let others = self.member_list.others(MemberStatus::Alive).map(|member| &member.profile);
        let peers = others.sample(&mut self.rng, REMOVAL_SYNC_FANOUT);
        out.extend(peers.into_iter().map(|from| GossipOutput::Pull { from: from.clone() }));
    }

    /// Drops the members of removed datacenters and marks them as down in SWIM.
    fn drop_removed_members(&mut self, out: &mut Vec<GossipOutput>) {
        let dropped = self.member_list.drop_removed_members();
        let mut down = Vec::new();
        for member in &dropped {
            let addr = member.member.profile.addr;
            let known = self.swim.member(addr);
            if let Some(known) = known.filter(|known| known.state() != foca::State::Down) {
                let boot = known.id().boot;
                let incarnation = known.incarnation();
                down.push(swim::new_member(addr, boot, incarnation, foca::State::Down));
            }
        }
        self.report_dropped(dropped, out);
        // The down states are not spread: every node drops these members when it learns of the
        // removal.
        self.swim.apply(down, false);
        self.apply_swim_effects(PacketKind::Plain, out);
    }
}
