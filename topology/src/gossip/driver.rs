//! Runs a [`GossipEngine`]: manages its timers, logs its events and collects the actions for the
//! transport.
//!
//! ```text
//! packet, timer, request --> Driver::handle --> Actions --> transport
//!                                                           (LAN: encrypted UDP, WAN: server links)
//! ```
//!
//! The caller carries out the [`Actions`]. Time is an argument, so equal inputs give equal actions.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use tracing::{debug, info, warn};

use super::{
    DatacenterRemoval, GossipEngine, GossipEvent, GossipInput, GossipOutput, GossipTimer,
    JoinRejection, NotJoined, PeerCredentials, PoolScope, timers::Timers,
};
use crate::member::{MemberProfile, PoolMember};

pub struct Driver {
    engine: GossipEngine,
    timers: Timers<GossipTimer>,
    scope: PoolScope,
    /// Name of the pool in log messages.
    name: String,
}

/// Actions for the transport after an input.
#[derive(Debug, Default)]
pub struct Actions {
    /// Whether members, removals or rejected clusters have changed. The WAN pool must publish the
    /// change before sending the packets, because their receivers may be new members.
    pub members_changed: bool,
    /// Packets to send, with their destinations.
    pub packets: Vec<(SocketAddr, Bytes)>,
    /// Servers with which to exchange states. Pass the response back as [`GossipInput::Sync`].
    pub pulls: Vec<MemberProfile>,
    /// Events, which have already been logged, except for a server's rejection of this node.
    pub events: Vec<GossipEvent>,
}

impl Driver {
    pub fn new(engine: GossipEngine, scope: PoolScope) -> Self {
        let name = match engine.segment() {
            "" => scope.to_string(),
            segment => format!("{scope} segment {segment}"),
        };
        Self { engine, timers: Timers::default(), scope, name }
    }

    pub fn engine(&self) -> &GossipEngine {
        &self.engine
    }

    /// Passes an input to the engine. `now` is the time since any fixed moment.
    pub fn handle(&mut self, now: Duration, input: GossipInput) -> Actions {
        let mut actions = Actions::default();
        self.apply(now, input, &mut actions);
        actions
    }

    /// Decides whether a node becomes a member, see [`GossipEngine::admit`]. `members` are those of
    /// all LAN segments of this server. Returns the response for the node, which is `Ok` for a
    /// rejection too; `NotJoined` if this server can't admit nodes yet.
    pub fn admit(
        &mut self,
        now: Duration,
        peer: &PeerCredentials,
        state: &[u8],
        members: &[PoolMember],
    ) -> (Result<Bytes, NotJoined>, Actions) {
        let mut outputs = Vec::new();
        let mut actions = Actions::default();
        let answer = self.engine.admit(now, peer, state, members, &mut outputs);
        self.sort(now, outputs, &mut actions);
        (answer, actions)
    }

    /// Returns when to call [`Driver::expire`], on the clock of `now`; `None` if no timer is
    /// pending.
    pub fn next_timer(&self) -> Option<Duration> {
        self.timers.next()
    }

    /// Passes all expired timers to the engine.
    pub fn expire(&mut self, now: Duration) -> Actions {
        let mut actions = Actions::default();
        while let Some(timer) = self.timers.pop(now) {
            self.apply(now, GossipInput::Timer(timer), &mut actions);
        }
        actions
    }

    fn apply(&mut self, now: Duration, input: GossipInput, actions: &mut Actions) {
        let mut outputs = Vec::new();
        self.engine.handle(now, input, &mut outputs);
        self.sort(now, outputs, actions);
    }

    /// Schedules the timers and logs the events among the engine's outputs, and adds everything
    /// that the caller needs to `actions`.
    fn sort(&mut self, now: Duration, outputs: Vec<GossipOutput>, actions: &mut Actions) {
        for output in outputs {
            match output {
                GossipOutput::Send { to, data } => actions.packets.push((to, data)),
                GossipOutput::Schedule { after, timer } => self.timers.schedule(now + after, timer),
                GossipOutput::Pull { from } => actions.pulls.push(from),
                GossipOutput::Event(event) => {
                    self.log(&event);
                    actions.members_changed |= event.changes_members();
                    actions.events.push(event);
                }
            }
        }
    }

    fn log(&self, event: &GossipEvent) {
        let pool = &self.name;
        let name = |profile: &MemberProfile| match self.scope {
            PoolScope::Lan => profile.name.to_string(),
            PoolScope::Wan => profile.name.wan_name(&profile.dc),
        };
        let member = |member: &PoolMember| name(&member.profile);

        match event {
            GossipEvent::Joined(joined) => {
                info!(%pool, member = member(joined), addr = %joined.profile.addr, "member joined");
            }
            GossipEvent::Updated(updated) => {
                debug!(%pool, member = member(updated), status = %updated.status, "member updated");
            }
            GossipEvent::Failed(failed) => warn!(%pool, member = member(failed), "member failed"),
            GossipEvent::Left(left) => info!(%pool, member = member(left), "member left"),
            GossipEvent::Reaped(reaped) => {
                info!(%pool, member = member(reaped), "member removed")
            }
            GossipEvent::Removal(DatacenterRemoval { dc, is_lifted: false, by, .. }) => {
                warn!(%dc, by, "datacenter removed from the federation: its servers are rejected");
            }
            GossipEvent::Removal(DatacenterRemoval { dc, by, .. }) => {
                info!(%dc, by, "removed datacenter may join the federation again");
            }
            GossipEvent::ClusterConflict(conflict) => {
                let member = name(&conflict.profile);
                warn!(%pool, member, addr = %conflict.profile.addr, reason = %conflict, "member rejected");
            }
            GossipEvent::ClusterConflictResolved(conflict) => {
                let member = name(&conflict.profile);
                info!(%pool, member, addr = %conflict.profile.addr, "member no longer rejected");
            }
            GossipEvent::JoinedPool => info!(%pool, "joined the pool"),
            GossipEvent::SeedAnswered(addr) => debug!(%pool, %addr, "join address responded"),
            GossipEvent::Unreadable { records, first_error } => {
                debug!(%pool, records, reason = first_error, "ignored member records of another version");
            }
            // A server has rejected this node. It repeats that at every attempt, so the caller logs
            // each reason only once.
            GossipEvent::Rejected { reason: JoinRejection::ByServer(_), .. } => {}
            GossipEvent::Rejected { profile, reason } => {
                let member = name(profile);
                warn!(%pool, member, addr = %profile.addr, %reason, "node rejected");
            }
        }
    }
}

impl GossipEvent {
    /// Tells whether members, removals or rejected clusters have changed.
    fn changes_members(&self) -> bool {
        match self {
            GossipEvent::Joined(_)
            | GossipEvent::Updated(_)
            | GossipEvent::Failed(_)
            | GossipEvent::Left(_)
            | GossipEvent::Reaped(_)
            | GossipEvent::Removal(_)
            | GossipEvent::ClusterConflict(_)
            | GossipEvent::ClusterConflictResolved(_) => true,
            GossipEvent::JoinedPool
            | GossipEvent::SeedAnswered(_)
            | GossipEvent::Unreadable { .. }
            | GossipEvent::Rejected { .. } => false,
        }
    }
}
