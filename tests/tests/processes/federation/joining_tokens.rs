//! A datacenter that has run on its own joins with its tokens.

use serde_json::{Value, json};
use tests::harness::{
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

use crate::acl::MANAGEMENT;

const WARNING: &str = "Tokens from another cluster are valid in the federation";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_names_the_tokens_of_a_joining_datacenter_until_they_are_accepted() {
    let mut cluster =
        Cluster::plan(&["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 }));
    let tokens = json!({ "initial_management": MANAGEMENT, "default": MANAGEMENT });
    for agent in &mut cluster.agents {
        let acl = json!({ "enabled": true, "default_policy": "deny", "tokens": tokens });
        agent.configure(json!({ "acl": acl }));
    }

    // Until the primary has created the configured token, the token of dc2 with the same secret is foreign, too.
    let primary = &mut cluster.agents[0];
    primary.configure(json!({ "primary_datacenter": "dc1" }));
    primary.start().await;
    until(timeouts::CHANGE, "dc1 has the configured token", async || {
        let response = primary.client().get("/v1/acl/token/self").await;
        response.and_then(|it| it.ok()).map_err(|error| format!("{error:#}"))
    })
    .await;
    primary.kill();

    let alone = &mut cluster.agents[1];
    alone.configure(json!({ "primary_datacenter": "dc2" }));
    alone.start().await;
    let created = until(timeouts::CHANGE, "dc2 creates a token", async || {
        let response = alone.client().put("/v1/acl/token", "{}").await;
        response.and_then(|it| it.ok().map(|()| it.text())).map_err(|error| format!("{error:#}"))
    })
    .await;
    let created: Value = serde_json::from_str(&created).unwrap();
    alone.kill();

    for agent in &mut cluster.agents {
        agent.configure(json!({ "primary_datacenter": "dc1" }));
    }
    cluster.launch().await;
    let status = || cluster.agents[0].run(&["status"]).1;
    let named = format!("Accessor IDs: {}.", created["AccessorID"].as_str().unwrap());
    until(timeouts::CHANGE, "the status names the token", async || {
        let text = status();
        if text.contains(WARNING) && text.contains(&named) { Ok(()) } else { Err(text) }
    })
    .await;

    // Until the tables are merged, dc2 would report the token again.
    let copied = format!("/v1/acl/token/{}", created["AccessorID"].as_str().unwrap());
    until(timeouts::CHANGE, "dc1 has the token", async || {
        let response = cluster.agents[0].client().get(&copied).await;
        response.and_then(|it| it.ok()).map_err(|error| format!("{error:#}"))
    })
    .await;
    let accepted = cluster.agents[0].run(&["operator", "accept", "merged-tokens"]);
    assert_eq!(accepted.1.trim(), "Accepted merged-tokens", "{}", accepted.2);
    assert!(!status().contains(WARNING));
}
