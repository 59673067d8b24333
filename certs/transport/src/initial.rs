//! Parses the first packets of a QUIC handshake, and the first records of one over TCP, for gateways
//! that forward them.
//!
//! Initial packets are encrypted with keys that are derived from the connection ID in their header
//! (RFC 9001, section 5.2). Therefore everyone who sees a client's first packets can read its
//! ClientHello, including the requested server name. A ClientHello can be split over several
//! packets in any order, for example if it contains a post-quantum key share.
//!
//! All input is untrusted. Malformed packets give an error, and the memory per handshake is
//! limited.

mod byte_reader;
mod client_hello;

use self::byte_reader::ByteReader;
pub use self::client_hello::{ClientHelloAssembler, ClientHelloError, server_name_in_records};

/// The only supported QUIC version (RFC 9000).
pub const VERSION: u32 = 1;

/// Longest connection ID (RFC 9000, section 17.2).
pub const ID_LEN_MAX: usize = 20;

/// Header of the first packet in a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuicHeader<'a> {
    /// Packet of a handshake.
    Long {
        kind: QuicPacketType,
        /// Destination connection ID.
        dcid: &'a [u8],
        /// Source connection ID.
        scid: &'a [u8],
    },
    /// Packet of an established connection.
    Short {
        /// Starts with the destination connection ID; only the receiver knows its length.
        rest: &'a [u8],
    },
}

/// Type of a packet with a long header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuicPacketType {
    Initial,
    ZeroRtt,
    Handshake,
    Retry,
    /// Another QUIC version, or version negotiation.
    OtherVersion,
}

impl<'a> QuicHeader<'a> {
    /// Returns `None` if the datagram is not a QUIC packet.
    pub fn parse(datagram: &'a [u8]) -> Option<Self> {
        let mut reader = ByteReader::new(datagram);
        let first = *reader.take(1)?.first()?;
        if first & 0x80 == 0 {
            return Some(Self::Short { rest: reader.take(reader.remaining())? });
        }

        let version = reader.number(4)?;
        let dcid = reader.prefixed(1)?;
        let scid = reader.prefixed(1)?;
        if dcid.len() > ID_LEN_MAX || scid.len() > ID_LEN_MAX {
            return None;
        }

        let kind = match (version, first >> 4 & 3) {
            (VERSION, 0) => QuicPacketType::Initial,
            (VERSION, 1) => QuicPacketType::ZeroRtt,
            (VERSION, 2) => QuicPacketType::Handshake,
            (VERSION, _) => QuicPacketType::Retry,
            _ => QuicPacketType::OtherVersion,
        };
        Some(Self::Long { kind, dcid, scid })
    }
}

/// Parses bytes as a datagram and tells whether they are a valid Initial packet. For fuzz tests.
pub fn parses_initial(bytes: &[u8]) -> bool {
    let Some(QuicHeader::Long { kind, dcid, .. }) = QuicHeader::parse(bytes) else { return false };
    kind == QuicPacketType::Initial && ClientHelloAssembler::new(dcid).add_datagram(bytes).is_ok()
}

#[cfg(test)]
mod tests;
