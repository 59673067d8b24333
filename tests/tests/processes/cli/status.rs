//! `causeway status` against real agents.

use serde_json::{Value, json};
use tests::harness::{
    cluster::{Cluster, DatacenterSpec, dc1},
    timeouts, until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_says_what_to_do_about_a_lost_datacenter() {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let mut cluster = Cluster::start(&specs).await;
    until(timeouts::CHANGE, "all is healthy", async || {
        let (code, out, err) = cluster.agents[0].run(&["status"]);
        let is_healthy = code == Some(0) && out.starts_with("OK: Both datacenters are healthy");
        is_healthy.then_some(()).ok_or(format!("{out}{err}"))
    })
    .await;

    cluster.agents[1].kill();
    until(timeouts::CHANGE, "dc2 is lost", async || {
        let (code, out, err) = cluster.agents[0].run(&["status"]);
        let is_lost = code == Some(2) && out.starts_with("CRITICAL: dc2 is lost");
        let has_action = out.contains("`causeway federation remove dc2`");
        (is_lost && has_action).then_some(()).ok_or(format!("{out}{err}"))
    })
    .await;

    let (code, out, _) = cluster.agents[0].run(&["status", "-format=json"]);
    let summary: Value = serde_json::from_str(&out).unwrap();
    assert_eq!((code, &summary["State"]), (Some(2), &json!("critical")));
    let (code, _, err) = cluster.agents[1].run(&["status"]);
    assert!(code == Some(1) && err.contains("-http-addr"), "{err}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_uses_the_token_and_needs_no_web_ui() {
    let token = uuid::Uuid::new_v4().to_string();
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let acl = json!({ "enabled": true, "default_policy": "deny", "tokens": { "initial_management": token } });
    cluster.agents[0].configure(json!({ "acl": acl, "ui_config": { "enabled": false } }));
    cluster.run(0).await;

    let agent = &cluster.agents[0];
    let flag = format!("-token={token}");
    until(timeouts::CHANGE, "the token reads the status", async || {
        let (code, out, err) = agent.run(&["status", &flag]);
        (code == Some(0)).then_some(()).ok_or(format!("{out}{err}"))
    })
    .await;

    let (code, _, err) = agent.run(&["status"]);
    assert!(code == Some(1) && err.contains("operator:read"), "{err}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_points_to_the_wan_join_if_a_secondary_datacenter_cannot_check_tokens() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let acl = json!({ "enabled": true, "default_policy": "deny" });
    cluster.agents[0].configure(json!({ "acl": acl, "primary_datacenter": "dc2" }));
    cluster.run(0).await;

    let flag = format!("-token={}", uuid::Uuid::new_v4());
    until(timeouts::RECOVERY, "the status names the WAN join", async || {
        let (code, out, err) = cluster.agents[0].run(&["status", &flag]);
        let is_explained = code == Some(2) && out.contains("`WAN join failed`");
        is_explained.then_some(()).ok_or(format!("{out}{err}"))
    })
    .await;
}
