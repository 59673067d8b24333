//! A leader that is isolated from the other servers by the relay.

use tests::harness::{cluster::Cluster, timeouts, until};

use crate::dc1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minority_rejects_writes_and_majority_continues() {
    let mut cluster = Cluster::plan_relayed(&dc1(3, 0));
    cluster.launch().await;
    let minority = cluster.leader("dc1", None).await;
    assert!(cluster.agents[minority].client().kv_put("before", "1").await.unwrap());
    let host = cluster.agents[minority].host;
    cluster.relay.as_ref().unwrap().isolate(&[host]);

    // Without a quorum the old leader cannot acknowledge writes.
    let isolated = cluster.agents[minority].client().with_timeout(timeouts::IMMEDIATE);
    for number in 0..5 {
        let put = isolated.kv_put(&format!("alone/{number}"), "no").await;
        assert!(put.is_err(), "the minority accepted a write: {put:?}");
    }
    let majority = cluster.leader("dc1", Some(minority)).await;
    let client = cluster.agents[majority].client();
    until(timeouts::CHANGE, "the majority accepts writes", async || {
        client.kv_put("majority", "yes").await.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
    until(timeouts::CHANGE, "the minority rejects consistent reads", async || {
        match isolated.kv_get("majority").await {
            Err(_) => Ok(()),
            Ok(entry) => Err(format!("the read returned {entry:?}")),
        }
    })
    .await;
    let stale = isolated.kv_get("before?stale").await.unwrap();
    assert_eq!(stale.expect("stale reads must work").value, "1");

    cluster.relay.as_ref().unwrap().heal();
    let client = cluster.agents[minority].client();
    let entry = until(timeouts::CHANGE, "the minority has recovered", async || {
        client.kv_get("majority").await.map_err(|error| format!("{error:#}"))
    })
    .await;
    assert_eq!(entry.expect("an acknowledged write").value, "yes");
}
