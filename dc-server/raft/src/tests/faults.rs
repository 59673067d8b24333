//! Temporary disk failures: servers recover by themselves, and lose no acknowledged write.

use std::{
    future::ready,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api::rpc::SendFuture;
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::cluster::{RaftTestCluster, get, set};
use crate::{
    Raft, RaftError, RaftRole,
    disk::{Disk, DiskError, MemoryDisk, Wal},
};

/// Time limit for another server to take over.
const TAKEOVER_MAX: Duration = Duration::from_secs(5);

/// Time limit for a server to participate again after its disk has recovered.
const RECOVERY_MAX: Duration = Duration::from_secs(10);

type InjectFault = fn(&MemoryDisk, bool);

const FAULTS: [(InjectFault, &str); 2] = [
    (MemoryDisk::set_full, "no storage space"),
    (MemoryDisk::set_stalled, "has not completed a write"),
];

/// Writes until this server's storage fails. Returns the reason.
async fn write_until_failure(raft: &Raft) -> String {
    for i in 1000.. {
        match raft.write(set(i)).await {
            Ok(_) => {}
            Err(RaftError::Unavailable(reason)) => return reason,
            Err(other) => panic!("{other:?}"),
        }
    }
    unreachable!("writes to a failing disk cannot succeed forever")
}

#[tokio::test(start_paused = true)]
async fn another_server_takes_over_while_the_leaders_disk_fails() {
    for (seed, (inject, reason)) in
        seeds::of(0..6).map(|seed| (seed, FAULTS[seed as usize % FAULTS.len()]))
    {
        let mut cluster = RaftTestCluster::new(3, seed);
        let old = cluster.bootstrap().await;
        cluster.write(old, set(1)).await.unwrap();
        let raft = cluster.raft(old);
        let disk = cluster.disk(old);
        let began = Instant::now();
        inject(&disk, true);
        let message = write_until_failure(&raft).await;
        assert!(
            message.contains(reason) && message.contains("It retries automatically"),
            "{message}"
        );
        assert_eq!(raft.failure(), Some(message));
        assert_eq!(raft.is_disk_full(), reason == FAULTS[0].1);
        let new = cluster.leader_except(old).await;
        cluster.write(new, set(2)).await.unwrap();
        assert!(began.elapsed() < TAKEOVER_MAX, "{:?}", began.elapsed());
        assert_eq!(get(&raft.state(), 1), Some(1), "stale reads still work");

        inject(&disk, false);
        let recovered = Instant::now();
        cluster.wait_until_caught_up().await;
        assert!(recovered.elapsed() < RECOVERY_MAX, "{:?}", recovered.elapsed());
        assert_eq!(raft.failure(), None);
        assert_eq!(cluster.raft(new).state(), raft.state());
        assert_eq!(get(&raft.state(), 2), Some(2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_whose_disk_fails_still_knows_who_leads() {
    let mut cluster = RaftTestCluster::new(3, 20);
    let old = cluster.bootstrap().await;
    let raft = cluster.raft(old);
    cluster.disk(old).set_full(true);
    write_until_failure(&raft).await;
    let new = cluster.leader_except(old).await;
    cluster.wait_until(|| raft.leader().filter(|leader| leader.id == new)).await;
    assert_eq!(raft.status().role, RaftRole::Stopped);
    cluster.isolate(old);
    sleep(raft.timing().leader_timeout() + Duration::from_millis(1)).await;
    assert_eq!(raft.leader(), None);
}

#[tokio::test(start_paused = true)]
async fn a_single_server_waits_for_a_stalled_disk_and_recovers_from_a_longer_stall() {
    for seed in seeds::of(0..3) {
        let mut cluster = RaftTestCluster::new(1, seed);
        let id = cluster.bootstrap().await;
        let raft = cluster.raft(id);
        let disk = cluster.disk(id);
        disk.set_stalled(true);
        let write = tokio::spawn({
            let raft = raft.clone();
            async move { raft.write(set(1)).await }
        });
        sleep(Duration::from_secs(5)).await;
        disk.set_stalled(false);
        write.await.unwrap().unwrap();

        disk.set_stalled(true);
        let message = write_until_failure(&raft).await;
        assert!(message.contains("has not completed a write"), "{message}");
        disk.set_stalled(false);
        assert_eq!(cluster.leader().await, id);
        assert_eq!(get(&raft.state(), 1), Some(1));
        raft.write(set(2)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn servers_recover_when_all_disks_fail_at_once() {
    for (seed, (inject, _)) in
        seeds::of(0..4).map(|seed| (seed, FAULTS[seed as usize % FAULTS.len()]))
    {
        let mut cluster = RaftTestCluster::new(3, seed);
        let leader = cluster.bootstrap().await;
        for i in 0..50 {
            cluster.write(leader, set(i)).await.unwrap();
        }
        let disks: Vec<MemoryDisk> = cluster.ids().into_iter().map(|id| cluster.disk(id)).collect();
        disks.iter().for_each(|disk| inject(disk, true));
        write_until_failure(&cluster.raft(leader)).await;
        sleep(Duration::from_secs(20)).await;
        disks.iter().for_each(|disk| inject(disk, false));
        let leader = cluster.leader().await;
        cluster.write(leader, set(50)).await.unwrap();
        cluster.wait_until_caught_up().await;
        for state in cluster.states() {
            assert!((0..=50).all(|i| get(&state, i) == Some(i)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_stops_in_time_while_its_disk_stalls() {
    let mut cluster = RaftTestCluster::new(3, 21);
    let leader = cluster.bootstrap().await;
    for (id, wait) in cluster.ids().into_iter().zip([0, 1, 20]) {
        let raft = cluster.raft(id);
        cluster.disk(id).set_stalled(true);
        let writing = tokio::spawn({
            let raft = cluster.raft(leader);
            async move { raft.write(set(1)).await }
        });
        sleep(Duration::from_secs(wait)).await;
        let began = Instant::now();
        raft.shutdown().await;
        assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
        writing.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn readers_never_see_an_older_state_while_a_server_restores_its_own() {
    let mut cluster = RaftTestCluster::new(3, 22);
    cluster.snapshot_entries = 20;
    let leader = cluster.bootstrap().await;
    for i in 0..50 {
        cluster.write(leader, set(i)).await.unwrap();
    }
    let raft = cluster.raft(leader);
    cluster.disk(leader).set_full(true);
    write_until_failure(&raft).await;
    cluster.disk(leader).set_full(false);
    let mut seen = raft.applied();
    let lineage = raft.view().load().lineage();
    while raft.failure().is_some() || raft.leader().is_none() || raft.applied() == seen {
        assert!(raft.applied() >= seen);
        seen = raft.applied();
        sleep(Duration::from_micros(100)).await;
        if let Some(leader) = raft.leader() {
            // Makes sure that there is something new eventually.
            drop(cluster.write(leader.id, set(50)).await);
        }
    }
    assert_eq!(raft.view().load().lineage(), lineage, "watchers can continue");
}

/// A disk that can write the log, but temporarily no snapshots.
struct SnapshotFailingDisk {
    disk: MemoryDisk,
    fails: Arc<AtomicBool>,
    failure: fn() -> io::Error,
}

impl Disk for SnapshotFailingDisk {
    fn run(&self, task: SendFuture<()>) -> io::Result<()> {
        self.disk.run(task)
    }

    fn open_log(&self) -> Result<Box<dyn Wal>, DiskError> {
        self.disk.open_log()
    }

    fn append(&self, name: &str, offset: u64, data: Bytes) -> SendFuture<io::Result<()>> {
        if self.fails.load(Ordering::Relaxed) {
            Box::pin(ready(Err((self.failure)())))
        } else {
            self.disk.append(name, offset, data)
        }
    }

    fn publish(&self, from: &str, to: &str) -> SendFuture<io::Result<()>> {
        self.disk.publish(from, to)
    }

    fn read(&self, name: &str, offset: u64, len_max: usize) -> SendFuture<io::Result<Bytes>> {
        self.disk.read(name, offset, len_max)
    }

    fn list(&self) -> SendFuture<io::Result<Vec<(String, u64)>>> {
        self.disk.list()
    }

    fn remove(&self, name: &str) -> SendFuture<io::Result<()>> {
        self.disk.remove(name)
    }

    fn location(&self, name: &str) -> String {
        self.disk.location(name)
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_snapshot_does_not_stop_the_server_and_is_retried() {
    check_failed_snapshot(|| io::ErrorKind::StorageFull.into()).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_retried_after_a_panic() {
    check_failed_snapshot(|| panic!("no thread is available")).await;
}

async fn check_failed_snapshot(failure: fn() -> io::Error) {
    let mut cluster = RaftTestCluster::new(1, 23);
    cluster.snapshot_entries = 10;
    let fails = Arc::new(AtomicBool::new(true));
    let disk = SnapshotFailingDisk { disk: cluster.disk(1), fails: fails.clone(), failure };
    cluster.start_on(1, Arc::new(disk)).await;
    let raft = cluster.raft(1);
    raft.bootstrap([(1, cluster.peer(1))].into()).await.unwrap();
    cluster.leader().await;
    for i in 0..100 {
        raft.write(set(i)).await.unwrap();
    }
    sleep(Duration::from_secs(100)).await;
    assert_eq!((raft.failure(), raft.status().snapshot_index), (None, 0));
    fails.store(false, Ordering::Relaxed);
    cluster.wait_until(|| (raft.status().snapshot_index > 0).then_some(())).await;
    assert!(cluster.disk(1).list().await.unwrap().iter().all(|(name, _)| name.ends_with(".snap")));
}

#[tokio::test(start_paused = true)]
async fn steady_writes_are_committed_although_flushes_take_longer_than_a_heartbeat() {
    let mut cluster = RaftTestCluster::new(1, 25);
    let leader = cluster.bootstrap().await;
    cluster.set_flush_time(2, Duration::from_millis(200));
    cluster.start(2).await;
    cluster.raft(leader).add_learner(2, cluster.peer(2)).await.unwrap();
    cluster.wait_until_caught_up().await;
    cluster.raft(leader).promote([2].into()).await.unwrap();
    let mut writes = tokio::task::JoinSet::new();
    for number in 0..200 {
        let raft = cluster.raft(leader);
        writes.spawn(async move {
            tokio::time::timeout(Duration::from_secs(2), raft.write(set(number))).await
        });
        sleep(Duration::from_millis(50)).await;
    }
    for outcome in writes.join_all().await {
        outcome.expect("the write is committed while further ones arrive").unwrap();
    }
}
