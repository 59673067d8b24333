//! `connect envoy` as Nomad and operators call it: tokens, TLS, Unix sockets, and what it refuses.

use std::{fs, process::Stdio};

use hyper::Method;
use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, client::Client, timeouts, until};
use tokio::{
    io::AsyncReadExt,
    net::{TcpStream, UnixStream},
    process::{Child, Command},
};

use super::fixture::{
    Envoy, add_service, call, expect, http_service, plan, set_entry, with_sidecar,
};
use crate::mesh::proxies::fixture::{EchoClient, EchoService, at, put, register, set_intention};

const ROOT: &str = "11111111-1111-4111-8111-111111111111";
const SOCKET: &str = "grpc.sock";

async fn wait_for_log(agent: &AgentProcess, text: &str) {
    until(timeouts::CHANGE, text, async || {
        agent.full_log().contains(text).then_some(()).ok_or(String::new())
    })
    .await;
}

async fn as_root(agent: &AgentProcess, method: Method, path: &str, body: Value) -> Value {
    let response = agent
        .client()
        .send_with(method, path, &[("x-consul-token", ROOT)], body.to_string())
        .await
        .unwrap();
    response.ok().unwrap();
    serde_json::from_slice(&response.body).unwrap_or_default()
}

async fn delete_token(agent: &AgentProcess, token: &Value) {
    let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
    as_root(agent, Method::DELETE, &path, Value::Null).await;
}

/// Checks what Nomad reads about the agent.
async fn check_description(agent: &AgentProcess) {
    let own = as_root(agent, Method::GET, "/v1/agent/self", Value::Null).await;
    assert_eq!(
        (&own["xDS"]["SupportedProxies"]["envoy"][0], &own["xDS"]["Ports"]["TLS"]),
        (&json!("1.38.3"), &json!(8503))
    );
    assert_eq!(
        (&own["DebugConfig"]["ConnectEnabled"], &own["DebugConfig"]["GRPCTLSPort"]),
        (&json!(true), &json!(8503))
    );
}

async fn check_metrics(client: Client) {
    let metrics = client.get("/metrics").await.unwrap().text();
    let line = metrics
        .lines()
        .find(|it| it.contains("consul_destination_service=\"api\""))
        .expect("the tag of Consul");
    assert!(
        line.contains("nomad_job=\"shop\"")
            && line.contains("consul_destination_datacenter=\"dc1\""),
        "{line}"
    );
    assert_eq!(client.get("/config_dump").await.unwrap().status, 404);
}

/// Writes the bootstrap file of web, and starts Envoy with it.
fn run_like_nomad(envoy: &Envoy, agent: &AgentProcess, token: &str, admin_port: u16) -> Child {
    let socket = agent.dir.join(SOCKET);
    let admin = at(agent, admin_port);
    let line = format!(
        "connect envoy -grpc-addr unix://{} -admin-bind {admin} -address 127.0.0.1:19100 \
         -proxy-id web-sidecar-proxy -bootstrap -token {token}",
        socket.display()
    );
    let (code, file, error) = agent.run(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(code, Some(0), "{error}");
    let path = agent.dir.join(format!("{admin_port}.json"));
    fs::write(&path, file).unwrap();
    let mut command = Command::new(&envoy.0);
    command.args(["--disable-hot-restart", "--concurrency", "1", "-c"]).arg(path);
    command.stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_file_for_nomad_works_over_a_unix_socket_as_long_as_its_token_does() {
    let Some(envoy) = Envoy::find("oldest") else { return };
    let mut cluster = plan(&["dc1"]);
    let socket = cluster.agents[0].dir.join(SOCKET);
    let ca = cluster.ca_file();
    cluster.agents[0].configure(json!({
        "acl": { "enabled": true, "default_policy": "deny", "tokens": { "initial_management": ROOT, "agent": ROOT } },
        "ports": { "dns": -1, "grpc": 8502, "grpc_tls": 8503 },
        "addresses": { "grpc": format!("unix://{}", socket.display()) },
    }));
    cluster.run(0).await;
    let agent = &cluster.agents[0];
    until(timeouts::CHANGE, "the token exists", async || {
        let headers = [("x-consul-token", ROOT)];
        let own = agent.client().send_with(Method::GET, "/v1/acl/token/self", &headers, "").await;
        own.and_then(|response| response.ok().map(drop)).map_err(|error| format!("{error:#}"))
    })
    .await;
    check_description(agent).await;
    let _api = http_service(at(agent, 7000), "api").await;
    let mut web = with_sidecar(agent, "web", "web", 7010, &[("api", 9191)]);
    let config = json!({ "envoy_stats_tags": ["nomad.job=shop"], "envoy_prometheus_bind_addr": at(agent, 9102), "envoy_statsd_url": format!("udp://{}", at(agent, 8125)) });
    web["Connect"]["SidecarService"]["Proxy"]["Config"] = config;
    let mut tokens = Vec::new();
    for service in [web, with_sidecar(agent, "api", "api", 7000, &[])] {
        let identity = json!({ "ServiceIdentities": [{ "ServiceName": service["Name"] }] });
        tokens.push(as_root(agent, Method::PUT, "/v1/acl/token", identity).await);
        as_root(agent, Method::PUT, "/v1/agent/service/register", service).await;
    }
    let [of_web, of_api] = [0, 1].map(|at| tokens[at]["SecretID"].as_str().unwrap());
    as_root(
        agent,
        Method::PUT,
        "/v1/connect/intentions/exact?source=web&destination=api",
        json!({ "Action": "allow" }),
    )
    .await;
    let flags = format!(
        "-sidecar-for=api -token={of_api} -grpc-addr=https://{} -ca-file={}",
        at(agent, 8503),
        ca.display()
    );
    let _api = envoy.start(agent, 19001, &flags).await;

    let impostor = run_like_nomad(&envoy, agent, of_api, 19002);
    wait_for_log(agent, "lacks permission 'service:write' on").await;
    drop(impostor);
    let _web = run_like_nomad(&envoy, agent, of_web, 19000);
    let client = Client::new(at(agent, 9191));
    expect(&client, "GET /", "200 api").await;
    check_metrics(Client::new(at(agent, 9102))).await;

    delete_token(agent, &tokens[0]).await;
    wait_for_log(agent, "Envoy refused reason=\"ACL not found").await;
    expect(&client, "GET /", "200 api").await;

    // Without its token, the sidecar of the destination could miss a deny.
    delete_token(agent, &tokens[1]).await;
    until(timeouts::CHANGE, "api admits nobody", async || {
        let result = call(&client, "GET /").await;
        let port = TcpStream::connect(at(agent, 7001)).await;
        (!result.starts_with("200") && port.is_err()).then_some(()).ok_or(result)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn terminating_gateway_sockets_queries_and_exposed_paths_work() {
    let Some(envoy) = Envoy::find("newest") else { return };
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let _services = (
        http_service(at(agent, 7010), "web").await,
        EchoService::start(at(agent, 7000), "legacy").await,
    );
    register(agent, json!({ "Name": "legacy", "Address": agent.host, "Port": 7000 })).await;
    let gateway = envoy
        .start(
            agent,
            19001,
            &format!("-gateway=terminating -register -address={}", at(agent, 8444)),
        )
        .await;
    set_entry(
        agent,
        "terminating-gateway",
        "terminating-gateway",
        json!({ "Services": [{ "Name": "legacy" }] }),
    )
    .await;
    let query = json!({ "Name": "any", "Service": { "Service": "legacy" } }).to_string();
    agent.client().post("/v1/query", query).await.unwrap().ok().unwrap();
    let socket = agent.dir.join("legacy.sock");
    let mut web = with_sidecar(agent, "web", "web", 7010, &[("legacy", 9191), ("any", 9192)]);
    let proxy = &mut web["Connect"]["SidecarService"]["Proxy"];
    proxy["Upstreams"][1]["DestinationType"] = "prepared_query".into();
    proxy["Upstreams"].as_array_mut().unwrap().push(json!({ "DestinationName": "legacy", "LocalBindSocketPath": socket, "LocalBindSocketMode": "0600" }));
    proxy["Expose"] =
        json!({ "Paths": [{ "Path": "/health", "LocalPathPort": 7010, "ListenerPort": 21500 }] });
    register(agent, web).await;
    let web = envoy.start(agent, 19000, "-sidecar-for=web").await;
    for port in [9191, 9192] {
        EchoClient::reach(at(agent, port), "legacy").await.assert_echoes(100).await;
    }
    assert_eq!(UnixStream::connect(socket).await.unwrap().read_u8().await.unwrap(), b'l');
    let exposed = Client::new(at(agent, 21500));
    expect(&exposed, "GET /health", "200 web").await;
    expect(&exposed, "GET /other", "404").await;
    set_intention(agent, "web", "legacy", "deny").await;
    until(timeouts::CHANGE, "the gateway denies web", async || {
        EchoClient::connect(at(agent, 9191)).await.err().ok_or("allowed".to_owned())
    })
    .await;
    for proxy in [&web, &gateway] {
        proxy.assert_nothing_rejected().await;
    }

    // A running Envoy stays current after an entry with something that is left out.
    set_entry(
        agent,
        "proxy-defaults",
        "global",
        json!({ "EnvoyExtensions": [{ "Name": "builtin/wasm" }] }),
    )
    .await;
    wait_for_log(agent, "a setting has no effect").await;
    set_intention(agent, "web", "legacy", "allow").await;
    EchoClient::reach(at(agent, 9191), "legacy").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_left_out_is_refused_with_a_reason() {
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    add_service(agent, "web", "web", 7010, &[]).await;
    let refusal = |line: &str| {
        let (code, _, error) = agent.run(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(code, Some(1), "{line}");
        error
    };
    for (flags, expected) in [
        ("-bootstrap", "specify one of"),
        ("-bootstrap -sidecar-for=db", "no sidecar proxy is registered"),
        ("-bootstrap -proxy-id=web", "use -sidecar-for=web"),
        ("-bootstrap -gateway=api", "use mesh, ingress or terminating"),
        ("-bootstrap -gateway=mesh", "add -register"),
        ("-bootstrap -sidecar-for=web -grpc-addr=ftp://a", "is not of the form"),
        ("-bootstrap -sidecar-for=web -node-name=a", "Not supported"),
        ("-sidecar-for=web -envoy-binary=/missing", "install Envoy"),
    ] {
        let error = refusal(&format!("connect envoy {flags}"));
        assert!(error.contains(expected), "{flags}: {error}");
    }
    let entry = json!({ "Kind": "service-defaults", "Name": "web", "Protocol": "udp", "Mode": "transparent" });
    put(agent, "/v1/config", entry).await;
    until(timeouts::CHANGE, "the entry is refused", async || {
        let (_, _, error) = agent.run(&["connect", "envoy", "-bootstrap", "-sidecar-for=web"]);
        (error.contains("UDP is not supported") && error.contains("transparent proxy is not"))
            .then_some(())
            .ok_or(error)
    })
    .await;
    fs::write(
        agent.dir.join("router.yaml"),
        "apiVersion: consul.hashicorp.com/v1alpha1\nkind: ServiceRouter\n",
    )
    .unwrap();
    assert!(refusal("config write router.yaml").contains("Kubernetes resources are not supported"));
}
