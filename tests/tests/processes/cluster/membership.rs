//! Servers that join later, fail or leave.

use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, client::Client, cluster::Cluster, timeouts, until};
use topology::NodeRole;

use crate::dc1;

async fn voters(client: &Client) -> Result<Vec<String>, String> {
    let found = client.json("/v1/operator/raft/configuration").await;
    let found = found.map_err(|error| format!("{error:#}"))?;
    let servers = found["Servers"].as_array().ok_or_else(|| found.to_string())?;
    let votes = servers.iter().filter(|server| server["Voter"] == true);
    let mut names: Vec<String> =
        votes.filter_map(|server| server["Node"].as_str().map(str::to_owned)).collect();
    names.sort();
    Ok(names)
}

async fn until_voters(client: &Client, expected: &[&str]) {
    until(timeouts::LONG, &format!("{expected:?} vote"), async || match voters(client).await? {
        found if found == expected => Ok(()),
        found => Err(format!("the voters are {found:?}")),
    })
    .await;
}

fn member_status(members: &Value, name: &str) -> Option<u64> {
    let all = members.as_array()?;
    all.iter().find(|member| member["Name"] == name)?["Status"].as_u64()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_server_becomes_voter_and_dead_server_is_removed() {
    let mut cluster = Cluster::start(&dc1(3, 0)).await;
    let client = cluster.agents[0].client();
    for number in 0..20 {
        assert!(client.kv_put(&format!("k/{number}"), "v").await.unwrap());
    }
    let fourth = cluster.add("dc1", NodeRole::Server);
    cluster.run(fourth).await;
    until_voters(&client, &["dc1-s1", "dc1-s2", "dc1-s3", "dc1-s4"]).await;
    let stale = cluster.agents[fourth].client();
    until(timeouts::LONG, "the new server has all data", async || {
        match stale.kv_get("k/19?stale").await {
            Ok(Some(_)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;

    cluster.agents[fourth].kill();
    until_voters(&client, &["dc1-s1", "dc1-s2", "dc1-s3"]).await;
    assert!(client.kv_put("after", "v").await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_quorum_no_server_is_removed() {
    let mut cluster = Cluster::start(&dc1(3, 0)).await;
    assert!(cluster.agents[0].client().kv_put("kept", "1").await.unwrap());
    cluster.agents[1].kill();
    cluster.agents[2].kill();
    let remaining = cluster.agents[0].client();
    until(timeouts::LONG, "the remaining server has detected both failures", async || {
        let members =
            remaining.json("/v1/agent/members").await.map_err(|error| error.to_string())?;
        match (member_status(&members, "dc1-s2"), member_status(&members, "dc1-s3")) {
            (Some(4), Some(4)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert!(remaining.kv_put("kept", "2").await.is_err(), "a write succeeded without a quorum");
    cluster.launch().await;
    until_voters(&remaining, &["dc1-s1", "dc1-s2", "dc1-s3"]).await;
    let kept = cluster.agents[2].client().kv_get("kept").await.unwrap();
    assert!(kept.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_shown_as_left_or_failed() {
    let mut cluster = Cluster::start(&dc1(1, 2)).await;
    let client = cluster.agents[0].client();
    let response = cluster.agents[1].client().put("/v1/agent/leave", "").await.unwrap();
    response.ok().unwrap();
    cluster.agents[1].wait_for_exit(timeouts::ANSWER).await;
    cluster.agents[2].kill();
    until(timeouts::LONG, "one client has left and one has failed", async || {
        let members = client.json("/v1/agent/members").await.map_err(|error| error.to_string())?;
        match (member_status(&members, "dc1-c1"), member_status(&members, "dc1-c2")) {
            (Some(3), Some(4)) => Ok(()),
            other => Err(format!("{other:?}: {members}")),
        }
    })
    .await;
}

/// Returns the address of a node and the IDs of its services, as in the catalog.
async fn registration(client: &Client, node: &str) -> Result<(Value, Vec<String>), String> {
    let found = client.json(&format!("/v1/catalog/node/{node}")).await;
    let found = found.map_err(|error| format!("{error:#}"))?;
    let services = found["Services"].as_object().into_iter().flatten();
    Ok((found["Node"]["Address"].clone(), services.map(|(id, _)| id.clone()).collect()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cloned_machine_is_rejected_and_logs_the_reason() {
    let mut cluster = Cluster::start(&dc1(1, 1)).await;
    let server = cluster.agents[0].client();
    let body = json!({ "Name": "web", "Port": 80 }).to_string();
    cluster.agents[1].client().put("/v1/agent/service/register", body).await.unwrap().ok().unwrap();
    let first = cluster.agents[1].host.to_string();
    let expected = (json!(first), vec!["web".to_owned()]);
    until(timeouts::LONG, "the service is registered", async || {
        match registration(&server, "dc1-c1").await? {
            found if found == expected => Ok(()),
            found => Err(format!("{found:?}")),
        }
    })
    .await;

    let id = std::fs::read_to_string(cluster.agents[1].data_dir().join("node-id")).unwrap();
    let tls = cluster.agents[1].config["tls"].clone();
    let same_name = cluster.add("dc1", NodeRole::Client);
    cluster.agents[same_name].configure(json!({ "node_name": "dc1-c1", "tls": tls }));
    let same_id = cluster.add("dc1", NodeRole::Client);
    cluster.agents[same_id].configure(json!({ "node_id": id.trim() }));
    for (index, reason) in [(same_name, "has the same name"), (same_id, "has the same node ID")] {
        cluster.run(index).await;
        let clone = &cluster.agents[index];
        until(timeouts::LONG, "both sides log the reason", async || {
            let (_, info, _) = clone.run(&["info"]);
            let texts = [info, clone.full_log(), cluster.agents[0].full_log()];
            match texts.iter().find(|text| !text.contains(reason)) {
                None => Ok(()),
                Some(text) => Err(text.clone()),
            }
        })
        .await;
        assert_eq!(registration(&server, "dc1-c1").await, Ok(expected.clone()));
        let members = server.json("/v1/agent/members").await.unwrap();
        assert_eq!(members.as_array().map(Vec::len), Some(2), "{members}");
    }

    cluster.agents[1].kill();
    let second = cluster.agents[same_name].host.to_string();
    until(
        timeouts::LONG,
        "the second agent takes over the name after the first one has failed",
        async || match registration(&server, "dc1-c1").await? {
            (address, _) if address == json!(second) => Ok(()),
            found => Err(format!("{found:?}")),
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cloned_server_does_not_join_raft() {
    let mut cluster = Cluster::start(&dc1(3, 0)).await;
    let client = cluster.agents[0].client();
    let id = std::fs::read_to_string(cluster.agents[1].data_dir().join("node-id")).unwrap();
    let clone = cluster.add("dc1", NodeRole::Server);
    cluster.agents[clone].configure(json!({ "node_id": id.trim() }));
    cluster.run(clone).await;
    until(timeouts::LONG, "info shows the reason", async || {
        let (_, info, _) = cluster.agents[clone].run(&["info"]);
        if info.contains("join_error = rejected by the servers") { Ok(()) } else { Err(info) }
    })
    .await;
    assert_eq!(voters(&client).await, Ok(["dc1-s1", "dc1-s2", "dc1-s3"].map(str::to_owned).into()));
    let peers = client.json("/v1/operator/raft/configuration").await.unwrap();
    let host = cluster.agents[clone].host.to_string();
    assert!(!peers.to_string().contains(&host), "{peers}");
    assert!(client.kv_put("after", "v").await.unwrap());
}

/// Port of the segment `alpha` on servers.
const ALPHA_PORT: u16 = 8303;

/// Returns the names and segments that `members` prints.
fn listed(agent: &AgentProcess, args: &[&str]) -> Vec<(String, String)> {
    let (_, out, _) = agent.run(&[&["members"], args].concat());
    let rows = out.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>());
    let mut found: Vec<_> =
        rows.map(|row| (row[0].to_owned(), row[row.len() - 1].to_owned())).collect();
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_different_segments_share_the_catalog_but_no_gossip() {
    let mut cluster = Cluster::plan(&dc1(1, 1));
    let segments = json!([{ "name": "alpha", "port": ALPHA_PORT }]);
    cluster.agents[0].configure(json!({ "segments": segments }));
    cluster.launch().await;
    let segmented = cluster.add("dc1", NodeRole::Client);
    let join = format!("{}:{ALPHA_PORT}", cluster.agents[0].host);
    cluster.agents[segmented].configure(json!({ "segment": "alpha", "retry_join": [join] }));
    cluster.run(segmented).await;

    let [server, default, alpha] = &cluster.agents[..] else { panic!() };
    let row = |name: &str, segment: &str| (name.to_owned(), segment.to_owned());
    let clients = [row("dc1-c1", "<default>"), row("dc1-c2", "alpha")];
    let all = [&clients[..], &[row("dc1-s1", "<all>")]].concat();
    let in_default = vec![clients[0].clone(), row("dc1-s1", "<all>")];
    let in_alpha = vec![clients[1].clone(), row("dc1-s1", "alpha")];
    for (agent, args, expected) in [
        (server, &[][..], &all),
        (server, &["-segment=alpha"], &in_alpha),
        (default, &[], &in_default),
        (alpha, &[], &in_alpha),
    ] {
        until(timeouts::LONG, "the agent lists its members", async || match listed(agent, args) {
            found if found == *expected => Ok(()),
            found => Err(format!("{found:?} instead of {expected:?}")),
        })
        .await;
    }

    let client = default.client();
    assert_eq!(client.json("/v1/operator/segment").await.unwrap(), json!(["", "alpha"]));
    until(timeouts::LONG, "the catalog has the client of the other segment", async || {
        let found = client.json("/v1/health/node/dc1-c2").await.map_err(|it| format!("{it:#}"))?;
        let node = client.json("/v1/catalog/node/dc1-c2").await.map_err(|it| format!("{it:#}"))?;
        let segment = &node["Node"]["Meta"]["consul-network-segment"];
        let is_healthy = found[0]["Status"] == "passing" && *segment == "alpha";
        if is_healthy { Ok(()) } else { Err(format!("{found} {node}")) }
    })
    .await;
    let (code, _, error) = default.run(&["event", "-name=deploy"]);
    assert_eq!(code, Some(0), "{error}");
    until(timeouts::LONG, "the event reaches the other segment", async || {
        let events = alpha.client().json("/v1/event/list?name=deploy").await;
        let events = events.map_err(|error| format!("{error:#}"))?;
        if events.as_array().map(Vec::len) == Some(1) { Ok(()) } else { Err(events.to_string()) }
    })
    .await;
}
