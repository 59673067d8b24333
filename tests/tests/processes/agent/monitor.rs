//! Streaming the log of a running agent.

use std::{
    fs,
    process::{Command, Stdio},
};

use serde_json::{Value, json};
use tests::harness::{binary, cluster::Cluster, signal::send_signal, timeouts, until};

use crate::dc1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitor_streams_debug_logs_of_a_quiet_agent() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    cluster.agents[0].configure(json!({ "log_level": "warn" }));
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let output = agent.dir.join("heard");
    let mut monitor = Command::new(binary())
        .args(["monitor", "-log-level=debug", "-log-json"])
        .env("CONSUL_HTTP_ADDR", agent.http_addr().to_string())
        .stdin(Stdio::null())
        .stdout(fs::File::create(&output).unwrap())
        .spawn()
        .unwrap();
    let matches = |line: &Value| {
        line["fields"]["message"] == "HTTP request" && line["fields"]["path"] == "/v1/kv/listened"
    };
    until(timeouts::ANSWER, "the request is streamed", async || {
        agent.client().get("/v1/kv/listened").await.unwrap();
        let text = fs::read_to_string(&output).unwrap();
        let lines: Vec<Value> =
            text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        if lines.iter().any(matches) { Ok(()) } else { Err(text) }
    })
    .await;
    send_signal(&monitor, "INT");
    assert_eq!(monitor.wait().unwrap().code(), Some(0));
    assert!(!agent.full_log().contains("HTTP request"), "the agent's own log level changed");
    let rejected = agent.client().get("/v1/agent/monitor?loglevel=loud").await.unwrap();
    assert_eq!(
        (rejected.status.as_u16(), rejected.text().as_str()),
        (400, "Bad request: Unknown log level: loud")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_keeps_serving_when_its_output_is_not_read() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let agent = &mut cluster.agents[0];
    agent.configure(json!({ "log_level": "trace" }));
    let config = format!("-config-file={}", agent.write_config().display());
    let mut unread = Command::new(binary())
        .args(["agent", &config])
        .env("HOME", &agent.dir)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    agent.wait_for_http().await;
    // Each request is logged, which fills the pipe of 64 KiB.
    let client = agent.client();
    for nth in 0..2000 {
        let answer = client.get(&format!("/v1/kv/none?token={nth}")).await.unwrap();
        assert!(answer.status == 404 || answer.status == 500, "{}", answer.text());
    }
    send_signal(&unread, "TERM");
    until(timeouts::ANSWER, "the agent exits", async || {
        unread.try_wait().unwrap().ok_or_else(|| "it is still running".to_owned()).map(drop)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_agent_ends_its_log_streams() {
    let mut cluster = Cluster::start(&dc1(1, 0)).await;
    let agent = &mut cluster.agents[0];
    let addr = agent.http_addr().to_string();
    let dir = agent.dir.clone();
    let output = dir.join("heard");
    let mut monitor = Command::new(binary())
        .args(["monitor", "-log-level=debug"])
        .env("CONSUL_HTTP_ADDR", addr)
        .stdin(Stdio::null())
        .stdout(fs::File::create(&output).unwrap())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    until(timeouts::ANSWER, "the first log line arrives", async || {
        agent.client().get("/v1/kv/a").await.unwrap();
        match fs::metadata(&output).unwrap().len() {
            0 => Err("nothing".to_owned()),
            _ => Ok(()),
        }
    })
    .await;
    agent.signal("TERM");
    agent.wait_for_exit(timeouts::ANSWER).await;
    assert!(!agent.full_log().contains("HTTP requests dropped"), "{}", agent.full_log());
    assert_eq!(
        monitor.wait().unwrap().code(),
        Some(1),
        "the command must report that the agent ended the stream"
    );
}
