//! Admits thousands of nodes that start at the same time a few at a time.
//!
//! Each one costs the servers a handshake and several writes. All at once would time out before they
//! are done, and try again.
//!
//! ```text
//! client                          server
//!   | Hello --------------------> |    too many are being admitted: queue it
//!   | <------------ Wait, Welcome |    when to ask again
//!   | <----------------- Wait (0) |    when the ones before it are members
//!   | Pull ---------------------> |
//! ```
//!
//! So the pace is that of the servers. A client that gets no turn in the announced time asks again, because the
//! packet may be lost or the server restarted. Versions before 0.3 do not wait.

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

/// Admissions per second, from which a server estimates the wait.
const EXPECTED_PER_SECOND: usize = 200;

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
    waits_until: Option<Duration>,
    /// Of a client: until when it uses a turn, whatever other servers say.
    turn_until: Duration,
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
        let seconds =
            u16::try_from(1 + queue.waiting.len() / EXPECTED_PER_SECOND).unwrap_or(u16::MAX);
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
        let wait = usize::from(seconds).min(1 + MEMBERS_MAX / EXPECTED_PER_SECOND);
        let until = now + Duration::from_secs(wait as u64);
        match (seconds, queue.waits_until) {
            _ if !was_asked || now < queue.turn_until => return,
            (0, Some(_)) => (queue.waits_until, queue.turn_until) = (None, now + ADMISSION_TIME),
            (1.., None) => queue.waits_until = Some(until),
            (0, None) | (1.., Some(_)) => return,
        }
        (queue.queued_until, self.next_call) = (until + ADMISSION_TIME, until);
        self.call_contacts(out);
    }

    /// Starts the join over if no turn has come. The servers remember the place in their queue.
    pub(super) fn end_expired_wait(&mut self) {
        let expired = self.join_queue.waits_until.take_if(|until| self.now >= *until);
        if expired.is_some() && self.swim.is_alone() {
            self.contacts.clear();
        }
    }

    fn send_wait(&self, to: SocketAddr, seconds: u16, out: &mut Vec<GossipOutput>) {
        let packet =
            PacketBuilder::new(self.pool, PacketKind::Wait { seconds }, &[], HEADER_LEN_MAX);
        out.push(GossipOutput::Send { to, data: packet.finish() });
    }
}
