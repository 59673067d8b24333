//! Config entries: replicated to all datacenters and available if any of them is lost.

use std::path::Path;

use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

const WEB: &str = "/v1/config/service-resolver/web";

async fn start_federation() -> Cluster {
    let mut cluster = Cluster::plan(&[
        DatacenterSpec { dc: "dc1", servers: 1, clients: 0 },
        DatacenterSpec { dc: "dc2", servers: 3, clients: 1 },
        DatacenterSpec { dc: "dc3", servers: 1, clients: 0 },
    ]);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "primary_datacenter": "dc1" }));
    }
    let bootstrap_entry =
        json!({ "Kind": "proxy-defaults", "Name": "global", "Config": { "a": 1 } });
    cluster.agents[0].configure(json!({ "config_entries": { "bootstrap": [bootstrap_entry] } }));
    cluster.launch().await;
    cluster
}

fn resolver(timeout: &str) -> String {
    json!({
        "Kind": "service-resolver",
        "Name": "web",
        "ConnectTimeout": timeout,
        "Failover": { "*": { "Datacenters": ["dc2", "dc3"], "MinHealthy": "50%" } },
    })
    .to_string()
}

async fn put_text(client: &Client, path: &str, body: String) -> String {
    let response = client.put(path, body).await.unwrap();
    response.ok().unwrap();
    response.text().trim().to_owned()
}

/// Waits until all given agents return an entry with this timeout; `None` means no entry.
async fn wait_everywhere(cluster: &Cluster, agents: &[usize], path: &str, timeout: Option<&str>) {
    for agent in agents {
        let client = cluster.agents[*agent].client().with_timeout(timeouts::ANSWER);
        until(timeouts::RECOVERY, "the entry is replicated", async || {
            let response = client.get(path).await.map_err(|error| format!("{error:#}"))?;
            let found = match response.status {
                StatusCode::NOT_FOUND => None,
                StatusCode::OK => {
                    let entry: Value = serde_json::from_str(&response.text()).unwrap();
                    Some(entry["ConnectTimeout"].as_str().unwrap_or_default().to_owned())
                }
                other => return Err(format!("{other} {}", response.text())),
            };
            if found.as_deref() == timeout { Ok(()) } else { Err(format!("{agent}: {found:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn config_entries_replicate_everywhere_and_survive_loss_of_the_primary() {
    let mut cluster = start_federation().await;
    let all = [0, 1, 2, 3, 4, 5];
    let others = [1, 2, 3, 4, 5];
    wait_everywhere(&cluster, &all, "/v1/config/proxy-defaults/global", Some("")).await;

    // Write through a client agent outside the primary datacenter. The `dc` parameter is ignored.
    let agent = cluster.agents[4].client().with_timeout(timeouts::ANSWER);
    let response = agent.put("/v1/config?dc=dc3", resolver("1s")).await.unwrap();
    response.ok().unwrap();
    assert_eq!(response.header("x-causeway-path"), "dc2, dc1");
    wait_everywhere(&cluster, &all, WEB, Some("1s")).await;
    let invalid = resolver("1s").replace("dc3", "d c");
    let rejected = agent.put("/v1/config", invalid).await.unwrap();
    assert_eq!(rejected.status, StatusCode::BAD_REQUEST);
    let prefix = "service-resolver/web: Failover[\"*\"].Datacenters[1]: ";
    assert!(rejected.text().starts_with(prefix), "{}", rejected.text());

    // An index that was read in one datacenter can be used for a check-and-set in another.
    let entry = agent.json(WEB).await.unwrap();
    let index = &entry["ModifyIndex"];
    assert_eq!(put_text(&agent, &format!("/v1/config?cas={index}"), resolver("2s")).await, "true");
    assert_eq!(put_text(&agent, &format!("/v1/config?cas={index}"), resolver("3s")).await, "false");
    wait_everywhere(&cluster, &all, WEB, Some("2s")).await;

    // A new leader continues the replication.
    let leader = cluster.leader("dc2", None).await;
    cluster.agents[leader].kill();
    let dc3 = cluster.agents[5].client().with_timeout(timeouts::ANSWER);
    assert_eq!(put_text(&dc3, "/v1/config", resolver("4s")).await, "true");
    let left: Vec<usize> = all.into_iter().filter(|agent| *agent != leader).collect();
    wait_everywhere(&cluster, &left, WEB, Some("4s")).await;
    cluster.run(leader).await;
    wait_everywhere(&cluster, &all, WEB, Some("4s")).await;

    // Without the primary datacenter reads work and writes fail with an explanation.
    cluster.agents[0].kill();
    for agent in [4, 5] {
        let client = cluster.agents[agent].client().with_timeout(timeouts::ANSWER);
        let rejected = client.put("/v1/config", resolver("5s")).await.unwrap();
        assert_eq!(rejected.status, StatusCode::INTERNAL_SERVER_ERROR);
        assert!(
            rejected.text().contains("can only be written in the primary datacenter"),
            "{}",
            rejected.text()
        );
    }
    wait_everywhere(&cluster, &others, WEB, Some("4s")).await;

    cluster.run(0).await;
    let deleted = until(timeouts::RECOVERY, "writes work again", async || {
        let deleted = dc3.send(Method::DELETE, WEB, String::new()).await;
        let deleted = deleted.map_err(|error| format!("{error:#}"))?;
        deleted.ok().map_err(|error| format!("{error:#}"))?;
        Ok(deleted.text().trim().to_owned())
    })
    .await;
    assert_eq!(deleted, "{}");
    wait_everywhere(&cluster, &all, WEB, None).await;
    wait_everywhere(&cluster, &all, "/v1/config/proxy-defaults/global", Some("")).await;
}

/// Copies a directory recursively.
fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap() {
            kind if kind.is_dir() => copy_directory(&entry.path(), &to),
            kind if kind.is_file() => drop(std::fs::copy(entry.path(), &to).unwrap()),
            _ => {}
        }
    }
}

/// Writes a service-resolver in the primary datacenter as soon as it accepts writes.
async fn write_resolver(cluster: &Cluster, name: &str, timeout: &str) {
    let client = cluster.agents[0].client().with_timeout(timeouts::ANSWER);
    let body = resolver(timeout).replace("web", name);
    until(timeouts::RECOVERY, "the primary datacenter accepts writes", async || {
        let written = client.put("/v1/config", body.clone()).await;
        written.and_then(|response| response.ok().map(drop)).map_err(|error| format!("{error:#}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuilt_primary_restores_config_entries_from_other_datacenters() {
    let one = |dc| DatacenterSpec { dc, servers: 1, clients: 0 };
    let mut cluster = Cluster::plan(&[one("dc1"), one("dc2"), one("dc3")]);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "primary_datacenter": "dc1" }));
    }
    let bootstrap_entry: Value =
        serde_json::from_str(&resolver("1s").replace("web", "wanted")).unwrap();
    cluster.agents[0].configure(json!({ "config_entries": { "bootstrap": [bootstrap_entry] } }));
    cluster.launch().await;
    let path = |name: &str| format!("/v1/config/service-resolver/{name}");
    let all = [0, 1, 2];
    wait_everywhere(&cluster, &all, &path("wanted"), Some("1s")).await;
    for (name, timeout) in [("wanted", "2s"), ("web", "1s"), ("old", "1s")] {
        write_resolver(&cluster, name, timeout).await;
    }
    wait_everywhere(&cluster, &all, &path("old"), Some("1s")).await;

    // Restore the primary from an outdated copy of its data.
    let data = cluster.agents[0].data_dir();
    let saved = cluster.agents[0].dir.join("saved");
    cluster.agents[0].kill();
    copy_directory(&data, &saved);
    cluster.run(0).await;
    for (name, timeout) in [("web", "3s"), ("api", "1s")] {
        write_resolver(&cluster, name, timeout).await;
    }
    let client = cluster.agents[0].client().with_timeout(timeouts::ANSWER);
    client.send(Method::DELETE, &path("old"), String::new()).await.unwrap().ok().unwrap();
    wait_everywhere(&cluster, &all, &path("old"), None).await;
    cluster.agents[0].kill();
    std::fs::remove_dir_all(&data).unwrap();
    copy_directory(&saved, &data);
    cluster.run(0).await;
    write_resolver(&cluster, "db", "1s").await;
    let expected = [("db", Some("1s")), ("web", Some("3s")), ("api", Some("1s")), ("old", None)];
    for (name, timeout) in expected {
        wait_everywhere(&cluster, &all, &path(name), timeout).await;
    }

    // Rebuild the primary while another datacenter is down.
    cluster.agents[0].kill();
    cluster.agents[2].kill();
    std::fs::remove_dir_all(&data).unwrap();
    cluster.run(0).await;
    write_resolver(&cluster, "new", "1s").await;
    cluster.run(2).await;
    for (name, timeout) in expected.into_iter().chain([("new", Some("1s")), ("wanted", Some("2s"))])
    {
        wait_everywhere(&cluster, &all, &path(name), timeout).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_common_primary_a_write_goes_to_the_datacenter_that_it_names() {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let cluster = Cluster::start(&specs).await;
    let client = cluster.agents[0].client();
    put_text(&client, "/v1/config", resolver("1s")).await;

    put_text(&client, "/v1/config?dc=dc2", resolver("2s")).await;
    wait_everywhere(&cluster, &[1], WEB, Some("2s")).await;
    client.delete(&format!("{WEB}?dc=dc2")).await.unwrap().ok().unwrap();
    wait_everywhere(&cluster, &[1], WEB, None).await;
    let error = client.put("/v1/config?dc=cd2", resolver("3s")).await.unwrap().text();
    assert!(error.contains("unknown datacenter cd2") && !error.contains("promote"), "{error}");

    assert_eq!(client.json(WEB).await.unwrap()["ConnectTimeout"], "1s");
}
