//! Compaction of the log: when to write a snapshot, and which entries to remove afterwards.
//!
//! ```text
//!            snapshot 1     snapshot 2     snapshot 3
//! log  removed |  interval  |  interval  |  current interval ...
//! ```
//!
//! An interval ends after a number of entries, or when its entries are as large as a snapshot and have
//! reached a minimum size (64 MiB by default): large values must not fill the disk, and frequent
//! snapshots of a large state would write more than the log saves. The log keeps two intervals before
//! the newest snapshot. So followers that are slightly behind need no snapshot, and if the newest
//! snapshot is damaged, the previous one and these entries replace it.
//!
//! When a user restores a snapshot, the uploaded file is in the log, split into entries (its
//! parts). So a restore ends the interval at once, and the log keeps nothing from before.

use api::ordered_watch::{self, OrderedReceiver, OrderedSender};
use openraft::{RaftMetrics, errors::Fatal};

use super::{
    OpenRaft,
    disk::entry_size,
    protocol::{LogEntry, TypeConfig},
};

/// Number of entries after which a snapshot is written, unless their size requires one earlier.
pub const SNAPSHOT_ENTRIES: u64 = 8192;

/// Average size of the entries in bytes up to which only their number ends an interval. With
/// [`SNAPSHOT_ENTRIES`], size ends an interval at 8,192 × 8 KiB = 64 MiB at the earliest.
const ENTRY_LEN_TYPICAL: u64 = 8 * 1024;

/// What was applied since the last snapshot.
#[derive(Debug, Clone, Copy, Default)]
struct LogInterval {
    entries: u64,
    /// Size of the entries in bytes.
    len: u64,
    /// Last index of the applied batch that completed a user's restore of a snapshot; `None` if
    /// this interval has no restore.
    restored: Option<u64>,
}

/// What the state machine needs from [`LogCompactor`].
#[derive(Debug, Clone, Copy, Default)]
struct CompactionRequest {
    is_snapshot_due: bool,
    /// Index of the last entry in the newest snapshot that this server has built since Raft was
    /// last started; 0 before the first.
    snapshot: u64,
    /// Index up to which the log can be purged; 0 if nothing can.
    obsolete: u64,
}

/// Measures the log while the state machine applies it.
pub(super) struct LogMeter {
    entries_max: u64,
    interval: LogInterval,
    requests: OrderedSender<CompactionRequest>,
}

/// Tells openraft to write snapshots and to remove entries.
pub(super) struct LogCompactor {
    requests: OrderedReceiver<CompactionRequest>,
}

/// Lets the builder of a new snapshot request the purge of old log entries once it is written.
pub(super) struct ReplacedEntries {
    /// Last index of the applied batch that completed a user's restore; `None` if the interval that
    /// the new snapshot ends had no restore.
    restored: Option<u64>,
    requests: OrderedSender<CompactionRequest>,
}

/// Creates the meter for the state machine, and the compactor that carries out its requests.
/// `entries_max` is the number of entries after which a snapshot is due at the latest.
pub(super) fn channel(entries_max: u64) -> (LogMeter, LogCompactor) {
    let (sender, requests) = ordered_watch::channel(CompactionRequest::default());
    let meter = LogMeter { entries_max, interval: LogInterval::default(), requests: sender };
    (meter, LogCompactor { requests })
}

impl LogInterval {
    /// Returns whether a snapshot is due: after `entries_max` entries, after a user's restore, or when
    /// the entries are as large as both the last snapshot (`snapshot_len` bytes) and `entries_max`
    /// typical entries. With the defaults, size ends the interval at 64 MiB, or at 200 MiB after a
    /// snapshot of 200 MiB.
    fn is_complete(&self, entries_max: u64, snapshot_len: u64) -> bool {
        let len_max = snapshot_len.max(entries_max.saturating_mul(ENTRY_LEN_TYPICAL));
        self.entries >= entries_max || self.len >= len_max || self.restored.is_some()
    }
}

impl LogMeter {
    pub(super) fn record(&mut self, entry: &LogEntry) {
        self.interval.entries += 1;
        self.interval.len += entry_size(entry) as u64;
    }

    /// Records that a user has restored a snapshot. `last` is the index up to which the log
    /// contains its parts.
    pub(super) fn record_restore(&mut self, last: u64) {
        self.interval.restored = Some(last);
    }

    /// Requests a snapshot if it is due. `snapshot_len` is the size of the last snapshot in bytes.
    pub(super) fn request_snapshot(&self, snapshot_len: u64) {
        let is_due = self.interval.is_complete(self.entries_max, snapshot_len);
        // The request is repeated while a snapshot is due, because openraft ignores requests while
        // it writes one.
        self.requests.send_if_modified(|request| {
            request.is_snapshot_due = is_due;
            is_due
        });
    }

    /// Starts the next interval, because a snapshot of everything that was applied is about to be
    /// written, or was received.
    pub(super) fn start_interval(&mut self) -> ReplacedEntries {
        let LogInterval { restored, .. } = std::mem::take(&mut self.interval);
        self.request_snapshot(0);
        ReplacedEntries { restored, requests: self.requests.clone() }
    }
}

impl ReplacedEntries {
    /// Requests that the log is purged up to the end of a user's restore, or else up to `oldest`. Has to
    /// be called after the new snapshot is written.
    ///
    /// `snapshot` is the last index in the new snapshot. `oldest` is the last index in the snapshot file
    /// that was deleted to make room for it; `None` if there was none.
    pub(super) fn remove(&self, snapshot: u64, oldest: Option<u64>) {
        let obsolete = self.restored.or(oldest).unwrap_or_default();
        self.requests.send_if_modified(|request| {
            request.snapshot = snapshot;
            request.obsolete = obsolete;
            true
        });
    }
}

impl LogCompactor {
    /// Handles requests until Raft stops.
    pub(super) async fn run(mut self, raft: OpenRaft) -> Result<(), Fatal<TypeConfig>> {
        let mut metrics = raft.metrics();
        let mut removed = 0;
        while self.requests.changed().await.is_ok() {
            let CompactionRequest { is_snapshot_due, snapshot, obsolete } =
                *self.requests.borrow_and_update();

            // Wait until openraft has registered the new snapshot. Until then, it would neither
            // start another snapshot nor purge the entries that this one replaces.
            let is_known = |now: &RaftMetrics<TypeConfig>| {
                now.snapshot.map_or(0, |last| last.index) >= snapshot
            };
            if metrics.wait_for(is_known).await.is_err() {
                break;
            }

            if obsolete > removed {
                raft.trigger().purge_log(obsolete).await?;
                removed = obsolete;
            }
            if is_snapshot_due {
                raft.trigger().snapshot().await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_ends_after_many_entries_large_entries_or_a_restore() {
        const MIB: u64 = 1024 * 1024;
        let interval = |entries, len| LogInterval { entries, len, restored: None };
        let is_complete =
            |it: LogInterval, snapshot_len| it.is_complete(SNAPSHOT_ENTRIES, snapshot_len);
        assert!(!is_complete(interval(8191, MIB), 0));
        assert!(is_complete(interval(8192, MIB), 900 * MIB));
        assert!(!is_complete(interval(100, 63 * MIB), 0));
        assert!(is_complete(interval(100, 64 * MIB), 0));
        assert!(!is_complete(interval(100, 64 * MIB), 900 * MIB), "the state is larger");
        assert!(is_complete(interval(1800, 900 * MIB), 900 * MIB));
        assert!(is_complete(LogInterval { restored: Some(7), ..interval(1, 1) }, 900 * MIB));
    }
}
