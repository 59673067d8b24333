//! Two clusters with the same datacenter name: the second is rejected until the first is gone.

use std::time::Duration;

use certs::{
    ca::{Authority, KeyAlgorithm},
    identity::Identity,
    store::WallClock,
};
use hyper::StatusCode;
use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec, issue},
    timeouts, until,
};
use topology::NodeRole;

const KEY: &str = "config/who";

/// Indexes of the agents.
const DC1_SERVER: usize = 0;
const DC1_CLIENT: usize = 1;
const DC2_SERVER: usize = 2;

/// Starts dc1, which mirrors the key, and dc2, where the key has the value `first`.
async fn start() -> Cluster {
    let specs = [
        DatacenterSpec { dc: "dc1", servers: 1, clients: 1 },
        DatacenterSpec { dc: "dc2", servers: 1, clients: 0 },
    ];
    let mut cluster = Cluster::plan(&specs);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "federation": { "mirror_kv": ["config/"] } }));
    }
    cluster.launch().await;
    assert!(cluster.agents[DC2_SERVER].client().kv_put(KEY, "first").await.unwrap());
    // The first cluster that dc1 knows keeps the name.
    let client = cluster.agents[DC1_SERVER].client();
    until(timeouts::RECOVERY, "dc1 knows the cluster of dc2", async || {
        let members = client.json("/v1/agent/members?wan=1").await;
        let members = members.map_err(|error| format!("{error:#}"))?;
        let mut all = members.as_array().unwrap().iter();
        let is_known =
            all.any(|it| it["Name"] == "dc2-s1.dc2" && it["Tags"]["cluster"].is_string());
        if is_known { Ok(()) } else { Err(members.to_string()) }
    })
    .await;
    cluster
}

/// Adds a server of another cluster named dc2 that only knows dc1, without starting it, and returns
/// its index.
fn add_conflicting_server(cluster: &mut Cluster) -> usize {
    let index = cluster.add("dc2", NodeRole::Server);
    let dc1 = cluster.agents[DC1_SERVER].host.to_string();
    cluster.agents[index].configure(json!({
        "bootstrap_expect": 1, "retry_join": [], "retry_join_wan": [dc1],
    }));
    index
}

/// Starts the second cluster and sets its key to `second`. It must not know the first one until then.
async fn start_conflicting_cluster(cluster: &mut Cluster, index: usize) {
    let join = cluster.agents[index].config["retry_join_wan"].clone();
    cluster.agents[index].configure(json!({ "retry_join_wan": [] }));
    cluster.agents[index].start().await;
    let client = cluster.agents[index].client();
    until(timeouts::RECOVERY, "the second cluster accepts writes", async || {
        client.kv_put(KEY, "second").await.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
    cluster.agents[index].kill();
    cluster.agents[index].configure(json!({ "retry_join_wan": join }));
    cluster.agents[index].start().await;
}

/// Reads the key from dc2.
async fn read_key(client: &Client, query: &str) -> Result<String, String> {
    let path = format!("/v1/kv/{KEY}?dc=dc2&raw&{query}");
    let response = client.get(&path).await.map_err(|error| format!("{error:#}"))?;
    if response.status == StatusCode::OK { Ok(response.text()) } else { Err(response.text()) }
}

/// Waits until the key in dc2 has this value.
async fn wait_for_value(client: &Client, query: &str, value: &str) {
    until(timeouts::RECOVERY, &format!("the key in dc2 is {value} ({query})"), async || {
        let found = read_key(client, query).await?;
        if found == value { Ok(()) } else { Err(found) }
    })
    .await;
}

/// Waits until an agent reports exactly these servers as rejected, and returns the first reason.
async fn wait_for_rejected(client: &Client, names: &[&str]) -> String {
    until(timeouts::RECOVERY, &format!("{names:?} are rejected"), async || {
        let status = client.json("/v1/federation/status").await;
        let status = status.map_err(|error| format!("{error:#}"))?;
        let rejected = status["Refused"].as_array().unwrap();
        let found: Vec<_> = rejected.iter().flat_map(|it| it["Name"].as_str()).collect();
        let reason = rejected.first().and_then(|it| it["Reason"].as_str()).unwrap_or_default();
        if found == names { Ok(reason.to_owned()) } else { Err(status.to_string()) }
    })
    .await
}

/// Waits until an agent's timeline has a rejection with this text.
async fn wait_for_rejection_event(client: &Client, text: &str) {
    until(timeouts::RECOVERY, &format!("the timeline contains {text:?}"), async || {
        let timeline = client.json("/v1/federation/timeline?dc=dc2").await;
        let timeline = timeline.map_err(|error| format!("{error:#}"))?;
        let mut events = timeline["Events"].as_array().unwrap().iter();
        let matches = |event: &Value| {
            event["Kind"] == "refusal" && event["Text"].as_str().unwrap().contains(text)
        };
        if events.any(matches) { Ok(()) } else { Err(timeline.to_string()) }
    })
    .await;
}

/// Returns the names of dc2's servers and the health of dc2, as reported by an agent.
async fn dc2_status(client: &Client) -> (Vec<String>, String) {
    let status = client.json("/v1/federation/status").await.unwrap();
    let all = status["Datacenters"].as_array().unwrap();
    let datacenter = all.iter().find(|it| it["Name"] == "dc2").unwrap();
    let names = datacenter["Servers"].as_array().unwrap().iter();
    let names = names.map(|it| it["Name"].as_str().unwrap().to_owned()).collect();
    (names, datacenter["Health"].as_str().unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_cluster_with_the_same_name_is_rejected_until_the_first_is_gone() {
    let mut cluster = start().await;
    let index = add_conflicting_server(&mut cluster);
    start_conflicting_cluster(&mut cluster, index).await;
    let [client, server, first, second] =
        [DC1_CLIENT, DC1_SERVER, DC2_SERVER, index].map(|index| cluster.agents[index].client());

    for client in [&client, &server, &first] {
        let reason = wait_for_rejected(client, &["dc2-s2.dc2"]).await;
        assert!(reason.starts_with("dc2 belongs to cluster "), "{reason}");
    }
    wait_for_rejected(&second, &["dc2-s1.dc2"]).await;
    // The first cluster is not affected. A mirror may have copied data of the second one before it
    // announced its cluster ID, and then corrects itself.
    wait_for_value(&client, "stale", "first").await;
    for _ in 0..50 {
        assert_eq!(read_key(&client, "consistent").await.unwrap(), "first");
        assert_eq!(read_key(&client, "stale").await.unwrap(), "first");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(dc2_status(&client).await, (vec!["dc2-s1".to_owned()], "healthy".to_owned()));
    let rejected = second.get("/v1/kv/a?dc=dc1").await.unwrap();
    assert_eq!(rejected.status, StatusCode::INTERNAL_SERVER_ERROR);
    assert!(rejected.text().contains("dc2 belongs to cluster"), "{}", rejected.text());
    // A manual join is rejected too.
    let joined =
        second.put(&format!("/v1/agent/join/{}?wan=1", cluster.agents[DC1_SERVER].host), "").await;
    let text = joined.unwrap().text();
    assert!(text.contains("dc2 belongs to cluster"), "{text}");

    wait_for_rejection_event(&server, "is rejected: dc2 belongs to cluster").await;
    wait_for_rejection_event(&first, "is rejected: dc2 belongs to cluster").await;
    wait_for_rejection_event(&second, "rejects this server: dc2 belongs to cluster").await;
    let log = cluster.agents[DC1_SERVER].full_log();
    assert_eq!(log.matches("member rejected").count(), 1, "{log}");
    assert!(
        cluster.agents[index]
            .full_log()
            .contains("another server rejects this one from the WAN pool")
    );
    let (code, out, err) = cluster.agents[DC1_SERVER].run(&["federation", "status"]);
    assert_eq!(code, Some(0), "{err}");
    assert!(out.contains("Refused:") && out.contains("dc2-s2.dc2"), "{out}");

    // After a restart it announces its cluster ID before Raft has started.
    cluster.agents[index].kill();
    cluster.agents[index].start().await;
    wait_for_rejected(&second, &["dc2-s1.dc2"]).await;
    assert_eq!(read_key(&client, "consistent").await.unwrap(), "first");

    // The second cluster is accepted when the first is gone.
    cluster.agents[DC2_SERVER].kill();
    wait_for_value(&client, "consistent", "second").await;
    wait_for_value(&client, "stale", "second").await;
    wait_for_rejected(&server, &[]).await;
    assert_eq!(dc2_status(&client).await.0, ["dc2-s2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuilt_datacenter_rejoins_with_new_servers_data_and_ca() {
    let mut cluster = start().await;
    let [client, server] = [DC1_CLIENT, DC1_SERVER].map(|index| cluster.agents[index].client());
    wait_for_value(&client, "stale", "first").await;
    // The cluster ID of the first server must be known. Otherwise it looks like any failed server.
    until(timeouts::RECOVERY, "the cluster ID of the first server is known", async || {
        let members = server.json("/v1/agent/members?wan=1").await;
        let members = members.map_err(|error| format!("{error:#}"))?;
        let first = members.as_array().into_iter().flatten().find(|it| it["Name"] == "dc2-s1.dc2");
        let says = first.is_some_and(|first| first["Tags"]["cluster"].is_string());
        if says { Ok(()) } else { Err(members.to_string()) }
    })
    .await;
    cluster.agents[DC2_SERVER].kill();

    let index = add_conflicting_server(&mut cluster);
    let authority =
        Authority::create("new", KeyAlgorithm::EcdsaP256, WallClock::System.now(), 2).unwrap();
    let old = std::fs::read_to_string(cluster.ca_file()).unwrap();
    let both = format!("{old}{}", authority.certificate_pem());
    let agent = &mut cluster.agents[index];
    let dir = agent.dir.join("new");
    let host = agent.host;
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join("ca.pem"), &both).unwrap();
    let name = agent.name.parse().unwrap();
    let identity = Identity::new("dc2".parse().unwrap(), NodeRole::Server, Some(name));
    let tls = issue(&authority, &dir.join("ca.pem"), &dir, identity, host);
    agent.configure(json!({ "tls": tls }));
    start_conflicting_cluster(&mut cluster, index).await;
    until(timeouts::RECOVERY, "the certificate of the new CA is rejected", async || {
        let log = cluster.agents[DC1_SERVER].full_log();
        let matches = |line: &str| line.contains(&host.to_string()) && line.contains("certificate");
        if log.lines().any(matches) { Ok(()) } else { Err(log) }
    })
    .await;
    assert_eq!(dc2_status(&server).await.0, ["dc2-s1"]);

    // Make the other datacenters trust the new CA in addition to the old one.
    std::fs::write(cluster.ca_file(), &both).unwrap();
    for index in [DC1_SERVER, DC1_CLIENT] {
        let (code, _, err) = cluster.agents[index].run(&["reload"]);
        assert_eq!(code, Some(0), "{err}");
    }
    wait_for_value(&client, "consistent", "second").await;
    wait_for_value(&client, "stale", "second").await;
    until(timeouts::RECOVERY, "dc2 is healthy", async || {
        let found = dc2_status(&server).await;
        let matches = found == (vec!["dc2-s2".to_owned()], "healthy".to_owned());
        if matches { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
    client.put("/v1/operator/accept/empty-state?dc=dc2", "").await.unwrap().ok().unwrap();
    until(timeouts::RECOVERY, "the key is mirrored", async || {
        let mirrored = client.get(&format!("/v1/kv/{KEY}?dc=dc2&stale")).await;
        let mirrored = mirrored.map_err(|error| format!("{error:#}"))?;
        let source = mirrored.header("x-causeway-source").to_owned();
        if source == "mirror" { Ok(()) } else { Err(source) }
    })
    .await;
    let back = cluster.agents[index].client().get("/v1/catalog/nodes?dc=dc1").await.unwrap();
    assert_eq!(back.status, StatusCode::OK, "{}", back.text());
}
