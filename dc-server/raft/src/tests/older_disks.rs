//! A follower that returns with the disk that it had earlier.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::cluster::{RaftTestCluster, get, set};

/// Returns the leader, and a follower that has acknowledged 20 writes and lost them. The third server is isolated and
/// lacks them, too.
async fn revert_follower(cluster: &mut RaftTestCluster) -> (u64, u64) {
    let leader = cluster.bootstrap().await;
    let reverted = cluster.other(leader);
    let third = cluster.ids().into_iter().find(|id| ![leader, reverted].contains(id)).unwrap();
    cluster.wait_until_caught_up().await;
    let older = cluster.disk(reverted).copy();
    cluster.isolate(third);
    for i in 0..20 {
        cluster.write(leader, set(i)).await.unwrap();
    }
    cluster.crash(reverted);
    cluster.start_on(reverted, Arc::new(older)).await;
    (leader, reverted)
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_an_older_disk_catches_up() {
    for seed in seeds::of(0..4) {
        let mut cluster = RaftTestCluster::new(3, seed);
        let (leader, reverted) = revert_follower(&mut cluster).await;
        cluster.wait_until(|| get(&cluster.raft(reverted).state(), 19)).await;
        cluster.write(leader, set(20)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_an_older_disk_elects_no_leader_without_the_acknowledged_writes() {
    for seed in seeds::of(0..4) {
        let mut cluster = RaftTestCluster::new(3, seed);
        let (leader, reverted) = revert_follower(&mut cluster).await;
        cluster.drop_entries_of(Some(leader));
        sleep(Duration::from_secs(1)).await;
        assert_eq!(get(&cluster.raft(reverted).state(), 0), None);
        cluster.heal();
        cluster.isolate(leader);
        sleep(Duration::from_secs(10)).await;
        cluster.drop_entries_of(None);
        cluster.heal();
        let leader = cluster.leader().await;
        cluster.write(leader, set(20)).await.unwrap();
        cluster.wait_until_caught_up().await;
        assert!(cluster.states().iter().all(|state| get(state, 19) == Some(19)));
    }
}
