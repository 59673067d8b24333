//! Format of gossip packets: a header, a SWIM message and member records.
//!
//! ```text
//! version 1 | pool 4 | kind 1..21 | length 2 | SWIM message | (length 2 | record)*
//! ```
//!
//! The numbers are sizes in bytes. `pool` is a hash of the pool name. It identifies packets of
//! other pools: of another LAN segment, or of another datacenter that was joined by mistake.
//! Records have a length, so that a record that can't be decoded does not affect the others.
//! Integers are big-endian; kind, SWIM message and records are encoded with postcard. Invalid
//! packets give a [`MalformedMessage`] error.

use std::net::SocketAddr;

use bytes::{BufMut, Bytes, BytesMut};
use primitives::hash;
use serde::{Deserialize, Serialize};

use crate::member::MemberProfile;

use super::config::PoolScope;

/// Version of the packet format.
const VERSION: u8 = 1;

/// Maximum length of the header in bytes: the version, the pool hash, a kind with an IPv6 address
/// and port, and the length of the SWIM message.
pub(crate) const HEADER_LEN_MAX: usize = 1 + 4 + 22 + 2;

/// Maximum number of records in a packet; one with more is malformed. A packet of the usual length
/// is full long before, at about a dozen.
const RECORDS_MAX: usize = 64;

/// A packet or state that can't be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MalformedMessage;

/// Purpose of a packet besides its SWIM message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PacketKind {
    Plain,
    /// Request to join or to reconnect to a failed member, with the address that was contacted. The
    /// response contains the records of the receiver and of the live servers.
    Hello(SocketAddr),
    /// Response to `Hello`. It repeats the address from the `Hello`, so that the joining node knows
    /// which address has responded.
    Welcome(SocketAddr),
    /// Request for the record of the receiver. The answer also shows that the receiver is alive.
    Who,
    /// Request to probe the suspected member at this address, and to answer `Silent` if the member
    /// does not respond.
    Verify(SocketAddr),
    /// Response to `Verify`: the suspected member at this address did not answer.
    Silent(SocketAddr),
    /// From a server that admits many nodes: the client must wait for its turn, but at most this
    /// long. 0 seconds gives it the turn.
    Wait {
        seconds: u16,
    },
}

/// Hash of the pool name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PoolHash(u32);

impl PoolHash {
    pub(crate) fn new(scope: PoolScope, me: &MemberProfile) -> Self {
        let dc = &me.dc;
        let name = match (scope, me.segment()) {
            (PoolScope::Lan, "") => format!("lan.{dc}"),
            // Names of datacenters contain no slash.
            (PoolScope::Lan, segment) => format!("lan.{dc}/{segment}"),
            (PoolScope::Wan, _) => "wan".to_owned(),
        };
        Self(hash::short_hash(name.as_bytes()))
    }
}

#[derive(Debug)]
pub(crate) struct GossipPacket<'a> {
    pub(crate) pool: PoolHash,
    pub(crate) kind: PacketKind,
    /// The SWIM message; empty if the packet has none.
    pub(crate) swim: &'a [u8],
    pub(crate) records: Vec<&'a [u8]>,
}

impl<'a> GossipPacket<'a> {
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, MalformedMessage> {
        let (&version, rest) = bytes.split_first().ok_or(MalformedMessage)?;
        let (pool, rest) = rest.split_first_chunk::<4>().ok_or(MalformedMessage)?;
        if version != VERSION {
            return Err(MalformedMessage);
        }
        let (kind, rest) = postcard::take_from_bytes(rest).map_err(|_| MalformedMessage)?;
        let (swim, mut rest) = split_prefixed(rest)?;
        let mut records = Vec::new();
        while !rest.is_empty() {
            let (record, after) = split_prefixed(rest)?;
            if records.len() == RECORDS_MAX {
                return Err(MalformedMessage);
            }
            records.push(record);
            rest = after;
        }
        Ok(Self { pool: PoolHash(u32::from_be_bytes(*pool)), kind, swim, records })
    }
}

/// Splits off a field with a two-byte length prefix.
fn split_prefixed(bytes: &[u8]) -> Result<(&[u8], &[u8]), MalformedMessage> {
    let (len, rest) = bytes.split_first_chunk::<2>().ok_or(MalformedMessage)?;
    rest.split_at_checked(usize::from(u16::from_be_bytes(*len))).ok_or(MalformedMessage)
}

#[derive(Debug)]
pub(crate) struct PacketBuilder {
    bytes: BytesMut,
    len_max: usize,
    has_swim: bool,
    records: usize,
}

impl PacketBuilder {
    /// Starts a packet with a maximum length in bytes.
    pub(crate) fn new(pool: PoolHash, kind: PacketKind, swim: &[u8], len_max: usize) -> Self {
        let mut bytes = BytesMut::with_capacity(len_max);
        bytes.put_u8(VERSION);
        bytes.put_u32(pool.0);
        let kind = postcard::to_stdvec(&kind).expect("plain values can be encoded in memory");
        bytes.put_slice(&kind);
        put_prefixed(&mut bytes, swim);
        Self { bytes, len_max, has_swim: !swim.is_empty(), records: 0 }
    }

    /// Adds a record; `false` if it does not fit. The first record of a packet without a SWIM
    /// message may exceed the maximum length.
    pub(crate) fn push(&mut self, record: &[u8]) -> bool {
        let fits = self.bytes.len() + 2 + record.len() <= self.len_max;
        let alone = self.records == 0 && !self.has_swim;
        if !(fits || alone) || self.records == RECORDS_MAX || record.len() > usize::from(u16::MAX) {
            return false;
        }
        put_prefixed(&mut self.bytes, record);
        self.records += 1;
        true
    }

    pub(crate) fn has_no_records(&self) -> bool {
        self.records == 0
    }

    pub(crate) fn finish(self) -> Bytes {
        self.bytes.freeze()
    }
}

/// Writes a field with its length prefix. Callers limit the length; longer fields are truncated.
fn put_prefixed(out: &mut BytesMut, bytes: &[u8]) {
    let len = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    out.put_u16(len);
    out.put_slice(&bytes[..usize::from(len)]);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool() -> PoolHash {
        PoolHash(0x0102_0304)
    }

    #[test]
    fn packets_round_trip() {
        let kind = PacketKind::Hello(SocketAddr::from(([10, 0, 0, 1], 8301)));
        let mut builder = PacketBuilder::new(pool(), kind, b"swim", 100);
        assert!(builder.push(b"first"));
        assert!(builder.push(b""));
        let bytes = builder.finish();
        let packet = GossipPacket::decode(&bytes).unwrap();
        assert_eq!((packet.pool, packet.kind, packet.swim), (pool(), kind, b"swim".as_slice()));
        assert_eq!(packet.records, [b"first".as_slice(), b""]);
    }

    #[test]
    fn an_oversized_record_gets_its_own_packet() {
        let long = [7; 200];
        let mut builder = PacketBuilder::new(pool(), PacketKind::Plain, b"swim", 100);
        assert!(!builder.push(&long));
        let mut builder = PacketBuilder::new(pool(), PacketKind::Plain, b"", 100);
        assert!(builder.push(&long));
        assert!(!builder.push(b"more"));
    }

    #[test]
    fn headers_stay_within_their_limit() {
        let addr = SocketAddr::from(([u16::MAX; 8], u16::MAX));
        let bytes = PacketBuilder::new(pool(), PacketKind::Welcome(addr), b"", 100).finish();
        assert!(bytes.len() <= HEADER_LEN_MAX, "{}", bytes.len());
    }
}
