//! Restarts Raft after storage failures. A run lasts from opening the Raft log to closing it.
//!
//! ```text
//! run 0 -- no space left --> stopped: log closed -- a test file can be written --> run 1 -- ...
//!                               |                ^
//!                               '-- it cannot ---' retried after a delay
//! ```
//!
//! Every failure ends a run in the same way: a full disk, an I/O error, a disk that does not
//! respond, no file descriptor or thread left, or a crash of openraft. Meanwhile, other servers can
//! lead. This server answers stale reads and forwards other requests to the leader, and
//! [`Raft::failure`](super::Raft::failure) says what is wrong. Raft stops permanently only at a
//! command of a newer version, at a damaged file or a missing snapshot, or if the leader lacks an entry
//! that is committed here, because the other servers were recovered without this server.

use std::{io, sync::Arc, time::Duration};

use api::ordered_watch::OrderedSender;
use arc_swap::ArcSwap;
use bytes::Bytes;
use primitives::backoff::Backoff;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    StartError,
    disk::{Disk, DiskError},
    health::RunFailure,
    log::StallDetector,
    run::{RaftRun, RunContext},
    snapshot::SnapshotError,
    status::{self, LeadershipStatus},
};

/// How often the supervisor checks whether the log makes progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The number of checks without progress after which a disk counts as stalled (2 s), if another
/// server can take over. An election takes another 1 to 2 s, and clients should be served again
/// within 5 s.
const STALLED_CHECKS: u32 = 8;

/// Replaces [`STALLED_CHECKS`] if this server is the only voter (10 s): nobody can take over, so
/// giving up early has no benefit.
const STALLED_CHECKS_SINGLE_SERVER: u32 = 40;

/// Delays before the storage is tested after a failure. The server notices at most the longest
/// delay later that the storage works again.
const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));

/// If a run has lasted this long, the delays of `RESTART_BACKOFF` start from the minimum again.
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// The file that is written to test the storage.
const TEST_FILE: &str = "test.part";

/// Length of [`TEST_FILE`] in bytes. It is as large as a new log file, so that the next run does
/// not fail immediately on a disk that is almost full.
const TEST_LEN: usize = 4 * 1024 * 1024;

/// Starts a new run after each failure that is not permanent, and publishes leadership changes.
pub(super) struct RaftSupervisor {
    pub(super) context: RunContext,
    pub(super) current: Arc<ArcSwap<RaftRun>>,
    pub(super) leadership: OrderedSender<LeadershipStatus>,
    /// Cancelled to stop Raft permanently.
    pub(super) stop: CancellationToken,
}

impl RaftSupervisor {
    /// Supervises the current run and its successors until Raft is stopped.
    pub(super) async fn run(self) {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => {}
            () = self.supervise() => {}
        }
        status::publish_stopped(&self.leadership);
    }

    async fn supervise(&self) {
        let mut failures = 0;
        let mut number = 0;
        loop {
            let started = Instant::now();
            let run = self.current.load_full();
            self.observe(&run).await;

            status::publish_stopped(&self.leadership);
            // An error means that a task of the run has panicked. The run has ended nevertheless.
            drop(run.stop().await);
            if run.health.failure().is_some_and(|failure| !failure.retry) {
                return self.stop.cancelled().await;
            }

            if started.elapsed() >= STABLE_AFTER {
                failures = 0;
            }
            loop {
                failures += 1;
                sleep(RESTART_BACKOFF.delay(failures)).await;
                number += 1;
                match self.restart(number).await {
                    Ok(next) => {
                        tracing::info!(number, "Raft storage works again");
                        self.current.store(Arc::new(next));
                        break;
                    }
                    Err(error) => {
                        let retry_in = RESTART_BACKOFF.delay(failures + 1);
                        tracing::warn!(%error, ?retry_in, "Raft storage still fails");
                        if is_permanent(&error) {
                            run.health.replace(RunFailure::permanent(error.to_string()));
                            return self.stop.cancelled().await;
                        }
                    }
                }
            }
        }
    }

    /// Publishes the leadership of a run until the run has ended. Ends the run itself if openraft
    /// stops or the disk stalls.
    async fn observe(&self, run: &RaftRun) {
        let mut detector = StallDetector::default();
        let mut checks = api::poll::interval(CHECK_INTERVAL);
        let mut openraft_stopped =
            std::pin::pin!(status::forward_leadership(&run.raft, &self.leadership));

        loop {
            tokio::select! {
                biased;
                () = run.health.ended() => return,
                () = &mut openraft_stopped => {
                    let reason = run.fatal().map_or("openraft crashed".to_owned(), |fatal| fatal.to_string());
                    return run.health.fail("Raft stopped", &io::Error::other(reason));
                }
                _ = checks.tick() => {
                    let unchanged = detector.observe(&run.progress);
                    if unchanged >= STALLED_CHECKS && unchanged >= self.stalled_checks(run) {
                        let elapsed = CHECK_INTERVAL * unchanged;
                        let reason = format!("the disk has not completed a write for {elapsed:?}");
                        let error = io::Error::new(io::ErrorKind::TimedOut, reason);
                        return run.health.fail("cannot write the Raft log", &error);
                    }
                }
            }
        }
    }

    fn stalled_checks(&self, run: &RaftRun) -> u32 {
        let is_single_server = run.raft.voter_ids().all(|id| id == self.context.config.id);
        if is_single_server { STALLED_CHECKS_SINGLE_SERVER } else { STALLED_CHECKS }
    }

    async fn restart(&self, number: u64) -> Result<RaftRun, StartError> {
        let disk = &self.context.disk;
        let path = || disk.location(TEST_FILE);
        test_storage(&**disk).await.map_err(|source| DiskError::Io { path: path(), source })?;
        RaftRun::start(&self.context, number).await
    }
}

/// Writes a file as large as a new log file: a cheap test of whether another run can succeed.
async fn test_storage(disk: &dyn Disk) -> io::Result<()> {
    let written = async {
        disk.append(TEST_FILE, 0, Bytes::from(vec![0; TEST_LEN])).await?;
        disk.publish(TEST_FILE, TEST_FILE).await
    };
    let written = written.await;
    // The file is removed even after a failed write, because the log needs the space.
    let removed = disk.remove(TEST_FILE).await;
    written.and(removed)
}

fn is_permanent(error: &StartError) -> bool {
    match error {
        StartError::Disk(DiskError::Damaged(_)) => true,
        StartError::Snapshot(SnapshotError::Damaged { .. } | SnapshotError::Missing { .. }) => true,
        StartError::Disk(DiskError::Io { .. })
        | StartError::Snapshot(SnapshotError::Io { .. })
        | StartError::Raft(_) => false,
    }
}
