//! Sessions that end with their checks, their nodes or their TTL, and the locks that they hold.

use std::time::Duration;

use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use tokio::time::Instant;

use crate::dc1;

const TTL: Duration = Duration::from_secs(10);

const LOCK_DELAY: Duration = Duration::from_secs(2);

async fn create(client: &Client, query: &str, session: &Value) -> String {
    let path = format!("/v1/session/create{query}");
    let response = client.put(&path, session.to_string()).await.unwrap();
    response.ok().unwrap();
    let created: Value = serde_json::from_slice(&response.body).unwrap();
    created["ID"].as_str().unwrap().to_owned()
}

/// Returns the fencing number, or `None` if the key can't be locked.
async fn acquire(client: &Client, key: &str, session: &str) -> Option<u64> {
    let path = format!("/v1/kv/{key}?acquire={session}");
    let response = client.put(&path, "value").await.unwrap();
    response.ok().unwrap();
    let fence = response.header("x-causeway-lock-fence").parse().ok();
    assert_eq!(response.text(), fence.is_some().to_string());
    fence
}

async fn exists(client: &Client, session: &str) -> bool {
    client.json(&format!("/v1/session/info/{session}")).await.unwrap() != json!([])
}

async fn wait_for_end(client: &Client, session: &str) {
    until(timeouts::CHANGE, "the session ends", async || {
        let path = format!("/v1/session/info/{session}");
        match client.json(&path).await {
            Ok(sessions) if sessions == json!([]) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_end_with_their_checks_their_node_or_their_ttl() {
    let mut cluster = Cluster::start(&dc1(3, 2)).await;
    let first = cluster.agents[3].client();
    let second = cluster.agents[4].client();
    let without_ttl = create(&first, "", &json!({ "NodeChecks": [] })).await;
    let ttl = create(&first, "", &json!({ "TTL": "10s", "NodeChecks": [] })).await;
    let fence = acquire(&first, "ttl", &ttl).await.unwrap();

    let leader = cluster.leader("dc1", None).await;
    cluster.agents[leader].kill();
    let killed_at = Instant::now();
    cluster.leader("dc1", Some(leader)).await;

    until(timeouts::CHANGE, "a check is registered", async || {
        let check = json!({ "Name": "disk", "TTL": "1h", "Status": "passing" });
        let response = first.put("/v1/agent/check/register", check.to_string()).await;
        response.and_then(|response| response.ok()).map_err(|error| format!("{error:#}"))?;
        match first.json("/v1/health/node/dc1-c1").await {
            Ok(checks) if checks.to_string().contains("\"disk\"") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    let of_check = json!({ "NodeChecks": ["disk"], "LockDelay": "2s" });
    let of_check = create(&first, "", &of_check).await;
    let before = acquire(&first, "check", &of_check).await.unwrap();
    assert_eq!(acquire(&first, "check", &of_check).await, Some(before), "a repeated acquisition");
    assert_eq!(acquire(&second, "check", &without_ttl).await, None);
    let failed_at = Instant::now();
    first.put("/v1/agent/check/fail/disk", "").await.unwrap().ok().unwrap();
    assert!(!exists(&second, &of_check).await, "the session outlived its check");
    assert_eq!(acquire(&second, "check", &without_ttl).await, None, "there is no lock delay");
    let after = until(timeouts::CHANGE, "the lock delay ends", async || {
        acquire(&second, "check", &without_ttl).await.ok_or_else(|| "locked".to_owned())
    })
    .await;
    assert!(failed_at.elapsed() >= LOCK_DELAY);
    assert!(after > before);

    let of_node = create(&second, "", &json!({ "Behavior": "delete" })).await;
    acquire(&second, "node", &of_node).await.unwrap();
    second.put("/v1/agent/leave", "").await.unwrap().ok().unwrap();
    wait_for_end(&first, &of_node).await;
    assert!(first.kv_get("node").await.unwrap().is_none(), "the key was not deleted");

    let entry = first.json("/v1/kv/ttl").await.unwrap();
    assert_eq!((&entry[0]["Session"], &entry[0]["LockFence"]), (&json!(ttl), &json!(fence)));
    wait_for_end(&first, &ttl).await;
    assert!(killed_at.elapsed() >= 2 * TTL, "the new leader ended the session too early");
    let renewed = first.put(&format!("/v1/session/renew/{ttl}"), "").await.unwrap();
    assert_eq!(renewed.text(), format!("Session id '{ttl}' not found"));
    let entry = first.json("/v1/kv/ttl").await.unwrap();
    assert_eq!((&entry[0]["Session"], &entry[0]["LockIndex"]), (&Value::Null, &json!(1)));
    assert!(exists(&first, &without_ttl).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_lock_keys_of_other_datacenters() {
    let one = |dc| DatacenterSpec { dc, servers: 1, clients: 0 };
    let cluster = Cluster::start(&[one("dc1"), one("dc2")]).await;
    let here = cluster.agents[0].client();
    let there = cluster.agents[1].client();
    let rejected = here.put("/v1/session/create?dc=dc2", "").await.unwrap();
    assert!(rejected.text().contains("TTL"), "{}", rejected.text());
    let session = create(&here, "?dc=dc2", &json!({ "TTL": "15s" })).await;
    assert_eq!(here.json("/v1/session/list").await.unwrap(), json!([]));
    let listed = there.json("/v1/session/node/dc1-s1.dc1").await.unwrap();
    assert_eq!((&listed[0]["ID"], &listed[0]["TTL"]), (&json!(session), &json!("15s")));

    let locked = here.put(&format!("/v1/kv/a?dc=dc2&acquire={session}"), "x").await.unwrap();
    assert_eq!(locked.text(), "true");
    let entry = there.get("/v1/kv/a").await.unwrap();
    let fence = entry.header("x-causeway-lock-fence");
    assert_eq!(fence, locked.header("x-causeway-lock-fence"));
    assert!(fence.parse::<u64>().is_ok(), "{fence}");

    let renew = async |client: &Client, query: &str| {
        let path = format!("/v1/session/renew/{session}{query}");
        client.put(&path, "").await.unwrap().status.as_u16()
    };
    assert_eq!((renew(&here, "?dc=dc2").await, renew(&here, "").await), (200, 404));
    let destroyed = here.put(&format!("/v1/session/destroy/{session}?dc=dc2"), "").await.unwrap();
    assert_eq!(destroyed.text(), "true");
    assert_eq!(renew(&there, "").await, 404);
    assert_eq!(there.get("/v1/kv/a").await.unwrap().header("x-causeway-lock-fence"), "");
}
