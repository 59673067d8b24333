//! The newest entries of the log, in memory.
//!
//! Replication and the state machine nearly always read entries that were appended a moment ago.
//! They find them here, without waiting for the disk. Older entries come from the log.

use std::collections::VecDeque;

use openraft::entry::RaftEntry;

use crate::{
    disk::{entry_size, size_limit},
    protocol::LogEntry,
};

/// Maximum number of entries: as many as fit in one message.
const ENTRIES_MAX: usize = 1024;

/// Maximum size of the entries in bytes, as estimated by [`entry_size`].
const LEN_MAX: usize = 4 * 1024 * 1024;

/// Consecutive entries up to the last one of the log.
#[derive(Debug, Default)]
pub(super) struct RecentEntries {
    entries: VecDeque<LogEntry>,
    /// Total size of `entries` in bytes, as estimated by [`entry_size`].
    len: usize,
}

impl RecentEntries {
    /// Appends entries, and drops the oldest ones beyond the limits.
    pub(super) fn append(&mut self, entries: &[LogEntry]) {
        self.len += entries.iter().map(entry_size).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
        while self.entries.len() > ENTRIES_MAX || self.len > LEN_MAX {
            self.drop_first();
        }
    }

    /// Removes the entries from an index on.
    pub(super) fn truncate(&mut self, from: u64) {
        while let Some(last) = self.entries.pop_back_if(|last| last.log_id().index >= from) {
            self.len -= entry_size(&last);
        }
        self.assert_invariants();
    }

    /// Removes the entries up to and including an index.
    pub(super) fn purge(&mut self, upto: u64) {
        while self.entries.front().is_some_and(|first| first.log_id().index <= upto) {
            self.drop_first();
        }
    }

    /// Returns the entries with indexes from `from` to below `to`. Stops after about `bytes_max`
    /// bytes, but returns at least one entry if the range has any. `None` if no entry is in memory,
    /// or if `from` is before the oldest one.
    pub(super) fn read(&self, from: u64, to: u64, bytes_max: usize) -> Option<Vec<LogEntry>> {
        let first = self.entries.front()?.log_id().index;
        let skip = usize::try_from(from.checked_sub(first)?).ok()?;
        let mut fits = size_limit(bytes_max);
        let wanted = self.entries.iter().skip(skip);
        let wanted = wanted.take_while(|entry| entry.log_id().index < to && fits(entry));
        Some(wanted.cloned().collect())
    }

    fn drop_first(&mut self) {
        if let Some(first) = self.entries.pop_front() {
            self.len -= entry_size(&first);
        }
        self.assert_invariants();
    }

    fn assert_invariants(&self) {
        debug_assert!(!self.entries.is_empty() || self.len == 0, "`len` counts only `entries`");
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::protocol::{LeaderId, LogId};

    fn entries(indexes: std::ops::Range<u64>) -> Vec<LogEntry> {
        let leader_id = LeaderId { term: 1, node_id: 1 };
        let entry = |index| LogEntry::new(LogId { leader_id, index }, EntryPayload::Blank);
        indexes.map(entry).collect()
    }

    fn read(recent: &RecentEntries, from: u64, to: u64, bytes_max: usize) -> Option<Vec<u64>> {
        let read = recent.read(from, to, bytes_max)?;
        Some(read.iter().map(|entry| entry.log_id().index).collect())
    }

    #[test]
    fn entries_are_read_in_order_within_the_limits() {
        let mut recent = RecentEntries::default();
        assert_eq!(read(&recent, 0, 9, usize::MAX), None);
        recent.append(&entries(5..9));
        assert_eq!(read(&recent, 6, 8, usize::MAX), Some(vec![6, 7]));
        assert_eq!(read(&recent, 6, 20, 1), Some(vec![6]), "at least one");
        assert_eq!(read(&recent, 9, 20, usize::MAX), Some(vec![]));
        assert_eq!(read(&recent, 4, 8, usize::MAX), None, "not in memory");
        recent.truncate(7);
        assert_eq!(read(&recent, 5, 20, usize::MAX), Some(vec![5, 6]));
        recent.purge(5);
        assert_eq!(read(&recent, 5, 20, usize::MAX), None);
        assert_eq!(read(&recent, 6, 20, usize::MAX), Some(vec![6]));
    }

    #[test]
    fn the_oldest_entries_are_dropped_first() {
        let mut recent = RecentEntries::default();
        let many = ENTRIES_MAX as u64;
        recent.append(&entries(0..many + 3));
        assert_eq!(read(&recent, 2, 9, usize::MAX), None);
        assert_eq!(read(&recent, 3, 5, usize::MAX), Some(vec![3, 4]));
        recent.truncate(0);
        assert_eq!(recent.len, 0);
    }
}
