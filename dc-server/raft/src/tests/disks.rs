//! Restarts, incomplete records and damage with real files.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api::rpc::SendFuture;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use state::{LogCommand, fixtures::set_key};
use tokio::time::{Instant, timeout};
use topology::NodeName;

use super::cluster::{get, set};
use crate::{
    Config, Raft, ReadConsistency, StartError,
    disk::{Disk, DiskError, FileDisk, FlushCallback, StoredLogState, Wal},
    network::{RaftTransport, RaftTransportError},
    protocol::{LogEntry, LogId, RaftNode, Vote},
};

struct UnreachableTransport;

impl RaftTransport for UnreachableTransport {
    fn call(
        &self,
        _: u64,
        _: &RaftNode,
        _: u16,
        _: Bytes,
        _: Instant,
    ) -> SendFuture<Result<Bytes, RaftTransportError>> {
        Box::pin(async { Err(RaftTransportError::Unreachable("alone".to_owned())) })
    }
}

async fn start(dir: &Path, snapshot_entries: u64) -> Result<Raft, StartError> {
    start_on(Arc::new(FileDisk::open(dir).unwrap()), snapshot_entries).await
}

async fn start_on(disk: Arc<dyn Disk>, snapshot_entries: u64) -> Result<Raft, StartError> {
    let name = NodeName::new("alone").unwrap();
    let addr = "127.0.0.1:8300".parse().unwrap();
    let config = Config {
        id: 1,
        name: name.clone(),
        addr,
        multiplier: 1,
        snapshot_entries,
        seed: 1,
        boot_ms: 1,
    };
    let raft = Raft::start(config, disk, Arc::new(UnreachableTransport)).await?;
    if !raft.is_bootstrapped().await.unwrap() {
        raft.bootstrap([(1, RaftNode::new(name, addr))].into()).await.unwrap();
    }
    let mut leadership = raft.leadership();
    let is_elected = leadership.wait_for(|now| now.leader == Some(1));
    timeout(Duration::from_secs(30), is_elected).await.unwrap().unwrap();
    Ok(raft)
}

/// Stops a server, so that another one can use its directory.
async fn stop(raft: Raft) {
    raft.shutdown().await;
}

fn files(dir: &Path, of: &str) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> =
        fs::read_dir(dir.join(of)).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|e| e == "wal" || e == "snap"));
    files.sort();
    files
}

async fn run_with_writes(dir: &Path, count: u64, snapshot_entries: u64) {
    let raft = start(dir, snapshot_entries).await.unwrap();
    for i in 0..count {
        raft.write(set(i)).await.unwrap();
    }
    stop(raft).await;
}

#[tokio::test]
async fn a_server_restarts_from_its_log() {
    let dir = tempfile::tempdir().unwrap();
    run_with_writes(dir.path(), 20, 1000).await;
    let raft = start(dir.path(), 1000).await.unwrap();
    raft.write(set(20)).await.unwrap();
    let state = raft.state();
    assert!((0..=20).all(|i| get(&state, i) == Some(i)));
}

#[tokio::test]
async fn a_server_restarts_from_its_snapshot_and_keeps_two() {
    let dir = tempfile::tempdir().unwrap();
    let raft = start(dir.path(), 16).await.unwrap();
    for i in 0..100 {
        raft.write(set(i)).await.unwrap();
    }
    let built = |metrics: &openraft::RaftMetrics<_>| metrics.snapshot.is_some_and(|s| s.index > 30);
    let wait = raft.raft().wait(Some(Duration::from_secs(30)));
    wait.metrics(built, "two snapshots").await.unwrap();
    stop(raft).await;
    // Another one may have been written right before the server stopped.
    assert!((2..=3).contains(&files(dir.path(), "snapshots").len()));
    let raft = start(dir.path(), 16).await.unwrap();
    raft.write(set(100)).await.unwrap();
    assert!((0..=100).all(|i| get(&raft.state(), i) == Some(i)));
}

#[tokio::test]
async fn an_incomplete_last_record_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    run_with_writes(dir.path(), 20, 1000).await;
    let file = files(dir.path(), "log").pop().unwrap();
    let mut bytes = fs::read(&file).unwrap();
    bytes.extend_from_slice(&[0, 0, 0, 1, 0xde, 0xad, 0xbe, 0xef]);
    fs::write(&file, &bytes).unwrap();
    let raft = start(dir.path(), 1000).await.unwrap();
    raft.write(set(20)).await.unwrap();
    assert!((0..=20).all(|i| get(&raft.state(), i) == Some(i)));
}

#[tokio::test]
async fn damage_in_the_middle_of_the_log_is_reported_with_file_and_offset() {
    let dir = tempfile::tempdir().unwrap();
    run_with_writes(dir.path(), 40, 1000).await;
    let file = files(dir.path(), "log").pop().unwrap();
    let valid = fs::read(&file).unwrap();
    for at in (64..valid.len() / 2).step_by(97) {
        let mut bytes = valid.clone();
        bytes[at] ^= 0x10;
        fs::write(&file, &bytes).unwrap();
        let error = start(dir.path(), 1000).await.err().expect("refused").to_string();
        assert!(error.contains(&file.display().to_string()), "{error}");
        assert!(error.contains("damaged at offset"), "{error}");
        assert_eq!(fs::read(&file).unwrap(), bytes, "the file was changed");
    }
}

#[tokio::test]
async fn a_damaged_snapshot_is_replaced_by_the_previous_one_or_reported() {
    let dir = tempfile::tempdir().unwrap();
    let raft = start(dir.path(), 16).await.unwrap();
    for i in 0..100 {
        raft.write(set(i)).await.unwrap();
    }
    let purged = |metrics: &openraft::RaftMetrics<_>| metrics.purged.is_some();
    let wait = raft.raft().wait(Some(Duration::from_secs(30)));
    wait.metrics(purged, "purged").await.unwrap();
    stop(raft).await;
    let snapshots = files(dir.path(), "snapshots");
    damage(&snapshots[1]);
    // A new snapshot could be completed after the stop, and so escape the damage below.
    match start(dir.path(), 1000).await {
        Ok(raft) => {
            raft.write(set(100)).await.unwrap();
            assert!((0..=100).all(|i| get(&raft.state(), i) == Some(i)));
            stop(raft).await;
        }
        Err(error) => assert!(error.to_string().contains("damaged at offset"), "{error}"),
    }
    for snapshot in files(dir.path(), "snapshots") {
        damage(&snapshot);
    }
    let error = start(dir.path(), 16).await.err().expect("refused").to_string();
    assert!(error.contains(".snap") && error.contains("damaged at offset"), "{error}");
}

fn damage(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] = bytes[middle].wrapping_add(1);
    fs::write(file, bytes).unwrap();
}

/// Returns the path of the log file after this one. File names are offsets in the log, in groups of
/// three digits.
fn successor(file: &Path) -> PathBuf {
    let name = file.file_stem().unwrap().to_str().unwrap();
    let digits: String = name.chars().filter(char::is_ascii_digit).collect();
    let offset = digits.parse::<u64>().unwrap() + fs::metadata(file).unwrap().len();
    let digits = format!("{offset:021}");
    let groups: Vec<&str> = (0..7).map(|group| &digits[group * 3..group * 3 + 3]).collect();
    file.with_file_name(format!("r-{}.wal", &groups.join("_")[1..]))
}

#[tokio::test]
async fn an_interrupted_log_rotation_is_not_damage() {
    let dir = tempfile::tempdir().unwrap();
    run_with_writes(dir.path(), 20, 1000).await;
    let file = files(dir.path(), "log").pop().unwrap();
    let valid = fs::read(&file).unwrap();
    // A part of the first record, which is the shortest one.
    let record = &valid[..10];
    let beginnings =
        [vec![], record.to_vec(), vec![0; 4096], [record, &[0; 4096]].concat(), vec![0xaa; 9]];
    for incomplete in [&[][..], record] {
        for beginning in &beginnings {
            for file in files(dir.path(), "log") {
                fs::remove_file(file).unwrap();
            }
            fs::write(&file, [&valid, incomplete].concat()).unwrap();
            let next = successor(&file);
            fs::write(&next, beginning).unwrap();
            if !beginning.is_empty() {
                fs::write(successor(&next), []).unwrap();
            }
            let raft = start(dir.path(), 1000).await.unwrap();
            raft.write(set(20)).await.unwrap();
            assert!((0..=20).all(|i| get(&raft.state(), i) == Some(i)));
            stop(raft).await;
        }
    }
}

#[tokio::test]
async fn a_log_without_its_beginning_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    run_with_writes(dir.path(), 20, 1000).await;
    let file = files(dir.path(), "log").pop().unwrap();
    let next = successor(&file);
    fs::remove_file(&file).unwrap();
    fs::write(&next, []).unwrap();
    let error = start(dir.path(), 1000).await.err().expect("refused").to_string();
    assert!(error.contains(next.to_str().unwrap()) && error.contains("are gone"), "{error}");
    assert!(next.exists());
}

#[tokio::test]
async fn a_log_spans_many_files() {
    let dir = tempfile::tempdir().unwrap();
    let value = Bytes::from(vec![7; 500 * 1024]);
    let large = |i: u64| LogCommand::new(None, &set_key(format!("large/{i}"), value.clone()));
    let raft = start(dir.path(), 1000).await.unwrap();
    for i in 0..40 {
        raft.write(large(i)).await.unwrap();
    }
    stop(raft).await;
    assert!(files(dir.path(), "log").len() >= 5);
    let raft = start(dir.path(), 1000).await.unwrap();
    raft.write(large(40)).await.unwrap();
    assert_eq!(raft.state().kv().len(), 41);
}

/// A disk whose log blocks the writing thread while the test wants it to.
struct BlockingDisk {
    files: FileDisk,
    block: Arc<BlockSwitch>,
}

struct BlockingLog {
    log: Box<dyn Wal>,
    block: Arc<BlockSwitch>,
}

#[derive(Default)]
struct BlockSwitch {
    blocked: Mutex<bool>,
    changed: Condvar,
}

impl BlockSwitch {
    fn set(&self, blocked: bool) {
        *self.blocked.lock() = blocked;
        self.changed.notify_all();
    }

    fn wait(&self) {
        self.changed.wait_while(&mut self.blocked.lock(), |blocked| *blocked);
    }
}

impl Wal for BlockingLog {
    fn stored_state(&self) -> StoredLogState {
        self.log.stored_state()
    }

    fn read(&mut self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        self.log.read(from, to, bytes_max)
    }

    fn append(&mut self, entries: Vec<LogEntry>) -> io::Result<()> {
        self.block.wait();
        self.log.append(entries)
    }

    fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.block.wait();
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
        self.log.flush(done)
    }
}

impl Disk for BlockingDisk {
    fn run(&self, task: SendFuture<()>) -> io::Result<()> {
        self.files.run(task)
    }

    fn open_log(&self) -> Result<Box<dyn Wal>, DiskError> {
        let log = self.files.open_log()?;
        Ok(Box::new(BlockingLog { log, block: self.block.clone() }))
    }

    fn append(&self, name: &str, offset: u64, data: Bytes) -> SendFuture<io::Result<()>> {
        self.files.append(name, offset, data)
    }

    fn publish(&self, from: &str, to: &str) -> SendFuture<io::Result<()>> {
        self.files.publish(from, to)
    }

    fn read(&self, name: &str, offset: u64, len_max: usize) -> SendFuture<io::Result<Bytes>> {
        self.files.read(name, offset, len_max)
    }

    fn list(&self) -> SendFuture<io::Result<Vec<(String, u64)>>> {
        self.files.list()
    }

    fn remove(&self, name: &str) -> SendFuture<io::Result<()>> {
        self.files.remove(name)
    }

    fn location(&self, name: &str) -> String {
        self.files.location(name)
    }
}

/// All of openraft runs on one thread here: a call that waits for the disk would stop everything.
#[tokio::test]
async fn a_blocked_disk_thread_does_not_block_anything_else() {
    const WRITES: u64 = 3000;
    let dir = tempfile::tempdir().unwrap();
    let block = Arc::new(BlockSwitch::default());
    let disk = BlockingDisk { files: FileDisk::open(dir.path()).unwrap(), block: block.clone() };
    let raft = start_on(Arc::new(disk), 10_000).await.unwrap();
    raft.write(set(0)).await.unwrap();
    block.set(true);
    let write = |i| {
        let raft = raft.clone();
        tokio::spawn(async move { raft.write(set(i)).await })
    };
    let writes: Vec<_> = (1..=WRITES).map(write).collect();
    let appended = |metrics: &openraft::RaftMetrics<_>| metrics.last_log_index > Some(WRITES);
    let wait = raft.raft().wait(Some(Duration::from_secs(30)));
    wait.metrics(appended, "all writes are in openraft's log").await.unwrap();
    raft.confirm_leadership(ReadConsistency::Lease).await.unwrap();
    assert_eq!(raft.state().kv().len(), 1, "nothing is acknowledged");
    block.set(false);
    for write in writes {
        write.await.unwrap().unwrap();
    }
    stop(raft).await;
}
