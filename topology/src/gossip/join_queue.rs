//! Admits thousands of nodes that start at the same time a few at a time.
//!
//! Each one costs the servers a handshake and several writes. If all joined at once, they would
//! time out before they are done, and try again. So a server gives only a few clients a turn: the
//! permission to call it for admission now.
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
//! packet may be lost or the server restarted.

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

/// Maximum number of clients that a server lets join at the same time. Further clients wait,
/// because joins that compete for the processor time out and have to be repeated.
const TURNS_MAX: usize = 16;

/// How long a client keeps its turn without becoming a member: the time for a handshake. Then the
/// turn passes to the next client.
const TURN_TIME: Duration = Duration::from_secs(2);

/// Assumed number of admissions per second, from which a server estimates the wait that it
/// announces: 1 + 1,000 / 200 = 6 s if 1,000 clients wait.
const EXPECTED_PER_SECOND: usize = 200;

/// How long after the start of its turn a node expects to be admitted. For this long, it still
/// counts as queued, and a turn that it was given makes it ignore further `Wait` packets.
const ADMISSION_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct JoinQueue {
    /// On a server: the clients that may join now, each with the end of its turn.
    turns: BTreeMap<SwimIdentity, Duration>,
    /// On a server: the clients that wait for a turn, in the order of their arrival.
    waiting: VecDeque<SwimIdentity>,
    /// The clients in `waiting` as a set, so that a repeated `Hello` does not queue a client twice.
    is_waiting: BTreeSet<SwimIdentity>,
    /// On a client: the end of the wait that a server has announced; `None` if it does not wait.
    waits_until: Option<Duration>,
    /// On a client that was given a turn: until when it ignores `Wait` packets, so that other
    /// servers cannot make it wait again.
    turn_until: Duration,
    /// On a client: until when it counts as queued, which is [`ADMISSION_TIME`] after the announced
    /// start of its turn.
    queued_until: Duration,
}

impl JoinQueue {
    fn assert_invariants(&self) {
        debug_assert!(self.turns.len() <= TURNS_MAX, "at most TURNS_MAX clients have a turn");
        debug_assert!(
            self.waiting.is_empty() || self.turns.len() == TURNS_MAX,
            "clients wait only while all turns are taken"
        );
        debug_assert_eq!(self.waiting.len(), self.is_waiting.len(), "each client is queued once");
    }
}

impl GossipEngine {
    /// Tells whether a server has asked this node to wait for its admission. Stays `true` for 10 s
    /// after the wait, but only while this node knows no other live member.
    pub fn is_queued(&self) -> bool {
        self.now < self.join_queue.queued_until && self.swim.is_alone()
    }

    /// Tells whether clients wait for a turn at this server. Its member list then changes all the
    /// time.
    pub(super) fn has_queue(&self) -> bool {
        !self.join_queue.waiting.is_empty()
    }

    /// Gives a joining client a turn if one is free, without sending a packet. Otherwise queues it
    /// and tells it how long to wait. Does nothing unless this node is a server.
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

    /// Ends the turns of clients that have become members or have run out of time, and gives them
    /// to the next clients in the queue. Turns have no timer, so call this after each input and
    /// admission.
    pub(super) fn advance_queue(&mut self, out: &mut Vec<GossipOutput>) {
        let members = &self.member_list;
        let now = self.now;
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

        self.join_queue.assert_invariants();
    }

    /// Handles a `Wait` packet: postpones the calls for admission by `seconds`, or resumes them if
    /// `seconds` is 0. The first announced wait counts, and so does the first turn that any server
    /// gives. Packets from unknown addresses are ignored.
    pub(super) fn wait_for_turn(
        &mut self,
        server: SocketAddr,
        seconds: u16,
        out: &mut Vec<GossipOutput>,
    ) {
        let queue = &mut self.join_queue;
        let now = self.now;
        let was_asked =
            self.seeds.contains_key(&server) || self.member_list.known_boot(server).is_some();
        let wait = usize::from(seconds).min(1 + MEMBERS_MAX / EXPECTED_PER_SECOND);
        let until = now + Duration::from_secs(wait as u64);

        match (seconds, queue.waits_until) {
            _ if !was_asked || now < queue.turn_until => return,
            (0, Some(_)) => {
                queue.waits_until = None;
                queue.turn_until = now + ADMISSION_TIME;
            }
            (1.., None) => queue.waits_until = Some(until),
            (0, None) | (1.., Some(_)) => return,
        }

        queue.queued_until = until + ADMISSION_TIME;
        self.next_call = until;
        self.call_contacts(out);
    }

    /// Ends an announced wait that has passed without a turn. If this node is still alone, forgets
    /// the servers that it was going to call, so that it sends `Hello` again. The servers remember
    /// its place in their queues.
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
