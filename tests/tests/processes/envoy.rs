//! The real Envoy with real agents: intentions, restarts, renewals, and failover through gateways.

mod command;
pub(crate) mod fixture;
mod one_meaning;
mod pairs;

use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, client::Client, timeouts, until};

use self::fixture::{
    Envoy, EnvoyProcess, add_service, call, expect, expect_shares, http_service, plan, set_entry,
    set_maintenance, with_sidecar,
};
use crate::mesh_proxies::fixture::{EchoClient, EchoService, ProxyProcess, at, put, register};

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
    let (api, db) = (Client::new(at(agent, 9191)), at(agent, 9192));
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
async fn traffic_continues_through_restarts_of_the_agent_and_renewals() {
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
    let (api, db) = (Client::new(at(agent, 9191)), at(agent, 9192));
    expect(&api, "GET /", "200").await;
    let mut open = EchoClient::reach(db, "db").await;

    cluster.agents[0].kill();
    assert_eq!(call(&api, "GET /").await, "200 api /");
    let updates = proxies[0].stat("cluster_manager.cds.update_success").await;
    cluster.run(0).await;
    serve_until(&api, &proxies[0], "cluster_manager.cds.update_success", updates).await;
    let agent = &cluster.agents[0];
    cluster.ready().await;
    put(agent, "/v1/federation/mesh/rotate-ca", Value::Null).await;
    for proxy in &proxies {
        // Its first leaf, one from the restarted agent, and one of the new root.
        serve_until(&api, proxy, "listener.*ssl_context_update_by_sds", 3).await;
    }
    open.assert_echoes(100).await;
    EchoClient::connect(db).await.unwrap();
    for proxy in &proxies {
        assert_eq!(proxy.stat("manager.(cluster%7Clistener)_(modified%7Cremoved)").await, 0);
        proxy.assert_nothing_rejected().await;
    }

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

async fn expect_priorities(proxy: &EnvoyProcess, service: &str, expected: &str) {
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
    let (mut services, mut sidecars, mut gateways) = (Vec::new(), Vec::new(), Vec::new());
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
    let (web, client) =
        (envoy.start(dc1, 19000, "-sidecar-for=web").await, Client::new(at(dc1, 9191)));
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateways_tell_a_service_with_a_dot_from_a_subset() {
    let Some(envoy) = Envoy::find("newest") else { return };
    let mut cluster = plan(&["dc1", "dc2"]);
    cluster.launch().await;
    let [dc1, dc2] = &cluster.agents[..] else { unreachable!() };
    let global = json!({ "MeshGateway": { "Mode": "remote" } });
    set_entry(dc1, "proxy-defaults", "global", global).await;
    let resolver = json!({ "Subsets": { "v1": {} }, "DefaultSubset": "v1" });
    set_entry(dc1, "service-resolver", "api", resolver).await;
    let mut web = with_sidecar(dc1, "web", "web", 7010, &[("api", 9191), ("v1.api", 9192)]);
    let (mut services, mut sidecars) = (Vec::new(), Vec::new());
    for (index, (name, port)) in [("api", 7000), ("v1.api", 7002)].into_iter().enumerate() {
        web["Connect"]["SidecarService"]["Proxy"]["Upstreams"][index]["Datacenter"] = "dc2".into();
        services.push(http_service(at(dc2, port), name).await);
        add_service(dc2, name, name, port, &[]).await;
        sidecars.push(ProxyProcess::start(dc2, &format!("proxy -sidecar-for={name}")).await);
    }
    let check = json!({ "TTL": "1h", "Status": "passing" });
    let gateway = json!({ "Kind": "mesh-gateway", "Name": "gateway", "Address": dc2.host, "Port": 8443, "Check": check });
    register(dc2, gateway).await;
    register(dc1, web).await;
    for is_envoy_the_gateway in [true, false] {
        let _proxies = match is_envoy_the_gateway {
            true => [
                envoy.start(dc2, 19000, "-gateway=mesh").await.process,
                ProxyProcess::start(dc1, "proxy -sidecar-for=web").await,
            ],
            false => [
                ProxyProcess::start(dc2, "gateway -proxy-id=gateway").await,
                envoy.start(dc1, 19000, "-sidecar-for=web").await.process,
            ],
        };
        expect(&Client::new(at(dc1, 9191)), "GET /", "200 api").await;
        expect(&Client::new(at(dc1, 9192)), "GET /", "200 v1.api").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_mesh_gateway_is_left_out_until_it_runs_again() {
    let Some(envoy) = Envoy::find("newest") else { return };
    let mut cluster = plan(&["dc1", "dc2"]);
    cluster.launch().await;
    let [dc1, dc2] = &cluster.agents[..] else { unreachable!() };
    set_entry(dc1, "proxy-defaults", "global", json!({ "MeshGateway": { "Mode": "remote" } }))
        .await;
    set_entry(dc1, "service-resolver", "api", json!({ "Redirect": { "Datacenter": "dc2" } })).await;
    add_service(dc2, "api", "api", 7000, &[]).await;
    add_service(dc1, "web", "web", 7010, &[("api", 9191)]).await;
    register(
        dc2,
        json!({ "Kind": "mesh-gateway", "Name": "gateway", "Address": dc2.host, "Port": 8443 }),
    )
    .await;
    let frozen = envoy.start(dc2, 19000, "-gateway=mesh").await.process;
    let _other =
        ProxyProcess::start(dc2, &format!("gateway -register -address={}", at(dc2, 8444))).await;
    let web = envoy.start(dc1, 19000, "-sidecar-for=web").await;
    for (signal, expected) in
        [("CONT", "0 dc2, 0 dc2"), ("STOP", "0 dc2"), ("CONT", "0 dc2, 0 dc2")]
    {
        frozen.signal(signal);
        expect_priorities(&web, "api", expected).await;
    }
}
