//! Detours: to another datacenter through a third one, and to the own leader through another
//! datacenter.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use hyper::StatusCode;
use serde_json::json;
use tests::harness::{
    client::{Client, Response},
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

const PATH_HEADER: &str = "x-causeway-path";

async fn start_federation(specs: &[DatacenterSpec], detours: bool) -> Cluster {
    let mut cluster = Cluster::plan_relayed(specs);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "federation": { "detours": detours } }));
    }
    cluster.launch().await;
    if specs.len() > 2 {
        wait_until_dc3_reports_dc2(&cluster.agents[0].client()).await;
    }
    cluster
}

/// The first report of a datacenter may be from before it has seen the others, which rules out a detour.
async fn wait_until_dc3_reports_dc2(client: &Client) {
    until(timeouts::CHANGE, "dc3 reports that it reaches dc2", async || {
        let status = client.json("/v1/federation/status").await.map_err(|it| format!("{it:#}"))?;
        let rows =
            status["Matrix"].as_array().into_iter().flatten().filter(|it| it["From"] == "dc3");
        let mut cells = rows.flat_map(|row| row["To"].as_array().into_iter().flatten());
        let is_reported = cells.any(|it| it["Datacenter"] == "dc2" && it["Health"] == "healthy");
        if is_reported { Ok(()) } else { Err(status["Matrix"].to_string()) }
    })
    .await;
}

fn three_datacenters() -> [DatacenterSpec; 3] {
    let one = |dc| DatacenterSpec { dc, servers: 1, clients: 0 };
    [DatacenterSpec { dc: "dc1", servers: 1, clients: 1 }, one("dc2"), one("dc3")]
}

fn two_datacenters() -> [DatacenterSpec; 2] {
    [
        DatacenterSpec { dc: "dc1", servers: 3, clients: 0 },
        DatacenterSpec { dc: "dc2", servers: 1, clients: 0 },
    ]
}

fn hosts(cluster: &Cluster, indexes: &[usize]) -> Vec<IpAddr> {
    indexes.iter().map(|index| cluster.agents[*index].host).collect()
}

/// Cuts dc1 from dc2.
fn cut_dc1_from_dc2(cluster: &Cluster) {
    let dc1 = [cluster.servers("dc1"), cluster.clients("dc1")].concat();
    let dc1 = hosts(cluster, &dc1);
    let dc2 = hosts(cluster, &cluster.servers("dc2"));
    cluster.relay.as_ref().unwrap().cut(&dc1, &dc2);
}

/// Returns the health of a datacenter as reported by a server.
async fn health(client: &Client, dc: &str) -> Result<String, String> {
    let info = client.json("/v1/agent/self").await.map_err(|error| format!("{error:#}"))?;
    Ok(info["Stats"]["wan"][format!("{dc}_health")].as_str().unwrap_or_default().to_owned())
}

async fn wait_until_lost(client: &Client, dc: &str) {
    until(timeouts::RECOVERY, "the loss is detected", async || match health(client, dc).await? {
        health if health.starts_with("lost") => Ok(()),
        health => Err(health),
    })
    .await;
}

async fn wait_for_direct_path(client: &Client) {
    until(timeouts::RECOVERY, "requests take the direct path", async || {
        let read = client.get("/v1/kv/before?dc=dc2").await.map_err(|error| error.to_string())?;
        match read.header(PATH_HEADER) {
            "dc1, dc2" => Ok(()),
            path => Err(path.to_owned()),
        }
    })
    .await;
}

/// Sends a PUT that must succeed without a retry.
async fn put(client: &Client, path: &str, value: &str) -> Response {
    let response = client.put(path, value.to_owned()).await.unwrap();
    response.ok().unwrap();
    assert_eq!(response.text().trim(), "true", "{path}");
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_datacenters_communicate_through_a_third() {
    let cluster = start_federation(&three_datacenters(), true).await;
    let [server, agent] = [&cluster.agents[0], &cluster.agents[1]];
    let clients = [
        server.client().with_timeout(timeouts::ANSWER),
        agent.client().with_timeout(timeouts::ANSWER),
    ];
    for client in &clients {
        let direct = put(client, "/v1/kv/before?dc=dc2", "yes").await;
        assert_eq!(direct.header(PATH_HEADER), "dc1, dc2");
        let home = put(client, "/v1/kv/before", "yes").await;
        assert_eq!(home.header(PATH_HEADER), "", "a local request has no path");
    }
    cut_dc1_from_dc2(&cluster);

    // Before and after the loss is detected.
    for detected in [false, true] {
        if detected {
            wait_until_lost(&clients[0], "dc2").await;
        }
        for client in &clients {
            let path = format!("/v1/kv/during-{detected}?dc=dc2");
            let written = put(client, &path, "yes").await;
            assert_eq!(written.header(PATH_HEADER), "dc1, dc3, dc2");
            for consistency in ["", "&consistent", "&stale"] {
                let read = client.get(&format!("{path}{consistency}&raw")).await.unwrap();
                assert_eq!(
                    (read.text().as_str(), read.header(PATH_HEADER)),
                    ("yes", "dc1, dc3, dc2")
                );
            }
            let index = client.get(&path).await.unwrap().index();
            let blocking = format!("{path}&index={index}&wait=60s");
            let (changed, _) = tokio::join!(client.get(&blocking), put(client, &path, "more"));
            assert!(changed.unwrap().index() > index, "the blocking query did not wait in dc2");
        }
    }
    let remote = cluster.agents[2].client().kv_get("during-true").await.unwrap();
    assert_eq!(remote.expect("an acknowledged write").value, "more");

    cluster.relay.as_ref().unwrap().heal();
    wait_for_direct_path(&clients[0]).await;
}

/// Each write creates a key with a check-and-set. If a retry over another route applied a write twice,
/// the second application would fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_retried_over_another_route_are_applied_once() {
    let cluster = start_federation(&three_datacenters(), true).await;
    let agent = cluster.agents[1].client().with_timeout(timeouts::ANSWER);
    let relay = cluster.relay.as_ref().unwrap();
    let dc1 = cluster.agents[cluster.servers("dc1")[0]].host;
    let dc2 = cluster.agents[cluster.servers("dc2")[0]].host;
    put(&agent, "/v1/kv/before?dc=dc2", "yes").await;

    // Only one direction is cut, so dc2 applies the write whose answer is lost.
    for (lost, direction) in [("answer", (dc2, dc1)), ("request", (dc1, dc2))] {
        wait_for_direct_path(&agent).await;
        relay.set_cuts(&BTreeSet::from([direction]), Duration::ZERO);

        let written = put(&agent, &format!("/v1/kv/lost-{lost}?dc=dc2&cas=0"), "once").await;
        assert_eq!(written.header(PATH_HEADER), "dc1, dc3, dc2", "the {lost} was lost");
        relay.heal();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_detours_unreachable_datacenter_is_an_error() {
    let cluster = start_federation(&three_datacenters(), false).await;
    let client = cluster.agents[0].client().with_timeout(timeouts::ANSWER);
    cut_dc1_from_dc2(&cluster);
    wait_until_lost(&client, "dc2").await;
    for path in ["/v1/kv/a?dc=dc2", "/v1/kv/a?dc=dc2&stale"] {
        let response = client.get(path).await.unwrap();
        assert_eq!(response.status, StatusCode::INTERNAL_SERVER_ERROR);
        let text = response.text();
        assert!(text.contains("Remote DC has no server currently reachable"), "{text}");
    }
    put(&client, "/v1/kv/a?dc=dc3", "dc3 is reachable").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_cut_from_its_leader_reaches_it_through_another_datacenter() {
    let mut cluster = start_federation(&two_datacenters(), true).await;
    let leader = cluster.leader("dc1", None).await;
    let others: Vec<usize> =
        cluster.servers("dc1").into_iter().filter(|it| *it != leader).collect();
    let isolated_server = others[0];
    // First cut the server from the leader, then from all others.
    for peers in [vec![leader], vec![leader, others[1]]] {
        let some = hosts(&cluster, &[isolated_server]);
        let remaining = hosts(&cluster, &peers);
        cluster.relay.as_ref().unwrap().cut(&some, &remaining);
        let client = cluster.agents[isolated_server].client().with_timeout(timeouts::ANSWER);
        let round = peers.len();
        let key = format!("/v1/kv/round-{round}");
        let written = until(timeouts::RECOVERY, "writes work again", async || {
            let response = client.put(&key, "yes").await.map_err(|error| format!("{error:#}"))?;
            response.ok().map_err(|error| format!("{error:#}"))?;
            // The first writes may still reach the leader directly.
            let path = response.header(PATH_HEADER).to_owned();
            if path == "dc1, dc2, dc1" { Ok(response) } else { Err(path) }
        })
        .await;
        assert_eq!(written.text().trim(), "true");
        let remote = cluster.agents[leader].client();
        assert_eq!(remote.get(&format!("{key}?raw")).await.unwrap().text(), "yes");
        put(&remote, &key, "newer").await;
        for consistency in ["", "?consistent"] {
            let read = client.get(&format!("{key}{consistency}")).await.unwrap();
            read.ok().unwrap();
            assert_eq!(read.header(PATH_HEADER), "dc1, dc2, dc1");
            assert_eq!(read.header("x-consul-knownleader"), "true");
            let entry = client.kv_get(&format!("round-{round}{consistency}")).await.unwrap();
            assert_eq!(entry.expect("an acknowledged write").value, "newer");
        }
        // If a check-and-set were applied twice, the second one would fail.
        for number in 0..20 {
            let path = format!("/v1/kv/once-{round}-{number}?cas=0");
            put(&client, &path, "yes").await;
        }
        let stale = client.get(&format!("{key}?stale")).await.unwrap();
        assert_eq!(stale.header(PATH_HEADER), "", "stale reads are local");
        assert_eq!(stale.header("x-consul-knownleader"), "false");
    }
    cluster.relay.as_ref().unwrap().heal();
    let client = cluster.agents[isolated_server].client();
    until(timeouts::RECOVERY, "the leader is reachable again", async || {
        let read = client.get("/v1/kv/round-1").await.map_err(|error| error.to_string())?;
        if read.header(PATH_HEADER).is_empty() {
            Ok(())
        } else {
            Err(read.header(PATH_HEADER).to_owned())
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_server_without_detour_fails_writes_immediately() {
    for detours in [true, false] {
        let mut cluster = Cluster::plan_relayed(&two_datacenters());
        for agent in &mut cluster.agents {
            agent.configure(json!({ "federation": { "detours": detours } }));
        }
        cluster.launch().await;
        let leader = cluster.leader("dc1", None).await;
        let servers = cluster.servers("dc1");
        let isolated = *servers.iter().find(|index| **index != leader).unwrap();
        let remaining: Vec<usize> =
            servers.iter().copied().filter(|index| *index != isolated).collect();
        if detours {
            remaining.iter().for_each(|index| cluster.agents[*index].kill());
        } else {
            let some = hosts(&cluster, &[isolated]);
            let remaining = hosts(&cluster, &remaining);
            cluster.relay.as_ref().unwrap().cut(&some, &remaining);
        }
        let client = cluster.agents[isolated].client().with_timeout(timeouts::IMMEDIATE);
        until(timeouts::RECOVERY, "writes fail without waiting for a leader", async || {
            let response = client.put("/v1/kv/a", "no").await.map_err(|error| error.to_string())?;
            assert_ne!(response.status, StatusCode::OK, "{}", response.text());
            assert!(response.text().contains("No cluster leader"), "{}", response.text());
            Ok(())
        })
        .await;
    }
}
