//! Connects the pool's task to [`topology::gossip::events`], which spreads events.
//!
//! The tasks of a server with several LAN segments pass new events to each other ([`EventRelay`]).
//! Each segment accepts an event once, and only the first one adds it to the log.

use std::{future::pending, net::SocketAddr, time::Duration};

use api::rpc::event::{EventError, UserEvent};
use bytes::Bytes;
use host::metrics::count_overflow;
use primitives::msgpack;
use tokio::{sync::broadcast, time::Instant};
use topology::gossip::{
    GossipEngine,
    events::{EventGossip, PoolEvent},
};
use tracing::{debug, warn};

use super::event_log::{EventLog, ReceivedEvent};

/// Separates the random numbers from other uses of the seed.
const SEED_MASK: u64 = 0x7573_6572_6576_6e74;

/// Maximum number of events that wait for a task. The gossip keeps as many.
const RELAYED_MAX: usize = 1024;

pub(super) struct PoolEvents {
    gossip: EventGossip,
    /// `None` for further segments.
    log: Option<EventLog>,
    /// `None` if the node is in a single segment.
    relay: Option<EventRelay>,
}

/// An event that is new in one segment.
#[derive(Debug, Clone)]
pub(super) struct RelayedEvent {
    event: PoolEvent,
    /// Age at the time `at`.
    age: Duration,
    at: Instant,
}

/// Connects the tasks of a node. Clones are for one task each.
pub(super) struct EventRelay {
    sender: broadcast::Sender<RelayedEvent>,
    receiver: broadcast::Receiver<RelayedEvent>,
}

impl EventRelay {
    pub(super) fn new() -> Self {
        let (sender, receiver) = broadcast::channel(RELAYED_MAX);
        Self { sender, receiver }
    }
}

impl Clone for EventRelay {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), receiver: self.sender.subscribe() }
    }
}

impl PoolEvents {
    pub(super) fn new(
        me: SocketAddr,
        seed: u64,
        log: Option<EventLog>,
        relay: Option<EventRelay>,
    ) -> Self {
        Self { gossip: EventGossip::new(me, seed ^ SEED_MASK), log, relay }
    }

    pub(super) fn is_event_packet(packet: &[u8]) -> bool {
        EventGossip::is_event_packet(packet)
    }

    /// Handles a packet and returns the packets to send back.
    pub(super) fn handle_packet(
        &mut self,
        now: Duration,
        packet: &[u8],
        engine: &GossipEngine,
    ) -> Vec<Bytes> {
        let outcome = self.gossip.handle_packet(now, packet, |sender| engine.presence(sender));
        for event in outcome.received {
            self.relay(now, &event);
            self.add_to_log(event);
        }
        outcome.answers
    }

    /// Waits for an event of another segment. Cancel safe.
    pub(super) async fn relayed(&mut self) -> RelayedEvent {
        let Some(relay) = &mut self.relay else { return pending().await };
        loop {
            match relay.receiver.recv().await {
                Ok(event) => return event,
                Err(broadcast::error::RecvError::Lagged(events)) => {
                    count_overflow("relayed_events");
                    warn!(events, "events not relayed to a LAN segment: they arrive too fast");
                }
                // Impossible, because this task has a sender.
                Err(broadcast::error::RecvError::Closed) => pending().await,
            }
        }
    }

    /// Adds an event of another segment, unless it is known.
    pub(super) fn handle_relayed(&mut self, now: Duration, relayed: RelayedEvent) {
        let RelayedEvent { event, age, at } = relayed;
        if self.gossip.relay(now, age + at.elapsed(), event.clone()) {
            self.add_to_log(event);
        }
    }

    fn relay(&self, now: Duration, event: &PoolEvent) {
        if let Some((relay, age)) = self.relay.as_ref().zip(self.gossip.age(now, event.id)) {
            let relayed = RelayedEvent { event: event.clone(), age, at: Instant::now() };
            // Fails only without a receiver, and this task has one.
            let _receivers = relay.sender.send(relayed);
        }
    }

    fn add_to_log(&self, event: PoolEvent) {
        let Some(log) = &self.log else { return };
        let PoolEvent { id, ltime, data } = event;
        match msgpack::decode(&data) {
            Ok(event) => log.push(ReceivedEvent { event: UserEvent { id, ..event }, ltime }),
            Err(error) => debug!(%id, %error, "LAN pool: ignored an event of another version"),
        }
    }

    pub(super) fn fire(&mut self, now: Duration, event: UserEvent) -> Result<(), EventError> {
        let data = msgpack::encode(&event).expect("an event consists of text and bytes");
        let fired = self.gossip.fire(now, event.id, data.into()).map_err(|_| {
            api::limits::exceeded("events_waiting");
            EventError::Busy
        })?;
        if let Some(event) = fired {
            self.relay(now, &event);
            self.add_to_log(event);
        }
        Ok(())
    }

    /// Returns whether events wait to be sent.
    pub(super) fn is_pushing(&self) -> bool {
        self.gossip.is_pushing()
    }

    pub(super) fn next_timer(&self) -> Option<Duration> {
        self.gossip.next_timer()
    }

    /// Returns the packets that are due.
    pub(super) fn expire(
        &mut self,
        now: Duration,
        engine: &GossipEngine,
        me: SocketAddr,
    ) -> Vec<(SocketAddr, Bytes)> {
        self.gossip.note_running(now);
        if self.gossip.next_timer().is_none_or(|at| at > now) {
            return Vec::new();
        }
        let alive = engine.members().filter(|member| member.is_alive());
        let peers = alive.map(|member| member.profile.addr).filter(|addr| *addr != me);
        self.gossip.send_due(now, &peers.collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use host::metrics::MetricsRegistry;
    use topology::gossip::events::DATA_LEN_MAX;
    use uuid::Uuid;

    use super::*;
    use api::rpc::event::SIZE_MAX;

    #[test]
    fn the_largest_event_fits_into_a_packet() {
        let event = UserEvent {
            id: Uuid::max(),
            name: "n".repeat(SIZE_MAX - 400).as_str().into(),
            payload: vec![7; 100].into(),
            node_filter: "a".repeat(100).as_str().into(),
            service_filter: "b".repeat(100).as_str().into(),
            tag_filter: "c".repeat(100).as_str().into(),
        };
        assert_eq!((event.written_len(), event.validate()), (SIZE_MAX, Ok(())));
        let data = msgpack::encode(&event).unwrap();
        assert!(data.len() <= DATA_LEN_MAX, "{}", data.len());
    }

    #[test]
    fn a_flood_of_events_is_counted_and_leaves_room_for_the_newest() {
        let now = Duration::from_secs(1);
        let mut events = PoolEvents::new(SocketAddr::from(([127, 0, 0, 1], 8301)), 1, None, None);
        let newest = 2 * RELAYED_MAX as u128;
        let own = UserEvent {
            id: Uuid::max(),
            name: "deploy".into(),
            payload: vec![7].into(),
            node_filter: "".into(),
            service_filter: "".into(),
            tag_filter: "".into(),
        };

        let registry = MetricsRegistry::default();
        metrics::with_local_recorder(&registry, || {
            for number in 0..=newest {
                let event = PoolEvent { id: Uuid::from_u128(number), ltime: 1, data: Bytes::new() };
                assert!(events.gossip.relay(now, Duration::ZERO, event));
            }
            assert!(matches!(events.fire(now, own), Err(EventError::Busy)));
        });

        assert!(events.gossip.age(now, Uuid::from_u128(newest)).is_some());
        let text = registry.prometheus();
        assert!(text.contains(r#"overflows{table="recent_events"} 1025"#), "{text}");
        assert!(text.contains(r#"exceeded{limit="events_waiting"} 1"#), "{text}");
    }
}
