//! Splits a snapshot into frames, and verifies that every byte is as written.

use api::rpc::snapshot::GZIP;
use bytes::{Buf, Bytes, BytesMut};
use primitives::msgpack;

use super::{END, FRAME_HEAD_LEN, FRAME_LEN_MAX, FrameTotals, MAGIC, checksum};

/// Why a file is not a valid snapshot. Completes the sentence "the file is ...".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotFormatError {
    #[error("empty")]
    Empty,
    #[error("not a snapshot")]
    OtherFile,
    #[error("compressed: decompress it first. A snapshot of Consul needs an agent of this version")]
    Gzip,
    #[error("written by a newer version, with {what}: upgrade to read it")]
    Newer { what: String },
    #[error("damaged at offset {offset} of the uncompressed data: {why}")]
    Damaged {
        /// Offset of the invalid frame.
        offset: u64,
        why: String,
    },
}

/// A part of a snapshot whose checksum is correct.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    pub kind: u8,
    pub payload: Bytes,
    /// Offset in the file.
    pub offset: u64,
}

/// Turns chunks of any size into frames.
#[derive(Debug, Clone, Default)]
pub struct FrameReader {
    buffer: BytesMut,
    offset: u64,
    has_magic: bool,
    has_ended: bool,
    totals: FrameTotals,
}

impl Frame {
    pub(super) fn len(&self) -> usize {
        FRAME_HEAD_LEN + self.payload.len()
    }

    pub(super) fn damaged(&self, why: impl ToString) -> SnapshotFormatError {
        SnapshotFormatError::Damaged { offset: self.offset, why: why.to_string() }
    }
}

impl FrameReader {
    /// Adds the next bytes of the file.
    pub fn feed(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
    }

    /// Returns the next frame; `None` if more data is needed, and after the last one.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, SnapshotFormatError> {
        if !self.has_magic && !self.read_magic()? {
            return Ok(None);
        }
        if self.has_ended && !self.buffer.is_empty() {
            return Err(self.damaged("unexpected data after the end"));
        }
        let Some([kind, l0, l1, l2, l3, c0, c1, c2, c3]) =
            self.buffer.first_chunk::<FRAME_HEAD_LEN>().copied()
        else {
            return Ok(None);
        };
        let payload_len = u32::from_be_bytes([l0, l1, l2, l3]) as usize;
        if payload_len > FRAME_LEN_MAX {
            return Err(self.damaged(format!("invalid frame length {payload_len}")));
        }
        if self.buffer.len() < FRAME_HEAD_LEN + payload_len {
            return Ok(None);
        }
        let crc = u32::from_be_bytes([c0, c1, c2, c3]);
        let mut payload = self.buffer.split_to(FRAME_HEAD_LEN + payload_len).freeze();
        payload.advance(FRAME_HEAD_LEN);
        if checksum(kind, &payload) != crc {
            return Err(self.damaged("wrong checksum"));
        }
        let frame = Frame { kind, payload, offset: self.offset };
        if kind == END {
            self.end(&frame)?;
            return self.next_frame();
        }
        self.offset += frame.len() as u64;
        self.totals.add(frame.len(), crc);
        Ok(Some(frame))
    }

    /// Checks that the file is complete, after all frames were read.
    pub fn finish(&self) -> Result<(), SnapshotFormatError> {
        if self.has_ended && self.buffer.is_empty() {
            Ok(())
        } else if self.offset == 0 && self.buffer.is_empty() {
            Err(SnapshotFormatError::Empty)
        } else if self.has_magic {
            Err(self.damaged("the file is incomplete"))
        } else {
            Err(SnapshotFormatError::OtherFile)
        }
    }

    /// Returns `false` if more data is needed.
    fn read_magic(&mut self) -> Result<bool, SnapshotFormatError> {
        if self.buffer.starts_with(GZIP) {
            return Err(SnapshotFormatError::Gzip);
        }
        let (name, version) = MAGIC.split_at(MAGIC.len() - 1);
        let known_len = self.buffer.len().min(name.len());
        if self.buffer[..known_len] != name[..known_len] {
            return Err(SnapshotFormatError::OtherFile);
        }
        let Some(found) = self.buffer.get(name.len()).copied() else { return Ok(false) };
        if found != version[0] {
            return Err(SnapshotFormatError::Newer { what: format!("format {found}") });
        }
        self.buffer.advance(MAGIC.len());
        self.offset = MAGIC.len() as u64;
        self.has_magic = true;
        Ok(true)
    }

    fn end(&mut self, frame: &Frame) -> Result<(), SnapshotFormatError> {
        let totals: FrameTotals =
            msgpack::decode(&frame.payload).map_err(|error| frame.damaged(error))?;
        if totals != self.totals {
            return Err(frame.damaged("the totals in the end frame are wrong"));
        }
        self.offset += frame.len() as u64;
        self.has_ended = true;
        Ok(())
    }

    fn damaged(&self, why: impl ToString) -> SnapshotFormatError {
        SnapshotFormatError::Damaged { offset: self.offset, why: why.to_string() }
    }
}
