//! Elections while flushes take longer than election timeouts.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::cluster::{RaftTestCluster, set};

/// Returns how long it takes from the crash of the leader until a write is committed.
async fn time_without_leader(seed: u64, servers: u64, flush: impl Fn(u64) -> Duration) -> Duration {
    let mut cluster = RaftTestCluster::new(servers, seed);
    let leader = cluster.bootstrap().await;
    cluster.write(leader, set(1)).await.unwrap();
    cluster.ids().into_iter().for_each(|id| cluster.disk(id).set_delay(flush(id)));
    cluster.crash(leader);
    let crashed = Instant::now();
    while cluster.write(cluster.leader_except(leader).await, set(2)).await.is_err() {
        assert!(crashed.elapsed() < Duration::from_secs(60), "seed {seed}: no write is committed");
        sleep(Duration::from_millis(50)).await;
    }
    crashed.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_leader_is_elected_within_a_few_slow_flushes() {
    for seed in seeds::of(0..4) {
        for (servers, flush_ms) in [(3, 250), (5, 250), (3, 1000)] {
            let flush = Duration::from_millis(flush_ms);
            let limit = Duration::from_secs(2) + 20 * flush;
            let of_all = time_without_leader(seed, servers, |_| flush).await;
            let of_some = time_without_leader(seed, servers, |id| flush * (id % 2) as u32).await;
            assert!(of_all.max(of_some) < limit, "seed {seed}, {flush:?}: {of_all:?}, {of_some:?}");
        }
    }
}
