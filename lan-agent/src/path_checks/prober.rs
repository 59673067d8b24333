//! Connects to instances for path checks.
//!
//! Any token that registers an instance can choose its address, so the prober itself enforces where it may connect to.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use api::{
    catalog::Text,
    rpc::path_check::{ADDRESSES_MAX, PathOutcome, PathProbe, PortProtocol, ServicePath},
};
use certs::{mesh::tls::Destination, resolver::HostResolver};
use futures::future::join_all;
use ipnet::IpNet;
use primitives::duration;
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest},
    net::{TcpSocket, TcpStream},
    time::timeout,
};

use crate::sockets::connect_udp;

/// Allows for one lost packet on a long line.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// For each step of a test within the own datacenter: many round trips of any LAN.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(500);

pub struct PathProber {
    /// Empty for all networks.
    networks: Vec<IpNet>,
    resolver: HostResolver,
}

impl PathProber {
    pub fn new(networks: Vec<IpNet>) -> Self {
        Self { networks, resolver: HostResolver::default() }
    }

    pub(super) async fn check(&self, probe: PathProbe) -> (ServicePath, PathOutcome) {
        let addresses = probe.addresses.iter().take(ADDRESSES_MAX);
        let attempts = addresses.map(|(host, port)| self.attempt(&probe, host, *port));
        let attempts = Vec::from_iter(join_all(attempts).await.into_iter().flatten());
        let noun = if probe.is_gateway { "mesh gateways" } else { "instances" };
        (probe.path, outcome(&attempts, noun))
    }

    /// Finds out what instances in the own datacenter listen for.
    pub async fn find_protocol(&self, addresses: &[(Text, u16)]) -> PortProtocol {
        let find = async |(host, port): &(Text, u16)| {
            let addrs = timeout(LOCAL_TIMEOUT, self.resolve(host, *port)).await.ok()?.ok()?;
            join_all(addrs.into_iter().map(protocol_at)).await.into_iter().max()
        };
        join_all(addresses.iter().map(find)).await.into_iter().flatten().max().unwrap_or_default()
    }

    /// Returns `None` if the agent may not connect to the host.
    async fn attempt(
        &self,
        probe: &PathProbe,
        host: &Text,
        port: u16,
    ) -> Option<Result<(), String>> {
        let resolved = timeout(CONNECT_TIMEOUT, self.resolve(host, port)).await;
        let addrs = match resolved.unwrap_or_else(|_| Err(no_response())) {
            Ok(addrs) => addrs,
            Err(error) => return Some(Err(format!("cannot resolve {host:?}: {error}"))),
        };
        let mut failure = None;
        for addr in addrs {
            let connected = timeout(CONNECT_TIMEOUT, connect(probe, addr)).await;
            match connected.unwrap_or_else(|_| Err(no_response())) {
                Ok(()) => return Some(Ok(())),
                Err(error) => failure = failure.or(Some(format!("{addr}: {error}"))),
            }
        }
        failure.map(Err)
    }

    /// Returns the permitted addresses. A host name may have one in each family, and callers only need one of them.
    async fn resolve(&self, host: &Text, port: u16) -> io::Result<Vec<SocketAddr>> {
        let mut addrs = self.resolver.resolve(host, port).await?;
        addrs.retain(|addr| self.may_connect(addr.ip()));
        addrs.dedup_by_key(|addr| addr.is_ipv4());
        addrs.truncate(2);
        Ok(addrs)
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
    if probe.trust_domain.is_empty() {
        return half_open(addr).await;
    }

    let mut stream = TcpStream::connect(addr).await?;
    let ServicePath { service, dc } = &probe.path;
    let destination = Destination { service, dc: dc.as_str(), subset: "" };
    stream.write_all(&destination.client_hello(&probe.trust_domain)?).await?;
    let peer = if probe.is_gateway { "mesh gateway" } else { "proxy" };
    let closed = |_| io::Error::other(format!("the {peer} closed the connection"));
    stream.read_u8().await.map(drop).map_err(closed)
}

/// Waits until the port accepts a TCP connection, but resets it in place of the last packet of the handshake. The instance then
/// never sees the connection. MySQL, for example, bans a host after 100 connections without a login.
async fn half_open(addr: SocketAddr) -> io::Result<()> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Linux then delays that packet by 200 ms, to send it with the first data.
    SockRef::from(&socket).set_tcp_quickack(false)?;
    SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    socket.connect(addr).await.map(drop)
}

async fn protocol_at(addr: SocketAddr) -> PortProtocol {
    match timeout(LOCAL_TIMEOUT, half_open(addr)).await {
        Ok(Ok(())) => PortProtocol::Tcp,
        // The machine refuses closed ports, so it would also refuse a datagram if nothing listened.
        Ok(Err(error))
            if error.kind() == io::ErrorKind::ConnectionRefused
                && send_datagram(addr).await.is_ok() =>
        {
            PortProtocol::Udp
        }
        Ok(Err(_)) => PortProtocol::Unknown,
        Err(_) => PortProtocol::Silent,
    }
}

/// Sends an empty datagram, and fails if it is refused.
async fn send_datagram(addr: SocketAddr) -> io::Result<()> {
    let socket = connect_udp(addr).await?;
    socket.send(&[]).await?;
    drop(timeout(LOCAL_TIMEOUT, socket.ready(Interest::ERROR)).await);
    socket.take_error()?.map_or(Ok(()), Err)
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
    use tokio::net::{TcpListener, UdpSocket};

    use super::*;

    fn prober(networks: &[&str]) -> PathProber {
        PathProber::new(networks.iter().map(|network| network.parse().unwrap()).collect())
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

    #[tokio::test]
    async fn an_instance_does_not_see_the_probes_as_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        for _ in 0..10 {
            assert_eq!(check(&prober(&[]), &[addr], false).await, PathOutcome::Open);
        }

        // A stalled process may send the delayed packet of a single probe.
        let caller = TcpStream::connect(addr).await.unwrap();
        let mut seen = 0;
        while listener.accept().await.unwrap().1 != caller.local_addr().unwrap() {
            seen += 1;
        }
        assert!(seen < 10, "the instance has accepted all probes");
    }

    #[tokio::test]
    async fn the_own_datacenter_tells_tcp_from_udp_and_from_a_closed_port() {
        let refusing = TcpSocket::new_v4().unwrap();
        refusing.bind(([127, 0, 0, 77], 0).into()).unwrap();
        let addr = refusing.local_addr().unwrap();
        let addresses = [(addr.ip().to_string().into(), addr.port())];
        assert_eq!(prober(&[]).find_protocol(&addresses).await, PortProtocol::Unknown);
        let _datagrams = UdpSocket::bind(addr).await.unwrap();
        assert_eq!(prober(&[]).find_protocol(&addresses).await, PortProtocol::Udp);
        let _connections = refusing.listen(1).unwrap();
        assert_eq!(prober(&[]).find_protocol(&addresses).await, PortProtocol::Tcp);
        assert_eq!(prober(&["10.0.0.0/8"]).find_protocol(&addresses).await, PortProtocol::Unknown);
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
