//! Spreads user events in the LAN pool, so that each live member gets each event once.
//!
//! ```text
//! push      A member sends a new event to three random members at once, and again every 100 ms.
//!           The number of rounds grows with the logarithm of the pool's size.
//! compare   For three minutes after an event, each member sends the IDs of recent events to a random
//!           member, first after a second, later every 30 s. The receiver requests what it misses.
//! ```
//!
//! Without recent events, nothing is sent. Packets are only accepted from live members.
//!
//! **At most once.** A member remembers the IDs of events. After a restart it knows none, so it ignores
//! events that are older than its process. Clocks of different members are not compared: packets
//! contain the age of an event, and each member adds the time for which it has kept the event. If
//! an age is wrong, it must be too high:
//!
//! - Each hop adds [`HOP_TIME`] for the network.
//! - If this process was stopped, packets may have waited in its socket ([`EventGossip::note_running`]).
//! - A sender that was away may have been suspended together with its clock ([`MemberPresence`]). Only a
//!   suspension that is too short to be detected as a failure can remain unnoticed.
//!
//! **LAN segments.** A server is in several pools and adds each event to all of them
//! ([`EventGossip::relay`]). Each pool accepts it once, because the ID and the age stay the same.

mod packet;

use std::{
    collections::{BTreeSet, VecDeque},
    net::SocketAddr,
    time::Duration,
};

use bytes::Bytes;
use primitives::{
    backoff::{Backoff, RetryDelays},
    overflow::count_overflow,
};
use rand::{
    SeedableRng,
    rngs::SmallRng,
    seq::{IndexedRandom, IteratorRandom},
};
use uuid::Uuid;

pub use self::packet::DATA_LEN_MAX;
use self::packet::{EventContent, EventPacket, EventRecord, IDS_MAX, KnownId, MAGIC, pack};
use super::{MemberPresence, timers::jittered};

/// Interval of push rounds.
const PUSH_INTERVAL: Duration = Duration::from_millis(100);

/// Number of members that receive an event in each round.
const FANOUT: usize = 3;

/// Maximum number of different packets per round, and per answer to a request.
const PACKETS_MAX: usize = 8;

/// Intervals between comparisons. Each new event restarts them at the shortest one.
const COMPARE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// How long members compare and accept an event: longer than usual partitions.
const RECENT_TIME: Duration = Duration::from_secs(180);

/// Maximum number of recent events that a member keeps to send to others; they need up to 1.3 MB. A
/// further event evicts the one that was added first.
const RECENT_MAX: usize = 1024;

/// Maximum number of events that wait for their first round. Beyond it, [`EventGossip::fire`]
/// fails.
const WAITING_MAX: usize = 256;

/// Maximum number of remembered event IDs. It is far above the number of recent events, so that IDs
/// are normally remembered for longer than members compare them.
const IDS_SEEN_MAX: usize = 16 * RECENT_MAX;

/// Added to the age of an event for each hop through the network. Packets usually take less, so the
/// age errs on the high side.
const HOP_TIME: Duration = Duration::from_millis(10);

/// A gap of this length between two calls of [`EventGossip::note_running`] means that the process
/// was stopped, and that packets may have waited in its socket.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// How long a process needs to read the packets that arrived while it was stopped.
const PAUSE_DRAIN_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolEvent {
    pub id: Uuid,
    /// Lamport time: higher than that of all events that the firing member knew in its pool.
    pub ltime: u64,
    /// At most [`DATA_LEN_MAX`] bytes.
    pub data: Bytes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many events are being sent")]
pub struct TooManyEvents;

/// Result of a received packet.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct EventOutcome {
    /// New events for this member.
    pub received: Vec<PoolEvent>,
    /// Packets to send back.
    pub answers: Vec<Bytes>,
}

#[derive(Debug)]
struct RecentEvent {
    event: PoolEvent,
    /// When the event was fired at the earliest, on this member's clock.
    born: Duration,
    /// Number of push rounds in which this member has sent the event.
    rounds: u32,
}

impl RecentEvent {
    fn known_id(&self, now: Duration) -> KnownId {
        KnownId::new(self.event.id, now.saturating_sub(self.born))
    }

    fn record(&self, now: Duration) -> EventRecord<'_> {
        let PoolEvent { ltime, ref data, .. } = self.event;
        EventRecord { known: self.known_id(now), ltime, data }
    }
}

/// The IDs of events that this process has seen.
#[derive(Debug, Default)]
struct SeenIds {
    ids: BTreeSet<Uuid>,
    /// The IDs in the order in which they were received, each with the time at which its event was
    /// fired.
    order: VecDeque<(Uuid, Duration)>,
    /// The latest firing time among the IDs that were evicted; `None` if none was. Events up to
    /// this time count as seen, because they may have been.
    forgotten_until: Option<Duration>,
}

impl SeenIds {
    fn contains(&self, id: Uuid, born: Duration) -> bool {
        self.ids.contains(&id) || self.forgotten_until.is_some_and(|until| born <= until)
    }

    fn insert(&mut self, id: Uuid, born: Duration) {
        self.ids.insert(id);
        self.order.push_back((id, born));
        if self.order.len() > IDS_SEEN_MAX
            && let Some((id, born)) = self.order.pop_front()
        {
            self.ids.remove(&id);
            self.forgotten_until = self.forgotten_until.max(Some(born));
        }
    }
}

/// The events of one member. All times are relative to the start of the member.
#[derive(Debug)]
pub struct EventGossip {
    me: SocketAddr,
    rng: SmallRng,
    /// Lamport time: the highest that this member has seen. An event that it fires adds one.
    clock: u64,
    seen: SeenIds,
    /// The events that this member still sends and compares, in the order in which it added them.
    recent: VecDeque<RecentEvent>,
    /// When the next push round is due; `None` if all recent events have had their rounds.
    next_push: Option<Duration>,
    /// Earliest time of the next push round, so that new events cannot make rounds more frequent
    /// than [`PUSH_INTERVAL`].
    push_not_before: Duration,
    /// When the next comparison is due; `None` if there are no recent events.
    next_comparison: Option<Duration>,
    compare_intervals: RetryDelays,
    /// Time of the last call of [`EventGossip::note_running`].
    last_run: Duration,
    /// The length of the last pause of this process, and the time until which received packets may
    /// have waited for that long. `None` if there was no pause.
    pause: Option<(Duration, Duration)>,
}

impl EventGossip {
    /// Creates the state of the member with the address `me`. `seed` determines all random choices.
    pub fn new(me: SocketAddr, seed: u64) -> Self {
        Self {
            me,
            rng: SmallRng::seed_from_u64(seed),
            clock: 0,
            seen: SeenIds::default(),
            recent: VecDeque::new(),
            next_push: None,
            push_not_before: Duration::ZERO,
            next_comparison: None,
            compare_intervals: COMPARE_BACKOFF.delays(),
            last_run: Duration::ZERO,
            pause: None,
        }
    }

    /// Tells whether a received packet belongs to this protocol.
    pub fn is_event_packet(packet: &[u8]) -> bool {
        packet.first() == Some(&MAGIC)
    }

    /// Notes that the process is running. Call this about once per second, before reading packets.
    /// A gap of 2 s or more counts as a pause, and is added to the age of the events that are read
    /// in the next second.
    pub fn note_running(&mut self, now: Duration) {
        let gap = now.saturating_sub(self.last_run);
        if gap >= PAUSE_MIN {
            self.pause = Some((gap, now + PAUSE_DRAIN_TIME));
        }
        self.last_run = now;
    }

    /// Fires an event, and returns it for delivery on this member. Returns `None` if the ID is
    /// already known, because the request to fire it was repeated. Fails if too many events wait to
    /// be sent.
    ///
    /// The caller must limit `data` to [`DATA_LEN_MAX`] bytes: other members ignore longer events.
    pub fn fire(
        &mut self,
        now: Duration,
        id: Uuid,
        data: Bytes,
    ) -> Result<Option<PoolEvent>, TooManyEvents> {
        if self.seen.ids.contains(&id) {
            return Ok(None);
        }
        if self.recent.iter().filter(|recent| recent.rounds == 0).count() >= WAITING_MAX {
            return Err(TooManyEvents);
        }
        self.clock = self.clock.saturating_add(1);
        let event = PoolEvent { id, ltime: self.clock, data };
        self.add(now, now, event.clone());
        Ok(Some(event))
    }

    /// Adds an event that this node fired or received in another pool. Returns `false`, and adds
    /// nothing, if the event is too old or this pool may have seen it.
    pub fn relay(&mut self, now: Duration, age: Duration, event: PoolEvent) -> bool {
        let born = now.saturating_sub(age);
        let is_new = age < RECENT_TIME && !self.seen.contains(event.id, born);
        if is_new {
            self.add(now, born, event);
        }
        is_new
    }

    /// Returns the highest possible age of a recent event; `None` if this member no longer keeps
    /// the event, or never had it.
    pub fn age(&self, now: Duration, id: Uuid) -> Option<Duration> {
        let event = self.recent.iter().rev().find(|recent| recent.event.id == id)?;
        Some(now.saturating_sub(event.born))
    }

    /// Tells whether events wait to be sent to random members.
    pub fn is_pushing(&self) -> bool {
        self.next_push.is_some()
    }

    /// Handles a received packet. `presence` returns since when the sender is alive; if it returns
    /// `None`, the sender is no live member and the packet is ignored.
    pub fn handle_packet(
        &mut self,
        now: Duration,
        packet: &[u8],
        presence: impl FnOnce(SocketAddr) -> Option<MemberPresence>,
    ) -> EventOutcome {
        let mut outcome = EventOutcome::default();
        let Some(packet) = EventPacket::decode(packet) else { return outcome };
        let Some(sender) = presence(packet.sender) else { return outcome };
        self.clock = self.clock.max(packet.clock);

        match packet.content {
            EventContent::Events(records) => {
                for record in records {
                    let born = self.time_if_new(now, &record.known, &sender);
                    if let Some(born) = born.filter(|_| record.data.len() <= DATA_LEN_MAX) {
                        let data = Bytes::copy_from_slice(record.data);
                        let event = PoolEvent { id: record.known.id, ltime: record.ltime, data };
                        self.add(now, born, event.clone());
                        outcome.received.push(event);
                    }
                }
            }
            EventContent::Summary(known) => {
                let is_missing = |known: &&KnownId| self.time_if_new(now, known, &sender).is_some();
                let ids: Vec<Uuid> =
                    known.iter().filter(is_missing).map(|known| known.id).collect();
                if !ids.is_empty() {
                    outcome.answers.push(self.encode(EventContent::Request(ids)));
                }
            }
            EventContent::Request(ids) => {
                let requested = self.recent.iter().filter(|recent| ids.contains(&recent.event.id));
                let packets = pack(requested.map(|recent| recent.record(now))).into_iter();
                let encode = |records| self.encode(EventContent::Events(records));
                outcome.answers = packets.take(PACKETS_MAX).map(encode).collect();
            }
        }
        outcome
    }

    /// Returns when to call [`EventGossip::send_due`]; `None` if there are no recent events.
    pub fn next_timer(&self) -> Option<Duration> {
        self.next_push.into_iter().chain(self.next_comparison).min()
    }

    /// Returns the packets that are due. `peers` are the live members without this one.
    pub fn send_due(&mut self, now: Duration, peers: &[SocketAddr]) -> Vec<(SocketAddr, Bytes)> {
        let mut out = Vec::new();
        if self.next_push.is_some_and(|at| at <= now) {
            self.push(now, peers, &mut out);
        }
        if self.next_comparison.is_some_and(|at| at <= now) {
            self.compare(now, peers, &mut out);
        }
        out
    }

    /// Returns when an event was fired at the earliest; `None` if it is too old, if this member may
    /// have received it already, or if it may be from before this member first saw the sender
    /// alive.
    fn time_if_new(
        &self,
        now: Duration,
        known: &KnownId,
        sender: &MemberPresence,
    ) -> Option<Duration> {
        let pause = self.pause.filter(|(_, until)| now < *until);
        let waited = pause.map_or(Duration::ZERO, |(length, _)| length);
        let age = sender.event_age(now, known.age() + HOP_TIME + waited)?;
        let born = now.saturating_sub(age);
        (age < RECENT_TIME && !self.seen.contains(known.id, born)).then_some(born)
    }

    fn add(&mut self, now: Duration, born: Duration, event: PoolEvent) {
        self.clock = self.clock.max(event.ltime);
        self.seen.insert(event.id, born);
        if self.recent.len() == RECENT_MAX
            && let Some(evicted) = self.recent.pop_front()
            && now.saturating_sub(evicted.born) < RECENT_TIME
        {
            count_overflow("recent_events");
        }
        self.recent.push_back(RecentEvent { event, born, rounds: 0 });
        self.next_push.get_or_insert(now.max(self.push_not_before));
        self.compare_intervals.reset();
        let soon = now + jittered(self.compare_intervals.next_delay(), &mut self.rng);
        self.next_comparison = Some(self.next_comparison.map_or(soon, |at| at.min(soon)));
    }

    /// Runs one push round: sends the events that need more rounds, those with the fewest rounds
    /// first. Events that do not fit into `PACKETS_MAX` packets wait for a later round.
    fn push(&mut self, now: Duration, peers: &[SocketAddr], out: &mut Vec<(SocketAddr, Bytes)>) {
        let rounds_max = rounds(peers.len() + 1);
        let mut due: Vec<&RecentEvent> =
            self.recent.iter().filter(|recent| recent.rounds < rounds_max).collect();
        due.sort_by_key(|recent| recent.rounds);
        let mut sent = BTreeSet::new();
        let packets = pack(due.iter().map(|recent| recent.record(now)));
        for records in packets.into_iter().take(PACKETS_MAX) {
            sent.extend(records.iter().map(|record| record.known.id));
            let packet = self.encode(EventContent::Events(records));
            let targets = peers.sample(&mut self.rng, FANOUT);
            out.extend(targets.map(|to| (*to, packet.clone())));
        }
        for recent in self.recent.iter_mut().filter(|recent| sent.contains(&recent.event.id)) {
            recent.rounds += 1;
        }
        self.push_not_before = now + PUSH_INTERVAL;
        let is_done = self.recent.iter().all(|recent| recent.rounds >= rounds_max);
        self.next_push = (!is_done).then_some(self.push_not_before);
    }

    /// Drops the events that are no longer recent, and sends the IDs of the others to a random
    /// member: a random sample if they do not fit into one packet.
    fn compare(&mut self, now: Duration, peers: &[SocketAddr], out: &mut Vec<(SocketAddr, Bytes)>) {
        self.recent.retain(|recent| now.saturating_sub(recent.born) < RECENT_TIME);
        if self.recent.is_empty() {
            self.next_comparison = None;
            return;
        }
        if let Some(to) = peers.choose(&mut self.rng) {
            let known = self.recent.iter().map(|recent| recent.known_id(now));
            let known = known.sample(&mut self.rng, IDS_MAX);
            out.push((*to, self.encode(EventContent::Summary(known))));
        }
        let interval = jittered(self.compare_intervals.next_delay(), &mut self.rng);
        self.next_comparison = Some(now + interval);
    }

    fn encode(&self, content: EventContent<'_>) -> Bytes {
        EventPacket { sender: self.me, clock: self.clock, content }.encode()
    }
}

/// Returns how many push rounds an event needs: 2 below 16 members, 3 below 256, and 4 below 4,096.
/// With [`FANOUT`] copies per round, fewer than 4 % of the events then miss a member and have to be
/// delivered by a comparison.
fn rounds(members: usize) -> u32 {
    2 + members.checked_ilog2().unwrap_or(0) / 4
}

#[cfg(test)]
mod tests;
