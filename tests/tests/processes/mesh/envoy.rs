//! The real Envoy with real agents: what only Envoy does. `mesh::pairs` runs the other scenarios.

mod command;
pub(crate) mod fixture;
mod one_meaning;

use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, client::Client, timeouts, until};

use self::fixture::{
    Envoy, EnvoyProcess, add_service, call, expect, expect_shares, http_service, plan, set_entry,
    set_maintenance, with_sidecar,
};
use crate::mesh::proxies::fixture::{EchoClient, EchoService, ProxyProcess, at, register};

async fn set_http(agent: &AgentProcess, service: &str) {
    set_entry(agent, "service-defaults", service, json!({ "Protocol": "http" })).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn intentions_decide_about_each_request_and_close_denied_connections() {
    let Some(envoy) = Envoy::find("newest") else { return };
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let _services = (
        http_service(at(agent, 7000), "api").await,
        EchoService::start(at(agent, 7002), "db").await,
    );
    set_http(agent, "api").await;
    add_service(agent, "api", "api", 7000, &[]).await;
    add_service(agent, "db", "db", 7002, &[]).await;
    let proxies = [
        envoy.start(agent, 19000, "-sidecar-for=api").await,
        envoy.start(agent, 19001, "-sidecar-for=db").await,
    ];
    let api = Client::new(at(agent, 9191));
    let db = at(agent, 9192);
    let upstreams = format!("-upstream=api:{} -upstream=db:{db}", at(agent, 9191));
    let _web = ProxyProcess::start(agent, &format!("proxy -service=Web {upstreams}")).await;
    expect(&api, "GET /admin", "200").await;
    let open = EchoClient::reach(db, "db").await;

    let permission = |action: &str, http: Value| json!({ "Action": action, "HTTP": http });
    let permissions = json!([
        permission("deny", json!({ "PathPrefix": "/admin" })),
        permission(
            "deny",
            json!({ "PathExact": "/key", "Header": [{ "Name": "x-key", "Exact": "a", "Invert": true }] })
        ),
        permission("allow", json!({ "Methods": ["GET", "HEAD"] })),
        permission("deny", json!({ "PathRegex": "/.*" })),
    ]);
    let sources = json!({ "Sources": [{ "Name": "web", "Permissions": permissions }, { "Name": "*", "Action": "allow" }] });
    set_entry(agent, "service-intentions", "api", sources.clone()).await;
    expect(&api, "GET /admin", "403").await;
    for (request, status) in [
        ("GET /a", "200"),
        ("PUT /a", "403"),
        ("GET /a/../admin", "403"),
        ("GET //admin", "403"),
        ("GET /%61dmin", "403"),
        ("GET /key", "403"),
        ("GET /key x-key=b", "403"),
        ("GET /key x-key=a", "200"),
    ] {
        assert!(call(&api, request).await.starts_with(status), "{request}");
    }
    assert_eq!(proxies[0].stat("listener_manager.listener_modified").await, 0);

    // Permissions cannot apply to TCP.
    set_entry(agent, "service-intentions", "db", sources).await;
    open.assert_closed().await;
    assert!(EchoClient::connect(db).await.is_err());
    // With 1,500 denied sources, the condition for all others is large.
    let denied = (0..1500_u64).map(|at| json!({ "Name": format!("web{:x}", at.wrapping_mul(0x9e37_79b9_7f4a_7c15)), "Action": "deny" }));
    set_entry(agent, "service-intentions", "db", json!({ "Sources": denied.collect::<Value>() }))
        .await;
    EchoClient::reach(db, "db").await;
    for proxy in &proxies {
        proxy.assert_nothing_rejected().await;
    }
}

/// Waits until a statistic has grown, and checks meanwhile that no request fails.
async fn serve_until(client: &Client, proxy: &EnvoyProcess, stat: &str, above: u64) {
    until(2 * timeouts::CHANGE, stat, async || {
        assert_eq!(call(client, "GET /").await, "200 api /");
        let value = proxy.stat(stat).await;
        (value > above).then_some(()).ok_or(value.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn traffic_continues_while_clusters_and_listeners_change() {
    let Some(envoy) = Envoy::find("oldest") else { return };
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let _services = (
        http_service(at(agent, 7000), "api").await,
        EchoService::start(at(agent, 7002), "db").await,
    );
    set_http(agent, "api").await;
    add_service(agent, "api", "api", 7000, &[]).await;
    add_service(agent, "db", "db", 7002, &[]).await;
    add_service(agent, "web", "web", 7010, &[("api", 9191), ("db", 9192)]).await;
    let mut proxies = Vec::new();
    for (port, id) in (19000..).zip(["web", "api", "db"]) {
        proxies.push(envoy.start(agent, port, &format!("-sidecar-for={id}")).await);
    }
    let api = Client::new(at(agent, 9191));
    expect(&api, "GET /", "200").await;

    // A changed cluster and a changed listener serve again without Envoy's timeout for their parts.
    set_entry(agent, "service-resolver", "api", json!({ "ConnectTimeout": "9s" })).await;
    serve_until(&api, &proxies[0], "cluster_manager.cluster_modified", 0).await;
    set_entry(
        agent,
        "service-defaults",
        "api",
        json!({ "Protocol": "http", "MaxInboundConnections": 99 }),
    )
    .await;
    serve_until(&api, &proxies[1], "listener_manager.listener_modified", 0).await;
    // The port of one upstream is taken.
    add_service(agent, "web", "web", 7010, &[("db", 7002), ("api", 9193), ("db", 9194)]).await;
    expect(&Client::new(at(agent, 9193)), "GET /", "200").await;
    EchoClient::reach(at(agent, 9194), "db").await;
    until(timeouts::CHANGE, "the agent names the listener", async || {
        let log = agent.full_log();
        log.lines()
            .any(|it| it.contains("Envoy rejected") && it.contains(":7002"))
            .then_some(())
            .ok_or(log)
    })
    .await;
    assert_eq!(
        proxies[0].stat("init_fetch_timeout").await + proxies[1].stat("init_fetch_timeout").await,
        0
    );
}

pub(crate) async fn expect_priorities(proxy: &EnvoyProcess, service: &str, expected: &str) {
    until(timeouts::CHANGE, expected, async || {
        let found = proxy.priorities(service).await;
        (found == expected).then_some(()).ok_or(found)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_and_weights_become_priorities_and_localities_behind_one_gateway() {
    let Some(envoy) = Envoy::find("newest") else { return };
    let mut cluster = plan(&["dc1", "dc2", "dc3"]);
    cluster.launch().await;
    let [dc1, dc2, _] = &cluster.agents[..] else { unreachable!() };
    let global = json!({ "Config": { "protocol": "http" }, "MeshGateway": { "Mode": "local" } });
    set_entry(dc1, "proxy-defaults", "global", global).await;
    let resolve = async |weights: Value| {
        let failover =
            json!({ "*": { "Datacenters": ["dc2", "dc3"], "HoldDown": "1s", "Weights": weights } });
        let subsets = json!({ "all": { "Filter": "Service.Meta.id != other" } });
        let resolver = json!({ "Subsets": subsets, "DefaultSubset": "all", "Failover": failover });
        set_entry(dc1, "service-resolver", "api", resolver).await;
    };
    resolve(json!({})).await;
    let mut services = Vec::new();
    let mut sidecars = Vec::new();
    let mut gateways = Vec::new();
    for (agent, name) in cluster.agents.iter().zip(["dc1", "dc2", "dc3"]) {
        services.push(http_service(at(agent, 7000), name).await);
        add_service(agent, "api", "api", 7000, &[]).await;
        // Nothing listens for it: gateways must select from the subset.
        add_service(agent, "api", "other", 7002, &[]).await;
        sidecars.push(ProxyProcess::start(agent, "proxy -sidecar-for=api").await);
        let check = json!({ "TTL": "1h", "Status": "passing" });
        let gateway = json!({ "Kind": "mesh-gateway", "Name": "gateway", "Address": agent.host, "Port": 8443, "Check": check });
        register(agent, gateway).await;
        gateways.push(match name {
            "dc3" => ProxyProcess::start(agent, "gateway -proxy-id=gateway").await,
            _ => envoy.start(agent, 19001, "-gateway=mesh").await.process,
        });
    }
    register(dc1, with_sidecar(dc1, "web", "web", 7010, &[("api", 9191)])).await;
    let web = envoy.start(dc1, 19000, "-sidecar-for=web").await;
    let client = Client::new(at(dc1, 9191));
    expect_priorities(&web, "all.api", "0 dc1, 1 dc2").await;
    expect_shares(&client, &[("dc1", 100)]).await;

    resolve(json!({ "dc1": 20, "dc2": 50, "dc3": 30 })).await;
    expect_priorities(&web, "all.api", "0 dc1, 0 dc2, 0 dc3").await;
    expect_shares(&client, &[("dc1", 20), ("dc2", 50), ("dc3", 30)]).await;
    until(timeouts::CHANGE, "readiness knows the rate of requests", async || {
        for _ in 0..10 {
            call(&client, "GET /").await;
        }
        let readiness = dc1.client().get("/v1/federation/readiness?dc=dc3").await.unwrap().text();
        let has_rate = readiness.contains("requests per second") && !readiness.contains("; 0 req");
        has_rate.then_some(()).ok_or(readiness)
    })
    .await;

    resolve(json!({})).await;
    set_maintenance(dc1, "api", true).await;
    expect_priorities(&web, "all.api", "0 dc2, 1 dc3").await;
    expect_shares(&client, &[("dc2", 100)]).await;
    assert_eq!(
        Client::new(at(dc2, 19001))
            .get("/stats?usedonly&filter=connect_fail")
            .await
            .unwrap()
            .text(),
        ""
    );
    // Nobody tells Envoy about this failure.
    dc1.signal("STOP");
    sidecars[1].signal("KILL");
    expect_shares(&client, &[("dc3", 100)]).await;
    web.assert_nothing_rejected().await;
}
