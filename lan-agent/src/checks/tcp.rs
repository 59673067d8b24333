//! Checks whether a server accepts connections, at any address of its host name and optionally with
//! TLS. No data is sent.

use api::definition::TargetProbe;

use super::{CheckResult, prober::ProbeContext, tls::AlpnOffer};

/// Connects once. The caller sets the deadline.
pub(super) async fn check(tcp: &TargetProbe, tools: &ProbeContext) -> CheckResult {
    let kind = if tcp.use_tls { "TCP+TLS" } else { "TCP" };
    match tools.connect(tcp, &tcp.target, AlpnOffer::Any).await {
        Ok(_) => CheckResult::passing(format!("{kind} connect {}: Success", tcp.target)),
        Err(reason) => CheckResult::critical(format!("{kind} connect {}: {reason}", tcp.target)),
    }
}

#[cfg(test)]
mod tests {
    use api::{
        catalog::{CheckStatus, Text},
        definition::{CheckTlsOptions, Probe},
    };
    use certs::https::ClientAuthMode;

    use super::*;
    use crate::checks::{
        CheckCredentials,
        tests::{
            self, SHORT_TIMEOUT, TEST_TIMEOUT,
            net::{TestAuthority, closed_port, full_backlog, serve},
        },
    };

    async fn check_target(target: &str, timeout: std::time::Duration) -> CheckResult {
        let probe = Probe::Tcp(TargetProbe { target: target.into(), ..TargetProbe::default() });
        tests::run_probe(probe, &CheckCredentials::default(), timeout).await
    }

    #[tokio::test]
    async fn accepted_connection_is_passing() {
        let server = serve(None, |_| async {}).await;
        for target in [server.address().to_string(), format!("localhost:{}", server.port())] {
            let output = format!("TCP connect {target}: Success");
            assert_eq!(check_target(&target, TEST_TIMEOUT).await, CheckResult::passing(output));
        }
    }

    #[tokio::test]
    async fn failed_connection_is_critical() {
        let (refusing, _held) = closed_port();
        let (silent, _backlog) = full_backlog().await;
        for (target, timeout, reason) in [
            (refusing.to_string(), TEST_TIMEOUT, "refused"),
            (silent.to_string(), SHORT_TIMEOUT, "no response from"),
            ("no.such.name.invalid:80".to_owned(), TEST_TIMEOUT, "cannot resolve"),
            ("80".to_owned(), TEST_TIMEOUT, "expected host:port"),
        ] {
            let result = check_target(&target, timeout).await;
            assert_eq!(result.health, CheckStatus::Critical);
            assert!(result.output.contains(reason), "{}", result.output);
        }
    }

    #[tokio::test]
    async fn tls_certificate_must_be_valid() {
        let trusted = TestAuthority::new();
        let other = TestAuthority::new();
        let server = serve(Some(trusted.acceptor(ClientAuthMode::Disabled)), |_| async {}).await;
        let target = Text::from(server.address().to_string());
        let tls = CheckTlsOptions { server_name: "localhost".into(), skip_verify: false };
        let probe = Probe::Tcp(TargetProbe { target: target.clone(), use_tls: true, tls });
        for (credentials, health) in [
            (trusted.credentials(), CheckStatus::Passing),
            (other.credentials(), CheckStatus::Critical),
        ] {
            let result = tests::run_probe(probe.clone(), &credentials, TEST_TIMEOUT).await;
            assert_eq!(result.health, health);
            assert!(result.output.starts_with(&format!("TCP+TLS connect {target}: ")));
        }
    }
}
