//! A datacenter that has run on its own joins with its tokens and intentions.

use hyper::StatusCode;
use serde_json::json;
use tests::harness::{
    agent::AgentProcess,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

use crate::acl::MANAGEMENT;

/// The management token of dc2.
const OWN: &str = "7c1e4f52-90ab-4d3e-8f21-0b6a5d9c3e02";

const ACCEPT: &str = "causeway operator accept -datacenter=dc2 joined-records";

const INTENTIONS: &str = "/v1/config/service-intentions/db";

const MIRRORED: &str = "/v1/catalog/nodes?dc=dc1&stale";

/// Repeats a command until it succeeds or fails as wanted, and prints the text.
async fn run_until(agent: &AgentProcess, token: &str, command: &str, code: i32, text: &str) {
    let mut args = Vec::from_iter(command.split(' '));
    let flag = format!("-token={token}");
    args.insert(args.len().min(2), &flag);
    until(timeouts::RECOVERY, command, async || {
        let (found, out, err) = agent.run(&args);
        let output = out + &err;
        if found == Some(code) && output.contains(text) { Ok(()) } else { Err(output) }
    })
    .await;
}

async fn get_until(agent: &AgentProcess, path: &str, status: StatusCode, text: &str) {
    until(timeouts::RECOVERY, path, async || match agent.client().get(path).await {
        Ok(response) if response.status == status && response.text().contains(text) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

/// Starts each datacenter as its own primary, writes intentions in dc2, and lets it join dc1 after a write there.
async fn join(command_in_dc1: &str) -> Cluster {
    let mut cluster =
        Cluster::plan(&["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 }));
    for (agent, (dc, secret)) in cluster.agents.iter_mut().zip([("dc1", MANAGEMENT), ("dc2", OWN)])
    {
        let tokens = json!({ "initial_management": secret, "default": secret });
        let acl = json!({ "enabled": true, "default_policy": "deny", "tokens": tokens });
        agent.configure(json!({ "primary_datacenter": dc, "acl": acl }));
    }
    cluster.run(1).await;
    run_until(&cluster.agents[1], OWN, "intention create -replace web db", 0, "").await;
    cluster.agents[1].kill();

    cluster.agents[1].configure(json!({ "primary_datacenter": "dc1" }));
    cluster.run(0).await;
    run_until(&cluster.agents[0], MANAGEMENT, command_in_dc1, 0, "").await;
    cluster.run(1).await;
    cluster
}

async fn assert_only_valid_at_home(cluster: &Cluster) {
    let [dc1, dc2] = &cluster.agents[..] else { unreachable!() };
    // Only a comparison with the primary gives this error.
    get_until(dc2, "/v1/acl/replication", StatusCode::OK, ACCEPT).await;
    get_until(dc2, INTENTIONS, StatusCode::OK, "web").await;
    get_until(dc1, MIRRORED, StatusCode::OK, "dc1").await;
    get_until(dc2, MIRRORED, StatusCode::OK, "").await;
    assert_eq!(dc2.client().json(MIRRORED).await.unwrap(), json!([]));

    run_until(dc1, OWN, "kv get password", 1, "ACL not found").await;
    run_until(dc2, OWN, "kv get -datacenter=dc1 password", 1, "ACL not found").await;
    run_until(dc2, OWN, "federation promote -force dc2", 1, ACCEPT).await;
    run_until(dc2, OWN, "operator accept joined-records", 1, "acl:write in dc1").await;
    run_until(dc1, MANAGEMENT, "kv get -datacenter=dc2 password", 1, ACCEPT).await;
    for agent in [dc1, dc2] {
        until(timeouts::RECOVERY, "the status names the command", async || {
            let status = agent.run(&["status"]).1;
            if status.contains(ACCEPT) { Ok(()) } else { Err(status) }
        })
        .await;
    }
    assert_eq!(dc1.client().get(INTENTIONS).await.unwrap().status, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_records_of_a_joining_datacenter_only_apply_at_home_until_they_are_accepted() {
    let mut cluster = join("kv put password secret").await;
    assert_only_valid_at_home(&cluster).await;

    // Otherwise it would be left to chance whether the new dc1 learns that it was rebuilt.
    let known_clusters = cluster.agents[1].data_dir().join("wan-clusters.json");
    until(timeouts::RECOVERY, "dc2 has saved the cluster of dc1", async || {
        std::fs::metadata(&known_clusters).map_err(|error| error.to_string())
    })
    .await;

    // The acceptance is still missing after a restart, and for a primary that has lost all records.
    cluster.agents[0].kill();
    std::fs::remove_dir_all(cluster.agents[0].data_dir()).unwrap();
    cluster.agents[1].kill();
    cluster.run(0).await;
    cluster.run(1).await;
    run_until(&cluster.agents[0], MANAGEMENT, "operator accept empty-state", 0, "Accepted").await;
    run_until(&cluster.agents[0], MANAGEMENT, "kv put password secret", 0, "").await;
    assert_only_valid_at_home(&cluster).await;

    let [dc1, dc2] = &cluster.agents[..] else { unreachable!() };
    run_until(dc1, MANAGEMENT, "operator accept -datacenter=dc2 joined-records", 0, "Accepted")
        .await;
    run_until(dc1, OWN, "kv get password", 0, "secret").await;
    run_until(dc2, MANAGEMENT, "kv put colour blue", 0, "").await;
    get_until(dc1, INTENTIONS, StatusCode::OK, "web").await;
    get_until(dc2, MIRRORED, StatusCode::OK, "dc1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_datacenter_changes_its_own_records_and_must_resolve_conflicts() {
    // The entry of dc1 is newer, and must not replace the entry of dc2 before the acceptance.
    let cluster = join("intention create -replace web db").await;
    let [dc1, dc2] = &cluster.agents[..] else { unreachable!() };
    get_until(dc2, "/v1/acl/replication", StatusCode::OK, ACCEPT).await;
    let anonymous = "/v1/acl/token/00000000-0000-0000-0000-000000000002";
    let set_anonymous = async |policies| {
        let body = json!({ "Policies": policies }).to_string();
        dc2.client().put(anonymous, body).await.unwrap().ok().unwrap();
    };
    let accept = "operator accept -datacenter=dc2 joined-records";

    run_until(dc2, OWN, "intention create -replace -deny web db", 0, "").await;
    run_until(dc2, OWN, "intention check web db", 1, "Denied").await;
    set_anonymous(json!([{ "Name": "global-management" }])).await;
    let conflicts = "service-intentions/db, the permissions of the anonymous token";
    run_until(dc1, MANAGEMENT, accept, 1, conflicts).await;

    set_anonymous(json!([])).await;
    dc2.client().delete(INTENTIONS).await.unwrap().ok().unwrap();
    run_until(dc1, MANAGEMENT, accept, 0, "Accepted").await;
    run_until(dc2, MANAGEMENT, "intention get web db", 0, "allow").await;
    run_until(dc1, MANAGEMENT, "intention get web db", 0, "allow").await;
}
