//! Recovery of the remaining servers, with crashes at every step.

use std::{
    fs,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use api::rpc::SendFuture;
use bytes::Bytes;
use topology::{NodeId, NodeRole};
use uuid::Uuid;

use super::*;
use crate::{
    disk::{MemoryDisk, Wal},
    tests::cluster::{RaftTestCluster, get, set},
};

/// Fails after a number of changes of files.
struct FailingDisk {
    disk: MemoryDisk,
    changes_left: AtomicU32,
}

impl FailingDisk {
    fn change<T: Send + 'static>(
        &self,
        change: SendFuture<io::Result<T>>,
    ) -> SendFuture<io::Result<T>> {
        let left = self.changes_left.load(Ordering::Relaxed);
        self.changes_left.store(left.saturating_sub(1), Ordering::Relaxed);
        if left == 0 { Box::pin(async { Err(io::Error::other("crashed")) }) } else { change }
    }
}

impl Disk for FailingDisk {
    fn run(&self, task: SendFuture<()>) -> io::Result<()> {
        self.disk.run(task)
    }

    fn open_log(&self) -> Result<Box<dyn Wal>, DiskError> {
        self.disk.open_log()
    }

    fn append(&self, name: &str, offset: u64, data: Bytes) -> SendFuture<io::Result<()>> {
        self.change(self.disk.append(name, offset, data))
    }

    fn publish(&self, from: &str, to: &str) -> SendFuture<io::Result<()>> {
        self.change(self.disk.publish(from, to))
    }

    fn read(&self, name: &str, offset: u64, len_max: usize) -> SendFuture<io::Result<Bytes>> {
        self.disk.read(name, offset, len_max)
    }

    fn list(&self) -> SendFuture<io::Result<Vec<(String, u64)>>> {
        self.disk.list()
    }

    fn remove(&self, name: &str) -> SendFuture<io::Result<()>> {
        self.change(self.disk.remove(name))
    }

    fn location(&self, name: &str) -> String {
        self.disk.location(name)
    }
}

fn peers(cluster: &RaftTestCluster, ids: &[u64]) -> Vec<Peer> {
    let peer = |id: &u64| {
        let RaftNode { name, addr, .. } = cluster.peer(*id);
        Peer { id: *id, label: name, addr, voter: true }
    };
    ids.iter().map(peer).collect()
}

async fn replace(
    cluster: &RaftTestCluster,
    id: u64,
    disk: Arc<dyn Disk>,
    remaining: &[u64],
) -> Result<Membership, RecoveryError> {
    replace_membership((id, &cluster.peer(id)), &disk, &peers(cluster, remaining)).await
}

/// Starts five servers, writes, and stops all of them. Only the last two remain.
async fn cluster_without_quorum(seed: u64, snapshot_entries: u64) -> (RaftTestCluster, [u64; 2]) {
    let mut cluster = RaftTestCluster::new(5, seed);
    cluster.snapshot_entries = snapshot_entries;
    let leader = cluster.bootstrap().await;
    let remaining = [cluster.other(leader), leader];
    for i in 0..40 {
        cluster.write(leader, set(i)).await.unwrap();
    }
    cluster.wait_until_caught_up().await;
    for id in cluster.ids() {
        cluster.crash(id);
    }
    (cluster, remaining)
}

/// Starts the remaining servers and checks that they have all data and a common membership.
async fn assert_recovered(mut cluster: RaftTestCluster, remaining: [u64; 2]) {
    for id in remaining {
        cluster.start(id).await;
    }
    let leader = cluster.leader().await;
    let raft = cluster.raft(leader);
    cluster.write(leader, set(40)).await.unwrap();
    assert!((0..=40).all(|i| get(&raft.state(), i) == Some(i)));
    assert!(raft.has_unlogged_membership());
    raft.log_membership().await.unwrap();
    assert!(!raft.has_unlogged_membership());
    cluster.wait_until_caught_up().await;
    let mut expected = remaining.to_vec();
    expected.sort_unstable();
    for server in cluster.servers() {
        let ids: Vec<u64> = server.servers().iter().map(|server| server.id).collect();
        assert_eq!(ids, expected);
        assert!(!server.has_unlogged_membership());
    }
    cluster.start(9).await;
    raft.add_learner(9, cluster.peer(9)).await.unwrap();
    raft.promote([9].into()).await.unwrap();
    cluster.wait_until(|| (get(&cluster.raft(9).state(), 40) == Some(40)).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn two_of_five_servers_continue_without_the_others() {
    for (seed, snapshot_entries) in [(40, 1000), (41, 8)] {
        let (cluster, remaining) = cluster_without_quorum(seed, snapshot_entries).await;
        for id in remaining {
            replace(&cluster, id, Arc::new(cluster.disk(id)), &remaining).await.unwrap();
        }
        assert_recovered(cluster, remaining).await;
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_is_repeated_after_a_crash_at_any_step() {
    for changes in 0.. {
        let (cluster, remaining) = cluster_without_quorum(42, 1000).await;
        let [first, second] = remaining;
        let disk = cluster.disk(first);
        let failing = FailingDisk { disk: disk.clone(), changes_left: changes.into() };
        let interrupted = replace(&cluster, first, Arc::new(failing), &remaining).await;
        disk.crash();
        for id in [first, second] {
            replace(&cluster, id, Arc::new(cluster.disk(id)), &remaining).await.unwrap();
        }
        assert_recovered(cluster, remaining).await;
        if interrupted.is_ok() {
            assert!(changes > 1, "no step was interrupted");
            return;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_longest_log_survives() {
    let mut cluster = RaftTestCluster::new(5, 43);
    let leader = cluster.bootstrap().await;
    let late = cluster.other(leader);
    cluster.write(leader, set(0)).await.unwrap();
    cluster.wait_until_caught_up().await;
    cluster.crash(late);
    for i in 1..40 {
        cluster.write(leader, set(i)).await.unwrap();
    }
    for id in cluster.ids().into_iter().filter(|id| *id != late) {
        cluster.crash(id);
    }
    let remaining = [late, leader];
    for id in remaining {
        replace(&cluster, id, Arc::new(cluster.disk(id)), &remaining).await.unwrap();
    }
    assert_recovered(cluster, remaining).await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_server_that_returns_with_other_data_does_not_take_part() {
    let mut cluster = RaftTestCluster::new(5, 46);
    cluster.snapshot_entries = 200;
    let lost = cluster.bootstrap().await;
    for i in 0..20 {
        cluster.write(lost, set(i)).await.unwrap();
    }
    cluster.wait_until_caught_up().await;
    let followers = cluster.ids().into_iter().filter(|id| *id != lost);
    let remaining: Vec<u64> = followers.take(2).collect();
    for id in &remaining {
        cluster.crash(*id);
    }
    for i in 20..40 {
        cluster.write(lost, set(i)).await.unwrap();
    }
    for id in cluster.ids().into_iter().filter(|id| !remaining.contains(id)) {
        cluster.crash(id);
    }
    for id in &remaining {
        replace(&cluster, *id, Arc::new(cluster.disk(*id)), &remaining).await.unwrap();
    }
    for id in &remaining {
        cluster.start(*id).await;
    }
    let leader = cluster.leader().await;
    for i in 40..80 {
        cluster.write(leader, set(i)).await.unwrap();
    }
    cluster.start(lost).await;
    let raft = cluster.raft(leader);
    raft.add_learner(lost, cluster.peer(lost)).await.unwrap();
    let failure = cluster.wait_until(|| cluster.raft(lost).failure()).await;
    assert!(failure.contains("delete its data_dir"), "{failure}");
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.raft(lost).failure(), Some(failure), "it does not try again");
    let state = cluster.raft(lost).state();
    // The restarted server applies only what it knows to be committed, which lacks its last writes.
    assert_eq!([30, 40, 79].map(|key| get(&state, key).is_some()), [true, false, false]);

    // The leader compacts its log, and then has only a snapshot to send.
    let files = cluster.disk(lost).list().await.unwrap();
    for i in 0..4 * cluster.snapshot_entries {
        cluster.write(leader, set(i)).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.disk(lost).list().await.unwrap(), files);
}

#[tokio::test(start_paused = true)]
async fn a_server_without_data_is_not_recovered() {
    let cluster = RaftTestCluster::new(1, 44);
    let refused = replace(&cluster, 1, Arc::new(MemoryDisk::default()), &[1]).await;
    assert!(matches!(refused, Err(RecoveryError::NoData)), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn the_file_is_removed_only_after_the_recovery() {
    let (cluster, [id, _]) = cluster_without_quorum(45, 1000).await;
    let RaftNode { name, addr, .. } = cluster.peer(id);
    let me = MemberProfile {
        name,
        id: NodeId(Uuid::from_u64_pair(id, 0)),
        dc: "dc1".parse().unwrap(),
        role: NodeRole::Server,
        addr,
        link: Some(addr),
        wan: None,
        version: String::new(),
        tags: BTreeMap::new(),
    };
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(FILE_NAME);
    let disk: Arc<dyn Disk> = Arc::new(cluster.disk(id));
    let before = disk.list().await.unwrap();
    fs::write(&file, "[]").unwrap();
    let error = recover(dir.path(), &me, &disk).await.unwrap_err().to_string();
    assert!(error.contains("does not contain this server"), "{error}");
    assert_eq!((fs::read(&file).unwrap(), disk.list().await.unwrap()), (b"[]".to_vec(), before));
    fs::write(&file, format!(r#"[{{"id": "{}", "address": "{addr}"}}]"#, me.id)).unwrap();
    recover(dir.path(), &me, &disk).await.unwrap();
    assert!(!file.exists());
    recover(dir.path(), &me, &disk).await.unwrap();
    let mut cluster = cluster;
    cluster.start(id).await;
    assert_eq!(cluster.leader().await, id);
}
