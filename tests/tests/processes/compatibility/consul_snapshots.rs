//! Snapshots in the format of Consul: saved, and restored with everything that they contain.

use hyper::StatusCode;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, client::Client, cluster::Cluster};
use tokio::task::block_in_place;

use crate::dc1;

/// Number of keys. With their random values, a snapshot has several parts.
const KEYS: usize = 50;

fn run(agent: &AgentProcess, args: &[&str]) -> String {
    let (code, out, err) = block_in_place(|| agent.run(args));
    assert_eq!((code, err.as_str()), (Some(0), ""), "{args:?}");
    out
}

async fn put(client: &Client, path: &str, body: Value) -> Value {
    let response = client.put(path, body.to_string()).await.unwrap();
    response.ok().unwrap();
    serde_json::from_slice(&response.body).unwrap_or_default()
}

/// Removes the indexes, which a restore changes.
fn without_indexes(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let kept = fields.into_iter().filter(|(name, _)| {
                !matches!(name.as_str(), "CreateIndex" | "ModifyIndex" | "LockFence")
            });
            kept.map(|(name, value)| (name, without_indexes(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(without_indexes).collect(),
        other => other,
    }
}

async fn records(client: &Client) -> Vec<Value> {
    let mut records = Vec::new();
    for path in ["/v1/kv/?recurse", "/v1/health/service/db", "/v1/session/list", "/v1/query"] {
        records.push(without_indexes(client.json(path).await.unwrap()));
    }
    records
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_for_consul_contains_everything() {
    let cluster = Cluster::start(&dc1(3, 1)).await;
    let agent = &cluster.agents[3];
    let client = cluster.agents[3].client();
    let mut random = SmallRng::seed_from_u64(7);
    for number in 0..KEYS {
        let value: Vec<u8> = (0..50_000).map(|_| random.random()).collect();
        client.put(&format!("/v1/kv/k{number}"), value).await.unwrap().ok().unwrap();
    }
    let service = json!({ "Node": "ext", "Address": "10.0.0.1", "Service": { "Service": "db" } });
    put(&client, "/v1/catalog/register", service).await;
    let session = put(&client, "/v1/session/create", json!({ "TTL": "1h" })).await;
    let lock = format!("/v1/kv/lock?acquire={}", session["ID"].as_str().unwrap());
    assert_eq!(put(&client, &lock, json!("holder")).await, true);
    let query = json!({ "Name": "near", "Service": { "Service": "db" } }).to_string();
    client.post("/v1/query", query).await.unwrap().ok().unwrap();
    let expected = records(&client).await;

    let path = cluster.dir().join("consul.snap");
    let file = path.display().to_string();
    let saved = run(agent, &["snapshot", "save", "-format=consul", &file]);
    assert!(saved.starts_with("Saved and verified snapshot to index "), "{saved}");
    let inspected = run(agent, &["snapshot", "inspect", "-format=json", &file]);
    let inspected: Value = serde_json::from_str(&inspected).unwrap();
    assert_eq!(inspected["Stats"][0]["Name"], "KVS");
    assert_eq!(inspected["Stats"][0]["Count"], KEYS + 1);

    client.delete("/v1/kv/?recurse").await.unwrap().ok().unwrap();
    let archive = std::fs::read(&path).unwrap();
    for damaged in [&archive[..archive.len() - 1], &archive[..1_000], b"\x1f\x8bother"] {
        let response = client.put("/v1/snapshot", damaged.to_vec()).await.unwrap();
        assert_eq!(response.status, StatusCode::BAD_REQUEST, "{}", response.text());
        assert!(response.text().contains("nothing was changed"), "{}", response.text());
    }
    assert_eq!(client.get("/v1/kv/?recurse").await.unwrap().status, StatusCode::NOT_FOUND);

    let restored = run(agent, &["snapshot", "restore", &file]);
    assert!(restored.starts_with("Restored snapshot\nRecords of Consul: "), "{restored}");
    assert!(restored.ends_with("\nSkipped: none\n"), "{restored}");
    assert_eq!(records(&client).await, expected);
    let invalid = client.get("/v1/snapshot?format=other").await.unwrap();
    assert_eq!(invalid.status, StatusCode::BAD_REQUEST);
}
