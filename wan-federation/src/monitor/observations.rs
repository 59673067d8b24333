//! Observations: what one server knows about the servers of other datacenters, sent to its local
//! peers.
//!
//! ```text
//!   a1 monitors b1, b2 --+                     +--> a2 knows about b1, b2, b3
//!   a2 monitors b2, b3 --+--> links of the LAN +--> a1, a3 the same
//!   a3 monitors b1, b3 --+                     +
//! ```
//!
//! They are sent over the links between the servers of a datacenter, which work independently of
//! the WAN: significant changes immediately, everything else at an interval ([`sender`]). Encoded
//! as a MessagePack map, with ages instead of times, because clocks differ.

pub(crate) mod sender;

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use primitives::{duration, msgpack};
use serde::{Deserialize, Serialize};
use topology::{Datacenter, NodeName, primary::Primary, site::VoterLayout};

use super::assignment::ServerKey;
use crate::{
    health::{Observation, PathStatus, silence::Silence},
    protocol::heartbeat::Heartbeat,
};

/// The maximum number of servers in a message. A larger federation would need another design.
pub const SERVERS_MAX: usize = 2048;

/// The maximum length in bytes of the reason why a server is down. The link's own reasons fit, but
/// some reasons include text that a peer has sent.
const REASON_LEN_MAX: usize = 200;

/// Orders the messages of a server, which may arrive in another order: its boot number, and the
/// number of checks since then.
pub type ObservationSequence = (u64, u64);

/// A message with the observations that one local server has made.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Observations {
    pub sequence: ObservationSequence,
    /// Whether these are all observations, or only those that changed.
    pub is_full: bool,
    pub servers: BTreeMap<ServerKey, Observation>,
}

/// [`Observations`] as they are sent. The names of the fields are part of the wire format: `turn`
/// is `sequence`, and `whole` is `is_full`.
#[derive(Serialize, Deserialize)]
struct ObservationsWire {
    #[serde(default)]
    turn: ObservationSequence,
    #[serde(default)]
    whole: bool,
    #[serde(default)]
    servers: Vec<ObservationWire>,
}

/// An [`Observation`] as it is sent. The names of the fields are part of the wire format: `knocks`
/// is `inbound_attempt`, `beats` is `heartbeats`, and `word` is `heartbeat`.
#[derive(Serialize, Deserialize)]
struct ObservationWire {
    dc: Datacenter,
    node: NodeName,
    /// Whether the server responds; `None` if it is too early to tell.
    #[serde(default)]
    up: Option<bool>,
    #[serde(default)]
    age_ms: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    reason: String,
    /// [`Silence::lasted`] and [`Silence::overdue`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    silence_ms: Option<(u64, u64)>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    knocks: bool,
    #[serde(default)]
    rtt_us: Option<u64>,
    #[serde(default)]
    beats: u32,
    #[serde(default)]
    beats_lost: u32,
    #[serde(default)]
    word: Option<Heartbeat>,
}

impl Observations {
    pub fn encode(&self) -> Bytes {
        let entry = |((dc, node), seen): (&ServerKey, &Observation)| ObservationWire {
            dc: dc.clone(),
            node: node.clone(),
            up: match seen.path {
                PathStatus::Up => Some(true),
                PathStatus::Down => Some(false),
                PathStatus::Unknown => None,
            },
            age_ms: duration::millis(seen.age),
            reason: shorten(&seen.reason),
            silence_ms: seen.silence.map(|silence| {
                (duration::millis(silence.lasted), duration::millis(silence.overdue))
            }),
            knocks: seen.inbound_attempt,
            rtt_us: seen.rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
            beats: seen.heartbeats,
            beats_lost: seen.heartbeats_lost,
            word: seen.heartbeat.clone(),
        };

        let servers = self.servers.iter().take(SERVERS_MAX).map(entry).collect();
        let wire = ObservationsWire { turn: self.sequence, whole: self.is_full, servers };
        msgpack::encode(&wire).expect("plain values can be encoded in memory").into()
    }

    /// Returns `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let wire: ObservationsWire = msgpack::decode(bytes).ok()?;
        if wire.servers.len() > SERVERS_MAX {
            return None;
        }

        let seen = |entry: ObservationWire| {
            let path = match entry.up {
                Some(true) => PathStatus::Up,
                Some(false) => PathStatus::Down,
                None => PathStatus::Unknown,
            };
            let seen = Observation {
                path,
                age: Duration::from_millis(entry.age_ms),
                reason: shorten(&entry.reason),
                silence: entry.silence_ms.map(|(lasted, overdue)| Silence {
                    lasted: Duration::from_millis(lasted),
                    overdue: Duration::from_millis(overdue),
                }),
                inbound_attempt: entry.knocks,
                rtt: entry.rtt_us.map(Duration::from_micros),
                heartbeats: entry.beats,
                heartbeats_lost: entry.beats_lost.min(entry.beats),
                heartbeat: entry.word,
            };
            ((entry.dc, entry.node), seen)
        };

        let servers = wire.servers.into_iter().map(seen).collect();
        Some(Self { sequence: wire.turn, is_full: wire.whole, servers })
    }
}

/// Returns whether an observation changed in a way that affects decisions.
fn is_significant(before: &Observation, now: &Observation) -> bool {
    fn reported(seen: &Observation) -> Option<(bool, bool, Option<&Primary>, &VoterLayout)> {
        let heartbeat = seen.heartbeat.as_ref()?;
        Some((
            heartbeat.leader_known,
            heartbeat.is_leader,
            heartbeat.primary.as_ref(),
            &heartbeat.sites,
        ))
    }
    before.path != now.path
        || before.silence.is_some() != now.silence.is_some()
        || before.inbound_attempt != now.inbound_attempt
        || reported(before) != reported(now)
}

/// Limits the length of a reason.
fn shorten(reason: &str) -> String {
    const ELLIPSIS: &str = "…";
    if reason.len() <= REASON_LEN_MAX {
        return reason.to_owned();
    }
    let end = reason.floor_char_boundary(REASON_LEN_MAX - ELLIPSIS.len());
    format!("{}{ELLIPSIS}", &reason[..end])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn seen() -> impl Strategy<Value = Observation> {
        let path =
            prop_oneof![Just(PathStatus::Up), Just(PathStatus::Down), Just(PathStatus::Unknown)];
        let heartbeat = (any::<bool>(), any::<u64>()).prop_map(|(leader_known, term)| Heartbeat {
            leader_known,
            term,
            ..Heartbeat::default()
        });
        let numbers = (any::<u32>(), any::<Option<u32>>(), 0..64_u32, 0..64_u32);
        (path, numbers, "[a-z ]{0,40}", any::<bool>(), proptest::option::of(heartbeat)).prop_map(
            |(path, (age, rtt, beats, lost), reason, knocks, heartbeat)| Observation {
                path,
                age: Duration::from_millis(age.into()),
                reason,
                silence: rtt.map(|ms| Silence::new(Duration::from_millis(ms.into()), None)),
                inbound_attempt: knocks,
                rtt: rtt.map(|rtt| Duration::from_micros(rtt.into())),
                heartbeats: beats,
                heartbeats_lost: lost.min(beats),
                heartbeat,
            },
        )
    }

    proptest! {
        #[test]
        fn observations_round_trip(
            servers in proptest::collection::btree_map(("[a-z]{1,3}", "[a-z]{1,3}"), seen(), 0..6),
            whole: bool,
            turn: ObservationSequence,
        ) {
            let key = |(dc, node): (String, String)| (dc.parse().unwrap(), node.parse().unwrap());
            let servers = servers.into_iter().map(|(names, seen)| (key(names), seen)).collect();
            let observations = Observations { sequence: turn, is_full: whole, servers };
            prop_assert_eq!(Observations::decode(&observations.encode()), Some(observations));
        }

        #[test]
        fn invalid_observations_are_rejected_without_panic(bytes: Vec<u8>) {
            let _ = Observations::decode(&bytes);
        }
    }

    #[test]
    fn unknown_and_missing_fields_are_ignored() {
        let newer = b"\x81\xa7servers\x91\x83\xa2dc\xa1x\xa4node\xa1y\xa4mood\xa4fine";
        let observations = Observations::decode(newer).unwrap();
        assert!(!observations.is_full);
        let expect = [(("x".parse().unwrap(), "y".parse().unwrap()), Observation::UNKNOWN)];
        assert_eq!(observations.servers, expect.into());
    }

    #[test]
    fn ages_and_counters_are_not_significant() {
        let leader_state = Heartbeat { leader_known: true, ..Heartbeat::default() };
        let one = Observation {
            path: PathStatus::Up,
            heartbeat: Some(leader_state.clone()),
            ..Observation::UNKNOWN
        };
        let older = Observation { age: Duration::from_secs(9), heartbeats: 3, ..one.clone() };
        assert!(!is_significant(&one, &older));
        assert!(is_significant(&one, &Observation { path: PathStatus::Down, ..one.clone() }));
        assert!(is_significant(&one, &Observation { inbound_attempt: true, ..one.clone() }));
        assert!(is_significant(
            &one,
            &Observation { heartbeat: Some(Heartbeat::default()), ..one.clone() }
        ));
        let applied = Heartbeat { applied: 9, ..leader_state.clone() };
        assert!(!is_significant(&one, &Observation { heartbeat: Some(applied), ..one.clone() }));
        let primary = Some(Primary { epoch: 1, dc: "dc2".parse().unwrap() });
        let promoted = Heartbeat { primary, ..leader_state };
        assert!(is_significant(&one, &Observation { heartbeat: Some(promoted), ..one.clone() }));
    }

    #[test]
    fn long_reasons_of_a_lost_datacenter_cost_one_more_packet() {
        // The smallest QUIC packet.
        const PACKET_LEN: usize = 1200;
        let packets = |reason: &str| {
            let down = Observation {
                path: PathStatus::Down,
                age: Duration::from_secs(3600),
                reason: reason.to_owned(),
                ..Observation::UNKNOWN
            };
            let key = |number| ("dc2".parse().unwrap(), format!("dc2-s{number}").parse().unwrap());
            let servers = (1..=5).map(|number| (key(number), down.clone())).collect();
            let observations = Observations { servers, ..Observations::default() };
            observations.encode().len().div_ceil(PACKET_LEN)
        };
        assert_eq!([packets("no packet for 2.9s"), packets(&"x".repeat(REASON_LEN_MAX))], [1, 2]);
    }

    #[test]
    fn long_reasons_are_shortened() {
        let fits = "é".repeat(REASON_LEN_MAX / 2);
        assert_eq!(shorten(&fits), fits);
        let shortened = format!("{}…", "é".repeat(REASON_LEN_MAX / 2 - 2));
        assert_eq!(shorten(&format!("{fits}é")), shortened);
        assert_eq!(shorten(&shortened), shortened);
    }
}
