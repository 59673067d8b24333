//! `causeway debug` records what operators need, and no secrets.

use std::{collections::BTreeMap, fs, process::Command, time::Duration};

use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, binary, cluster::Cluster};

use crate::{
    acl::{self, MANAGEMENT},
    dc1,
};

/// Pause between requests, so that the log remains short.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);

const SECRETS: [&str; 5] =
    ["s3cret-value", "s3cret-output", "s3cret-header", "s3cret-token", MANAGEMENT];

const FILES: [&str; 12] = [
    "agent.json",
    "autopilot.json",
    "consul.log",
    "federation.json",
    "host.json",
    "index.json",
    "members.json",
    "metrics.json",
    "profile.prof",
    "raft.json",
    "timeline.json",
    "usage.json",
];

/// Sends requests with secrets, which the agent logs, while `causeway debug` records it. Returns the
/// contents of the files.
async fn record(agent: &AgentProcess) -> BTreeMap<String, Vec<u8>> {
    let [value, output, _, token, _] = SECRETS;
    let client = agent.client();
    let check = json!({ "Name": "planted", "TTL": "1h" }).to_string();
    acl::write(&client, "/v1/agent/check/register", check).await;
    let mut command = Command::new(binary());
    command.args(["debug", "-duration=3s", "-interval=1s", "-output=out", "-archive=false"]);
    command.envs([
        ("CONSUL_HTTP_ADDR", agent.http_addr().to_string().as_str()),
        ("CONSUL_HTTP_TOKEN", MANAGEMENT),
    ]);
    let mut recording = command.current_dir(&agent.dir).spawn().unwrap();
    let status = loop {
        if let Some(status) = recording.try_wait().unwrap() {
            break status;
        }
        acl::write(&client, "/v1/kv/planted", value).await;
        let update = json!({ "Status": "passing", "Output": output }).to_string();
        acl::write(&client, "/v1/agent/check/update/planted", update).await;
        let refused = client.get(&format!("/v1/kv/planted?token={token}")).await;
        assert_eq!(refused.unwrap().status, 403);
        tokio::time::sleep(REQUEST_INTERVAL).await;
    };
    assert!(status.success());
    let files = fs::read_dir(agent.dir.join("out")).unwrap().map(|entry| {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        (name, fs::read(path).unwrap())
    });
    files.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn debug_archive_is_complete_and_contains_no_secrets() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let headers = json!({ "authorization": SECRETS[2] });
    let otlp = json!({ "endpoint": "http://127.0.0.1:1", "headers": headers, "sample_ratio": 0.0 });
    cluster.agents[0].configure(json!({ "telemetry": { "otlp": otlp } }));
    acl::launch(&mut cluster).await;
    let files = record(&cluster.agents[0]).await;
    for (name, content) in &files {
        let text = String::from_utf8_lossy(content);
        assert!(!text.is_empty(), "{name} is empty");
        for secret in SECRETS {
            let line = text.lines().find(|line| line.contains(secret));
            assert_eq!(line, None, "{name} contains a secret");
        }
    }
    let index: Value = serde_json::from_slice(&files["index.json"]).unwrap();
    assert_eq!(index["Errors"], json!([]));
    assert_eq!(files.keys().collect::<Vec<_>>(), FILES);
    let metrics = String::from_utf8_lossy(&files["metrics.json"]).lines().count();
    assert!((2..=4).contains(&metrics), "{metrics} intervals");
    let log = String::from_utf8_lossy(&files["consul.log"]);
    assert!(log.contains("/v1/kv/planted"), "the log does not contain the requests:\n{log}");
}
