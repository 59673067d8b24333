//! Periodic tasks of the gossip engine: joining, contacting failed members, requesting profiles,
//! pulling full states, reaping and leaving.
//!
//! A pull exchanges member lists with a server, and so repairs what gossip has missed. A large pool
//! is a LAN pool with more than 16 members. An isolated node knows no other live member. A record
//! is a member's profile with its version and whether the member has left.

use std::{net::SocketAddr, time::Duration};

use primitives::hash::rank;
use rand::{
    RngExt,
    seq::{IndexedRandom, IteratorRandom},
};

use super::{
    EnginePhase, GossipEngine, GossipEvent, GossipOutput, PoolScope, TimerCause,
    joining::JoinSeed,
    packet::{PacketBuilder, PacketKind},
    record::{LeaveState, MemberRecord},
    schedule, swim,
    timers::jittered,
};
use crate::member::{MemberProfile, MemberStatus, NodeRole};

/// Interval of the periodic tasks; also the retry interval for joining.
pub(super) const TASK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of addresses to join through. A join that would exceed it replaces the earlier
/// addresses, and its own addresses beyond the limit are ignored.
const SEEDS_MAX: usize = 64;

/// Number of rounds, one per second, after which an address to join through is given up. Rounds
/// only count while this node knows another live member, so an isolated node keeps trying.
const SEED_TRIES: u8 = 10;

/// Interval at which old failed and left members are removed.
const REAP_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of profile requests per round: all profiles of a pool with 1,000 members are
/// known after a minute, even without pulls.
const PROFILE_REQUESTS_MAX: usize = 16;

/// Interval between pulls until the first state is received. Also the minimum delay of a regular
/// pull after a call for admission. Both are jittered.
pub(super) const PULL_RETRY: Duration = Duration::from_secs(3);

/// Number of status changes since the last pull that triggers an early pull. So many updates at a
/// time don't fit into the gossip packets, and some members miss some of them.
const EARLY_PULL_CHANGES: u32 = 16;

/// Number of signs of missed updates ([`GossipEngine::note_missed_updates`]) that triggers an early
/// pull.
const EARLY_PULL_SIGNS: u32 = 3;

/// A pull because of missed updates comes no earlier after the last pull than the regular interval
/// divided by this: 5 s instead of 30 s.
const EARLY_PULL_DIVISOR: u32 = 6;

/// Number of times that a leaving node announces it, one gossip interval apart.
const LEAVE_ROUNDS: u8 = 4;

/// Number of members that receive each announcement of a leaving node. They spread it by gossip.
const LEAVE_FANOUT: usize = 8;

/// How long a forced leave is repeated if a record of the same process replaces it and the member
/// is listed as failed. Failures are usually detected within 25 seconds.
const FORCED_LEAVE_TIME: Duration = Duration::from_secs(30);

/// Number of failed members that an isolated node contacts per second.
const ISOLATED_RECONNECT_FANOUT: usize = 3;

/// A member that this node has forced to leave.
#[derive(Debug)]
pub(crate) struct ForcedLeave {
    /// Boot number of the process that was forced to leave. A restarted member is not affected.
    boot: u64,
    leave_state: LeaveState,
    /// Until when the forced leave is repeated.
    until: Duration,
}

/// Determines when to pull the next full state.
#[derive(Debug, Default)]
pub(crate) struct PullSchedule {
    /// When the next pull is due.
    pub(super) next: Duration,
    /// When the last pull, or call for admission, was started.
    pub(super) last: Duration,
    /// Signs of missed updates since the last pull.
    signs: u32,
    /// Whether a full state was received; until then pulls are repeated quickly.
    pub(super) synced: bool,
    /// Whether the last pull is still without an answer. The next one then goes to a random server
    /// instead of the preferred one.
    pub(super) is_unanswered: bool,
    /// Status changes since the last pull.
    changes: u32,
    last_change: Duration,
    /// When the latest burst of status changes is expected to have reached all servers. An earlier
    /// pull may miss a part of the burst, so another pull is made at this time.
    settled: Duration,
}

impl GossipEngine {
    pub(super) fn start(&mut self, out: &mut Vec<GossipOutput>) {
        self.next_reap = self.now + REAP_INTERVAL;
        // Nodes that start together should not stay synchronised.
        let phase = self.rng.random_range(Duration::ZERO..TASK_INTERVAL);
        schedule(phase, TimerCause::Periodic, out);
    }

    pub(super) fn run_periodic_tasks(&mut self, out: &mut Vec<GossipOutput>) {
        self.check_local_health();
        self.end_expired_wait();
        self.contact_seeds(out);
        self.call_contacts(out);
        self.reconnect_failed(out);
        self.repeat_forced_leaves(out);
        self.review_cluster_conflicts(out);
        self.request_missing_profiles(out);
        self.pull(out);
        self.reap(out);
        schedule(TASK_INTERVAL, TimerCause::Periodic, out);
    }

    pub(super) fn join(&mut self, addrs: Vec<SocketAddr>, out: &mut Vec<GossipOutput>) {
        if self.seeds.len() + addrs.len() > SEEDS_MAX {
            // The new addresses replace those that did not respond.
            self.seeds.clear();
        }
        let me = self.swim.me().addr;
        let seeds = addrs.into_iter().filter(|addr| *addr != me).take(SEEDS_MAX);
        let new = JoinSeed { tries: SEED_TRIES, answered: None, server_in_other_segment: None };
        self.seeds.extend(seeds.map(|addr| (addr, new.clone())));
        self.contact_seeds(out);
    }

    fn contact_seeds(&mut self, out: &mut Vec<GossipOutput>) {
        if !self.swim.is_alone() {
            self.seeds.retain(|_, seed| {
                seed.tries -= 1;
                seed.tries > 0
            });
        }
        // An address that responded is only contacted again if it provided no servers.
        let is_silent = |seed: &JoinSeed| {
            let has_answered = seed.answered.is_some() || seed.server_in_other_segment.is_some();
            !has_answered || self.contacts.is_empty()
        };
        let silent = self.seeds.iter().filter(|(_, seed)| is_silent(seed));
        for addr in silent.map(|(addr, _)| *addr).collect::<Vec<_>>() {
            self.announce(addr, out);
        }
    }

    /// Sends a join request to an address.
    fn announce(&mut self, addr: SocketAddr, out: &mut Vec<GossipOutput>) {
        // An announcement is short, so encoding can't fail.
        let _sent = self.swim.announce(addr);
        self.apply_swim_effects(PacketKind::Hello(addr), out);
    }

    fn reconnect_failed(&mut self, out: &mut Vec<GossipOutput>) {
        let alone = self.swim.is_alone();
        if !alone && self.now < self.next_reconnect {
            return;
        }
        self.next_reconnect = self.now + self.config.reconnect_interval;
        let amount = if alone { ISOLATED_RECONNECT_FANOUT } else { self.config.reconnect_fanout };
        let failed =
            self.member_list.others(MemberStatus::Failed).map(|member| member.profile.addr);
        for addr in failed.sample(&mut self.rng, amount) {
            self.announce(addr, out);
        }
    }

    /// Requests the records of members that are only known by address, or from an earlier process.
    /// A node that waits for the member list requests none, because the list will contain them.
    fn request_missing_profiles(&mut self, out: &mut Vec<GossipOutput>) {
        if self.awaits_list() {
            return;
        }
        let unknown = self.member_list.unknown().iter().copied();
        for to in unknown.sample(&mut self.rng, PROFILE_REQUESTS_MAX) {
            let request =
                PacketBuilder::new(self.pool, PacketKind::Who, &[], self.config.packet_len_max);
            out.push(GossipOutput::Send { to, data: request.finish() });
        }
    }

    /// Pulls the full state of a random server if a pull is due. In a large pool, a client asks its
    /// preferred server instead, to which it is connected anyway, unless the last pull got no
    /// answer.
    fn pull(&mut self, out: &mut Vec<GossipOutput>) {
        if self.now < self.pulls.next {
            return;
        }
        let scope = self.config.scope;
        let servers = self.member_list.other_servers().map(|server| &server.member.profile);
        let servers = servers.filter(|profile| scope.supports_pull(profile));
        let from = if self.is_large() && !self.is_lan_server() && !self.pulls.is_unanswered {
            servers.min_by_key(|server| rank(self.seed, server.name.as_str())).cloned()
        } else {
            servers.choose(&mut self.rng).cloned()
        };
        if let Some(from) = from {
            self.pull_from(from, out);
        }
    }

    /// Pulls from a new member if it is a server and a pull is due: a joining node pulls from the
    /// first server that it finds.
    pub(super) fn pull_if_due(&mut self, from: &MemberProfile, out: &mut Vec<GossipOutput>) {
        if self.now >= self.pulls.next && self.config.scope.supports_pull(from) {
            self.pull_from(from.clone(), out);
        }
    }

    /// Counts a change of a member's status or profile. `EARLY_PULL_CHANGES` of them since the last
    /// pull bring the next pull forward.
    pub(super) fn note_membership_change(&mut self) {
        self.pulls.changes = self.pulls.changes.saturating_add(1);
        self.pulls.last_change = self.now;
        if self.pulls.changes == EARLY_PULL_CHANGES {
            self.plan_pull_after_changes();
        }
    }

    /// Plans a pull for when recent changes have reached all servers: after one to two times
    /// `settling_time`. An earlier pull stays planned. The random delay keeps the members that saw
    /// the same changes from pulling together.
    pub(super) fn plan_pull_after_changes(&mut self) {
        let time = self.settling_time();
        self.pulls.settled = self.now + self.rng.random_range(time..=2 * time);
        self.pulls.next = self.pulls.next.min(self.pulls.settled);
    }

    /// Returns how long a change may need to reach every server, including one that was cut off. By
    /// default, that is 15 s. On a client in a pool of more than 6,000 members, it is half of the
    /// interval at which the client may ask for a list.
    fn settling_time(&self) -> Duration {
        self.pull_interval().min(self.list_retry_interval().max(self.config.pull_interval)) / 2
    }

    /// Counts a sign that gossip has missed this node, as after a partition: a probe from an
    /// unknown node, or a suspicion that turned out to be wrong. [`EARLY_PULL_SIGNS`] of them bring
    /// the next pull forward.
    pub(super) fn note_missed_updates(&mut self) {
        self.pulls.signs += 1;
        if self.pulls.signs == EARLY_PULL_SIGNS {
            let interval = self.pull_interval() / EARLY_PULL_DIVISOR;
            self.pulls.next = self.pulls.next.min(self.pulls.last + interval);
        }
    }

    fn pull_from(&mut self, from: MemberProfile, out: &mut Vec<GossipOutput>) {
        let is_amid_burst = self.pulls.changes >= EARLY_PULL_CHANGES
            && self.now < self.pulls.last_change + self.settling_time();
        if is_amid_burst {
            self.plan_pull_after_changes();
        }

        self.pulls.changes = 0;
        self.pulls.signs = 0;
        self.pulls.last = self.now;
        self.pulls.is_unanswered = true;

        let interval = if !self.pulls.synced {
            PULL_RETRY
        } else if self.awaits_list() {
            self.list_retry_interval()
        } else {
            self.pull_interval()
        };
        self.pulls.next = self.now + jittered(interval, &mut self.rng);
        if self.pulls.settled > self.now {
            self.pulls.next = self.pulls.next.min(self.pulls.settled);
        }

        out.push(GossipOutput::Pull { from });
    }

    /// Returns the regular interval of pulls. It grows with the pool, except on the servers of a
    /// LAN pool: they are few, and the catalog depends on their member lists.
    fn pull_interval(&self) -> Duration {
        self.config.pull_interval(if self.is_lan_server() { 1 } else { self.size() })
    }

    fn is_lan_server(&self) -> bool {
        let role = self.member_list.me().member.profile.role;
        self.config.scope == PoolScope::Lan && role == NodeRole::Server
    }

    fn reap(&mut self, out: &mut Vec<GossipOutput>) {
        if self.now < self.next_reap {
            return;
        }
        self.next_reap = self.now + REAP_INTERVAL;
        let members = self.member_list.reap(self.now);
        out.extend(
            members.into_iter().map(|member| GossipOutput::Event(GossipEvent::Reaped(member))),
        );
        // Also forget addresses that stopped responding before their profile was known.
        for member in self.swim.members().into_values() {
            if member.state() == foca::State::Down
                && self.member_list.forget_unowned(member.id().addr)
            {
                self.swim.forget(*member.id());
            }
        }
    }

    /// Schedules a [`TimerCause::Broadcast`] timer unless there is one.
    pub(super) fn schedule_broadcast(&mut self, out: &mut Vec<GossipOutput>) {
        if !self.broadcast_scheduled {
            self.broadcast_scheduled = true;
            schedule(self.config.gossip_interval, TimerCause::Broadcast, out);
        }
    }

    /// Sends queued records to a few random live members. Schedules the next round if records
    /// remain and this node is not isolated.
    pub(super) fn send_broadcast(&mut self, out: &mut Vec<GossipOutput>) {
        self.broadcast_scheduled = false;
        let alive = self.member_list.others(MemberStatus::Alive).map(|member| member.profile.addr);
        for to in alive.sample(&mut self.rng, self.config.gossip_fanout.get()) {
            if self.broadcast_queue.is_empty() {
                break;
            }
            let mut packet =
                PacketBuilder::new(self.pool, PacketKind::Plain, &[], self.config.packet_len_max);
            self.add_queued_records(&mut packet);
            out.push(GossipOutput::Send { to, data: packet.finish() });
        }
        if !self.broadcast_queue.is_empty() && !self.swim.is_alone() {
            self.schedule_broadcast(out);
        }
    }

    /// Suspects the member at an address, because its connection has closed, and spreads the
    /// suspicion. The member is marked as failed unless it refutes within `path_suspicion_timeout`,
    /// or in a large LAN pool within the usual timeout of a suspicion. Does nothing if the member
    /// is unknown or is already marked as failed.
    pub(super) fn path_down(&mut self, addr: SocketAddr, out: &mut Vec<GossipOutput>) {
        let Some(member) =
            self.swim.member(addr).filter(|known| known.state() != foca::State::Down)
        else {
            return;
        };
        let suspect = *member.id();
        let incarnation = member.incarnation();
        let suspicion = swim::new_member(addr, suspect.boot, incarnation, foca::State::Suspect);
        self.swim.apply([suspicion], true);
        self.apply_swim_effects(PacketKind::Plain, out);
        if self.is_large() {
            return self.start_suspicion(suspect, incarnation, out);
        }
        self.schedule_reminder(suspect, incarnation, out);
        schedule(
            self.config.path_suspicion_timeout,
            TimerCause::SuspicionTimeout { suspect, incarnation },
            out,
        );
    }

    /// Reacts to a new connection. In a large pool, pulls from the member at that address.
    /// Otherwise contacts that member if it is marked as failed.
    pub(super) fn path_up(&mut self, addr: SocketAddr, out: &mut Vec<GossipOutput>) {
        if let Some(server) = self.member_list.at(addr).filter(|_| self.is_large()) {
            // If all servers have restarted, they do not know this node, and gossip cannot tell it.
            self.pull_from(server.member.profile.clone(), out);
        } else if self.swim.member(addr).is_some_and(|known| known.state() == foca::State::Down) {
            self.announce(addr, out);
        }
    }

    pub(super) fn force_leave(&mut self, name: &str, prune: bool, out: &mut Vec<GossipOutput>) {
        let leave_state = if prune { LeaveState::Pruned } else { LeaveState::Forced };
        let name = &match self.config.scope {
            PoolScope::Lan => name.to_ascii_lowercase(),
            PoolScope::Wan => name.to_owned(),
        };
        if let Some(boot) = self.member_list.force_leave(name, leave_state) {
            let until = self.now + FORCED_LEAVE_TIME;
            self.forced_leaves.insert(name.to_owned(), ForcedLeave { boot, leave_state, until });
            self.update_status(name, out);
            self.queue_record(name, out);
        }
    }

    /// Repeats recent forced leaves of members that are listed as failed again. A member's last
    /// change of its profile can arrive after the forced leave. Its higher version then replaces
    /// the forced leave, as if the member were alive and had refuted it.
    fn repeat_forced_leaves(&mut self, out: &mut Vec<GossipOutput>) {
        let now = self.now;
        self.forced_leaves.retain(|_, leave| now < leave.until);
        let member_list = &mut self.member_list;
        let repeated = self.forced_leaves.iter().filter(|(name, leave)| {
            member_list.is_failed_run(name, leave.boot)
                && member_list.force_leave(name, leave.leave_state).is_some()
        });
        for name in repeated.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.update_status(&name, out);
            self.queue_record(&name, out);
        }
    }

    pub(super) fn leave(&mut self, out: &mut Vec<GossipOutput>) {
        let me = self.member_list.me();
        let stamp = me.stamp.next(LeaveState::Left);
        let profile = me.member.profile.clone();
        self.member_list.write_own(MemberRecord { stamp, profile }, MemberStatus::Leaving);
        out.push(GossipOutput::Event(GossipEvent::Updated(self.member_list.me().member.clone())));
        self.announce_leave(LEAVE_ROUNDS, out);
        self.phase = EnginePhase::Left;
    }

    /// Tells a few members that this node has left, and schedules the remaining `rounds - 1`
    /// announcements.
    pub(super) fn announce_leave(&mut self, rounds: u8, out: &mut Vec<GossipOutput>) {
        let others: Vec<SocketAddr> = self
            .member_list
            .others(MemberStatus::Alive)
            .map(|member| member.profile.addr)
            .collect();
        for &to in others.sample(&mut self.rng, LEAVE_FANOUT) {
            self.send_own_record(to, out);
        }
        if rounds > 1 {
            schedule(
                self.config.gossip_interval,
                TimerCause::LeaveBroadcast { rounds: rounds - 1 },
                out,
            );
        }
    }
}
