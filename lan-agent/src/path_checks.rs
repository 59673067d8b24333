//! Tests whether callers on this machine can reach the instances in other datacenters that would take over.
//!
//! The leader chooses the agents and the addresses, and judges the results ([`api::rpc::path_check`]). Whoever
//! registers an instance chooses its address, so the agent itself enforces where it may connect to.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use api::{
    catalog::Text,
    rpc::{
        Operation, RpcError,
        path_check::{
            ADDRESSES_MAX, PROBES_MAX, PathAssignment, PathCheckRequest, PathOutcome, PathProbe,
            ServicePath, ServiceScope,
        },
        signals::SignalRequest,
    },
};
use certs::{mesh::tls::Destination, resolver::HostResolver};
use futures::future::join_all;
use ipnet::IpNet;
use primitives::duration;
use serde::Serialize;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};
use tracing::warn;

use crate::agent::Agent;

/// The pause between two assignments. With [`PROBES_MAX`] and [`ADDRESSES_MAX`], it limits an agent to 32
/// connections per second.
const PAUSE: Duration = Duration::from_secs(2);

/// How often an agent asks whether it is needed, while enough other agents check the paths.
const SPARE_INTERVAL: Duration = Duration::from_secs(30);

/// Allows for one lost packet on a long line.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The block `path_checks`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct PathCheckSettings {
    #[serde(flatten)]
    pub scope: ServiceScope,
    /// Empty for all networks.
    pub networks: Vec<IpNet>,
}

struct PathProber {
    networks: Vec<IpNet>,
    resolver: HostResolver,
}

/// Checks paths until it is dropped.
pub async fn run(agent: Arc<Agent>, PathCheckSettings { scope, networks }: PathCheckSettings) {
    let prober = PathProber { networks, resolver: HostResolver::default() };
    let mut results = Vec::new();
    let mut has_warned = false;
    let mut denied_in = None;
    loop {
        sleep(PAUSE).await;
        let request = PathCheckRequest {
            node: agent.config.me.name.as_str().into(),
            scope: scope.clone(),
            translates_wan: agent.config.translate_wan,
            probes_gateways: true,
            results: std::mem::take(&mut results),
        };
        let assignment = match exchange(&agent, request).await {
            Ok(assignment) => assignment,
            // Other parts of the agent report a missing leader or a missing server.
            Err(error @ (RpcError::Bad(_) | RpcError::Denied(_))) => {
                if !std::mem::replace(&mut has_warned, true) {
                    warn!(%error, "the servers reject path checks, retrying");
                }
                PathAssignment { is_spare: true, ..PathAssignment::default() }
            }
            Err(_) => continue,
        };
        if let Some(dc) = assignment.denied_in.as_ref().filter(|_| denied_in.is_none()) {
            warn!(%dc, "paths are not checked: the agent token needs service:read in the other datacenter, which a node identity does not grant");
        }
        denied_in = assignment.denied_in;
        if assignment.is_spare {
            sleep(agent.pool.poll_interval(SPARE_INTERVAL)).await;
        }
        let probes = assignment.probes.into_iter().take(PROBES_MAX);
        results = join_all(probes.map(|probe| prober.check(probe))).await;
    }
}

async fn exchange(agent: &Agent, request: PathCheckRequest) -> Result<PathAssignment, RpcError> {
    let answer =
        agent.call_as_agent(Operation::Signals(SignalRequest::CheckPaths(request))).await?;
    serde_json::from_slice(&answer.body).map_err(|error| RpcError::Failed(error.to_string()))
}

impl PathProber {
    async fn check(&self, probe: PathProbe) -> (ServicePath, PathOutcome) {
        let addresses = probe.addresses.iter().take(ADDRESSES_MAX);
        let attempts = addresses.map(|(host, port)| self.attempt(&probe, host, *port));
        let attempts = Vec::from_iter(join_all(attempts).await.into_iter().flatten());
        let noun = if probe.is_gateway { "mesh gateways" } else { "instances" };
        (probe.path, outcome(&attempts, noun))
    }

    /// Returns `None` if the agent may not connect to the host.
    async fn attempt(
        &self,
        probe: &PathProbe,
        host: &Text,
        port: u16,
    ) -> Option<Result<(), String>> {
        let resolved = timeout(CONNECT_TIMEOUT, self.resolver.resolve(host, port)).await;
        let mut addrs = match resolved.unwrap_or_else(|_| Err(no_response())) {
            Ok(addrs) => addrs,
            Err(error) => return Some(Err(format!("cannot resolve {host:?}: {error}"))),
        };
        addrs.retain(|addr| self.may_connect(addr.ip()));
        // A host name may have an address in each family, and callers only need one of them.
        addrs.dedup_by_key(|addr| addr.is_ipv4());
        let mut failure = None;
        for addr in addrs.into_iter().take(2) {
            let connected = timeout(CONNECT_TIMEOUT, connect(probe, addr)).await;
            match connected.unwrap_or_else(|_| Err(no_response())) {
                Ok(()) => return Some(Ok(())),
                Err(error) => failure = failure.or(Some(format!("{addr}: {error}"))),
            }
        }
        failure.map(Err)
    }

    /// The metadata services of clouds have link-local addresses.
    fn may_connect(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        let is_link_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        let is_listed = self.networks.is_empty() || self.networks.iter().any(|it| it.contains(&ip));
        is_listed && !(is_link_local || ip.is_unspecified() || ip.is_multicast())
    }
}

async fn connect(probe: &PathProbe, addr: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect(addr).await?;
    if probe.trust_domain.is_empty() {
        return Ok(());
    }
    let ServicePath { service, dc } = &probe.path;
    let destination = Destination { service, dc: dc.as_str(), subset: "" };
    stream.write_all(&destination.client_hello(&probe.trust_domain)?).await?;
    let peer = if probe.is_gateway { "mesh gateway" } else { "proxy" };
    let closed = |_| io::Error::other(format!("the {peer} closed the connection"));
    stream.read_u8().await.map(drop).map_err(closed)
}

fn no_response() -> io::Error {
    io::Error::other(format!("no response within {}", duration::format(CONNECT_TIMEOUT)))
}

/// A path fails if at least half of the attempts do. One dead instance among several is no failed path.
fn outcome(attempts: &[Result<(), String>], noun: &str) -> PathOutcome {
    let errors = Vec::from_iter(attempts.iter().filter_map(|attempt| attempt.as_ref().err()));
    let failed = errors.len();
    let tested = attempts.len();
    match errors.first() {
        _ if tested == 0 => PathOutcome::Skipped,
        Some(error) if tested == 1 => PathOutcome::Failed(error.as_str().into()),
        Some(error) if failed >= 2 && failed * 2 >= tested => {
            PathOutcome::Failed(format!("{error} ({failed} of {tested} tested {noun})").into())
        }
        _ => PathOutcome::Open,
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    fn prober(networks: &[&str]) -> PathProber {
        let networks = networks.iter().map(|network| network.parse().unwrap()).collect();
        PathProber { networks, resolver: HostResolver::default() }
    }

    async fn check(prober: &PathProber, addrs: &[SocketAddr], is_gateway: bool) -> PathOutcome {
        let path = ServicePath { service: "web".into(), dc: "dc2".parse().unwrap() };
        let addresses = addrs.iter().map(|addr| (addr.ip().to_string().into(), addr.port()));
        prober
            .check(PathProbe {
                path,
                addresses: addresses.collect(),
                is_gateway,
                trust_domain: if is_gateway { "consul" } else { "" }.into(),
            })
            .await
            .1
    }

    #[tokio::test]
    async fn a_path_fails_with_half_of_its_instances_but_not_with_one_of_several() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let refusing = TcpSocket::new_v4().unwrap();
        refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let open = listener.local_addr().unwrap();
        let dead = refusing.local_addr().unwrap();
        assert_eq!(check(&prober(&[]), &[dead, open], false).await, PathOutcome::Open);
        let failed = check(&prober(&[]), &[open, dead, dead, open], false).await;
        let PathOutcome::Failed(text) = failed else { panic!("{failed:?}") };
        assert!(text.starts_with(&format!("{dead}: Connection refused")), "{text}");
        assert!(text.ends_with("(2 of 4 tested instances)"), "{text}");
        assert_eq!(check(&prober(&["10.0.0.0/8"]), &[dead], false).await, PathOutcome::Skipped);
    }

    #[tokio::test]
    async fn a_gateway_that_accepts_the_connection_but_reaches_no_instance_fails() {
        let gateway = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = [gateway.local_addr().unwrap()];
        let prober = prober(&[]);
        for (response, is_open) in [(&b"hello"[..], true), (b"", false)] {
            let respond = async {
                let mut stream = gateway.accept().await.unwrap().0;
                assert!(stream.read(&mut [0; 8192]).await.unwrap() > 0);
                stream.write_all(response).await.unwrap();
            };
            let (outcome, ()) = tokio::join!(check(&prober, &addr, true), respond);
            assert_eq!(outcome == PathOutcome::Open, is_open, "{outcome:?}");
        }
    }

    #[tokio::test]
    async fn a_proxy_that_accepts_connections_but_answers_none_fails() {
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let probe = PathProbe {
            path: ServicePath { service: "web".into(), dc: "dc2".parse().unwrap() },
            addresses: vec![("127.0.0.1".into(), frozen.local_addr().unwrap().port())],
            is_gateway: false,
            trust_domain: "consul".into(),
        };
        assert!(matches!(prober(&[]).check(probe).await.1, PathOutcome::Failed(_)));
    }

    #[test]
    fn link_local_addresses_are_never_permitted() {
        let prober = prober(&["0.0.0.0/0", "::/0"]);
        for ip in ["169.254.0.1", "::ffff:169.254.0.1", "fe80::1", "0.0.0.0", "224.0.0.1"] {
            assert!(!prober.may_connect(ip.parse().unwrap()), "{ip}");
        }
        assert!(prober.may_connect("192.0.2.1".parse().unwrap()));
    }
}
