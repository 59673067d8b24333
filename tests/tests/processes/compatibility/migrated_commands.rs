//! Commands as users of Consul call them, with the files that they have.

use std::fs;

use serde_json::json;
use tests::harness::{
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

use crate::dc1;

/// Example of Consul's documentation.
const GOSSIP_KEY: &str = "cg8StVXbQJ0gPvMd9o7yrg==";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gossip_key_is_only_needed_for_the_first_start() {
    let mut cluster = Cluster::plan(&dc1(1, 1));
    for agent in &mut cluster.agents {
        agent.configure(json!({ "encrypt": GOSSIP_KEY }));
    }
    cluster.launch().await;
    let client = &mut cluster.agents[1];
    client.kill();
    client.configure(json!({ "encrypt": "" }));
    cluster.launch().await;
    let info = cluster.agents[1].client().json("/v1/agent/self").await.unwrap();
    assert_eq!(info["Stats"]["serf_lan"]["encrypted"], "true");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exported_keys_are_imported_under_the_same_names() {
    let cluster = Cluster::start(&dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    for (path, value) in [("/v1/kv/%2Fapp/a", "1"), ("/v1/kv/app/a", "2"), ("/v1/kv/dir/", "")] {
        agent.client().put(path, value).await.unwrap().ok().unwrap();
    }
    let exported = agent.run(&["kv", "export"]).1;
    assert!(exported.contains("\"/app/a\""), "{exported}");
    let file = agent.dir.join("export.json");
    fs::write(&file, &exported).unwrap();
    assert_eq!(agent.run(&["kv", "delete", "-recurse", ""]).0, Some(0));
    let (code, _, err) = agent.run(&["kv", "import", &format!("@{}", file.display())]);
    assert_eq!(code, Some(0), "{err}");
    assert_eq!(agent.run(&["kv", "export"]).1, exported);
    assert_eq!(agent.run(&["kv", "get", "//app/a"]).1, "1\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_are_registered_from_files_in_any_notation() {
    let cluster = Cluster::start(&dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    for (name, text) in [
        ("a.json", r#"{"Service": {"Name": "a", "ID": "a1", "Port": 80}}"#),
        ("b.json", r#"{"services": [{"name": "b", "port": 80}]}"#),
        ("c.hcl", "service { name = \"c\" }"),
    ] {
        let file = agent.dir.join(name);
        let service = &name[..1];
        fs::write(&file, text).unwrap();
        let file = file.to_str().unwrap();
        let (code, out, err) = agent.run(&["services", "register", file]);
        assert_eq!((code, out), (Some(0), format!("Registered service: {service}\n")), "{err}");
        let (code, out, err) = agent.run(&["services", "deregister", file]);
        let id = if service == "a" { "a1" } else { service };
        assert_eq!((code, out), (Some(0), format!("Deregistered service: {id}\n")), "{err}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_can_be_filtered_and_forced_out_in_another_datacenter() {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let mut cluster = Cluster::start(&specs).await;
    cluster.agents[1].kill();
    let agent = &cluster.agents[0];
    let status = async |expected: &str| {
        until(timeouts::CHANGE, expected, async || {
            let args = ["members", "-wan", "-filter=Name == \"dc2-s1.dc2\"", "-format=json"];
            let (_, out, err) = agent.run(&args);
            let is_alone = out.matches("\"Node\"").count() == 1;
            let found = is_alone && out.contains(&format!("\"Status\": \"{expected}\""));
            found.then_some(()).ok_or_else(|| format!("{out}{err}"))
        })
        .await;
    };
    status("failed").await;
    let (code, _, err) = agent.run(&["force-leave", "dc2-s1.dc2"]);
    assert_eq!(code, Some(0), "{err}");
    status("left").await;
}
