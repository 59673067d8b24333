//! Services from registration to removal: their health, lookups from other datacenters, restarts of
//! their agents.

use hyper::Method;
use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

async fn put(client: &Client, path: &str, body: Value) {
    let answer = client.send(Method::PUT, path, body.to_string()).await.unwrap();
    assert_eq!(answer.status, 200, "{path}: {}", String::from_utf8_lossy(&answer.body));
}

async fn register(agent: &AgentProcess) {
    let service = json!({
        "ID": "web1", "Name": "web", "Port": 80, "Tags": ["v1"], "Meta": {"rack": "7"},
        "Checks": [{"CheckID": "up", "TTL": "1h"}],
    });
    put(&agent.client(), "/v1/agent/service/register", service).await;
}

/// Waits until a lookup returns this number of instances, and returns them.
async fn wait_for_count(client: &Client, path: &str, count: usize) -> Value {
    until(timeouts::CHANGE, &format!("{path} returns {count} instances"), async || {
        let list = client.json(path).await.map_err(|error| format!("{error:#}"))?;
        if list.as_array().is_some_and(|list| list.len() == count) {
            Ok(list)
        } else {
            Err(list.to_string())
        }
    })
    .await
}

const PASSING: &str = "/v1/health/service/web?passing";

/// Returns the status of a check in the catalog; `None` if it does not exist.
async fn status(client: &Client, check: &str) -> Option<String> {
    let list = client.json("/v1/health/state/any").await.unwrap();
    let found = list.as_array().unwrap().iter().find(|it| it["CheckID"] == check)?;
    Some(found["Status"].as_str().unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn catalog_shows_a_change_once_the_agent_has_answered() {
    let cluster = Cluster::start(&crate::dc1(1, 1)).await;
    for client in cluster.agents.iter().map(AgentProcess::client) {
        let check = async |status: Option<&str>, id: &str, after: &str| {
            assert_eq!(self::status(&client, id).await.as_deref(), status, "{id} after {after}");
        };
        for _ in 0..10 {
            let web = json!({ "Name": "web", "Check": { "CheckID": "up", "TTL": "1h" } });
            put(&client, "/v1/agent/service/register", web).await;
            check(Some("critical"), "up", "service/register").await;
            for (report, status) in [("pass", "passing"), ("warn", "warning"), ("fail", "critical")]
            {
                put(&client, &format!("/v1/agent/check/{report}/up"), json!(null)).await;
                check(Some(status), "up", report).await;
            }
            let update = json!({ "Status": "passing", "Output": "fine" });
            put(&client, "/v1/agent/check/update/up", update).await;
            check(Some("passing"), "up", "update").await;
            let node = json!({ "Name": "node", "TTL": "1h" });
            put(&client, "/v1/agent/check/register", node).await;
            check(Some("critical"), "node", "check/register").await;
            put(&client, "/v1/agent/check/deregister/node", json!(null)).await;
            check(None, "node", "check/deregister").await;
            for (path, id) in [
                ("/v1/agent/maintenance", "_node_maintenance"),
                ("/v1/agent/service/maintenance/web", "_service_maintenance:web"),
            ] {
                put(&client, &format!("{path}?enable=true"), json!(null)).await;
                check(Some("critical"), id, path).await;
                put(&client, &format!("{path}?enable=false"), json!(null)).await;
                check(None, id, path).await;
            }
            put(&client, "/v1/agent/service/deregister/web", json!(null)).await;
            check(None, "up", "service/deregister").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_registrations_survive_a_restart() {
    let mut cluster = Cluster::plan(&crate::dc1(1, 0));
    cluster.agents[0].configure(json!({ "service": { "name": "web" } }));
    cluster.launch().await;
    let client = cluster.agents[0].client();
    let check = json!({ "Name": "added", "ServiceID": "web", "TTL": "1h" });
    put(&client, "/v1/agent/check/register", check).await;
    let update = json!({ "Status": "warning", "Output": "so-so" });
    put(&client, "/v1/agent/check/update/added", update).await;
    for path in ["/v1/agent/maintenance", "/v1/agent/service/maintenance/web"] {
        put(&client, &format!("{path}?enable=true&reason=upgrade"), json!(null)).await;
    }
    let before = client.json("/v1/agent/checks").await.unwrap();
    assert_eq!(before.as_object().unwrap().len(), 3);

    cluster.agents[0].kill();
    cluster.agents[0].start().await;
    let after = cluster.agents[0].client().json("/v1/agent/checks").await.unwrap();
    assert_eq!(after, before);

    // Checks without their service are logged, and the agent starts.
    cluster.agents[0].kill();
    cluster.agents[0].configure(json!({ "service": { "name": "other" } }));
    cluster.agents[0].write_config();
    cluster.agents[0].start().await;
    let left = cluster.agents[0].client().json("/v1/agent/checks").await.unwrap();
    assert_eq!(left.as_object().unwrap().keys().collect::<Vec<_>>(), ["_node_maintenance"]);
    let log = cluster.agents[0].full_log();
    assert!(log.contains("check not started: its service is not registered"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_is_found_while_it_passes_and_its_agent_runs() {
    let mut cluster = Cluster::start(&crate::dc1(1, 1)).await;
    let server = cluster.agents[0].client();
    register(&cluster.agents[1]).await;
    let all = wait_for_count(&server, "/v1/health/service/web", 1).await;
    assert_eq!(all[0]["Service"]["Meta"], json!({ "rack": "7" }));
    wait_for_count(&server, PASSING, 0).await;
    put(&cluster.agents[1].client(), "/v1/agent/check/pass/up", json!(null)).await;
    wait_for_count(&server, PASSING, 1).await;

    cluster.agents[1].kill();
    wait_for_count(&server, PASSING, 0).await;
    cluster.agents[1].start().await;
    // The agent restored the service and its check status from disk.
    wait_for_count(&server, PASSING, 1).await;

    put(&cluster.agents[1].client(), "/v1/agent/service/deregister/web1", json!(null)).await;
    wait_for_count(&server, "/v1/health/service/web", 0).await;
    assert_eq!(server.json("/v1/catalog/services").await.unwrap(), json!({ "consul": [] }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_is_found_from_another_datacenter() {
    let spec = |dc| DatacenterSpec { dc, servers: 1, clients: 1 };
    let cluster = Cluster::start(&[spec("dc1"), spec("dc2")]).await;
    register(&cluster.agents[1]).await;
    put(&cluster.agents[1].client(), "/v1/agent/check/pass/up", json!(null)).await;
    for agent in [2, 3] {
        let client = cluster.agents[agent].client();
        let instances = wait_for_count(&client, "/v1/health/service/web?passing&dc=dc1", 1).await;
        assert_eq!(instances[0]["Node"]["Datacenter"], "dc1");
        wait_for_count(&client, PASSING, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configured_services_are_registered_at_start() {
    let mut cluster = Cluster::plan(&crate::dc1(1, 0));
    let service =
        json!({ "name": "web", "port": 80, "check": { "ttl": "1h", "status": "passing" } });
    cluster.agents[0].configure(json!({ "service": service }));
    cluster.launch().await;
    let instances = wait_for_count(&cluster.agents[0].client(), PASSING, 1).await;
    assert_eq!(instances[0]["Service"]["Port"], 80);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_query_ignores_changes_of_other_services() {
    let cluster = Cluster::start(&crate::dc1(1, 0)).await;
    let client = cluster.agents[0].client();
    register(&cluster.agents[0]).await;
    wait_for_count(&client, "/v1/health/service/web", 1).await;
    let index = |answer: &tests::harness::client::Response| -> u64 {
        answer.headers["x-consul-index"].to_str().unwrap().parse().unwrap()
    };
    let first = client.get("/v1/health/service/web").await.unwrap();
    let path = format!("/v1/health/service/web?index={}&wait=1m", index(&first));
    let watcher = cluster.agents[0].client().with_timeout(timeouts::LONG);
    let watching = tokio::spawn(async move { watcher.get(&path).await.unwrap() });
    put(&client, "/v1/agent/service/register", json!({ "Name": "db" })).await;
    wait_for_count(&client, "/v1/health/service/db", 1).await;
    assert!(!watching.is_finished(), "a change of db woke the query");
    put(&client, "/v1/agent/check/pass/up", json!(null)).await;
    let woken = watching.await.unwrap();
    assert!(index(&woken) > index(&first));
    let list: Value = serde_json::from_slice(&woken.body).unwrap();
    let up = list[0]["Checks"].as_array().unwrap().iter().find(|it| it["CheckID"] == "up").unwrap();
    assert_eq!(up["Status"], "passing");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_recovers_from_damaged_or_wiped_data_directory() {
    let mut cluster = Cluster::start(&crate::dc1(1, 1)).await;
    let server = cluster.agents[0].client();
    let id = async |client: &Client| {
        client.json("/v1/catalog/node/dc1-c1").await.unwrap()["Node"]["ID"].clone()
    };
    register(&cluster.agents[1]).await;
    let db = json!({ "ID": "db1", "Name": "db" });
    put(&cluster.agents[1].client(), "/v1/agent/service/register", db).await;
    wait_for_count(&server, "/v1/health/service/web", 1).await;
    wait_for_count(&server, "/v1/health/service/db", 1).await;
    let before = id(&server).await;

    cluster.agents[1].kill();
    let services = cluster.agents[1].data_dir().join("services");
    let mut damaged = 0;
    for entry in std::fs::read_dir(&services).unwrap() {
        let file = entry.unwrap().path();
        let text = std::fs::read_to_string(&file).unwrap();
        if text.contains("web1") {
            std::fs::write(&file, &text[..text.len() / 2]).unwrap();
            damaged += 1;
        }
    }
    assert_eq!(damaged, 1, "{}", services.display());
    cluster.agents[1].start().await;
    wait_for_count(&server, "/v1/health/service/web", 0).await;
    wait_for_count(&server, "/v1/health/service/db", 1).await;
    assert_eq!(id(&server).await, before, "the node ID changed");
    let log = cluster.agents[1].log_tail();
    assert!(log.contains("services"), "the log does not name the directory: {log}");

    cluster.agents[1].kill();
    std::fs::remove_dir_all(cluster.agents[1].data_dir()).unwrap();
    cluster.agents[1].start().await;
    // A replaced machine takes over the name as soon as the old one is marked as failed.
    until(timeouts::LONG, "the new machine takes over the name", async || {
        let now = id(&server).await;
        if now != before && now.is_string() { Ok(()) } else { Err(now.to_string()) }
    })
    .await;
    wait_for_count(&server, "/v1/health/service/db", 0).await;
    register(&cluster.agents[1]).await;
    wait_for_count(&server, "/v1/health/service/web", 1).await;
}
