//! Gossip engine of the LAN pool and the WAN pool: discovers members and detects failures.
//!
//! Failure detection is SWIM with suspicion and incarnations (Das, Gupta, Motivala 2002),
//! implemented by foca. In addition, members spread their [`MemberProfile`]s; the newest version
//! wins. A driver feeds a [`GossipEngine`] with packets, timers and requests ([`GossipInput`]) and
//! carries out its [`GossipOutput`]s: it sends packets, schedules timers, reports events and pulls
//! full states.
//!
//! ```text
//! joiner                                      member
//!   | Hello(address) + own profile  ------->    |   every second until a member responds
//!   | <-------  Welcome + profiles of servers   |
//!   | Pull (over the server link)   ------->    |   admission, member list; every 30 s
//! ```
//!
//! In the LAN pool, a node becomes a member when a server has admitted it over the server link
//! ([`admission`]); packets of non-members are not trusted ([`joining`]). In the WAN pool, packets
//! travel over connections that authenticate both sides.
//!
//! A lost packet is compensated by the next one, a missing profile by a request for it or by a
//! pull. A node that was wrongly marked as failed rejoins with a higher boot number, and others check
//! such a verdict before they accept it ([`verdicts`]). Partitions
//! heal because members keep contacting failed ones. Malformed messages are counted and ignored.
//! The engine reads no clock and uses only its seed for random choices, so equal inputs give equal
//! outputs.
//!
//! A record is a member's profile with a version, its stamp. A boot number grows each time a node
//! starts or rejoins. A pull is an exchange of member lists with a server. A LAN pool is large if
//! it has more than 16 members.

mod admission;
mod broadcast_queue;
mod cluster_conflict;
mod comparison;
mod config;
mod datacenter_removal;
mod driver;
pub mod events;
mod identity;
mod join_queue;
mod joining;
mod member_list;
mod packet;
mod periodic;
mod presence;
mod receive;
mod record;
mod removal;
mod segments;
mod state;
mod suspicion;
mod swim;
mod timers;
mod verdicts;

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use bytes::Bytes;
use foca::OwnedNotification as Notice;
use rand::{SeedableRng, rngs::SmallRng};

use self::{
    admission::RejectedNodes,
    broadcast_queue::BroadcastQueue,
    comparison::{Comparisons, ListSummary},
    identity::SwimIdentity,
    join_queue::JoinQueue,
    joining::{JoinSeed, ServerContact},
    member_list::{MemberEntry, MemberList},
    packet::{PacketBuilder, PacketKind, PoolHash},
    periodic::{ForcedLeave, PullSchedule},
    record::{LeaveState, MemberRecord, Stamp},
    suspicion::Suspicions,
    swim::{Swim, SwimEffect, SwimTimer},
    verdicts::Verdicts,
};
pub use self::{
    admission::{JoinRejection, NotJoined, PeerCredentials},
    cluster_conflict::ClusterConflict,
    config::{GossipConfig, PoolScope, SMALL_POOL_MAX},
    driver::{Actions, Driver},
    presence::MemberPresence,
    removal::{DatacenterRemoval, REMOVALS_MAX},
    timers::Timers,
};
use crate::{
    Datacenter,
    member::{MemberProfile, MemberStatus, PoolMember},
};

/// Input of a gossip engine.
#[derive(Debug, Clone)]
pub enum GossipInput {
    /// The driver is ready to send. Must be passed once, before all other inputs except
    /// `KnownRemovals`.
    Start,
    /// A packet was received.
    Packet { from: SocketAddr, data: Bytes },
    /// A packet was received that anybody may have sent. It can only ask for the servers, or name
    /// them.
    UntrustedPacket { from: SocketAddr, data: Bytes },
    /// A scheduled timer has fired.
    Timer(GossipTimer),
    /// Join the pool through these addresses. Each is contacted every second until it responds.
    /// Once this node knows another live member, it gives up on the rest after about ten attempts.
    Join(Vec<SocketAddr>),
    /// Servers of the datacenter that are known from another LAN segment. This node asks them for
    /// admission, unless they are already members of its own segment.
    ServersOfOtherSegment(Vec<MemberProfile>),
    /// Full state from a server. In the LAN pool, it can also be a part of the state or a
    /// rejection, see [`GossipEngine::admit`].
    Sync(Bytes),
    /// Leave the pool. The engine sends packets for another three gossip intervals (LAN: 0.6 s,
    /// WAN: 1.5 s); then the driver can stop.
    Leave,
    /// Mark a failed member as left. A member that responds is listed as leaving until it refutes
    /// that.
    ForceLeave {
        /// Name in the pool: node name (LAN) or `node.dc` (WAN).
        name: String,
        /// Whether to drop the member from the member lists instead of listing it as left.
        prune: bool,
    },
    /// Remove a datacenter from the federation, or lift its removal (WAN).
    Removal(DatacenterRemoval),
    /// Removals that were known before this node started (WAN).
    KnownRemovals(Vec<DatacenterRemoval>),
    /// This node's profile has changed. Name, ID, datacenter, segment and address must stay the
    /// same; otherwise the input is ignored.
    Update(MemberProfile),
    /// The connection to this address closed or could not be opened. A member there is suspected at
    /// once. If this node seeks admission from a server there, it tries the other servers first.
    PathDown(SocketAddr),
    /// A connection to this address was opened. A failed member there is contacted at once. In a
    /// large LAN pool, this node pulls the state of the member there instead.
    PathUp(SocketAddr),
}

/// Action that the driver must carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GossipOutput {
    Send {
        to: SocketAddr,
        data: Bytes,
    },
    /// Pass [`GossipInput::Timer`] back after this time. Timers for the same time fire in the order
    /// in which they were scheduled.
    Schedule {
        after: Duration,
        timer: GossipTimer,
    },
    Event(GossipEvent),
    /// Send this node's state (LAN: its admission request) to this member over its link, and pass
    /// the response back as [`GossipInput::Sync`].
    Pull {
        /// Always a server. In the LAN pool, its profile has a link address.
        from: MemberProfile,
    },
}

/// Membership event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GossipEvent {
    /// A member is alive that was unknown, had failed or had left.
    Joined(PoolMember),
    /// A member has changed its profile, has started to leave, or was leaving and is alive again.
    Updated(PoolMember),
    /// A member stopped responding.
    Failed(PoolMember),
    /// A member left, or a failed member was forced to leave.
    Left(PoolMember),
    /// A member was removed from the member list: it was failed or left for long enough, or was
    /// pruned. Even a live member is removed if it loses a conflict or its datacenter is removed.
    Reaped(PoolMember),
    /// A datacenter was removed from the federation, or its removal was lifted.
    Removal(DatacenterRemoval),
    /// A server was rejected because another cluster uses its datacenter name. Reported once.
    ClusterConflict(ClusterConflict),
    /// A server that was rejected for its cluster has disappeared or can join now.
    ClusterConflictResolved(ClusterConflict),
    /// The first other member was found, since the start or since a rejection reset the membership.
    JoinedPool,
    /// An address of [`GossipInput::Join`] responded. In the LAN pool, this is only reported once
    /// the node that responded is known as a member.
    SeedAnswered(SocketAddr),
    /// A full state contained records that this version can't read; they were skipped.
    Unreadable { records: usize, first_error: String },
    /// A node was rejected. Repeated rejections of another node are usually not reported; each
    /// rejection of this node is.
    Rejected { profile: MemberProfile, reason: JoinRejection },
}

/// Timer of a gossip engine; opaque to drivers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipTimer(TimerCause);

#[derive(Debug, Clone, PartialEq, Eq)]
enum TimerCause {
    /// Timer of SWIM and the generation of the SWIM state that it belongs to.
    Swim(u32, SwimTimer),
    /// Runs the periodic tasks once per second.
    Periodic,
    /// Sends queued profiles.
    Broadcast,
    /// Repeats the announcement that this node left.
    LeaveBroadcast {
        /// Number of announcements that are still to be sent, including this one.
        rounds: u8,
    },
    /// The time has passed in which a member whose connection closed could refute the suspicion.
    SuspicionTimeout {
        suspect: SwimIdentity,
        /// The incarnation that was suspected. The member refutes with a higher one.
        incarnation: u16,
    },
    /// In a small LAN pool: tells a member again that it is suspected, unless it has refuted or failed.
    SuspicionReminder { suspect: SwimIdentity, incarnation: u16 },
    /// In a large LAN pool: ends a suspicion that is refuted or has expired, or else asks the
    /// suspect and other members again.
    SuspicionCheck(SwimIdentity),
    /// This node has probed the suspect at this address for other members, and the time to answer
    /// is over. Without an answer, this node confirms their suspicion, unless it is slow itself.
    VerificationTimeout(SocketAddr),
    /// Asks a member again that another node has marked as failed, or accepts that verdict.
    VerdictCheck(SwimIdentity),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EnginePhase {
    /// Joining or in the pool.
    Active,
    /// The node has left. It ignores all inputs except the timer that repeats its announcement.
    Left,
}

/// Gossip state of one node.
pub struct GossipEngine {
    config: GossipConfig,
    /// Marks the packets of this pool. Packets with another hash are not merged.
    pool: PoolHash,
    phase: EnginePhase,
    /// Time of the current input. All points in time in the engine are on this clock.
    now: Duration,
    swim: Swim,
    suspicions: Suspicions,
    verdicts: Verdicts,
    member_list: MemberList,
    broadcast_queue: BroadcastQueue,
    /// Whether a [`TimerCause::Broadcast`] timer is scheduled.
    broadcast_scheduled: bool,
    rng: SmallRng,
    /// Ranks the servers for this node ([`primitives::hash::rank`]), so that it always prefers the same
    /// server, while different nodes prefer different ones.
    seed: u64,
    /// Incremented when a rejection makes this node replace its SWIM state, so that the timers of
    /// the previous state are ignored.
    swim_generation: u32,
    /// Addresses to join through.
    seeds: BTreeMap<SocketAddr, JoinSeed>,
    /// Servers to call for admission, by address.
    contacts: BTreeMap<SocketAddr, ServerContact>,
    /// Earliest time of the next call to any of the `contacts`.
    next_call: Duration,
    /// Until when a server's rejection of this node applies; `None` if there was none, or if a
    /// server has admitted this node since.
    rejected_until: Option<Duration>,
    rejections: RejectedNodes,
    pulls: PullSchedule,
    comparisons: Comparisons,
    join_queue: JoinQueue,
    next_reconnect: Duration,
    next_reap: Duration,
    /// Members that this node has recently forced to leave, by name.
    forced_leaves: BTreeMap<String, ForcedLeave>,
    /// Whether [`GossipEvent::JoinedPool`] was reported for the current membership.
    joined: bool,
    invalid_messages: u64,
}

impl GossipEngine {
    /// Creates the engine of a node with the profile `me`.
    ///
    /// `boot` must be higher at every start of the node, such as the milliseconds since 1970.
    /// `seed` determines all random choices.
    pub fn new(config: GossipConfig, me: MemberProfile, boot: u64, seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let identity = SwimIdentity { addr: me.addr, boot };
        let swim = Swim::new(&config, identity, SmallRng::from_rng(&mut rng));
        let pool = PoolHash::new(config.scope, &me);
        let record = MemberRecord { stamp: Stamp::first(boot), profile: me };
        let member_list = MemberList::new(config.scope, config.reap_after, record);

        Self {
            pool,
            phase: EnginePhase::Active,
            now: Duration::ZERO,
            swim,
            suspicions: Suspicions::default(),
            verdicts: Verdicts::default(),
            member_list,
            broadcast_queue: BroadcastQueue::default(),
            broadcast_scheduled: false,
            rng,
            seed,
            swim_generation: 0,
            seeds: BTreeMap::new(),
            contacts: BTreeMap::new(),
            next_call: Duration::ZERO,
            rejected_until: None,
            rejections: RejectedNodes::default(),
            pulls: PullSchedule::default(),
            comparisons: Comparisons::default(),
            join_queue: JoinQueue::default(),
            next_reconnect: Duration::ZERO,
            next_reap: Duration::ZERO,
            forced_leaves: BTreeMap::new(),
            joined: false,
            invalid_messages: 0,
            config,
        }
    }

    /// Handles an input and appends the resulting actions to `out`. `now` is the time since any
    /// fixed moment and must never decrease. After `Leave`, all inputs are ignored except the timer
    /// that repeats the announcement.
    pub fn handle(&mut self, now: Duration, input: GossipInput, out: &mut Vec<GossipOutput>) {
        self.now = now;
        match (self.phase, input) {
            (_, GossipInput::Timer(GossipTimer(TimerCause::LeaveBroadcast { rounds }))) => {
                self.announce_leave(rounds, out)
            }
            (EnginePhase::Left, _) => {}
            (_, GossipInput::Start) => self.start(out),
            (_, GossipInput::Packet { from, data }) => self.handle_packet(from, &data, out),
            (_, GossipInput::UntrustedPacket { from, data }) => {
                self.handle_untrusted_packet(from, &data, out)
            }
            (_, GossipInput::Timer(GossipTimer(cause))) => self.handle_timer(cause, out),
            (_, GossipInput::Join(addrs)) => self.join(addrs, out),
            (_, GossipInput::ServersOfOtherSegment(servers)) => {
                self.call_servers_of_other_segment(servers, out)
            }
            (_, GossipInput::Sync(state)) => self.sync(&state, out),
            (_, GossipInput::Leave) => self.leave(out),
            (_, GossipInput::ForceLeave { name, prune }) => self.force_leave(&name, prune, out),
            (_, GossipInput::Removal(removal)) => self.record_removal(removal, out),
            (_, GossipInput::KnownRemovals(removals)) => self.merge_removals(removals, out),
            (_, GossipInput::Update(profile)) => self.update(profile, out),
            (_, GossipInput::PathDown(addr)) => {
                self.note_failed_call(addr);
                self.path_down(addr, out);
            }
            (_, GossipInput::PathUp(addr)) => self.path_up(addr, out),
        }

        self.advance_queue(out);
    }

    pub fn me(&self) -> &MemberProfile {
        &self.member_list.me().member.profile
    }

    /// Returns the known members sorted by name, including this node and failed and left members,
    /// but not pruned ones.
    pub fn members(&self) -> impl Iterator<Item = &PoolMember> {
        self.member_list.members()
    }

    pub fn member_at(&self, addr: SocketAddr) -> Option<&PoolMember> {
        self.member_list.at(addr).map(|entry| &entry.member)
    }

    /// Returns the number of live members, including this node.
    pub fn alive(&self) -> usize {
        self.member_list.alive()
    }

    /// Returns the number of malformed packets, records and states, plus packets of other pools.
    pub fn invalid_messages(&self) -> u64 {
        self.invalid_messages
    }

    /// Returns the full state for another member's [`GossipInput::Sync`].
    pub fn export(&self) -> Bytes {
        self.export_datacenters(|_| true)
    }

    /// Returns a state with the members of some datacenters only, but with all removals.
    pub fn export_datacenters(&self, is_wanted: impl Fn(&Datacenter) -> bool) -> Bytes {
        let entries = self.member_list.entries().map(|(_, entry)| entry);
        let entries = Vec::from_iter(entries.filter(|entry| is_wanted(&entry.member.profile.dc)));
        self.encode_state(None, &entries, None)
    }

    fn encode_state(
        &self,
        summary: Option<ListSummary>,
        entries: &[&MemberEntry],
        sender: Option<SocketAddr>,
    ) -> Bytes {
        let addrs = entries.iter().map(|entry| entry.member.profile.addr);
        let mut members = self.swim.members_at(addrs);
        let me = self.swim.me();
        members.insert(me.addr, foca::Member::new(me, 0, foca::State::Alive));
        let entries = entries.iter().copied();
        let removals = self.member_list.removals();
        state::encode(
            summary,
            entries,
            sender,
            removals,
            &members,
            self.config.reap_after,
            self.now,
        )
    }

    fn handle_timer(&mut self, cause: TimerCause, out: &mut Vec<GossipOutput>) {
        match cause {
            TimerCause::Swim(
                _,
                SwimTimer::ProbeRandomMember(_)
                | SwimTimer::PeriodicAnnounce(_)
                | SwimTimer::PeriodicGossip(_),
            ) if self.awaits_list() => schedule(self.config.announce_interval, cause, out),
            TimerCause::Swim(generation, timer) if generation == self.swim_generation => {
                // A late timer can interrupt a probe; SWIM starts a new one.
                let _restarted = self.swim.handle_timer(timer);
                self.apply_swim_effects(PacketKind::Plain, out);
            }
            TimerCause::Swim(..) => {}
            TimerCause::Periodic => self.run_periodic_tasks(out),
            TimerCause::Broadcast => self.send_broadcast(out),
            TimerCause::SuspicionTimeout { suspect, incarnation } => {
                self.end_suspicion(suspect, incarnation, out)
            }
            TimerCause::SuspicionReminder { suspect, incarnation } => {
                self.remind_suspect(suspect, incarnation, out)
            }
            TimerCause::SuspicionCheck(suspect) => self.check_suspicion(suspect, out),
            TimerCause::VerificationTimeout(suspect) => self.end_verification(suspect, out),
            TimerCause::VerdictCheck(member) => self.continue_verdict(member, out),
            TimerCause::LeaveBroadcast { rounds } => self.announce_leave(rounds, out),
        }
    }

    /// Updates a member's status and reports changes. A change can start a pull or bring the next
    /// one forward.
    fn update_status(&mut self, key: &str, out: &mut Vec<GossipOutput>) {
        let Some(event) = self.member_list.update_status(key, self.now) else { return };
        self.swim.resize(&self.config, self.member_list.alive());
        let newcomer = match &event {
            GossipEvent::Joined(member) => Some(member.profile.clone()),
            _ => None,
        };
        out.push(GossipOutput::Event(event));
        self.note_membership_change();
        if let Some(profile) = newcomer {
            self.pull_if_due(&profile, out);
        }
    }

    /// Writes this node's record with a new stamp and spreads it.
    fn rewrite_own_record(&mut self, stamp: Stamp, out: &mut Vec<GossipOutput>) {
        let profile = self.member_list.me().member.profile.clone();
        self.member_list.write_own(MemberRecord { stamp, profile }, MemberStatus::Alive);
        let key = self.member_list.own_key().to_owned();
        self.queue_record(&key, out);
    }

    /// Queues a member's record for gossip. While this node is admitted but still waits for a
    /// server's member list, it only queues its own record.
    fn queue_record(&mut self, key: &str, out: &mut Vec<GossipOutput>) {
        // A node that waits for the member list knows little more than the servers, so they would
        // receive all of its gossip. It only spreads its own record.
        if self.awaits_list() && key != self.member_list.own_key() {
            return;
        }
        self.broadcast_queue.add(key, config::transmit_limit(self.member_list.alive()));
        self.schedule_broadcast(out);
    }

    /// Carries out what SWIM has requested. Its messages are sent in packets of this `kind`. Call
    /// this after passing a message, a timer or an update to SWIM.
    fn apply_swim_effects(&mut self, kind: PacketKind, out: &mut Vec<GossipOutput>) {
        while let Some(effect) = self.swim.next_effect() {
            match effect {
                SwimEffect::Send(to, message) => self.send(to, kind, &message, out),
                SwimEffect::Schedule(
                    _,
                    SwimTimer::ChangeSuspectToDown { member_id, incarnation, .. },
                ) if self.is_large() => self.start_suspicion(member_id, incarnation, out),
                SwimEffect::Schedule(after, timer) => {
                    if let SwimTimer::ChangeSuspectToDown { member_id, incarnation, .. } = timer {
                        self.schedule_reminder(member_id, incarnation, out);
                    }
                    let after = match timer {
                        SwimTimer::ProbeRandomMember(_) | SwimTimer::SendIndirectProbe { .. } => {
                            after * self.probe_factor()
                        }
                        // An announcement is answered with one packet of members. In a large pool,
                        // that packet rarely has a member that this node lacks.
                        SwimTimer::PeriodicAnnounce(_) if self.is_large() => {
                            self.config.pull_interval
                        }
                        _ => after,
                    };
                    schedule(after, TimerCause::Swim(self.swim_generation, timer), out)
                }
                SwimEffect::Notify(notification) => self.handle_notification(notification, out),
            }
        }
    }

    fn handle_notification(
        &mut self,
        notification: Notice<SwimIdentity>,
        out: &mut Vec<GossipOutput>,
    ) {
        match notification {
            Notice::MemberUp(identity) => self.update_liveness(identity, true, out),
            Notice::MemberDown(identity) => self.update_liveness(identity, false, out),
            Notice::Rename(_, identity) => {
                let active = self.member_list.responds(identity.addr);
                self.update_liveness(identity, active, out);
            }
            Notice::Rejoin(identity) => {
                // This node was marked as failed, so it has received no gossip. It needs a pull,
                // but not at once: its server may have been cut off, too.
                self.plan_pull_after_changes();
                self.rewrite_own_record(Stamp::first(identity.boot), out);
            }
            Notice::Active if !self.joined => {
                self.joined = true;
                out.push(GossipOutput::Event(GossipEvent::JoinedPool));
            }
            Notice::Active | Notice::Idle | Notice::Defunct => {}
        }
    }

    /// Records whether SWIM considers another member alive, and reports a change of its status.
    /// Drops any pending verdict about the member.
    fn update_liveness(
        &mut self,
        identity: SwimIdentity,
        active: bool,
        out: &mut Vec<GossipOutput>,
    ) {
        if identity.addr == self.swim.me().addr {
            return;
        }
        self.note_liveness_change(identity.addr);
        self.verdicts.forget(identity.addr);
        if let Some(key) = self.member_list.set_liveness(identity, active) {
            self.update_status(&key, out);
        }
    }

    /// Sends a packet with a SWIM message, which may be empty, and as many queued records as fit. A
    /// `Hello` starts with this node's own record. Sends nothing to this node's own address.
    fn send(&mut self, to: SocketAddr, kind: PacketKind, swim: &[u8], out: &mut Vec<GossipOutput>) {
        if to == self.swim.me().addr {
            return;
        }
        let mut packet = PacketBuilder::new(self.pool, kind, swim, self.config.packet_len_max);
        if let PacketKind::Hello(_) = kind {
            push(&mut packet, &self.member_list.me().record());
        }
        self.add_queued_records(&mut packet);
        out.push(GossipOutput::Send { to, data: packet.finish() });
    }

    fn add_queued_records(&mut self, packet: &mut PacketBuilder) {
        let member_list = &self.member_list;
        // A record that was removed meanwhile counts as sent.
        self.broadcast_queue
            .offer(|key| member_list.get(key).is_none_or(|entry| push(packet, &entry.record())));
    }

    /// Sends records in as many packets as necessary.
    fn send_records(
        &self,
        to: SocketAddr,
        kind: PacketKind,
        records: impl IntoIterator<Item = MemberRecord>,
        out: &mut Vec<GossipOutput>,
    ) {
        if to == self.swim.me().addr {
            return;
        }
        let begin = || PacketBuilder::new(self.pool, kind, &[], self.config.packet_len_max);
        let mut packet = begin();
        for record in records {
            if !push(&mut packet, &record) {
                let full = std::mem::replace(&mut packet, begin());
                out.push(GossipOutput::Send { to, data: full.finish() });
                push(&mut packet, &record);
            }
        }
        if !packet.has_no_records() {
            out.push(GossipOutput::Send { to, data: packet.finish() });
        }
    }

    fn send_own_record(&self, to: SocketAddr, out: &mut Vec<GossipOutput>) {
        self.send_records(to, PacketKind::Plain, [self.member_list.me().record()], out);
    }

    /// Replaces and spreads this node's profile. Ignores a profile with another name, ID,
    /// datacenter, address or segment. In the WAN pool, also removes the members of this node's
    /// datacenter whose cluster ID differs from that in the new profile.
    fn update(&mut self, profile: MemberProfile, out: &mut Vec<GossipOutput>) {
        let own = self.member_list.me();
        let old = &own.member.profile;
        let same = |new: &MemberProfile| {
            (&new.name, new.id, &new.dc, new.addr) == (&old.name, old.id, &old.dc, old.addr)
                && new.segment() == old.segment()
        };
        if !same(&profile) || *old == profile {
            return;
        }
        let stamp = own.stamp.next(LeaveState::Stays);
        self.member_list.write_own(MemberRecord { stamp, profile }, MemberStatus::Alive);
        out.push(GossipOutput::Event(GossipEvent::Updated(self.member_list.me().member.clone())));
        let dropped = self.member_list.drop_conflicting_clusters();
        self.report_dropped(dropped, out);
        let key = self.member_list.own_key().to_owned();
        self.queue_record(&key, out);
    }
}

/// Adds a record to a packet. Returns `false` if it does not fit.
fn push(packet: &mut PacketBuilder, record: &MemberRecord) -> bool {
    packet.push(&record.encode())
}

fn schedule(after: Duration, cause: TimerCause, out: &mut Vec<GossipOutput>) {
    out.push(GossipOutput::Schedule { after, timer: GossipTimer(cause) });
}
