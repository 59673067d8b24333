//! The size of the log.

use state::{LogCommand, WriteOp, fixtures::set_key, restore::RestoreScope};
use uuid::Uuid;

use super::cluster::{RaftTestCluster, set};
use crate::Raft;

fn purged(raft: &Raft) -> u64 {
    raft.current_run().metrics.borrow().purged.map_or(0, |last| last.index)
}

#[tokio::test(start_paused = true)]
async fn large_entries_are_removed_early_but_not_at_once() {
    const LEN: usize = 64 * 1024;
    let mut cluster = RaftTestCluster::new(1, 41);
    cluster.snapshot_entries = 100;
    // An interval may have 800 KiB.
    let interval = 100 * 8 / 64;
    let leader = cluster.bootstrap().await;
    let raft = cluster.raft(leader);
    let large = set_key("large", vec![7; LEN]);
    for _ in 0..80 {
        raft.write(LogCommand::new(None, &large)).await.unwrap();
        let remaining = raft.applied() - purged(&raft);
        assert!(purged(&raft) == 0 || remaining > 2 * interval, "followers would need a snapshot");
    }
    cluster.wait_until(|| (purged(&raft) > 80 - 4 * interval).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn the_parts_of_a_restored_snapshot_are_removed_from_the_log() {
    let mut cluster = RaftTestCluster::new(3, 42);
    let leader = cluster.bootstrap().await;
    let raft = cluster.raft(leader);
    raft.write(set(1)).await.unwrap();
    let (mut archive, _) = raft.archive("dc1".parse().unwrap());
    let id = Uuid::from_u128(7);
    let mut parts = 0;
    while let Some(data) = archive.next_chunk().unwrap() {
        let stage = WriteOp::StageSnapshot { id, part: parts, data: data.into() };
        raft.write(LogCommand::new(None, &stage)).await.unwrap();
        parts += 1;
    }
    let restore = WriteOp::RestoreSnapshot {
        id,
        parts,
        scope: RestoreScope::Primary,
        now_ms: None,
        marks_nodes: false,
        notes_sizes: false,
    };
    raft.write(LogCommand::new(None, &restore)).await.unwrap();
    let restored = raft.applied();
    cluster
        .wait_until(|| cluster.servers().all(|raft| purged(&raft) >= restored).then_some(()))
        .await;
    raft.write(set(2)).await.unwrap();
    cluster.wait_until_caught_up().await;
}
