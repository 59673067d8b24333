//! Checks the verdict of another node that a member has failed.
//!
//! ```text
//! accuser ── "H has failed" ──▶ this node ── Who, "you are marked as failed" ──▶ H
//!                                         ◀── its record, with a new boot number ──
//! ```
//!
//! A node that was cut off has marked healthy members as failed, and spreads that when it returns.
//! So this node accepts a verdict at once only if it has known of a suspicion for long enough: a
//! real failure is suspected before it is declared, and spreads without delay. Otherwise this node
//! asks the member, and accepts the verdict if there is no answer. A member that is alive takes a
//! new boot number, which also corrects the accuser.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use foca::State;

use super::{
    GossipEngine, GossipOutput, TimerCause,
    identity::{SwimIdentity, is_same_process},
    packet::PacketKind,
    schedule,
    swim::{self, SwimMember},
};

/// A suspicion no longer shortens the check of a verdict once it is this many times as old as the
/// shortest suspicion timeout. Even an unconfirmed suspicion ends after six times that timeout, so
/// it must have been refuted without this node noticing.
const SUSPICION_AGE_FACTOR_MAX: u32 = 8;

/// What this node has heard from others about suspected and failed members. Each map has at most
/// one entry for each member.
#[derive(Debug, Default)]
pub(super) struct Verdicts {
    /// The latest suspicion of each member, and when this node first heard of it.
    suspicions: BTreeMap<SocketAddr, (SwimMember, Duration)>,
    /// Verdicts that this node has not accepted yet, because it still asks the member.
    pending: BTreeMap<SocketAddr, PendingVerdict>,
}

#[derive(Debug)]
struct PendingVerdict {
    verdict: SwimMember,
    /// When the verdict is accepted, unless the member answers before.
    due: Duration,
    /// Whether to spread the verdict once it is accepted.
    rebroadcast: bool,
}

impl Verdicts {
    /// Drops the suspicion and the verdict about a member that has answered, failed or restarted.
    pub(super) fn forget(&mut self, addr: SocketAddr) {
        self.suspicions.remove(&addr);
        self.pending.remove(&addr);
    }

    /// Drops the verdict about a process that has answered.
    pub(super) fn note_answer(&mut self, member: SwimIdentity) {
        let is_same =
            |pending: &PendingVerdict| is_same_process(pending.verdict.id().boot, member.boot);
        if self.pending.get(&member.addr).is_some_and(is_same) {
            self.forget(member.addr);
        }
    }
}

impl GossipEngine {
    /// Tells whether a SWIM update from another node needs [`Self::check_verdict`] before it is
    /// applied: it declares a live member failed that was not suspected for long enough. If the
    /// update is a suspicion, records when this node first heard of it, and returns `false`.
    pub(super) fn is_doubtful(&mut self, update: &SwimMember) -> bool {
        let member = *update.id();
        if update.state() == State::Alive || !self.is_active(member) {
            return false;
        }
        if update.state() == State::Down {
            return self.now < self.verdict_due(member);
        }
        let known = self.verdicts.suspicions.get(&member.addr);
        if known.is_none_or(|(known, _)| known.incarnation() < update.incarnation()) {
            self.verdicts.suspicions.insert(member.addr, (update.clone(), self.now));
        }
        false
    }

    /// Starts to ask the member that a verdict declares failed. `rebroadcast` spreads the verdict
    /// once it is accepted. Does nothing if that process is no longer alive or is already being
    /// asked.
    pub(super) fn check_verdict(
        &mut self,
        verdict: SwimMember,
        rebroadcast: bool,
        out: &mut Vec<GossipOutput>,
    ) {
        let member = *verdict.id();
        if self.is_active(member) && !self.verdicts.pending.contains_key(&member.addr) {
            let due = self.verdict_due(member);
            self.verdicts.pending.insert(member.addr, PendingVerdict { verdict, due, rebroadcast });
            self.continue_verdict(member, out);
        }
    }

    /// Asks the member whether it is alive, or marks it as failed once the verdict is due. Does
    /// nothing if the verdict is no longer pending, for example because the member has answered.
    pub(super) fn continue_verdict(&mut self, member: SwimIdentity, out: &mut Vec<GossipOutput>) {
        let pending = self.verdicts.pending.get(&member.addr);
        let Some(pending) = pending.filter(|pending| *pending.verdict.id() == member) else {
            return;
        };
        if self.now >= pending.due {
            self.swim.apply([pending.verdict.clone()], pending.rebroadcast);
            self.verdicts.forget(member.addr);
            return self.apply_swim_effects(PacketKind::Plain, out);
        }
        let after = self.config.probe_rtt.min(pending.due - self.now);
        let notice = swim::failure_notice(self.swim.me(), member);
        self.send(member.addr, PacketKind::Who, &notice, out);
        schedule(after, TimerCause::VerdictCheck(member), out);
    }

    fn is_active(&self, member: SwimIdentity) -> bool {
        let peer = self.member_list.peer(member.addr);
        peer.is_some_and(|peer| peer.active && peer.boot == member.boot)
    }

    /// Returns from when a verdict about a member is accepted: half of `suspicion_timeout_min`
    /// after this node heard of the suspicion, or after now if it knows of no current suspicion.
    ///
    /// With a timeout of 4 s, the verdict after a failed probe comes at least 4 s after the
    /// suspicion was raised. It is accepted without delay if the suspicion needed at most 2 s to
    /// reach this node. The verdict after a closed connection can come earlier.
    fn verdict_due(&self, member: SwimIdentity) -> Duration {
        let timeout = self.config.suspicion_timeout_min(self.size());
        let is_current = |(suspicion, since): &&(SwimMember, Duration)| {
            self.now < *since + timeout * SUSPICION_AGE_FACTOR_MAX
                && self.swim.member(member.addr) == Some(suspicion)
        };
        let suspicion = self.verdicts.suspicions.get(&member.addr).filter(is_current);
        suspicion.map_or(self.now, |(_, since)| *since) + timeout / 2
    }
}
