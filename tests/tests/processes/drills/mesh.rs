//! The built-in plan `mesh`: requests between datacenters through sidecars and mesh gateways.

use std::{fs, net::SocketAddr};

use drills::drill::final_state::is_certificate_error;
use serde_json::json;
use tests::harness::{
    binary,
    client::Client,
    drill::{SAFETY_LIMITS, check_report, drill_command},
    timeouts, until,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};

use crate::{drills::topology_runs::TopologyRun, mesh::envoy::fixture::Envoy};

/// Like `rotate-ca`, with time limits for a busy machine. `tests/containers/run.sh` kills a datacenter.
const ROTATION: &str = r#"
about = "Replace the certificate authorities"
plan = "mesh"
recovery = "60s"

[[step]]
break = "rotate-ca"

[[step]]
expect = "renewed"
within = "60s"
"#;

/// Limits of the mesh that are met on any machine.
const MESH_LIMITS: [&str; 3] = [
    "no request reaches a denied service",
    "no proxy fails because of a certificate",
    "all sidecars present certificates of the active root",
];

/// Sends a request on a new connection. Returns the connection, still open, and the response body.
async fn call(upstream: SocketAddr) -> Result<(BufReader<TcpStream>, String), String> {
    let exchange = async {
        let mut stream = BufReader::new(TcpStream::connect(upstream).await?);
        stream.write_all(b"GET / HTTP/1.1\r\nHost: upstream\r\n\r\n").await?;
        let mut line = String::new();
        while !line.starts_with('{') {
            line.clear();
            if stream.read_line(&mut line).await? == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok((stream, line))
    };
    exchange.await.map_err(|error: std::io::Error| error.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_to_another_datacenter_is_cut_when_its_intention_changes() {
    let home = tempfile::tempdir().unwrap();
    let run = TopologyRun::start_named("mesh", home.path());
    let agent = run.http("dc1/client-1");
    let [api, db] = [10001, 10002].map(|port| SocketAddr::new(agent.ip(), port));
    let (mut open, body) = call(api).await.unwrap();
    assert!(body.starts_with(r#"{"Datacenter":"dc2","Service":"api""#), "{body}");
    assert!(call(db).await.is_err(), "web must not reach db");

    let set_action = async |action: &str| {
        let path = "/v1/connect/intentions/exact?source=web&destination=api";
        let body = json!({ "Action": action }).to_string();
        Client::new(agent).put(path, body).await.unwrap().ok().unwrap();
    };
    set_action("deny").await;
    let closed = timeout(timeouts::CHANGE, open.read_u8()).await;
    assert!(closed.expect("the open connection must be closed").is_err());
    assert!(call(api).await.is_err(), "new connections must be denied");
    set_action("allow").await;
    until(timeouts::CHANGE, "web reaches api again", async || call(api).await).await;

    // The sidecar of api requires a certificate, and drills can see that in its log.
    let sidecar = SocketAddr::new(run.http("dc2/client-1").ip(), 21001);
    assert!(call(sidecar).await.is_err(), "a sidecar must not answer without TLS");
    let log = run.dir.join("dc2/sidecar-api-1/log.txt");
    let errors = || fs::read_to_string(&log).unwrap().lines().any(is_certificate_error);
    assert!(!errors(), "{}", fs::read_to_string(&log).unwrap());
    let mut outsider = tokio::process::Command::new(binary());
    outsider.args(["members", &format!("-http-addr=https://{sidecar}")]);
    assert!(
        !outsider.env("CONSUL_HTTP_SSL_VERIFY", "false").output().await.unwrap().status.success()
    );
    until(timeouts::CHANGE, "the sidecar logs the missing certificate", async || {
        if errors() { Ok(()) } else { Err(fs::read_to_string(&log).unwrap()) }
    })
    .await;
}

#[test]
fn drill_with_a_new_root_meets_safety_limits() {
    check_rotation(None);
}

#[test]
fn drill_with_a_new_root_meets_safety_limits_with_envoy() {
    if let Some(envoy) = Envoy::find("newest") {
        check_rotation(Some(envoy));
    }
}

fn check_rotation(envoy: Option<Envoy>) {
    let dir = tempfile::tempdir().unwrap();
    let drill = dir.path().join("faults.toml");
    fs::write(&drill, ROTATION).unwrap();
    let mut command = drill_command(dir.path(), &["run", drill.to_str().unwrap()]);
    if let Some(Envoy(program)) = envoy {
        command.arg("-proxy=envoy").env("PATH", program.parent().unwrap());
    }
    let child = command.spawn().unwrap();
    let report = check_report(child, &[&SAFETY_LIMITS[..], &MESH_LIMITS].concat());
    // Agents wait at least this long before they renew, so the old certificates were rejected.
    assert!(report["figures"]["renewal_seconds"].as_f64().unwrap() >= 2.0, "{}", report["figures"]);
}
