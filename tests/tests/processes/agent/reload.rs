//! Reloading the configuration: changed, unchanged and invalid settings.

use std::{fs, os::unix::fs::symlink, path::Path};

use certs::{
    https::{ConnectorConfig, HttpsConnector, ServerVerification},
    store::WallClock,
};
use serde_json::{Value, json};
use tests::harness::{
    agent::{AgentProcess, run},
    cluster::Cluster,
    timeouts, until,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, UnixDatagram},
};

use crate::dc1;

const HTTPS_PORT: u16 = 8501;

/// Starts a server with additional configuration.
async fn start_with(keys: Value) -> Cluster {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    cluster.agents[0].configure(keys);
    cluster.launch().await;
    cluster
}

/// Waits until a request returns a matching result.
async fn wait_for_json(
    agent: &AgentProcess,
    path: &str,
    matches: impl Fn(&Value) -> bool,
) -> Value {
    let client = agent.client();
    until(timeouts::CHANGE, path, async || {
        let answer = client.json(path).await.map_err(|error| format!("{error:#}"))?;
        if matches(&answer) { Ok(answer) } else { Err(answer.to_string()) }
    })
    .await
}

fn web(port: u16, ttl: &str) -> Value {
    json!({ "name": "web", "port": port, "check": { "id": "up", "ttl": ttl } })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_links_and_late_certificates_cause_a_reload() {
    let cluster = start_with(json!({ "auto_reload_config": true })).await;
    let agent = &cluster.agents[0];
    let file = |name: &str| agent.dir.join(name);
    let mut config = agent.config.clone();
    config["services"] = json!([web(81, "1h")]);
    config["tls"]["defaults"]["cert_file"] = json!(file("late.pem"));
    fs::write(file("next.json"), config.to_string()).unwrap();
    symlink("next.json", file("link")).unwrap();
    fs::rename(file("link"), file("agent.json")).unwrap();
    agent.wait_for_log("configuration reload failed").await;
    symlink("cert.pem", file("late.pem")).unwrap();
    wait_for_json(agent, "/v1/agent/services", |services| services["web"]["Port"] == 81).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_file_and_output_get_the_same_lines() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("agent.log");
    let cluster = start_with(json!({ "log_file": path })).await;
    cluster.agents[0].signal("HUP");
    cluster.agents[0].wait_for_log("configuration reloaded").await;
    until(timeouts::CHANGE, "the line in the file", async || {
        let text = fs::read_to_string(&path).unwrap();
        if text.contains("configuration reloaded") { Ok(()) } else { Err(text) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_log_file_only_the_output_gets_no_lines() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("agent.log");
    let cluster = start_with(json!({ "log_file": path, "log_file_only": true })).await;
    let first_line = until(timeouts::CHANGE, "two lines in the file", async || {
        let text = fs::read_to_string(&path).unwrap();
        let first = text.lines().next().filter(|_| text.lines().count() > 1);
        first.map(str::to_owned).ok_or(text.clone())
    })
    .await;
    let (_time, message) = first_line.split_once(' ').unwrap();
    assert!(!cluster.agents[0].full_log().contains(message), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn syslog_that_starts_late_gets_lines_with_their_severity() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let cluster = start_with(
        json!({ "enable_syslog": true, "syslog_facility": "local3", "syslog_socket": path }),
    )
    .await;
    cluster.agents[0].wait_for_log("cannot reach syslog").await;
    let daemon = UnixDatagram::bind(path).unwrap();
    cluster.agents[0].signal("HUP");
    let mut line = String::new();
    while !line.contains("configuration reloaded") {
        let mut bytes = [0; 1024];
        let len = tokio::time::timeout(timeouts::CHANGE, daemon.recv(&mut bytes)).await;
        line = String::from_utf8_lossy(&bytes[..len.unwrap().unwrap()]).into_owned();
    }
    assert!(line.starts_with("<157>consul["), "{line}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reload_applies_changes_and_keeps_check_status() {
    let services = json!([web(80, "1h"), { "name": "old" }]);
    let mut cluster = start_with(json!({ "services": services, "log_level": "info" })).await;
    let agent = &mut cluster.agents[0];
    let client = agent.client();
    client.put("/v1/agent/check/pass/up", "").await.unwrap().ok().unwrap();
    wait_for_json(agent, "/v1/health/service/web?passing", |list| list[0]["Service"]["Port"] == 80)
        .await;

    let services = json!([web(81, "2h"), { "name": "new" }]);
    agent.configure(json!({
        "services": services,
        "check": { "id": "node-up", "name": "up", "ttl": "1h", "status": "passing" },
        "node_meta": { "rack": "7" },
        "log_level": "debug",
    }));
    agent.write_config();
    let (code, out, err) = agent.run(&["reload"]);
    assert_eq!((code, out.trim(), err.as_str()), (Some(0), "Configuration reload triggered", ""));
    let listed = client.json("/v1/agent/services").await.unwrap();
    let names: Vec<&String> = listed.as_object().unwrap().keys().collect();
    assert_eq!(names, ["new", "web"], "reload must return after the change is applied");
    let info = client.json("/v1/agent/self").await.unwrap();
    assert_eq!(info["Meta"]["rack"], "7");
    assert_eq!(info["DebugConfig"]["log"]["level"], "DEBUG");

    let passing = "/v1/health/service/web?passing&node-meta=rack:7";
    wait_for_json(agent, passing, |list| list[0]["Service"]["Port"] == 81).await;
    wait_for_json(agent, "/v1/health/state/passing", |list| list.to_string().contains("node-up"))
        .await;
    wait_for_json(agent, "/v1/catalog/services", |it| {
        it.get("old").is_none() && it.get("new").is_some()
    })
    .await;
    client.get("/v1/agent/self").await.unwrap();
    assert!(agent.full_log().contains("HTTP answer"), "missing debug message");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sighup_reloads_and_reports_settings_that_need_a_restart() {
    let mut cluster = start_with(json!({})).await;
    let agent = &mut cluster.agents[0];
    agent.configure(json!({
        "service": { "name": "web" },
        "domain": "example",
        "limits": { "kv_max_value_size": 9 },
    }));
    agent.write_config();
    agent.signal("HUP");
    wait_for_json(agent, "/v1/agent/services", |it| it.get("web").is_some()).await;
    let warning = "needs a restart: domain, limits.kv_max_value_size";
    until(timeouts::CHANGE, "a warning", async || {
        let log = agent.full_log();
        if log.contains(warning) { Ok(()) } else { Err(log) }
    })
    .await;
    // Every reload reports the settings that still need a restart.
    let (code, _, err) = agent.run(&["reload"]);
    assert_eq!((code, err.trim()), (Some(0), warning));
    let info = agent.client().json("/v1/agent/self").await.unwrap();
    assert_eq!(info["DebugConfig"]["domain"], "consul", "the API must show the active setting");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_configuration_changes_nothing_and_reports_the_reason() {
    let mut cluster = start_with(json!({ "services": [web(80, "1h")] })).await;
    let agent = &mut cluster.agents[0];
    let client = agent.client();
    let good = agent.config.clone();
    let missing = json!({ "cert_file": "/nowhere/c.pem", "key_file": "/nowhere/k.pem" });
    let mut tls = good["tls"].clone();
    tls["defaults"]["cert_file"] = missing["cert_file"].clone();
    for (keys, message) in [
        (json!({ "servic": {} }), "servic"),
        (json!({ "services": [{ "port": 1 }] }), "name"),
        (json!({ "tls": tls }), "/nowhere/c.pem"),
    ] {
        agent.config = good.clone();
        agent.configure(json!({ "services": [web(81, "1h")], "log_level": "trace" }));
        agent.configure(keys);
        agent.write_config();
        let (code, out, err) = agent.run(&["reload"]);
        assert_eq!((code, out.as_str()), (Some(1), ""), "{err}");
        assert!(err.starts_with("Error reloading: Unexpected response code: 500 ("), "{err}");
        assert!(err.contains(message), "{message}: {err}");
        let listed = client.json("/v1/agent/services").await.unwrap();
        assert_eq!(listed["web"]["Port"], 80, "{message}");
        let info = client.json("/v1/agent/self").await.unwrap();
        assert_eq!(info["DebugConfig"]["log"]["level"], "DEBUG", "{message}");
        let log = agent.full_log();
        assert!(
            log.contains("keeping the previous configuration") && log.contains(message),
            "{log}"
        );
    }
}

/// Creates a CA and a certificate, and returns the `tls.https` block for them.
fn issue(dir: &Path, agent: &AgentProcess) -> Value {
    fs::create_dir_all(dir).unwrap();
    let host = format!("-additional-ipaddress={}", agent.host);
    for args in
        [&["tls", "ca", "create"][..], &["tls", "cert", "create", "-server", "-dc=dc1", &host]]
    {
        let (code, out, err) = run(dir, None, args);
        assert_eq!(code, Some(0), "{args:?}: {out}{err}");
    }
    json!({
        "ca_file": dir.join("consul-agent-ca.pem"),
        "cert_file": dir.join("dc1-server-consul-0.pem"),
        "key_file": dir.join("dc1-server-consul-0-key.pem"),
    })
}

async fn connect(
    agent: &AgentProcess,
    authority: &Path,
) -> std::io::Result<impl AsyncRead + AsyncWrite + Unpin + use<>> {
    let server = ServerVerification::Authorities(vec![authority.join("consul-agent-ca.pem")]);
    let connector = HttpsConnector::new(
        &ConnectorConfig { verification: server, client_certificate: None, server_name: None },
        WallClock::System,
        &[],
    );
    let stream = TcpStream::connect((agent.host, HTTPS_PORT)).await?;
    connector.unwrap().connect(&agent.host.to_string(), stream).await
}

/// Requests the leader on a connection that stays open.
async fn request_leader(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<String> {
    stream.write_all(b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n").await?;
    stream.flush().await?;
    let mut text = String::new();
    while !text.contains(":8300") {
        let mut bytes = [0; 1024];
        let len = stream.read(&mut bytes).await?;
        assert!(len > 0, "connection closed after {text:?}");
        text.push_str(&String::from_utf8_lossy(&bytes[..len]));
    }
    Ok(text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reload_replaces_https_certificate_and_keeps_connections() {
    let home = tempfile::tempdir().unwrap();
    let first = home.path().join("first");
    let next = home.path().join("next");
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let mut tls = cluster.agents[0].config["tls"].clone();
    tls["https"] = issue(&first, &cluster.agents[0]);
    let ports = json!({ "https": HTTPS_PORT, "dns": -1 });
    cluster.agents[0].configure(json!({ "tls": tls.clone(), "ports": ports }));
    cluster.launch().await;
    let agent = &mut cluster.agents[0];
    let mut open = connect(agent, &first).await.unwrap();
    request_leader(&mut open).await.unwrap();
    tls["https"] = issue(&next, agent);
    agent.configure(json!({ "tls": tls }));
    agent.write_config();
    let (code, _, err) = agent.run(&["reload"]);
    assert_eq!((code, err.as_str()), (Some(0), ""));
    request_leader(&mut open).await.unwrap();
    request_leader(&mut connect(agent, &next).await.unwrap()).await.unwrap();
    assert!(connect(agent, &first).await.is_err(), "the previous certificate is still used");
}
