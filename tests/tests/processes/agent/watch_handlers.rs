//! Watch handlers: those in the agent's configuration and those of `causeway watch`.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
};

use serde_json::{Value, json};
use tests::harness::{binary, cluster::Cluster, signal::send_signal, timeouts, until};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::dc1;

/// Returns a shell command that appends index and value to a file.
fn record_command(file: &Path) -> String {
    format!("printf '%s ' \"$CONSUL_INDEX\" >> {0}; cat >> {0}", file.display())
}

/// Waits until the file has a line with a matching value. The value is `null` if the key does not
/// exist.
async fn wait_for_record(file: &Path, matches: impl Fn(&Value) -> bool) -> String {
    until(timeouts::ANSWER, &file.display().to_string(), async || {
        let text = fs::read_to_string(file).unwrap_or_default();
        let values = text.lines().filter_map(|line| line.split_once(' '));
        let found = values.filter_map(|(index, json)| {
            let known = index.parse::<u64>().is_ok_and(|index| index > 0);
            known.then(|| serde_json::from_str::<Value>(json).ok()).flatten()
        });
        let found = found.into_iter().any(|value| matches(&value));
        if found { Ok(text) } else { Err(text) }
    })
    .await
}

fn watch(cluster: &Cluster, args: &[&str]) -> Child {
    Command::new(binary())
        .arg("watch")
        .args(args)
        .env("CONSUL_HTTP_ADDR", cluster.agents[0].http_addr().to_string())
        .env_remove("SHELL")
        .stdin(Stdio::null())
        .spawn()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_command_runs_its_handler_for_each_change() {
    let cluster = Cluster::start(&dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    let client = agent.client();
    let file = agent.dir.join("noted");
    let line = record_command(&file);
    let mut child = watch(&cluster, &["-type=key", "-key=a", &line]);
    wait_for_record(&file, Value::is_null).await;
    assert!(client.kv_put("a", "1").await.unwrap());
    wait_for_record(&file, |value| value["Value"] == "MQ==").await;
    assert!(client.kv_put("b", "another key").await.unwrap());
    assert!(client.kv_put("a", "2").await.unwrap());
    let text = wait_for_record(&file, |value| value["Value"] == "Mg==").await;
    assert_eq!(text.lines().count(), 3, "{text}");
    send_signal(&child, "INT");
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

/// Accepts a request, answers it, and returns its text.
async fn accept_request(listener: &TcpListener) -> String {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut text = String::new();
    let mut bytes = [0; 4096];
    while !text.ends_with("}]") && !text.ends_with("]\n") {
        let len = stream.read(&mut bytes).await.unwrap();
        assert!(len > 0, "{text}");
        text.push_str(&String::from_utf8_lossy(&bytes[..len]));
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
    text
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configured_watch_handlers_run_and_change_on_reload() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/changed", listener.local_addr().unwrap());
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let files = ["key", "services", "later"].map(|name| cluster.agents[0].dir.join(name));
    let [key, services, later] = &files;
    let http = json!({ "path": url, "method": "PUT", "header": { "x-foo": ["bar"] } });
    let by_http = json!({ "type": "nodes", "handler_type": "http", "http_handler_config": http });
    cluster.agents[0].configure(json!({ "watches": [
        { "type": "key", "key": "a", "args": ["/bin/sh", "-c", record_command(key)] },
        { "type": "services", "handler": record_command(services) },
        by_http.clone(),
    ] }));
    cluster.launch().await;
    let agent = &mut cluster.agents[0];
    let client = agent.client();
    wait_for_record(services, |value| value.get("consul").is_some()).await;
    assert!(client.kv_put("a", "1").await.unwrap());
    wait_for_record(key, |value| value["Value"] == "MQ==").await;
    let mut text = accept_request(&listener).await;
    while !text.contains("\"Node\"") {
        text = accept_request(&listener).await;
    }
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let head = head.to_ascii_lowercase();
    for line in [
        "put /changed http/1.1",
        "x-foo: bar",
        "x-consul-index: ",
        "content-type: application/json",
    ] {
        assert!(head.contains(line), "{line}: {head}");
    }
    let nodes: Value = serde_json::from_str(body).unwrap();
    assert_eq!(nodes[0]["Node"], "dc1-s1");

    agent.configure(json!({ "watches": [{ "type": "files", "args": ["x"] }] }));
    agent.write_config();
    let (code, _, err) = agent.run(&["reload"]);
    assert!(code == Some(1) && err.contains("Unsupported watch type: files"), "{err}");
    agent.configure(json!({ "watches": [
        { "type": "key", "key": "a", "args": ["/bin/sh", "-c", record_command(later)] },
    ] }));
    agent.write_config();
    assert_eq!(agent.run(&["reload"]).0, Some(0));
    wait_for_record(later, |value| value["Value"] == "MQ==").await;
    let before = fs::read_to_string(key).unwrap();
    assert!(client.kv_put("a", "2").await.unwrap());
    wait_for_record(later, |value| value["Value"] == "Mg==").await;
    assert_eq!(fs::read_to_string(key).unwrap(), before, "the previous handler still runs");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failures_of_handlers_and_checks_put_no_secret_into_the_log() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let url = format!("http://hunter2@{}:1/hunter2?key=hunter2", cluster.spare_host(200));
    let failing = "echo hunter2; exit 1";
    let watches = json!([
        { "type": "services", "handler_type": "http", "http_handler_config": { "path": url } },
        { "type": "nodes", "args": ["sh", "-c", failing] },
        { "type": "checks", "handler": format!("TOKEN=hunter2 {failing}") },
    ]);
    let check = json!({ "name": "web", "http": url, "interval": "1s", "status": "passing" });
    cluster.agents[0].configure(json!({ "watches": watches, "check": check }));
    cluster.launch().await;

    let agent = &cluster.agents[0];
    agent.wait_for_log("check is critical").await;
    let log = until(timeouts::CHANGE, "each handler has failed", async || {
        let log = agent.full_log();
        let has_failed = |kind: &str| {
            log.lines().any(|line| line.contains("watch handler failed") && line.contains(kind))
        };
        let have_failed = ["services", "nodes", "checks"].into_iter().all(has_failed);
        if have_failed { Ok(log) } else { Err(agent.log_tail()) }
    })
    .await;
    assert!(!log.contains("hunter2"), "{log}");
}
