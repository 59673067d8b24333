//! How a node joins the LAN pool, and which packets its members accept.
//!
//! Members are identified by address and boot number; a restarted process must be admitted again.
//! A packet of a non-member can't add a member: this node answers join requests, probes and requests
//! for its record, but only merges records about known members. Servers that it learns from
//! non-members become contacts: it calls them over the server link, where they authenticate, and
//! merges their state ([`super::admission`]).
//!
//! A server can reject this node, also after it has joined, if another node took its name during a
//! partition. This node then resets its membership, so that it does not act under a name of another
//! node, and retries every few seconds.

use std::{net::SocketAddr, ops::Range, time::Duration};

use primitives::{backoff::Backoff, hash::rank, overflow::count_overflow};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    GossipEngine, GossipEvent, GossipOutput, JoinRejection,
    broadcast_queue::BroadcastQueue,
    comparison::Comparisons,
    identity::SwimIdentity,
    member_list::{MemberEntry, MemberList},
    packet::{GossipPacket, PacketBuilder, PacketKind},
    periodic::PULL_RETRY,
    record::{MemberRecord, Stamp},
    swim::{self, Swim},
    timers::jittered,
    verdicts::Verdicts,
};
use crate::member::{MemberProfile, NodeRole};

/// Maximum number of contacts: as many servers as one `Welcome` response can contain. A further
/// server displaces the contact with the most failed calls.
const CONTACTS_MAX: usize = 12;

/// Number of calls after which a contact is dropped, if this node knows another live member.
const CALLS_MAX: u8 = 3;

/// Delay after a call, by the number of calls to that contact. It starts short, because a server
/// that is starting responds soon. A node that a busy server has asked to wait always uses the
/// longest delay.
const CALL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));

/// Delay after a rejection: short, so that the node joins soon after the cause is fixed.
const REJECTED_CALL_INTERVAL: Duration = Duration::from_secs(5);

/// How long this node counts as rejected after a server's last rejection, unless a server admits
/// it. Meanwhile it admits no nodes itself and does not answer probes of non-members.
const OWN_REJECTION_TTL: Duration = Duration::from_secs(30);

/// Delay before a client calls a restarted server, if it knows another live server. That other
/// server usually brings the restarted one back into the pool first. Without one, clients call at
/// once, because only they can send it the member list.
const RESTART_DELAY: Range<Duration> = Duration::from_millis(500)..Duration::from_secs(2);

/// An address to join through.
#[derive(Debug, Clone)]
pub(super) struct JoinSeed {
    /// Remaining attempts. They only count down while this node knows another live member.
    pub(super) tries: u8,
    /// The node that responded. The address counts as joined when that node is a member.
    pub(super) answered: Option<SwimIdentity>,
    /// Name of the server that responded from another LAN segment. The address counts as joined
    /// when that server is a live member of this segment.
    pub(super) server_in_other_segment: Option<String>,
}

/// A server that this node has heard of but does not know as a member, and calls for admission.
#[derive(Debug)]
pub(super) struct ServerContact {
    profile: MemberProfile,
    /// Boot number of the server; `None` if it is only known from another segment, where it has
    /// another address and boot number.
    boot: Option<u64>,
    /// Earliest time of the first call.
    not_before: Duration,
    calls: u8,
    /// Number of calls for which the connection failed. Contacts with fewer failures are called
    /// first.
    failures: u8,
}

impl GossipEngine {
    /// Tells whether a packet was sent by a member. For a packet without a SWIM message, the source
    /// address must be that of another member that has not failed or left.
    pub(super) fn is_from_member(&self, from: SocketAddr, packet: &GossipPacket<'_>) -> bool {
        match swim::sender(packet.swim) {
            Some(sender) => self.member_list.is_member(sender),
            None => self.member_list.responds(from),
        }
    }

    /// Handles a packet from a non-member without adding the sender to the members. On a server, a
    /// client's `Hello` also enters the client in the queue for admission.
    pub(super) fn handle_non_member(
        &mut self,
        from: SocketAddr,
        packet: &GossipPacket<'_>,
        out: &mut Vec<GossipOutput>,
    ) {
        self.correct_outdated_sender(from, packet.swim, out);

        match packet.kind {
            PacketKind::Hello(reached) => {
                let sender = packet.records.first().and_then(|bytes| MemberRecord::decode(bytes));
                sender.iter().for_each(|sender| self.note_restart(sender));
                if let Some(client) =
                    sender.filter(|record| record.profile.role == NodeRole::Client)
                {
                    self.enqueue(SwimIdentity { addr: from, ..client.identity() }, out);
                }
                self.send_welcome(from, reached, out);
            }
            PacketKind::Wait { seconds } => self.wait_for_turn(from, seconds, out),
            PacketKind::Welcome(reached) => self.handle_welcome(reached, packet, out),
            PacketKind::Who => self.send_own_record(from, out),
            PacketKind::Verify(_) | PacketKind::Silent(_) => {}
            PacketKind::Plain => {
                if self.swim.is_outdated(packet.swim) {
                    // The sender still addresses this node's previous process. The new record tells
                    // it about the restart, after which this node may need its member list.
                    self.send_own_record(from, out);
                }

                if let Some(ack) =
                    self.swim.acknowledge(packet.swim).filter(|_| !self.is_rejected())
                {
                    // Respond, so that a member that was just admitted by another server does not
                    // mark this node as failed.
                    let len_max = self.config.packet_len_max;
                    let data =
                        PacketBuilder::new(self.pool, PacketKind::Plain, &ack, len_max).finish();
                    out.push(GossipOutput::Send { to: from, data });
                    self.note_missed_updates();
                }

                // Behind NAT, members send from unknown addresses, so records about known members
                // are merged even from such a packet.
                for record in packet.records.iter().filter_map(|bytes| MemberRecord::decode(bytes))
                {
                    if self.member_list.is_member(record.identity()) {
                        self.merge_record(&record, out);
                    }
                }
            }
        }
    }

    /// Adds the servers in a non-member's `Welcome` to the contacts, and calls one if a call is
    /// due. `reached` is the address to which the `Hello` was sent. The packet is ignored unless
    /// that is an address to join through or a known address, such as that of a failed member.
    fn handle_welcome(
        &mut self,
        reached: SocketAddr,
        packet: &GossipPacket<'_>,
        out: &mut Vec<GossipOutput>,
    ) {
        if !self.seeds.contains_key(&reached) && self.member_list.known_boot(reached).is_none() {
            return;
        }
        let records: Vec<_> =
            packet.records.iter().filter_map(|bytes| MemberRecord::decode(bytes)).collect();
        if let Some((seed, sender)) = self.seeds.get_mut(&reached).zip(records.first()) {
            seed.answered = Some(sender.identity());
        }
        for record in &records {
            self.add_contact(record, Duration::ZERO);
        }
        self.call_contacts(out);
        self.report_joined_seeds(out);
    }

    /// On a client, adds the sender to the contacts if it is a server that has restarted or is new,
    /// in case no other server brings it into the pool ([`RESTART_DELAY`]).
    pub(super) fn note_restart(&mut self, sender: &MemberRecord) {
        if self.own_profile().role == NodeRole::Server {
            return;
        }
        let is_other = |server: &MemberEntry| server.member.profile.addr != sender.profile.addr;
        let has_server = self.member_list.other_servers().any(is_other);
        let delay = if has_server { self.rng.random_range(RESTART_DELAY) } else { Duration::ZERO };
        self.add_contact(sender, delay);
    }

    /// Adds a server to the contacts, unless it is a member; see `insert_contact` for the other
    /// conditions. `delay` is the minimum time until the first call.
    pub(super) fn add_contact(&mut self, record: &MemberRecord, delay: Duration) {
        if !self.member_list.is_member(record.identity()) {
            self.insert_contact(record.profile.clone(), Some(record.stamp.boot), delay);
        }
    }

    /// Adds another server of this datacenter to the contacts, if it has a link address and there
    /// is room. Without a boot number, its address is that of another segment. `delay` is the
    /// minimum time until the first call; a known contact with the same boot number stays
    /// unchanged.
    pub(super) fn insert_contact(
        &mut self,
        profile: MemberProfile,
        boot: Option<u64>,
        delay: Duration,
    ) {
        let addr = profile.addr;
        let is_callable = self.config.scope.supports_pull(&profile)
            && profile.dc == self.own_profile().dc
            && addr != self.own_profile().addr;
        let known = self.contacts.get(&addr);
        if !is_callable || known.is_some_and(|known| known.boot == boot) {
            return;
        }

        if known.is_none() && self.contacts.len() >= CONTACTS_MAX {
            count_overflow("server_contacts");
            // An isolated node never gives up on its contacts, even if they were replaced long ago.
            let called = self.contacts.iter().filter(|(_, contact)| contact.calls > 0);
            let worst = called.max_by_key(|(_, contact)| (contact.failures, contact.calls));
            let Some((&worst, _)) = worst else { return };
            self.contacts.remove(&worst);
        }

        let not_before = self.now + delay;
        let contact = ServerContact { profile, boot, not_before, calls: 0, failures: 0 };
        self.contacts.insert(addr, contact);
    }

    /// Notes a failed call, so that reachable contacts are called first.
    pub(super) fn note_failed_call(&mut self, addr: SocketAddr) {
        if let Some(contact) = self.contacts.get_mut(&addr) {
            contact.failures = contact.failures.saturating_add(1);
        }
    }

    /// Drops the contacts that have become members or have used up their calls. Then, if a call is
    /// due, calls one contact for admission: the one with the fewest failures, then fewest calls.
    pub(super) fn call_contacts(&mut self, out: &mut Vec<GossipOutput>) {
        let member_list = &self.member_list;
        let is_alone = self.swim.is_alone();
        let scope = self.config.scope;
        self.contacts.retain(|addr, contact| {
            let is_member = match contact.boot {
                Some(boot) => member_list.is_member(SwimIdentity { addr: *addr, boot }),
                None => member_list.get(&scope.key(&contact.profile)).is_some(),
            };
            !is_member && (is_alone || contact.calls < CALLS_MAX)
        });

        if self.now < self.next_call {
            return;
        }

        let is_queued = self.is_queued();
        let due = self.contacts.values_mut().filter(|contact| contact.not_before <= self.now);
        // Ties go to the preferred server, because the agent needs a connection to it anyway.
        let best = due.min_by_key(|contact| {
            (contact.failures, contact.calls, rank(self.seed, contact.profile.name.as_str()))
        });

        if let Some(contact) = best {
            contact.calls = contact.calls.saturating_add(1);
            // Servers that queue nodes are busy, and take longer to respond.
            let interval = if is_queued {
                CALL_BACKOFF.max()
            } else {
                CALL_BACKOFF.delay(contact.calls.into())
            };
            out.push(GossipOutput::Pull { from: contact.profile.clone() });
            self.next_call = self.now + jittered(interval, &mut self.rng);

            // The call counts as a pull. Another one follows soon, because gossip misses some nodes
            // when many join at the same time.
            let next_pull = self.now + jittered(PULL_RETRY, &mut self.rng);
            self.pulls.next = self.pulls.next.max(next_pull);
            self.pulls.last = self.now;
        }
    }

    /// Reports addresses to join through whose nodes are live members now, and stops contacting
    /// them.
    pub(super) fn report_joined_seeds(&mut self, out: &mut Vec<GossipOutput>) {
        let member_list = &self.member_list;
        let is_joined = |seed: &JoinSeed| {
            let joined_there = seed
                .answered
                .is_some_and(|node| member_list.is_member(node) && member_list.responds(node.addr));
            let server = seed.server_in_other_segment.as_ref().and_then(|key| member_list.get(key));
            joined_there || server.is_some_and(|server| server.member.is_alive())
        };
        let joined = self.seeds.extract_if(.., |_, seed| is_joined(seed));
        out.extend(joined.map(|(addr, _)| GossipOutput::Event(GossipEvent::SeedAnswered(addr))));
    }

    pub(super) fn is_rejected(&self) -> bool {
        self.rejected_until.is_some_and(|until| self.now < until)
    }

    /// Handles the rejection of this node by a server: reports it, resets the membership if other
    /// members are known, and keeps the live servers as contacts to call again after a few seconds.
    pub(super) fn handle_rejection(&mut self, reason: String, out: &mut Vec<GossipOutput>) {
        let profile = self.own_profile().clone();
        let reason = JoinRejection::ByServer(reason);
        out.push(GossipOutput::Event(GossipEvent::Rejected { profile, reason }));
        self.rejected_until = Some(self.now + OWN_REJECTION_TTL);
        self.next_call = self.now + jittered(REJECTED_CALL_INTERVAL, &mut self.rng);
        let servers = self.member_list.other_servers().map(|server| server.member.profile.addr);
        let servers: Vec<MemberRecord> =
            servers.filter_map(|addr| self.member_list.latest(addr)).collect();
        if self.member_list.entries().nth(1).is_some() {
            self.reset_membership();
        }
        for server in &servers {
            self.add_contact(server, Duration::ZERO);
        }
    }

    /// Forgets all other members, without reporting events for them. Takes the next boot number, so
    /// that verdicts about the previous boot number do not apply when this node is admitted again.
    fn reset_membership(&mut self) {
        let me = self.swim.me();
        let identity = SwimIdentity { boot: me.boot.saturating_add(1), ..me };
        let record = MemberRecord {
            stamp: Stamp::first(identity.boot),
            profile: self.own_profile().clone(),
        };
        self.swim_generation += 1;
        self.swim = Swim::new(&self.config, identity, SmallRng::from_rng(&mut self.rng));
        self.member_list = MemberList::new(self.config.scope, self.config.reap_after, record);
        self.broadcast_queue = BroadcastQueue::default();
        self.comparisons = Comparisons::default();
        self.verdicts = Verdicts::default();
        self.joined = false;
    }

    fn own_profile(&self) -> &MemberProfile {
        &self.member_list.me().member.profile
    }
}
