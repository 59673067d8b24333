//! Settings of proxies and gateways have their effect, with all pairs of built-in proxy and Envoy.

use std::fs;

use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, client::Client, timeouts, until};
use tokio::{io::AsyncWriteExt, net::UnixListener, process::Command};

use crate::mesh::{
    envoy::fixture::{add_service, call, expect, http_service, plan, set_entry, with_sidecar},
    pairs::{Pair, Program, test_all_pairs},
    proxies::fixture::{EchoClient, EchoService, at, put, register, set_intention},
};

/// Ports of the upstreams of the service web.
const API: u16 = 9191;
const DB: u16 = 9192;
const BILLING: u16 = 9193;
const SOCKET: u16 = 9194;

/// Not valid in DNS.
fn long_name() -> String {
    "a".repeat(64)
}

test_all_pairs!(settings_have_their_effect);
async fn settings_have_their_effect(Pair { source, destination }: Pair) {
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let logs = json!({ "Enabled": true, "Type": "file", "Path": agent.dir.join("access.log") });
    set_entry(agent, "proxy-defaults", "global", json!({ "AccessLogs": logs })).await;
    let suites = ["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"];
    set_entry(agent, "mesh", "", json!({ "TLS": { "Incoming": { "CipherSuites": suites } } }))
        .await;
    let exposed =
        json!({ "Paths": [{ "Path": "/health", "ListenerPort": 7100, "LocalPathPort": 7000 }] });
    set_entry(agent, "service-defaults", "api", json!({ "Protocol": "http", "Expose": exposed }))
        .await;
    set_entry(agent, "service-resolver", "api", json!({ "RequestTimeout": "1s" })).await;
    let _api = http_service(at(agent, 7000), "api").await;
    add_service(agent, "api", "api", 7000, &[]).await;
    let upstreams = [("api", API), ("db", DB), ("billing", BILLING), (&long_name(), SOCKET)];
    let mut web = with_sidecar(agent, "web", "web", 7010, &upstreams);
    web["Port"] = Value::Null;
    register(agent, web).await;
    let _sidecars = (source.sidecar(agent, "web").await, destination.sidecar(agent, "api").await);
    // The sidecar of a service without a port listens for its check.
    tokio::net::TcpStream::connect(at(agent, 7011)).await.unwrap();

    tokio::join!(
        requests_have_timeouts_and_are_logged(agent),
        only_denied_connections_are_closed(agent, &source, &destination),
        a_long_name_leads_to_a_unix_socket(agent, &destination),
        a_terminating_gateway_follows_subsets(agent, &destination),
        an_ingress_offers_tls(agent, &source),
    );
    assert!(!agent.full_log().contains("Envoy rejected"));
}

test_all_pairs!(an_access_log_that_cannot_be_written_does_not_hold_up_a_deny);
async fn an_access_log_that_cannot_be_written_does_not_hold_up_a_deny(pair: Pair) {
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let _db = EchoService::start(at(agent, 7002), "db").await;
    add_service(agent, "db", "db", 7002, &[]).await;
    add_service(agent, "web", "web", 7010, &[("db", DB)]).await;
    let _sidecars =
        (pair.source.sidecar(agent, "web").await, pair.destination.sidecar(agent, "db").await);
    let open = EchoClient::reach(at(agent, DB), "db").await;
    let logs = json!({ "Enabled": true, "Type": "file", "Path": agent.dir.join("missing/log") });
    set_entry(agent, "proxy-defaults", "global", json!({ "AccessLogs": logs })).await;
    if pair.destination.is_envoy() {
        until(timeouts::CHANGE, "Envoy rejects the log", async || {
            let log = agent.full_log();
            let is_public =
                |line: &str| line.contains("Envoy rejected") && line.contains("db-sidecar");
            log.lines().any(is_public).then_some(()).ok_or(log)
        })
        .await;
    }
    set_intention(agent, "web", "db", "deny").await;
    open.assert_closed().await;
    assert!(EchoClient::connect(at(agent, DB)).await.is_err());
}

async fn requests_have_timeouts_and_are_logged(agent: &AgentProcess) {
    let api = Client::new(at(agent, API));
    let exposed = Client::new(at(agent, 7100));
    expect(&api, "GET /logged", "200 api").await;
    assert_eq!(
        call(&api, "GET /identity X_Forwarded_Client_Cert=admin").await,
        "200 api /identity"
    );
    expect(&api, "GET /slow", "504").await;
    expect(&exposed, "GET /health", "200 api").await;
    assert!(call(&exposed, "GET /health/../other").await.starts_with("404"));
    until(timeouts::CHANGE, "both proxies log", async || {
        let log = fs::read_to_string(agent.dir.join("access.log")).unwrap_or_default();
        let lines: Vec<Value> = log.lines().filter_map(|line| line.parse().ok()).collect();
        let has = |path: &str, port| {
            lines.iter().any(|it| {
                it["path"] == path
                    && it["response_code"] == 200
                    && it["upstream_host"] == json!(at(agent, port))
            })
        };
        (has("/logged", 7001) && has("/health", 7000)).then_some(()).ok_or(log)
    })
    .await;
}

async fn only_denied_connections_are_closed(
    agent: &AgentProcess,
    source: &Program,
    destination: &Program,
) {
    let _db = EchoService::start(at(agent, 7002), "db").await;
    add_service(agent, "db", "db", 7002, &[]).await;
    add_service(agent, "batch", "batch", 7012, &[("db", 9200)]).await;
    for (name, action) in [("*", "deny"), ("web", "allow"), ("batch", "allow")] {
        set_intention(agent, name, "db", action).await;
    }
    let _sidecars = (source.sidecar(agent, "batch").await, destination.sidecar(agent, "db").await);
    let mut allowed = EchoClient::reach(at(agent, DB), "db").await;
    let denied = EchoClient::reach(at(agent, 9200), "db").await;
    set_intention(agent, "batch", "db", "deny").await;
    denied.assert_closed().await;
    assert!(EchoClient::connect(at(agent, 9200)).await.is_err());
    allowed.assert_echoes(100).await;
}

async fn a_long_name_leads_to_a_unix_socket(agent: &AgentProcess, destination: &Program) {
    let path = agent.dir.join("app.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let mut service = with_sidecar(agent, &long_name(), "long", 7004, &[]);
    service["Connect"]["SidecarService"]["Proxy"] = json!({ "LocalServiceSocketPath": path });
    register(agent, service).await;
    let _sidecar = destination.sidecar(agent, "long").await;
    let greeting = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _may_be_closed = stream.write_all(b"socket\n").await;
        }
    });
    EchoClient::reach(at(agent, SOCKET), "socket").await;
    greeting.abort();
}

async fn a_terminating_gateway_follows_subsets(agent: &AgentProcess, destination: &Program) {
    let mut services = Vec::new();
    let mut subsets = json!({});
    for (id, port) in [("v1", 7021), ("v2", 7022), ("v3", 7023)] {
        services.push(EchoService::start(at(agent, port), id).await);
        register(agent, json!({ "Name": "billing", "ID": id, "Port": port })).await;
        subsets[id]["Filter"] = format!("Service.ID == {id}").into();
    }
    let resolver = json!({ "Subsets": subsets, "DefaultSubset": "v1", "Failover": { "v1": { "ServiceSubset": "v2" } } });
    set_entry(agent, "service-resolver", "billing", resolver).await;
    let name = "terminating-gateway";
    set_entry(agent, name, name, json!({ "Services": [{ "Name": "*" }] })).await;
    let _gateway = destination.terminating(agent).await;
    for id in ["v1", "v2"] {
        until(timeouts::CHANGE, &format!("only {id} answers"), async || {
            for _ in 0..12 {
                let found = EchoClient::connect(at(agent, BILLING)).await?.name;
                (found == id).then_some(()).ok_or(found)?;
            }
            Ok(())
        })
        .await;
        put(agent, &format!("/v1/agent/service/maintenance/{id}?enable=true"), Value::Null).await;
    }
    let own = agent.client().json("/v1/agent/services").await.unwrap();
    assert_eq!(own.as_object().unwrap().keys().filter(|id| id.starts_with(name)).count(), 1);
}

async fn an_ingress_offers_tls(agent: &AgentProcess, source: &Program) {
    let file = |name: &str, pem: &Value| {
        fs::write(agent.dir.join(name), pem.as_str().unwrap()).unwrap();
        agent.dir.join(name)
    };
    let leaf = agent.client().json("/v1/agent/connect/ca/leaf/from-files").await.unwrap();
    let roots = agent.client().json("/v1/agent/connect/ca/roots").await.unwrap();
    let root = format!("--cacert {}", file("root.pem", &roots["Roots"][0]["RootCert"]).display());
    let files = json!({ "CertFile": file("own.pem", &leaf["CertPEM"]), "KeyFile": file("own.key", &leaf["PrivateKeyPEM"]) });
    let listener = |port: u16, tls: Value| json!({ "Port": port, "Protocol": "http", "TLS": tls, "Services": [{ "Name": "api" }] });
    let listeners = [
        listener(8080, Value::Null),
        listener(8081, json!({ "Enabled": true, "TLSMinVersion": "TLSv1_3" })),
        listener(8082, files),
    ];
    set_entry(agent, "ingress-gateway", "ingress-gateway", json!({ "Listeners": listeners })).await;
    let _gateway = source.ingress(agent).await;
    let own_line = leaf["CertPEM"].as_str().unwrap().lines().nth(4).unwrap();
    for (scheme, port, options, expected) in [
        ("http", 8080, "--http1.0 -H X-Forwarded-Proto:https", "api /proto https"),
        ("https", 8081, &format!("{root} -H X-Forwarded-Proto:http"), "api /proto https"),
        ("https", 8081, "-k --tls-max 1.2 -w failed:%{exitcode}", "failed:35"),
        ("https", 8082, "-k -w %{certs}", own_line),
    ] {
        let url = format!("{scheme}://api.ingress.consul:{port}/proto");
        let line =
            format!("-s -m 5 --noproxy * --connect-to ::{} {options} {url}", at(agent, port));
        until(timeouts::CHANGE, &line, async || {
            let output = Command::new("curl").args(line.split(' ')).output().await.unwrap();
            String::from_utf8_lossy(&output.stdout)
                .contains(expected)
                .then_some(())
                .ok_or(format!("{output:?}"))
        })
        .await;
    }
}
