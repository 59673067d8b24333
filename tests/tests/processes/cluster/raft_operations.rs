//! Changes of the Raft cluster by operators: restarts, leadership transfer, removal of servers, read
//! replicas, and recovery from the loss of the quorum.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use serde_json::{Value, json};
use tests::harness::{client::Client, cluster::Cluster, timeouts, until};
use topology::NodeRole;

use crate::dc1;

/// The client agent of [`dc1`] with three servers.
const CLIENT: usize = 3;

/// Writes keys until `stop` is set. Returns the number of attempts and the errors.
async fn write(client: Client, stop: Arc<AtomicBool>) -> (u32, Vec<String>) {
    let mut count = 0;
    let mut errors = Vec::new();
    while !stop.load(Relaxed) {
        count += 1;
        match client.kv_put("counter", &count.to_string()).await {
            Ok(true) => {}
            other => errors.push(format!("write {count}: {other:?}")),
        }
    }
    (count, errors)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn planned_restarts_of_the_leader_fail_no_write() {
    let mut cluster = Cluster::start(&dc1(3, 1)).await;
    let stop = Arc::new(AtomicBool::new(false));
    let writing = tokio::spawn(write(cluster.agents[CLIENT].client(), stop.clone()));
    for _ in 0..3 {
        let leader = cluster.leader("dc1", None).await;
        cluster.agents[leader].signal("TERM");
        let status = cluster.agents[leader].wait_for_exit(timeouts::RECOVERY).await;
        assert!(status.success(), "{status}");
        let log = cluster.agents[leader].full_log();
        assert!(log.contains("leadership transferred"), "{log}");
        cluster.leader("dc1", Some(leader)).await;
        cluster.run(leader).await;
        cluster.ready().await;
    }
    stop.store(true, Relaxed);
    let (count, errors) = writing.await.unwrap();
    assert_eq!(errors, Vec::<String>::new());
    let stored = cluster.agents[CLIENT].client().kv_get("counter").await.unwrap().unwrap();
    assert_eq!(stored.value, count.to_string());
}

/// Returns the servers of the Raft configuration as JSON.
async fn servers(client: &Client) -> Vec<Value> {
    let found = client.json("/v1/operator/raft/configuration").await.unwrap();
    found["Servers"].as_array().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_transfer_leadership_and_remove_servers() {
    let mut cluster = Cluster::start(&dc1(3, 1)).await;
    let run = |cluster: &Cluster, args: &str| {
        let args: Vec<&str> = ["operator", "raft"].into_iter().chain(args.split(' ')).collect();
        cluster.agents[CLIENT].run(&args)
    };
    let client = cluster.agents[CLIENT].client();
    let next = servers(&client).await.into_iter().find(|server| server["Leader"] == false).unwrap();
    let transfer = format!("transfer-leader -id={}", next["ID"].as_str().unwrap());
    let (code, out, err) = run(&cluster, &transfer);
    assert_eq!((code, out.as_str(), err.as_str()), (Some(0), "Success\n", ""));
    let leader = cluster.leader("dc1", None).await;
    assert_eq!(cluster.agents[leader].name, next["Node"]);
    let (code, _, err) = run(&cluster, &transfer);
    assert!(code == Some(1) && err.contains("cannot transfer leadership to itself"), "{err}");
    let answer = client.put("/v1/operator/raft/transfer-leader", "").await.unwrap();
    assert_eq!(answer.text(), r#"{"Success":true}"#);
    let leader = cluster.leader("dc1", None).await;
    assert_ne!(cluster.agents[leader].name, next["Node"]);

    let (code, _, err) = run(&cluster, "remove-peer -address=10.9.9.9:8300");
    let expected = "address \"10.9.9.9:8300\" was not found in the Raft configuration";
    assert!(code == Some(1) && err.contains(expected), "{err}");
    // The leader can be removed, too.
    let removed = &cluster.agents[leader].name.clone();
    let address = format!("{}:8300", cluster.agents[leader].host);
    let (code, out, err) = run(&cluster, &format!("remove-peer -address={address}"));
    let expected = format!("Removed peer with address \"{address}\"\n");
    assert_eq!((code, out, err.as_str()), (Some(0), expected, ""));
    let is_member =
        async || servers(&client).await.iter().any(|server| server["Node"] == **removed);
    assert!(!is_member().await);
    assert!(client.kv_put("after", "1").await.unwrap());
    // A new leader adds a server again that is still running.
    assert_eq!(run(&cluster, "transfer-leader").0, Some(0));
    until(timeouts::RECOVERY, "the server is a member again", async || {
        if is_member().await { Ok(()) } else { Err(format!("{removed} is missing")) }
    })
    .await;
    assert!(client.kv_put("after", "2").await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_server_continues_alone_with_peers_json() {
    let mut cluster = Cluster::start(&dc1(3, 1)).await;
    let client = cluster.agents[CLIENT].client();
    assert!(client.kv_put("kept", "safe").await.unwrap());
    let last = cluster.leader("dc1", None).await;
    let listed = servers(&client).await.into_iter().find(|server| server["Leader"] == true);
    let id = listed.unwrap()["ID"].clone();
    for index in 0..CLIENT {
        cluster.agents[index].kill();
    }
    let file = cluster.agents[last].data_dir().join("raft/peers.json");
    fs::write(&file, "[]").unwrap();
    cluster.spawn(last);
    let status = cluster.agents[last].wait_for_exit(timeouts::RECOVERY).await;
    let log = cluster.agents[last].log_tail();
    assert!(!status.success() && log.contains("does not contain this server"), "{log}");

    let address = format!("{}:8300", cluster.agents[last].host);
    fs::write(&file, json!([{ "id": id, "address": address }]).to_string()).unwrap();
    cluster.run(last).await;
    until(timeouts::RECOVERY, "the last server accepts writes", async || {
        client.kv_put("after", "1").await.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
    assert_eq!(client.kv_get("kept").await.unwrap().unwrap().value, "safe");
    assert!(!file.exists());
    let successor = cluster.add("dc1", NodeRole::Server);
    cluster.run(successor).await;
    let name = cluster.agents[successor].name.clone();
    until(timeouts::RECOVERY, "a new server joins", async || {
        let members = servers(&client).await;
        let has_joined = members.len() == 2 && members.iter().any(|it| it["Node"] == *name);
        if has_joined { Ok(()) } else { Err(format!("{members:?}")) }
    })
    .await;
}

/// Waits until a server votes, or until it is a member that does not.
pub(crate) async fn until_votes(client: &Client, name: &str, votes: bool) {
    until(timeouts::RECOVERY, &format!("{name} votes: {votes}"), async || {
        // There may be no leader yet.
        let found = client.json("/v1/operator/raft/configuration").await;
        let found = found.map_err(|error| format!("{error:#}"))?;
        let mut members = found["Servers"].as_array().into_iter().flatten();
        let is_found = members.any(|it| it["Node"] == *name && it["Voter"] == votes);
        if is_found { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_replica_answers_stale_reads_and_never_votes() {
    const REPLICA: usize = 2;
    let mut cluster = Cluster::plan(&dc1(3, 0));
    for index in 0..=REPLICA {
        let autopilot = json!({ "server_stabilization_time": "1s" });
        cluster.agents[index].configure(json!({ "bootstrap_expect": 2, "autopilot": autopilot }));
    }
    cluster.agents[REPLICA].configure(json!({ "read_replica": true }));
    for index in 0..=REPLICA {
        cluster.spawn(index);
    }
    for agent in &mut cluster.agents {
        agent.wait_for_http().await;
    }
    let client = cluster.agents[0].client();
    let name = cluster.agents[REPLICA].name.clone();
    until(timeouts::RECOVERY, "there is a leader", async || {
        client.kv_put("key", "1").await.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
    until_votes(&client, &name, false).await;
    let replica = cluster.agents[REPLICA].client();
    until(timeouts::RECOVERY, "the replica has the key", async || {
        let found = replica.json("/v1/kv/key?stale").await;
        found.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
    let health = async |status: u16| {
        until(timeouts::RECOVERY, &format!("health has status {status}"), async || {
            let found = client.get("/v1/operator/autopilot/health").await;
            let found = found.map_err(|error| format!("{error:#}"))?;
            if found.status == status { Ok(()) } else { Err(found.text()) }
        })
        .await;
    };
    health(200).await;
    until(timeouts::RECOVERY, "autopilot knows the replica", async || {
        let (_, out, err) = cluster.agents[REPLICA].run(&["operator", "autopilot", "state"]);
        let is_known = out.contains("Node Type:       read-replica");
        if is_known { Ok(()) } else { Err(out + &err) }
    })
    .await;
    until(timeouts::RECOVERY, "the status counts two voters", async || {
        let (_, out, err) = cluster.agents[0].run(&["status"]);
        if out.contains("cannot tolerate a server failure") { Ok(()) } else { Err(out + &err) }
    })
    .await;

    for votes in [true, false] {
        cluster.agents[REPLICA].kill();
        health(429).await;
        cluster.agents[REPLICA].configure(json!({ "read_replica": !votes }));
        cluster.run(REPLICA).await;
        until_votes(&client, &name, votes).await;
    }
    let run = |args: &str| cluster.agents[0].run(&args.split(' ').collect::<Vec<_>>());
    let (code, out, err) = run("operator autopilot set-config -max-trailing-logs=500");
    assert_eq!((code, out.as_str(), err.as_str()), (Some(0), "Configuration updated!\n", ""));
    let (_, out, _) = run("operator autopilot get-config");
    let expected = "MaxTrailingLogs = 500\nMinQuorum = 0\nServerStabilizationTime = 1s\n";
    assert!(out.contains(expected), "{out}");
    let (_, out, err) = run("operator usage instances -all-datacenters");
    assert!(out.starts_with("Billable Service Instances Total: 0\ndc1 "), "{out}{err}");
}
