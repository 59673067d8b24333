//! What counts as a rebuild. A machine or a name that is used again in another cluster does not, and brings no old answer along.

use hyper::StatusCode;
use serde_json::json;
use tests::harness::{
    agent::AgentProcess,
    cluster::{Cluster, DatacenterSpec, dc1},
    timeouts, until,
};

const WEB: &str = "/v1/health/service/web?stale";

/// Returns a federation, and its stopped client agent in dc1, which has cached an instance and knows a fallback server.
async fn installation_with_used_agent(stop: impl FnOnce(&mut AgentProcess)) -> (Cluster, usize) {
    let specs =
        [("dc1", 1), ("dc2", 0)].map(|(dc, clients)| DatacenterSpec { dc, servers: 1, clients });
    let mut cluster = Cluster::start(&specs).await;
    let index = cluster.clients("dc1")[0];
    let agent = &mut cluster.agents[index];
    let web = json!({ "Node": "test", "Address": "10.9.0.1", "Service": { "Service": "web" } });
    agent.client().put("/v1/catalog/register", web.to_string()).await.unwrap().ok().unwrap();
    until(timeouts::RECOVERY, "the agent has saved its cache", async || {
        agent.client().get(WEB).await.map_err(|error| error.to_string())?;
        let cache = std::fs::read(agent.data_dir().join("cache")).unwrap_or_default();
        let is_saved = String::from_utf8_lossy(&cache).contains("10.9.0.1")
            && agent.data_dir().join("refuges.json").exists();
        if is_saved { Ok(()) } else { Err(agent.log_tail()) }
    })
    .await;
    stop(agent);
    agent.wait_for_exit(timeouts::RECOVERY).await;
    (cluster, index)
}

/// Gives a stopped agent the memory of another one.
fn copy_memory(from: &AgentProcess, to: &AgentProcess) {
    for name in ["first-cluster.json", "cache", "refuges.json"] {
        std::fs::copy(from.data_dir().join(name), to.data_dir().join(name)).unwrap();
    }
}

/// Stops the servers, and checks that a client agent has no answer from its earlier cluster.
async fn expect_no_old_answer(cluster: &mut Cluster, agent: usize) {
    let fallback_servers = cluster.agents[agent].data_dir().join("refuges.json");
    until(timeouts::CHANGE, "the agent drops its fallback servers", async || {
        if fallback_servers.exists() { Err(String::new()) } else { Ok(()) }
    })
    .await;
    cluster.agents[0].kill();
    let answer = cluster.agents[agent].client().get(WEB).await.unwrap();
    assert_eq!(answer.status, StatusCode::INTERNAL_SERVER_ERROR, "{}", answer.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crashed_agent_from_a_test_cluster_is_only_named() {
    let (test, used) = installation_with_used_agent(|agent| agent.signal("KILL")).await;
    let mut real = Cluster::start(&dc1(1, 1)).await;
    let client = real.agents[0].client();
    assert!(client.kv_put("colour", "blue").await.unwrap());
    real.agents[1].kill();
    copy_memory(&test.agents[used], &real.agents[1]);
    real.run(1).await;

    until(timeouts::RECOVERY, "the status names the agent", async || {
        let (_, status, _) = real.agents[1].run(&["status"]);
        assert!(!status.contains("rebuilt"), "{status}");
        if status.contains("another cluster: 1 (dc1-c1)") { Ok(()) } else { Err(status) }
    })
    .await;
    assert!(real.agents[1].client().kv_get("other").await.unwrap().is_none());
    expect_no_old_answer(&mut real, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_that_has_left_is_no_witness_of_a_rebuild() {
    let (test, used) = installation_with_used_agent(|agent| drop(agent.run(&["leave"]))).await;
    let mut real = Cluster::start(&dc1(1, 1)).await;
    real.agents[1].kill();
    copy_memory(&test.agents[used], &real.agents[1]);
    real.run(1).await;
    real.ready().await;

    assert!(real.agents[1].client().kv_get("other").await.unwrap().is_none());
    expect_no_old_answer(&mut real, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_in_another_datacenter_starts_without_its_cache() {
    let (test, used) = installation_with_used_agent(|agent| agent.signal("KILL")).await;
    let mut real = Cluster::start(&[DatacenterSpec { dc: "dc3", servers: 1, clients: 1 }]).await;
    real.agents.iter_mut().for_each(AgentProcess::kill);
    copy_memory(&test.agents[used], &real.agents[1]);
    real.run(1).await;
    expect_no_old_answer(&mut real, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_datacenter_with_the_name_of_one_that_has_left_is_not_rebuilt() {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let mut cluster = Cluster::start(&specs).await;
    let client = cluster.agents[0].client();
    cluster.wait_for_mirrors().await;
    cluster.agents[1].run(&["leave"]);
    cluster.agents[1].wait_for_exit(timeouts::RECOVERY).await;
    std::fs::remove_dir_all(cluster.agents[1].data_dir()).unwrap();
    until(timeouts::RECOVERY, "dc2 has left", async || {
        let answer = client.get("/v1/kv/a?dc=dc2").await.map_err(|error| error.to_string())?.text();
        if answer.contains("No path to datacenter") { Ok(()) } else { Err(answer) }
    })
    .await;

    cluster.run(1).await;
    until(timeouts::RECOVERY, "the new dc2 has no keys", async || {
        let answer = client.get("/v1/kv/a?dc=dc2").await.map_err(|error| error.to_string())?;
        assert!(!answer.text().contains("rebuilt"), "{}", answer.text());
        if answer.status == StatusCode::NOT_FOUND { Ok(()) } else { Err(answer.text()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_datacenter_that_was_down_during_the_loss_still_proves_the_rebuild() {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let mut cluster = Cluster::start(&specs).await;
    let saved = cluster.agents[0].data_dir().join("wan-clusters.json");
    until(timeouts::CHANGE, "dc1 knows the cluster of dc2", async || {
        if saved.exists() { Ok(()) } else { Err(String::new()) }
    })
    .await;
    cluster.agents.iter_mut().for_each(AgentProcess::kill);
    std::fs::remove_dir_all(cluster.agents[1].data_dir()).unwrap();
    cluster.run(0).await;
    cluster.run(1).await;

    let client = cluster.agents[1].client();
    until(timeouts::RECOVERY, "dc2 knows of its rebuild", async || {
        let answer = client.get("/v1/kv/a").await.map_err(|error| error.to_string())?.text();
        if answer.contains("dc2 was rebuilt") { Ok(()) } else { Err(answer) }
    })
    .await;
}
