//! Idle connections, and limits on connections and requests.

use std::{sync::Arc, time::Duration};

use api::rpc::{Blocking, RpcError};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::Instant,
};

use super::{
    fake::{FakeRpcClient, HttpFixture, TestHttpClient, found},
    meta,
};
use crate::http::{Endpoints, tree_reads::TreeRead};

/// Sends bytes and then nothing more. Returns the response and the time until the agent closes the
/// connection.
async fn send_and_wait_close(rig: &HttpFixture, sent: &str) -> (String, Duration) {
    let began = Instant::now();
    let mut stream = TcpStream::connect(rig.addr).await.unwrap();
    stream.write_all(sent.as_bytes()).await.unwrap();
    let mut bytes = Vec::new();
    // The agent may close the connection with unread bytes, which resets it.
    let _ended = stream.read_to_end(&mut bytes).await;
    (String::from_utf8_lossy(&bytes).into_owned(), began.elapsed())
}

#[tokio::test(start_paused = true)]
async fn connections_without_complete_request_are_closed() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "[]")));
    for sent in [
        "",
        "G",
        "PRI * HTTP/2.0\r\n",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        "GET /v1/kv/a HTTP/1.1\r\n",
        "GET /v1/kv/a HTTP/1.1\r\nHost: x\r\n\r\n",
        "GET /v1/kv/a HTTP/1.1\r\nHost: x\r\n\r\nGET /v1/kv/a HTTP/1.1\r\nHost: ",
    ] {
        let (_, took) = send_and_wait_close(&rig, sent).await;
        let limit = Duration::from_secs(120);
        assert!(took >= limit && took < limit * 2, "{took:?} after {sent:?}");
    }
    assert_eq!(rig.client.get("/v1/kv/a").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn missing_body_times_out() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "true")));
    let head = "PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\n";
    for sent in [head.to_owned(), format!("{head}abc")] {
        let (answer, took) = send_and_wait_close(&rig, &sent).await;
        assert!(answer.starts_with("HTTP/1.1 408 Request Timeout\r\n"), "{answer}");
        assert!(took < Duration::from_secs(60), "{took:?}");
    }
    assert_eq!(rig.fake.count(), 0);
}

#[tokio::test]
async fn connections_are_limited_in_total() {
    let rig = HttpFixture::with(FakeRpcClient::answering(found(meta(1), "[]")), |config| {
        config.connections_max = Some(1);
    });
    assert_eq!(rig.client.get("/v1/kv/a").await.status, 200);
    let mut second = TcpStream::connect(rig.addr).await.unwrap();
    let mut text = String::new();
    second.read_to_string(&mut text).await.unwrap();
    assert!(text.starts_with("HTTP/1.1 503 Service Unavailable\r\n"), "{text}");
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(&format!("Content-Length: {}", body.len())), "{text}");
}

#[tokio::test]
async fn silent_connections_do_not_block_the_api() {
    let rig = HttpFixture::with(FakeRpcClient::answering(found(meta(1), "[]")), |config| {
        config.connections_max = Some(4);
    });
    let mut silent = Vec::new();
    for _ in 0..8 {
        silent.push(TcpStream::connect(rig.addr).await.unwrap());
    }
    assert_eq!(rig.client.get("/v1/kv/a").await.status, 200);
    assert_eq!(silent[0].read(&mut [0]).await.unwrap(), 0, "the oldest connection is closed");
}

#[tokio::test]
async fn health_port_answers_although_used_connections_have_all_slots() {
    let rig = HttpFixture::with(FakeRpcClient::answering(found(meta(1), "[]")), |config| {
        config.endpoints = Endpoints::HealthUrl;
        config.connections_max = Some(4);
    });
    let mut open = Vec::new();
    for _ in 0..9 {
        let mut stream = TcpStream::connect(rig.addr).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 404");
        open.push(stream);
    }
}

#[tokio::test]
async fn large_answers_are_complete_over_both_protocols() {
    let body = format!("[{}]", vec!["\"abcdefgh\""; 50_000].join(","));
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), &body)));
    for client in [&rig.client, &TestHttpClient::http2(rig.addr)] {
        let plain = client.get("/v1/kv/a?recurse").await;
        assert!(plain.body == body);
        assert_eq!(plain.header("content-length"), body.len().to_string());
        let indented = client.get("/v1/kv/a?recurse&pretty").await.body;
        let lines = vec!["    \"abcdefgh\""; 50_000].join(",\n");
        assert!(indented == format!("[\n{lines}\n]\n"));
        let zipped = client.send("GET", "/v1/kv/a", &[("Accept-Encoding", "gzip")], "").await;
        assert_eq!(zipped.header("content-encoding"), "gzip");
        assert!(zipped.unzipped() == body);
    }
}

#[tokio::test]
async fn equal_tree_reads_are_coalesced() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "[]")));
    let read = async |path: &str| {
        rig.client.get(path).await;
        TreeRead::from_request(&rig.fake.last_request())
    };
    let list = read("/v1/kv/a?recurse").await;
    assert!(list.is_some());
    assert_eq!(read("/v1/kv/a?recurse&pretty").await, list);
    for other in ["/v1/kv/b?recurse", "/v1/kv/a?keys", "/v1/kv/a?recurse&consistent"] {
        let other = read(other).await;
        assert!(other.is_some() && other != list, "{other:?}");
    }
    for alone in ["/v1/kv/a", "/v1/kv/a?recurse&index=7", "/v1/kv/a?recurse&stale"] {
        assert_eq!(read(alone).await, None, "{alone}");
    }
}

#[tokio::test]
async fn bodies_over_the_limit_are_413() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "true")));
    let largest = "x".repeat(512 * 1024);
    let got = rig.client.send("PUT", "/v1/kv/a", &[], &largest).await;
    assert_eq!(got.status, 200);
    let more = "x".repeat(512 * 1024 + 1);
    let got = rig.client.send("PUT", "/v1/kv/a", &[], &more).await;
    assert_eq!(got.status, 413);
    let text = "Request body(524289 bytes) too large, max size: 524288 bytes.";
    assert!(got.body.starts_with(text), "{}", got.body);
    let got = rig.client.send_chunked("/v1/kv/a", &more).await;
    assert_eq!(got.status, 413);
    assert!(got.body.starts_with("Request body too large"), "{}", got.body);
    assert_eq!(rig.fake.count(), 1);
}

#[tokio::test]
async fn body_and_wait_limits_are_configurable() {
    let rig = HttpFixture::with(FakeRpcClient::answering(found(meta(1), "true")), |config| {
        config.bounds.value_len_max = 3;
        config.bounds.txn_len_max = 5;
        config.bounds.wait_default = Duration::from_secs(7);
        config.bounds.wait_max = Duration::from_secs(9);
    });
    assert_eq!(rig.client.send("PUT", "/v1/kv/a", &[], "123").await.status, 200);
    let got = rig.client.send("PUT", "/v1/kv/a", &[], "1234").await;
    assert_eq!(got.status, 413);
    assert_eq!(
        got.body,
        "Request body(4 bytes) too large, max size: 3 bytes. It is set by limits.kv_max_value_size."
    );
    let got = rig.client.send("PUT", "/v1/txn", &[], "[    ]").await;
    assert_eq!(got.status, 413);
    assert!(got.body.ends_with("It is set by limits.txn_max_req_len."), "{}", got.body);
    for (wait, seconds) in [("", 7), ("&wait=8s", 8), ("&wait=1h", 9)] {
        rig.client.get(&format!("/v1/kv/a?index=3{wait}")).await;
        let wait = Duration::from_secs(seconds);
        assert_eq!(rig.fake.last_request().blocking, Some(Blocking { index: 3, wait }));
    }
}

#[tokio::test]
async fn too_long_request_head_is_431_with_the_limit() {
    let rig = HttpFixture::with(FakeRpcClient::answering(found(meta(1), "true")), |config| {
        config.bounds.head_len_max = 16 * 1024;
    });
    let short = format!("/v1/kv/{}", "k".repeat(15 * 1024));
    assert_eq!(rig.client.get(&short).await.status, 200);
    for kib in [17, 54] {
        let got = rig.client.get(&format!("/v1/kv/a?filter={}", "k".repeat(kib * 1024))).await;
        assert_eq!(got.status, 431);
        let limit = "max size: 16384 bytes. It is set by http_config.max_header_bytes.";
        assert!(got.body.ends_with(limit), "{}", got.body);
    }
}

#[tokio::test]
async fn a_repeated_failure_is_warned_about_once() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let writer = Arc::new(file.reopen().unwrap());
    // With a single subscriber, another test's thread could disable the warning for all threads.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
    let subscriber = tracing_subscriber::fmt().with_writer(writer).finish();
    let _default = tracing::subscriber::set_default(subscriber);

    let failure = RpcError::Failed("the disk is full".to_owned());
    let rig = HttpFixture::start(FakeRpcClient::answering(Err(failure)));
    for _ in 0..3 {
        assert_eq!(rig.client.get("/v1/kv/a").await.status, 500);
    }

    let logged = std::fs::read_to_string(file.path()).unwrap();
    assert_eq!(logged.matches("request failed").count(), 1, "{logged}");
}
