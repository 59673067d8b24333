//! The records of the log on disk.
//!
//! ```text
//! kind (4 bytes) | content | CRC-32 of both (8 bytes)
//! ```
//!
//! All numbers are big-endian. Positions (term, leader ID and index of an entry) and votes are
//! plain numbers. An entry is its position, its length and a MessagePack map with field names. This
//! is the format of the crate raft-log, which version 0.1.0 of Causeway uses.

use std::io;

use openraft::entry::RaftEntry;
use primitives::msgpack;

use super::StoredLogState;
use crate::protocol::{LeaderId, LogEntry, LogId, Vote};

/// Maximum length of an encoded entry in bytes, for writing and for reading. New commands have a
/// much lower limit of their own.
const ENTRY_LEN_MAX: usize = 80 * 1024 * 1024;

const KIND_LEN: usize = 4;
const CHECKSUM_LEN: usize = 8;

/// Number of kinds of records.
pub(super) const RECORD_KINDS: u8 = 6;

/// The shortest record: a kind, a flag and a checksum.
pub(super) const RECORD_LEN_MIN: usize = KIND_LEN + 1 + CHECKSUM_LEN;

/// Version of the content of a checkpoint.
const CHECKPOINT_VERSION: u8 = 1;

/// Value in a checkpoint which announces that each flush of the file begins with a vote. Recovery
/// uses these votes to tell damage from an incomplete last flush.
const FLUSH_MARKS: u64 = 1;

#[derive(Debug, Clone)]
pub(super) enum LogRecord {
    Vote(Vote),
    Entry(LogEntry),
    /// The last committed entry.
    Committed(LogId),
    /// The entries after this one are removed, or all entries for `None`.
    TruncateAfter(Option<LogId>),
    /// The entries up to and including this one are removed.
    Purge(LogId),
    /// The first record of a file: the state at the end of the previous one.
    Checkpoint {
        state: StoredLogState,
        /// [`FLUSH_MARKS`] if each flush of the file begins with a vote. Files of version 0.1.0
        /// have no value here.
        flush_marks: Option<u64>,
    },
}

impl LogRecord {
    /// Returns the first record of a new file.
    pub(super) fn checkpoint(state: StoredLogState) -> Self {
        LogRecord::Checkpoint { state, flush_marks: Some(FLUSH_MARKS) }
    }

    /// Returns whether this is a checkpoint which announces that each flush of its file begins with
    /// a vote. `false` for all other records.
    pub(super) fn announces_flush_marks(&self) -> bool {
        matches!(self, LogRecord::Checkpoint { flush_marks: Some(FLUSH_MARKS), .. })
    }

    /// Returns whether this can be the first record of a flush.
    pub(super) fn begins_flush(&self) -> bool {
        matches!(self, LogRecord::Vote(_) | LogRecord::Checkpoint { .. })
    }

    fn kind(&self) -> u32 {
        match self {
            LogRecord::Vote(_) => 0,
            LogRecord::Entry(_) => 1,
            LogRecord::Committed(_) => 2,
            LogRecord::TruncateAfter(_) => 3,
            LogRecord::Purge(_) => 4,
            LogRecord::Checkpoint { .. } => 5,
        }
    }

    /// Appends the encoded record. After an error, `out` is unchanged.
    pub(super) fn encode(&self, out: &mut Vec<u8>) -> io::Result<()> {
        let start = out.len();
        out.extend(self.kind().to_be_bytes());
        if let Err(error) = self.encode_content(out) {
            out.truncate(start);
            return Err(error);
        }
        let checksum = crc32fast::hash(&out[start..]);
        out.extend(u64::from(checksum).to_be_bytes());
        Ok(())
    }

    fn encode_content(&self, out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            LogRecord::Vote(vote) => encode_vote(vote, out),
            LogRecord::Entry(entry) => {
                encode_position(&entry.log_id(), out);
                let len_at = out.len();
                out.extend([0; 4]);
                msgpack::append(out, entry).map_err(invalid)?;
                let len = out.len() - len_at - 4;
                if len > ENTRY_LEN_MAX {
                    return Err(invalid("the log entry is too large"));
                }
                out[len_at..len_at + 4].copy_from_slice(&(len as u32).to_be_bytes());
            }
            LogRecord::Committed(position) | LogRecord::Purge(position) => {
                encode_position(position, out);
            }
            LogRecord::TruncateAfter(position) => encode_option(position, out, encode_position),
            LogRecord::Checkpoint { state, flush_marks } => {
                let StoredLogState { vote, committed, purged, last } = state;
                out.push(CHECKPOINT_VERSION);
                encode_option(vote, out, encode_vote);
                encode_option(last, out, encode_position);
                encode_option(committed, out, encode_position);
                encode_option(purged, out, encode_position);
                encode_option(flush_marks, out, |mark, out| out.extend(mark.to_be_bytes()));
            }
        }
        Ok(())
    }

    /// Decodes the first record. Returns it with its length.
    pub(super) fn decode(bytes: &[u8]) -> io::Result<(Self, usize)> {
        let mut reader = RecordReader { bytes, at: 0 };
        let record = match u32::from_be_bytes(reader.read()?) {
            0 => LogRecord::Vote(reader.vote()?),
            1 => LogRecord::Entry(reader.entry()?),
            2 => LogRecord::Committed(reader.position()?),
            3 => LogRecord::TruncateAfter(reader.option(RecordReader::position)?),
            4 => LogRecord::Purge(reader.position()?),
            5 => reader.checkpoint()?,
            kind => return Err(invalid(format!("unknown kind {kind} of record"))),
        };
        reader.check()?;
        Ok((record, reader.at + CHECKSUM_LEN))
    }
}

/// Returns the approximate size of an entry in memory, in bytes.
pub(crate) fn entry_size(entry: &LogEntry) -> usize {
    const FRAME_LEN: usize = 160;
    match &entry.payload {
        openraft::EntryPayload::Normal(command) => FRAME_LEN + command.body.len(),
        openraft::EntryPayload::Blank | openraft::EntryPayload::Membership(_) => FRAME_LEN,
    }
}

/// Returns a condition for one pass over entries. It accepts them until their total size exceeds
/// `bytes_max`, but always accepts the first.
pub(crate) fn size_limit(bytes_max: usize) -> impl FnMut(&LogEntry) -> bool {
    let mut bytes = 0;
    move |entry| {
        let is_first = bytes == 0;
        bytes += entry_size(entry);
        is_first || bytes <= bytes_max
    }
}

fn encode_vote(vote: &Vote, out: &mut Vec<u8>) {
    out.extend(vote.leader_id.term.to_be_bytes());
    out.extend(vote.leader_id.node_id.to_be_bytes());
    out.push(u8::from(vote.committed));
}

fn encode_position(position: &LogId, out: &mut Vec<u8>) {
    out.extend(position.leader_id.term.to_be_bytes());
    out.extend(position.leader_id.node_id.to_be_bytes());
    out.extend(position.index.to_be_bytes());
}

fn encode_option<T>(value: &Option<T>, out: &mut Vec<u8>, encode: impl Fn(&T, &mut Vec<u8>)) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        encode(value, out);
    }
}

pub(super) fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

struct RecordReader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> RecordReader<'a> {
    fn slice(&mut self, len: usize) -> io::Result<&'a [u8]> {
        let end = self.at.checked_add(len);
        let slice = end.and_then(|end| self.bytes.get(self.at..end));
        let slice = slice.ok_or_else(|| invalid("it is incomplete"))?;
        self.at += len;
        Ok(slice)
    }

    fn read<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.slice(N)?);
        Ok(bytes)
    }

    fn number(&mut self) -> io::Result<u64> {
        self.read().map(u64::from_be_bytes)
    }

    fn leader(&mut self) -> io::Result<LeaderId> {
        Ok(LeaderId { term: self.number()?, node_id: self.number()? })
    }

    fn position(&mut self) -> io::Result<LogId> {
        Ok(LogId { leader_id: self.leader()?, index: self.number()? })
    }

    fn flag(&mut self) -> io::Result<bool> {
        match self.read()? {
            [0] => Ok(false),
            [1] => Ok(true),
            [other] => Err(invalid(format!("invalid flag {other}"))),
        }
    }

    fn vote(&mut self) -> io::Result<Vote> {
        Ok(Vote { leader_id: self.leader()?, committed: self.flag()? })
    }

    fn option<T>(&mut self, read: impl Fn(&mut Self) -> io::Result<T>) -> io::Result<Option<T>> {
        if self.flag()? { read(self).map(Some) } else { Ok(None) }
    }

    fn entry(&mut self) -> io::Result<LogEntry> {
        // The position is skipped, because the encoded entry contains it again.
        let _position = self.position()?;
        let len = u32::from_be_bytes(self.read()?) as usize;
        if len > ENTRY_LEN_MAX {
            return Err(invalid(format!("invalid log entry length {len}")));
        }
        let content = self.slice(len)?;
        // Verify the checksum first, so that no time is spent on decoding a damaged entry.
        self.check()?;
        msgpack::decode(content).map_err(invalid)
    }

    fn checkpoint(&mut self) -> io::Result<LogRecord> {
        let [version] = self.read()?;
        if version != CHECKPOINT_VERSION {
            return Err(invalid(format!("unknown version {version} of a checkpoint")));
        }
        let vote = self.option(Self::vote)?;
        let last = self.option(Self::position)?;
        let committed = self.option(Self::position)?;
        let purged = self.option(Self::position)?;
        let flush_marks = self.option(Self::number)?;
        let state = StoredLogState { vote, committed, purged, last };
        Ok(LogRecord::Checkpoint { state, flush_marks })
    }

    /// Compares the checksum of the bytes that were read so far with the stored one that follows
    /// them.
    fn check(&self) -> io::Result<()> {
        let mut rest = RecordReader { bytes: self.bytes, at: self.at };
        let stored = rest.number()?;
        if stored == u64::from(crc32fast::hash(&self.bytes[..self.at])) {
            Ok(())
        } else {
            Err(invalid("the checksum does not match"))
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;

    fn position(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: 2 }, index }
    }

    fn records() -> Vec<LogRecord> {
        let vote = Vote { leader_id: LeaderId { term: 3, node_id: 2 }, committed: true };
        let state = StoredLogState {
            vote: Some(vote),
            committed: None,
            purged: Some(position(1, 5)),
            last: Some(position(2, 6)),
        };
        vec![
            LogRecord::Vote(vote),
            LogRecord::Entry(LogEntry::new(position(3, 7), EntryPayload::Blank)),
            LogRecord::Committed(position(3, 7)),
            LogRecord::TruncateAfter(None),
            LogRecord::TruncateAfter(Some(position(3, 7))),
            LogRecord::Purge(position(3, 7)),
            LogRecord::Checkpoint { state: StoredLogState::default(), flush_marks: None },
            LogRecord::Checkpoint { state, flush_marks: Some(1) },
        ]
    }

    #[test]
    fn records_are_decoded_as_they_were_encoded() {
        let mut bytes = Vec::new();
        for record in records() {
            let start = bytes.len();
            record.encode(&mut bytes).unwrap();
            let (decoded, len) = LogRecord::decode(&bytes[start..]).unwrap();
            assert_eq!(format!("{decoded:?}"), format!("{record:?}"));
            assert_eq!(len, bytes.len() - start);
            assert!(len >= RECORD_LEN_MIN);
            for end in start..bytes.len() {
                assert!(LogRecord::decode(&bytes[start..end]).is_err(), "incomplete");
            }
        }
    }

    #[test]
    fn changed_records_are_rejected() {
        for record in records() {
            let mut bytes = Vec::new();
            record.encode(&mut bytes).unwrap();
            for at in 0..bytes.len() {
                let mut changed = bytes.clone();
                changed[at] ^= 0x10;
                assert!(LogRecord::decode(&changed).is_err(), "{record:?} at {at}");
            }
        }
    }
}
