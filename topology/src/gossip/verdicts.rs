//! Checks the verdict of another node that a member has failed.
//!
//! ```text
//! accuser ── "H has failed" ──▶ this node ── Who, "you are marked as failed" ──▶ H
//!                                         ◀── its record, with a new boot number ──
//! ```
//!
//! A node that was cut off has marked healthy members as failed, and spreads that when it returns. So a verdict
//! only starts a suspicion, unless this node has known of one for long enough: a real failure is suspected before
//! it is declared, and spreads without delay. Otherwise this node asks the member, and accepts the verdict if there
//! is no answer. A member that is alive takes a new boot number, which also corrects the accuser.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use foca::State;

use super::{
    GossipEngine, GossipOutput, TimerCause,
    identity::{SwimIdentity, is_same_process},
    packet::PacketKind,
    schedule,
    swim::{self, SwimMember},
};

/// A suspicion that is older than this many of the shortest timeouts was refuted unnoticed.
const SUSPICION_AGE_FACTOR_MAX: u32 = 8;

/// The maps have at most one entry for each member.
#[derive(Debug, Default)]
pub(super) struct Verdicts {
    /// The latest suspicion of each member, and when this node first heard of it.
    suspicions: BTreeMap<SocketAddr, (SwimMember, Duration)>,
    pending: BTreeMap<SocketAddr, PendingVerdict>,
}

#[derive(Debug)]
struct PendingVerdict {
    verdict: SwimMember,
    /// When it is accepted, unless the member answers.
    due: Duration,
    rebroadcast: bool,
}

impl Verdicts {
    /// Forgets a member that has failed, or has a new boot number.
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
    /// Looks at an update of another node. Returns whether it is a verdict that needs [`Self::check_verdict`].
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

    /// Begins to ask the member of a verdict. `rebroadcast` spreads the verdict once it is accepted.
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

    /// Asks the member again, or accepts the verdict when it is due.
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

    /// Returns from when a verdict counts: half of the shortest suspicion leaves time for it to have reached this node.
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
