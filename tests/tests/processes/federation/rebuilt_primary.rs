//! Restoring a backup of the primary datacenter: what happens to the global records.

use hyper::StatusCode;
use serde_json::json;
use tests::harness::{
    agent::AgentProcess,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

const ENTRY: &str = "/v1/config/service-defaults";

/// Returns the standard output and the standard error of a command in dc1.
fn run(cluster: &Cluster, args: &[&str]) -> (String, String) {
    let (code, out, err) = cluster.agents[0].run(args);
    assert_eq!(code, Some(0), "{out}{err}");
    (out, err)
}

/// Returns the standard error of a command that fails in dc1.
fn refusal(cluster: &Cluster, args: &[&str]) -> String {
    let (code, out, err) = cluster.agents[0].run(args);
    assert_eq!(code, Some(1), "{out}{err}");
    err
}

async fn federation() -> Cluster {
    let mut cluster =
        Cluster::plan(&["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 }));
    for agent in &mut cluster.agents {
        agent.configure(json!({ "primary_datacenter": "dc1" }));
    }
    cluster.launch().await;
    cluster
}

async fn write(cluster: &Cluster, name: &str) {
    let entry = json!({ "Kind": "service-defaults", "Name": name });
    cluster.agents[0].client().put("/v1/config", entry.to_string()).await.unwrap().ok().unwrap();
}

/// Waits until both datacenters have the entry `present`, and not the entry `absent`.
async fn wait_for(cluster: &Cluster, present: &str, absent: &str) {
    for agent in &cluster.agents {
        for (name, status) in [(present, StatusCode::OK), (absent, StatusCode::NOT_FOUND)] {
            until(timeouts::RECOVERY, name, async || {
                match agent.client().get(&format!("{ENTRY}/{name}")).await {
                    Ok(response) if response.status == status => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_keeps_newer_global_records_unless_the_operator_asks_for_the_old_ones() {
    let mut cluster = federation().await;
    let client = cluster.agents[0].client();
    let backup = cluster.dir().join("dc1.snap").display().to_string();
    write(&cluster, "old").await;
    client.kv_put("colour", "blue").await.unwrap();
    run(&cluster, &["snapshot", "save", &backup]);
    client.delete(&format!("{ENTRY}/old")).await.unwrap().ok().unwrap();
    write(&cluster, "new").await;
    let changes = "\n  created  service-defaults/new\n  deleted  service-defaults/old\n";

    let (preview, _) = run(&cluster, &["snapshot", "restore", "-dry-run", &backup]);
    assert!(preview.contains(&format!("would be kept:{changes}")), "{preview}");
    let misplaced =
        client.put("/v1/snapshot?dry-run", std::fs::read(&backup).unwrap()).await.unwrap();
    assert_eq!(misplaced.status, StatusCode::BAD_REQUEST);
    client.kv_put("colour", "red").await.unwrap();
    run(&cluster, &["snapshot", "restore", &backup]);
    assert_eq!(client.kv_get("colour").await.unwrap().unwrap().value, "blue");
    wait_for(&cluster, "new", "old").await;

    // The new cluster starts before it can reach dc2.
    cluster.agents.iter_mut().for_each(AgentProcess::kill);
    std::fs::remove_dir_all(cluster.agents[0].data_dir()).unwrap();
    cluster.run(0).await;
    cluster.leader("dc1", None).await;
    let (_, skipped) = run(&cluster, &["snapshot", "restore", &backup]);
    assert!(skipped.contains("datacenters that cannot be reached now"), "{skipped}");

    cluster.run(1).await;
    wait_for(&cluster, "new", "old").await;
    let (_, kept) = run(&cluster, &["snapshot", "restore", &backup]);
    assert!(kept.contains(&format!("were kept:{changes}")), "{kept}");
    assert!(cluster.agents[0].client().kv_get("colour").await.unwrap().is_some());
    wait_for(&cluster, "new", "old").await;

    let (_, undone) = run(&cluster, &["snapshot", "restore", "-global-records", &backup]);
    assert!(undone.ends_with(&format!("were undone in all datacenters:{changes}")), "{undone}");
    wait_for(&cluster, "old", "new").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_of_another_datacenter_is_refused_unless_the_operator_names_it() {
    let cluster = federation().await;
    let client = cluster.agents[0].client();
    let backup = cluster.dir().join("dc2.snap").display().to_string();
    for format in ["-format=causeway", "-format=consul"] {
        until(timeouts::CHANGE, "dc2 has registered its server", async || {
            let nodes = client.json("/v1/catalog/nodes?dc=dc2").await;
            nodes.ok().and_then(|nodes| nodes.get(0).map(drop)).ok_or_else(String::new)
        })
        .await;
        client.kv_put("order", "paid").await.unwrap();
        run(&cluster, &["snapshot", "save", "-datacenter=dc2", format, &backup]);

        let err = refusal(&cluster, &["snapshot", "restore", &backup]);
        assert!(err.contains("-from-datacenter=dc2"), "{err}");
        let response = client.put("/v1/snapshot", std::fs::read(&backup).unwrap()).await.unwrap();
        assert_eq!(response.status, StatusCode::BAD_REQUEST, "{}", response.text());
        assert!(client.kv_get("order").await.unwrap().is_some());

        let keep = "-global-records=false";
        run(&cluster, &["snapshot", "restore", "-from-datacenter=dc2", keep, &backup]);
        assert_eq!(client.kv_get("order").await.unwrap(), None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_of_consul_needs_a_choice_about_the_global_records() {
    let cluster = federation().await;
    let backup = cluster.dir().join("consul.snap").display().to_string();
    write(&cluster, "old").await;
    run(&cluster, &["snapshot", "save", "-format=consul", &backup]);
    cluster.agents[0].client().delete(&format!("{ENTRY}/old")).await.unwrap().ok().unwrap();
    write(&cluster, "new").await;

    let err = refusal(&cluster, &["snapshot", "restore", &backup]);
    assert!(err.contains("-global-records=false"), "{err}");
    run(&cluster, &["snapshot", "restore", "-global-records=false", &backup]);
    wait_for(&cluster, "new", "old").await;

    run(&cluster, &["snapshot", "restore", "-global-records", &backup]);
    wait_for(&cluster, "old", "new").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuilt_primary_has_its_configured_token_once() {
    const SECRET: &str = "0b7a6f52-3c1d-4e8a-9f60-5d2c7e1b4a93";
    let mut cluster =
        Cluster::plan(&["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 }));
    for agent in &mut cluster.agents {
        let tokens =
            json!({ "initial_management": SECRET, "default": SECRET, "replication": SECRET });
        agent.configure(
            json!({ "primary_datacenter": "dc1", "acl": { "enabled": true, "tokens": tokens } }),
        );
    }
    cluster.launch().await;
    let wait_for_tokens = async |cluster: &Cluster, agent: usize| {
        until(timeouts::RECOVERY, "each token exists once", async || {
            let tokens = cluster.agents[agent].client().get("/v1/acl/tokens?stale").await;
            let tokens = tokens.map_err(|error| format!("{error:#}"))?.text();
            let counts =
                ["Initial Management Token", "later token"].map(|it| tokens.matches(it).count());
            if counts == [1, 1] { Ok(()) } else { Err(tokens) }
        })
        .await;
    };
    let token = json!({ "Description": "later token" }).to_string();
    cluster.agents[0].client().put("/v1/acl/token", token).await.unwrap().ok().unwrap();
    wait_for_tokens(&cluster, 1).await;

    // Otherwise it would be left to chance whether the new dc1 learns that it was rebuilt.
    let known_clusters = cluster.agents[1].data_dir().join("wan-clusters.json");
    until(timeouts::RECOVERY, "dc2 has saved the cluster of dc1", async || {
        std::fs::metadata(&known_clusters).map_err(|error| error.to_string())
    })
    .await;

    // The new cluster creates the token again before it can reach dc2.
    cluster.agents.iter_mut().for_each(AgentProcess::kill);
    std::fs::remove_dir_all(cluster.agents[0].data_dir()).unwrap();
    cluster.run(0).await;
    cluster.leader("dc1", None).await;
    cluster.run(1).await;
    until(timeouts::RECOVERY, "dc1 goes on without its local tokens", async || {
        let (_, out, err) = cluster.agents[0].run(&["operator", "accept", "empty-state"]);
        out.contains("Accepted").then_some(()).ok_or(out + &err)
    })
    .await;
    wait_for_tokens(&cluster, 0).await;
    wait_for_tokens(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn global_records_stay_while_the_other_datacenter_is_down_since_a_restart() {
    let mut cluster = federation().await;
    let backup = cluster.dir().join("dc1.snap").display().to_string();
    run(&cluster, &["snapshot", "save", &backup]);
    write(&cluster, "new").await;
    let roster = cluster.agents[0].data_dir().join("wan-roster.json");
    until(timeouts::CHANGE, "dc1 has saved the address of dc2", async || {
        roster.exists().then_some(()).ok_or_else(String::new)
    })
    .await;

    cluster.agents.iter_mut().for_each(AgentProcess::kill);
    cluster.agents[0].configure(json!({ "retry_join_wan": [] }));
    cluster.agents[0].start().await;
    cluster.leader("dc1", None).await;
    let (_, kept) = run(&cluster, &["snapshot", "restore", &backup]);
    assert!(kept.contains("were kept:\n  created  service-defaults/new"), "{kept}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_of_another_cluster_with_the_same_name_deletes_no_keys_unasked() {
    let spec = [DatacenterSpec { dc: "dc1", servers: 1, clients: 0 }];
    let (staging, production) = tokio::join!(Cluster::start(&spec), Cluster::start(&spec));
    let backup = staging.dir().join("dc1.snap").display().to_string();
    run(&staging, &["snapshot", "save", &backup]);
    let client = production.agents[0].client();
    client.kv_put("order", "paid").await.unwrap();
    write(&production, "new").await;

    let err = refusal(&production, &["snapshot", "restore", &backup]);
    assert!(err.contains("-from-datacenter=dc1"), "{err}");
    assert!(client.kv_get("order").await.unwrap().is_some());

    let keep = "-global-records=false";
    run(&production, &["snapshot", "restore", "-from-datacenter=dc1", keep, &backup]);
    assert_eq!(client.kv_get("order").await.unwrap(), None);
    wait_for(&production, "new", "old").await;
}
