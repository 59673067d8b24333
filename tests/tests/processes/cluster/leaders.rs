//! Leaders and datacenters that are killed (SIGKILL) or frozen (SIGSTOP), with and without load.

use tests::{
    harness::{cluster::Cluster, timeouts, until},
    workload::Workload,
};

use crate::dc1;

const ROUNDS: usize = 10;

const FREEZES: usize = 5;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_leader_failures_neither_lose_nor_duplicate_writes() {
    let mut cluster = Cluster::start(&dc1(3, 1)).await;
    let workload = Workload::start(cluster.agents.iter().cycle().take(6), "load/", 4);
    for round in 0..ROUNDS {
        let leader = cluster.leader("dc1", None).await;
        cluster.agents[leader].kill();
        let next = cluster.leader("dc1", Some(leader)).await;
        let client = cluster.agents[next].client();
        until(timeouts::CHANGE, "writes work again", async || {
            let put = client.kv_put("rounds", &round.to_string()).await;
            put.map(drop).map_err(|error| format!("{error:#}"))
        })
        .await;
        cluster.run(leader).await;
    }
    cluster.ready().await;
    let known = workload.completed();
    assert!(known > 5 * ROUNDS, "only {known} operations completed");
    workload.finish(&cluster.agents[3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_leader_delays_no_write_and_resumes_without_stale_answers() {
    let mut cluster = Cluster::start(&dc1(3, 1)).await;
    let workload = Workload::start(cluster.agents.iter(), "load/", 4);
    for round in 0..FREEZES {
        let leader = cluster.leader("dc1", None).await;
        let frozen = &cluster.agents[leader];
        assert!(frozen.client().kv_put("frozen", "before").await.unwrap());
        frozen.signal("STOP");
        // Through the client agent, which may be connected to the frozen server.
        let client = cluster.agents[3].client();
        let value = round.to_string();
        assert!(client.kv_put("frozen", &value).await.unwrap(), "the write failed");
        // The request is waiting when the server resumes. It must not get the old value.
        let reader = frozen.client();
        let reading = tokio::spawn(async move { reader.kv_get("frozen").await });
        tokio::task::yield_now().await;
        frozen.signal("CONT");
        let entry = reading.await.unwrap().unwrap();
        assert_eq!(entry.expect("an acknowledged write").value, value);
    }
    workload.finish(&cluster.agents[3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_datacenter_restarts_with_all_data() {
    let mut cluster = Cluster::start(&dc1(3, 0)).await;
    let client = cluster.agents[1].client();
    for number in 0..50 {
        assert!(client.kv_put(&format!("k/{number}"), &number.to_string()).await.unwrap());
    }
    cluster.agents.iter_mut().for_each(|agent| agent.kill());
    cluster.launch().await;
    let client = cluster.agents[0].client();
    for number in 0..50 {
        let entry = client.kv_get(&format!("k/{number}")).await.unwrap();
        assert_eq!(entry.expect("an acknowledged write").value, number.to_string());
    }
}
