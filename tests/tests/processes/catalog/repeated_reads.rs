//! A server answers a repeated read from its response cache exactly as it would without.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use hyper::{HeaderMap, Method, StatusCode};
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde_json::{Value, json};
use tests::harness::{client::Client, cluster::Cluster, timeouts, until};

use crate::{
    acl::{self, MANAGEMENT, Token, create_policy, create_token, write},
    dc1,
};

const PATHS: [&str; 12] = [
    "/v1/kv/a?",
    "/v1/kv/a?raw",
    "/v1/kv/b?pretty",
    "/v1/kv/?recurse",
    "/v1/kv/?keys",
    "/v1/catalog/services?",
    "/v1/catalog/nodes?",
    "/v1/catalog/service/a?",
    "/v1/health/service/a?passing",
    "/v1/health/service/b?cached",
    "/v1/health/service/b?dc=dc1",
    "/v1/health/state/critical?",
];

type Outcome = (StatusCode, HeaderMap, String);

async fn read(server: &Client, path: &str, headers: &[(&str, &str)]) -> Outcome {
    let mut response = server.send_with(Method::GET, path, headers, "").await.unwrap();
    response.headers.remove("date");
    response.headers.remove("x-causeway-trace");
    (response.status, response.headers.clone(), response.text())
}

/// With a header that no other request has, it is not in the cache.
async fn read_anew(server: &Client, path: &str, token: &str) -> Outcome {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let number = NUMBER.fetch_add(1, Relaxed).to_string();
    read(server, path, &[("x-consul-token", token), ("x-number", &number)]).await
}

async fn repeated_responses(server: &Client) -> u64 {
    let path = format!("/v1/agent/metrics?format=prometheus&token={MANAGEMENT}");
    let metrics = server.get(&path).await.unwrap().text();
    let value = metrics.lines().find_map(|line| line.strip_prefix("causeway_http_repeated "));
    value.unwrap().parse().unwrap()
}

fn rules(rng: &mut SmallRng) -> Value {
    let mut rule = || json!({ "policy": (["read", "read", "deny"].choose(rng)) });
    json!({
        "key": { "a": rule(), "b": rule() },
        "service": { "a": rule(), "b": rule() },
        "node_prefix": { "": rule() },
    })
}

/// Changes something that a response may depend on.
async fn change(server: &Client, token: &mut Token, rng: &mut SmallRng) {
    let name = ["a", "b"].choose(rng).unwrap();
    let delete = async |path: &str| {
        let response = server.delete(&format!("{path}?token={MANAGEMENT}")).await.unwrap();
        assert!(matches!(response.status.as_u16(), 200 | 404), "{response:?}");
    };
    let (path, body) = match rng.random_range(0..8) {
        0 => return delete(&format!("/v1/kv/{name}")).await,
        1 => return delete(&format!("/v1/config/service-resolver/{name}")).await,
        2 => {
            delete(&format!("/v1/acl/token/{}", token.accessor)).await;
            if rng.random() {
                *token = create_token(server, "some", false).await;
            }
            return;
        }
        3 => (format!("/v1/kv/{name}"), json!(rng.random::<u8>())),
        4 => {
            let status = ["passing", "critical"].choose(rng);
            let check = json!({ "Name": name, "ServiceID": name, "Status": status });
            let instance = json!({
                "Node": "n1", "Address": "10.0.0.1", "Service": { "Service": name }, "Check": check,
            });
            ("/v1/catalog/register".to_owned(), instance)
        }
        5 => {
            let path = format!("/v1/acl/policy/name/some?token={MANAGEMENT}");
            let id = server.json(&path).await.unwrap()["ID"].as_str().unwrap().to_owned();
            let policy = json!({ "Name": "some", "Rules": rules(rng).to_string() });
            (format!("/v1/acl/policy/{id}"), policy)
        }
        6 => {
            let default = *["", MANAGEMENT, &token.secret].choose(rng).unwrap();
            ("/v1/agent/token/default".to_owned(), json!({ "Token": default }))
        }
        _ => {
            let failover = json!({ "*": { "Datacenters": ["dc2"] } });
            let resolver =
                json!({ "Kind": "service-resolver", "Name": name, "Failover": failover });
            ("/v1/config".to_owned(), resolver)
        }
    };
    write(server, &path, body.to_string()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_read_never_differs_from_a_new_one() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    acl::launch(&mut cluster).await;
    let server = cluster.agents[0].client();
    create_policy(&server, "some", &json!({})).await;
    for seed in seeds::of(0..6) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut token = create_token(&server, "some", false).await;
        let mode = ["", "&stale", "&consistent"][seed as usize % 3];
        let paths: Vec<String> =
            PATHS.sample(&mut rng, 5).map(|it| format!("{it}{mode}")).collect();
        let before = repeated_responses(&server).await;
        for _ in 0..20 {
            change(&server, &mut token, &mut rng).await;
            for (path, secret) in paths.iter().flat_map(|it| [(it, ""), (it, &token.secret)]) {
                let before = read_anew(&server, path, secret).await;
                let mut repeated = Vec::new();
                for _ in 0..3 {
                    repeated.push(read(&server, path, &[("x-consul-token", secret)]).await);
                }
                // The server also writes by itself.
                let after = read_anew(&server, path, secret).await;
                for outcome in repeated.iter().filter(|_| before == after) {
                    assert_eq!(*outcome, after, "{path}");
                }
            }
        }
        assert!(repeated_responses(&server).await > before, "the cache was not used");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_repeats_nothing() {
    let mut cluster = Cluster::plan(&dc1(3, 0));
    for server in &mut cluster.agents {
        server.configure(json!({ "performance": { "rpc_hold_timeout": "1s" } }));
    }
    cluster.launch().await;
    let leader = cluster.leader("dc1", None).await;
    let server = cluster.agents[leader].client();
    server.kv_put("a", "1").await.unwrap();
    let paths = ["/v1/kv/a?consistent", "/v1/kv/a", "/v1/kv/a?stale"];
    for path in paths {
        let before = repeated_responses(&server).await;
        until(timeouts::CHANGE, "the response is repeated", async || {
            read(&server, path, &[]).await;
            (repeated_responses(&server).await > before).then_some(()).ok_or(path.to_owned())
        })
        .await;
    }
    (0..3).filter(|other| *other != leader).for_each(|other| cluster.agents[other].kill());
    assert!(read(&server, paths[0], &[]).await.0.is_server_error());
    until(timeouts::CHANGE, "the server knows no leader", async || {
        let (_, headers, _) = read_anew(&server, paths[2], "").await;
        (headers["x-consul-knownleader"] == "false").then_some(()).ok_or(format!("{headers:?}"))
    })
    .await;
    assert!(read(&server, paths[1], &[]).await.0.is_server_error());
    assert_eq!(read(&server, paths[2], &[]).await.1["x-consul-knownleader"], "false");
}
