//! Routers, splitters and resolvers: the same requests through a sidecar and an ingress gateway, and what
//! the API and `failover explain` say about them.

use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, client::Client, timeouts, until};
use tokio::task::JoinSet;

use crate::mesh::{
    envoy::fixture::{
        add_service, call, expect, expect_shares, http_service, plan, set_entry, set_maintenance,
    },
    pairs::{Pair, test_all_pairs},
    proxies::fixture::at,
};

/// Services with their IDs and ports.
const INSTANCES: [(&str, &str, u16); 3] =
    [("api", "v1", 7000), ("api", "v2", 7002), ("admin", "admin", 7004)];

const SIDECAR_PORT: u16 = 9191;
const INGRESS_PORT: u16 = 8080;

/// Starts the services, and writes the entries.
async fn prepare(agent: &AgentProcess) -> Vec<JoinSet<()>> {
    let mut services = Vec::new();
    for (name, id, port) in INSTANCES {
        services.push(http_service(at(agent, port), id).await);
        add_service(agent, name, id, port, &[]).await;
    }
    add_service(agent, "web", "web", 7010, &[("api", SIDECAR_PORT)]).await;
    set_entry(agent, "proxy-defaults", "global", json!({ "Config": { "protocol": "http" } })).await;
    set_entry(agent, "service-defaults", "admin", json!({ "Protocol": "http2" })).await;
    let subset = |id| json!({ "Filter": format!("Service.Meta.id == {id}") });
    let subsets = json!({ "v1": subset("v1"), "v2": subset("v2"), "all": {} });
    set_entry(
        agent,
        "service-resolver",
        "api",
        json!({ "Subsets": subsets, "DefaultSubset": "v1" }),
    )
    .await;
    let listener = json!({ "Port": INGRESS_PORT, "Protocol": "http", "Services": [{ "Name": "api", "Hosts": ["*"] }] });
    set_entry(agent, "ingress-gateway", "ingress-gateway", json!({ "Listeners": [listener] }))
        .await;
    services
}

fn routes() -> Value {
    let route = |http: Value, destination: Value| json!({ "Match": { "HTTP": http }, "Destination": destination });
    let note = |text| json!({ "Set": { "x-note": text } });
    let v2 = json!({ "ServiceSubset": "v2" });
    json!({ "Routes": [
        route(json!({ "PathPrefix": "/admin/" }), json!({ "Service": "admin", "PrefixRewrite": "/" })),
        route(json!({ "Header": [{ "Name": "X-User", "Regex": "(ann|bob)[0-9]{1,64}" }], "Methods": ["get"] }), v2.clone()),
        route(json!({ "QueryParam": [{ "Name": "beta", "Present": true }] }), v2.clone()),
        route(json!({ "PathExact": "/Case", "CaseInsensitive": true }), v2),
        route(json!({ "PathRegex": r"/notes/\d+" }), json!({ "RequestHeaders": note("100% in"), "ResponseHeaders": note("%OUT%") })),
        route(json!({ "PathExact": "/slow" }), json!({ "RequestTimeout": "100ms" })),
        route(json!({ "PathExact": "/flaky" }), json!({ "ServiceSubset": "all", "NumRetries": 9, "RetryOnStatusCodes": [503] })),
    ] })
}

/// Changes the entries, and checks where the requests to a sidecar and to an ingress gateway go.
async fn check_routing(agent: &AgentProcess) {
    let clients = [SIDECAR_PORT, INGRESS_PORT].map(|port| move || Client::new(at(agent, port)));
    for client in clients {
        expect(&client(), "GET /admin/a", "200 v1 /admin/a").await;
    }
    set_entry(agent, "service-router", "api", routes()).await;
    for client in clients {
        // The built-in sidecar does not look into connections that it has opened without routes.
        until(timeouts::CHANGE, "the router applies", async || {
            let result = call(&client(), "GET /admin/a?b").await;
            (result == "200 admin /a?b").then_some(()).ok_or(result)
        })
        .await;
        let client = client();
        for (request, expected) in [
            ("GET / x-user=ann7", "200 v2 /"),
            ("PUT / x-user=ann7", "200 v1 /"),
            ("GET / x-user=joann7", "200 v1 /"),
            ("GET /?a=1&beta", "200 v2 /?a=1&beta"),
            ("GET /cASE", "200 v2 /cASE"),
            ("GET /notes/1 x-note=old", "200 v1 /notes/1 100% in %OUT%"),
            ("GET /notes/1/a", "200 v1 /notes/1/a"),
        ] {
            assert_eq!(call(&client, request).await, expected, "{request}");
        }
        assert!(call(&client, "GET /slow").await.starts_with("504"));
        for _ in 0..4 {
            assert_eq!(call(&client, "GET /flaky").await, "200 v2 /flaky");
        }
    }
    let splits =
        json!([{ "Weight": 75, "ServiceSubset": "v1" }, { "Weight": 25, "ServiceSubset": "v2" }]);
    set_entry(agent, "service-splitter", "api", json!({ "Splits": splits })).await;
    for (is_down, shares) in [(false, &[("v1", 75), ("v2", 25)][..]), (true, &[("v2", 100)])] {
        set_maintenance(agent, "v1", is_down).await;
        for client in clients {
            expect_shares(&client(), shares).await;
        }
    }
    set_maintenance(agent, "v1", false).await;
}

test_all_pairs!(proxies_follow_routers_and_splitters);
async fn proxies_follow_routers_and_splitters(pair: Pair) {
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let _services = prepare(agent).await;
    let mut proxies =
        vec![pair.source.ingress(agent).await, pair.source.sidecar(agent, "web").await];
    for (_, id, _) in INSTANCES {
        proxies.push(pair.destination.sidecar(agent, id).await);
    }
    check_routing(agent).await;
    if pair.source.is_envoy() {
        check_load_balancers(agent).await;
    }
    for proxy in &proxies {
        proxy.assert_nothing_rejected().await;
    }
}

async fn check_load_balancers(agent: &AgentProcess) {
    let web = Client::new(at(agent, SIDECAR_PORT));
    for kind in ["service-splitter", "service-router"] {
        agent.client().delete(&format!("/v1/config/{kind}/api")).await.unwrap().ok().unwrap();
    }
    for policy in ["least_request", "random", "maglev", "ring_hash"] {
        let hashes = json!([{ "Field": "header", "FieldValue": "x-key" }, { "Field": "cookie", "FieldValue": "c" }]);
        // The addresses are random, and a small ring divides the keys unevenly for some of them.
        let balancer = json!({ "Policy": policy, "HashPolicies": hashes, "RingHashConfig": { "MinimumRingSize": 9999, "MaximumRingSize": 4096 } });
        set_entry(agent, "service-resolver", "api", json!({ "LoadBalancer": balancer })).await;
        expect_shares(&web, &[("v1", 50), ("v2", 50)]).await;
    }
    until(timeouts::CHANGE, "a key selects one instance", async || {
        let mut results = std::collections::BTreeSet::new();
        for _ in 0..20 {
            results.insert(call(&web, "GET / x-key=7").await);
        }
        (results.len() == 1 && results.first().unwrap().starts_with("200"))
            .then_some(())
            .ok_or(format!("{results:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_and_explain_show_the_chain_that_proxies_follow() {
    let mut cluster = plan(&["dc1", "dc2"]);
    cluster.launch().await;
    let [dc1, dc2] = &cluster.agents[..] else { unreachable!() };
    let client = dc1.client();
    let router =
        json!({ "Kind": "service-router", "Name": "api", "Routes": [routes()["Routes"][0]] });
    let rejected = client.put("/v1/config", router.to_string()).await.unwrap();
    assert!(
        rejected.status == 400 && rejected.text().contains("set Protocol to http"),
        "{}",
        rejected.text()
    );
    set_entry(dc1, "service-defaults", "api", json!({ "Protocol": "http" })).await;
    let index = client.get("/v1/discovery-chain/api").await.unwrap().index();
    let path = format!("/v1/discovery-chain/api?cached&index={index}");
    let (changed, ()) =
        tokio::join!(client.json(&path), set_entry(dc1, "service-router", "api", router));
    let rejected = client.delete("/v1/config/service-defaults/api").await.unwrap();
    assert!(
        rejected.status == 400 && rejected.text().contains("service-router/api"),
        "{}",
        rejected.text()
    );
    let chain = &changed.unwrap()["Chain"];
    assert_eq!(
        chain["Nodes"][chain["StartNode"].as_str().unwrap()]["Routes"][0]["NextNode"],
        "resolver:admin.default.default.dc1"
    );
    let overrides = json!({ "OverrideProtocol": "tcp", "OverrideConnectTimeout": 2_000_000_000_u64, "OverrideMeshGateway": { "Mode": "local" } });
    let compiled =
        client.post("/v1/discovery-chain/api?compile-dc=dc2", overrides.to_string()).await.unwrap();
    let targets = &serde_json::from_slice::<Value>(&compiled.body).unwrap()["Chain"]["Targets"];
    let target = &targets["api.default.default.dc2"];
    assert_eq!(
        (&target["ConnectTimeout"], &target["MeshGateway"]["Mode"]),
        (&json!("2s"), &json!("local")),
        "{targets}"
    );
    assert_eq!(client.get("/v1/health/connect/api?subset=v9").await.unwrap().status, 400);

    add_service(dc1, "api", "api", 7000, &[]).await;
    add_service(dc2, "admin", "admin", 7000, &[]).await;
    set_entry(
        dc1,
        "service-resolver",
        "admin",
        json!({ "Failover": { "*": { "Datacenters": ["dc2"] } } }),
    )
    .await;
    until(timeouts::CHANGE, "the route to admin needs dc2", async || {
        let (code, out, _) = dc1.run(&["failover", "explain", "-lose=dc2", "-service=api"]);
        let is_shown = out.contains("dc2 (1 proxy of admin), dc1 (1 proxy)")
            && out.contains("Unavailable: api");
        (code == Some(2) && is_shown).then_some(()).ok_or(out)
    })
    .await;
}
