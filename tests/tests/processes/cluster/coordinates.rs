//! Network coordinates: measured by agents, stored by servers, set manually, and used for sorting.

use hyper::StatusCode;
use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

use crate::dc1;

/// Number of log entries between snapshots.
const SNAPSHOT_ENTRIES: u64 = 40;

/// Returns the node names in a list of coordinates.
fn nodes(list: &Value) -> Vec<String> {
    let rows = list.as_array().unwrap().iter();
    rows.map(|row| row["Node"].as_str().unwrap().to_owned()).collect()
}

async fn register(client: &Client, node: &str) {
    let body = json!({ "Node": node, "Address": "192.0.2.1", "Service": { "Service": "web" } });
    client.put("/v1/catalog/register", body.to_string()).await.unwrap().ok().unwrap();
}

fn coordinate_update(node: &str, millis: f64) -> String {
    let vec = [millis / 1000.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0];
    let coord = json!({ "Vec": vec, "Error": 0.5, "Adjustment": 0.0, "Height": 1e-5 });
    json!({ "Node": node, "Segment": "", "Coord": coord }).to_string()
}

async fn put_coordinate(client: &Client, node: &str, millis: f64) {
    let path = "/v1/coordinate/update";
    let answer = client.put(path, coordinate_update(node, millis)).await.unwrap();
    answer.ok().unwrap();
    assert_eq!(answer.text(), "");
}

/// Returns the nodes of `web` in the order of the answer.
async fn node_order(client: &Client, query: &str) -> Result<String, String> {
    let path = format!("/v1/health/service/web?{query}");
    let found = client.json(&path).await.map_err(|error| format!("{error:#}"))?;
    let name = |row: &Value| row["Node"]["Node"].as_str().unwrap().to_owned();
    Ok(found.as_array().unwrap().iter().map(name).collect::<Vec<_>>().join(" "))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agents_publish_coordinates_and_rtt_estimates_between_them() {
    let cluster = Cluster::start(&dc1(3, 1)).await;
    let agent = &cluster.agents[3];
    let client = cluster.agents[3].client();
    until(timeouts::RECOVERY, "all agents have published their coordinates", async || {
        let list = client.json("/v1/coordinate/nodes").await.unwrap();
        let found = nodes(&list);
        // Agents start at the origin. Their error can return to its initial value, which is also its maximum.
        let measured = list.as_array().unwrap().iter().all(|row| row["Coord"]["Vec"][0] != 0.0);
        let all = found == ["dc1-c1", "dc1-s1", "dc1-s2", "dc1-s3"] && measured;
        if all { Ok(()) } else { Err(list.to_string()) }
    })
    .await;
    for name in ["dc1-c1", "DC1-S2"] {
        let one = client.json(&format!("/v1/coordinate/node/{name}")).await.unwrap();
        assert_eq!(one[0]["Coord"]["Vec"].as_array().unwrap().len(), 8, "{one}");
    }
    let none = client.get("/v1/coordinate/node/none").await.unwrap();
    assert_eq!(none.status, StatusCode::NOT_FOUND);
    assert!(none.index() > 0);

    let (code, out, err) = agent.run(&["rtt", "dc1-s1"]);
    assert_eq!(code, Some(0), "{err}");
    let ms = out.strip_prefix("Estimated dc1-s1 <-> dc1-c1 rtt: ").unwrap();
    let ms = ms.strip_suffix(" ms (using LAN coordinates)\n").unwrap();
    assert!(ms.parse::<f64>().unwrap() > 0.0, "{out}");
    let (code, _, err) = agent.run(&["rtt", "dc1-s1", "none"]);
    assert_eq!((code, err.as_str()), (Some(1), "Could not find a coordinate for node \"none\"\n"));
    let first = order_of_nodes(&client, "near=_agent").await;
    assert_eq!(first[0], "dc1-c1");
}

async fn order_of_nodes(client: &Client, query: &str) -> Vec<String> {
    nodes(&client.json(&format!("/v1/catalog/nodes?{query}")).await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manual_coordinates_sort_lookups_wake_queries_and_survive_restarts() {
    let mut cluster = Cluster::plan(&dc1(3, 1));
    for agent in &mut cluster.agents {
        agent.configure(json!({
            "disable_coordinates": true,
            "raft_snapshot_threshold": SNAPSHOT_ENTRIES,
        }));
    }
    cluster.launch().await;
    let client = cluster.agents[3].client().with_timeout(timeouts::CHANGE);
    for node in ["a", "b", "c", "d"] {
        register(&client, node).await;
    }
    // The leader writes updates every few seconds, so send all of them at once.
    let put = |node, millis| put_coordinate(&client, node, millis);
    tokio::join!(put("a", 9.0), put("b", 1.0), put("c", 3.0), put("unknown", 1.0));
    let list = client.get("/v1/coordinate/nodes").await.unwrap();
    let found: Value = serde_json::from_str(&list.text()).unwrap();
    assert_eq!(nodes(&found), ["a", "b", "c"], "coordinates of agents are disabled");
    assert_eq!(node_order(&client, "near=a").await.unwrap(), "a c b d");
    assert_eq!(node_order(&client, "near=b&stale").await.unwrap(), "b c a d");
    assert_eq!(node_order(&client, "").await.unwrap(), "a b c d");

    let waiting = |path: String| {
        let client = client.clone().with_timeout(timeouts::LONG);
        tokio::spawn(async move { client.get(&path).await.unwrap().index() })
    };
    let of = async |path: &str| client.get(path).await.unwrap().index();
    let all = of("/v1/coordinate/nodes").await;
    let one = of("/v1/coordinate/node/b").await;
    let all = (all, waiting(format!("/v1/coordinate/nodes?index={all}&wait=60s")));
    let one = (one, waiting(format!("/v1/coordinate/node/b?index={one}&wait=60s")));
    put_coordinate(&client, "b", 30.0).await;
    for (before, waited) in [all, one] {
        assert!(waited.await.unwrap() > before);
    }
    assert_eq!(node_order(&client, "near=a").await.unwrap(), "a c b d");
    assert_eq!(node_order(&client, "near=c").await.unwrap(), "c a b d");

    let leader = cluster.leader("dc1", None).await;
    cluster.agents[leader].kill();
    until(timeouts::CHANGE, "the new leader has the coordinates", async || {
        let found = node_order(&client, "near=b").await?;
        if found == "b a c d" { Ok(()) } else { Err(found) }
    })
    .await;
    put_coordinate(&client, "d", 29.0).await;

    for number in 0..2 * SNAPSHOT_ENTRIES {
        client.put(&format!("/v1/kv/k{number}"), "v").await.unwrap().ok().unwrap();
    }
    for index in 0..3 {
        cluster.agents[index].kill();
    }
    cluster.launch().await;
    for agent in &cluster.agents {
        let client = agent.client().with_timeout(timeouts::CHANGE);
        assert_eq!(node_order(&client, "near=b").await.unwrap(), "b d a c", "{}", agent.name);
    }
    let what = json!({ "Node": "d" }).to_string();
    client.put("/v1/catalog/deregister", what).await.unwrap().ok().unwrap();
    let gone = client.get("/v1/coordinate/node/d").await.unwrap();
    assert_eq!(gone.status, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wan_coordinates_cover_servers_of_all_datacenters() {
    let one = |dc| DatacenterSpec { dc, servers: 1, clients: 0 };
    let cluster = Cluster::start(&[one("dc1"), one("dc2")]).await;
    let agent = &cluster.agents[0];
    until(timeouts::RECOVERY, "both datacenters have coordinates", async || {
        let areas = agent.client().json("/v1/coordinate/datacenters").await.unwrap();
        let shown = |index: usize, dc: &str| {
            let area = &areas[index];
            let node = format!("{dc}-s1");
            area["Datacenter"] == dc
                && area["AreaID"] == "wan"
                && area["Coordinates"][0]["Node"] == node
        };
        if shown(0, "dc1") && shown(1, "dc2") { Ok(()) } else { Err(areas.to_string()) }
    })
    .await;
    let (code, out, err) = agent.run(&["rtt", "-wan", "dc2-s1.dc2"]);
    assert_eq!(code, Some(0), "{err}");
    assert!(out.starts_with("Estimated dc2-s1.dc2 <-> dc1-s1.dc1 rtt: "), "{out}");
    assert!(out.ends_with(" ms (using WAN coordinates)\n"), "{out}");

    // Update through a server of the other datacenter.
    let body = json!({ "Node": "x", "Address": "192.0.2.1", "Datacenter": "dc2" }).to_string();
    agent.client().put("/v1/catalog/register", body).await.unwrap().ok().unwrap();
    let path = "/v1/coordinate/update?dc=dc2";
    agent.client().put(path, coordinate_update("x", 1.0)).await.unwrap().ok().unwrap();
    let found = cluster.agents[1].client().json("/v1/coordinate/node/x").await.unwrap();
    assert_eq!(found[0]["Node"], "x");
}
