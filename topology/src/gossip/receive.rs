//! Handles received packets, records and full states.
//!
//! SWIM messages are passed to SWIM. Records are merged into the member list; their boot numbers
//! and leave states are passed to SWIM as well. New records are spread, wrong records about this
//! node are refuted. In the LAN pool, packets of non-members go to [`super::joining`] instead.
//!
//! A record is a member's profile with a version, its stamp. A boot number grows each time a node
//! starts or rejoins. A verdict is another node's claim that a member has failed.

use std::{collections::BTreeSet, iter, net::SocketAddr, time::Duration};

use super::{
    GossipEngine, GossipEvent, GossipOutput, JoinRejection,
    config::PoolScope,
    identity::{SwimIdentity, is_same_process},
    member_list::{MemberEntry, RecordOutcome},
    packet::{GossipPacket, PacketKind},
    record::{LeaveState, MemberRecord, RecordHeader, Stamp},
    state::{self, StateEntry},
    swim,
};
use crate::member::{MemberProfile, NodeRole};

/// Maximum number of records in the `Welcome` response to a join request, so that it takes only one
/// or two packets.
const WELCOME_RECORDS_MAX: usize = 12;

/// Maximum number of changed SWIM states in a full state that this node spreads by gossip. With
/// more, it spreads neither them nor the records: it has probably just joined, and other nodes pull
/// the same state.
const REBROADCAST_MAX: usize = 16;

impl GossipEngine {
    pub(super) fn handle_packet(
        &mut self,
        from: SocketAddr,
        data: &[u8],
        out: &mut Vec<GossipOutput>,
    ) {
        let Ok(packet) = GossipPacket::decode(data) else {
            self.invalid_messages += 1;
            return;
        };
        if packet.pool != self.pool {
            return self.handle_foreign_packet(from, &packet, out);
        }
        if self.config.scope == PoolScope::Lan && !self.is_from_member(from, &packet) {
            return self.handle_non_member(from, &packet, out);
        }

        let sender = swim::sender(packet.swim).map_or(from, |sender| sender.addr);
        self.note_packet(sender);
        let screened = swim::take_updates(packet.swim, |update| self.is_doubtful(update));
        let message = screened.as_ref().map_or(packet.swim, |(message, _)| message);
        if !message.is_empty() {
            let reached = matches!(packet.kind, PacketKind::Hello(_));
            if self.swim.handle(message, reached).is_err() {
                self.invalid_messages += 1;
            }
        }
        self.apply_swim_effects(PacketKind::Plain, out);

        for record in &packet.records {
            self.handle_record(sender, record, out);
        }

        // The verdicts were taken out of the SWIM message. Like SWIM, this node ignores them if
        // their sender has failed.
        if let Some((_, verdicts)) = screened.filter(|_| self.member_list.responds(sender)) {
            for verdict in verdicts {
                self.check_verdict(verdict, true, out);
            }
        }

        self.correct_outdated_sender(from, packet.swim, out);
        match packet.kind {
            PacketKind::Plain | PacketKind::Wait { .. } => {}
            PacketKind::Hello(reached) => self.send_welcome(from, reached, out),
            PacketKind::Welcome(reached) => self.handle_seed_answer(reached, out),
            PacketKind::Who => self.send_own_record(from, out),
            PacketKind::Verify(suspect) => self.verify(from, suspect, out),
            PacketKind::Silent(suspect) => self.confirm_suspicion(from, suspect),
        }
    }

    /// Handles a `Hello` or `Welcome` like that of a non-member, whichever sender it names, and
    /// ignores all other packets.
    pub(super) fn handle_untrusted_packet(
        &mut self,
        from: SocketAddr,
        data: &[u8],
        out: &mut Vec<GossipOutput>,
    ) {
        let Ok(packet) = GossipPacket::decode(data) else { return };
        if !matches!(packet.kind, PacketKind::Hello(_) | PacketKind::Welcome(_)) {
            return;
        }

        if packet.pool == self.pool {
            self.handle_non_member(from, &packet, out);
        } else {
            self.handle_foreign_packet(from, &packet, out);
        }
    }

    /// If a sender's boot number is lower than the known one for its address, sends it the known
    /// record to refute. Such a sender's clock was set back, or it was marked as failed in a
    /// previous run. The others ignore it until it uses a higher boot number.
    pub(super) fn correct_outdated_sender(
        &self,
        from: SocketAddr,
        message: &[u8],
        out: &mut Vec<GossipOutput>,
    ) {
        let Some(sender) = swim::sender(message) else { return };
        let latest = self.member_list.latest(sender.addr);
        if let Some(record) = latest.filter(|record| record.stamp.boot > sender.boot) {
            self.send_records(from, PacketKind::Plain, [record], out);
        }
    }

    /// Handles a packet of another datacenter or segment: reports the rejected nodes, and answers a
    /// joining node, so that it learns the reason. A server of another segment that answers a join
    /// request is called for admission instead.
    fn handle_foreign_packet(
        &mut self,
        from: SocketAddr,
        packet: &GossipPacket<'_>,
        out: &mut Vec<GossipOutput>,
    ) {
        self.invalid_messages += 1;
        for record in packet.records.iter().filter_map(|bytes| MemberRecord::decode(bytes)) {
            if record.profile.dc == self.member_list.me().member.profile.dc {
                self.handle_other_segment(from, &record, out);
            } else {
                self.report_rejected(&record.profile, JoinRejection::ForeignDatacenter, out);
            }
        }
        if matches!(packet.kind, PacketKind::Hello(_)) {
            self.send_own_record(from, out);
        }
    }

    /// Merges an encoded record, unless its header shows that it is known. The sender's own record
    /// counts as an answer to a suspicion or verdict. In the LAN pool, that record is not merged if
    /// it is from a new process, which must be admitted first.
    fn handle_record(&mut self, sender: SocketAddr, bytes: &[u8], out: &mut Vec<GossipOutput>) {
        if let Some(head) = RecordHeader::decode(bytes) {
            if head.addr == sender {
                self.note_answer(SwimIdentity { addr: sender, boot: head.stamp.boot });
            }
            if self.member_list.is_known(&head) {
                return;
            }
        }
        match MemberRecord::decode(bytes) {
            // A process that took over a member's address must be admitted first.
            Some(record) if record.profile.addr == sender && self.is_new_start(&record) => {
                self.note_restart(&record);
            }
            Some(record) => self.merge_record(&record, out),
            None => self.invalid_messages += 1,
        }
    }

    /// Tells whether a record of the LAN pool is from a later process than any that is known at its
    /// address; also `true` if none is known there. Always `false` in the WAN pool.
    fn is_new_start(&self, record: &MemberRecord) -> bool {
        let SwimIdentity { addr, boot } = record.identity();
        let is_old = |known| boot <= known || is_same_process(boot, known);
        self.config.scope == PoolScope::Lan
            && !self.member_list.known_boot(addr).is_some_and(is_old)
    }

    /// Merges a record and spreads it if it is new.
    pub(super) fn merge_record(&mut self, record: &MemberRecord, out: &mut Vec<GossipOutput>) {
        if let Some(key) = self.accept_record(record, out) {
            self.queue_record(&key, out);
        }
    }

    /// Merges a record and reports the changes, but does not queue it for gossip. Returns the
    /// member's name; `None` if the record is stale, is rejected, or is about this node, which then
    /// refutes it.
    fn accept_record(
        &mut self,
        record: &MemberRecord,
        out: &mut Vec<GossipOutput>,
    ) -> Option<String> {
        let mut dropped = self.member_list.remove_superseded(record, self.now);
        dropped.extend(self.member_list.make_room(record));
        self.report_dropped(dropped, out);

        match self.member_list.accept(record, self.now) {
            RecordOutcome::Stale => None,
            RecordOutcome::Own => {
                self.refute(record.stamp, out);
                None
            }
            RecordOutcome::Rejected(reason) => {
                self.report_rejected(&record.profile, reason, out);
                None
            }
            RecordOutcome::ClusterConflict(conflict) => {
                if self.member_list.add_cluster_conflict(conflict.clone(), record.stamp) {
                    out.push(GossipOutput::Event(GossipEvent::ClusterConflict(conflict)));
                }
                None
            }
            RecordOutcome::Accepted { key, displaced } => {
                let resolved = self.member_list.remove_cluster_conflict(record.profile.addr);
                out.extend(resolved.map(|conflict| {
                    GossipOutput::Event(GossipEvent::ClusterConflictResolved(conflict))
                }));

                self.update_swim(record.profile.addr, record.stamp, out);
                self.update_status(&key, out);
                if let Some(displaced) = displaced {
                    self.update_status(&displaced, out);
                }
                Some(key)
            }
        }
    }

    /// Passes a member's boot number or leave state to SWIM: a new process is probed, a member that
    /// left voluntarily is marked as down. A forced leave is not passed on.
    fn update_swim(&mut self, addr: SocketAddr, stamp: Stamp, out: &mut Vec<GossipOutput>) {
        let peer = self.member_list.peer(addr);
        let later = peer.is_none_or(|peer| peer.boot < stamp.boot);
        let current = peer.is_some_and(|peer| peer.active && peer.boot <= stamp.boot);
        // Only the record of a left member is spread. SWIM's down message would be faster and look
        // like a failure.
        let (state, rebroadcast) = match stamp.leave_state {
            LeaveState::Stays if later => (foca::State::Alive, true),
            LeaveState::Left if current => (foca::State::Down, false),
            LeaveState::Stays | LeaveState::Left | LeaveState::Forced | LeaveState::Pruned => {
                return;
            }
        };
        if addr != self.swim.me().addr {
            self.swim.apply([swim::new_member(addr, stamp.boot, 0, state)], rebroadcast);
            self.apply_swim_effects(PacketKind::Plain, out);
        }
    }

    /// Reports a rejected node, unless the member list still remembers a rejection of its address.
    pub(super) fn report_rejected(
        &mut self,
        profile: &MemberProfile,
        reason: JoinRejection,
        out: &mut Vec<GossipOutput>,
    ) {
        if self.member_list.note_rejected(profile.addr) {
            let profile = profile.clone();
            out.push(GossipOutput::Event(GossipEvent::Rejected { profile, reason }));
        }
    }

    /// Refutes a record about this node that was written by another node or a previous run. `stamp`
    /// is that record's stamp. If its boot number is higher than this node's, this node continues
    /// with the boot number after it.
    fn refute(&mut self, stamp: Stamp, out: &mut Vec<GossipOutput>) {
        let own = self.member_list.me().stamp;
        if stamp.boot > own.boot {
            // Fails only for an unchanged identity, and this boot number is higher.
            let _later = self.swim.change_identity(stamp.boot.saturating_add(1));
            self.rewrite_own_record(Stamp::first(self.swim.me().boot), out);
            self.apply_swim_effects(PacketKind::Plain, out);
        } else {
            self.rewrite_own_record(stamp.next(LeaveState::Stays), out);
        }
    }

    /// Sends a joining node at most 12 records: first this node, then the live servers, and last
    /// any earlier record with the joining node's address. `reached` is the address that its
    /// `Hello` was sent to.
    pub(super) fn send_welcome(
        &mut self,
        to: SocketAddr,
        reached: SocketAddr,
        out: &mut Vec<GossipOutput>,
    ) {
        let me = self.member_list.me().record();
        // The joining node must refute the record of its previous run.
        let earlier = self.member_list.at(to).filter(|entry| !entry.is_live_server());
        let servers_max = WELCOME_RECORDS_MAX - 1 - usize::from(earlier.is_some());
        let others = self.member_list.other_servers().take(servers_max).chain(earlier);
        let records = iter::once(me).chain(others.map(MemberEntry::record));
        self.send_records(to, PacketKind::Welcome(reached), records, out);
    }

    fn handle_seed_answer(&mut self, reached: SocketAddr, out: &mut Vec<GossipOutput>) {
        if self.seeds.remove(&reached).is_some() {
            out.push(GossipOutput::Event(GossipEvent::SeedAnswered(reached)));
        }
    }

    /// Merges the full state of another member. In the LAN pool, `state` is the answer of a server:
    /// either a rejection, or a state with which the server has admitted this node. A malformed
    /// state is counted as an invalid message.
    pub(super) fn sync(&mut self, state: &[u8], out: &mut Vec<GossipOutput>) {
        if let Some(reason) =
            state::decode_rejection(state).filter(|_| self.config.scope == PoolScope::Lan)
        {
            return self.handle_rejection(reason, out);
        }
        let merged = state::decode(state).and_then(|answer| {
            self.rejected_until = None;
            self.pulls.is_unanswered = false;
            self.merge_answer(answer, out)
        });
        self.invalid_messages += u64::from(merged.is_err());
    }

    /// Merges the full state of a member with the role `sender`, and spreads the changes unless
    /// there are too many ([`REBROADCAST_MAX`]) or this node waits for the member list. In the LAN
    /// pool, a server's state also removes known members that duplicate a node that started
    /// earlier.
    pub(super) fn merge_state(
        &mut self,
        read: state::DecodedState,
        sender: NodeRole,
        out: &mut Vec<GossipOutput>,
    ) {
        let state::DecodedState { entries, removals, unreadable, first_error, .. } = read;
        self.pulls.synced = true;
        if unreadable > 0 {
            out.push(GossipOutput::Event(GossipEvent::Unreadable {
                records: unreadable,
                first_error,
            }));
        }
        self.merge_removals(removals, out);

        // Process left members first, so that they are not reported as failed.
        let (present, departed): (Vec<_>, Vec<_>) = entries
            .into_iter()
            .partition(|entry| entry.record.stamp.leave_state == LeaveState::Stays);

        let me = self.swim.me();
        let addrs = present.iter().chain(&departed).map(|entry| entry.record.profile.addr);
        let known = self.swim.members_at(addrs);
        let departed_addrs: BTreeSet<SocketAddr> =
            departed.iter().map(|entry| entry.record.profile.addr).collect();
        let updates: Vec<_> = present
            .iter()
            .chain(&departed)
            .filter_map(|entry| entry.swim.as_ref()?.to_member(entry.record.profile.addr))
            // Ignore previous runs of this node; a suspicion of the current one is refuted.
            .filter(|member| member.id().addr != me.addr || *member.id() == me)
            .filter(|member| known.get(&member.id().addr) != Some(member))
            .collect();

        let rebroadcast = updates.len() <= REBROADCAST_MAX && !self.awaits_list();
        for entry in departed {
            self.merge_entry(entry, rebroadcast, out);
        }

        let (verdicts, updates): (Vec<_>, Vec<_>) = updates.into_iter().partition(|update| {
            !departed_addrs.contains(&update.id().addr) && self.is_doubtful(update)
        });
        self.swim.apply(updates, rebroadcast);
        self.apply_swim_effects(PacketKind::Plain, out);
        for verdict in verdicts {
            self.check_verdict(verdict, rebroadcast, out);
        }

        for entry in present {
            if sender == NodeRole::Server && !self.member_list.has_record(&entry.record) {
                // A server's state settles conflicts between duplicates: the node that started
                // first stays.
                let duplicates = self.member_list.drop_duplicates(&entry.record);
                self.report_dropped(duplicates, out);
            }
            self.merge_entry(entry, rebroadcast, out);
        }

        self.report_joined_seeds(out);
    }

    /// Merges the record and the time of reaping of one entry of a full state, but not its SWIM
    /// state. Skips a member that has been silent for `reap_after`, unless its datacenter is lost.
    /// `rebroadcast` spreads a new record.
    fn merge_entry(&mut self, entry: StateEntry, rebroadcast: bool, out: &mut Vec<GossipOutput>) {
        let silent = entry.silent_secs.map(Duration::from_secs);
        let is_lost = || {
            entry.record.stamp.leave_state == LeaveState::Stays
                && self.member_list.live_datacenters().all(|dc| *dc != entry.record.profile.dc)
        };
        if silent.is_some_and(|silent| silent >= self.config.reap_after) && !is_lost() {
            return;
        }
        // Departed members must not displace each other with every pull.
        if silent.is_some() && !self.member_list.has_room_for(&entry.record.profile) {
            return;
        }

        if !self.member_list.has_record(&entry.record) {
            let accepted = self.accept_record(&entry.record, out);
            if let Some(key) = accepted.filter(|_| rebroadcast) {
                self.queue_record(&key, out);
            }
        }

        if let Some(silent) = silent {
            // The time until reaping counts from when the sender saw the member go silent.
            // Otherwise each new node would keep the member for the full time again.
            let key = self.config.scope.key(&entry.record.profile);
            let reap_at = self.now + self.config.reap_after.saturating_sub(silent);
            self.member_list.reap_no_later(&key, reap_at);
        }
    }
}
