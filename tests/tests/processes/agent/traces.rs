//! A trace ID connects the log lines and the exported spans of a request on all agents involved.

use std::{net::SocketAddr, sync::Arc};

use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tests::harness::{
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream, UdpSocket},
};

const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// An OpenTelemetry collector that keeps the bodies of all requests.
struct Collector {
    addr: SocketAddr,
    bodies: Arc<Mutex<Vec<String>>>,
}

impl Collector {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let bodies = Arc::<Mutex<Vec<String>>>::default();
        let received = bodies.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let received = received.clone();
                tokio::spawn(async move {
                    let body = receive(stream).await.unwrap();
                    received.lock().push(body);
                });
            }
        });
        Self { addr, bodies }
    }

    /// Returns the spans of a trace.
    fn spans(&self, trace: &str) -> Vec<Value> {
        let bodies = self.bodies.lock();
        let all = bodies.iter().flat_map(|body| {
            let document: Value = serde_json::from_str(body).unwrap();
            let resource = &document["resourceSpans"][0];
            let agent = resource["resource"]["attributes"].as_array().unwrap().iter();
            let agent = agent.clone().find(|it| it["key"] == "service.instance.id").unwrap();
            let spans = resource["scopeSpans"][0]["spans"].as_array().unwrap().clone();
            let name = agent["value"]["stringValue"].clone();
            spans.into_iter().map(move |mut span| {
                span["agent"] = name.clone();
                span
            })
        });
        all.filter(|span| span["traceId"] == trace).collect()
    }
}

/// Receives one request, answers it, and returns its body.
async fn receive(stream: TcpStream) -> std::io::Result<String> {
    let mut stream = BufReader::new(stream);
    let mut len = 0;
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        match line.trim_end().to_ascii_lowercase().split_once(": ") {
            None if line.trim_end().is_empty() => break,
            Some(("content-length", value)) => len = value.parse().unwrap(),
            _ => {}
        }
    }
    let mut body = vec![0; len];
    stream.read_exact(&mut body).await?;
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}").await?;
    Ok(String::from_utf8(body).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_request_is_traced_through_three_agents() {
    let specs = [
        DatacenterSpec { dc: "dc1", servers: 1, clients: 1 },
        DatacenterSpec { dc: "dc2", servers: 1, clients: 0 },
    ];
    let collector = Collector::start().await;
    let statsd = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut cluster = Cluster::plan(&specs);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "telemetry": {
            "statsd_address": statsd.local_addr().unwrap().to_string(),
            "otlp": { "endpoint": format!("http://{}", collector.addr) },
        } }));
    }
    cluster.launch().await;
    let client = cluster.agents[1].client();
    let path = "/v1/kv/traced?dc=dc2";
    let headers = [("traceparent", PARENT)];
    let put = client.send_with(Method::PUT, path, &headers, "s3cret").await.unwrap();
    assert_eq!((put.status, put.header("x-causeway-trace")), (StatusCode::OK, TRACE));
    check_logs(&cluster).await;
    check_spans(&collector).await;
    check_metrics(&statsd).await;
}

/// Waits until the log lines of all agents contain the trace ID.
async fn check_logs(cluster: &Cluster) {
    let span = format!("request{{trace={TRACE}}}");
    for (agent, expected) in cluster.agents.iter().zip([
        ["route=Datacenter(", "sending request server=dc2-s1", "origin=Agent"],
        [
            "HTTP request method=PUT path=\"/v1/kv/traced\"",
            "asking a server server=dc1-s1",
            "status=200",
        ],
        ["route=AsLeader", "origin=Federation", "routing request"],
    ]) {
        let what = format!("{} logs the trace", agent.name);
        until(timeouts::IMMEDIATE, &what, async || {
            let log = agent.full_log();
            let lines: Vec<&str> = log.lines().filter(|line| line.contains(&span)).collect();
            match expected.iter().find(|words| !lines.iter().any(|line| line.contains(*words))) {
                None => Ok(()),
                Some(words) => Err(format!("missing {words:?}:\n{}", lines.join("\n"))),
            }
        })
        .await;
    }
}

/// Waits for the spans of all agents. Each one is the parent of the next.
async fn check_spans(collector: &Collector) {
    let expected = [("dc1-c1", "PUT /v1/kv/{*key}"), ("dc1-s1", "KvPut"), ("dc2-s1", "KvPut")];
    until(timeouts::ANSWER, "all agents export their spans", async || {
        let spans = collector.spans(TRACE);
        let mut parent = json!("00f067aa0ba902b7");
        for (agent, name) in expected {
            let is_child = |span: &&Value| {
                span["agent"] == agent && span["name"] == name && span["parentSpanId"] == parent
            };
            let span = spans.iter().find(is_child);
            let missing = || format!("no span {name:?} of {agent} below {parent}: {spans:#?}");
            parent = span.ok_or_else(missing)?["spanId"].clone();
        }
        Ok(())
    })
    .await;
    let exported = collector.bodies.lock().concat();
    assert!(!exported.contains("s3cret") && !exported.contains("traced"), "{exported}");
}

async fn check_metrics(statsd: &UdpSocket) {
    let mut metrics = String::new();
    let mut packet = [0; 1500];
    let names = ["causeway.http.ok:", "causeway.http.ms:", "causeway.dc1-c1.lan.alive:2|g"];
    let received = tokio::time::timeout(timeouts::ANSWER, async {
        while !names.iter().all(|name| metrics.contains(name)) {
            let len = statsd.recv(&mut packet).await.unwrap();
            metrics += std::str::from_utf8(&packet[..len]).unwrap();
        }
    });
    let received = received.await;
    assert!(received.is_ok(), "metrics are missing:\n{metrics}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_without_trace_id_gets_a_new_one() {
    let cluster = Cluster::start(&[DatacenterSpec { dc: "dc1", servers: 1, clients: 0 }]).await;
    let failed = cluster.agents[0].client().get("/v1/kv/a?dc=nowhere").await.unwrap();
    let trace = failed.header("x-causeway-trace").to_owned();
    assert_eq!(trace.len(), 32, "{trace:?}");
    until(timeouts::IMMEDIATE, "the failure is logged", async || {
        let log = cluster.agents[0].full_log();
        let line = log
            .lines()
            .find(|line| line.contains("request failed"))
            .ok_or("no failed request in the log")?;
        let marked = line.contains(&format!("trace={trace} error=No path to datacenter"));
        if marked { Ok(()) } else { Err(line.to_owned()) }
    })
    .await;
}
