//! An instance whose callers the agent reports: which sockets belong to it, and whether the agent can see them.
//!
//! A listener on the port of the instance proves nothing. Docker listens on a published port, but the packets of callers
//! go straight into the container. So the agent connects to the instance once, and only vouches for the instance if
//! the other end of that connection appears among the sockets. Docker does accept the connections over loopback itself, so the
//! agent only uses a loopback address if callers do, too.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use api::{
    catalog::Text,
    definition::Probe,
    rpc::callers::{CallerCoverage, InstanceCallers},
};
use certs::resolver::HostResolver;
use nix::ifaddrs::getifaddrs;
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};

use super::{
    history::CallerHistory,
    socket_table::{ServerSocket, SocketState},
};
use crate::{
    local::state::NodeState,
    sockets::own_connections::{ConnectionEnds, OwnConnections},
};

/// For resolving the host name of an instance, and for each connection to this machine.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// When a failed probe is repeated. The instance may have been restarting.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);

/// Maximum number of connections of probes to one instance, because some databases block a client after many empty connections.
const CONNECTIONS_MAX: u32 = 3;

/// Enough for several deployments during one drain.
const FORMER_ADDRESSES_MAX: usize = 64;

/// What the registration of an instance says about its sockets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct InstanceAddresses {
    host: Text,
    node_address: Text,
    /// The default port comes first.
    ports: Vec<u16>,
    tagged: Vec<SocketAddr>,
    /// Whether a check runs a program. The agent does not know the connections of that program.
    has_program_check: bool,
}

pub(super) struct WatchedInstance {
    addresses: InstanceAddresses,
    /// Where the instance had callers before its registration changed. The old process may still serve them.
    former: Vec<SocketAddr>,
    /// The addresses of `host` that belong to this machine.
    local_ips: Vec<IpAddr>,
    visibility: Visibility,
    probe_connections: u32,
    history: CallerHistory,
}

enum Visibility {
    Unproven {
        reason: CallerCoverage,
        probe_at: Instant,
    },
    /// The next sample must contain this connection.
    Probing {
        ends: ConnectionEnds,
        _stream: TcpStream,
    },
    Proven,
}

impl InstanceAddresses {
    /// Returns `None` if the instance is not registered with this agent.
    pub(super) fn of(state: &NodeState, id: &str) -> Option<Self> {
        let service = &state.service(id)?.service;
        let host =
            if service.address.is_empty() { &state.node().address } else { &service.address };
        let ports = [service.port].into_iter().chain(service.ports.iter().map(|named| named.port));
        let tagged = service.tagged_addresses.values().filter(|tagged| tagged.port != 0);
        let tagged = tagged
            .filter_map(|tagged| Some(SocketAddr::new(tagged.address.parse().ok()?, tagged.port)));

        let mut own_checks =
            state.checks_for(id).filter(|check| !check.check.service_id.is_empty());
        Some(Self {
            host: host.clone(),
            node_address: state.node().address.clone(),
            ports: ports.filter(|port| *port != 0).collect(),
            tagged: tagged.collect(),
            has_program_check: own_checks.any(|check| {
                matches!(check.definition.probe, Probe::Script { .. } | Probe::Docker(_))
            }),
        })
    }

    /// Debian maps the machine's own host name to a loopback address, but its callers get the node's address.
    fn replace_loopback(&self, resolved: &mut Vec<SocketAddr>) {
        if self.host.parse::<IpAddr>().is_ok() || self.host.eq_ignore_ascii_case("localhost") {
            return;
        }
        let node_address = self.node_address.parse().ok();
        for addr in resolved.iter_mut().filter(|addr| addr.ip().is_loopback()) {
            addr.set_ip(node_address.unwrap_or(addr.ip()));
        }
        resolved.retain(|addr| !addr.ip().is_loopback());
    }
}

impl WatchedInstance {
    pub(super) fn new(addresses: InstanceAddresses, now: Instant) -> Self {
        Self {
            addresses,
            former: Vec::new(),
            local_ips: Vec::new(),
            visibility: Visibility::Unproven { reason: CallerCoverage::Sampling, probe_at: now },
            probe_connections: 0,
            history: CallerHistory::new(now),
        }
    }

    /// Starts again if the addresses have changed.
    pub(super) fn with_addresses(self, addresses: InstanceAddresses, now: Instant) -> Self {
        if self.addresses == addresses {
            return self;
        }
        let mut next = Self::new(addresses, now);
        if !self.report(now).callers.is_empty() {
            let former = self
                .ports()
                .flat_map(|port| self.local_ips.iter().map(move |ip| SocketAddr::new(*ip, port)));
            next.former = former.take(FORMER_ADDRESSES_MAX).collect();
        }
        next
    }

    pub(super) fn ports(&self) -> impl Iterator<Item = u16> {
        let others = self.addresses.tagged.iter().chain(&self.former).map(SocketAddr::port);
        self.addresses.ports.iter().copied().chain(others)
    }

    /// Returns when the instance needs its next probe; `None` if it needs none.
    pub(super) fn probe_time(&self) -> Option<Instant> {
        let Visibility::Unproven { probe_at, .. } = self.visibility else { return None };
        (self.probe_connections < CONNECTIONS_MAX).then_some(probe_at)
    }

    pub(super) async fn probe(&mut self, resolver: &HostResolver, own: &OwnConnections) {
        let connected = self.connect(resolver).await.and_then(|stream| {
            self.probe_connections += 1;
            own.record(&stream);
            let ends = ConnectionEnds::of_client(&stream).ok_or(CallerCoverage::NotListening)?;
            Ok(Visibility::Probing { ends, _stream: stream })
        });
        self.visibility = connected.unwrap_or_else(|reason| unproven(reason, Instant::now()));
    }

    /// Only connects to this machine, because any token that registers an instance can choose its address.
    async fn connect(&mut self, resolver: &HostResolver) -> Result<TcpStream, CallerCoverage> {
        let port = *self.addresses.ports.first().ok_or(CallerCoverage::NoPort)?;
        let resolved = timeout(PROBE_TIMEOUT, resolver.resolve(&self.addresses.host, port)).await;
        let mut addrs = resolved.ok().and_then(Result::ok).unwrap_or_default();
        self.addresses.replace_loopback(&mut addrs);
        addrs.retain(|addr| is_local(addr.ip().to_canonical()));
        self.local_ips = addrs.iter().map(|addr| addr.ip().to_canonical()).collect();
        if addrs.is_empty() {
            return Err(CallerCoverage::OtherNetwork);
        }

        let connected = timeout(PROBE_TIMEOUT, TcpStream::connect(&addrs[..])).await;
        connected.ok().and_then(Result::ok).ok_or(CallerCoverage::NotListening)
    }

    /// Handles the server's end of a connection that the agent has opened itself.
    pub(super) fn add_own_socket(&mut self, socket: ServerSocket) {
        if matches!(self.visibility, Visibility::Probing { ends, .. } if ends == socket.ends) {
            self.visibility = Visibility::Proven;
        }
    }

    /// Handles a connection that the agent has not opened. `has_wildcard_listener` is true if the port is bound to all addresses.
    pub(super) fn add_socket(
        &mut self,
        socket: ServerSocket,
        has_wildcard_listener: bool,
        now: Instant,
    ) {
        let ConnectionEnds { client, server } = socket.ends;
        // A caller of `localhost`, such as a sidecar proxy, has not got that address from a lookup.
        let has_address = self.local_ips.contains(&server.ip())
            || (has_wildcard_listener && !self.local_ips.is_empty() && !server.ip().is_loopback());
        let is_for_instance = (has_address && self.addresses.ports.contains(&server.port()))
            || self.addresses.tagged.contains(&server)
            || self.former.contains(&server);

        let may_be_check = self.addresses.has_program_check
            && (client.ip() == server.ip() || client.ip().is_loopback())
            && socket.state != SocketState::Open;
        if is_for_instance && !may_be_check {
            self.history.add(client.ip(), socket.state, now);
        }
    }

    pub(super) fn finish_sample(&mut self, now: Instant) {
        self.history.finish_sample(now);
        if let Visibility::Probing { .. } = self.visibility {
            self.visibility = unproven(CallerCoverage::OtherNetwork, now);
        }
    }

    pub(super) fn report(&self, now: Instant) -> InstanceCallers {
        let report = self.history.report(now);
        let coverage = match self.visibility {
            Visibility::Unproven { reason, .. } => reason,
            Visibility::Probing { .. } => CallerCoverage::Sampling,
            Visibility::Proven => report.coverage,
        };
        InstanceCallers { coverage, ..report }
    }
}

/// Binding to the address would prove nothing, because `ip_nonlocal_bind` permits any address.
fn is_local(ip: IpAddr) -> bool {
    let addresses = getifaddrs().into_iter().flatten().filter_map(|interface| interface.address);
    let mut ips = addresses.filter_map(|address| {
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| Some(IpAddr::V6(address.as_sockaddr_in6()?.ip())))
    });
    ip.is_loopback() || ip.is_unspecified() || ips.any(|own| own == ip)
}

fn unproven(reason: CallerCoverage, now: Instant) -> Visibility {
    Visibility::Unproven { reason, probe_at: now + PROBE_INTERVAL }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_port_that_accepts_connections_without_listed_sockets_is_unknown() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let ports = vec![listener.local_addr().unwrap().port()];
        let addresses = InstanceAddresses { host: "127.0.0.1".into(), ports, ..Default::default() };
        let now = Instant::now();
        let mut instance = WatchedInstance::new(addresses, now);

        instance.probe(&HostResolver::default(), &OwnConnections::default()).await;
        instance.finish_sample(now);
        assert_eq!(instance.report(now + PROBE_INTERVAL).coverage, CallerCoverage::OtherNetwork);
    }

    #[test]
    fn a_host_name_that_leads_to_loopback_is_probed_at_the_address_of_the_node() {
        let probed = |host: &str, node_address: &str| {
            let addresses = InstanceAddresses {
                host: host.into(),
                node_address: node_address.into(),
                ..Default::default()
            };
            let mut addrs = vec!["127.0.1.1:80".parse().unwrap()];
            addresses.replace_loopback(&mut addrs);
            Vec::from_iter(addrs.iter().map(SocketAddr::to_string))
        };
        assert_eq!(probed("docker3", "192.0.2.1"), ["192.0.2.1:80"]);
        assert_eq!(probed("docker3", "127.0.0.1"), [""; 0]);
        assert_eq!(probed("localhost", "192.0.2.1"), ["127.0.1.1:80"]);
        assert_eq!(probed("127.0.1.1", "192.0.2.1"), ["127.0.1.1:80"]);
    }

    #[test]
    fn only_connections_that_a_lookup_can_have_caused_count() {
        let counts = |client: &str, server: &str, has_wildcard_listener| {
            let start = Instant::now();
            let now = start + Duration::from_secs(1);
            let addresses = InstanceAddresses {
                ports: vec![80],
                has_program_check: true,
                ..Default::default()
            };
            let mut instance = WatchedInstance::new(addresses, start);
            instance.local_ips = vec![[10, 0, 0, 1].into()];

            let ends =
                ConnectionEnds { client: client.parse().unwrap(), server: server.parse().unwrap() };
            let state = SocketState::Closed { ago: Duration::ZERO };
            instance.add_socket(ServerSocket { ends, state }, has_wildcard_listener, now);
            instance.finish_sample(now);
            !instance.report(now).callers.is_empty()
        };
        assert!(counts("10.0.0.9:5000", "10.0.0.1:80", false));
        assert!(counts("10.0.0.9:5000", "10.0.0.2:80", true), "another address of the listener");
        assert!(!counts("10.0.0.9:5000", "10.0.0.2:80", false), "another instance");
        assert!(!counts("10.0.0.9:5000", "127.0.0.1:80", true), "a sidecar");
        assert!(!counts("10.0.0.1:5000", "10.0.0.1:80", false), "the program of a check");
    }
}
