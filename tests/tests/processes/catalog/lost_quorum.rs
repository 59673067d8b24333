//! A leader that has lost its quorum only answers stale reads.

use serde_json::json;
use tests::harness::{cluster::Cluster, timeouts, until};

use crate::dc1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_only_answers_stale_reads() {
    let mut cluster = Cluster::plan(&dc1(3, 0));
    for server in &mut cluster.agents {
        server.configure(json!({ "performance": { "rpc_hold_timeout": "1s" } }));
    }
    cluster.launch().await;
    let leader = cluster.leader("dc1", None).await;
    let server = cluster.agents[leader].client();
    server.kv_put("a", "1").await.unwrap();
    (0..3).filter(|other| *other != leader).for_each(|other| cluster.agents[other].kill());
    assert!(server.get("/v1/kv/a?consistent").await.unwrap().status.is_server_error());
    until(timeouts::CHANGE, "the server knows no leader", async || {
        let response = server.get("/v1/kv/a?stale").await.unwrap();
        let knows_leader = response.header("x-consul-knownleader") != "false";
        if knows_leader { Err(format!("{response:?}")) } else { Ok(()) }
    })
    .await;
    assert!(server.get("/v1/kv/a").await.unwrap().status.is_server_error());
}
