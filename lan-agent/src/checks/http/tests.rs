//! HTTP servers, correct and faulty ones.

use std::time::Duration;

use api::definition::{OUTPUT_LEN_MAX, Probe};
use certs::https::ClientAuthMode;
use http_body_util::Full;
use hyper::Response;
use tokio::{io::AsyncReadExt, time::timeout};

use super::*;
use crate::checks::{
    CheckCredentials,
    tests::{
        self, SHORT_TIMEOUT, TEST_TIMEOUT,
        net::{
            ReceivedRequest, TestAuthority, WebServer, canned_server, closed_port, full_backlog,
            serve,
        },
    },
};

type TestReply = Response<Full<Bytes>>;

fn reply(status: u16, body: &str) -> TestReply {
    let body = Full::from(Bytes::copy_from_slice(body.as_bytes()));
    Response::builder().status(status).body(body).unwrap()
}

fn redirect(status: u16, to: &str) -> TestReply {
    let answer = Response::builder().status(status).header("Location", to);
    answer.body(Full::default()).unwrap()
}

/// A check with defaults.
struct TestProbe {
    url: String,
    method: &'static str,
    headers: Vec<(&'static str, &'static str)>,
    body: &'static str,
    disable_redirects: bool,
    tls: CheckTlsOptions,
    credentials: CheckCredentials,
    timeout: Duration,
}

impl TestProbe {
    fn get(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            method: "",
            headers: Vec::new(),
            body: "",
            disable_redirects: false,
            tls: CheckTlsOptions::default(),
            credentials: CheckCredentials::default(),
            timeout: TEST_TIMEOUT,
        }
    }

    async fn check(self) -> CheckResult {
        let headers =
            self.headers.into_iter().map(|(name, value)| (name.into(), vec![value.into()]));
        let probe = Probe::Http(HttpProbe {
            url: self.url.into(),
            method: self.method.into(),
            headers: headers.collect(),
            body: self.body.into(),
            disable_redirects: self.disable_redirects,
            tls: self.tls,
        });
        tests::run_probe(probe, &self.credentials, self.timeout).await
    }
}

async fn get(url: &str) -> CheckResult {
    TestProbe::get(url).check().await
}

#[tokio::test]
async fn status_code_sets_check_status() {
    let web = WebServer::start(None, |request| {
        let status = request.head.uri.path()[1..].parse().unwrap();
        reply(status, "well")
    })
    .await;
    for (status, reason, health) in [
        (200, "OK", CheckStatus::Passing),
        (201, "Created", CheckStatus::Passing),
        (429, "Too Many Requests", CheckStatus::Warning),
        (304, "Not Modified", CheckStatus::Critical),
        (404, "Not Found", CheckStatus::Critical),
        (500, "Internal Server Error", CheckStatus::Critical),
    ] {
        let url = web.url(&format!("/{status}"));
        let result = get(&url).await;
        let body = if status == 304 { "" } else { "well" };
        let output = format!("HTTP GET {url}: {status} {reason} Output: {body}");
        assert_eq!(result, CheckResult { health, output });
    }
}

#[tokio::test]
async fn request_matches_the_definition() {
    let web = WebServer::start(None, |_| reply(200, "")).await;
    get(&web.url("/a?b=c")).await;
    let probe = TestProbe {
        method: "POST",
        headers: vec![("host", "web.example"), ("User-Agent", "me"), ("X-Own", "1")],
        body: "ping",
        ..TestProbe::get(&web.url("").replace("http://", "http://user:p%3As@"))
    };
    let url = probe.url.replace("p%3As", "xxxxx");
    assert_eq!(probe.check().await.output, format!("HTTP POST {url}: 200 OK Output: "));
    let [plain, own] = web.requests().try_into().unwrap();
    assert_eq!(plain.head.method, "GET");
    assert_eq!(plain.head.uri, "/a?b=c");
    assert_eq!(plain.header("host"), web.server.address().to_string());
    assert_eq!(plain.header("user-agent"), "Consul Health Check");
    assert_eq!(plain.header("accept"), "text/plain, text/*, */*");
    assert_eq!(plain.header("connection"), "close");
    assert_eq!(own.head.method, "POST");
    assert_eq!(own.head.uri, "/");
    assert_eq!(own.body, "ping");
    assert_eq!((own.header("host"), own.header("user-agent")), ("web.example", "me"));
    assert_eq!(own.header("x-own"), "1");
    assert_eq!(own.header("authorization"), "Basic dXNlcjpwOnM=");
}

#[tokio::test]
async fn only_the_end_of_a_long_body_is_kept() {
    let web = WebServer::start(None, |_| reply(200, &format!("{}end", "x".repeat(100_000)))).await;
    let output = get(&web.url("/")).await.output;
    assert!(output.ends_with("xxxend"));
    let body = output.split_once("Output: ").unwrap().1;
    assert_eq!(body.len(), OUTPUT_LEN_MAX);
}

#[tokio::test]
async fn redirects_are_followed_unless_disabled() {
    let there = WebServer::start(None, |_| reply(200, "there")).await;
    let to = there.url("/there");
    let here = WebServer::start(None, move |request| match request.head.uri.path() {
        "/over" => redirect(302, &to),
        "/again" => redirect(307, "done?x"),
        "/done" => reply(200, "done"),
        "/lost" => Response::builder().status(302).body(Full::default()).unwrap(),
        _ => redirect(301, "loop"),
    })
    .await;
    let post = |path: &str| TestProbe {
        method: "POST",
        body: "secret",
        headers: vec![("Authorization", "me"), ("X-Own", "1")],
        ..TestProbe::get(&here.url(path))
    };
    // To another server: GET, without credentials.
    let result = post("/over").check().await;
    let url = here.url("/over");
    let output = format!("HTTP POST {url}: 200 OK Output: there");
    assert_eq!(result, CheckResult::passing(output));
    let [request] = there.requests().try_into().unwrap();
    assert_eq!((request.head.method.as_str(), &request.body[..]), ("GET", &b""[..]));
    assert_eq!((request.header("authorization"), request.header("x-own")), ("", "1"));
    assert_eq!(request.header("host"), there.server.address().to_string());
    // To the same server: the same request again.
    assert_eq!(post("/again").check().await.health, CheckStatus::Passing);
    let request = here.requests().pop().unwrap();
    assert_eq!((request.head.method.as_str(), &request.body[..]), ("POST", &b"secret"[..]));
    assert_eq!(
        (request.head.uri.to_string().as_str(), request.header("authorization")),
        ("/done?x", "me")
    );
    // Redirects disabled, a redirect loop, and a redirect without a target.
    let refusing = TestProbe { disable_redirects: true, ..post("/over") }.check().await;
    assert_eq!(refusing.health, CheckStatus::Critical);
    assert!(refusing.output.contains("302 Found Output: "), "{}", refusing.output);
    let circle = get(&here.url("/loop")).await;
    assert!(circle.output.ends_with("stopped after 10 redirects"), "{}", circle.output);
    assert!(get(&here.url("/lost")).await.output.contains("302 Found"));
}

#[tokio::test]
async fn invalid_request_is_critical_with_the_reason() {
    let (refusing, _held) = closed_port();
    let refusing = format!("http://{refusing}/");
    for (probe, reason) in [
        (TestProbe::get("ftp://a/"), "expected http:// or https://"),
        (TestProbe { method: "NO WAY", ..TestProbe::get("http://a/") }, "invalid HTTP method"),
        (
            TestProbe { headers: vec![("a b", "")], ..TestProbe::get("http://a/") },
            "invalid name or value of header",
        ),
        (
            TestProbe { headers: vec![("a", "\n")], ..TestProbe::get("http://a/") },
            "invalid name or value of header",
        ),
        (TestProbe::get(&refusing), "refused"),
        (TestProbe::get("http://no.such.name.invalid/"), "cannot resolve no.such.name.invalid"),
    ] {
        let url = probe.url.clone();
        let result = probe.check().await;
        assert_eq!(result.health, CheckStatus::Critical, "{url}");
        assert!(result.output.contains(reason), "{}", result.output);
    }
}

#[tokio::test]
async fn silent_server_times_out() {
    let silent = canned_server(None, b"").await;
    let (full, _backlog) = full_backlog().await;
    for addr in [silent.address(), full] {
        let probe =
            TestProbe { timeout: SHORT_TIMEOUT, ..TestProbe::get(&format!("http://{addr}/")) };
        let result = timeout(TEST_TIMEOUT, probe.check()).await.unwrap();
        let output = format!("HTTP GET http://{addr}/: no response within 300ms");
        assert_eq!(result, CheckResult::critical(output));
    }
}

#[tokio::test]
async fn status_code_counts_even_if_the_body_fails() {
    // Half of a body, then nothing more.
    let half = canned_server(None, b"HTTP/1.1 200 Fine\r\nContent-Length: 10\r\n\r\nhalf").await;
    let url = format!("http://{}/", half.address());
    let result = TestProbe { timeout: SHORT_TIMEOUT, ..TestProbe::get(&url) }.check().await;
    assert_eq!(result, CheckResult::passing(format!("HTTP GET {url}: 200 Fine Output: half")));
    // A body that never ends.
    let endless = serve(None, |mut stream| async move {
        use tokio::io::AsyncWriteExt;
        let mut sent = stream.write_all(b"HTTP/1.1 500 X\r\n\r\n").await;
        while sent.is_ok() {
            sent = stream.write_all(&[b'x'; 10_000]).await;
        }
    })
    .await;
    let result = get(&format!("http://{}/", endless.address())).await;
    assert_eq!(result.health, CheckStatus::Critical);
    assert!(result.output.len() < 5000);
}

#[tokio::test]
async fn invalid_replies_and_early_closes_are_critical() {
    let garbage = canned_server(None, b"\x16\x03\x01 this is not HTTP\r\n\r\n").await;
    let closing = serve(None, |mut stream| async move {
        let _ = stream.read(&mut [0; 10]).await;
    })
    .await;
    for addr in [garbage.address(), closing.address()] {
        let result = get(&format!("http://{addr}/")).await;
        assert_eq!(result.health, CheckStatus::Critical);
        assert!(!result.output.contains("no response within"), "{}", result.output);
    }
}

#[tokio::test]
async fn stopped_run_closes_its_connection() {
    let (seen, mut ended) = tokio::sync::mpsc::channel(2);
    let server = serve(None, move |mut stream| {
        let seen = seen.clone();
        async move {
            let mut chunk = [0; 1024];
            while !matches!(stream.read(&mut chunk).await, Ok(0) | Err(_)) {
                seen.send("received").await.unwrap();
            }
            seen.send("hung up").await.unwrap();
        }
    })
    .await;
    let url = format!("http://{}/", server.address());
    tokio::select! {
        _ = get(&url) => panic!("the server should not respond"),
        sent = ended.recv() => assert_eq!(sent, Some("received")),
    }
    assert_eq!(timeout(TEST_TIMEOUT, ended.recv()).await.unwrap(), Some("hung up"));
}

fn versions(request: &[ReceivedRequest]) -> Vec<Version> {
    request.iter().map(|request| request.head.version).collect()
}

#[tokio::test]
async fn tls_certificate_must_be_valid() {
    let trusted = TestAuthority::new();
    let other = TestAuthority::new();
    let acceptor = trusted.acceptor(ClientAuthMode::Disabled);
    let web = WebServer::start(Some(acceptor), |_| reply(200, "private")).await;
    let by_name = format!("https://localhost:{}/x", web.server.port());
    let by_addr = format!("https://{}/x", web.server.address());
    let skip = CheckTlsOptions { skip_verify: true, ..CheckTlsOptions::default() };
    let named = CheckTlsOptions { server_name: "localhost".into(), ..CheckTlsOptions::default() };
    for (url, tls, credentials, refusal) in [
        (&by_name, CheckTlsOptions::default(), trusted.credentials(), None),
        (&by_addr, named, trusted.credentials(), None),
        (&by_addr, skip, CheckCredentials::default(), None),
        (&by_addr, CheckTlsOptions::default(), trusted.credentials(), Some("for another name")),
        (
            &by_name,
            CheckTlsOptions::default(),
            other.credentials(),
            Some("issued by an unknown authority"),
        ),
        (
            &by_name,
            CheckTlsOptions::default(),
            CheckCredentials::default(),
            Some("issued by an unknown authority"),
        ),
    ] {
        let result = TestProbe { tls, credentials, ..TestProbe::get(url) }.check().await;
        match refusal {
            None => {
                let output = format!("HTTP GET {url}: 200 OK Output: private");
                assert_eq!(result, CheckResult::passing(output));
            }
            Some(reason) => {
                assert_eq!(result.health, CheckStatus::Critical);
                assert!(result.output.contains(reason), "{}", result.output);
            }
        }
    }
    // HTTP/2 if both sides support it.
    assert_eq!(versions(&web.requests()), [Version::HTTP_2; 3]);
    assert_eq!(web.requests()[0].head.uri.to_string(), by_name);
}

#[tokio::test]
async fn client_certificate_is_sent_on_request() {
    let trusted = TestAuthority::new();
    let acceptor = trusted.acceptor(ClientAuthMode::Required);
    let web = WebServer::start(Some(acceptor), |_| reply(200, "")).await;
    let url = format!("https://localhost:{}/", web.server.port());
    let without =
        TestProbe { credentials: trusted.credentials(), ..TestProbe::get(&url) }.check().await;
    assert_eq!(without.health, CheckStatus::Critical);
    assert!(without.output.contains("CertificateRequired"), "{}", without.output);
    let with = TestProbe { credentials: trusted.client_credentials(), ..TestProbe::get(&url) }
        .check()
        .await;
    assert_eq!(with.health, CheckStatus::Passing);
}

#[tokio::test]
async fn server_without_tls_is_critical() {
    let web = WebServer::start(None, |_| reply(200, "")).await;
    let url = format!("https://{}/", web.server.address());
    let trusted = TestAuthority::new();
    let result =
        TestProbe { credentials: trusted.credentials(), ..TestProbe::get(&url) }.check().await;
    assert!(result.output.contains("does not speak TLS"), "{}", result.output);
}
