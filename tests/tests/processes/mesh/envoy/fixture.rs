//! Envoy as a process, and HTTP services and clients around it.

use std::{
    collections::BTreeMap, convert::Infallible, net::SocketAddr, path::PathBuf, time::Duration,
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, Response, body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use tokio::task::JoinSet;

use crate::mesh::proxies::fixture::{ProxyProcess, at, put, register, serve};

/// A version of Envoy that `tests/tools/install.sh envoy` has fetched.
pub(crate) struct Envoy(pub(crate) PathBuf);

pub(crate) struct EnvoyProcess {
    pub(crate) process: ProxyProcess,
    admin: Client,
}

impl Envoy {
    /// `name` is `oldest` or `newest`. Returns `None` if it is missing, so that the test is skipped.
    pub(crate) fn find(name: &str) -> Option<Self> {
        let path = tests::root().join(format!("target/envoy/{name}/envoy"));
        if path.exists() {
            return Some(Self(path));
        }
        tests::harness::skip("Envoy is missing: run tests/tools/install.sh envoy");
        None
    }

    /// Runs `causeway connect envoy` with these flags, and waits until Envoy has its listeners.
    pub(crate) async fn start(
        &self,
        agent: &AgentProcess,
        admin_port: u16,
        flags: &str,
    ) -> EnvoyProcess {
        let program = self.0.display();
        let admin = at(agent, admin_port);
        let args = format!(
            "envoy {flags} -envoy-binary={program} -admin-bind={admin} -- --concurrency 1 --drain-time-s 2 --file-flush-interval-msec 100"
        );
        let process = ProxyProcess::spawn(agent, &args);
        process.wait_for_log("starting workers", 1).await;
        EnvoyProcess { process, admin: Client::new(admin) }
    }
}

impl EnvoyProcess {
    /// Returns the sum of the statistics whose names match a regular expression.
    pub(crate) async fn stat(&self, pattern: &str) -> u64 {
        let text = self.admin.get(&format!("/stats?filter={pattern}")).await.unwrap().text();
        assert!(!text.is_empty(), "no statistic matches {pattern}");
        text.lines().map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }

    /// Returns the priority and the datacenter of each endpoint of a service, such as `0 dc1, 1 dc2`.
    pub(crate) async fn priorities(&self, service: &str) -> String {
        let all = self.admin.json("/clusters?format=json").await.unwrap();
        let clusters = all["cluster_statuses"].as_array().unwrap().iter();
        let own =
            clusters.filter(|it| it["name"].as_str().unwrap().starts_with(&format!("{service}.")));
        let hosts = own.filter_map(|it| it["host_statuses"].as_array()).flatten();
        let describe = |it: &Value| {
            format!(
                "{} {}",
                it["priority"].as_u64().unwrap_or(0),
                it["locality"]["region"].as_str().unwrap()
            )
        };
        let mut found: Vec<_> = hosts.map(describe).collect();
        found.sort();
        found.join(", ")
    }

    pub(crate) async fn assert_nothing_rejected(&self) {
        assert_eq!(self.stat("update_rejected").await, 0);
        assert!(!self.process.log().contains("eprecated"), "it uses a deprecated field");
    }
}

/// Plans datacenters with one server each, which listen for Envoy.
pub(crate) fn plan(datacenters: &[&'static str]) -> Cluster {
    let specs: Vec<_> =
        datacenters.iter().map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 }).collect();
    let mut cluster = Cluster::plan(&specs);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "primary_datacenter": "dc1", "log_level": "info", "ports": { "dns": -1, "grpc": 8502 } }));
    }
    cluster
}

/// Returns the definition of a service on the host of its agent, whose sidecar has the next port.
/// `upstreams` are names and ports.
pub(crate) fn with_sidecar(
    agent: &AgentProcess,
    name: &str,
    id: &str,
    port: u16,
    upstreams: &[(&str, u16)],
) -> Value {
    let upstream = |(name, port): &(&str, u16)| json!({ "DestinationName": name, "LocalBindAddress": agent.host, "LocalBindPort": port });
    let proxy = json!({ "LocalServiceAddress": agent.host, "Upstreams": upstreams.iter().map(upstream).collect::<Value>() });
    let sidecar =
        json!({ "Port": port + 1, "Check": { "TTL": "1h", "Status": "passing" }, "Proxy": proxy });
    json!({
        "Name": name, "ID": id, "Address": agent.host, "Port": port, "Meta": { "id": id },
        "Connect": { "SidecarService": sidecar },
    })
}

/// Registers a service with [`with_sidecar`].
pub(crate) async fn add_service(
    agent: &AgentProcess,
    name: &str,
    id: &str,
    port: u16,
    upstreams: &[(&str, u16)],
) {
    register(agent, with_sidecar(agent, name, id, port, upstreams)).await;
}

pub(crate) async fn set_entry(agent: &AgentProcess, kind: &str, name: &str, mut fields: Value) {
    (fields["Kind"], fields["Name"]) = (kind.into(), name.into());
    put(agent, "/v1/config", fields).await;
}

pub(crate) async fn set_maintenance(agent: &AgentProcess, id: &str, is_enabled: bool) {
    put(
        agent,
        &format!("/v1/agent/service/maintenance/{id}-sidecar-proxy?enable={is_enabled}"),
        Value::Null,
    )
    .await;
}

/// Answers with its name, the URI, and the header `x-note`. `/slow` takes a minute, and `/flaky` fails
/// if the name ends with 1.
pub(crate) async fn http_service(addr: SocketAddr, name: &'static str) -> JoinSet<()> {
    let answer = move |request: Request<Incoming>| async move {
        let path = request.uri().path_and_query().unwrap().as_str();
        if path == "/slow" {
            tokio::time::sleep(Duration::from_secs(60)).await;
        }
        let echoed = match path {
            "/proto" => "x-forwarded-proto",
            "/identity" => "x_forwarded_client_cert",
            _ => "x-note",
        };
        let note = request.headers().get(echoed).map(|it| format!(" {}", it.to_str().unwrap()));
        let status = if path == "/flaky" && name.ends_with('1') { 503 } else { 200 };
        let body = Full::new(Bytes::from(format!("{name} {path}{}", note.unwrap_or_default())));
        Ok::<_, Infallible>(Response::builder().status(status).body(body).unwrap())
    };
    serve(addr, move |stream| async move {
        auto::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(stream), service_fn(answer))
            .await
    })
    .await
}

/// Sends a request such as `GET /a x-user=ann`. Returns the status, the body, and the header `x-note`.
pub(crate) async fn call(client: &Client, request: &str) -> String {
    let mut words = request.split(' ');
    let method: Method = words.next().unwrap().parse().unwrap();
    let path = words.next().unwrap();
    let headers: Vec<_> = words.map(|header| header.split_once('=').unwrap()).collect();
    match client.send_with(method, path, &headers, Bytes::new()).await {
        Ok(it) => format!("{} {} {}", it.status.as_u16(), it.text().trim(), it.header("x-note"))
            .trim()
            .to_owned(),
        Err(error) => format!("{error:#}"),
    }
}

/// Repeats a request until its result begins with a text.
pub(crate) async fn expect(client: &Client, request: &str, start: &str) {
    until(timeouts::CHANGE, &format!("{request} gives {start}"), async || {
        let result = call(client, request).await;
        result.starts_with(start).then_some(()).ok_or(result)
    })
    .await;
}

/// Waits until the services that answer 200 requests have these shares, give or take 12 percent.
pub(crate) async fn expect_shares(client: &Client, expected: &[(&str, usize)]) {
    until(timeouts::CHANGE, &format!("the shares are {expected:?}"), async || {
        let mut counts = BTreeMap::<String, usize>::new();
        for _ in 0..200 {
            *counts.entry(call(client, "GET /").await).or_default() += 1;
        }
        let is_close = |(name, percent): &(&str, usize)| {
            counts
                .get(&format!("200 {name} /"))
                .is_some_and(|count| (count / 2).abs_diff(*percent) <= 12)
        };
        let is_met = counts.len() == expected.len() && expected.iter().all(is_close);
        is_met.then_some(()).ok_or(format!("{counts:?}"))
    })
    .await;
}
