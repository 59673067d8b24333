//! The interfaces around shares: caches, agents without failover, and the health URL. The simulation `shares`
//! counts where the requests go.

use bytes::Bytes;
use hickory_proto::rr::RecordType;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::Cluster,
    dns::{DnsClient, summarize},
    timeouts, until,
};

use crate::failover::lookups::{ADDRESSES, DNS_PORT, set_status, start, wait_until_served_by};

const WEB: &str = "/v1/health/service/web?passing";

/// Restarts the client agent of dc1 with further settings, and returns its position.
async fn configure_client(cluster: &mut Cluster, settings: Value) -> usize {
    let index = cluster.clients("dc1")[0];
    cluster.agents[index].kill();
    cluster.agents[index].configure(settings);
    cluster.run(index).await;
    cluster.ready().await;
    index
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_policy_and_its_removal_wake_blocking_queries() {
    let cluster = start(Value::Null).await;
    set_status(&cluster, 1, "passing").await;
    let client = cluster.agents[cluster.clients("dc1")[0]].client().with_timeout(timeouts::CHANGE);
    let entry = json!({
        "Kind": "service-resolver", "Name": "web", "Failover": { "*": { "Datacenters": ["dc2"] } },
    });
    let changes = [
        (Method::PUT, "/v1/config", entry.to_string(), true),
        (Method::DELETE, "/v1/config/service-resolver/web", String::new(), false),
    ];
    for (method, path, body, has_instance) in changes {
        let mut watches = Vec::new();
        for path in [WEB.to_owned(), format!("{WEB}&cached")] {
            let client = client.clone();
            let mut last = client.get(&path).await.unwrap();
            watches.push(tokio::spawn(async move {
                while last.text().contains(ADDRESSES[1]) != has_instance {
                    let path = format!("{path}&wait=10m&index={}", last.index());
                    last = client.get(&path).await.unwrap();
                }
            }));
        }
        client.send(method, path, body).await.unwrap().ok().unwrap();
        for watch in watches {
            watch.await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_without_failover_lists_failed_instances() {
    let mut cluster = start(json!({ "min_healthy": 1 })).await;
    let index =
        configure_client(&mut cluster, json!({ "http_config": { "failover": false } })).await;
    set_status(&cluster, 0, "critical").await;
    set_status(&cluster, 1, "passing").await;
    wait_until_served_by(&cluster.agents[cluster.servers("dc1")[0]].client(), WEB, &[1]).await;
    let agent = &cluster.agents[index];
    let listed = agent.client().get("/v1/health/service/web").await.unwrap().text();
    assert!(listed.contains(ADDRESSES[0]) && !listed.contains(ADDRESSES[1]), "{listed}");
    let dns = DnsClient((agent.host, DNS_PORT).into());
    let answer = dns.query("web.service.consul.", RecordType::A).await.unwrap();
    assert!(summarize(&answer).1.is_empty(), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_local_instances_follow_their_substitutes_unless_the_caller_asks_for_passing() {
    let cluster = start(json!({ "min_healthy": 1 })).await;
    set_status(&cluster, 0, "critical").await;
    set_status(&cluster, 1, "passing").await;
    let client = cluster.agents[cluster.clients("dc1")[0]].client();
    wait_until_served_by(&client, WEB, &[1]).await;

    let all = client.get("/v1/health/service/web").await.unwrap();
    let rows: Vec<Value> = serde_json::from_slice(&all.body).unwrap();
    let addresses = Vec::from_iter(rows.iter().map(|row| &row["Node"]["Address"]));
    assert_eq!(addresses, [ADDRESSES[1], ADDRESSES[0]]);
    assert_eq!(all.header("x-causeway-served-dc"), "dc2");
    assert_ne!(rows[0]["Node"]["ID"], rows[1]["Node"]["ID"], "Traefik would confuse them");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_health_url_outlasts_the_servers() {
    let mut cluster = start(json!({ "min_healthy": 1 })).await;
    set_status(&cluster, 0, "passing").await;
    let client = cluster.agents[cluster.clients("dc1")[0]].client();
    let serves = async || client.get("/v1/federation/serves/web").await.unwrap().ok().map(drop);
    until(timeouts::CHANGE, "dc1 serves web", async || serves().await.map_err(|it| it.to_string()))
        .await;

    for dc in cluster.datacenters() {
        let server = cluster.servers(&dc)[0];
        cluster.agents[server].kill();
    }
    serves().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_port_of_the_health_url_follows_the_shares_and_has_nothing_else() {
    const PORT: u16 = 8580;
    let mut cluster = start(json!({ "weights": { "dc1": 70, "dc2": 30 } })).await;
    let ports = json!({ "ports": { "dns": DNS_PORT, "https": -1, "serves": PORT } });
    let index = configure_client(&mut cluster, ports).await;
    set_status(&cluster, 0, "passing").await;
    set_status(&cluster, 1, "passing").await;
    let agent = &cluster.agents[index];
    wait_until_served_by(&agent.client(), WEB, &[0, 1]).await;
    let public = Client::new((agent.host, PORT).into());
    for client in [&public, &agent.client()] {
        for method in [Method::GET, Method::HEAD, Method::OPTIONS] {
            for (end, status) in [("web?threshold=70", 200), ("web?threshold=71", 503), ("db", 503)]
            {
                let path = format!("/v1/federation/serves/{end}");
                let answer = client.send(method.clone(), &path, Bytes::new()).await.unwrap();
                assert_eq!(answer.status, status, "{method} {end}");
            }
        }
    }
    assert_eq!(public.get("/v1/agent/self").await.unwrap().status, StatusCode::NOT_FOUND);
    for parameter in ["filter=true", "threshold=0"] {
        let answer = public.get(&format!("/v1/federation/serves/web?{parameter}")).await.unwrap();
        assert_eq!(answer.status, StatusCode::BAD_REQUEST, "{parameter}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readiness_knows_that_callers_reject_instances_with_warnings() {
    let cluster = start(json!({ "min_healthy": 1 })).await;
    set_status(&cluster, 0, "warning").await;
    set_status(&cluster, 1, "passing").await;
    let agent = &cluster.agents[cluster.servers("dc1")[0]];
    wait_until_served_by(&agent.client(), WEB, &[1]).await;
    until(timeouts::CHANGE, "dc2 cannot be lost", async || {
        match agent.run(&["federation", "ready", "dc2"]) {
            (Some(2), out, _) if out.contains("(only passing) only find instances in dc2") => {
                Ok(())
            }
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}
