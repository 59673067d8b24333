//! The log as openraft uses it.
//!
//! ```text
//! openraft -> LogStore -> RecentEntries   the newest entries, in memory
//!                   '---> LogWriter       owns the log on disk: each flush includes everything
//!                                         that was appended during the previous one
//! ```
//!
//! An entry or a vote counts only when its flush is done. The first error ends the run
//! ([`RunHealth`]): from then on, nothing is acknowledged, and nothing waits for the disk. A disk
//! that does not respond counts as an error, too.
//!
//! A run of Raft lasts from opening the log to closing it; a new run follows each storage failure.

mod progress;
mod recent;
mod writer;

use std::{
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::Arc,
};

use futures::{Stream, stream};
use openraft::{
    LogState, OptionalSend, RaftLogReader,
    entry::RaftEntry,
    storage::{IOFlushed, RaftLogStorage},
};
use parking_lot::Mutex;
use tokio::sync::{
    mpsc::{UnboundedSender, unbounded_channel},
    oneshot,
};
use tokio_util::sync::CancellationToken;

pub(super) use self::progress::{FlushProgress, StallDetector};
use self::{
    recent::RecentEntries,
    writer::{LogWriter, TrackedRequest, WriterRequest},
};
use super::{
    disk::{Disk, DiskError, StoredLogState, entry_size},
    election_pace::ElectionPace,
    health::RunHealth,
    protocol::{LogEntry, LogId, TypeConfig, Vote},
};

/// Maximum size in bytes of the entries that are read from the log at once, to send or to apply
/// them. A single larger entry is read alone.
pub(super) const READ_LEN_MAX: usize = 4 * 1024 * 1024;

/// The log of one run; clones share it.
#[derive(Clone)]
pub(super) struct LogStore {
    /// The ID of the server that the log belongs to.
    id: u64,
    /// Unbounded: [`FlushProgress`] limits the size of pending entries, and openraft has few other
    /// requests at a time.
    requests: UnboundedSender<TrackedRequest>,
    recent: Arc<Mutex<RecentEntries>>,
    pub(super) progress: FlushProgress,
    health: RunHealth,
    /// Cancelled when the log is closed and can be opened again.
    pub(super) closed: CancellationToken,
    /// The log reports here how long each vote takes to flush. `None` while the log is used without
    /// elections, as in a recovery.
    pub(super) pace: Option<ElectionPace>,
}

impl LogStore {
    /// Opens the log of server `id` on a disk. It is closed when the run ends.
    pub(super) async fn open(
        id: u64,
        disk: &Arc<dyn Disk>,
        health: RunHealth,
    ) -> Result<Self, DiskError> {
        let (requests, received) = unbounded_channel();
        let (reply, opened) = oneshot::channel();
        let closed = CancellationToken::new();

        let log_disk = disk.clone();
        let sender = requests.clone();
        let writer_health = health.clone();
        let guard = closed.clone().drop_guard();
        let run = async move {
            // Declared first and therefore dropped last: `closed` is cancelled after the log has
            // been closed.
            let _guard = guard;
            let opened = log_disk.open_log().map(|wal| LogWriter::new(wal, writer_health, &sender));
            drop((log_disk, sender));
            match opened {
                Ok(writer) => {
                    // The receiver is gone if the run has ended meanwhile.
                    drop(reply.send(Ok(())));
                    writer.run(received).await;
                }
                Err(error) => drop(reply.send(Err(error))),
            }
        };

        let io_error = |source| DiskError::Io { path: disk.location(""), source };
        disk.run(Box::pin(run)).map_err(io_error)?;
        let panicked = |_| io_error(io::Error::other("the thread that opens the log has crashed"));
        opened.await.map_err(panicked)??;

        let recent = Arc::default();
        let progress = FlushProgress::default();
        Ok(Self { pace: None, id, requests, recent, progress, health, closed })
    }

    pub(super) async fn stored_state(&self) -> io::Result<StoredLogState> {
        self.request(WriterRequest::GetStoredState).await
    }

    /// Removes the entries that `snapshot` has replaced. `snapshot` is the last entry in the restored
    /// snapshot; `None` if there is no snapshot. Has to be called after the snapshot is restored, before
    /// the log is used.
    ///
    /// A log can end with entries that were never committed and that another leader has replaced: the
    /// power failed after the snapshot with the replacement was stored, and before the entries were
    /// removed. openraft would mistake them for damage if they are from an earlier leader than
    /// `snapshot`, and would keep them if they are from a later one.
    pub(super) async fn start_after(&mut self, snapshot: Option<LogId>) -> io::Result<()> {
        let StoredLogState { last, purged, .. } = self.stored_state().await?;
        let (Some(snapshot), Some(last)) = (snapshot, last) else { return Ok(()) };

        let remaining_last = if snapshot.index > last.index {
            Some(last)
        } else if self.id_at(snapshot.index).await?.is_none_or(|stored| stored == snapshot) {
            // The log continues the snapshot.
            return Ok(());
        } else {
            tracing::warn!(%snapshot, %last, "removing log entries that another leader replaced");
            let previous = self.id_at(snapshot.index.saturating_sub(1)).await?.or(purged);
            self.send(WriterRequest::TruncateAfter(previous));
            previous
        };

        // The log now ends before the snapshot. openraft only closes that gap if the last log ID is
        // lower than that of the snapshot, and log IDs are ordered by their leaders first.
        if remaining_last > Some(snapshot) {
            self.purge(snapshot).await?;
        }
        Ok(())
    }

    /// Returns the ID of the entry at an index; `None` if the entry is purged or does not exist yet.
    async fn id_at(&self, index: u64) -> io::Result<Option<LogId>> {
        let entries = self.read(index, index + 1, 1).await?;
        Ok(entries.first().map(RaftEntry::log_id))
    }

    /// Sends a request to the writer, and counts a vote or a purge as pending. Not for `Append`, which
    /// has to reserve space in [`FlushProgress`] first. After the end of the run, the request is dropped.
    fn send(&self, request: WriterRequest) {
        let flushed = matches!(request, WriterRequest::SaveVote(..) | WriterRequest::Purge(..));
        let pending = flushed.then(|| self.progress.begin());
        drop(self.requests.send((request, pending)));
    }

    async fn request<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> WriterRequest,
    ) -> io::Result<T> {
        let (reply, answer) = oneshot::channel();
        self.send(request(reply));
        // Without a reply, the writer has stopped.
        self.health.unless_ended(answer).await?.map_err(|_| self.health.error())
    }

    async fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        let recent = self.recent.lock().read(from, to, bytes_max);
        if let Some(entries) = recent {
            return Ok(entries);
        }
        let read = self.request(|reply| WriterRequest::Read(from, to, bytes_max, reply)).await?;
        read.inspect_err(|error| self.health.fail("cannot read the Raft log", error))
    }
}

fn index_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<LogEntry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = index_bounds(&range);
        self.read(from, to, usize::MAX).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<LogEntry>, io::Error> {
        self.read(start, end, READ_LEN_MAX).await
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<LogEntry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = index_bounds(&range);
        let chunks = stream::unfold((self.clone(), from), move |(log, from)| async move {
            if from >= to {
                return None;
            }
            let chunk = log.read(from, to, READ_LEN_MAX).await;
            let (items, next) = match chunk {
                Ok(entries) if entries.is_empty() => return None,
                Ok(entries) => {
                    let next = from + entries.len() as u64;
                    (entries.into_iter().map(Ok).collect::<Vec<_>>(), next)
                }
                Err(error) => (vec![Err(error)], to),
            };
            Some((stream::iter(items), (log, next)))
        });
        Box::pin(futures::StreamExt::flatten(chunks))
    }

    /// Returns the last vote. If it made this server the leader, it is returned as not committed
    /// (not granted by a quorum), which forces a new election. Otherwise openraft would continue as
    /// the leader with the commit index that happens to be saved, and answer reads without the
    /// writes that it acknowledged last.
    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let is_own = |vote: &Vote| vote.leader_id.node_id == self.id;
        let vote = self.stored_state().await?.vote;
        Ok(vote.map(|vote| Vote { committed: vote.committed && !is_own(&vote), ..vote }))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let found = self.stored_state().await?;
        Ok(LogState { last_purged_log_id: found.purged, last_log_id: found.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let started = tokio::time::Instant::now();
        self.request(|reply| {
            // The receiver is gone if the run has ended.
            WriterRequest::SaveVote(*vote, Box::new(move || _ = reply.send(())))
        })
        .await?;
        if let Some(pace) = &self.pace {
            pace.record_vote(started);
        }
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.send(WriterRequest::SaveCommitted(committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.stored_state().await?.committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        let reservation = self.progress.begin_with(entries.iter().map(entry_size).sum());
        let pending = self.health.unless_ended(reservation).await?;
        self.recent.lock().append(&entries);
        let durable = Box::new(|| callback.io_completed(Ok(())));
        drop(self.requests.send((WriterRequest::Append(entries, durable), Some(pending))));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.recent.lock().truncate(last.map_or(0, |last| last.index + 1));
        self.send(WriterRequest::TruncateAfter(last));
        // The writer ends the run instead of removing a committed entry. openraft must get that error
        // now, or it would apply the leader's entries to a state with another history.
        self.stored_state().await.map(drop)
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.recent.lock().purge(upto.index);
        self.send(WriterRequest::Purge(upto, Box::new(|| ())));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::{disk::MemoryDisk, protocol::LeaderId};

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: 1 }, index }
    }

    async fn append(log: &LogStore, ids: impl IntoIterator<Item = LogId>) -> io::Result<()> {
        let entries = ids.into_iter().map(|id| LogEntry::new(id, EntryPayload::Blank)).collect();
        log.request(|reply| WriterRequest::Append(entries, Box::new(move || _ = reply.send(()))))
            .await
    }

    /// Starts a log that has entries of term 3 up to index 7, and of term 5 up to `last_index`.
    async fn start(last_index: u64, snapshot: LogId) -> LogStore {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
        let mut log = LogStore::open(1, &disk, RunHealth::default()).await.unwrap();
        append(&log, (0..=7).map(|index| id(3, index))).await.unwrap();
        append(&log, (8..=last_index).map(|index| id(5, index))).await.unwrap();
        log.start_after(Some(snapshot)).await.unwrap();
        log
    }

    #[tokio::test]
    async fn a_snapshot_replaces_uncommitted_entries_of_a_later_leader() {
        let snapshot = id(4, 20);
        for last_index in [10, 20, 30] {
            let log = start(last_index, snapshot).await;
            let stored = log.stored_state().await.unwrap();
            assert_eq!(stored.purged, Some(snapshot), "{last_index}");
            assert_eq!(stored.last, Some(snapshot), "{last_index}");
            append(&log, [id(6, 21)]).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_log_that_continues_the_snapshot_is_kept() {
        let stored = start(30, id(5, 20)).await.stored_state().await.unwrap();
        assert_eq!((stored.purged, stored.last), (None, Some(id(5, 30))));
    }
}
