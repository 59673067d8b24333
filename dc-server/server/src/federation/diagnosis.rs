//! `/v1/federation/diagnose`: tests the paths from this server to the others, and says what to do.
//!
//! It tests the ports that requests use: the WAN port of remote servers, and the server port within the datacenter.

use std::{net::IpAddr, time::Duration};

use answers::{
    OpenEnum,
    diagnosis::{CertificateState, Diagnosis, TcpState, TestedPath, UdpState},
};
use api::rpc::{Answer, RpcError, RpcRequest};
use bytes::Bytes;
use certs::{resolver::HostResolver, verify::ExpectedPeer};
use futures::future::{join_all, try_join_all};
use tokio::time::{Instant, timeout};
use topology::{MemberProfile, MemberStatus, NodeRole, PoolMember};
use transport::{
    LinkEndpoint, LinkRequest, LinkTarget, PathMeasurement, TcpResponse,
    error::{CallError, ConnectError},
};
use wan_federation::{
    health::LOSSY_PERCENT_MIN,
    pool::seeds::{SEEDS_MAX, with_port},
    protocol::{MATRIX_ROW, REFUSED_CLUSTER, REFUSED_REMOVED},
};

use super::millis;
use crate::context::{Context, json};

/// The time for the answer to reach the caller.
const ANSWER_MARGIN: Duration = Duration::from_secs(1);

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Clocks that differ more put the events of the timeline in the wrong order.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(1);

/// Longer than any route on Earth or over a satellite.
const RTT_MAX: Duration = Duration::from_secs(1);

struct Path<'a> {
    link: &'a LinkEndpoint,
    target: LinkTarget,
    /// `node.dc` of a member.
    server: Option<String>,
    is_wan: bool,
}

/// Tests the paths to `addresses`, or else to all servers that have not left.
pub(crate) async fn answer(
    context: &Context,
    request: &RpcRequest,
    addresses: &[String],
) -> Result<Answer, RpcError> {
    let federation = context.require_federation()?;
    let me = federation.me();
    let wan = federation.link();
    let paths = if addresses.is_empty() {
        let local = context.pool.members();
        let remote = federation.members();
        let local = servers(&local).filter(|it| it.name != me.name);
        let local = local.filter_map(|it| Some((it, it.link?, &context.link, false)));
        let remote =
            servers(&remote).filter(|it| it.dc != me.dc).map(|it| (it, it.addr, wan, true));
        let paths = local.chain(remote).map(|(server, addr, link, is_wan)| Path {
            link,
            target: LinkTarget::server(&server.dc, &server.name, addr),
            server: Some(server.name.wan_name(&server.dc)),
            is_wan,
        });
        paths.collect::<Vec<_>>()
    } else {
        let targets = resolve_all(addresses).await?.into_iter();
        targets.map(|target| Path { link: wan, target, server: None, is_wan: true }).collect()
    };
    let deadline = request.deadline.checked_sub(ANSWER_MARGIN).unwrap_or(request.deadline);
    let paths = join_all(paths.iter().map(|path| path.test(deadline))).await;
    Ok(json(&Diagnosis { from: me.name.wan_name(&me.dc), paths }))
}

fn servers(members: &[PoolMember]) -> impl Iterator<Item = &MemberProfile> {
    let present = members.iter().filter(|it| it.status != MemberStatus::Left);
    present.map(|it| &it.profile).filter(|it| it.role == NodeRole::Server)
}

/// Resolves entries as in `retry_join_wan`.
async fn resolve_all(entries: &[String]) -> Result<Vec<LinkTarget>, RpcError> {
    if entries.len() > SEEDS_MAX {
        return Err(RpcError::Bad(format!("too many addresses: the limit is {SEEDS_MAX}")));
    }
    let resolver = HostResolver::default();
    let resolve = async |entry: &String| {
        let invalid = |reason: &str| RpcError::Bad(format!("cannot test {entry:?}: {reason}"));
        let complete = with_port(entry.trim());
        let (host, port) = complete.rsplit_once(':').unwrap_or_default();
        let host = host.trim_matches(['[', ']']);
        let is_host =
            host.parse::<IpAddr>().is_ok() || !(host.is_empty() || host.contains([':', '/', ' ']));
        let port = port.parse().ok().filter(|port| *port != 0 && is_host);
        let port = port.ok_or_else(|| invalid("expected HOST or HOST:PORT"))?;
        match timeout(RESOLVE_TIMEOUT, resolver.resolve(host, port)).await {
            Ok(Ok(addrs)) if addrs.iter().all(|addr| is_routable(addr.ip())) => Ok(addrs),
            Ok(Ok(_)) => {
                Err(invalid("link-local, multicast and unspecified addresses are not tested"))
            }
            Ok(Err(error)) => Err(invalid(&error.to_string())),
            Err(_) => Err(invalid("the name servers of the testing server do not respond")),
        }
    };
    let addrs = try_join_all(entries.iter().map(resolve)).await?.into_iter().flatten();
    Ok(addrs.map(|addr| LinkTarget { addr, expect: ExpectedPeer::any_server() }).collect())
}

/// Link-local addresses include the metadata services of clouds.
fn is_routable(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(is_link_local || ip.is_multicast() || ip.is_unspecified())
}

impl Path<'_> {
    async fn test(&self, deadline: Instant) -> TestedPath {
        let (udp, tcp) = tokio::join!(
            self.link.probe_udp(&self.target, deadline),
            self.link.probe_tcp(&self.target, deadline)
        );
        let mut problems = match &udp {
            Ok(measured) => self.check_measurement(measured, tcp),
            Err(error) => vec![self.explain_failure(error, tcp)],
        };
        if udp.is_ok() && self.is_wan {
            problems.extend(self.refusal(deadline).await);
        }
        let measured = udp.as_ref().ok();
        let shown = measured.and_then(|it| Some(it.peer.node.as_ref()?.wan_name(&it.peer.dc)));
        let (udp, certificate) =
            udp.as_ref().map_or_else(classify, |_| (UdpState::Ok, CertificateState::Valid));
        TestedPath {
            server: self.server.clone().or(shown),
            address: self.address(),
            udp: OpenEnum::Known(udp),
            tcp: OpenEnum::Known(match tcp {
                Some(TcpResponse::Open) => TcpState::Open,
                Some(TcpResponse::Refused) => TcpState::Closed,
                Some(TcpResponse::None) => TcpState::NoResponse,
                None => TcpState::NotTested,
            }),
            largest_packet: measured.map(|it| it.packet_len),
            loss_percent: measured.and_then(|it| it.loss_percent),
            rtt_ms: measured.map(|it| millis(it.rtt)),
            certificate: OpenEnum::Known(certificate),
            certificate_expires_ms: measured
                .map(|it| it.earliest_expiry.validity.not_after.unix_timestamp() * 1000),
            clock_ahead_ms: measured
                .and_then(|it| it.clock_ahead?.whole_milliseconds().try_into().ok()),
            problems,
        }
    }

    /// Returns the address of the server, or the gateway addresses if the server is behind gateways.
    fn address(&self) -> String {
        let Some(gateways) = self.link.gateways(self.target.addr) else {
            return self.target.addr.to_string();
        };
        let gateways: Vec<_> = gateways.iter().map(ToString::to_string).collect();
        format!("gateway {}", gateways.join(", "))
    }

    fn check_measurement(
        &self,
        measured: &PathMeasurement,
        tcp: Option<TcpResponse>,
    ) -> Vec<String> {
        let PathMeasurement { loss_percent, rtt, clock_ahead, .. } = *measured;
        let mut problems = Vec::new();
        if rtt >= RTT_MAX {
            problems.push(format!(
                "A round trip takes {:.1} s. Check whether other traffic fills the queue of the line.",
                rtt.as_secs_f64()
            ));
        } else if loss_percent.is_none() {
            problems.push(
                "The handshake took too long to measure the loss. Repeat the test. If the result is the \
                 same, check whether the line or a firewall drops UDP packets."
                    .to_owned(),
            );
        }
        if let Some(loss_percent) = loss_percent.filter(|it| *it >= LOSSY_PERCENT_MIN) {
            problems.push(format!(
                "{loss_percent} % of the test packets got no response. Check whether the line is \
                 overloaded, or a firewall limits the rate of UDP."
            ));
        }
        if let Some(ahead) = clock_ahead
            && ahead.unsigned_abs() > CLOCK_DIFFERENCE_MAX + rtt / 2
        {
            let direction = if ahead.is_positive() { "ahead" } else { "behind" };
            problems.push(format!(
                "Its clock is {:.1} s {direction}. Synchronise both machines with NTP: certificates \
                 and the timeline depend on the time.",
                ahead.abs().as_seconds_f64()
            ));
        }
        let certificate = &measured.earliest_expiry;
        if certificate.expires_soon(self.link.clock().now()) {
            problems.push(format!(
                "Its certificate chain is only valid until {}. Replace {certificate}.",
                certificate.validity.not_after.date()
            ));
        }
        if !self.is_wan && tcp.is_some_and(|tcp| tcp != TcpResponse::Open) {
            problems.push(format!(
                "TCP port {} cannot be reached, so requests use UDP, which costs more CPU time. \
                 Allow TCP within the datacenter.",
                self.target.addr.port()
            ));
        }
        problems
    }

    fn explain_failure(&self, error: &ConnectError, tcp: Option<TcpResponse>) -> String {
        match error {
            ConnectError::Timeout { after, .. } => {
                format!("No response over UDP within {after:.0?}. {}", self.explain_silence(tcp))
            }
            ConnectError::OtherProtocol { .. } => {
                "This is not the WAN port of a server, which is 8302 by default.".to_owned()
            }
            ConnectError::PeerRejected { reason, .. } => {
                format!("The testing server rejects its certificate: {reason}")
            }
            ConnectError::RejectedByPeer { reason, .. } => {
                format!("It rejects the certificate of the testing server: {reason}")
            }
            _ if self.target.addr.is_ipv6() && self.link.local_addr().is_ipv4() => {
                "The testing server is bound to an IPv4 address, so it cannot reach IPv6."
                    .to_owned()
            }
            error => format!("The test failed: {error}"),
        }
    }

    fn explain_silence(&self, tcp: Option<TcpResponse>) -> String {
        let allow = match self.link.gateways(self.target.addr) {
            Some(_) => "its gateways run, that firewalls allow UDP to them".to_owned(),
            None => format!("firewalls allow UDP port {}", self.target.addr.port()),
        };
        let first = match (tcp, self.is_wan) {
            (Some(TcpResponse::Open), true) => {
                "A program accepts TCP at this port. Causeway does not, so it may be a Consul server \
                 or a TCP load balancer; neither can join. Otherwise check"
            }
            (Some(TcpResponse::Open), false) => "The server runs, because TCP works. Check",
            (Some(TcpResponse::Refused), true) => {
                "The machine can be reached. Check that the server runs,"
            }
            (Some(TcpResponse::Refused), false) => {
                "Its TCP port is closed, so the server probably does not run. Otherwise check"
            }
            (Some(TcpResponse::None) | None, _) => "Check that the server runs,",
        };
        format!(
            "{first} that {allow} in both directions, and that the path carries packets of 1228 \
             bytes (1248 with IPv6)."
        )
    }

    /// Returns why a server that can be reached refuses the requests of this datacenter.
    async fn refusal(&self, deadline: Instant) -> Option<String> {
        let request = LinkRequest { kind: MATRIX_ROW, deadline, body: Bytes::new() };
        match self.link.call(&self.target, request).await {
            Err(CallError::Rejected {
                code: REFUSED_REMOVED | REFUSED_CLUSTER, message, ..
            }) => Some(format!("It refuses requests: {message}")),
            _ => None,
        }
    }
}

/// Returns what a failed connection says about UDP and about the certificates.
fn classify(error: &ConnectError) -> (UdpState, CertificateState) {
    match error {
        ConnectError::Timeout { .. } => (UdpState::NoResponse, CertificateState::Unknown),
        ConnectError::OtherProtocol { .. } => (UdpState::Ok, CertificateState::Unknown),
        ConnectError::PeerRejected { .. } | ConnectError::RejectedByPeer { .. } => {
            (UdpState::Ok, CertificateState::Rejected)
        }
        _ => (UdpState::Failed, CertificateState::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn addresses_are_read_as_in_retry_join_wan() {
        let entries = ["10.0.0.1", " 10.0.0.2:9", "fd00::1", "[fd00::2]:9"].map(String::from);
        let targets = resolve_all(&entries).await.unwrap();
        let addrs: Vec<_> = targets.iter().map(|it| it.addr.to_string()).collect();
        assert_eq!(addrs, ["10.0.0.1:8302", "10.0.0.2:9", "[fd00::1]:8302", "[fd00::2]:9"]);
    }

    #[tokio::test]
    async fn invalid_addresses_are_rejected_with_the_reason() {
        for (entry, reason) in [
            ("http://10.0.0.1:8302", "expected HOST or HOST:PORT"),
            ("10.0.0.1:99999", "expected HOST or HOST:PORT"),
            ("", "expected HOST or HOST:PORT"),
            ("10.0.0.1:0", "expected HOST or HOST:PORT"),
            ("169.254.1.1", "link-local"),
            ("::ffff:169.254.1.1", "link-local"),
            ("0.0.0.0", "unspecified"),
        ] {
            let error = resolve_all(&[entry.to_owned()]).await.unwrap_err().to_string();
            assert!(error.contains(reason), "{entry}: {error}");
        }
    }
}
