//! Mesh gateways between datacenters, ingress gateways and terminating gateways.

use std::{convert::Infallible, net::SocketAddr};

use bytes::Bytes;
use client::exchange::{over_http1, over_http2};
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use serde_json::{Value, json};
use tests::harness::{client::Client, cluster::Cluster, timeouts, until};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinSet,
};

use crate::mesh::{
    envoy::{
        expect_priorities,
        fixture::{self, add_service, expect, plan, set_entry, set_maintenance, with_sidecar},
    },
    pairs::{Pair, test_all_pairs},
    proxies::fixture::{
        EchoClient, EchoService, ProxyProcess, at, put, register, serve, set_intention,
    },
};

/// Serves HTTP. Answers have the name, the version, the forwarded host and the body of the request.
/// After an upgrade, it echoes.
async fn http_service(addr: SocketAddr, name: &'static str) -> JoinSet<()> {
    let answer = move |mut request: Request<Incoming>| async move {
        if let Some(protocol) = request.headers().get("upgrade").cloned() {
            let upgrade = hyper::upgrade::on(&mut request);
            tokio::spawn(async {
                let (mut reader, mut writer) =
                    tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
                tokio::io::copy(&mut reader, &mut writer).await
            });
            let response = Response::builder().status(101).header("upgrade", protocol);
            return Ok::<_, Infallible>(response.body(Full::<Bytes>::default()).unwrap());
        }
        let (head, body) = request.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        let host = &head.headers["x-forwarded-host"];
        Ok(Response::new(format!("{name} {:?} {host:?} {body:?}", head.version).into()))
    };
    serve(addr, move |stream| async move {
        let builder = auto::Builder::new(TokioExecutor::new());
        builder.serve_connection_with_upgrades(TokioIo::new(stream), service_fn(answer)).await
    })
    .await
}

/// Returns the status and the text of the response. A URI with a scheme selects HTTP/2.
async fn request(addr: SocketAddr, host: &str, body: &'static str) -> String {
    let stream = TcpStream::connect(addr).await.unwrap();
    let request = Request::builder().method(if body.is_empty() { "GET" } else { "POST" });
    let reply = if host.starts_with("http://") {
        over_http2(stream, request.uri(host).body(body.into()).unwrap()).await
    } else {
        over_http1(stream, request.header("host", host).body(body.into()).unwrap()).await
    };
    let mut reply = reply.unwrap();
    let text = String::from_utf8(reply.read(1000).await.unwrap().to_vec()).unwrap();
    format!("{} {}", reply.head.status.as_u16(), text.trim().replace('"', ""))
}

async fn wait_for_response(addr: SocketAddr, host: &str, expected: &str) {
    until(timeouts::CHANGE, expected, async || {
        // The gateway may not listen yet.
        TcpStream::connect(addr).await.map_err(|error| error.to_string())?;
        let response = request(addr, host, "").await;
        response.starts_with(expected).then_some(()).ok_or(response)
    })
    .await;
}

test_all_pairs!(connections_fail_over_through_gateways_and_leave_a_frozen_datacenter);
async fn connections_fail_over_through_gateways_and_leave_a_frozen_datacenter(pair: Pair) {
    let mut cluster = plan(&["dc1", "dc2", "dc3"]);
    cluster.agents[0].configure(json!({ "failover": { "datacenters": ["dc2", "dc3"] } }));
    cluster.launch().await;
    let mut services = Vec::new();
    let mut proxies = Vec::new();
    for (agent, name) in cluster.agents.iter().zip(["dc1", "dc2", "dc3"]) {
        let program = if name == "dc1" { &pair.source } else { &pair.destination };
        services.push(EchoService::start(at(agent, 7000), name).await);
        add_service(agent, "db", "db", 7000, &[]).await;
        proxies.push([
            program.sidecar(agent, "db").await,
            program.mesh_gateway(agent, 8443).await,
            program.mesh_gateway(agent, 8444).await,
        ]);
    }
    let [dc1, dc2, _] = &cluster.agents[..] else { unreachable!() };
    set_entry(dc1, "proxy-defaults", "global", json!({ "MeshGateway": { "Mode": "local" } })).await;
    put(dc1, "/v1/agent/service/maintenance/g8444?enable=true", Value::Null).await;
    let local = at(dc1, 9191);
    let remote = at(dc1, 9192);
    add_service(dc1, "web", "web", 7010, &[("db", 9191)]).await;
    let _local = pair.source.sidecar(dc1, "web").await;
    let mut batch = with_sidecar(dc1, "batch", "batch", 7012, &[("db", 9192)]);
    batch["Connect"]["SidecarService"]["Proxy"]["MeshGateway"] = json!({ "Mode": "remote" });
    register(dc1, batch).await;
    let _remote = pair.source.sidecar(dc1, "batch").await;
    EchoClient::reach(local, "dc1").await;

    set_maintenance(dc1, "db", true).await;
    let mut open = [EchoClient::reach(local, "dc2").await, EchoClient::reach(remote, "dc2").await];
    open[0].assert_echoes(1_000_000).await;
    proxies[2][2].signal("KILL");

    dc2.signal("STOP");
    proxies[1].iter().for_each(|proxy| proxy.signal("STOP"));
    for (upstream, open) in [local, remote].into_iter().zip(open) {
        EchoClient::reach(upstream, "dc3").await;
        // Envoy keeps the connections to instances that have left.
        if !pair.source.is_envoy() {
            open.assert_closed().await;
        }
        for _ in 0..5 {
            assert_eq!(EchoClient::connect(upstream).await.unwrap().name, "dc3");
        }
    }
    assert!(proxies[0][1].forwarded().await >= 7 && proxies[2][1].forwarded().await >= 12);
    assert_eq!(proxies[0][2].forwarded().await, 0);

    // A proxy without a registration has the mode in a flag.
    proxies[0][1].signal("KILL");
    let args = format!("proxy -service=job -upstream=db:{} -mesh-gateway=remote", at(dc1, 9193));
    let _job = ProxyProcess::start(dc1, &args).await;
    EchoClient::reach(at(dc1, 9193), "dc3").await;
}

test_all_pairs!(gateways_tell_a_service_with_a_dot_from_a_subset);
async fn gateways_tell_a_service_with_a_dot_from_a_subset(Pair { source, destination }: Pair) {
    let mut cluster = plan(&["dc1", "dc2"]);
    cluster.launch().await;
    let [dc1, dc2] = &cluster.agents[..] else { unreachable!() };
    let global = json!({ "MeshGateway": { "Mode": "remote" } });
    set_entry(dc1, "proxy-defaults", "global", global).await;
    let resolver = json!({ "Subsets": { "v1": {} }, "DefaultSubset": "v1" });
    set_entry(dc1, "service-resolver", "api", resolver).await;
    let mut web = with_sidecar(dc1, "web", "web", 7010, &[("api", 9191), ("v1.api", 9192)]);
    let mut services = Vec::new();
    let mut sidecars = Vec::new();
    for (index, (name, port)) in [("api", 7000), ("v1.api", 7002)].into_iter().enumerate() {
        web["Connect"]["SidecarService"]["Proxy"]["Upstreams"][index]["Datacenter"] = "dc2".into();
        services.push(fixture::http_service(at(dc2, port), name).await);
        add_service(dc2, name, name, port, &[]).await;
        sidecars.push(destination.sidecar(dc2, name).await);
    }
    register(dc1, web).await;
    let _proxies = (destination.mesh_gateway(dc2, 8443).await, source.sidecar(dc1, "web").await);
    expect(&Client::new(at(dc1, 9191)), "GET /", "200 api").await;
    expect(&Client::new(at(dc1, 9192)), "GET /", "200 v1.api").await;
}

test_all_pairs!(a_frozen_mesh_gateway_is_left_out_until_it_runs_again);
async fn a_frozen_mesh_gateway_is_left_out_until_it_runs_again(Pair { source, destination }: Pair) {
    let mut cluster = plan(&["dc1", "dc2"]);
    cluster.launch().await;
    let [dc1, dc2] = &cluster.agents[..] else { unreachable!() };
    set_entry(dc1, "proxy-defaults", "global", json!({ "MeshGateway": { "Mode": "remote" } }))
        .await;
    set_entry(dc1, "service-resolver", "api", json!({ "Redirect": { "Datacenter": "dc2" } })).await;
    let _service = EchoService::start(at(dc2, 7000), "api").await;
    add_service(dc2, "api", "api", 7000, &[]).await;
    add_service(dc1, "web", "web", 7010, &[("api", 9191)]).await;
    let _api = destination.sidecar(dc2, "api").await;
    let frozen = destination.mesh_gateway(dc2, 8443).await;
    let _other = destination.mesh_gateway(dc2, 8444).await;
    let web = source.sidecar(dc1, "web").await;
    for (signal, expected) in
        [("CONT", "0 dc2, 0 dc2"), ("STOP", "0 dc2"), ("CONT", "0 dc2, 0 dc2")]
    {
        frozen.signal(signal);
        if let Some(envoy) = web.envoy() {
            expect_priorities(envoy, "api", expected).await;
        }
        if signal == "STOP" {
            for _ in 0..6 {
                EchoClient::connect(at(dc1, 9191)).await.unwrap();
            }
            continue;
        }
        let before = frozen.forwarded().await;
        until(timeouts::CHANGE, "the gateway gets connections", async || {
            for _ in 0..6 {
                EchoClient::connect(at(dc1, 9191)).await?;
            }
            // The agent's probes count, too.
            let count = frozen.forwarded().await - before;
            (count >= 6).then_some(()).ok_or(count.to_string())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ingress_routes_by_host_to_services_inside_and_outside_the_mesh() {
    let cluster = Cluster::start(&crate::dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    let ingress = at(&cluster.agents[0], 8080);
    let _services = [
        http_service(at(agent, 7000), "a").await,
        http_service(at(agent, 7002), "b").await,
        http_service(at(agent, 7004), "plain").await,
    ];
    register(agent, json!({ "Name": "plain", "Port": 7004 })).await;
    put(
        agent,
        "/v1/config",
        json!({ "Kind": "service-defaults", "Name": "plain", "Protocol": "http2" }),
    )
    .await;
    let _a = ProxyProcess::in_front_of(agent, "web", 7000).await;
    let b = ProxyProcess::in_front_of(agent, "web", 7002).await;
    let _ingress = ProxyProcess::start(agent, &format!("ingress -listen={ingress}")).await;
    let web = "web.service.consul";
    wait_for_response(ingress, web, "200 a").await;
    wait_for_response(ingress, web, "200 b").await;

    // The gateway has an open connection to it.
    b.signal("STOP");
    for _ in 0..4 {
        assert_eq!(request(ingress, web, "").await, "200 a HTTP/1.1 web.service.consul b");
    }
    for (host, expected) in [
        ("http://web.service.consul/", "200 a HTTP/1.1 web.service.consul bx"),
        ("plain.service.consul:80", "200 plain HTTP/2.0 plain.service.consul:80 bx"),
        ("none.service.consul", "503 service none: no healthy instance"),
        ("example.com", "404 no route for the host example.com"),
    ] {
        assert_eq!(request(ingress, host, "x").await, expected);
    }

    let mut tunnel = TcpStream::connect(ingress).await.unwrap();
    let head =
        format!("GET / HTTP/1.1\r\nHost: {web}\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n");
    tunnel.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(tunnel.read_u8().await.unwrap());
    }
    assert!(response.starts_with(b"HTTP/1.1 101"));
    tunnel.write_u8(7).await.unwrap();
    assert_eq!(tunnel.read_u8().await.unwrap(), 7);

    set_intention(agent, "ingress-gateway", "web", "deny").await;
    wait_for_response(ingress, web, "403").await;
    tunnel.read_u8().await.unwrap_err();

    set_intention(agent, "*", "plain", "deny").await;
    for host in ["plain.service.consul", "plain.service.dc1.consul", "PLAIN.service.consul"] {
        wait_for_response(ingress, host, "503").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wildcard_does_not_expose_services_past_a_default_of_deny() {
    let mut cluster = Cluster::plan(&crate::dc1(1, 0));
    cluster.agents[0].configure(json!({ "default_intention_policy": "deny" }));
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let mut services = Vec::new();
    for (name, port, protocol) in
        [("admin", 7000, "http"), ("web", 7002, "http"), ("db", 7004, "tcp")]
    {
        services.push(http_service(at(agent, port), name).await);
        let defaults = json!({ "Kind": "service-defaults", "Name": name, "Protocol": protocol });
        put(agent, "/v1/config", defaults).await;
    }
    register(agent, json!({ "Name": "admin", "Port": 7000 })).await;
    let _web = ProxyProcess::in_front_of(agent, "web", 7002).await;
    let _db = ProxyProcess::in_front_of(agent, "db", 7004).await;
    for service in ["web", "db"] {
        set_intention(agent, "ingress-gateway", service, "allow").await;
    }

    let name = "ingress-gateway";
    let listeners = json!([{ "Port": 8080, "Protocol": "http", "Services": [{ "Name": "*" }] }]);
    put(agent, "/v1/config", json!({ "Kind": name, "Name": name, "Listeners": listeners })).await;
    let [of_entry, of_flag] = [at(agent, 8080), at(agent, 8081)];
    let _entry = ProxyProcess::start(agent, &format!("ingress -address={}", of_entry.ip())).await;
    let _flag = ProxyProcess::start(agent, &format!("ingress -listen={of_flag}")).await;
    let admin = "admin.service.consul";
    for gateway in [of_entry, of_flag] {
        wait_for_response(gateway, "web.service.consul", "200 web").await;
        assert_eq!(request(gateway, admin, "").await, "503 service admin: no healthy instance");
    }
    assert_eq!(request(of_entry, "db.service.consul", "").await, "404 service db: no route");

    set_intention(agent, name, "admin", "allow").await;
    wait_for_response(of_flag, admin, "200 admin").await;
    assert_eq!(request(of_entry, admin, "").await, "503 service admin: no healthy instance");
}

test_all_pairs!(gateways_follow_their_entries_from_an_ingress_to_services_without_a_proxy);
async fn gateways_follow_their_entries_from_an_ingress_to_services_without_a_proxy(pair: Pair) {
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let _db = EchoService::start(at(agent, 7000), "db").await;
    let _web = fixture::http_service(at(agent, 7002), "web").await;
    register(agent, json!({ "Name": "db", "Port": 7000 })).await;
    register(agent, json!({ "Name": "web", "Port": 7002 })).await;
    let _gateways = (pair.destination.terminating(agent).await, pair.source.ingress(agent).await);
    let link = async |services: Value| {
        let name = "terminating-gateway";
        put(agent, "/v1/config", json!({ "Kind": name, "Name": name, "Services": services })).await;
    };
    let wait_for_proxies = async |lookup: &str, count: usize| {
        until(timeouts::CHANGE, lookup, async || {
            let found = agent.client().json(&format!("/v1/health/connect/{lookup}")).await.unwrap();
            (found.as_array().unwrap().len() == count).then_some(()).ok_or(found.to_string())
        })
        .await;
    };
    link(json!([{ "Name": "db" }, { "Name": "web" }])).await;
    wait_for_proxies("db?passing", 1).await;
    wait_for_proxies("web?passing", 1).await;
    let listeners = json!([
        { "Port": 5432, "Protocol": "tcp", "Services": [{ "Name": "db" }] },
        { "Port": 8080, "Protocol": "http", "Services": [{ "Name": "web", "Hosts": ["*.example.com"] }] },
    ]);
    let name = "ingress-gateway";
    put(agent, "/v1/config", json!({ "Kind": name, "Name": name, "Listeners": listeners })).await;
    let mut open = EchoClient::reach(at(agent, 5432), "db").await;
    open.assert_echoes(100_000).await;
    wait_for_response(at(agent, 8080), "www.example.com", "200 web").await;
    wait_for_response(at(agent, 8080), "db.service.consul", "404").await;

    set_intention(agent, "*", "db", "deny").await;
    open.assert_closed().await;
    put(agent, "/v1/agent/service/maintenance/db?enable=true", Value::Null).await;
    wait_for_proxies("db?passing", 0).await;
    // The gateway does not fall back to plain connections.
    link(json!([{ "Name": "db" }])).await;
    wait_for_proxies("web", 0).await;
    wait_for_response(at(agent, 8080), "www.example.com", "503").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ingress_needs_an_intention_and_does_not_bypass_proxies_that_its_token_hides() {
    let mut cluster = Cluster::plan(&crate::dc1(1, 0));
    let tokens = json!({ "initial_management": "root", "default": "root" });
    let acl = json!({ "enabled": true, "default_policy": "deny", "tokens": tokens });
    cluster.agents[0].configure(json!({ "acl": acl }));
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let _service = http_service(at(agent, 7000), "web").await;
    register(agent, json!({ "Name": "web", "Port": 7000 })).await;
    let _web = ProxyProcess::in_front_of(agent, "web", 7000).await;
    let rules = r#"
        service "ingress-gateway" { policy = "write" }
        service "web" { policy = "read" }
        node_prefix "" { policy = "read" }"#;
    put(agent, "/v1/acl/policy", json!({ "Name": "narrow", "Rules": rules })).await;
    let start = async |port, mut token: Value| {
        let secret = uuid::Uuid::new_v4();
        token["SecretID"] = secret.to_string().into();
        put(agent, "/v1/acl/token", token).await;
        let args = format!("ingress -listen={} -token={secret}", at(agent, port));
        ProxyProcess::start(agent, &args).await
    };
    let identity = json!({ "ServiceIdentities": [{ "ServiceName": "ingress-gateway" }] });
    let _complete = start(8080, identity).await;
    let narrow = start(8081, json!({ "Policies": [{ "Name": "narrow" }] })).await;
    let web = "web.service.consul";
    wait_for_response(at(agent, 8080), web, "403").await;
    tokio::select! {
        response = request(at(agent, 8081), web, "") => assert!(response.starts_with("503"), "{response}"),
        () = narrow.wait_for_log("the token may not read any instance", 1) => {}
    }
    set_intention(agent, "ingress-gateway", "web", "allow").await;
    wait_for_response(at(agent, 8080), web, "200 web").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tcp_ingress_reaches_plain_standby_instances_without_a_mesh() {
    let mut cluster = plan(&["dc1", "dc2"]);
    for agent in &mut cluster.agents {
        let failover = json!({ "datacenters": ["dc1", "dc2"] });
        agent.configure(json!({ "connect": { "enabled": false }, "failover": failover }));
    }
    cluster.launch().await;
    let [dc1, dc2] = &cluster.agents[..] else { unreachable!() };
    let local = EchoService::start(at(dc1, 7000), "dc1").await;
    let _remote = EchoService::start(at(dc2, 7000), "dc2").await;
    register(dc1, json!({ "Name": "db", "Port": 7000 })).await;
    register(dc2, json!({ "Name": "db", "Port": 7000 })).await;
    let _ingress = ProxyProcess::start(dc1, &format!("ingress -tcp=db:{}", at(dc1, 5432))).await;
    EchoClient::reach(at(dc1, 5432), "dc1").await;

    // The instance has no check, so lookups keep returning it.
    drop(local);
    EchoClient::reach(at(dc1, 5432), "dc2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tcp_ingress_gets_a_certificate_when_its_service_joins_the_mesh() {
    let cluster = Cluster::start(&crate::dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    let port = at(agent, 5432);
    let _plain = EchoService::start(at(agent, 7000), "plain").await;
    register(agent, json!({ "Name": "db", "Port": 7000 })).await;
    let _ingress = ProxyProcess::start(agent, &format!("ingress -tcp=db:{port}")).await;
    EchoClient::reach(port, "plain").await;

    let _behind_proxy = EchoService::start(at(agent, 7002), "mesh").await;
    let _proxy = ProxyProcess::in_front_of(agent, "db", 7002).await;
    EchoClient::reach(port, "mesh").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ingress_adds_http2_connections_and_closes_denied_plain_ones() {
    let cluster = Cluster::start(&crate::dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    let ingress = at(&cluster.agents[0], 8080);
    let _feed = serve(at(agent, 7000), async |stream| {
        // The clients never send their bodies.
        let endless =
            async |it: Request<Incoming>| Ok::<_, Infallible>(Response::new(it.into_body()));
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder
            .http2()
            .max_concurrent_streams(2)
            .serve_connection(TokioIo::new(stream), service_fn(endless))
            .await
    })
    .await;
    let _db = EchoService::start(at(agent, 7002), "db").await;
    register(agent, json!({ "Name": "feed", "Port": 7000 })).await;
    register(agent, json!({ "Name": "db", "Port": 7002 })).await;
    put(
        agent,
        "/v1/config",
        json!({ "Kind": "service-defaults", "Name": "feed", "Protocol": "http2" }),
    )
    .await;
    let args = format!(
        "ingress -listen={ingress} -route=*=feed -tcp=db:{} -drain-timeout=1h",
        at(agent, 5432)
    );
    let _ingress = ProxyProcess::start(agent, &args).await;
    let plain = EchoClient::reach(at(agent, 5432), "db").await;

    let mut open = Vec::new();
    for (header, expected) in [("Content-Length: 1", "200"); 5]
        .into_iter()
        .chain([("Transfer-Encoding: gzip, chunked", "501")])
    {
        let mut stream = TcpStream::connect(ingress).await.unwrap();
        let mut status = [0; 12];
        stream
            .write_all(format!("PUT / HTTP/1.1\r\nHost: a\r\n{header}\r\n\r\n").as_bytes())
            .await
            .unwrap();
        tokio::time::timeout(timeouts::ANSWER, stream.read_exact(&mut status))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(String::from_utf8_lossy(&status[9..]), expected);
        open.push(stream);
    }
    set_intention(agent, "ingress-gateway", "db", "deny").await;
    plain.assert_closed().await;
}
