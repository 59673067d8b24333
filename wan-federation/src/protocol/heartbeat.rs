//! The heartbeat payload: what a server reports about itself.
//!
//! Encoded as a MessagePack map, so that different versions are compatible: unknown fields are
//! ignored, missing ones have their default. An invalid payload counts as missing: the server is
//! reachable, but nothing else is known about it.

use bytes::Bytes;
use primitives::msgpack;
use serde::{Deserialize, Serialize};
use topology::{Datacenter, primary::Primary, site::VoterLayout};
use transport::HEARTBEAT_PAYLOAD_LEN_MAX;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Whether it knows the leader of its datacenter.
    #[serde(default)]
    pub leader_known: bool,
    #[serde(default)]
    pub is_leader: bool,
    #[serde(default)]
    pub term: u64,
    /// The last applied index of the Raft log.
    #[serde(default)]
    pub applied: u64,
    /// The number of requests in progress.
    #[serde(default)]
    pub load: u32,
    /// The fingerprint of its row in the reachability matrix ([`crate::health::matrix`]). 0: none. Set by
    /// the federation itself.
    #[serde(default)]
    pub row: u32,
    /// The datacenter that was last promoted to the primary one. `None`: none that it knows of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<Primary>,
    /// The voters of its datacenter, if they have sites.
    #[serde(default, skip_serializing_if = "VoterLayout::is_empty")]
    pub sites: VoterLayout,
    /// The primary datacenter that it copies intentions from, and the time of their latest change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied: Option<(Datacenter, u64)>,
}

impl Heartbeat {
    /// Returns at most [`HEARTBEAT_PAYLOAD_LEN_MAX`] bytes.
    pub fn encode(&self) -> Bytes {
        let bytes = msgpack::encode(self).expect("plain values can be encoded in memory");
        // Only the sites can exceed the limit: the other fields take less than 300 bytes.
        if bytes.len() > HEARTBEAT_PAYLOAD_LEN_MAX && !self.sites.is_empty() {
            return Self { sites: VoterLayout::default(), ..self.clone() }.encode();
        }
        bytes.into()
    }

    /// Returns `None` if there is no payload or it is invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() || bytes.len() > HEARTBEAT_PAYLOAD_LEN_MAX {
            return None;
        }
        msgpack::decode(bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde::Serialize;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        let heartbeat = Heartbeat {
            sites: VoterLayout::default(),
            leader_known: true,
            is_leader: false,
            term: 7,
            applied: 300,
            load: 2,
            row: 9,
            primary: None,
            copied: None,
        };
        let mut expect = vec![0x86];
        for (name, value) in [
            ("leader_known", &[0xc3][..]),
            ("is_leader", &[0xc2]),
            ("term", &[7]),
            ("applied", &[0xcd, 0x01, 0x2c]),
            ("load", &[2]),
            ("row", &[9]),
        ] {
            expect.push(0xa0 | name.len() as u8);
            expect.extend_from_slice(name.as_bytes());
            expect.extend_from_slice(value);
        }
        assert_eq!(heartbeat.encode(), expect);
    }

    #[test]
    fn unknown_fields_are_ignored_and_missing_ones_have_defaults() {
        #[derive(Serialize)]
        struct Newer {
            term: u64,
            mood: &'static str,
        }
        let bytes = msgpack::encode(&Newer { term: 9, mood: "fine" }).unwrap();
        assert_eq!(Heartbeat::decode(&bytes), Some(Heartbeat { term: 9, ..Heartbeat::default() }));
    }

    proptest! {
        #[test]
        fn payload_round_trips_within_maximum_length(
            leader_known: bool, is_leader: bool, term: u64, applied: u64, load: u32, row: u32,
            primary in prop::option::of((any::<u64>(), "[a-z]{1,63}")),
        ) {
            let primary =
                primary.map(|(epoch, dc)| Primary { epoch, dc: dc.parse().unwrap() });
            let copied = primary.clone().map(|it| (it.dc, it.epoch));
            let heartbeat = Heartbeat { leader_known, is_leader, term, applied, load, row, primary, copied, ..Heartbeat::default() };
            let bytes = heartbeat.encode();
            prop_assert!(bytes.len() <= HEARTBEAT_PAYLOAD_LEN_MAX);
            prop_assert_eq!(Heartbeat::decode(&bytes), Some(heartbeat));
        }

        #[test]
        fn invalid_payload_is_rejected_without_panic(bytes: Vec<u8>) {
            let _ = Heartbeat::decode(&bytes);
        }
    }
}
