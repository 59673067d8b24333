//! Blocking queries.

use std::time::Duration;

use tests::harness::{client::Client, cluster::Cluster, timeouts};
use tokio::task::JoinSet;

use crate::dc1;

/// Number of blocking queries.
const WATCHERS: usize = 1000;

/// Queries per connection, to stay below the default limit of open files.
const PER_CONNECTION: usize = 100;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_write_wakes_a_thousand_blocked_queries() {
    let cluster = Cluster::start(&dc1(3, 1)).await;
    let client = cluster.agents[0].client();
    assert!(client.kv_put("watched", "old").await.unwrap());
    let index = client.get("/v1/kv/watched").await.unwrap().index();
    assert!(index > 0);

    let mut queries = JoinSet::new();
    for connection in 0..WATCHERS / PER_CONNECTION {
        let addr = cluster.agents[connection % cluster.agents.len()].http_addr();
        let watcher = Client::multiplexed(addr).with_timeout(Duration::from_secs(330));
        for _ in 0..PER_CONNECTION {
            let watcher = watcher.clone();
            queries.spawn(async move {
                watcher.kv_get(&format!("watched?index={index}&wait=300s")).await
            });
        }
        // Also lets the servers receive these queries before the next ones.
        assert!(client.kv_put("unrelated", &connection.to_string()).await.unwrap());
    }
    let early = queries.try_join_next();
    assert!(early.is_none(), "a query returned before the write: {early:?}");
    assert!(client.kv_put("watched", "new").await.unwrap());
    let mut woken = 0;
    while let Some(answer) = queries.join_next().await {
        let entry = answer.unwrap().unwrap().expect("the key exists");
        assert_eq!(entry.value, "new");
        woken += 1;
    }
    assert_eq!(woken, WATCHERS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_query_wakes_on_deletion_below_its_prefix() {
    let cluster = Cluster::start(&dc1(1, 1)).await;
    let client = cluster.agents[1].client();
    assert!(client.kv_put("tree/a", "1").await.unwrap());
    assert!(client.kv_put("tree/b", "2").await.unwrap());
    let index = client.get("/v1/kv/tree/?recurse").await.unwrap().index();
    let watcher = client.with_timeout(timeouts::LONG);
    let path = format!("/v1/kv/tree/?recurse&index={index}&wait=60s");
    let query = tokio::spawn(async move { watcher.get(&path).await });
    let deleted = client.send(hyper::Method::DELETE, "/v1/kv/tree/b", "").await.unwrap();
    deleted.ok().unwrap();
    let response = query.await.unwrap().unwrap();
    assert!(response.index() > index);
    let left: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
    assert_eq!(left.as_array().map(Vec::len), Some(1));
}
