//! Servers that are replaced by others with new names, or removed with force-leave.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use topology::NodeRole;

use crate::cluster::raft_operations::until_votes;

/// Pause between two writes, so that the test leaves time for the servers.
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// `Status` of a member that has left, as in Consul.
const LEFT: u64 = 3;

/// Index of the client agent.
const CLIENT: usize = 3;

/// Index of the server in dc2.
const REMOTE: usize = 4;

fn two_datacenters() -> [DatacenterSpec; 2] {
    [
        DatacenterSpec { dc: "dc1", servers: 3, clients: 1 },
        DatacenterSpec { dc: "dc2", servers: 1, clients: 0 },
    ]
}

/// Waits until an agent reports dc1 as healthy with this number of servers.
async fn until_healthy(client: &Client, servers: usize) {
    let evidence = format!("{servers} of {servers} servers up");
    until(timeouts::LONG, "dc1 is healthy", async || {
        let status = client.json("/v1/federation/status").await;
        let status = status.map_err(|error| format!("{error:#}"))?;
        let mut all = status["Datacenters"].as_array().into_iter().flatten();
        let dc1 = all.find(|it| it["Name"] == "dc1").ok_or("dc1 is missing")?;
        let is_healthy = dc1["Health"] == "healthy" && dc1["Evidence"] == evidence;
        if is_healthy { Ok(()) } else { Err(dc1.to_string()) }
    })
    .await;
}

/// Waits until an agent shows a member with this status; `None` means no such member.
async fn until_member(client: &Client, pool: &str, name: &str, status: Option<u64>) {
    until(timeouts::LONG, &format!("{name} is {status:?}"), async || {
        let found = client.json(&format!("/v1/agent/members{pool}")).await;
        let found = found.map_err(|error| format!("{error:#}"))?;
        let member = found.as_array().into_iter().flatten().find(|it| it["Name"] == name);
        let shown = member.map(|member| member["Status"].as_u64().unwrap());
        if shown == status { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

/// Writes a new key each time until `stop` is set. Returns the number of keys and the errors.
async fn write(client: Client, stop: Arc<AtomicBool>) -> (u32, Vec<String>) {
    let mut count = 0;
    let mut errors = Vec::new();
    while !stop.load(Relaxed) {
        match client.kv_put(&format!("written/{count:06}"), "").await {
            Ok(true) => {}
            other => errors.push(format!("write {count}: {other:?}")),
        }
        count += 1;
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
    (count, errors)
}

/// A write fails if there is no leader for longer than `rpc_hold_timeout` (7 s).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_servers_are_replaced_without_a_failed_or_lost_write() {
    let mut cluster = Cluster::start(&two_datacenters()).await;
    let client = cluster.agents[CLIENT].client();
    let remote = cluster.agents[REMOTE].client();
    let faster = ["operator", "autopilot", "set-config", "-server-stabilization-time=2s"];
    let (code, _, err) = cluster.agents[CLIENT].run(&faster);
    assert_eq!(code, Some(0), "{err}");
    let stop = Arc::new(AtomicBool::new(false));
    let writing = tokio::spawn(write(client.clone(), stop.clone()));
    for index in 0..CLIENT {
        let successor = cluster.add("dc1", NodeRole::Server);
        let fails = index != 1;
        if fails {
            cluster.agents[index].kill();
        }
        cluster.run(successor).await;
        until_votes(&client, &cluster.agents[successor].name, true).await;
        if !fails {
            let (code, _, err) = cluster.agents[index].run(&["leave"]);
            assert_eq!(code, Some(0), "{err}");
            cluster.agents[index].wait_for_exit(timeouts::LONG).await;
        }
        let former = format!("dc1-s{}.dc1", index + 1);
        until_member(&remote, "?wan=1", &former, Some(LEFT)).await;
        until_healthy(&remote, 3).await;
    }
    stop.store(true, Relaxed);
    let (count, errors) = writing.await.unwrap();
    assert_eq!(errors, Vec::<String>::new());
    let keys = client.json("/v1/kv/written?keys").await.unwrap();
    let expected: Vec<String> = (0..count).map(|number| format!("written/{number:06}")).collect();
    assert_eq!(keys, json!(expected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_leave_at_any_agent_removes_a_server_from_both_pools() {
    let mut cluster = Cluster::plan(&two_datacenters());
    for index in 0..3 {
        // Otherwise autopilot would remove the dead server.
        let keeps = json!({ "autopilot": { "cleanup_dead_servers": false } });
        cluster.agents[index].configure(keeps);
    }
    cluster.launch().await;
    let remote = cluster.agents[REMOTE].client();
    let gone = cluster.leader("dc1", None).await;
    cluster.agents[gone].kill();
    let name = cluster.agents[gone].name.clone();
    let in_wan = format!("{name}.dc1");
    let server = (0..3).find(|index| *index != gone).unwrap();

    let (code, _, err) = cluster.agents[CLIENT].run(&["force-leave", &in_wan]);
    assert_eq!(code, Some(0), "{err}");
    for (client, pool, name) in [
        (&cluster.agents[CLIENT].client(), "", &name),
        (&cluster.agents[server].client(), "?wan=1", &in_wan),
        (&remote, "?wan=1", &in_wan),
    ] {
        until_member(client, pool, name, Some(LEFT)).await;
    }
    until_healthy(&remote, 2).await;

    let (code, _, err) = cluster.agents[CLIENT].run(&["force-leave", "-prune", &name]);
    assert_eq!(code, Some(0), "{err}");
    until_member(&cluster.agents[server].client(), "", &name, None).await;
    until_member(&remote, "?wan=1", &in_wan, None).await;

    // After a restart the server is a normal member again.
    cluster.run(gone).await;
    until_healthy(&remote, 3).await;
    cluster.agents[gone].kill();
    until_member(&cluster.agents[server].client(), "?wan=1", &in_wan, Some(4)).await;
    let (code, _, err) = cluster.agents[server].run(&["force-leave", "-prune", &name]);
    assert_eq!(code, Some(0), "{err}");
    until_member(&cluster.agents[server].client(), "", &name, None).await;
    until_member(&remote, "?wan=1", &in_wan, None).await;
    let (code, _, err) = cluster.agents[server].run(&["force-leave", "nobody"]);
    assert_eq!(code, Some(1));
    assert!(err.contains("No node found with name 'nobody'"), "{err}");
    let peers: Value = remote.json("/v1/status/peers?dc=dc1").await.unwrap();
    assert_eq!(peers.as_array().map(Vec::len), Some(2), "{peers}");
}
