//! Format of event packets.
//!
//! ```text
//! magic 1 | version 1 | address of the sender | its Lamport time | content
//! content = events:  (ID, age, Lamport time, data)*
//!         | summary: (ID, age)*                       what the sender knows
//!         | request: ID*                              what the sender misses
//! ```
//!
//! The packets use the same transport as gossip but start with another byte, so nodes that do not
//! know them ignore them. The rest is encoded with postcard.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// First byte of every packet; no gossip packet and no ping starts with it.
pub(super) const MAGIC: u8 = 0xe7;
const VERSION: u8 = 1;

/// Maximum length of a packet in bytes, as for gossip.
pub(super) const PACKET_LEN_MAX: usize = 1340;

/// Longest encoding of everything before the records: magic and version, an IPv6 address with its
/// port, the Lamport time, and the kind and count of the content.
const HEADER_LEN_MAX: usize = 2 + 20 + 10 + 2;

/// Longest encoding of an event without its data: ID, age, Lamport time and length.
const RECORD_LEN_MAX: usize = 17 + 5 + 10 + 2;

/// Maximum length of the data of an event: it must fit into one packet.
pub const DATA_LEN_MAX: usize = PACKET_LEN_MAX - HEADER_LEN_MAX - RECORD_LEN_MAX;

/// Maximum number of IDs in a summary or a request: as many pairs of an ID (17 bytes) and an age (5
/// bytes) as fit into one packet.
pub(super) const IDS_MAX: usize = (PACKET_LEN_MAX - HEADER_LEN_MAX) / (17 + 5);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EventPacket<'a> {
    pub(super) sender: SocketAddr,
    /// Lamport time of the sender.
    pub(super) clock: u64,
    #[serde(borrow)]
    pub(super) content: EventContent<'a>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum EventContent<'a> {
    #[serde(borrow)]
    Events(Vec<EventRecord<'a>>),
    Summary(Vec<KnownId>),
    Request(Vec<Uuid>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EventRecord<'a> {
    pub(super) known: KnownId,
    pub(super) ltime: u64,
    pub(super) data: &'a [u8],
}

/// The ID of an event that the sender knows, with the event's age when the packet was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownId {
    pub(super) id: Uuid,
    age_ms: u32,
}

impl KnownId {
    pub(super) fn new(id: Uuid, age: Duration) -> Self {
        Self { id, age_ms: u32::try_from(age.as_millis()).unwrap_or(u32::MAX) }
    }

    pub(super) fn age(&self) -> Duration {
        Duration::from_millis(self.age_ms.into())
    }
}

impl EventRecord<'_> {
    /// Returns the maximum length of the encoded record.
    fn len_max(&self) -> usize {
        RECORD_LEN_MAX + self.data.len()
    }
}

impl<'a> EventPacket<'a> {
    pub(super) fn encode(&self) -> Bytes {
        let body = postcard::to_stdvec(self).expect("plain values can be encoded in memory");
        [&[MAGIC, VERSION], body.as_slice()].concat().into()
    }

    /// Decodes a packet; `None` if it is malformed or of another version.
    pub(super) fn decode(packet: &'a [u8]) -> Option<Self> {
        postcard::from_bytes(packet.strip_prefix(&[MAGIC, VERSION])?).ok()
    }
}

/// Splits events into groups that fit into a packet.
pub(super) fn pack<'a>(
    records: impl IntoIterator<Item = EventRecord<'a>>,
) -> Vec<Vec<EventRecord<'a>>> {
    let mut packets: Vec<Vec<EventRecord<'a>>> = Vec::new();
    let mut len = 0;
    for record in records {
        let added = record.len_max();
        match packets.last_mut() {
            Some(packet) if len + added <= PACKET_LEN_MAX => packet.push(record),
            _ => {
                len = HEADER_LEN_MAX;
                packets.push(vec![record]);
            }
        }
        len += added;
    }
    packets
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{super::EventGossip, *};

    fn packet(content: EventContent<'_>) -> EventPacket<'_> {
        let sender = SocketAddr::from(([u16::MAX; 8], u16::MAX));
        EventPacket { sender, clock: u64::MAX, content }
    }

    fn record(data: &[u8]) -> EventRecord<'_> {
        EventRecord { known: KnownId::new(Uuid::max(), Duration::MAX), ltime: u64::MAX, data }
    }

    #[test]
    fn the_longest_packets_stay_within_the_limit() {
        let data = [7; DATA_LEN_MAX];
        let ids = vec![KnownId::new(Uuid::max(), Duration::MAX); IDS_MAX];
        for content in [
            EventContent::Events(vec![record(&data)]),
            EventContent::Summary(ids.clone()),
            EventContent::Request(ids.iter().map(|known| known.id).collect()),
        ] {
            let sent = packet(content);
            let bytes = sent.encode();
            assert!(bytes.len() <= PACKET_LEN_MAX, "{}", bytes.len());
            assert!(EventGossip::is_event_packet(&bytes));
            assert_eq!(EventPacket::decode(&bytes), Some(sent));
        }
    }

    #[test]
    fn several_events_share_a_packet() {
        let short = [1; 100];
        let long = [2; 1000];
        let packets = pack([&short[..], &short, &long, &long, &short].map(record));
        let lens: Vec<usize> = packets.iter().map(Vec::len).collect();
        assert_eq!(lens, [3, 2]);
        for records in packets {
            let len = packet(EventContent::Events(records)).encode().len();
            assert!(len <= PACKET_LEN_MAX, "{len}");
        }
    }

    proptest! {
        #[test]
        fn invalid_packets_are_ignored(body: Vec<u8>) {
            let bytes = [&[MAGIC, VERSION], body.as_slice()].concat();
            if let Some(packet) = EventPacket::decode(&bytes) {
                prop_assert!(packet.encode().len() <= bytes.len());
            }
        }
    }
}
