//! Assembles the ClientHello of a handshake and reads its server name.

use rustls::{
    Side,
    crypto::aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256,
    quic::{DirectionalKeys, Version},
};

use super::{QuicHeader, QuicPacketType, byte_reader::ByteReader};

/// Those with post-quantum key exchanges have at most 2 KiB.
const HELLO_LEN_MAX: usize = 8 << 10;

/// Maximum number of packets or records per handshake: enough for the longest ClientHello and some duplicates.
const PACKETS_MAX: usize = 16;

/// Offset of the sample for header protection (RFC 9001, section 5.4.2).
const SAMPLE_OFFSET: usize = 4;

/// Length of the header of a TLS message: type and length.
const MESSAGE_HEADER_LEN: usize = 4;

/// Content type of TLS records with handshake messages.
const HANDSHAKE_RECORD: u32 = 22;

/// Why packets do not contain a valid ClientHello.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ClientHelloError {
    /// The packet is truncated or not encrypted with the keys of its connection ID.
    #[error("not a valid Initial packet of this handshake")]
    InvalidPacket,
    #[error("unexpected frame at the start of a handshake")]
    UnexpectedFrame,
    #[error("not a ClientHello")]
    NotClientHello,
    #[error("the ClientHello contains no server name")]
    NoServerName,
    #[error("the ClientHello is too long")]
    TooLong,
}

/// Assembles a ClientHello from several packets.
pub struct ClientHelloAssembler {
    dcid: Vec<u8>,
    /// `None` if the provider does not support the cipher suite; then no packet can be read.
    keys: Option<DirectionalKeys>,
    packets: usize,
    bytes: Vec<u8>,
    /// Marks the bytes that have been received.
    arrived: Vec<bool>,
}

impl ClientHelloAssembler {
    /// Expects packets with this destination connection ID, which the client chose.
    pub fn new(dcid: &[u8]) -> Self {
        let suite = TLS13_AES_128_GCM_SHA256.tls13().and_then(|suite| suite.quic_suite());
        let keys = suite.map(|suite| suite.keys(dcid, Side::Server, Version::V1).remote);
        let bytes = Vec::new();
        let arrived = Vec::new();
        Self { dcid: dcid.to_vec(), keys, packets: 0, bytes, arrived }
    }

    /// Adds a datagram. Returns the server name in lower case as soon as the ClientHello is
    /// complete.
    pub fn add_datagram(&mut self, datagram: &[u8]) -> Result<Option<String>, ClientHelloError> {
        let mut rest = datagram;
        let mut is_first = true;
        while let Some(QuicHeader::Long { kind: QuicPacketType::Initial, dcid, .. }) =
            QuicHeader::parse(rest)
        {
            if dcid != self.dcid {
                break;
            }
            if self.packets >= PACKETS_MAX {
                return Err(ClientHelloError::TooLong);
            }
            self.packets += 1;

            match self.decrypt(rest) {
                Some((payload, len)) => {
                    self.read_frames(&payload)?;
                    rest = rest.get(len..).unwrap_or_default();
                }
                // The rest only looks like another packet.
                None if !is_first => break,
                None => return Err(ClientHelloError::InvalidPacket),
            }
            is_first = false;
        }

        if is_first { Err(ClientHelloError::InvalidPacket) } else { self.server_name() }
    }

    /// Decrypts the first packet. Returns its payload and its length.
    fn decrypt(&self, datagram: &[u8]) -> Option<(Vec<u8>, usize)> {
        let keys = self.keys.as_ref()?;
        let mut reader = ByteReader::new(datagram);
        // First byte and version, connection IDs, token.
        reader.take(5)?;
        reader.prefixed(1)?;
        reader.prefixed(1)?;
        reader.varint_prefixed()?;
        let sealed_len = usize::try_from(reader.varint()?).ok()?;
        let header_len = datagram.len() - reader.remaining();
        let len = header_len.checked_add(sealed_len)?;
        let mut packet = datagram.get(..len)?.to_vec();

        let (header, sealed) = packet.split_at_mut(header_len);
        let (number, sampled) = sealed.split_at_mut_checked(SAMPLE_OFFSET)?;
        let sample = sampled.get(..keys.header.sample_len())?;
        let first = header.first_mut()?;
        keys.header.decrypt_in_place(sample, first, number).ok()?;
        let number_len = usize::from(*first & 3) + 1;
        let number = ByteReader::new(number).number(number_len)?;

        let (header, payload) = packet.split_at_mut(header_len + number_len);
        let opened = keys.packet.decrypt_in_place(number.into(), header, payload).ok()?;
        Some((opened.to_vec(), len))
    }

    /// Reads the frames of a packet (RFC 9000, section 12.4).
    fn read_frames(&mut self, payload: &[u8]) -> Result<(), ClientHelloError> {
        let mut reader = ByteReader::new(payload);
        while reader.remaining() > 0 {
            match reader.varint() {
                // PADDING and PING.
                Some(0 | 1) => {}
                Some(6) => {
                    let frame = reader.varint().zip(reader.varint_prefixed());
                    let (offset, data) = frame.ok_or(ClientHelloError::UnexpectedFrame)?;
                    self.insert(offset, data)?;
                }
                // ACK and CONNECTION_CLOSE are only sent after a response from the server.
                _ => return Err(ClientHelloError::UnexpectedFrame),
            }
        }
        Ok(())
    }

    /// Inserts bytes of the TLS messages at their offset.
    fn insert(&mut self, offset: u64, data: &[u8]) -> Result<(), ClientHelloError> {
        let start = usize::try_from(offset).map_err(|_| ClientHelloError::TooLong)?;
        let end = start.checked_add(data.len()).filter(|end| *end <= HELLO_LEN_MAX);
        let end = end.ok_or(ClientHelloError::TooLong)?;
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
            self.arrived.resize(end, false);
        }
        self.bytes[start..end].copy_from_slice(data);
        self.arrived[start..end].fill(true);
        Ok(())
    }

    /// Returns the server name if the ClientHello is complete.
    fn server_name(&self) -> Result<Option<String>, ClientHelloError> {
        let received =
            self.arrived.iter().position(|has_arrived| !has_arrived).unwrap_or(self.arrived.len());
        server_name_in_message(&self.bytes[..received])
    }
}

/// Returns the server name in the first bytes of a TCP connection in lower case, as soon as they
/// contain the whole ClientHello. It can be split over several records (RFC 8446, section 5.1).
pub fn server_name_in_records(bytes: &[u8]) -> Result<Option<String>, ClientHelloError> {
    let mut reader = ByteReader::new(bytes);
    let mut message = Vec::new();
    for _ in 0..PACKETS_MAX {
        let Some(kind) = reader.number(1) else { return Ok(None) };
        if kind != HANDSHAKE_RECORD {
            return Err(ClientHelloError::NotClientHello);
        }
        let Some((_version, len)) = reader.number(2).zip(reader.number(2)) else { return Ok(None) };
        let len = usize::try_from(len).ok().filter(|len| *len <= HELLO_LEN_MAX);
        let Some(part) = reader.take(len.ok_or(ClientHelloError::TooLong)?) else {
            return Ok(None);
        };

        message.extend_from_slice(part);
        if let Some(name) = server_name_in_message(&message)? {
            return Ok(Some(name));
        }
    }
    Err(ClientHelloError::TooLong)
}

/// Returns the server name if the bytes contain the whole ClientHello.
fn server_name_in_message(bytes: &[u8]) -> Result<Option<String>, ClientHelloError> {
    let mut reader = ByteReader::new(bytes);
    if reader.remaining() < MESSAGE_HEADER_LEN {
        return Ok(None);
    }

    let kind = reader.number(1);
    let len = reader.number(3);
    let len =
        len.and_then(|len| usize::try_from(len).ok()).ok_or(ClientHelloError::NotClientHello)?;
    if kind != Some(1) {
        return Err(ClientHelloError::NotClientHello);
    }
    if len > HELLO_LEN_MAX - MESSAGE_HEADER_LEN {
        return Err(ClientHelloError::TooLong);
    }

    let Some(hello) = reader.take(len) else { return Ok(None) };
    let name = server_name(hello).ok_or(ClientHelloError::NotClientHello)?;
    match name.filter(|name| !name.is_empty() && name.iter().all(u8::is_ascii_graphic)) {
        Some(name) => Ok(Some(String::from_utf8_lossy(name).to_ascii_lowercase())),
        None => Err(ClientHelloError::NoServerName),
    }
}

/// Finds the server name in a ClientHello (RFC 8446, section 4.1.2; RFC 6066, section 3). The outer
/// `None` means that the message is invalid.
fn server_name(hello: &[u8]) -> Option<Option<&[u8]>> {
    let mut reader = ByteReader::new(hello);
    // Version and random bytes.
    reader.take(2 + 32)?;
    let _session = reader.prefixed(1)?;
    let _suites = reader.prefixed(2)?;
    let _compressions = reader.prefixed(1)?;

    let mut extensions = ByteReader::new(reader.prefixed(2)?);
    while extensions.remaining() > 0 {
        let kind = extensions.number(2)?;
        let body = extensions.prefixed(2)?;
        if kind != 0 {
            continue;
        }

        let mut names = ByteReader::new(ByteReader::new(body).prefixed(2)?);
        while names.remaining() > 0 {
            let kind = names.number(1)?;
            let name = names.prefixed(2)?;
            if kind == 0 {
                return Some(Some(name));
            }
        }
    }
    Some(None)
}
