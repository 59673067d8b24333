//! A local proxy with a fixed answer. The direct connection is a future of the test, so no name is resolved.

use std::future::{pending, ready};

use tokio::{net::TcpListener, task::JoinHandle};

use super::*;

const NEVER: Duration = Duration::from_secs(3600);

/// For attempts that wait for the deadline or the head start.
const SHORT: Duration = Duration::from_millis(200);

const TUNNELLED: Destination =
    Destination { traffic: Traffic::Tunnelled, host: "web.test", port: 443 };
const PLAIN: Destination = Destination { traffic: Traffic::PlainHttp, host: "web.test", port: 80 };

/// Returns the address, and a task that answers one request and returns its head.
pub(crate) async fn mock_proxy(answer: &'static str) -> (String, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let task = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap().into());
        }
        stream.write_all(answer.as_bytes()).await.unwrap();
        head
    });
    (address, task)
}

fn proxies(url: &str) -> ForwardProxies {
    ForwardProxies::from_variables(|name| {
        matches!(name, "http_proxy" | "https_proxy").then_some(url)
    })
}

fn after(time: Duration) -> Instant {
    Instant::now() + time
}

fn refused() -> impl Future<Output = Result<TcpStream, &'static str>> {
    ready(Err("refused"))
}

fn dropped() -> impl Future<Output = Result<TcpStream, &'static str>> {
    pending()
}

#[tokio::test]
async fn destination_that_can_be_reached_needs_no_proxy() {
    let (proxy, _task) = mock_proxy("HTTP/1.1 200 OK\r\n\r\n").await;
    let web = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = web.local_addr().unwrap();
    for url in [&proxy, "socks5://unusable"] {
        for destination in [PLAIN, TUNNELLED] {
            let direct = TcpStream::connect(addr);
            let routed = proxies(url).connect(destination, direct, after(NEVER)).await.unwrap();
            assert_eq!(routed.stream.peer_addr().unwrap(), addr);
            assert!(routed.forwarding.is_none());
        }
    }
}

#[tokio::test]
async fn tunnel_is_used_if_packets_are_dropped() {
    let (proxy, task) = mock_proxy("HTTP/1.0 200 Connection established\r\n\r\nhello").await;
    let proxies = proxies(&format!("http://user:p%40ss@{proxy}/"));
    let mut routed = proxies.connect(TUNNELLED, dropped(), after(NEVER)).await.unwrap();
    assert_eq!(
        task.await.unwrap(),
        "CONNECT web.test:443 HTTP/1.1\r\nHost: web.test:443\r\n\
         Proxy-Authorization: Basic dXNlcjpwQHNz\r\n\r\n"
    );
    let mut text = String::new();
    routed.stream.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "hello");
    assert!(!format!("{proxies:?}").contains("dXNlcjpwQHNz"));
}

#[tokio::test]
async fn slow_direct_connection_outlasts_an_error_of_the_proxy() {
    let (proxy, task) = mock_proxy("HTTP/1.1 403 Forbidden\r\n\r\n").await;
    let web = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let direct = async {
        task.await.unwrap();
        tokio::time::sleep(SHORT).await;
        TcpStream::connect(web.local_addr().unwrap()).await
    };
    let routed = proxies(&proxy).connect(TUNNELLED, direct, after(NEVER)).await.unwrap();
    assert_eq!(routed.stream.peer_addr().unwrap(), web.local_addr().unwrap());
}

#[tokio::test]
async fn plain_requests_are_addressed_to_the_proxy() {
    let (proxy, _task) = mock_proxy("").await;
    let routed = proxies(&format!("u@{proxy}")).connect(PLAIN, refused(), after(NEVER)).await;
    let forwarding = routed.unwrap().forwarding.unwrap();
    let mut request = Request::get("/a?b").body(()).unwrap();
    forwarding.prepare(&mut request).unwrap();
    assert_eq!(request.uri(), "http://web.test/a?b");
    assert_eq!(request.headers()[PROXY_AUTHORIZATION], "Basic dTo=");
    assert_eq!(forwarding.to_string(), format!("refused; sent to the proxy {proxy}"));
}

#[tokio::test]
async fn errors_have_both_reasons_and_no_password() {
    let (proxy, _task) = mock_proxy("HTTP/1.1 407 Who are you\r\n\r\n").await;
    let error =
        proxies(&format!("u:s3cret@{proxy}")).connect(TUNNELLED, refused(), after(NEVER)).await;
    let expected = format!("refused; proxy {proxy}: CONNECT was answered with 407 Who are you");
    assert_eq!(error.unwrap_err(), expected);
    for url in ["socks5://u:s3cret@localhost:1", "http://u:s3cret"] {
        let error = proxies(url).connect(PLAIN, dropped(), after(SHORT)).await.unwrap_err();
        let expected = "no direct connection to web.test; \
            HTTP_PROXY is not usable: expected http://[USER:PASSWORD@]HOST:PORT";
        assert_eq!(error, expected);
    }
}

#[test]
fn variables_select_the_proxy() {
    let selected = |variables: &[(&str, &str)], destination: Destination<'_>| {
        let variable = |name: &str| Some(variables.iter().find(|(key, _)| *key == name)?.1);
        let proxies = ForwardProxies::from_variables(variable);
        proxies.select(destination).map(|proxy| proxy.as_ref().unwrap().address.to_string())
    };
    let all =
        [("HTTP_PROXY", "a:1"), ("http_proxy", "b"), ("HTTPS_PROXY", ""), ("https_proxy", "c")];
    assert_eq!(selected(&all, PLAIN).unwrap(), "a:1");
    assert_eq!(selected(&all, TUNNELLED).unwrap(), "c");
    assert_eq!(selected(&all, Destination { host: "127.0.0.1", ..PLAIN }), None);
    assert_eq!(selected(&all[..2], TUNNELLED), None);
    assert_eq!(selected(&[all[0], ("no_proxy", ".test")], PLAIN), None);
}

#[test]
fn head_start_leaves_time_for_the_proxy() {
    let millis = |traffic, seconds| head_start(traffic, Duration::from_secs(seconds)).as_millis();
    assert_eq!([1, 30].map(|seconds| millis(Traffic::PlainHttp, seconds)), [750, 7000]);
    assert_eq!([1, 30].map(|seconds| millis(Traffic::Tunnelled, seconds)), [250, 2000]);
}
