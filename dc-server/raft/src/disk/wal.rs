//! The log on a disk: a sequence of files, of which the newest one is written.
//!
//! ```text
//! r-...0.wal   checkpoint | records ...                      ended, durable
//! r-...4.wal   checkpoint | records ... | free space         written
//! ```
//!
//! The calling thread writes and flushes: a flush takes as long as the disk needs. Then everything
//! that was appended meanwhile is in the next one.
//!
//! Space for a whole file is allocated in advance. Otherwise, each flush would also have to store
//! the new length of the file. That takes 50 % longer, and waits for other files on the same disk.
//! [`recovery`] explains how the end of the log is found after a power failure.
//!
//! A checkpoint is the first record of a file: the `StoredLogState` at the end of the previous
//! file. To end a file means to cut it to the length of its records, durably.

use std::{collections::VecDeque, io};

use openraft::entry::RaftEntry;

use super::{
    DiskError, FlushCallback, StoredLogState, Wal,
    directory::{Directory, OpenFile},
    record::{LogRecord, invalid, size_limit},
    recovery::{self, file_name, file_start},
};
use crate::protocol::{LogEntry, LogId, Vote};

pub(super) struct FileLog<D: Directory> {
    dir: D,
    state: StoredLogState,
    /// The files, oldest first. An open log has at least one, and appends to the last.
    files: VecDeque<LogFile<D::File>>,
    /// Where each entry after the last purged one is stored, in the order of their indexes.
    entries: VecDeque<EntryLocation>,
    /// Records that are not in the file yet.
    buffer: Vec<u8>,
    /// Whether there are records that are not durable.
    is_dirty: bool,
    /// Whether writing a record or a flush has failed: the content of the disk is unknown.
    is_failed: bool,
    /// Names of files whose entries are all purged. They are removed after the next flush, which
    /// makes the purge durable.
    obsolete: Vec<String>,
}

struct LogFile<F> {
    file: F,
    /// Offset of the file in the log, which is the concatenation of all files.
    start: u64,
    /// Length of the records in the file in bytes, without the preallocated space.
    len: u64,
    /// The last entry of the log at the end of this file. The file is obsolete once this entry is
    /// purged. Not kept up to date while the file is written.
    last: Option<LogId>,
    /// Whether each flush begins with a vote; `false` for files of version 0.1.0.
    has_flush_marks: bool,
}

impl<F: OpenFile> LogFile<F> {
    /// Preallocates the file. A failure is only logged, because the file then simply grows with
    /// each flush.
    fn allocate(&self, len: u64) {
        if let Err(error) = self.file.allocate(len) {
            tracing::debug!(%error, "cannot allocate space for the Raft log");
        }
    }
}

#[derive(Debug)]
struct EntryLocation {
    id: LogId,
    /// Offset of the entry's record in the log.
    start: u64,
    len: usize,
}

impl<D: Directory> FileLog<D> {
    pub(super) fn open(dir: D) -> Result<Self, DiskError> {
        let files = recovery::recover(&dir)?;
        let path = dir.path().to_owned();
        let mut log = Self {
            dir,
            state: StoredLogState::default(),
            files: VecDeque::new(),
            entries: VecDeque::new(),
            buffer: Vec::new(),
            is_dirty: false,
            is_failed: false,
            obsolete: Vec::new(),
        };

        for name in files {
            log.replay(&name).map_err(|source| DiskError::io(&path.join(&name), source))?;
        }
        log.retire_files();

        log.dir.reserve();
        match log.files.back() {
            Some(newest) if newest.has_flush_marks => newest.allocate(log.dir.file_len_max()),
            Some(_) | None => log.start_file().map_err(|source| DiskError::io(&path, source))?,
        }

        log.assert_invariants();
        Ok(log)
    }

    /// Checks an open log that has not failed. Only the newest file and the newest entry are checked,
    /// because the others were checked when they were the newest.
    ///
    /// The order of terms and the commit index come from the leader and from the disk, so they are
    /// not asserted. A gap between entries is an error ([`Self::apply`]).
    fn assert_invariants(&self) {
        debug_assert!(self.is_dirty || self.buffer.is_empty(), "buffered records are not durable");
        debug_assert!(
            self.files.back().is_some_and(|newest| newest.has_flush_marks),
            "the log appends to a file in which each flush begins with a vote"
        );
        debug_assert!(
            last_two(&self.files)
                .is_none_or(|(previous, newest)| previous.start + previous.len == newest.start),
            "each file starts where the previous one ends"
        );
        debug_assert!(
            last_two(&self.entries).is_none_or(|(previous, newest)| {
                previous.id.index < newest.id.index && previous.start < newest.start
            }),
            "entries are stored in the order of their indexes"
        );
        debug_assert!(
            self.entries.back().is_none_or(|newest| newest.start + newest.len as u64 <= self.end()),
            "every entry is in a file or in the buffer"
        );
    }

    /// Applies the records of a file to the state, and adds the file to the log.
    fn replay(&mut self, name: &str) -> io::Result<()> {
        let start = file_start(name)?;
        let bytes = self.dir.read(name)?;
        if self.files.back().is_some_and(|previous| previous.start + previous.len != start) {
            return Err(invalid("the file before this one is missing or incomplete"));
        }
        let file = self.dir.open(name)?;
        let mut at = 0;
        let mut has_flush_marks = false;
        while at < bytes.len() {
            let (record, len) = LogRecord::decode(&bytes[at..])?;
            has_flush_marks |= record.announces_flush_marks();
            self.apply(record, start + at as u64, len)?;
            at += len;
        }
        let len = bytes.len() as u64;
        let last = self.state.last;
        self.files.push_back(LogFile { file, start, len, last, has_flush_marks });
        Ok(())
    }

    /// Starts a new file with a durable checkpoint. The previous file must already be durable and ended.
    fn start_file(&mut self) -> io::Result<()> {
        debug_assert!(!self.is_dirty, "a file is durable before the next one starts");

        let start = self.files.back().map_or(0, |last| last.start + last.len);
        let file = self.dir.create(&file_name(start))?;
        let file = LogFile { file, start, len: 0, last: None, has_flush_marks: true };
        file.allocate(self.dir.file_len_max());
        self.dir.sync()?;
        self.files.push_back(file);
        self.dir.reserve();

        LogRecord::checkpoint(self.state.clone()).encode(&mut self.buffer)?;
        self.is_dirty = true;
        self.sync()
    }

    /// Buffers a record and applies it to the state; it is durable after the next flush. The call itself
    /// syncs before a vote, and when the file is full, in which case it starts a new file. An error marks
    /// the log as failed.
    fn write(&mut self, record: LogRecord) -> io::Result<()> {
        let written = self.try_write(record);
        self.is_failed |= written.is_err();
        if !self.is_failed {
            self.assert_invariants();
        }
        written
    }

    fn try_write(&mut self, record: LogRecord) -> io::Result<()> {
        match (&record, self.state.vote) {
            // A vote marks the start of a flush for recovery. So a new vote must wait for the
            // earlier records to be durable, and any other record that starts a flush is preceded
            // by the current vote.
            (LogRecord::Vote(_), _) => self.sync()?,
            (_, Some(vote)) if !self.is_dirty => LogRecord::Vote(vote).encode(&mut self.buffer)?,
            _ => {}
        }

        self.is_dirty = true;
        let start = self.end();
        let before = self.buffer.len();
        record.encode(&mut self.buffer)?;
        self.apply(record, start, self.buffer.len() - before)?;

        let Some(file) = self.files.back() else { return Ok(()) };
        if self.end() - file.start < self.dir.file_len_max() {
            return Ok(());
        }
        self.sync()?;
        self.end_and_cut_file()?;
        self.start_file()
    }

    /// Returns the offset of the next record in the log.
    fn end(&self) -> u64 {
        let end_of = |file: &LogFile<D::File>| file.start + file.len + self.buffer.len() as u64;
        self.files.back().map_or(0, end_of)
    }

    /// Updates the state and the locations of the entries for a record of `len` bytes at offset
    /// `start` of the log.
    fn apply(&mut self, record: LogRecord, start: u64, len: usize) -> io::Result<()> {
        let state = &mut self.state;
        match record {
            LogRecord::Vote(vote) => state.vote = Some(vote),
            LogRecord::Entry(entry) => {
                let id = entry.log_id();
                if state.last.is_some_and(|last| last.index + 1 != id.index) {
                    return Err(invalid(format!("entry {id} does not follow the last one")));
                }
                state.last = Some(id);
                // Any stored entries from this index on come from an earlier leader, and were
                // replaced by a snapshot.
                while self.entries.pop_back_if(|entry| entry.id.index >= id.index).is_some() {}
                self.entries.push_back(EntryLocation { id, start, len });
            }
            LogRecord::Committed(committed) => state.committed = Some(committed),
            LogRecord::TruncateAfter(last) => {
                let end = last.map_or(0, |last| last.index + 1);
                while self.entries.pop_back_if(|entry| entry.id.index >= end).is_some() {}
                state.last = state.last.min(last).max(state.purged);
            }
            LogRecord::Purge(upto) => {
                state.purged = state.purged.max(Some(upto));
                // Log IDs are ordered by their leaders first. A snapshot also replaces a shorter log
                // that ends with uncommitted entries of a later leader.
                if state.last.is_none_or(|last| last < upto || last.index < upto.index) {
                    state.last = Some(upto);
                }
                while self.entries.pop_front_if(|entry| entry.id.index <= upto.index).is_some() {}
            }
            LogRecord::Checkpoint { state: checkpoint, .. } => *state = checkpoint,
        }
        Ok(())
    }

    /// Writes the buffered records into the last file, without making them durable.
    fn write_buffer(&mut self) -> io::Result<()> {
        if let Some(file) = self.files.back_mut() {
            file.file.write(file.len, &self.buffer)?;
            file.len += self.buffer.len() as u64;
        }
        self.buffer.clear();
        Ok(())
    }

    /// Makes all records durable.
    fn sync(&mut self) -> io::Result<()> {
        if !self.is_dirty {
            return Ok(());
        }
        self.write_buffer()?;
        if let Some(file) = self.files.back() {
            file.file.sync_data()?;
        }
        self.is_dirty = false;
        Ok(())
    }

    /// Ends the log with the current vote, if there is one, which shows that everything before it
    /// was durable. Then flushes the last file and gives its free space back.
    fn close(&mut self) -> io::Result<()> {
        if let Some(vote) = self.state.vote {
            self.try_write(LogRecord::Vote(vote))?;
        }
        self.sync()?;
        self.end_and_cut_file()
    }

    /// Ends the last file, whose records are durable, and gives its free space back.
    fn end_and_cut_file(&mut self) -> io::Result<()> {
        let Some(file) = self.files.back_mut() else { return Ok(()) };
        file.last = self.state.last;
        file.file.set_len(file.len)?;
        file.file.sync_all()
    }

    /// Marks the files whose entries are all purged as obsolete, except for the last file.
    fn retire_files(&mut self) {
        let purged = self.state.purged;
        while self.files.len() > 1
            && let Some(file) = self.files.pop_front_if(|file| file.last <= purged)
        {
            self.obsolete.push(file_name(file.start));
        }
    }

    /// Removes the obsolete files. The purge must be durable. Each removal is made durable before
    /// the next one: otherwise, a power failure could leave a gap between the files.
    fn remove_obsolete(&mut self) -> io::Result<()> {
        debug_assert!(!self.is_dirty, "a purge is durable before its files are removed");
        for name in self.obsolete.drain(..) {
            self.dir.remove(&name)?;
            self.dir.sync()?;
        }
        Ok(())
    }

    fn read_entry(&self, location: &EntryLocation) -> io::Result<LogEntry> {
        let next = self.files.partition_point(|file| file.start <= location.start);
        let file = next.checked_sub(1).and_then(|at| self.files.get(at));
        let file = file.ok_or_else(|| invalid(format!("entry {} is in no file", location.id)))?;
        let mut bytes = vec![0; location.len];
        file.file.read(location.start - file.start, &mut bytes)?;
        match LogRecord::decode(&bytes)? {
            (LogRecord::Entry(entry), _) => Ok(entry),
            (other, _) => Err(invalid(format!("expected entry {}, found {other:?}", location.id))),
        }
    }
}

fn last_two<T>(items: &VecDeque<T>) -> Option<(&T, &T)> {
    let mut newest_first = items.iter().rev();
    let last = newest_first.next()?;
    Some((newest_first.next()?, last))
}

impl<D: Directory> Wal for FileLog<D> {
    fn stored_state(&self) -> StoredLogState {
        self.state.clone()
    }

    fn read(&mut self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        self.write_buffer()?;
        let Some(first) = self.entries.front().map(|entry| entry.id.index) else {
            return Ok(Vec::new());
        };
        let skip = usize::try_from(from.saturating_sub(first)).unwrap_or(usize::MAX);
        let wanted = self.entries.iter().skip(skip).take_while(|entry| entry.id.index < to);
        let mut fits = size_limit(bytes_max);
        let entries = wanted.map(|location| self.read_entry(location));
        entries.take_while(|read| read.as_ref().map_or(true, &mut fits)).collect()
    }

    fn append(&mut self, entries: Vec<LogEntry>) -> io::Result<()> {
        entries.into_iter().try_for_each(|entry| self.write(LogRecord::Entry(entry)))
    }

    fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        debug_assert!(
            self.state.vote.is_none_or(|stored| stored.leader_id.term <= vote.leader_id.term),
            "the term of the vote never decreases"
        );
        self.write(LogRecord::Vote(*vote))
    }

    fn save_committed(&mut self, committed: &LogId) -> io::Result<()> {
        // A follower may receive commit indexes beyond its last entry.
        if self.state.last < Some(*committed) || self.state.committed >= Some(*committed) {
            return Ok(());
        }
        self.write(LogRecord::Committed(*committed))
    }

    fn truncate_after(&mut self, last: Option<&LogId>) -> io::Result<()> {
        self.write(LogRecord::TruncateAfter(last.copied()))
    }

    fn purge(&mut self, upto: &LogId) -> io::Result<()> {
        if self.state.purged >= Some(*upto) {
            return Ok(());
        }
        self.write(LogRecord::Purge(*upto))?;
        self.retire_files();

        debug_assert!(
            self.state.last.is_some_and(|last| *upto <= last && upto.index <= last.index),
            "purged <= last, both as log IDs and as indexes"
        );
        debug_assert!(
            self.entries.front().is_none_or(|first| first.id.index > upto.index),
            "purged entries cannot be read"
        );
        Ok(())
    }

    fn flush(&mut self, done: FlushCallback) -> io::Result<()> {
        let flushed = self.sync();
        self.is_failed |= flushed.is_err();
        done(flushed);
        if self.is_failed { Ok(()) } else { self.remove_obsolete() }
    }
}

impl<D: Directory> Drop for FileLog<D> {
    /// Stores what was written since the last flush, such as commit indexes, unless the log has
    /// failed. Losing it is harmless.
    fn drop(&mut self) {
        if !self.is_failed
            && let Err(error) = self.close()
        {
            tracing::warn!(%error, "cannot close the Raft log");
        }
    }
}

#[cfg(test)]
mod power_failures;

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, OpenOptions},
        os::unix::fs::FileExt,
        path::Path,
    };

    use openraft::EntryPayload;

    use super::*;
    use crate::{
        disk::directory::{FILE_LEN_MAX, SystemDirectory},
        protocol::LeaderId,
    };

    type FileLog = super::FileLog<SystemDirectory>;

    fn open(dir: &Path) -> Result<FileLog, DiskError> {
        FileLog::open(SystemDirectory::new(dir).unwrap())
    }

    const LEADER: LeaderId = LeaderId { term: 1, node_id: 1 };

    fn append(log: &mut FileLog, indexes: std::ops::RangeInclusive<u64>) {
        let entry = |index| LogEntry::new(LogId { leader_id: LEADER, index }, EntryPayload::Blank);
        log.append(indexes.map(entry).collect()).unwrap();
        log.flush(Box::new(|flushed| flushed.unwrap())).unwrap();
    }

    /// Opens a copy of a log, as after a power failure that left a part of the file empty. Returns
    /// its last index.
    fn open_without(log: &FileLog, part: std::ops::Range<u64>) -> Result<Option<u64>, DiskError> {
        let dir = tempfile::tempdir().unwrap();
        for file in &log.files {
            fs::copy(
                log.dir.path().join(file_name(file.start)),
                dir.path().join(file_name(file.start)),
            )
            .unwrap();
        }
        let newest = dir.path().join(file_name(log.files.back().unwrap().start));
        let newest = OpenOptions::new().write(true).open(newest).unwrap();
        newest.write_all_at(&vec![0; (part.end - part.start) as usize], part.start).unwrap();
        let mut opened = open(dir.path())?;
        let last = opened.stored_state().last.map(|last| last.index);
        let read = opened.read(1, u64::MAX, usize::MAX).unwrap();
        assert_eq!(read.last().map(|entry| entry.log_id().index), last);
        Ok(last)
    }

    #[test]
    fn only_the_last_flush_may_be_incomplete_but_in_any_order() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path()).unwrap();
        log.save_vote(&Vote { leader_id: LEADER, committed: true }).unwrap();
        append(&mut log, 1..=10);
        let second = log.end();
        append(&mut log, 11..=20);
        let end = log.end();
        assert_eq!(open_without(&log, end..end).unwrap(), Some(20));
        assert_eq!(open_without(&log, second..second + 20).unwrap(), Some(10));
        let middle = log.entries[15].start;
        assert_eq!(open_without(&log, middle..middle + 9).unwrap(), Some(15));
        let error = open_without(&log, second - 9..second).unwrap_err();
        assert!(matches!(error, DiskError::Damaged(_)), "{error}");
    }

    #[test]
    fn a_snapshot_replaces_a_shorter_log_of_a_later_leader() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path()).unwrap();
        append(&mut log, 1..=3);
        let uncommitted = LogId { leader_id: LeaderId { term: 2, node_id: 2 }, index: 4 };
        log.append(vec![LogEntry::new(uncommitted, EntryPayload::Blank)]).unwrap();

        let snapshot = LogId { leader_id: LEADER, index: 9 };
        log.purge(&snapshot).unwrap();
        assert_eq!(log.stored_state().last, Some(snapshot));

        append(&mut log, 10..=11);
        drop(log);
        assert_eq!(open(dir.path()).unwrap().read(0, 20, usize::MAX).unwrap().len(), 2);
    }

    #[test]
    fn files_end_where_their_records_end() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path()).unwrap();
        log.save_vote(&Vote { leader_id: LEADER, committed: true }).unwrap();
        append(&mut log, 1..=3);
        let path = log.dir.path().join(file_name(0));
        assert_eq!(fs::metadata(&path).unwrap().len(), FILE_LEN_MAX, "allocated in advance");
        drop(log);
        let len = fs::metadata(&path).unwrap().len();
        assert!(len < 4096, "{len}");
        let mut log = open(dir.path()).unwrap();
        append(&mut log, 4..=5);
        assert_eq!(log.read(2, 5, usize::MAX).unwrap().len(), 3);
        log.purge(&LogId { leader_id: LEADER, index: 4 }).unwrap();
        assert_eq!(log.read(0, 9, usize::MAX).unwrap().len(), 1);
    }
}
