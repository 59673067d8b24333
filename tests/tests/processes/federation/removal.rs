//! Removing and readmitting datacenters, and servers that leave or are forced to leave.

use hyper::StatusCode;
use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

fn three_datacenters() -> [DatacenterSpec; 3] {
    let one = |dc| DatacenterSpec { dc, servers: 1, clients: 0 };
    [DatacenterSpec { clients: 1, ..one("dc1") }, one("dc2"), one("dc3")]
}

/// Indexes of the agents in [`three_datacenters`].
const DC1_SERVER: usize = 0;
const DC1_CLIENT: usize = 1;
const DC2_SERVER: usize = 2;
const DC3_SERVER: usize = 3;

/// Waits until an agent lists exactly these datacenters.
async fn wait_for_datacenters(client: &Client, names: &[&str]) {
    until(timeouts::RECOVERY, &format!("the datacenters are {names:?}"), async || {
        let found = client.json("/v1/catalog/datacenters").await;
        let found = found.map_err(|error| format!("{error:#}"))?;
        let mut all: Vec<&str> = found.as_array().unwrap().iter().flat_map(Value::as_str).collect();
        all.sort();
        if all == names { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

/// Waits until an agent reports this health for a datacenter.
async fn wait_for_health(client: &Client, dc: &str, health: &str) {
    until(timeouts::RECOVERY, &format!("{dc} is {health}"), async || {
        let status = client.json("/v1/federation/status").await;
        let status = status.map_err(|error| format!("{error:#}"))?;
        let all = status["Datacenters"].as_array().unwrap();
        let matches = all.iter().any(|it| it["Name"] == dc && it["Health"] == health);
        if matches { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

/// Waits until a server shows a WAN member with this status; `None` means no such member.
async fn wait_for_member(client: &Client, name: &str, status: Option<u64>) {
    until(timeouts::RECOVERY, &format!("{name} is {status:?}"), async || {
        let found = client.json("/v1/agent/members?wan=1").await;
        let found = found.map_err(|error| format!("{error:#}"))?;
        let member = found.as_array().unwrap().iter().find(|member| member["Name"] == name);
        let shown = member.map(|member| member["Status"].as_u64().unwrap());
        if shown == status { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

async fn check_rejected(client: &Client, path: &str, reason: &str) {
    let response = client.put(path, "").await.unwrap();
    assert_eq!(response.status, StatusCode::BAD_REQUEST, "{path}: {}", response.text());
    assert!(response.text().contains(reason), "{path}: {}", response.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_datacenter_stays_out_until_readmitted() {
    let mut cluster = Cluster::start(&three_datacenters()).await;
    let client = |cluster: &Cluster, index: usize| cluster.agents[index].client();
    let dc1_client = client(&cluster, DC1_CLIENT);
    wait_for_health(&dc1_client, "dc2", "healthy").await;
    check_rejected(&dc1_client, "/v1/federation/remove/dc2", "dc2 is still healthy").await;
    check_rejected(&dc1_client, "/v1/federation/remove/dc1?force", "dc1 is the local datacenter")
        .await;
    check_rejected(&dc1_client, "/v1/federation/remove/dc9", "unknown datacenter dc9").await;
    check_rejected(&dc1_client, "/v1/federation/remove/dc2?undo", "dc2 is not removed").await;

    cluster.agents[DC2_SERVER].kill();
    wait_for_health(&dc1_client, "dc2", "lost").await;
    let removed = dc1_client.put("/v1/federation/remove/dc2", "").await.unwrap();
    assert_eq!((removed.status, &*removed.text()), (StatusCode::OK, "true"));
    for index in [DC1_CLIENT, DC3_SERVER] {
        wait_for_datacenters(&client(&cluster, index), &["dc1", "dc3"]).await;
    }

    // The datacenter stays out after it restarts, and after the servers that reject it restart.
    cluster.agents[DC1_SERVER].kill();
    cluster.run(DC1_SERVER).await;
    cluster.run(DC2_SERVER).await;
    let removed_server = client(&cluster, DC2_SERVER);
    until(timeouts::RECOVERY, "the join of dc2 fails, and names the removal", async || {
        let path = format!("/v1/agent/join/{}?wan=1", cluster.agents[DC1_SERVER].host);
        let response = removed_server.put(&path, "").await.map_err(|error| format!("{error:#}"))?;
        let text = response.text();
        let reason = "dc2 was removed from the federation by dc1-s1.dc1";
        if text.contains(reason) { Ok(()) } else { Err(text) }
    })
    .await;
    for index in [DC1_SERVER, DC3_SERVER] {
        wait_for_datacenters(&client(&cluster, index), &["dc1", "dc3"]).await;
        let status = client(&cluster, index).json("/v1/federation/status").await.unwrap();
        assert_eq!(status["Removed"][0]["Name"], "dc2", "{status}");
    }

    let readmitted =
        client(&cluster, DC3_SERVER).put("/v1/federation/remove/dc2?undo=1", "").await.unwrap();
    assert_eq!(readmitted.status, StatusCode::OK, "{}", readmitted.text());
    for index in [DC1_CLIENT, DC2_SERVER, DC3_SERVER] {
        wait_for_datacenters(&client(&cluster, index), &["dc1", "dc2", "dc3"]).await;
        let own = cluster.dc(index);
        if own != "dc2" {
            wait_for_health(&client(&cluster, index), "dc2", "healthy").await;
        }
    }
    let timeline = dc1_client.json("/v1/federation/timeline?dc=dc2").await.unwrap();
    let events = timeline["Events"].as_array().unwrap().iter().filter(|it| it["Kind"] == "removal");
    let texts: Vec<_> = events.map(|event| &event["Text"]).collect();
    assert!(
        texts.contains(&&json!("dc2 was readmitted to the federation by dc3-s1.dc3")),
        "{timeline}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_and_metrics_of_a_removed_datacenter_show_that_it_is_rejected() {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let cluster = Cluster::start(&specs).await;
    cluster.agents[0]
        .client()
        .put("/v1/federation/remove/dc2?force", "")
        .await
        .unwrap()
        .ok()
        .unwrap();
    let removed = cluster.agents[1].client();
    wait_for_health(&removed, "dc1", "rejecting").await;
    until(timeouts::CHANGE, "the metric has the same health", async || {
        let metrics = removed.get("/v1/agent/metrics?format=prometheus").await.unwrap().text();
        let current = metrics
            .lines()
            .filter(|it| it.starts_with("causeway_wan_health{") && it.ends_with(" 1"));
        match Vec::from_iter(current)[..] {
            [only] if only.contains(r#"health="rejecting""#) => Ok(()),
            ref others => Err(others.join("\n")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn left_and_force_left_servers_are_shown_as_left_everywhere() {
    let mut cluster = Cluster::start(&three_datacenters()).await;
    let others = [cluster.agents[DC1_SERVER].client(), cluster.agents[DC3_SERVER].client()];
    let left = cluster.agents[DC2_SERVER].client().put("/v1/agent/leave", "").await.unwrap();
    assert_eq!(left.status, StatusCode::OK, "{}", left.text());
    for client in &others {
        wait_for_member(client, "dc2-s1.dc2", Some(3)).await;
        wait_for_health(client, "dc2", "left").await;
        wait_for_datacenters(client, &["dc1", "dc3"]).await;
    }

    cluster.agents[DC1_SERVER].kill();
    wait_for_member(&others[1], "dc1-s1.dc1", Some(4)).await;
    let alive = others[1].put("/v1/agent/force-leave/dc3-s1.dc3?wan=1", "").await.unwrap();
    assert!(alive.text().contains("is alive"), "{}", alive.text());
    let (code, _, err) = cluster.agents[DC3_SERVER].run(&["force-leave", "-wan", "dc1-s1.dc1"]);
    assert_eq!(code, Some(0), "{err}");
    wait_for_member(&others[1], "dc1-s1.dc1", Some(3)).await;
    wait_for_health(&others[1], "dc1", "left").await;
    let (code, _, err) =
        cluster.agents[DC3_SERVER].run(&["force-leave", "-wan", "-prune", "dc1-s1.dc1"]);
    assert_eq!(code, Some(0), "{err}");
    wait_for_member(&others[1], "dc1-s1.dc1", None).await;

    cluster.run(DC1_SERVER).await;
    wait_for_member(&others[1], "dc1-s1.dc1", Some(1)).await;
    wait_for_health(&others[1], "dc1", "healthy").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_datacenter_is_known_after_the_only_other_server_restarts() {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let mut cluster = Cluster::start(&specs).await;
    let client = cluster.agents[0].client();
    let file = cluster.agents[0].data_dir().join("wan-lost");
    let wait_for_file = async |exists: bool| {
        until(timeouts::RECOVERY, &format!("the file exists: {exists}"), async || {
            if file.exists() == exists { Ok(()) } else { Err(String::new()) }
        })
        .await;
    };
    wait_for_file(false).await;
    cluster.agents[1].kill();
    wait_for_file(true).await;
    cluster.agents[0].kill();
    cluster.run(0).await;
    wait_for_health(&client, "dc2", "lost").await;
    wait_for_datacenters(&client, &["dc1", "dc2"]).await;

    cluster.run(1).await;
    wait_for_health(&client, "dc2", "healthy").await;
    wait_for_file(false).await;
}
