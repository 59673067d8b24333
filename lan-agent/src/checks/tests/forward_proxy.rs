//! Checks with `HTTP_PROXY` and `HTTPS_PROXY`. All servers are local, and the test resolves the names.

use std::{io, net::SocketAddr, sync::Arc};

use api::{
    catalog::CheckStatus,
    definition::{CheckTlsOptions, HttpProbe, Probe, TargetProbe},
};
use certs::{https::ClientAuthMode, resolver::HostResolver};
use client::forward_proxy::ForwardProxies;
use http_body_util::Full;
use hyper::Response;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::TcpStream,
};

use super::{
    TEST_TIMEOUT,
    net::{TestAuthority, WebServer, serve},
    run_probe_with,
};
use crate::checks::{CheckCredentials, CheckResult, DockerHost, prober::ProbeContext};

/// No name has an address.
async fn run(probe: Probe, proxy: SocketAddr) -> CheckResult {
    let variable = |name: &str| name.starts_with("HTTP").then(|| proxy.to_string());
    let proxies = ForwardProxies::from_variables(variable);
    let mut tools = ProbeContext::new(
        CheckCredentials::default(),
        DockerHost::default(),
        proxies,
        Default::default(),
    );
    Arc::get_mut(&mut tools).unwrap().resolver =
        HostResolver::new(|_| Err(io::Error::other("unknown name")));
    run_probe_with(probe, &tools, TEST_TIMEOUT).await
}

fn http(url: &str) -> Probe {
    let tls = CheckTlsOptions { skip_verify: true, ..CheckTlsOptions::default() };
    Probe::Http(HttpProbe { url: url.into(), tls, ..HttpProbe::default() })
}

async fn answering(status: u16) -> WebServer {
    WebServer::start(None, move |_| {
        Response::builder().status(status).body(Full::default()).unwrap()
    })
    .await
}

#[tokio::test]
async fn check_of_a_loopback_address_does_not_ask_the_proxy() {
    let web = answering(200).await;
    let proxy = answering(403).await;
    let url = format!("http://127.0.0.1:{}/", web.server.port());
    assert_eq!(run(http(&url), proxy.server.address()).await.health, CheckStatus::Passing);
    assert!(proxy.requests().is_empty());
}

#[tokio::test]
async fn error_of_the_proxy_names_the_proxy() {
    let proxy = answering(502).await;
    let addr = proxy.server.address();
    let output = format!(
        "HTTP GET http://far.test:81/a: 502 Bad Gateway \
         (sent to the proxy {addr}) Output: "
    );
    assert_eq!(run(http("http://far.test:81/a"), addr).await, CheckResult::critical(output));
    assert_eq!(proxy.requests()[0].head.uri, "http://far.test:81/a");
}

#[tokio::test]
async fn https_check_passes_through_a_tunnel() {
    let authority = TestAuthority::new();
    let acceptor = authority.acceptor(ClientAuthMode::Disabled);
    let web = WebServer::start(Some(acceptor), |_| Response::new(Full::default())).await;
    let addr = web.server.address();
    let proxy = serve(None, move |mut stream| async move {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        let mut web = TcpStream::connect(addr).await.unwrap();
        let _closed = copy_bidirectional(&mut stream, &mut web).await;
    })
    .await;
    let result = run(http("https://far.test/"), proxy.address()).await;
    assert_eq!(result.health, CheckStatus::Passing, "{}", result.output);
}

#[tokio::test]
async fn grpc_asks_for_a_tunnel_but_tcp_and_h2ping_do_not() {
    let proxy = answering(403).await;
    let target = || TargetProbe { target: "far.test:1".into(), ..TargetProbe::default() };
    for probe in [Probe::Tcp(target()), Probe::H2Ping(target()), Probe::Grpc(target())] {
        assert_eq!(run(probe, proxy.server.address()).await.health, CheckStatus::Critical);
    }
    let [request] = proxy.requests().try_into().unwrap();
    assert_eq!(request.head.method, "CONNECT");
}
