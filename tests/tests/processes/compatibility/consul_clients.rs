//! What clients of Consul read to find out what an agent supports.

use serde_json::{Value, json};
use tests::harness::{cluster::Cluster, timeouts, until};

use crate::dc1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_reports_the_compatible_consul_version() {
    let cluster = Cluster::start(&dc1(1, 1)).await;
    for agent in &cluster.agents {
        let client = agent.client();
        let shown = client.json("/v1/agent/self").await.unwrap();
        assert_eq!(shown["Config"]["Version"], "1.14.0");
        assert_eq!(shown["Member"]["Tags"]["build"], "1.14.0:");
        assert!(shown["Config"]["CausewayVersion"].is_string(), "{shown}");
        let debug = &shown["DebugConfig"];
        assert_eq!(debug["EnableDebug"], false);
        assert_eq!(debug["HTTPPort"], agent.http_addr().port());
        assert_eq!(debug["ServerMode"], shown["Config"]["Server"]);
        let service = client.json("/v1/catalog/service/consul").await.unwrap();
        assert_eq!(service[0]["ServiceMeta"]["version"], "1.14.0");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_requests_name_their_cause() {
    let cluster = Cluster::start(&dc1(1, 1)).await;
    for agent in &cluster.agents {
        let client = agent.client();
        let failed = client.get("/v1/catalog/nodes?dc=dc9").await.unwrap();
        let text = "No path to datacenter: unknown datacenter dc9; known datacenters: dc1";
        assert_eq!((failed.status.as_u16(), failed.text().as_str()), (500, text));
        until(timeouts::IMMEDIATE, "the failure is logged with its request", async || {
            let log = agent.full_log();
            let line = log.lines().find(|line| line.contains("request failed")).unwrap_or_default();
            let parts = ["method=GET", "path=\"/v1/catalog/nodes\"", "client=127."];
            if parts.iter().all(|part| line.contains(part)) { Ok(()) } else { Err(line.to_owned()) }
        })
        .await;
        let missing = client.get("/v1/peerings").await.unwrap();
        assert_eq!(missing.status.as_u16(), 404);
        assert!(missing.text().contains("does not support cluster peering"), "{}", missing.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_filtered_by_the_agent() {
    let cluster = Cluster::start(&dc1(1, 1)).await;
    let client = cluster.agents[1].client();
    let members = client.json("/v1/agent/members?filter=Tags.role+==+consul").await.unwrap();
    let names: Vec<&Value> = members.as_array().unwrap().iter().map(|it| &it["Name"]).collect();
    assert_eq!(names, [&json!(cluster.agents[0].name)]);
}
