//! The control plane of the service mesh: certificates, intentions and lookups of proxies, while the
//! primary datacenter or the servers are away.

use certs::mesh::authority::verify_leaf;
use hickory_proto::rr::RecordType;
use hyper::StatusCode;
use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    dns::{DnsClient, summarize},
    timeouts, until,
};
use time::OffsetDateTime;
use tokio::task::JoinSet;

use crate::{
    agent::disconnected::{DNS, wait_for_nodes, wait_for_server_status},
    dc1,
};

const ROOTS: &str = "/v1/agent/connect/ca/roots";

/// The servers of dc1 and dc2, and the client agent of dc2.
const PRIMARY: usize = 0;
const SECONDARY: usize = 1;
const CLIENT: usize = 2;

async fn two_datacenters() -> Cluster {
    let mut cluster = Cluster::plan(&[
        DatacenterSpec { dc: "dc1", servers: 1, clients: 0 },
        DatacenterSpec { dc: "dc2", servers: 1, clients: 1 },
    ]);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "primary_datacenter": "dc1", "default_intention_policy": "deny" }));
    }
    cluster.agents[CLIENT].configure(json!({ "ports": { "dns": DNS, "https": -1 } }));
    cluster.launch().await;
    // Until dc2 has its first copy of the intentions, it refuses to decide.
    let intentions = "/v1/connect/intentions/match?by=destination&name=unused";
    wait_for(&cluster.agents[CLIENT].client(), intentions, |_| true).await;
    cluster
}

/// Waits until a request succeeds with an answer that meets a condition.
async fn wait_for(client: &Client, path: &str, is_met: impl Fn(&Value) -> bool) -> Value {
    until(timeouts::CHANGE, path, async || {
        let found = client.json(path).await.map_err(|error| format!("{error:#}"))?;
        if is_met(&found) { Ok(found) } else { Err(found.to_string()) }
    })
    .await
}

async fn leaf(client: &Client, service: &str) -> Value {
    wait_for(client, &format!("/v1/agent/connect/ca/leaf/{service}"), |_| true).await
}

/// Returns the identity in a leaf, if the roots accept it.
fn verify(leaf: &Value, roots: &Value) -> String {
    let roots = roots["Roots"].as_array().unwrap().iter();
    let roots: String = roots.map(|root| root["RootCert"].as_str().unwrap()).collect();
    let identity =
        verify_leaf(leaf["CertPEM"].as_str().unwrap(), &roots, OffsetDateTime::now_utc());
    identity.map(|it| format!("{} in {}", it.service, it.dc)).unwrap()
}

async fn set_intention(client: &Client, source: &str, destination: &str, action: &str) {
    let path = format!("/v1/connect/intentions/exact?source={source}&destination={destination}");
    client.put(&path, json!({ "Action": action }).to_string()).await.unwrap().ok().unwrap();
}

async fn is_authorized(client: &Client, source: &str) -> bool {
    let uri = format!("spiffe://any.consul/ns/default/dc/dc1/svc/{source}");
    let body = json!({ "Target": "db", "ClientCertURI": uri }).to_string();
    let response = client.post("/v1/agent/connect/authorize", body).await.unwrap();
    response.ok().unwrap();
    serde_json::from_slice::<Value>(&response.body).unwrap()["Authorized"] == true
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_issued_without_the_primary_and_after_a_promotion() {
    let mut cluster = two_datacenters().await;
    let primary = cluster.agents[PRIMARY].client();
    let client = cluster.agents[CLIENT].client();
    assert_eq!(primary.get("/v1/federation/mesh/ca").await.unwrap().status, StatusCode::NOT_FOUND);
    let old_leaf = leaf(&client, "web").await;
    let old_index = client.get("/v1/agent/connect/ca/leaf/web").await.unwrap().index();
    let old_roots = primary.json(ROOTS).await.unwrap();
    assert_eq!(verify(&old_leaf, &old_roots), "web in dc2");

    cluster.agents[PRIMARY].kill();
    cluster.agents[SECONDARY].kill();
    cluster.run(SECONDARY).await;
    assert_eq!(verify(&leaf(&client, "api").await, &old_roots), "api in dc2");

    for path in ["/v1/federation/promote/dc2?force", "/v1/federation/mesh/rotate-ca"] {
        until(timeouts::CHANGE, path, async || {
            client.put(path, "").await.and_then(|it| it.ok()).map_err(|error| format!("{error:#}"))
        })
        .await;
    }
    let renewal = format!("/v1/agent/connect/ca/leaf/web?index={old_index}");
    let new_leaf = client.with_timeout(timeouts::CHANGE).json(&renewal).await.unwrap();
    assert_ne!(new_leaf["SerialNumber"], old_leaf["SerialNumber"]);

    cluster.run(PRIMARY).await;
    let new_roots =
        wait_for(&primary, ROOTS, |it| it["ActiveRootID"] != old_roots["ActiveRootID"]).await;
    for roots in [&old_roots, &new_roots] {
        assert_eq!([verify(&old_leaf, roots), verify(&new_leaf, roots)], ["web in dc2"; 2]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuilt_primary_accepts_the_leaves_of_other_datacenters() {
    let mut cluster = two_datacenters().await;
    let primary = cluster.agents[PRIMARY].client();
    let client = cluster.agents[CLIENT].client();
    let old_leaf = leaf(&client, "web").await;
    let old_roots = client.json(ROOTS).await.unwrap();
    cluster.agents[PRIMARY].kill();
    std::fs::remove_dir_all(cluster.agents[PRIMARY].data_dir()).unwrap();
    cluster.run(PRIMARY).await;
    let roots =
        wait_for(&client, ROOTS, |it| it["ActiveRootID"] != old_roots["ActiveRootID"]).await;
    assert_eq!(roots["TrustDomain"], old_roots["TrustDomain"]);
    assert_eq!(verify(&leaf(&primary, "db").await, &roots), "db in dc1");
    assert_eq!(verify(&old_leaf, &primary.json(ROOTS).await.unwrap()), "web in dc2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_without_servers_enforces_intentions_and_gets_certificates() {
    let mut cluster = two_datacenters().await;
    let client = cluster.agents[CLIENT].client();
    assert!(!is_authorized(&client, "web").await);
    set_intention(&client, "web", "db", "allow").await;
    until(timeouts::CHANGE, "the intention applies", async || {
        is_authorized(&client, "web").await.then_some(()).ok_or_else(|| "denied".to_owned())
    })
    .await;
    let roots = wait_for(&client, ROOTS, |_| true).await;
    let fallback_servers = cluster.agents[CLIENT].data_dir().join("refuges.json");
    until(timeouts::LONG, "the agent knows fallback servers", async || {
        let known = std::fs::read_to_string(&fallback_servers).unwrap_or_default();
        if known.contains("dc1") { Ok(()) } else { Err(known) }
    })
    .await;

    cluster.agents[SECONDARY].kill();
    wait_for_server_status(&client, "cut off").await;
    assert!(is_authorized(&client, "web").await);
    assert!(!is_authorized(&client, "other").await);
    assert_eq!(verify(&leaf(&client, "db").await, &roots), "db in dc2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_intentions_of_one_destination_are_all_stored() {
    let cluster = Cluster::start(&dc1(1, 0)).await;
    let client = cluster.agents[0].client();
    let sources: Vec<String> = (0..20).map(|number| format!("s{number}")).collect();
    let writes = sources.iter().cloned().map(|source| {
        let client = client.clone();
        async move { set_intention(&client, &source, "db", "deny").await }
    });
    writes.collect::<JoinSet<_>>().join_all().await;
    let malformed = client.get("/v1/connect/intentions/s1").await.unwrap();
    assert_eq!(malformed.status, StatusCode::BAD_REQUEST);
    let entry = client.json("/v1/config/service-intentions/db").await.unwrap();
    assert_eq!(entry["Sources"].as_array().unwrap().len(), sources.len());
    for (source, is_allowed) in [("s7", false), ("other", true)] {
        let path = format!("/v1/connect/intentions/check?source={source}&destination=db");
        assert_eq!(client.json(&path).await.unwrap(), json!({ "Allowed": is_allowed }));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_snapshot_brings_back_the_authority_of_a_lost_cluster() {
    let spec = dc1(1, 0);
    let (lost, new) = tokio::join!(Cluster::start(&spec), Cluster::start(&spec));
    let lost = lost.agents[0].client();
    let new = new.agents[0].client();
    let old_leaf = leaf(&lost, "web").await;
    let early_leaf = leaf(&new, "db").await;
    let old_roots = lost.json(ROOTS).await.unwrap();
    let snapshot = lost.get("/v1/snapshot").await.unwrap().body;
    new.put("/v1/snapshot", snapshot.clone()).await.unwrap().ok().unwrap();
    let roots = wait_for(&new, ROOTS, |it| it["ActiveRootID"] == old_roots["ActiveRootID"]).await;
    assert_eq!(
        [verify(&old_leaf, &roots), verify(&early_leaf, &roots)],
        ["web in dc1", "db in dc1"]
    );

    let configuration = new.get("/v1/connect/ca/configuration").await.unwrap().body;
    new.put("/v1/connect/ca/configuration", configuration).await.unwrap().ok().unwrap();
    let rotated = new.put("/v1/federation/mesh/rotate-ca", "").await.unwrap();
    new.put("/v1/snapshot", snapshot).await.unwrap().ok().unwrap();
    let roots = new.json("/v1/connect/ca/roots").await.unwrap();
    assert_eq!(rotated.text(), json!({ "ActiveRootID": roots["ActiveRootID"] }).to_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_of_proxies_fail_over_and_drains_know_their_connections() {
    let cluster = two_datacenters().await;
    let primary = cluster.agents[PRIMARY].client();
    let client = cluster.agents[CLIENT].client();
    let proxy = json!({ "Kind": "connect-proxy", "Name": "p", "Port": 1, "Proxy": { "DestinationServiceName": "db" } });
    let gateway = json!({ "Kind": "mesh-gateway", "Name": "edge", "Port": 2 });
    for service in [proxy, gateway] {
        primary.put("/v1/agent/service/register", service.to_string()).await.unwrap().ok().unwrap();
    }
    let resolver = json!({ "Kind": "service-resolver", "Name": "db", "Failover": { "*": { "Datacenters": ["dc1"] } } });
    primary.put("/v1/config", resolver.to_string()).await.unwrap().ok().unwrap();
    wait_for_nodes(&client, "/v1/health/connect/db", &["dc1-s1"]).await;
    wait_for_nodes(&client, "/v1/health/connect/db?no-failover", &[]).await;
    wait_for_nodes(&client, "/v1/federation/mesh/gateways?dc=dc1&cached", &["dc1-s1"]).await;
    let forecast = client.json("/v1/federation/failover?lose=dc1").await.unwrap();
    assert_eq!(
        forecast["Nowhere"],
        json!(["db"]),
        "proxies and gateways are not looked up by name"
    );
    let dns = DnsClient((cluster.agents[CLIENT].host, DNS).into());
    for (name, addresses) in
        [("db.connect.consul", 1), ("db.virtual.consul", 1), ("no.virtual.consul", 0)]
    {
        let (_, found) = summarize(&dns.query(name, RecordType::A).await.unwrap());
        assert_eq!(found.len(), addresses, "{name}");
    }

    let upstream =
        json!({ "Service": "db", "Datacenter": "dc1", "OpenConnections": 3, "Rate": 1.5 });
    let usage = json!({ "Proxy": "p", "Service": "web", "Upstreams": [upstream] }).to_string();
    let drain = "/v1/federation/drain/dc1?expires=1h&override=primary,nowhere,capacity,unreachable";
    client.put(drain, "").await.unwrap().ok().unwrap();
    client.put("/v1/federation/mesh/usage", usage).await.unwrap().ok().unwrap();
    let drains = wait_for(&client, "/v1/federation/drain", |it| it[0]["Rate"] == 1.5).await;
    assert_eq!(drains[0]["OpenConnections"], 3);
}

async fn put(client: &Client, path: &str, body: Value) {
    client.put(path, body.to_string()).await.unwrap().ok().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_dns_and_leaves_follow_the_entries_of_gateways() {
    let cluster = two_datacenters().await;
    let primary = cluster.agents[PRIMARY].client();
    let client = cluster.agents[CLIENT].client();
    let register = "/v1/agent/service/register";
    put(&primary, register, json!({ "Name": "db" })).await;
    put(&primary, register, json!({ "Kind": "terminating-gateway", "Name": "out", "Port": 1 }))
        .await;
    put(&client, register, json!({ "Kind": "ingress-gateway", "Name": "in" })).await;
    let before = leaf(&client, "in").await;
    let listener = json!({ "Port": 80, "Services": [{ "Name": "db" }] });
    for entry in [
        json!({ "Kind": "service-resolver", "Name": "db", "Failover": { "*": { "Datacenters": ["dc1"] } } }),
        json!({ "Kind": "ingress-gateway", "Name": "in", "Listeners": [listener] }),
    ] {
        put(&primary, "/v1/config", entry).await;
    }
    wait_for_nodes(&client, "/v1/health/ingress/db", &["dc2-c1"]).await;
    let dns = DnsClient((cluster.agents[CLIENT].host, DNS).into());
    assert_eq!(summarize(&dns.query("db.ingress.consul", RecordType::A).await.unwrap()).1.len(), 1);
    wait_for(&client, "/v1/agent/connect/ca/leaf/in", |it| it["CertPEM"] != before["CertPEM"])
        .await;

    // The cache follows with a blocking query.
    let proxies = "/v1/health/connect/db?cached";
    wait_for_nodes(&client, proxies, &[]).await;
    let entry =
        json!({ "Kind": "terminating-gateway", "Name": "out", "Services": [{ "Name": "*" }] });
    put(&primary, "/v1/config", entry).await;
    wait_for_nodes(&client, proxies, &["dc1-s1"]).await;
    put(&primary, "/v1/agent/service/maintenance/db?enable=true", Value::Null).await;
    wait_for_nodes(&client, proxies, &[]).await;
}
