//! gRPC servers made with HTTP/2, correct and faulty ones.

use api::{
    catalog::CheckStatus,
    definition::{CheckTlsOptions, Probe},
};
use bytes::Bytes;
use certs::https::ClientAuthMode;
use h2::server;
use hyper::{HeaderMap, Response, http::request::Parts};

use super::*;
use crate::checks::{
    CheckCredentials,
    tests::{
        self, SHORT_TIMEOUT, TEST_TIMEOUT,
        net::{Duplex, StubServer, TestAuthority, canned_server, closed_port, serve},
    },
};

/// Body and trailers of a response.
type GrpcReply = (Vec<u8>, Vec<(&'static str, &'static str)>);

fn message(bytes: &[u8]) -> Vec<u8> {
    let len = u32::try_from(bytes.len()).unwrap();
    [&[0][..], &len.to_be_bytes(), bytes].concat()
}

/// Serves HTTP/2 as gRPC libraries do: trailers after the body, or headers alone without a body.
async fn serve_grpc(stream: Box<dyn Duplex>, answer: impl Fn(&Parts, Bytes) -> GrpcReply) {
    let Ok(mut connection) = server::handshake(stream).await else { return };
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        let (head, mut body) = request.into_parts();
        let mut body_in = Vec::new();
        while let Some(Ok(chunk)) = body.data().await {
            body_in.extend_from_slice(&chunk);
        }
        let (body, fields) = answer(&head, body_in.into());
        let fields: HeaderMap = fields
            .into_iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect();
        let mut head = Response::builder().header("content-type", "application/grpc");
        if body.is_empty() {
            head.headers_mut().unwrap().extend(fields);
            respond.send_response(head.body(()).unwrap(), true).unwrap();
        } else {
            let mut stream = respond.send_response(head.body(()).unwrap(), false).unwrap();
            stream.send_data(body.into(), false).unwrap();
            stream.send_trailers(fields).unwrap();
        }
    }
}

/// A server that is serving, with a serving service `web`.
fn health_reply(head: &Parts, body_in: Bytes) -> GrpcReply {
    assert_eq!(head.uri.path(), "/grpc.health.v1.Health/Check");
    assert_eq!(head.headers["content-type"], "application/grpc");
    assert_eq!(head.headers["te"], "trailers");
    let ok = vec![("grpc-status", "0")];
    match &body_in[..] {
        b"\0\0\0\0\0" | b"\0\0\0\0\x05\x0a\x03web" => (message(&[8, 1]), ok),
        b"\0\0\0\0\x06\x0a\x04down" => (message(&[8, 2]), ok),
        b"\0\0\0\0\x05\x0a\x03new" => (message(&[]), ok),
        b"\0\0\0\0\x05\x0a\x03odd" => (b"\0\0\0".to_vec(), ok),
        b"\0\0\0\0\x05\x0a\x03bad" => (message(&[]), vec![("grpc-status", "13")]),
        _ => (Vec::new(), vec![("grpc-status", "5"), ("grpc-message", "unknown service")]),
    }
}

async fn server(trusted: Option<&TestAuthority>) -> StubServer {
    let acceptor = trusted.map(|trusted| trusted.acceptor(ClientAuthMode::Disabled));
    serve(acceptor, |stream| serve_grpc(stream, health_reply)).await
}

async fn check_target(target: String) -> CheckResult {
    let probe = Probe::Grpc(TargetProbe { target: target.into(), ..TargetProbe::default() });
    tests::run_probe(probe, &CheckCredentials::default(), TEST_TIMEOUT).await
}

#[tokio::test]
async fn only_serving_is_passing() {
    let addr = server(None).await;
    let addr = addr.address();
    for (service, output) in [
        ("", format!("gRPC check {addr}: success")),
        ("/web", format!("gRPC check {addr}/web: success")),
    ] {
        let result = check_target(format!("{addr}{service}")).await;
        assert_eq!(result, CheckResult::passing(output));
    }
    for (service, expected) in [
        ("down", "serving status: NOT_SERVING"),
        ("new", "serving status: UNKNOWN"),
        ("other", "rpc error: code = NotFound desc = unknown service"),
        ("odd", "invalid response"),
        ("bad", "rpc error: code = Internal desc = "),
    ] {
        let result = check_target(format!("{addr}/{service}")).await;
        assert_eq!(result.health, CheckStatus::Critical);
        assert!(result.output.ends_with(expected), "{}", result.output);
    }
}

#[tokio::test]
async fn tls_is_used_when_configured() {
    let trusted = TestAuthority::new();
    let other = TestAuthority::new();
    let server = server(Some(&trusted)).await;
    let find = |credentials, tls| {
        let target = format!("localhost:{}", server.port()).into();
        let probe = Probe::Grpc(TargetProbe { target, use_tls: true, tls });
        async move { tests::run_probe(probe, &credentials, TEST_TIMEOUT).await }
    };
    assert_eq!(
        find(trusted.credentials(), CheckTlsOptions::default()).await.health,
        CheckStatus::Passing
    );
    let refused = find(other.credentials(), CheckTlsOptions::default()).await;
    assert!(refused.output.contains("issued by an unknown authority"), "{}", refused.output);
    let skip = CheckTlsOptions { skip_verify: true, ..CheckTlsOptions::default() };
    assert_eq!(find(other.credentials(), skip).await.health, CheckStatus::Passing);
    let plain = super::tests::check_target(format!("localhost:{}", server.port())).await;
    assert_eq!(plain.health, CheckStatus::Critical);
}

#[tokio::test]
async fn server_without_grpc_is_critical() {
    let web = canned_server(None, b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
    let (refusing, _held) = closed_port();
    for (target, reason) in [
        (web.address().to_string(), "gRPC check"),
        (refusing.to_string(), "refused"),
        ("nowhere".to_owned(), "expected host:port"),
    ] {
        let result = check_target(target).await;
        assert_eq!(result.health, CheckStatus::Critical);
        assert!(result.output.contains(reason), "{}", result.output);
    }
    let silent = canned_server(None, b"").await;
    let target = silent.address().to_string();
    let probe =
        Probe::Grpc(TargetProbe { target: target.as_str().into(), ..TargetProbe::default() });
    let result = tests::run_probe(probe, &CheckCredentials::default(), SHORT_TIMEOUT).await;
    assert_eq!(result, CheckResult::critical(format!("no response from {target} within 300ms")));
}

#[test]
fn messages_are_valid_protobuf() {
    assert_eq!(&encode_request("")[..], b"\0\0\0\0\0");
    let long = "x".repeat(300);
    let request = encode_request(&long);
    assert_eq!(&request[..8], b"\0\0\0\x01\x2f\x0a\xac\x02");
    assert_eq!(&request[8..], long.as_bytes());
    // Unknown fields are skipped: a varint, 8 bytes, some bytes, 4 bytes.
    let unknown = b"\x10\x96\x01\x19abcdefgh\x22\x02hi\x2dabcd\x08\x01";
    assert_eq!(decode_status(&message(unknown)), Some("SERVING"));
    for bad in [&b""[..], b"\0\0\0\0\x02\x08", b"\x01\0\0\0\x02\x08\x01", b"\0\0\0\0\x01\x08"] {
        assert_eq!(decode_status(bad), None, "{bad:?}");
    }
    assert_eq!(decode_status(&message(b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff")), None);
    assert_eq!(decode_status(&message(b"\x22\xff\xff\xff\xff\x0fhi")), None);
}
