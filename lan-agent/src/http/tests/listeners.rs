//! The interface over TLS and socket files.

use std::{net::SocketAddr, path::Path, time::Duration};

use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm},
    https::{
        AcceptorConfig, ClientAuthMode, ConnectorConfig, HANDSHAKE_TIMEOUT, HttpsAcceptor,
        HttpsConnector, ServerVerification,
    },
    identity::Identity,
    store::{PemBundle, WallClock},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, UnixStream},
};
use topology::NodeRole;

use super::{
    fake::{FakeRpcClient, HttpFixture, found, raw_exchange},
    meta,
};
use crate::http::listen::{ListenConfig, SocketFileConfig};

const REQUEST: &[u8] = b"GET /v1/kv/a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";

fn answering() -> FakeRpcClient {
    FakeRpcClient::answering(found(meta(1), "[]"))
}

/// Accepts client certificates from its own authority only.
fn acceptor(callers: ClientAuthMode, handshake_timeout: Duration) -> HttpsAcceptor {
    let now = WallClock::System.now();
    let authority = Authority::create("test", KeyAlgorithm::EcdsaP256, now, 2).unwrap();
    let me = Identity::new("dc1".parse().unwrap(), NodeRole::Server, None);
    let issued = authority.issue(&CertificateSubject::new(me), now, 2).unwrap();
    let bundle = PemBundle {
        certificates: issued.certificate_pem,
        key: issued.key_pem,
        authorities: vec![authority.certificate_pem().to_owned()],
    };
    HttpsAcceptor::from_memory(
        bundle,
        AcceptorConfig { client_auth: callers, handshake_timeout, ..AcceptorConfig::default() },
    )
    .unwrap()
}

fn over_tls(callers: ClientAuthMode, handshake_timeout: Duration) -> HttpFixture {
    let acceptor = acceptor(callers, handshake_timeout);
    HttpFixture::with(answering(), |config| {
        config.listen = vec![ListenConfig::Https("127.0.0.1:0".parse().unwrap(), acceptor)];
    })
}

/// Sends a request over TLS without verifying the server. Returns the response or the error text.
async fn exchange_over_tls(addr: SocketAddr) -> String {
    let trust = ConnectorConfig {
        verification: ServerVerification::Disabled,
        client_certificate: None,
        server_name: None,
    };
    let connector = HttpsConnector::new(&trust, WallClock::System, &[]).unwrap();
    let stream = TcpStream::connect(addr).await.unwrap();
    match connector.connect("localhost", stream).await {
        Ok(stream) => exchange(stream).await,
        Err(error) => error.to_string(),
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> String {
    let mut text = String::new();
    let response = async {
        stream.write_all(REQUEST).await?;
        stream.flush().await?;
        stream.read_to_string(&mut text).await
    };
    match response.await {
        Ok(_) => text,
        Err(error) => error.to_string(),
    }
}

fn socket(path: &Path) -> ListenConfig {
    ListenConfig::Unix(SocketFileConfig {
        path: path.to_owned(),
        mode: None,
        user: None,
        group: None,
    })
}

#[tokio::test]
async fn requests_are_answered_inside_tls() {
    let rig = over_tls(ClientAuthMode::Disabled, HANDSHAKE_TIMEOUT);
    let text = exchange_over_tls(rig.addr).await;
    assert!(text.starts_with("HTTP/1.1 200 OK\r\n"), "{text}");
}

#[tokio::test]
async fn missing_client_certificate_is_rejected() {
    let rig = over_tls(ClientAuthMode::Required, HANDSHAKE_TIMEOUT);
    let text = exchange_over_tls(rig.addr).await;
    assert!(text.contains("CertificateRequired"), "{text}");
    assert_eq!(rig.fake.count(), 0);
}

#[tokio::test]
async fn http_request_to_https_address_is_400() {
    let rig = over_tls(ClientAuthMode::Disabled, HANDSHAKE_TIMEOUT);
    let text = raw_exchange(rig.addr, REQUEST).await;
    assert!(text.starts_with("HTTP/1.1 400 Bad Request\r\n"), "{text}");
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    assert!(body.contains("https://"), "{text}");
    assert!(head.contains(&format!("Content-Length: {}", body.len())), "{text}");
}

#[tokio::test]
async fn slow_tls_handshake_is_closed() {
    let rig = over_tls(ClientAuthMode::Disabled, Duration::from_millis(50));
    let closed = async {
        let mut silent = TcpStream::connect(rig.addr).await.unwrap();
        assert_eq!(silent.read(&mut [0]).await.unwrap(), 0);
        let mut halfway = TcpStream::connect(rig.addr).await.unwrap();
        halfway.write_all(&[22, 3, 1]).await.unwrap();
        assert_eq!(halfway.read(&mut [0]).await.unwrap_or(0), 0);
    };
    tokio::time::timeout(HANDSHAKE_TIMEOUT, closed).await.unwrap();
}

#[tokio::test]
async fn stopping_does_not_wait_for_a_handshake() {
    let rig = over_tls(ClientAuthMode::Disabled, HANDSHAKE_TIMEOUT);
    let _silent = TcpStream::connect(rig.addr).await.unwrap();
    rig.stop.cancel();
    tokio::time::timeout(HANDSHAKE_TIMEOUT / 2, rig.server).await.unwrap().unwrap();
}

#[tokio::test]
async fn socket_file_serves_requests_and_is_removed() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("agent.sock");
    let rig = HttpFixture::with(answering(), |config| config.listen = vec![socket(&path)]);
    let text = exchange(UnixStream::connect(&path).await.unwrap()).await;
    assert!(text.starts_with("HTTP/1.1 200 OK\r\n"), "{text}");
    rig.stop.cancel();
    rig.server.await.unwrap();
    assert!(!path.exists());
}

#[tokio::test]
async fn connections_per_socket_file_are_limited() {
    let home = tempfile::tempdir().unwrap();
    let [one, other] = ["one.sock", "other.sock"].map(|name| home.path().join(name));
    let _rig = HttpFixture::with(answering(), |config| {
        config.listen = vec![socket(&one), socket(&other)];
        config.connections_per_client_max = crate::http::AdjustableLimit::new(1);
    });
    let mut first = UnixStream::connect(&one).await.unwrap();
    first.write_all(b"GET /v1/kv/a HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    first.read_u8().await.unwrap();
    let text = exchange(UnixStream::connect(&one).await.unwrap()).await;
    assert!(text.starts_with("HTTP/1.1 429 ") || text.contains("os error"), "{text}");
    let text = exchange(UnixStream::connect(&other).await.unwrap()).await;
    assert!(text.starts_with("HTTP/1.1 200 OK\r\n"), "{text}");
}

#[tokio::test]
async fn socket_peer_may_not_write_when_networks_are_restricted() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("agent.sock");
    let _rig = HttpFixture::with(answering(), |config| {
        config.listen = vec![socket(&path)];
        config.rules.writers = vec!["127.0.0.0/8".parse().unwrap()];
    });
    let mut stream = UnixStream::connect(&path).await.unwrap();
    let put = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    stream.write_all(put).await.unwrap();
    let mut text = String::new();
    let reading = stream.read_to_string(&mut text);
    tokio::time::timeout(Duration::from_secs(10), reading).await.unwrap().unwrap();
    assert!(text.starts_with("HTTP/1.1 403 Forbidden\r\n"), "{text}");
}
