//! The lowest layer: the bytes on streams and in datagrams. It keeps no state about a peer.
//!
//! - `header`: the start of a request and of a reply on a stream of their own.
//! - `body`: reads and writes the bodies that follow.
//! - `channel_frame`: the frames of a channel, which is a stream that many calls share.
//! - `datagram`: heartbeats and all other datagrams.

pub(crate) mod body;
pub(crate) mod channel_frame;
pub(crate) mod datagram;
pub(crate) mod header;

use bytes::Bytes;

use self::{
    datagram::Datagram,
    header::{HEADER_LEN, RequestHeader},
};

/// For fuzz tests. Returns whether `datagram` parses, whether `stream` starts with a request
/// header, and whether `stream` starts with a frame of a channel, in this order.
pub fn parses_frame(datagram: Bytes, stream: &[u8]) -> [bool; 3] {
    let header =
        stream.get(..HEADER_LEN).is_some_and(|header| RequestHeader::decode(header).is_ok());
    [Datagram::decode(datagram).is_some(), header, channel_frame::parses(stream)]
}
