//! Promotion of another primary datacenter, with real processes.

use hyper::StatusCode;
use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

fn client(cluster: &Cluster, agent: usize) -> Client {
    cluster.agents[agent].client().with_timeout(timeouts::ANSWER)
}

async fn write(client: &Client, name: &str) -> Result<(), String> {
    let entry = json!({ "Kind": "service-defaults", "Name": name, "Protocol": "tcp" });
    let response = client.put("/v1/config", entry.to_string()).await;
    response.and_then(|it| it.ok().map(drop)).map_err(|error| format!("{error:#}"))
}

/// Waits until a datacenter follows a primary, and has an entry.
async fn wait_for(cluster: &Cluster, agent: usize, primary: &Value, name: &str) {
    let client = client(cluster, agent);
    until(timeouts::RECOVERY, "the datacenter follows", async || {
        let status = client.json("/v1/federation/status").await;
        let status = status.map_err(|error| format!("{error:#}"))?;
        let dc = &status["Primary"]["Datacenter"];
        let epoch = &status["Primary"]["Epoch"];
        let entry = client.get(&format!("/v1/config/service-defaults/{name}")).await;
        let found = entry.map_err(|error| format!("{error:#}"))?.status == StatusCode::OK;
        if found && json!([dc, epoch]) == *primary {
            Ok(())
        } else {
            Err(format!("{agent}: {}, {name} found: {found}", status["Primary"]))
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promoted_datacenter_stays_the_primary_after_restarts() {
    let one = |dc| DatacenterSpec { dc, servers: 1, clients: 0 };
    let mut cluster = Cluster::plan(&[one("dc1"), one("dc2"), one("dc3")]);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "primary_datacenter": "dc1" }));
    }
    cluster.launch().await;
    until(timeouts::RECOVERY, "dc1 accepts writes", async || {
        write(&client(&cluster, 0), "first").await
    })
    .await;
    for agent in 0..3 {
        wait_for(&cluster, agent, &json!(["dc1", 0]), "first").await;
    }
    let promote = "/v1/federation/promote/dc2";
    let refused = client(&cluster, 2).put(promote, "").await.unwrap();
    assert_eq!(refused.status, StatusCode::BAD_REQUEST, "{}", refused.text());
    assert!(refused.text().contains("dc1 is still healthy"), "{}", refused.text());

    cluster.agents[0].kill();
    until(timeouts::RECOVERY, "dc2 is promoted", async || {
        let response = client(&cluster, 2).put(promote, "").await;
        response.and_then(|it| it.ok().map(drop)).map_err(|error| format!("{error:#}"))
    })
    .await;
    write(&client(&cluster, 1), "second").await.unwrap();
    until(timeouts::RECOVERY, "dc3 writes there", async || {
        write(&client(&cluster, 2), "elsewhere").await
    })
    .await;

    // The promotion is stored, although dc1 is still the configured primary.
    cluster.agents[1].kill();
    cluster.run(1).await;
    cluster.run(0).await;
    for agent in 0..3 {
        wait_for(&cluster, agent, &json!(["dc2", 1]), "second").await;
    }
    write(&client(&cluster, 0), "third").await.unwrap();
    let timeline = client(&cluster, 0).json("/v1/federation/timeline").await.unwrap();
    let text = "dc2 replaces dc1 as the primary datacenter (epoch 1)";
    let events = timeline["Events"].as_array().unwrap();
    assert!(events.iter().any(|it| it["Kind"] == "primary" && it["Text"] == text), "{timeline}");
}
