//! A datacenter whose servers stand in three sites, and clients in another one.

use std::net::SocketAddr;

use serde_json::json;
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use topology::NodeRole;

/// The server of dc1. Those of `global` come first.
const LOCAL: usize = 3;

async fn start() -> Cluster {
    let spec = |dc, servers| DatacenterSpec { dc, servers, clients: 0 };
    let mut cluster = Cluster::plan(&[spec("global", 3), spec("dc1", 1)]);
    for (server, site) in cluster.agents.iter_mut().zip(["dc1", "dc2", "office"]) {
        server.configure(json!({ "site": site, "performance": { "leave_drain_time": "0s" } }));
    }
    cluster.agents[LOCAL].configure(json!({
        "ports": { "remote_http": 8510 },
        "http_config": { "remote_datacenter": "global" },
    }));
    cluster.launch().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_second_listener_serves_keys_and_sessions_of_global_and_a_site_keeps_its_last_voter() {
    let mut cluster = start().await;
    let local = cluster.agents[LOCAL].client();
    let remote = Client::new(SocketAddr::new(cluster.agents[LOCAL].http_addr().ip(), 8510));
    let session = remote.put("/v1/session/create", r#"{"TTL": "60s"}"#).await.unwrap().text();
    let session = session.split('"').nth(3).unwrap();
    assert!(remote.kv_put(&format!("lock?acquire={session}"), "held").await.unwrap());
    assert!(local.kv_get("lock").await.unwrap().is_none());
    assert!(remote.kv_get("lock?dc=dc1").await.unwrap().is_none());
    assert_eq!(local.json("/v1/kv/lock?dc=global").await.unwrap()[0]["Session"], session);
    assert_eq!(remote.json("/v1/catalog/nodes").await.unwrap()[0]["Datacenter"], "dc1");

    let (_, _, error) = cluster.agents[LOCAL].run(&["federation", "ready", "office"]);
    assert!(error.contains("`causeway federation ready global` tells"), "{error}");
    // The servers report the voters that they reach with their next heartbeat.
    until(timeouts::CHANGE, "global would survive the loss of dc1", async || {
        let (code, _, error) = cluster.agents[LOCAL].run(&["failover", "explain", "-lose=dc1"]);
        (code == Some(0) && !error.contains("no majority")).then_some(()).ok_or(error)
    })
    .await;
    let (code, _, error) = cluster.agents[2].run(&["leave"]);
    assert!(code == Some(1) && error.contains("no automatic failover is possible"), "{error}");
    let (_, peers, _) = cluster.agents[2].run(&["operator", "raft", "list-peers"]);
    assert!(peers.contains("office"), "{peers}");

    let (code, _, error) = cluster.agents[2].run(&["leave", "-force"]);
    assert_eq!(code, Some(0), "{error}");
    assert!(cluster.agents[2].wait_for_exit(timeouts::RECOVERY).await.success());
    let leader = cluster.leader("global", Some(2)).await;
    let (_, status, _) = cluster.agents[leader].run(&["federation", "status"]);
    assert!(status.contains("has 1 of 2 voters"), "{status}");
    let (_, _, error) = cluster.agents[leader].run(&["failover", "explain", "-lose=dc1"]);
    assert!(error.contains("The servers of global have no majority then"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_says_why_servers_in_two_sites_wait() {
    let mut cluster = Cluster::plan(&[DatacenterSpec { dc: "global", servers: 3, clients: 0 }]);
    for (index, site) in ["a", "a", "b"].into_iter().enumerate() {
        cluster.agents[index].configure(json!({ "site": site }));
        cluster.run(index).await;
    }
    until(timeouts::CHANGE, "the status names the sites", async || {
        let (_, status, error) = cluster.agents[0].run(&["federation", "status"]);
        status.contains("only stand in a and b").then_some(()).ok_or(status + &error)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_without_a_site_is_named_and_leaves_without_an_alarm() {
    let mut cluster = Cluster::plan(&[DatacenterSpec { dc: "global", servers: 3, clients: 0 }]);
    for (index, site) in ["a", "b", "c"].into_iter().enumerate() {
        cluster.agents[index].configure(json!({ "site": site }));
        cluster.run(index).await;
    }
    let leader = cluster.leader("global", None).await;
    let new = cluster.add("global", NodeRole::Server);
    // It runs for long enough after its removal to miss the leader.
    cluster.agents[new].configure(json!({ "performance": { "leave_drain_time": "3s" } }));
    cluster.run(new).await;
    cluster.agents[leader].wait_for_log("cannot become a voter, because it has no site").await;
    until(timeouts::CHANGE, "list-peers says why it does not vote", async || {
        let (_, peers, error) = cluster.agents[new].run(&["operator", "raft", "list-peers"]);
        peers.contains("cannot vote: set site").then_some(()).ok_or(peers + &error)
    })
    .await;

    let start = cluster.agents[new].full_log().len();
    let (code, _, error) = cluster.agents[new].run(&["leave"]);
    assert_eq!(code, Some(0), "{error}");
    assert!(cluster.agents[new].wait_for_exit(timeouts::RECOVERY).await.success());
    let log = cluster.agents[new].full_log();
    assert!(!log[start..].contains("has no leader"), "{log}");
}
