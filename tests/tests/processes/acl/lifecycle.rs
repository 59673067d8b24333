//! Access control while tokens end and servers restart.

use serde_json::json;
use tests::harness::{cluster::Cluster, timeouts, until};
use tokio::task::JoinSet;

use crate::{
    acl::{self, MANAGEMENT, create_policy, create_token, write},
    dc1,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_follow_the_checks_after_the_token_of_the_registration_is_deleted() {
    let mut cluster = Cluster::plan(&dc1(1, 1));
    acl::launch(&mut cluster).await;
    let server = cluster.agents[0].client();
    let agent = cluster.agents[1].client();
    let identity = json!({ "NodeIdentities": [{ "NodeName": "dc1-c1", "Datacenter": "dc1" }] });
    let created = write(&server, "/v1/acl/token", identity.to_string()).await;
    let created: serde_json::Value = serde_json::from_str(&created).unwrap();
    let body = json!({ "Token": created["SecretID"] });
    write(&agent, "/v1/agent/token/agent", body.to_string()).await;
    create_policy(&server, "web", &json!({ "service": { "web": { "policy": "write" } } })).await;
    let token = create_token(&server, "web", false).await;
    let web = json!({ "Name": "web", "Check": { "TTL": "1h", "Status": "passing" } });
    let path = format!("/v1/agent/service/register?token={}", token.secret);
    agent.put(&path, web.to_string()).await.unwrap().ok().unwrap();
    let wait_for_instances = async |count: usize| {
        until(timeouts::CHANGE, &format!("{count} instances pass"), async || {
            let path = format!("/v1/health/service/web?passing&token={MANAGEMENT}");
            let found = server.json(&path).await.unwrap();
            (found.as_array().unwrap().len() == count).then_some(()).ok_or(found.to_string())
        })
        .await;
    };
    wait_for_instances(1).await;

    let path = format!("/v1/acl/token/{}?token={MANAGEMENT}", token.accessor);
    server.delete(&path).await.unwrap().ok().unwrap();
    write(&agent, "/v1/agent/check/fail/service:web", "").await;
    wait_for_instances(0).await;
    write(&agent, "/v1/agent/check/pass/service:web", "").await;
    wait_for_instances(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_wait_until_a_restarted_server_has_its_tokens() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    acl::launch(&mut cluster).await;
    for _ in 0..5 {
        cluster.agents[0].kill();
        cluster.run(0).await;
        let mut writes = JoinSet::new();
        for _ in 0..16 {
            let client = cluster.agents[0].client();
            writes.spawn(async move { write(&client, "/v1/kv/a", "1").await });
        }
        assert_eq!(writes.join_all().await, ["true"; 16]);
    }
}
