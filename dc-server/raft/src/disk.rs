//! The storage that Raft needs: a log, and files that appear either completely or not at all.
//!
//! [`FileDisk`] is a directory. [`MemoryDisk`] keeps everything in memory, for `-dev` and for
//! simulations: it can be slow, fail, and tear unsynced writes in a crash. Both run the same log. All
//! disk access of Raft uses these traits, so a simulation needs neither threads nor real files.
//!
//! ```text
//! <data_dir>/raft/log/r-....wal              the log
//! <data_dir>/raft/snapshots/*.snap           snapshots, the newest two
//! <data_dir>/raft/snapshots/*.part           a snapshot being written or received
//! ```

mod directory;
mod files;
mod memory;
mod memory_directory;
mod record;
mod recovery;
mod wal;

use std::{io, path::Path};

use api::rpc::SendFuture;
use bytes::Bytes;

use super::protocol::{LogEntry, LogId, Vote};

pub use files::FileDisk;
pub use memory::{FlushLatency, MemoryDisk};
pub(super) use record::{entry_size, size_limit};
pub use recovery::DamagedLogFile;

/// Called at most once, when everything written before is durable or when that has failed. A
/// simulated crash drops the callback without a call.
pub type FlushCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error("cannot use {path}: {source}")]
    Io { path: String, source: io::Error },
    #[error(transparent)]
    Damaged(#[from] DamagedLogFile),
}

impl DiskError {
    fn io(path: &Path, source: io::Error) -> Self {
        Self::Io { path: path.display().to_string(), source }
    }
}

/// A disk with a log and a directory for snapshots. File names refer to that directory, and contain
/// no directories themselves.
pub trait Disk: Send + Sync + 'static {
    /// Starts the task that opens and owns the log, and returns at once. The task may block its
    /// thread.
    fn run(&self, task: SendFuture<()>) -> io::Result<()>;

    /// Opens the log. If a power failure has left the last flush incomplete, removes that flush
    /// from its first unreadable record on. The remaining log is durable. An unreadable record that
    /// had been durable fails with `DiskError::Damaged`.
    fn open_log(&self) -> Result<Box<dyn Wal>, DiskError>;

    /// Writes data at an offset. Offset 0 replaces the file. The data is not durable yet.
    fn append(&self, name: &str, offset: u64, data: Bytes) -> SendFuture<io::Result<()>>;

    /// Makes a file durable and renames it, replacing any existing file.
    fn publish(&self, from: &str, to: &str) -> SendFuture<io::Result<()>>;

    /// Reads at most `len_max` bytes from an offset; empty at the end.
    fn read(&self, name: &str, offset: u64, len_max: usize) -> SendFuture<io::Result<Bytes>>;

    /// Lists the files with their lengths, sorted by name.
    fn list(&self) -> SendFuture<io::Result<Vec<(String, u64)>>>;

    /// Removes a file, if it exists.
    fn remove(&self, name: &str) -> SendFuture<io::Result<()>>;

    /// Returns the path of a file, for errors and log messages.
    fn location(&self, name: &str) -> String;
}

/// The vote and the key positions of an opened log, without its entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredLogState {
    pub vote: Option<Vote>,
    /// The last entry known to be committed. It may be outdated, because saving it causes no flush.
    pub committed: Option<LogId>,
    /// The last entry that compaction has removed; `None` if the log is complete from its start.
    pub purged: Option<LogId>,
    /// The last entry, or the last purged one if there is none.
    pub last: Option<LogId>,
}

/// A log on a disk. Writes are ordered. Written data can be read immediately, and is durable after
/// the next flush. After an error, the log must be closed by dropping it, and opened again. Every
/// call may block as long as the disk does.
pub trait Wal: Send + 'static {
    fn stored_state(&self) -> StoredLogState;

    /// Reads the existing entries with indexes from `from` to below `to`. Stops after about
    /// `bytes_max` bytes, but returns at least one entry if the range has any.
    fn read(&mut self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>>;

    fn append(&mut self, entries: Vec<LogEntry>) -> io::Result<()>;

    fn save_vote(&mut self, vote: &Vote) -> io::Result<()>;

    /// Records the last committed entry, unless it is beyond the end of the log or not newer than the
    /// recorded one. Losing this is harmless.
    fn save_committed(&mut self, committed: &LogId) -> io::Result<()>;

    /// Removes the entries after `last`, or all entries for `None`.
    fn truncate_after(&mut self, last: Option<&LogId>) -> io::Result<()>;

    /// Removes the entries up to and including `upto`, which may be beyond the last one.
    fn purge(&mut self, upto: &LogId) -> io::Result<()>;

    /// Makes everything written so far durable, then calls `done` with the result, from this or another
    /// task. Only `done` tells whether the flush has succeeded: this call can return `Ok` even if it has
    /// failed.
    fn flush(&mut self, done: FlushCallback) -> io::Result<()>;
}
