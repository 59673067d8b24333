//! Lookups in several datacenters at once: combined results, lost datacenters and blocking queries.

use std::time::Duration;

use hyper::StatusCode;
use serde_json::{Value, json};
use tests::harness::{
    client::{Client, Response},
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

const WEB: &str = "/v1/health/service/web?passing";

/// Starts three datacenters with one server and an instance of web each. dc1 also has a client
/// agent.
async fn start() -> Cluster {
    let dc = |dc, clients| DatacenterSpec { dc, servers: 1, clients };
    let mut cluster = Cluster::plan(&[dc("dc1", 1), dc("dc2", 0), dc("dc3", 0)]);
    cluster.launch().await;
    for dc in ["dc1", "dc2", "dc3"] {
        register(&cluster, dc, "web", &[dc]).await;
    }
    cluster
}

async fn register(cluster: &Cluster, dc: &str, service: &str, tags: &[&str]) {
    let body = json!({
        "Node": format!("node-{dc}"), "Address": "10.9.0.1",
        "Service": { "ID": service, "Service": service, "Port": 80, "Tags": tags },
    });
    let client = cluster.agents[cluster.servers(dc)[0]].client();
    client.put("/v1/catalog/register", body.to_string()).await.unwrap().ok().unwrap();
}

async fn get(client: &Client, path: &str) -> Result<Response, String> {
    client.get(path).await.map_err(|error| format!("{error:#}"))
}

/// Returns the datacenters in the header of an answer, each as `name rows status source`.
fn datacenter_parts(response: &Response) -> Vec<String> {
    let header = response.header("x-causeway-datacenters");
    let one = |part: &str| {
        let field = |name: &str| {
            let found = part.split(';').find_map(|it| it.strip_prefix(&format!("{name}=")));
            found.unwrap_or_default().to_owned()
        };
        let dc = part.split(';').next().unwrap().trim().to_owned();
        format!("{dc} {} {} {}", field("rows"), field("status"), field("source")).trim().to_owned()
    };
    header.split(", ").map(one).collect()
}

/// Returns the datacenter of each node in an answer.
fn datacenters(response: &Response) -> Vec<String> {
    let rows: Vec<Value> = serde_json::from_slice(&response.body).unwrap();
    let dc = |row: &Value| {
        row["Node"]["Datacenter"].as_str().or(row["Datacenter"].as_str()).unwrap().to_owned()
    };
    rows.iter().map(dc).collect()
}

/// Waits until an answer has these parts, see [`datacenter_parts`].
async fn wait_for_parts(client: &Client, path: &str, expected: &[&str]) -> Response {
    let mut last = None;
    until(timeouts::CHANGE, &format!("{path} returns {expected:?}"), async || {
        let found = get(client, path).await?;
        let mut found_parts = datacenter_parts(&found);
        found_parts[1..].sort();
        let shown = format!("{found_parts:?}: {}", found.text());
        last = Some(found);
        if found_parts == expected { Ok(()) } else { Err(shown) }
    })
    .await;
    last.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookup_combines_all_datacenters_and_uses_the_mirror_of_a_lost_one() {
    let mut cluster = start().await;
    let client = cluster.agents[cluster.clients("dc1")[0]].client();
    let path = format!("{WEB}&dc=*");
    let all = ["dc1 1 healthy", "dc2 1 healthy", "dc3 1 healthy"];
    let found = wait_for_parts(&client, &path, &all).await;
    let mut dcs = datacenters(&found);
    dcs.sort();
    assert_eq!(dcs, ["dc1", "dc2", "dc3"]);
    assert_eq!(found.header("x-consul-effective-consistency"), "leader");
    let two =
        wait_for_parts(&client, &format!("{WEB}&dc=dc3,dc1"), &["dc3 1 healthy", "dc1 1 healthy"])
            .await;
    assert_eq!(datacenters(&two), ["dc3", "dc1"]);
    let names = get(&client, "/v1/catalog/services?dc=*").await.unwrap();
    let names: Value = serde_json::from_slice(&names.body).unwrap();
    assert_eq!(names["web"], json!(["dc1", "dc2", "dc3"]));

    // An unknown datacenter is reported with an error, and the others still answer.
    let found =
        wait_for_parts(&client, &format!("{WEB}&dc=dc1,dc9"), &["dc1 1 healthy", "dc9 0 unknown"])
            .await;
    assert!(found.header("x-causeway-datacenters").contains("error="), "{found:?}");
    let unknown = get(&client, &format!("{WEB}&dc=dc8,dc9")).await.unwrap();
    assert_eq!(unknown.status, StatusCode::INTERNAL_SERVER_ERROR);
    for invalid in [
        "/v1/catalog/node/a?dc=*",
        "/v1/kv/a?dc=*",
        "/v1/agent/members?dc=dc1,dc2",
        "/v1/health/service/web?dc=,",
        "/v1/health/service/web?index=dc1:7",
    ] {
        let found = get(&client, invalid).await.unwrap();
        let is_local = invalid.contains("/agent/");
        let expected = if is_local { StatusCode::OK } else { StatusCode::BAD_REQUEST };
        assert_eq!(found.status, expected, "{invalid}: {}", found.text());
    }

    // A lost datacenter is answered from its mirror, with its age.
    until(timeouts::CHANGE, "dc3 is mirrored", async || {
        let found = get(&client, &format!("{WEB}&dc=dc3&stale")).await?;
        let is_there = found.header("x-causeway-source") == "mirror" && found.text() != "[]";
        if is_there { Ok(()) } else { Err(found.text()) }
    })
    .await;
    let index = cluster.servers("dc3")[0];
    cluster.agents[index].kill();
    let lost = ["dc1 1 healthy", "dc2 1 healthy", "dc3 1 lost mirror"];
    let found = wait_for_parts(&client, &path, &lost).await;
    assert_eq!(found.header("x-causeway-source"), "mirror");
    assert_eq!(found.header("x-consul-effective-consistency"), "stale");
    // Consistent reads do not use mirrors.
    let certain = ["dc1 1 healthy", "dc2 1 healthy", "dc3 0 lost"];
    wait_for_parts(&client, &format!("{path}&consistent"), &certain).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_lookup_wakes_when_any_datacenter_changes() {
    let mut cluster = start().await;
    let client = cluster.agents[cluster.clients("dc1")[0]].client().with_timeout(timeouts::CHANGE);
    let path = format!("{WEB}&dc=*");
    let all = ["dc1 1 healthy", "dc2 1 healthy", "dc3 1 healthy"];
    let mut found = wait_for_parts(&client, &path, &all).await;
    // First with the index of each datacenter, then with the single index of Consul clients.
    for (header, dc) in
        [("x-causeway-index", "dc2"), ("x-consul-index", "dc3"), ("x-causeway-index", "dc1")]
    {
        let index = found.header(header).to_owned();
        let waits = format!("{path}&wait=60s&index={index}");
        let brief = get(&client, &format!("{path}&wait=100ms&index={index}")).await.unwrap();
        assert_eq!(brief.header(header), index, "{}", brief.text());
        let waiter = client.clone();
        let ask = waits.clone();
        let waiting = tokio::spawn(async move { get(&waiter, &ask).await });
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert!(!waiting.is_finished(), "the query returned without a change");
        // Changes of other services do not wake the query.
        register(&cluster, dc, "db", &[]).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert!(!waiting.is_finished(), "the query returned without a change of web");
        register(&cluster, dc, "web", &["changed"]).await;
        found = waiting.await.unwrap().unwrap();
        assert_ne!(found.header(header), index);
        assert!(found.text().contains("changed"), "{}", found.text());
        register(&cluster, dc, "web", &[dc]).await;
        found = get(&client, &path).await.unwrap();
    }
    // The loss of a datacenter also wakes the query.
    let index = found.header("x-causeway-index").to_owned();
    let waits = format!("{path}&wait=60s&index={index}");
    let waiting = tokio::spawn(async move { get(&client, &waits).await });
    let index = cluster.servers("dc3")[0];
    cluster.agents[index].kill();
    let found = waiting.await.unwrap().unwrap();
    assert!(
        !datacenter_parts(&found).contains(&"dc3 1 healthy".to_owned()),
        "{:?}",
        datacenter_parts(&found)
    );
}
