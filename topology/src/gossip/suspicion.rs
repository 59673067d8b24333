//! When a suspected member is marked as failed. Large LAN pools (more than 16 members) follow Lifeguard
//! (Dadgar, Phillips, Currey 2018, section IV), so that a slow member makes no healthy one fail.
//!
//! ```text
//! accuser ── Verify(suspect) ──▶ other member ── Who ──▶ suspect
//!         ◀── Silent(suspect) ──              no answer
//! ```
//!
//! The timeout of a suspicion starts at six times its minimum, and shrinks with each member that
//! confirms the suspicion. A member whose timers are late, or that receives nothing, probes more
//! slowly and confirms nothing. The accuser also asks the suspect itself, which may not know the
//! members that spread the suspicion. The paper waits for other accusers. Here the accuser asks,
//! because foca does not say who suspects.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use rand::seq::IteratorRandom;

use super::{
    GossipEngine, GossipOutput, PoolScope, TimerCause, config::SMALL_POOL_MAX,
    identity::SwimIdentity, packet::PacketKind, periodic::TASK_INTERVAL, schedule, swim,
};
use crate::member::{MemberStatus, NodeRole};

/// Multiples of the minimum timeout after 0, 1 and 2 confirmations: 6 - 5 log(n + 1) / log 3.
const TIMEOUT_FACTORS: [f64; 3] = [6.0, 2.85, 1.0];

/// Number of confirmations that reduce a suspicion to its minimum timeout.
const CONFIRMATIONS: usize = TIMEOUT_FACTORS.len() - 1;

/// Upper limit of [`Suspicions::slowness`]: the probes of a slow node take at most 1 + 7 = 8 times
/// as long.
const SLOWNESS_MAX: u32 = 7;

/// How long `monitors_servers` stays `false` after a server has started or failed, so that agents
/// check their server connections themselves. It covers several heartbeat timeouts.
const SERVER_CHANGE_TIME: Duration = Duration::from_secs(10);

/// The suspicions of this node, and its rating of its own health. Each map has at most one entry
/// for each member, or briefly two if the member has restarted.
#[derive(Debug, Default)]
pub(super) struct Suspicions {
    /// Suspicions that this node has raised in a large pool.
    own: BTreeMap<SwimIdentity, Suspicion>,
    /// Suspects that this node probes for others, and their accusers.
    verifying: BTreeMap<SocketAddr, BTreeSet<SocketAddr>>,
    /// How much this node doubts its own timing, from 0 (healthy) to [`SLOWNESS_MAX`]. Each
    /// periodic check adds 2 if it is late or no packets arrive, and otherwise subtracts 1.
    slowness: u32,
    /// When the local health was last checked; `None` before the first check.
    last_check: Option<Duration>,
    /// When the last packet of a member arrived, or this node last waited for the member list.
    last_packet: Duration,
    /// When a server of a large pool last started or failed.
    last_server_change: Duration,
}

#[derive(Debug)]
struct Suspicion {
    incarnation: u16,
    /// Start of the suspicion. A pause of this node moves it forward by the length of the pause,
    /// because the node could not have received a refutation meanwhile.
    since: Duration,
    confirmed_by: BTreeSet<SocketAddr>,
    /// Whether a newer process answers at the suspect's address. The suspect is then no longer
    /// probed, because that would only delay the start of the new process.
    is_replaced: bool,
}

impl GossipEngine {
    /// Tells whether this node can leave the monitoring of servers to gossip: the LAN pool is
    /// large, this node receives packets and is not slow, and no server is suspected or has just
    /// started or failed.
    pub fn monitors_servers(&self) -> bool {
        self.is_large()
            && self.suspicions.slowness == 0
            && self.now >= self.suspicions.last_server_change + SERVER_CHANGE_TIME
            && !self.swim.suspects().any(|addr| self.is_server(addr))
    }

    pub(super) fn is_large(&self) -> bool {
        self.config.scope == PoolScope::Lan && self.size() > SMALL_POOL_MAX
    }

    /// Returns the timeout of a suspicion in a large pool that no member confirms.
    pub(super) fn suspicion_timeout_max(&self) -> Duration {
        self.config.suspicion_timeout_min(self.size()).mul_f64(TIMEOUT_FACTORS[0])
    }

    /// Returns the factor by which the timers of probes are stretched: 1, unless this node is slow
    /// and the pool is large.
    pub(super) fn probe_factor(&self) -> u32 {
        if self.is_large() { 1 + self.suspicions.slowness } else { 1 }
    }

    /// Records a packet of a member. It shows that this node can receive, and that the sender is
    /// alive: if this node probes the sender for an accuser, it will not confirm the suspicion.
    pub(super) fn note_packet(&mut self, sender: SocketAddr) {
        self.suspicions.last_packet = self.now;
        self.suspicions.verifying.remove(&sender);
    }

    /// Drops this node's suspicion and pending verdict about a process that has sent its own
    /// record; the SWIM state does not change. Marks suspects with a lower boot number at the same
    /// address as replaced.
    pub(super) fn note_answer(&mut self, member: SwimIdentity) {
        self.verdicts.note_answer(member);
        if self.suspicions.own.remove(&member).is_some() {
            self.note_missed_updates();
        }
        for (suspect, suspicion) in &mut self.suspicions.own {
            suspicion.is_replaced |= suspect.addr == member.addr && suspect.boot < member.boot;
        }
    }

    pub(super) fn note_liveness_change(&mut self, addr: SocketAddr) {
        if self.is_large() && self.is_server(addr) {
            self.suspicions.last_server_change = self.now;
        }
    }

    /// Updates the slowness of this node, and extends its suspicions by the time for which it was
    /// paused. Must be called once in each [`TASK_INTERVAL`].
    pub(super) fn check_local_health(&mut self) {
        if self.awaits_list() {
            // A node that waits for the member list sends no probes, so it cannot expect packets.
            self.suspicions.last_packet = self.now;
        }
        let pause = self.current_pause();
        let factor = self.probe_factor();
        let state = &mut self.suspicions;
        let is_deaf = self.now > state.last_packet + self.config.probe_period * (1 + factor);
        state.slowness = if pause.is_some() || is_deaf {
            (state.slowness + 2).min(SLOWNESS_MAX)
        } else {
            state.slowness.saturating_sub(1)
        };
        state.last_check = Some(self.now);
        for suspicion in state.own.values_mut() {
            suspicion.since = (suspicion.since + pause.unwrap_or_default()).min(self.now);
        }
    }

    /// Starts the timeout of a suspicion in a large pool. Confirmations shorten it, but it also
    /// expires without them. Does nothing if this incarnation or a later one is already suspected.
    pub(super) fn start_suspicion(
        &mut self,
        suspect: SwimIdentity,
        incarnation: u16,
        out: &mut Vec<GossipOutput>,
    ) {
        if self.suspicions.own.get(&suspect).is_some_and(|known| known.incarnation >= incarnation) {
            return;
        }
        let suspicion = Suspicion {
            incarnation,
            since: self.now,
            confirmed_by: BTreeSet::new(),
            is_replaced: false,
        };
        if self.suspicions.own.insert(suspect, suspicion).is_none() {
            schedule(self.config.probe_period, TimerCause::SuspicionCheck(suspect), out);
        }
    }

    /// Ends a suspicion that is refuted or has expired; an expired one marks the suspect as failed.
    /// Otherwise probes the suspect, asks for the missing confirmations, and schedules the next
    /// check. If a newer process has replaced the suspect, only waits for the timeout.
    pub(super) fn check_suspicion(&mut self, suspect: SwimIdentity, out: &mut Vec<GossipOutput>) {
        let Some(suspicion) = self.suspicions.own.get(&suspect) else { return };
        let incarnation = suspicion.incarnation;
        let confirmations = suspicion.confirmed_by.len();
        debug_assert!(confirmations <= CONFIRMATIONS, "surplus confirmations are not recorded");
        let minimum = self.config.suspicion_timeout_min(self.size());
        let timeout = minimum.mul_f64(TIMEOUT_FACTORS[confirmations]);
        let end = suspicion.since + self.current_pause().unwrap_or_default() + timeout;

        if self.now >= end || !self.is_unrefuted(suspect, incarnation) {
            self.suspicions.own.remove(&suspect);
            let member = self.swim.member(suspect.addr);
            if member.is_some_and(|member| member.state() == foca::State::Alive) {
                self.note_missed_updates();
            }
            return self.end_suspicion(suspect, incarnation, out);
        }
        if suspicion.is_replaced {
            return schedule(end - self.now, TimerCause::SuspicionCheck(suspect), out);
        }

        let alive = self.member_list.others(MemberStatus::Alive).map(|member| member.profile.addr);
        let others = alive.filter(|addr| *addr != suspect.addr);
        for to in others.sample(&mut self.rng, CONFIRMATIONS - confirmations) {
            self.send(to, PacketKind::Verify(suspect.addr), &[], out);
        }
        self.send(suspect.addr, PacketKind::Who, &[], out);

        let interval = self.config.probe_period * self.probe_factor();
        schedule(interval.min(end - self.now), TimerCause::SuspicionCheck(suspect), out);
    }

    pub(super) fn schedule_reminder(
        &self,
        suspect: SwimIdentity,
        incarnation: u16,
        out: &mut Vec<GossipOutput>,
    ) {
        if self.config.scope == PoolScope::Lan {
            schedule(
                self.config.probe_rtt,
                TimerCause::SuspicionReminder { suspect, incarnation },
                out,
            );
        }
    }

    /// Sends a suspect its suspicion, so that it can refute. In a small pool, gossip stops repeating an update within a
    /// second. So a member that a short outage has made suspect would otherwise fail after the outage, and lose its locks.
    pub(super) fn remind_suspect(
        &mut self,
        suspect: SwimIdentity,
        incarnation: u16,
        out: &mut Vec<GossipOutput>,
    ) {
        if self.is_unrefuted(suspect, incarnation) {
            let notice = swim::suspicion_notice(self.swim.me(), suspect, incarnation);
            self.send(suspect.addr, PacketKind::Plain, &notice, out);
            self.schedule_reminder(suspect, incarnation, out);
        }
    }

    /// Probes a member that `accuser` suspects, and confirms the suspicion after `probe_period` if
    /// there is no answer (`end_verification`). Ignores a suspect that SWIM does not know.
    pub(super) fn verify(
        &mut self,
        accuser: SocketAddr,
        suspect: SocketAddr,
        out: &mut Vec<GossipOutput>,
    ) {
        if self.member_list.peer(suspect).is_none() {
            return;
        }
        let accusers = self.suspicions.verifying.entry(suspect).or_default();
        if accusers.insert(accuser) && accusers.len() == 1 {
            self.send(suspect, PacketKind::Who, &[], out);
            schedule(self.config.probe_period, TimerCause::VerificationTimeout(suspect), out);
        }
    }

    /// Confirms a suspicion to its accusers if the suspect has not answered. A node that is slow
    /// itself confirms nothing, because it may have missed the answer.
    pub(super) fn end_verification(&mut self, suspect: SocketAddr, out: &mut Vec<GossipOutput>) {
        let accusers = self.suspicions.verifying.remove(&suspect).unwrap_or_default();
        if self.suspicions.slowness == 0 && self.current_pause().is_none() {
            for accuser in accusers {
                self.send(accuser, PacketKind::Silent(suspect), &[], out);
            }
        }
    }

    pub(super) fn confirm_suspicion(&mut self, by: SocketAddr, suspect: SocketAddr) {
        for (identity, suspicion) in &mut self.suspicions.own {
            if identity.addr == suspect && suspicion.confirmed_by.len() < CONFIRMATIONS {
                suspicion.confirmed_by.insert(by);
            }
        }
    }

    /// Marks a suspected member as failed and informs the member, unless it has refuted.
    pub(super) fn end_suspicion(
        &mut self,
        suspect: SwimIdentity,
        incarnation: u16,
        out: &mut Vec<GossipOutput>,
    ) {
        if self.is_unrefuted(suspect, incarnation) {
            let down = swim::new_member(suspect.addr, suspect.boot, incarnation, foca::State::Down);
            self.swim.apply([down], true);
            self.apply_swim_effects(PacketKind::Plain, out);
            // Nobody gossips to a failed member, so a live one would not learn that it must rejoin.
            // foca sends this notice only when its own timer ends a suspicion.
            let notice = swim::failure_notice(self.swim.me(), suspect);
            self.send(suspect.addr, PacketKind::Plain, &notice, out);
        }
    }

    fn is_unrefuted(&self, suspect: SwimIdentity, incarnation: u16) -> bool {
        let suspected =
            swim::new_member(suspect.addr, suspect.boot, incarnation, foca::State::Suspect);
        self.swim.member(suspect.addr) == Some(&suspected)
    }

    fn is_server(&self, addr: SocketAddr) -> bool {
        self.member_list.at(addr).is_some_and(|entry| entry.member.profile.role == NodeRole::Server)
    }

    /// Returns by how much the periodic check is overdue, which means that this node was paused;
    /// `None` unless it is overdue by more than `probe_rtt`, enough to miss an answer.
    fn current_pause(&self) -> Option<Duration> {
        let late = self.now.checked_sub(self.suspicions.last_check? + TASK_INTERVAL)?;
        (late > self.config.probe_rtt).then_some(late)
    }
}
