//! Wire format of heartbeats and other datagrams.
//!
//! ```text
//! datagram:  0 ping / 1 pong | instance u64 | seq u64 | payload ...
//!            2 application   | data ...
//!            3 renew: the sender has replaced the certificate that it showed
//!            4 rare: like a ping; asks for or agrees to rare pings, or reports a new payload
//!            5 repeated | stream u64 | a frame of the channel on that stream
//!            6 advancing | stream u64: the call on that stream waits for a transfer that advances
//!            7 echo | number u64: a test packet
//!            8 echo reply | number u64 | clock i64 (microseconds since 1970)
//! ```
//!
//! Numbers are big-endian, and `instance` is a random number that the sender chose at its start.
//! Unknown datagrams are ignored, so that later versions can add some.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use time::OffsetDateTime;

const PING: u8 = 0;
const PONG: u8 = 1;
const APPLICATION: u8 = 2;
const RENEW: u8 = 3;
const RARE: u8 = 4;
const REPEATED: u8 = 5;
const ADVANCING: u8 = 6;
const ECHO: u8 = 7;
const ECHO_REPLY: u8 = 8;

/// Length of the tag before an application datagram.
pub(crate) const DATAGRAM_TAG_LEN: usize = 1;

/// Bytes of the tag, the instance and the sequence number that precede the payload of a heartbeat.
const HEARTBEAT_LEN: usize = 17;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HeartbeatFrame {
    pub(crate) instance: u64,
    /// Number of a ping, starting at 1. A pong repeats the number of its ping, and
    /// [`Datagram::Rare`] has 0.
    pub(crate) seq: u64,
    pub(crate) payload: Bytes,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Datagram {
    Ping(HeartbeatFrame),
    Pong(HeartbeatFrame),
    Application(Bytes),
    Renew,
    Rare(HeartbeatFrame),
    Repeated { stream: u64, frame: Bytes },
    Advancing { stream: u64 },
    Echo { number: u64 },
    EchoReply(EchoReply),
}

/// A peer's response to a test packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EchoReply {
    pub(crate) number: u64,
    /// The peer's time in microseconds since 1970.
    pub(crate) clock: i64,
}

/// Converts to the unit of [`EchoReply::clock`].
pub(crate) fn micros(time: OffsetDateTime) -> i64 {
    i64::try_from(time.unix_timestamp_nanos() / 1000)
        .expect("64 bits hold 292,000 years of microseconds")
}

impl Datagram {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Datagram::Ping(heartbeat) => heartbeat.encode(PING),
            Datagram::Pong(heartbeat) => heartbeat.encode(PONG),
            Datagram::Rare(heartbeat) => heartbeat.encode(RARE),
            Datagram::Application(data) => {
                let mut buffer = BytesMut::with_capacity(DATAGRAM_TAG_LEN + data.len());
                buffer.put_u8(APPLICATION);
                buffer.put_slice(data);
                buffer.freeze()
            }
            Datagram::Repeated { stream, frame } => {
                [&[REPEATED], stream.to_be_bytes().as_slice(), frame].concat().into()
            }
            Datagram::Advancing { stream } => {
                [&[ADVANCING], stream.to_be_bytes().as_slice()].concat().into()
            }
            Datagram::Echo { number } => [&[ECHO], number.to_be_bytes().as_slice()].concat().into(),
            Datagram::EchoReply(EchoReply { number, clock }) => {
                [&[ECHO_REPLY], number.to_be_bytes().as_slice(), &clock.to_be_bytes()]
                    .concat()
                    .into()
            }
            Datagram::Renew => Bytes::from_static(&[RENEW]),
        }
    }

    /// Decodes a datagram; `None` if it is malformed or of an unknown type.
    pub(crate) fn decode(mut data: Bytes) -> Option<Self> {
        match data.try_get_u8().ok()? {
            PING => HeartbeatFrame::decode(data).map(Datagram::Ping),
            PONG => HeartbeatFrame::decode(data).map(Datagram::Pong),
            RARE => HeartbeatFrame::decode(data).map(Datagram::Rare),
            APPLICATION => Some(Datagram::Application(data)),
            REPEATED => Some(Datagram::Repeated { stream: data.try_get_u64().ok()?, frame: data }),
            ADVANCING if data.len() == 8 => Some(Datagram::Advancing { stream: data.get_u64() }),
            ECHO if data.len() == 8 => Some(Datagram::Echo { number: data.get_u64() }),
            ECHO_REPLY if data.len() == 16 => Some(Datagram::EchoReply(EchoReply {
                number: data.get_u64(),
                clock: data.get_i64(),
            })),
            RENEW if data.is_empty() => Some(Datagram::Renew),
            _ => None,
        }
    }
}

impl HeartbeatFrame {
    fn encode(&self, tag: u8) -> Bytes {
        let mut buffer = BytesMut::with_capacity(HEARTBEAT_LEN + self.payload.len());
        buffer.put_u8(tag);
        buffer.put_u64(self.instance);
        buffer.put_u64(self.seq);
        buffer.put_slice(&self.payload);
        buffer.freeze()
    }

    fn decode(mut data: Bytes) -> Option<Self> {
        let instance = data.try_get_u64().ok()?;
        let seq = data.try_get_u64().ok()?;
        Some(Self { instance, seq, payload: data })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heartbeat_format_is_stable() {
        let payload = Bytes::from_static(b"w");
        let ping = Datagram::Ping(HeartbeatFrame { instance: 1, seq: 2, payload });
        let bytes = ping.encode();
        assert_eq!(bytes.as_ref(), [0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2, b'w']);
        assert_eq!(Datagram::decode(bytes), Some(ping));
    }

    #[test]
    fn the_renew_format_is_stable() {
        assert_eq!(Datagram::Renew.encode().as_ref(), [3]);
        assert_eq!(Datagram::decode(Bytes::from_static(&[3])), Some(Datagram::Renew));
    }

    #[test]
    fn short_and_unknown_datagrams_are_ignored() {
        for bytes in [&[][..], &[0, 1], &[1; 16], &[7, 1, 2, 3], &[99, 1]] {
            assert_eq!(Datagram::decode(Bytes::copy_from_slice(bytes)), None, "{bytes:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn decoded_datagrams_encode_to_the_same_bytes(bytes: Vec<u8>) {
            let bytes = Bytes::from(bytes);
            if let Some(datagram) = Datagram::decode(bytes.clone()) {
                assert_eq!(datagram.encode(), bytes);
            }
        }
    }
}
