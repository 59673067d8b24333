//! A local proxy with a fixed answer. The direct connection is a future of the test, so no name is resolved.

use std::future::ready;

use tokio::{net::TcpListener, task::JoinHandle};

use super::*;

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

fn refused() -> impl Future<Output = Result<TcpStream, &'static str>> {
    ready(Err("refused"))
}

#[tokio::test]
async fn only_excluded_destinations_are_reached_directly() {
    let (proxy, _task) = mock_proxy("").await;
    let web = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = web.local_addr().unwrap();
    for (host, expected) in [("web.test", proxy.clone()), ("localhost", addr.to_string())] {
        let destination = Destination { host, ..PLAIN };
        let routed = proxies(&proxy).connect(destination, TcpStream::connect(addr)).await.unwrap();
        assert_eq!(routed.stream.peer_addr().unwrap().to_string(), expected);
    }
}

#[tokio::test]
async fn tunnel_is_opened_with_the_password() {
    let (proxy, task) = mock_proxy("HTTP/1.0 200 Connection established\r\n\r\nhello").await;
    let proxies = proxies(&format!("http://user:p%40ss@{proxy}/"));
    let mut routed = proxies.connect(TUNNELLED, refused()).await.unwrap();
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
async fn plain_requests_are_addressed_to_the_proxy() {
    let (proxy, _task) = mock_proxy("").await;
    let routed = proxies(&format!("u@{proxy}")).connect(PLAIN, refused()).await;
    let forwarding = routed.unwrap().forwarding.unwrap();
    let mut request = Request::get("/a?b").body(()).unwrap();
    forwarding.prepare(&mut request).unwrap();
    assert_eq!(request.uri(), "http://web.test/a?b");
    assert_eq!(request.headers()[PROXY_AUTHORIZATION], "Basic dTo=");
    assert_eq!(forwarding.to_string(), format!("sent to the proxy {proxy}"));
}

#[tokio::test]
async fn errors_have_no_password() {
    let (proxy, _task) = mock_proxy("HTTP/1.1 407 Who are you\r\n\r\n").await;
    let error = proxies(&format!("u:s3cret@{proxy}")).connect(TUNNELLED, refused()).await;
    let expected = format!("proxy {proxy}: CONNECT was answered with 407 Who are you");
    assert_eq!(error.unwrap_err(), expected);
    for url in ["socks5://u:s3cret@localhost:1", "http://u:s3cret"] {
        let error = proxies(url).connect(PLAIN, refused()).await.unwrap_err();
        let expected = "HTTP_PROXY is not usable: expected http://[USER:PASSWORD@]HOST:PORT";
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
