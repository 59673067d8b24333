//! The record of who acted, and the warning about two primaries.

use serde_json::json;
use tests::harness::{
    agent::AgentProcess,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

const SECRET: &str = "11111111-1111-4111-8111-111111111111";

fn plan() -> Cluster {
    Cluster::plan(&["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 }))
}

/// Repeats a command until it succeeds and prints all of the `wanted` texts.
async fn run_until(agent: &AgentProcess, args: &[&str], wanted: &[&str]) {
    until(timeouts::RECOVERY, args[1], async || match agent.run(args) {
        (Some(0), out, _) if wanted.iter().all(|text| out.contains(text)) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn actions_name_their_token_and_outlast_their_datacenter_and_a_restart() {
    let mut cluster = plan();
    for agent in &mut cluster.agents {
        let acl = json!({ "enabled": true, "tokens": { "initial_management": SECRET } });
        agent.configure(json!({ "primary_datacenter": "dc1", "acl": acl }));
    }
    cluster.launch().await;
    let token = format!("-token={SECRET}");
    let backup = cluster.dir().join("dc1.snap").display().to_string();
    let [dc1, dc2] = &cluster.agents[..] else { unreachable!() };
    run_until(dc2, &["acl", "token", "read", "-self", &token], &["Initial Management"]).await;
    run_until(dc1, &["snapshot", "save", &token, &backup], &[]).await;
    run_until(dc1, &["snapshot", "restore", &token, &backup], &[]).await;
    let drain = ["federation", "drain", &token, "-now", "-expires=1h", "-override=primary", "dc1"];
    run_until(dc1, &drain, &[]).await;

    cluster.agents[0].kill();
    run_until(&cluster.agents[1], &["federation", "promote", &token, "dc2"], &[]).await;
    run_until(&cluster.agents[1], &["federation", "remove", &token, "dc1"], &[]).await;
    cluster.agents[1].kill();
    cluster.run(1).await;

    let timeline = ["federation", "timeline", &token];
    let actions =
        ["snapshot restored", "drain requested", "promotion requested", "removal requested"];
    run_until(&cluster.agents[1], &timeline, &actions).await;
    let (_, out, _) = cluster.agents[1].run(&timeline);
    for line in out.lines().filter(|line| actions.iter().any(|action| line.contains(action))) {
        assert!(
            line.contains("; by token ") && line.ends_with("(Initial Management Token)"),
            "{line}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_warns_if_a_datacenter_would_not_copy_the_global_records() {
    let mut cluster = plan();
    for (agent, primary) in cluster.agents.iter_mut().zip(["dc1", "dc2"]) {
        agent.configure(json!({ "primary_datacenter": primary }));
    }
    cluster.launch().await;
    let entry = json!({ "Kind": "service-defaults", "Name": "web" });
    cluster.agents[0].client().put("/v1/config", entry.to_string()).await.unwrap().ok().unwrap();
    run_until(
        &cluster.agents[0],
        &["federation", "status"],
        &["do not apply in dc2, where another primary_datacenter is configured"],
    )
    .await;
}
