//! Members that exchange events without delay.

use simulated_network::{Link, Links};

use super::*;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn addr(member: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, u8::try_from(member).unwrap()], 8301))
}

/// Members that have known each other since time 0.
struct EventNetwork {
    members: Vec<EventGossip>,
    received: Vec<Vec<Uuid>>,
    now: Duration,
    links: Links,
}

impl EventNetwork {
    /// Starts the members. One hour passes.
    fn start(members: usize) -> Self {
        let member = |member| EventGossip::new(addr(member), member as u64);
        let now = secs(3600);
        let members: Vec<_> = (0..members).map(member).collect();
        Self {
            received: vec![Vec::new(); members.len()],
            members,
            now,
            links: Links::new(1, Link::LOOPBACK),
        }
    }

    fn fire(&mut self, member: usize, id: u128) {
        let id = Uuid::from_u128(id);
        self.members[member].fire(self.now, id, Bytes::from_static(b"data")).unwrap();
        self.received[member].push(id);
    }

    /// Runs until the time is over.
    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        let next =
            |members: &[EventGossip]| members.iter().filter_map(EventGossip::next_timer).min();
        while let Some(at) = next(&self.members).filter(|at| *at <= end) {
            self.now = self.now.max(at);
            for sender in 0..self.members.len() {
                let peers: Vec<_> =
                    (0..self.members.len()).filter(|it| *it != sender).map(addr).collect();
                for (to, packet) in self.members[sender].send_due(self.now, &peers) {
                    let to = (0..self.members.len()).find(|member| addr(*member) == to).unwrap();
                    self.deliver(sender, to, &packet);
                }
            }
        }
        self.now = end;
    }

    fn deliver(&mut self, from: usize, to: usize, packet: &Bytes) {
        if self.links.send(self.now, addr(from), addr(to), packet.len()).is_none() {
            return;
        }
        let presence = |_| Some(MemberPresence::new(Duration::ZERO));
        let EventOutcome { received, answers } =
            self.members[to].handle_packet(self.now, packet, presence);
        self.received[to].extend(received.iter().map(|event| event.id));
        for answer in answers {
            self.deliver(to, from, &answer);
        }
    }
}

#[test]
fn every_member_gets_each_event_once() {
    let mut network = EventNetwork::start(20);
    network.fire(3, 1);
    network.fire(4, 2);
    network.run(secs(10));
    for mut received in network.received {
        received.sort();
        assert_eq!(received, [1, 2].map(Uuid::from_u128));
    }
}

#[test]
fn missed_events_are_requested() {
    let mut network = EventNetwork::start(5);
    network.fire(0, 1);
    network.links.partition([addr(4).ip()]);
    network.run(secs(60));
    network.links.heal_all();
    assert!(network.received[4].is_empty());
    network.run(secs(119));
    assert_eq!(network.received[4], [Uuid::from_u128(1)]);
}

#[test]
fn nothing_is_sent_without_recent_events() {
    let mut network = EventNetwork::start(5);
    network.run(secs(600));
    assert_eq!(network.links.trace().sent, 0);
    network.fire(0, 1);
    network.run(secs(600));
    let sent = network.links.trace().sent;
    network.run(secs(3600));
    assert_eq!(network.links.trace().sent, sent);
    assert!(network.members.iter().all(|member| member.next_timer().is_none()));
}

#[test]
fn restarted_member_ignores_older_events() {
    let mut network = EventNetwork::start(2);
    network.fire(0, 1);
    let (_, packet) = network.members[0].send_due(network.now, &[addr(1)]).remove(0);
    let now = secs(5);
    let mut restarted = EventGossip::new(addr(1), 9);
    // The age in the packet is 0.
    let known_for = |time| move |_| Some(MemberPresence::new(now - time));
    let outcome = restarted.handle_packet(now, &packet, known_for(HOP_TIME));
    assert_eq!(outcome, EventOutcome::default());
    // The packet may have waited while this process was stopped.
    restarted.note_running(now);
    let outcome = restarted.handle_packet(now, &packet, known_for(secs(4)));
    assert_eq!(outcome, EventOutcome::default());
    let mut running = EventGossip::new(addr(1), 9);
    let outcome = running.handle_packet(now, &packet, known_for(secs(4)));
    assert_eq!(outcome.received.len(), 1);
}

#[test]
fn packets_of_non_members_are_ignored() {
    let mut network = EventNetwork::start(2);
    network.fire(0, 1);
    let (_, packet) = network.members[0].send_due(network.now, &[addr(1)]).remove(0);
    let outcome = network.members[1].handle_packet(network.now, &packet, |sender| {
        assert_eq!(sender, addr(0));
        None
    });
    assert_eq!(outcome, EventOutcome::default());
}

#[test]
fn later_events_have_a_higher_lamport_time() {
    let mut network = EventNetwork::start(3);
    let fire = |network: &mut EventNetwork, member: usize, id| {
        let event = network.members[member].fire(network.now, Uuid::from_u128(id), Bytes::new());
        network.run(secs(5));
        event.unwrap().unwrap().ltime
    };
    assert_eq!(
        [(0, 1), (1, 2), (1, 3), (2, 4)].map(|(it, id)| fire(&mut network, it, id)),
        [1, 2, 3, 4]
    );
}

#[test]
fn rate_of_events_is_limited() {
    let mut member = EventGossip::new(addr(0), 1);
    let mut fire = |id| member.fire(secs(1), Uuid::from_u128(id), Bytes::new());
    assert!((0..WAITING_MAX as u128).all(|id| fire(id).is_ok()));
    assert_eq!(fire(1000), Err(TooManyEvents));
    member.send_due(secs(1), &[]);
    assert!(member.fire(secs(2), Uuid::from_u128(1000), Bytes::new()).is_ok());
}

#[test]
fn forgotten_ids_are_not_new() {
    let mut seen = SeenIds::default();
    for id in 0..=IDS_SEEN_MAX {
        seen.insert(Uuid::from_u128(id as u128), secs(id as u64));
    }
    assert!(!seen.ids.contains(&Uuid::nil()));
    assert!(seen.contains(Uuid::nil(), secs(0)));
    assert!(!seen.contains(Uuid::max(), secs(1)));
}

#[test]
fn relayed_event_is_accepted_once_in_each_pool() {
    let mut one = EventGossip::new(addr(0), 1);
    let mut other = EventGossip::new(addr(1), 2);
    let id = Uuid::from_u128(1);
    let event = one.fire(secs(100), id, Bytes::from_static(b"data")).unwrap().unwrap();
    let age = one.age(secs(103), id).unwrap();
    assert_eq!(age, secs(3));
    assert!(other.relay(secs(50), age, event.clone()));
    assert!(!other.relay(secs(51), age, event.clone()));
    assert!(!one.relay(secs(104), age, event));
    // The age stays the same, so that restarted members ignore the event.
    assert_eq!(other.age(secs(60), id), Some(secs(13)));
}

#[test]
fn old_events_are_not_relayed() {
    let mut member = EventGossip::new(addr(0), 1);
    let event = PoolEvent { id: Uuid::from_u128(1), ltime: 7, data: Bytes::new() };
    assert!(!member.relay(secs(1000), RECENT_TIME, event));
    assert!(!member.is_pushing());
}
