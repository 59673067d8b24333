//! Admits thousands of nodes that start at the same time a few at a time.
//!
//! Each one costs the servers a handshake and several writes. All at once would time out before they
//! are done, and try again.
//!
//! ```text
//! client                          server
//!   | Hello --------------------> |    too many are being admitted: queue it
//!   | <------------ Wait, Welcome |    for how long at most
//!   | <----------------- Wait (0) |    when the ones before it are members
//!   | Pull ---------------------> |
//! ```
//!
//! So the pace is that of the servers. Versions before 0.3 do not wait.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
    time::Duration,
};

use super::{
    GossipEngine, GossipOutput,
    identity::SwimIdentity,
    member_list::MEMBERS_MAX,
    packet::{HEADER_LEN_MAX, PacketBuilder, PacketKind},
};
use crate::member::NodeRole;

/// Clients whose turn it is at the same time.
const TURNS_MAX: usize = 32;

/// After this time, the turn of a client passes to the next one: that of a handshake.
const TURN_TIME: Duration = Duration::from_secs(2);

/// So many clients call in each second even without their turn, because its packet can be lost.
const PER_SECOND_MIN: usize = 32;

/// How long after its turn a node expects to be admitted.
const ADMISSION_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct JoinQueue {
    /// Of a server: whose turn it is, and until when.
    turns: BTreeMap<SwimIdentity, Duration>,
    waiting: VecDeque<SwimIdentity>,
    /// The same, because packets are repeated.
    is_waiting: BTreeSet<SwimIdentity>,
    /// Of a client: until when it waits for its turn.
    waits_until: Duration,
    /// Of a client: until when it expects its admission.
    queued_until: Duration,
}

impl GossipEngine {
    /// Tells whether the servers have asked this node to wait for its admission.
    pub fn is_queued(&self) -> bool {
        self.now < self.join_queue.queued_until && self.swim.is_alone()
    }

    /// Tells whether nodes wait for this server. Its member list then changes all the time.
    pub(super) fn has_queue(&self) -> bool {
        !self.join_queue.waiting.is_empty()
    }

    /// Lets a client that wants to join wait if it is not its turn.
    pub(super) fn enqueue(&mut self, client: SwimIdentity, out: &mut Vec<GossipOutput>) {
        if self.member_list.me().member.profile.role != NodeRole::Server {
            return;
        }
        let queue = &mut self.join_queue;
        if queue.turns.len() < TURNS_MAX || queue.turns.contains_key(&client) {
            queue.turns.entry(client).or_insert(self.now + TURN_TIME);
            return;
        }
        if queue.waiting.len() < MEMBERS_MAX && queue.is_waiting.insert(client) {
            queue.waiting.push_back(client);
        }
        let seconds = u16::try_from(1 + queue.waiting.len() / PER_SECOND_MIN).unwrap_or(u16::MAX);
        self.send_wait(client.addr, seconds, out);
    }

    /// Passes on the turns of those that are members now, or have not come.
    pub(super) fn advance_queue(&mut self, out: &mut Vec<GossipOutput>) {
        let (members, now) = (&self.member_list, self.now);
        self.join_queue.turns.retain(|client, until| now < *until && !members.is_member(*client));
        while self.join_queue.turns.len() < TURNS_MAX
            && let Some(client) = self.join_queue.waiting.pop_front()
        {
            self.join_queue.is_waiting.remove(&client);
            if !self.member_list.is_member(client) {
                self.join_queue.turns.insert(client, now + TURN_TIME);
                self.send_wait(client.addr, 0, out);
            }
        }
    }

    /// Follows a server that this node has asked. The first one that gives it its turn counts.
    pub(super) fn wait_for_turn(
        &mut self,
        server: SocketAddr,
        seconds: u16,
        out: &mut Vec<GossipOutput>,
    ) {
        let (queue, now) = (&mut self.join_queue, self.now);
        let was_asked =
            self.seeds.contains_key(&server) || self.member_list.known_boot(server).is_some();
        let is_news =
            if seconds == 0 { now < queue.waits_until } else { now >= queue.queued_until };
        if was_asked && is_news {
            let wait = usize::from(seconds).min(1 + MEMBERS_MAX / PER_SECOND_MIN);
            queue.waits_until = now + Duration::from_secs(wait as u64);
            queue.queued_until = queue.waits_until + ADMISSION_TIME;
            self.next_call = queue.waits_until;
            self.call_contacts(out);
        }
    }

    fn send_wait(&self, to: SocketAddr, seconds: u16, out: &mut Vec<GossipOutput>) {
        let packet =
            PacketBuilder::new(self.pool, PacketKind::Wait { seconds }, &[], HEADER_LEN_MAX);
        out.push(GossipOutput::Send { to, data: packet.finish() });
    }
}
