//! Checks a server with an HTTP/2 PING, usually over TLS: passing if it is answered, otherwise
//! critical.

use api::definition::TargetProbe;
use client::exchange::IoStream;
use h2::Ping;
use tokio_util::task::AbortOnDropHandle;

use super::{CheckResult, prober::ProbeContext, tls::AlpnOffer};

/// Sends one ping. The caller sets the deadline.
pub(super) async fn check(h2ping: &TargetProbe, tools: &ProbeContext) -> CheckResult {
    match connect_and_ping(h2ping, tools).await {
        Ok(()) => CheckResult::passing("HTTP2 ping was successful".to_owned()),
        Err(reason) => CheckResult::critical(reason),
    }
}

async fn connect_and_ping(h2ping: &TargetProbe, tools: &ProbeContext) -> Result<(), String> {
    let target = &h2ping.target;
    let connected = tools.connect(h2ping, target, AlpnOffer::Http2).await;
    let stream = connected.map_err(|error| format!("Failed to dial to {target}: {error}"))?;
    ping(stream).await.map_err(|error| format!("HTTP2 ping failed: {error}"))
}

async fn ping(stream: impl IoStream) -> Result<(), h2::Error> {
    let (_sender, mut connection) = h2::client::handshake(stream).await?;
    let Some(mut pings) = connection.ping_pong() else { return Ok(()) };
    let task = AbortOnDropHandle::new(tokio::spawn(connection));
    tokio::select! {
        ponged = pings.ping(Ping::opaque()) => ponged.map(drop),
        // The connection ended before the answer: its error is more specific than that of the ping.
        Ok(Err(error)) = task => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use api::{catalog::CheckStatus, definition::Probe};
    use certs::https::ClientAuthMode;

    use super::*;
    use crate::checks::{
        CheckCredentials,
        tests::{
            self, SHORT_TIMEOUT, TEST_TIMEOUT,
            net::{Duplex, TestAuthority, canned_server, closed_port, serve},
        },
    };

    async fn serve_http2(stream: Box<dyn Duplex>) {
        if let Ok(mut connection) = h2::server::handshake(stream).await {
            while connection.accept().await.is_some() {}
        }
    }

    fn probe(target: String, use_tls: bool) -> Probe {
        Probe::H2Ping(TargetProbe { target: target.into(), use_tls, ..TargetProbe::default() })
    }

    async fn check_target(target: String) -> CheckResult {
        tests::run_probe(probe(target, false), &CheckCredentials::default(), TEST_TIMEOUT).await
    }

    #[tokio::test]
    async fn answered_ping_is_passing() {
        let server = serve(None, serve_http2).await;
        let result = check_target(server.address().to_string()).await;
        assert_eq!(result, CheckResult::passing("HTTP2 ping was successful".to_owned()));
    }

    #[tokio::test]
    async fn tls_certificate_must_be_valid() {
        let trusted = TestAuthority::new();
        let other = TestAuthority::new();
        let server = serve(Some(trusted.acceptor(ClientAuthMode::Disabled)), serve_http2).await;
        let target = format!("localhost:{}", server.port());
        for (credentials, health) in [
            (trusted.credentials(), CheckStatus::Passing),
            (other.credentials(), CheckStatus::Critical),
        ] {
            let result =
                tests::run_probe(probe(target.clone(), true), &credentials, TEST_TIMEOUT).await;
            assert_eq!(result.health, health, "{}", result.output);
        }
    }

    #[tokio::test]
    async fn server_without_http2_is_critical() {
        let web = canned_server(None, b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        let closing = serve(None, |_| async {}).await;
        let (refusing, _held) = closed_port();
        for (addr, reason) in [
            (web.address(), "HTTP2 ping failed"),
            (closing.address(), "HTTP2 ping failed"),
            (refusing, "Failed to dial to"),
        ] {
            let result = check_target(addr.to_string()).await;
            assert_eq!(result.health, CheckStatus::Critical);
            assert!(result.output.contains(reason), "{}", result.output);
        }
    }

    #[tokio::test]
    async fn unanswered_ping_times_out() {
        // The server's first HTTP/2 frame, and nothing after it.
        let silent = canned_server(None, b"\0\0\0\x04\0\0\0\0\0").await;
        let target = silent.address().to_string();
        let result = tests::run_probe(
            probe(target.clone(), false),
            &CheckCredentials::default(),
            SHORT_TIMEOUT,
        )
        .await;
        let output = format!("no response from {target} within 300ms");
        assert_eq!(result, CheckResult::critical(output));
    }
}
