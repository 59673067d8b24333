//! A disk in memory, for `-dev`, tests and simulations.
//!
//! It runs the same log as a real disk, on a [`MemoryDirectory`]. A flush takes as long as
//! [`FlushLatency`] says. [`MemoryDisk::crash`] is a power failure, which tears the writes in flight.
//! [`MemoryDisk::set_full`], [`MemoryDisk::set_stalled`] and [`MemoryDisk::set_delay`] inject faults.
//! There are no threads, and all choices are drawn from a seed. To simulate a crash, keep a clone of
//! the disk, call `crash`, drop the server, and start the server again with the clone.
//!
//! An operation is in flight until it completes. A crash can strike before any operation in flight;
//! of the completed ones, it only loses changes that were not synced.

use std::{io, sync::Arc, time::Duration};

use api::{
    ordered_watch::{self, OrderedSender},
    rpc::SendFuture,
};
use bytes::Bytes;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    Disk, DiskError, FlushCallback, StoredLogState, Wal,
    directory::{Directory, OpenFile},
    memory_directory::MemoryDirectory,
    wal::FileLog,
};
use crate::protocol::{LogEntry, LogId, Vote};

/// How long a flush takes.
#[derive(Debug, Clone, Copy)]
pub struct FlushLatency {
    pub min: Duration,
    pub max: Duration,
    /// Seed for the durations, and for what a crash loses.
    pub seed: u64,
}

/// A disk in memory; clones share it.
#[derive(Clone)]
pub struct MemoryDisk {
    log: MemoryDirectory,
    snapshots: MemoryDirectory,
    timing: Arc<Mutex<FlushTiming>>,
    stalled: OrderedSender<bool>,
}

struct FlushTiming {
    latency: Option<FlushLatency>,
    /// Injected fault that is added to the latency of each flush ([`MemoryDisk::set_delay`]).
    delay: Duration,
    rng: SmallRng,
}

/// One opening of the log, whose flushes take simulated time.
struct MemoryLog {
    log: FileLog<MemoryDirectory>,
    directory: MemoryDirectory,
    disk: MemoryDisk,
}

impl Default for MemoryDisk {
    fn default() -> Self {
        Self::new(None)
    }
}

impl MemoryDisk {
    /// Creates an empty disk. Without a latency, flushes complete immediately.
    pub fn new(latency: Option<FlushLatency>) -> Self {
        let mut rng = SmallRng::seed_from_u64(latency.map_or(0, |latency| latency.seed));
        Self {
            log: MemoryDirectory::new(rng.random()),
            snapshots: MemoryDirectory::new(rng.random()),
            timing: Arc::new(Mutex::new(FlushTiming { latency, delay: Duration::ZERO, rng })),
            stalled: ordered_watch::channel(false).0,
        }
    }

    /// Returns a separate disk with the present contents, like a snapshot of a virtual machine. The
    /// copy has the same latency, but none of the injected faults.
    pub fn copy(&self) -> Self {
        Self {
            log: self.log.copy(),
            snapshots: self.snapshots.copy(),
            ..Self::new(self.timing.lock().latency)
        }
    }

    /// Simulates a power failure: loses a random part of the data that is not durable. An open log
    /// stops working.
    pub fn crash(&self) {
        self.log.fail_power();
        self.snapshots.fail_power();
    }

    /// Makes all writes fail as on a full disk, or work again.
    pub fn set_full(&self, full: bool) {
        self.log.set_full(full);
        self.snapshots.set_full(full);
    }

    /// Blocks all flushes, like a disk that does not respond, or unblocks them.
    pub fn set_stalled(&self, stalled: bool) {
        self.stalled.send_if_modified(|now| std::mem::replace(now, stalled) != stalled);
    }

    /// Makes each further flush take this much longer.
    pub fn set_delay(&self, delay: Duration) {
        self.timing.lock().delay = delay;
    }

    /// Starts a task that waits for the simulated time of a flush, and then until the disk is not
    /// stalled. The task completes the directory's operations before this call, and calls `done`.
    /// If the disk crashes or that directory is reopened meanwhile, `done` is not called.
    fn complete(&self, directory: MemoryDirectory, done: impl FnOnce() + Send + 'static) {
        let operations = directory.operations();
        let wait = self.timing.lock().next_wait();
        let mut stalled = self.stalled.subscribe();
        tokio::spawn(async move {
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
            // The wait only fails if the disk was dropped, and then nothing waits for the flush.
            drop(stalled.wait_for(|stalled| !stalled).await);
            if directory.complete(operations) {
                done();
            }
        });
    }

    /// Changes the snapshot directory without a sync. The change completes at once, unless earlier
    /// operations are still in flight: then it completes with a later sync.
    fn change_snapshots(
        &self,
        change: impl FnOnce(&mut MemoryDirectory) -> io::Result<()>,
    ) -> SendFuture<io::Result<()>> {
        let mut directory = self.snapshots.current();
        let is_idle = directory.is_idle();
        let result = change(&mut directory);
        if is_idle {
            directory.complete(directory.operations());
        }
        ready(result)
    }
}

impl FlushTiming {
    fn next_wait(&mut self) -> Duration {
        let latency = self.latency.map(|latency| self.rng.random_range(latency.min..=latency.max));
        latency.unwrap_or_default() + self.delay
    }
}

fn ready<T: Send + 'static>(result: io::Result<T>) -> SendFuture<io::Result<T>> {
    Box::pin(std::future::ready(result))
}

impl Disk for MemoryDisk {
    fn run(&self, task: SendFuture<()>) -> io::Result<()> {
        tokio::spawn(task);
        Ok(())
    }

    fn open_log(&self) -> Result<Box<dyn Wal>, DiskError> {
        let directory = self.log.reopen();
        let log = FileLog::open(directory.clone())?;
        directory.complete(directory.operations());
        Ok(Box::new(MemoryLog { log, directory, disk: self.clone() }))
    }

    fn append(&self, name: &str, offset: u64, data: Bytes) -> SendFuture<io::Result<()>> {
        self.change_snapshots(|directory| {
            let file = directory.open(name).or_else(|_| directory.create(name))?;
            if offset == 0 {
                file.set_len(0)?;
            }
            file.write(offset, &data)
        })
    }

    fn publish(&self, from: &str, to: &str) -> SendFuture<io::Result<()>> {
        let directory = self.snapshots.current();
        let publish = || {
            directory.open(from)?.sync_all()?;
            directory.rename(from, to)?;
            directory.sync()
        };
        let result = publish();
        let (reply, completed) = tokio::sync::oneshot::channel();
        self.complete(directory, move || drop(reply.send(result)));
        Box::pin(async move { completed.await.map_err(io::Error::other)? })
    }

    fn read(&self, name: &str, offset: u64, len_max: usize) -> SendFuture<io::Result<Bytes>> {
        let contents = self.snapshots.current().open(name).and_then(|file| file.contents());
        ready(contents.map(|contents| {
            let start = contents.len().min(offset as usize);
            Bytes::copy_from_slice(&contents[start..contents.len().min(start + len_max)])
        }))
    }

    fn list(&self) -> SendFuture<io::Result<Vec<(String, u64)>>> {
        let directory = self.snapshots.current();
        let with_len = |name: String| {
            let len = directory.open(&name)?.contents()?.len();
            Ok((name, len as u64))
        };
        ready(directory.list().and_then(|names| names.into_iter().map(with_len).collect()))
    }

    fn remove(&self, name: &str) -> SendFuture<io::Result<()>> {
        self.change_snapshots(|directory| match directory.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        })
    }

    fn location(&self, name: &str) -> String {
        format!("memory:{name}")
    }
}

impl Wal for MemoryLog {
    fn stored_state(&self) -> StoredLogState {
        self.log.stored_state()
    }

    fn read(&mut self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        self.log.read(from, to, bytes_max)
    }

    fn append(&mut self, entries: Vec<LogEntry>) -> io::Result<()> {
        self.log.append(entries)
    }

    fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.log.save_vote(vote)
    }

    fn save_committed(&mut self, committed: &LogId) -> io::Result<()> {
        self.log.save_committed(committed)
    }

    fn truncate_after(&mut self, last: Option<&LogId>) -> io::Result<()> {
        self.log.truncate_after(last)
    }

    fn purge(&mut self, upto: &LogId) -> io::Result<()> {
        self.log.purge(upto)
    }

    fn flush(&mut self, done: FlushCallback) -> io::Result<()> {
        let disk = self.disk.clone();
        let directory = self.directory.clone();
        self.log.flush(Box::new(move |result| disk.complete(directory, move || done(result))))
    }
}
