//! New servers do not create a second cluster of their datacenter.

use std::fs;

use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, client::Client, cluster::Cluster, timeouts, until};

use crate::{cluster::raft_operations::until_votes, dc1};

/// Index of the client agent.
const CLIENT: usize = 3;

fn delete_data(agent: &mut AgentProcess) {
    agent.kill();
    fs::remove_dir_all(agent.data_dir()).unwrap();
}

/// Replaces the gossip key while the configuration of all agents keeps the old one.
fn rotate_gossip_key(cluster: &Cluster) {
    let agent = &cluster.agents[CLIENT];
    let old = agent.config["encrypt"].as_str().unwrap();
    let new = agent.run(&["keygen"]).1;
    let new = new.trim();
    for step in [format!("-install={new}"), format!("-use={new}"), format!("-remove={old}")] {
        let (code, _, err) = agent.run(&["keyring", "-local-only", &step]);
        assert_eq!(code, Some(0), "{step}: {err}");
    }
}

async fn write(client: &Client, value: &str) {
    until(timeouts::CHANGE, "the datacenter accepts writes", async || {
        client.kv_put("key", value).await.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_servers_with_an_outdated_key_wait_for_the_existing_cluster() {
    let mut cluster = Cluster::start(&dc1(3, 1)).await;
    let client = cluster.agents[CLIENT].client();
    write(&client, "first").await;
    rotate_gossip_key(&cluster);
    for index in [1, 2] {
        delete_data(&mut cluster.agents[index]);
        // They could create a cluster without the first server.
        cluster.agents[index].configure(json!({ "bootstrap_expect": 2 }));
    }
    for index in [1, 2] {
        cluster.run(index).await;
    }
    until(timeouts::RECOVERY, "a new server names the existing cluster", async || {
        let log = cluster.agents[1].full_log() + &cluster.agents[2].full_log();
        let first = format!("dc1-s1 at {}:8300", cluster.agents[0].host);
        let names_it = |line: &str| line.contains("already has a cluster") && line.contains(&first);
        if log.lines().any(names_it) { Ok(()) } else { Err(log) }
    })
    .await;

    // As documented for a lost majority.
    let first = &mut cluster.agents[0];
    let id = fs::read_to_string(first.data_dir().join("node-id")).unwrap();
    first.kill();
    let peers = json!([{ "id": id.trim(), "address": format!("{}:8300", first.host) }]);
    fs::write(first.data_dir().join("raft/peers.json"), peers.to_string()).unwrap();
    cluster.run(0).await;
    for name in ["dc1-s2", "dc1-s3"] {
        until_votes(&client, name, true).await;
    }
    assert_eq!(client.kv_get("key").await.unwrap().unwrap().value, "first");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_cluster_is_replaced_although_the_configured_key_is_outdated() {
    let mut cluster = Cluster::start(&dc1(3, 1)).await;
    let client = cluster.agents[CLIENT].client();
    write(&client, "first").await;
    // The client agent has the new key, and the new servers have the old one.
    rotate_gossip_key(&cluster);
    for index in 0..CLIENT {
        delete_data(&mut cluster.agents[index]);
    }
    for index in 0..CLIENT {
        cluster.run(index).await;
    }
    until(timeouts::LONG, "the client agent is in the new cluster", async || {
        let checks = client.json("/v1/health/node/dc1-c1").await;
        let checks = checks.map_err(|error| format!("{error:#}"))?;
        let is_passing =
            |check: &Value| check["CheckID"] == "serfHealth" && check["Status"] == "passing";
        let found = checks.as_array().into_iter().flatten().any(is_passing);
        if found { Ok(()) } else { Err(checks.to_string()) }
    })
    .await;
    client.put("/v1/operator/accept/empty-state", "").await.unwrap().ok().unwrap();
    assert!(client.kv_get("key").await.unwrap().is_none());
}
