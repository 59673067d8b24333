//! Listeners and their restrictions: HTTPS, Unix sockets, access rules, size limits, and failed
//! starts.

use std::{
    fs,
    io::{Read, Write},
    net::{IpAddr, SocketAddr},
    os::unix::{fs::PermissionsExt, net::UnixStream},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use certs::store::WallClock;
use hyper::StatusCode;
use serde_json::{Value, json};
use tests::harness::{
    agent::{AgentProcess, run},
    binary,
    cluster::Cluster,
    timeouts, until,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    time::Instant,
};

use crate::dc1;

const HTTPS_PORT: u16 = 8501;

/// Creates a CA and certificates with `causeway tls`, and returns the `tls.https` block for them.
fn issue(dir: &Path, host: IpAddr) -> Value {
    fs::create_dir_all(dir).unwrap();
    let host = format!("-additional-ipaddress={host}");
    for args in [
        &["tls", "ca", "create"][..],
        &["tls", "cert", "create", "-server", "-dc=dc1", &host],
        &["tls", "cert", "create", "-cli", "-dc=dc1"],
    ] {
        let (code, out, err) = run(dir, None, args);
        assert_eq!(code, Some(0), "{args:?}: {out}{err}");
    }
    json!({
        "ca_file": dir.join("consul-agent-ca.pem"),
        "cert_file": dir.join("dc1-server-consul-0.pem"),
        "key_file": dir.join("dc1-server-consul-0-key.pem"),
    })
}

/// Runs a command with only the given environment variables. Returns the exit code and the combined
/// output.
fn command(env: &[(&str, &str)], args: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(binary())
        .args(args)
        .env_clear()
        .envs(env.iter().copied())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

fn path(dir: &Path, name: &str) -> String {
    dir.join(name).to_string_lossy().into_owned()
}

/// Sends a request from a source address and returns the whole response.
async fn from_address(from: &str, to: SocketAddr, request: String) -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
    let mut stream = socket.connect(to).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    text
}

fn put(key: &str, value: &str) -> String {
    let len = value.len();
    format!(
        "PUT /v1/kv/{key} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: {len}\r\n\r\n{value}"
    )
}

/// Starts one server with additional configuration.
async fn server(changes: impl FnOnce(&Cluster) -> Value) -> Cluster {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let changes = changes(&cluster);
    cluster.agents[0].configure(changes);
    cluster.launch().await;
    cluster
}

/// Starts an agent that must fail to start. Returns its exit code and log.
async fn start_failure(agent: &mut AgentProcess) -> (Option<i32>, String) {
    agent.spawn();
    let status = agent.wait_for_exit(timeouts::CHANGE).await;
    (status.code(), agent.full_log())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn https_requires_a_client_certificate_of_the_ca() {
    let ca = tempfile::tempdir().unwrap();
    let foreign = tempfile::tempdir().unwrap();
    let cluster = server(|cluster| {
        let host = cluster.agents[0].host;
        let mut https = issue(ca.path(), host);
        https["verify_incoming"] = json!(true);
        issue(foreign.path(), host);
        let mut tls = cluster.agents[0].config["tls"].clone();
        tls["https"] = https;
        json!({ "tls": tls, "ports": { "https": HTTPS_PORT, "dns": -1 } })
    })
    .await;
    let agent = &cluster.agents[0];
    let addr = format!("https://{}:{HTTPS_PORT}", agent.host);
    let authority = path(ca.path(), "consul-agent-ca.pem");
    let files = |dir: &Path| {
        let cert = "dc1-cli-consul-0.pem";
        let key = "dc1-cli-consul-0-key.pem";
        (path(dir, cert), path(dir, key))
    };
    let (cert, key) = files(ca.path());
    let known = [
        ("CONSUL_HTTP_ADDR", addr.as_str()),
        ("CONSUL_CACERT", &authority),
        ("CONSUL_CLIENT_CERT", &cert),
        ("CONSUL_CLIENT_KEY", &key),
    ];
    let (code, output) = command(&known, &["kv", "put", "a", "over-tls"]);
    assert_eq!(code, Some(0), "{output}");
    let flags = [
        &format!("-http-addr={addr}"),
        &format!("-ca-file={authority}"),
        &format!("-client-cert={cert}"),
        &format!("-client-key={key}"),
        "-tls-server-name=server.dc1.consul",
    ];
    let args: Vec<&str> = ["kv", "get"].into_iter().chain(flags).chain(["a"]).collect();
    let (code, output) = command(&[], &args);
    assert_eq!((code, output.trim()), (Some(0), "over-tls"));

    let (code, output) = command(&known[..2], &["kv", "get", "a"]);
    assert_eq!(code, Some(1), "accepted without a certificate: {output}");
    assert!(output.contains("requires a client certificate"), "{output}");
    let (cert, key) = files(foreign.path());
    let untrusted =
        [known[0], known[1], ("CONSUL_CLIENT_CERT", &cert), ("CONSUL_CLIENT_KEY", &key)];
    let (code, output) = command(&untrusted, &["kv", "get", "a"]);
    assert_eq!(code, Some(1), "accepted with a certificate of another CA: {output}");
    let distrusting = [
        known[0],
        ("CONSUL_CACERT", &path(foreign.path(), "consul-agent-ca.pem")),
        known[2],
        known[3],
    ];
    let (code, output) = command(&distrusting, &["kv", "get", "a"]);
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("issued by an unknown authority"), "{output}");
    let trusting_all = [known[0], ("CONSUL_HTTP_SSL_VERIFY", "false"), known[2], known[3]];
    let (code, output) = command(&trusting_all, &["kv", "get", "a"]);
    assert_eq!(code, Some(0), "{output}");
    let log = agent.full_log();
    for reason in ["the client sent no certificate", "issued by an unknown authority"] {
        assert!(log.contains(reason), "{reason}:\n{log}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_https_certificate_is_used_without_restart() {
    let ca = tempfile::tempdir().unwrap();
    let next = tempfile::tempdir().unwrap();
    let cluster = server(|cluster| {
        let mut tls = cluster.agents[0].config["tls"].clone();
        tls["https"] = issue(ca.path(), cluster.agents[0].host);
        json!({ "tls": tls, "ports": { "https": HTTPS_PORT, "dns": -1 } })
    })
    .await;
    let addr = format!("https://{}:{HTTPS_PORT}", cluster.agents[0].host);
    let trusting = |dir: &Path| {
        let authority = path(dir, "consul-agent-ca.pem");
        command(&[("CONSUL_HTTP_ADDR", &addr), ("CONSUL_CACERT", &authority)], &["members"])
    };
    assert_eq!(trusting(ca.path()).0, Some(0));
    issue(next.path(), cluster.agents[0].host);
    for name in ["dc1-server-consul-0.pem", "dc1-server-consul-0-key.pem"] {
        fs::copy(next.path().join(name), ca.path().join(name)).unwrap();
    }
    until(timeouts::ANSWER, "the new certificate is used", async || match trusting(next.path()) {
        (Some(0), _) => Ok(()),
        (_, output) => Err(output),
    })
    .await;
    assert_eq!(trusting(ca.path()).0, Some(1), "the old certificate is still used");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_on_loopback_uses_a_development_certificate_for_https() {
    let cluster =
        server(|_| json!({ "tls": {}, "ports": { "https": HTTPS_PORT, "dns": -1 } })).await;
    let agent = &cluster.agents[0];
    let addr = format!("https://{}:{HTTPS_PORT}", agent.host);
    let state = ".local/state/causeway/development-ca/causeway-agent-ca.pem";
    let authority = path(&agent.dir, state);
    let env = [("CONSUL_HTTP_ADDR", addr.as_str()), ("CONSUL_CACERT", &authority)];
    let (code, output) = command(&env, &["kv", "put", "a", "b"]);
    assert_eq!(code, Some(0), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unix_socket_serves_http_and_is_removed_on_exit() {
    let mut cluster = Cluster::plan(&dc1(2, 0));
    let socket = cluster.dir().join("agent.sock");
    let unix = format!("unix://{}", socket.display());
    let host = cluster.agents[0].host;
    cluster.agents[0].configure(json!({
        "addresses": { "http": format!("{host} {unix}") },
        "unix_sockets": { "mode": "0600" },
    }));
    cluster.launch().await;
    assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o600);
    let mut stream = UnixStream::connect(&socket).unwrap();
    stream.write_all(put("a", "over a socket").as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    assert!(text.starts_with("HTTP/1.1 200 OK\r\n") && text.ends_with("true"), "{text}");
    let (code, output) = command(&[("CONSUL_HTTP_ADDR", &unix)], &["kv", "get", "a"]);
    assert_eq!((code, output.trim()), (Some(0), "over a socket"));

    let other = cluster.agents[1].host;
    cluster.agents[1].kill();
    cluster.agents[1].configure(json!({ "addresses": { "http": format!("{other} {unix}") } }));
    let (code, log) = start_failure(&mut cluster.agents[1]).await;
    assert_eq!(code, Some(1));
    assert!(log.contains("another process is listening on it"), "{log}");

    cluster.agents[0].kill();
    assert!(socket.exists(), "a killed process cannot remove its socket");
    cluster.run(0).await;
    UnixStream::connect(&socket).unwrap();
    cluster.agents[0].signal("TERM");
    cluster.agents[0].wait_for_exit(timeouts::CHANGE).await;
    assert!(!socket.exists(), "a stopped process must remove its socket");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_restrictions_and_size_limits_are_enforced() {
    let cluster = server(|_| {
        json!({
            "http_config": {
                "block_endpoints": ["/v1/agent/metrics"],
                "allow_write_http_from": ["127.0.0.7/32"],
                "response_headers": { "X-Frame-Options": "DENY" },
                "max_header_bytes": 10_000,
            },
            "limits": { "kv_max_value_size": 10, "txn_max_req_len": 30 },
        })
    })
    .await;
    let agent = &cluster.agents[0];
    let client = agent.client();
    let addr = agent.http_addr();
    let blocked = client.get("/v1/agent/metrics").await.unwrap();
    assert_eq!(blocked.status, StatusCode::FORBIDDEN);
    assert_eq!(blocked.text(), "Endpoint is blocked by agent configuration");
    assert_eq!(blocked.header("x-frame-options"), "DENY");

    let text = from_address("127.0.0.8", addr, put("a", "1")).await;
    assert!(text.starts_with("HTTP/1.1 403 ") && text.ends_with("Access is restricted"), "{text}");
    let text = from_address("127.0.0.7", addr, put("a", "1")).await;
    assert!(text.starts_with("HTTP/1.1 200 "), "{text}");
    assert_eq!(client.kv_get("a").await.unwrap().unwrap().value, "1", "reads are not restricted");

    let text = from_address("127.0.0.7", addr, put("a", "12345678901")).await;
    assert!(text.starts_with("HTTP/1.1 413 "), "{text}");
    assert!(text.contains("limits.kv_max_value_size"), "{text}");
    let body = " ".repeat(31);
    let text =
        from_address("127.0.0.7", addr, put("a", &body).replace("/v1/kv/a", "/v1/txn")).await;
    assert!(text.starts_with("HTTP/1.1 413 "), "{text}");
    let long = client.get(&format!("/v1/kv/{}", "k".repeat(30_000))).await.unwrap();
    assert_eq!(long.status, StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_queries_respect_configured_wait_times() {
    let cluster = server(|_| json!({ "default_query_time": "1s", "max_query_time": "2s" })).await;
    let client = cluster.agents[0].client();
    assert!(client.kv_put("a", "1").await.unwrap());
    let index = client.get("/v1/kv/a").await.unwrap().index();
    let client = client.with_timeout(timeouts::IMMEDIATE);
    for (wait, at_least) in [("", 1), ("&wait=90s", 2)] {
        let started = Instant::now();
        client.get(&format!("/v1/kv/a?index={index}{wait}")).await.unwrap().ok().unwrap();
        assert!(started.elapsed() >= Duration::from_secs(at_least), "too early for {wait:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unanswered_request_fails_after_the_configured_timeout() {
    let mut cluster = Cluster::plan(&dc1(3, 0));
    cluster.agents[0].configure(json!({ "limits": { "rpc_client_timeout": "1s" } }));
    cluster.run(0).await;
    let started = Instant::now();
    let client = cluster.agents[0].client().with_timeout(timeouts::IMMEDIATE);
    let rejected = client.get("/v1/kv/a").await.unwrap();
    assert_eq!(rejected.status, StatusCode::INTERNAL_SERVER_ERROR);
    assert!(started.elapsed() >= Duration::from_secs(1), "too early");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusable_https_certificates_prevent_start() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let dir = cluster.dir().join("bad");
    let tls = cluster.agents[0].config["tls"].clone();
    let pair = issue(&dir, cluster.agents[0].host);
    let with = |https: Value| {
        let mut tls = tls.clone();
        tls["https"] = https;
        json!({ "tls": tls, "ports": { "https": HTTPS_PORT, "dns": -1 } })
    };
    let missing = json!({ "cert_file": "/nowhere/cert.pem", "key_file": pair["key_file"] });
    let foreign_key = dir.join("dc1-cli-consul-0-key.pem");
    let mismatched = json!({ "cert_file": pair["cert_file"], "key_file": foreign_key });
    let invalid = json!({ "cert_file": pair["key_file"], "key_file": pair["key_file"] });
    for (https, message) in [
        (missing, "/nowhere/cert.pem"),
        (mismatched, "the private key does not match the certificate"),
        (invalid, "contains no certificate"),
    ] {
        cluster.agents[0].configure(with(https));
        let (code, log) = start_failure(&mut cluster.agents[0]).await;
        assert_eq!(code, Some(1), "{log}");
        assert!(log.contains(message), "{message}:\n{log}");
    }
    cluster.agents[0].configure(json!({
        "tls": {},
        "bind_addr": "0.0.0.0",
        "advertise_addr": "10.0.0.1",
        "ports": { "https": HTTPS_PORT, "dns": -1 },
    }));
    let (code, log) = start_failure(&mut cluster.agents[0]).await;
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("ports.https requires tls.https.cert_file"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_link_certificate_prevents_start() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let dir = cluster.dir().join("expired");
    fs::create_dir_all(&dir).unwrap();
    let identity = certs::identity::Identity::new(
        "dc1".parse().unwrap(),
        topology::NodeRole::Server,
        Some("dc1-s1".parse().unwrap()),
    );
    let long_ago = WallClock::System.now() - Duration::from_secs(30 * 24 * 3600);
    let subject = certs::ca::CertificateSubject::new(identity);
    let issued = cluster.authority().issue(&subject, long_ago, 1).unwrap();
    let cert = dir.join("cert.pem");
    let key = dir.join("key.pem");
    issued.write(&cert, &key).unwrap();
    let files = json!({ "ca_file": cluster.ca_file(), "cert_file": cert, "key_file": key });
    cluster.agents[0].configure(json!({ "tls": { "defaults": files } }));
    let (code, log) = start_failure(&mut cluster.agents[0]).await;
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("the certificate for links expired on"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_joins_end_the_agent_when_configured() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let own_host = cluster.agents[0].host.to_string();
    let (block, _) = own_host.rsplit_once('.').unwrap();
    let unused = &format!("{block}.99");
    for (join, message) in [
        (
            json!({ "retry_join": [unused], "retry_max": 1 }),
            "could not join the LAN pool in 2 attempts",
        ),
        (
            json!({ "retry_join_wan": [unused], "retry_max_wan": 1 }),
            "could not join the WAN pool in 2 attempts",
        ),
    ] {
        cluster.agents[0].configure(json!({ "retry_join": [], "retry_join_wan": [] }));
        cluster.agents[0].configure(join);
        let (code, log) = start_failure(&mut cluster.agents[0]).await;
        assert_eq!(code, Some(1), "{log}");
        assert!(log.contains(message), "{message}:\n{log}");
    }
    cluster.agents[0].configure(json!({
        "retry_join": [unused],
        "retry_join_wan": [unused],
        "retry_max": 0,
        "retry_max_wan": 0,
    }));
    cluster.agents[0].start().await;
    cluster.ready().await;
    assert!(cluster.agents[0].is_running(), "unlimited retries must not end the agent");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_clients_share_one_copy_of_a_large_answer() {
    let cluster = Cluster::start(&dc1(1, 1)).await;
    let value = "x".repeat(400_000);
    for number in 0..25 {
        let key = format!("large/{number}");
        assert!(cluster.agents[0].client().kv_put(&key, &value).await.unwrap());
    }
    for agent in &cluster.agents {
        let before = agent.usage().resident_kib;
        let mut readers = Vec::new();
        for _ in 0..60 {
            let mut stream = TcpStream::connect(agent.http_addr()).await.unwrap();
            stream
                .write_all(b"GET /v1/kv/large?recurse HTTP/1.1\r\nHost: a\r\n\r\n")
                .await
                .unwrap();
            readers.push(stream);
        }
        for reader in &mut readers {
            let mut status = [0; 12];
            reader.read_exact(&mut status).await.unwrap();
            assert_eq!(&status, b"HTTP/1.1 200");
        }
        // The answer is 13 MB long.
        let grown = agent.usage().resident_kib.saturating_sub(before);
        assert!(grown < 200_000, "the memory of {} grew by {grown} KiB", agent.name);
    }
}
