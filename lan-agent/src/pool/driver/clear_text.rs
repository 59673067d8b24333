//! The packets that are not encrypted although the servers have generated a key.
//!
//! Nobody configures that key, so a node starts without it, and gets it from a server over its link.
//!
//! | situation | clear text |
//! | --- | --- |
//! | a node without the key joins, or an operator tells a member to join one | `Hello` and its answer, which names the servers. Neither changes the members |
//! | the pool switches to its first key | all packets from and to the members that announce that they have no key yet |
//!
//! A member that misses the switch is marked as failed, and then asks the servers for the key.

use std::{net::SocketAddr, sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;
use topology::{PoolMember, gossip::GossipInput};

use super::{DriverTimer, LanPoolDriver};
use crate::pool::{encryption::KeyRing, gossip_keys::awaits_first_key};

/// How long a node with the first key sends clear text to members without it. They load it within seconds.
const SEND_DURATION: Duration = Duration::from_secs(30);

/// How long it accepts their packets. Longer, because others begin their [`SEND_DURATION`] later.
const ACCEPT_DURATION: Duration = Duration::from_secs(60);

/// When a join command asks silent addresses in clear text. Twice, because a packet can be lost.
const JOIN_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3)];

#[derive(Default)]
pub(super) struct ClearText {
    /// When this node got the first key of the pool; `None` once all live members have it.
    switched: Option<Instant>,
    /// The address that gets clear text while one input is handled.
    peer: Option<SocketAddr>,
}

impl ClearText {
    fn has_switched_within(&self, duration: Duration) -> bool {
        self.switched.is_some_and(|switched| switched.elapsed() < duration)
    }
}

impl LanPoolDriver {
    pub(super) fn set_keys(&mut self, ring: KeyRing) {
        if ring.is_generated() && !self.cipher.ring().is_encrypting() {
            self.clear_text.switched = Some(Instant::now());
            self.end_completed_switch();
        }
        self.publisher.state.is_encrypted.store(ring.is_encrypting(), Relaxed);
        self.cipher.set_ring(ring);
    }

    pub(super) fn end_completed_switch(&mut self) {
        let mut others = self.gossip.engine().members().filter(|it| it.profile.id != self.me.id);
        if self.clear_text.switched.is_some() && !others.any(needs_clear_text) {
            self.clear_text.switched = None;
        }
    }

    pub(super) fn sends_clear_text(&self, to: SocketAddr) -> bool {
        self.clear_text.peer == Some(to)
            || self.clear_text.has_switched_within(SEND_DURATION)
                && self.gossip.engine().member_at(to).is_some_and(needs_clear_text)
    }

    /// Handles a packet that is not encrypted, and answers it in the same way.
    pub(super) fn handle_clear_text(&mut self, from: SocketAddr, data: &[u8]) {
        let data = Bytes::copy_from_slice(data);
        self.clear_text.peer = Some(from);
        if self.clear_text.has_switched_within(ACCEPT_DURATION) {
            self.handle_packet(from, data);
        } else {
            self.handle_input(GossipInput::UntrustedPacket { from, data });
        }
        self.clear_text.peer = None;
    }

    pub(super) fn schedule_clear_text_join(&mut self, addrs: &[SocketAddr]) {
        if self.cipher.ring().is_generated() {
            for delay in JOIN_DELAYS {
                self.schedule(delay, DriverTimer::JoinInClearText(addrs.to_vec()));
            }
        }
    }

    /// Contacts the addresses of a join command that are not live members yet.
    pub(super) fn join_in_clear_text(&mut self, addrs: Vec<SocketAddr>) {
        for addr in addrs {
            if !self.gossip.engine().member_at(addr).is_some_and(PoolMember::is_alive) {
                self.clear_text.peer = Some(addr);
                self.handle_input(GossipInput::Join(vec![addr]));
            }
        }
        self.clear_text.peer = None;
    }
}

fn needs_clear_text(member: &PoolMember) -> bool {
    member.is_alive() && awaits_first_key(&member.profile)
}
