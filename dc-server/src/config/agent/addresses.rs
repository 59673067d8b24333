//! Addresses to bind and to advertise.
//!
//! Addresses must be IP addresses, or templates that yield them. `client_addr` and `addresses.*` accept several ones, separated
//! by spaces, and Unix sockets as `unix://path`. If the cluster address is unspecified (`0.0.0.0`
//! or `::`), the private IPv4 address or the global IPv6 address of the machine is advertised, as
//! in Consul.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use serde::{Serialize, Serializer};
use topology::NodeRole;

use crate::config::{
    build::ConfigBuilder,
    keys::{
        ConfigKey, NO_ENVOY, NOT_IMPLEMENTED,
        ValueKind::{Block, Port, Text, TextList, Time},
        ignored, used,
    },
    sockaddr,
};

pub(crate) const SERVER_PORT: u16 = 8300;
pub(super) const LAN_PORT: u16 = 8301;
pub(super) const WAN_PORT: u16 = 8302;

/// For `-dev`, as in Consul.
const DEV_GRPC_PORT: u16 = 8502;

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("bind_addr", Text)
        .templates()
        .flag("bind=address", "Address to bind for cluster communication. The default is 0.0.0.0."),
    used("client_addr", Text)
        .templates()
        .flag("client=addresses", "Addresses to bind for HTTP and DNS. The default is 127.0.0.1."),
    used("advertise_addr", Text).templates().flag(
        "advertise=address",
        "Address that other nodes use to reach this one. The default is -bind, or the \
         private address of the machine.",
    ),
    used("advertise_addr_wan", Text).templates().flag(
        "advertise-wan=address",
        "Address that other datacenters use to reach this node. The default is -advertise.",
    ),
    used("advertise_addr_ipv4", Text).optional_templates(),
    used("advertise_addr_ipv6", Text).optional_templates(),
    used("advertise_addr_wan_ipv4", Text).optional_templates(),
    used("advertise_addr_wan_ipv6", Text).optional_templates(),
    ignored("advertise_reconnect_timeout", Time, NOT_IMPLEMENTED),
    used("serf_lan", Text)
        .templates()
        .flag("serf-lan-bind=address", "Address to bind for the LAN pool. The default is -bind."),
    used("serf_wan", Text)
        .templates()
        .flag("serf-wan-bind=address", "Address to bind for the WAN pool. The default is -bind."),
    used("serf_lan_allowed_cidrs", TextList)
        .flag("serf-lan-allowed-cidrs=network", "Not supported: use a firewall."),
    used("serf_wan_allowed_cidrs", TextList)
        .flag("serf-wan-allowed-cidrs=network", "Not supported: use a firewall."),
    used("addresses", Block),
    used("addresses.http", Text).templates(),
    used("addresses.https", Text).templates(),
    used("addresses.remote_http", Text).templates(),
    used("addresses.remote_https", Text).templates(),
    used("addresses.serves", Text).templates(),
    used("addresses.dns", Text).templates(),
    used("addresses.grpc", Text).templates(),
    used("addresses.grpc_tls", Text).templates(),
    used("ports", Block),
    used("ports.http", Port).default_integer(8500).flag("http-port=port", "Port of the HTTP API."),
    used("ports.https", Port).flag(
        "https-port=port",
        "Port of the HTTPS API. Requires certificates (tls.https or tls.defaults) unless \
         the agent is reachable only from this machine.",
    ),
    used("ports.remote_http", Port),
    used("ports.remote_https", Port),
    used("ports.serves", Port),
    used("ports.dns", Port)
        .default_integer(8600)
        .flag("dns-port=port", "DNS port (UDP and TCP). The default is 8600; -1 disables it."),
    used("ports.server", Port)
        .default_integer(SERVER_PORT as i64)
        .flag("server-port=port", "Port for RPC and Raft."),
    used("ports.serf_lan", Port)
        .default_integer(LAN_PORT as i64)
        .flag("serf-lan-port=port", "Port of the LAN pool."),
    used("ports.serf_wan", Port)
        .default_integer(WAN_PORT as i64)
        .flag("serf-wan-port=port", "Port of the WAN pool."),
    used("ports.grpc", Port).flag(
        "grpc-port=port",
        "Port for Envoy, without TLS. The default is none, and 8502 with -dev.",
    ),
    used("ports.grpc_tls", Port).flag(
        "grpc-tls-port=port",
        "Port for Envoy, with TLS. Requires certificates (tls.grpc or tls.defaults).",
    ),
    ignored("ports.proxy_min_port", Port, NO_ENVOY),
    ignored("ports.proxy_max_port", Port, NO_ENVOY),
    used("unix_sockets", Block),
    used("unix_sockets.mode", Text),
    used("unix_sockets.user", Text),
    used("unix_sockets.group", Text),
];

/// Address to bind, and the address that others use to reach it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct AdvertisedEndpoint {
    pub bind: SocketAddr,
    pub advertise: SocketAddr,
}

impl AdvertisedEndpoint {
    /// Returns its address unless it is reachable only from this machine.
    pub(super) fn reachable_address(&self) -> Option<IpAddr> {
        [self.advertise.ip(), self.bind.ip()].into_iter().find(|ip| !ip.is_loopback())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AgentAddresses {
    /// Gossip of the LAN pool.
    pub lan: AdvertisedEndpoint,
    /// RPC and Raft (`ports.server`). Clients bind port 0.
    pub link: AdvertisedEndpoint,
    /// Where the servers of the datacenter listen (`ports.server`), on clients too.
    #[serde(skip)]
    pub server_port: u16,
    /// Gossip and RPC between datacenters; `None` on clients and if disabled.
    pub wan: Option<AdvertisedEndpoint>,
    /// What the catalog shows under the tags `lan` and `wan`, and under the tags for each IP version, such as `wan_ipv6`.
    #[serde(skip)]
    pub tagged: BTreeMap<String, IpAddr>,
    pub http: Vec<ListenAddress>,
    pub https: Vec<ListenAddress>,
    /// The HTTP API again, with keys, transactions and sessions of `http_config.remote_datacenter`.
    pub remote_http: Vec<ListenAddress>,
    pub remote_https: Vec<ListenAddress>,
    /// Only the health URL for outside load balancers.
    pub serves: Vec<ListenAddress>,
    /// For Envoy.
    pub grpc: Vec<ListenAddress>,
    pub grpc_tls: Vec<ListenAddress>,
    pub dns: Vec<SocketAddr>,
    /// Permissions of Unix sockets.
    pub unix: UnixSockets,
}

impl AgentAddresses {
    /// Returns whether RPC and gossip are reachable only from this machine.
    pub fn are_loopback_only(&self) -> bool {
        self.endpoints().all(|endpoint| endpoint.reachable_address().is_none())
    }

    /// Returns all listeners of the HTTP API without TLS.
    pub fn plain_http(&self) -> impl Iterator<Item = &ListenAddress> {
        self.http.iter().chain(&self.remote_http)
    }

    /// Returns all listeners of the HTTP API with TLS.
    pub fn tls_http(&self) -> impl Iterator<Item = &ListenAddress> {
        self.https.iter().chain(&self.remote_https)
    }

    pub fn all_http(&self) -> impl Iterator<Item = &ListenAddress> {
        self.plain_http().chain(self.tls_http())
    }

    /// Returns the endpoints of RPC and gossip, without those of further segments.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = AdvertisedEndpoint> {
        [Some(self.lan), Some(self.link), self.wan].into_iter().flatten()
    }
}

/// Permissions of Unix sockets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct UnixSockets {
    pub mode: Option<u32>,
    /// Name or numeric ID.
    pub user: Option<String>,
    /// Name or numeric ID.
    pub group: Option<String>,
}

/// Address of an HTTP listener.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum ListenAddress {
    #[display("{_0}")]
    Tcp(SocketAddr),
    #[display("unix://{}", _0.display())]
    Unix(PathBuf),
}

impl ListenAddress {
    /// `None` for Unix sockets.
    pub fn tcp(&self) -> Option<SocketAddr> {
        if let Self::Tcp(addr) = self { Some(*addr) } else { None }
    }

    /// `None` for Unix sockets.
    pub fn ip(&self) -> Option<IpAddr> {
        self.tcp().map(|addr| addr.ip())
    }

    /// `None` for TCP addresses.
    pub fn socket_file(&self) -> Option<&PathBuf> {
        if let Self::Unix(path) = self { Some(path) } else { None }
    }
}

impl Serialize for ListenAddress {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'a> ConfigBuilder<'a> {
    pub(super) fn addresses(&mut self) -> Option<AgentAddresses> {
        self.reject_allowed_cidrs();
        let bind = self.bind_addr()?;
        let advertise = self.advertise("advertise_addr", bind);
        let advertise_wan = match self.text("advertise_addr_wan") {
            None => advertise,
            Some(_) => self.advertise("advertise_addr_wan", bind),
        };
        let lan = self.pool_addr("serf_lan").unwrap_or(bind);
        let wan = self.pool_addr("serf_wan").unwrap_or(bind);
        let lan_port = self.required_port("ports.serf_lan", LAN_PORT);
        let server_port = self.required_port("ports.server", SERVER_PORT);
        let wan_port = self.port("ports.serf_wan");
        let advertise = advertise?;
        let advertise_wan = advertise_wan?;
        let link_port = if self.role == NodeRole::Server { server_port } else { 0 };
        let http_port = self.port("ports.http");
        let https_port = self.port("ports.https");
        let dns_port = self.port("ports.dns");
        let is_default = self.dev && self.value("ports.grpc").is_none();
        let grpc_port = if is_default { Some(DEV_GRPC_PORT) } else { self.port("ports.grpc") };
        let addresses = AgentAddresses {
            lan: endpoint(lan, advertise, lan_port),
            link: endpoint(bind, advertise, link_port),
            server_port,
            wan: wan_port
                .filter(|_| self.role == NodeRole::Server)
                .map(|port| endpoint(wan, advertise_wan, port)),
            tagged: self.tagged_addresses(advertise, advertise_wan),
            http: self.listeners("addresses.http", http_port),
            https: self.listeners("addresses.https", https_port),
            remote_http: self
                .further_listeners("addresses.remote_http", self.port("ports.remote_http")),
            remote_https: self
                .further_listeners("addresses.remote_https", self.port("ports.remote_https")),
            serves: self.further_listeners("addresses.serves", self.port("ports.serves")),
            grpc: self.further_listeners("addresses.grpc", grpc_port),
            grpc_tls: self.further_listeners("addresses.grpc_tls", self.port("ports.grpc_tls")),
            dns: self.dns_listeners(dns_port),
            unix: self.unix_sockets(),
        };
        self.check_port_conflicts(&addresses);
        Some(addresses)
    }

    fn reject_allowed_cidrs(&mut self) {
        for path in ["serf_lan_allowed_cidrs", "serf_wan_allowed_cidrs"] {
            if !self.texts(path).is_empty() {
                let location = self.location(path);
                self.add_rule_violation(format!(
                    "{location}: {path} is not supported, so all networks would be allowed: restrict \
                     the ports of the agent with a firewall, and remove the setting"
                ));
            }
        }
    }

    fn bind_addr(&mut self) -> Option<IpAddr> {
        match self.optional_text("bind_addr") {
            Some(text) if text.trim().is_empty() => {
                self.add_rule_violation("bind_addr cannot be empty");
                None
            }
            Some(text) => self.ip("bind_addr", text),
            None if self.dev => Some(Ipv4Addr::LOCALHOST.into()),
            None => Some(Ipv4Addr::UNSPECIFIED.into()),
        }
    }

    fn pool_addr(&mut self, path: &str) -> Option<IpAddr> {
        self.ip(path, self.text(path)?)
    }

    fn advertise(&mut self, path: &str, bind: IpAddr) -> Option<IpAddr> {
        if let Some(text) = self.text(path) {
            let addr = self.ip(path, text)?;
            if addr.is_unspecified() {
                let name = if path == "advertise_addr" { "Advertise" } else { "Advertise WAN" };
                self.add_rule_violation(format!("{name} address cannot be 0.0.0.0, :: or [::]"));
                return None;
            }
            return Some(addr);
        }
        if !bind.is_unspecified() {
            return Some(bind);
        }
        let (kind, found) = match bind {
            IpAddr::V4(_) => ("private IPv4", self.host.private_v4()),
            IpAddr::V6(_) => ("public IPv6", self.host.global_v6()),
        };
        match found.as_slice() {
            [] => {
                self.add_rule_violation(format!(
                    "No {kind} address found: configure one with 'bind' and/or 'advertise'"
                ));
                None
            }
            [only] => Some(*only),
            [first, ..] => {
                self.warn(format!(
                    "Multiple {kind} addresses found; {first} is advertised. Configure one with \
                     'bind' and/or 'advertise' to be sure"
                ));
                Some(*first)
            }
        }
    }

    fn tagged_addresses(&mut self, lan: IpAddr, wan: IpAddr) -> BTreeMap<String, IpAddr> {
        let mut tagged = BTreeMap::new();
        for (tag, key, main) in [("lan", "advertise_addr", lan), ("wan", "advertise_addr_wan", wan)]
        {
            tagged.insert(tag.to_owned(), main);
            for (family, is_ipv4) in [("ipv4", true), ("ipv6", false)] {
                let configured = self.family_address(&format!("{key}_{family}"), is_ipv4);
                let address = configured.or((main.is_ipv4() == is_ipv4).then_some(main));
                tagged.extend(address.map(|address| (format!("{tag}_{family}"), address)));
            }
        }
        tagged
    }

    /// An invalid value is only a warning, because one file may serve machines with and without such an address.
    fn family_address(&mut self, path: &str, is_ipv4: bool) -> Option<IpAddr> {
        let text = self.text(path)?;
        let evaluated = sockaddr::evaluate(text, &self.host.addresses);
        let address = evaluated.as_deref().ok().and_then(parse_ip);
        let address = address.filter(|ip| ip.is_ipv4() == is_ipv4 && !ip.is_unspecified());
        if address.is_none() {
            let family = if is_ipv4 { "IPv4" } else { "IPv6" };
            let reason = match evaluated {
                Ok(result) if result.trim().is_empty() => {
                    format!("no interface of this machine matches {text:?}")
                }
                Ok(_) => format!("replace {text:?} by an {family} address of this node"),
                Err(reason) => format!("{text:?} yields no address: {reason}"),
            };
            self.warn(format!("{path} is ignored: {reason}"));
        }
        address
    }

    fn ip(&mut self, path: &str, text: &str) -> Option<IpAddr> {
        if let Some(addr) = parse_ip(text) {
            return Some(addr);
        }
        self.add_bad_value(path, "an IP address", format!("{text:?}"));
        None
    }

    fn required_port(&mut self, path: &str, default: u16) -> u16 {
        self.port(path).unwrap_or_else(|| {
            self.add_rule_violation(format!("{path} must be a valid port from 1 to 65535"));
            default
        })
    }

    /// Returns the addresses of a listener, separated by spaces, and the setting that they are from.
    fn client_addrs(&self, path: &'static str) -> (&'static str, &'a str) {
        let configured = [path, "client_addr"].map(|path| (path, self.text(path).unwrap_or("")));
        let found = configured.into_iter().find(|(_, text)| !text.trim().is_empty());
        found.unwrap_or(("client_addr", "127.0.0.1"))
    }

    fn listeners(&mut self, path: &'static str, port: Option<u16>) -> Vec<ListenAddress> {
        let (path, texts) = self.client_addrs(path);
        let Some(port) = port else { return Vec::new() };
        let listeners =
            texts.split_whitespace().filter_map(|text| match text.strip_prefix("unix://") {
                Some(socket) => Some(ListenAddress::Unix(PathBuf::from(socket))),
                None => self.ip(path, text).map(|ip| ListenAddress::Tcp(SocketAddr::new(ip, port))),
            });
        listeners.collect()
    }

    /// A socket file in `client_addr` is that of the HTTP API.
    fn further_listeners(&mut self, path: &'static str, port: Option<u16>) -> Vec<ListenAddress> {
        let is_own = self.client_addrs(path).0 == path;
        let mut listeners = self.listeners(path, port);
        listeners.retain(|listener| is_own || listener.ip().is_some());
        listeners
    }

    fn dns_listeners(&mut self, port: Option<u16>) -> Vec<SocketAddr> {
        let (path, texts) = self.client_addrs("addresses.dns");
        let Some(port) = port else { return Vec::new() };
        let texts = texts.split_whitespace();
        texts
            .filter(|text| path != "client_addr" || !text.starts_with("unix://"))
            .filter_map(|text| self.ip(path, text).map(|ip| SocketAddr::new(ip, port)))
            .collect()
    }

    fn unix_sockets(&mut self) -> UnixSockets {
        let owner = |path: &str| self.text(path).map(str::to_owned);
        let user = owner("unix_sockets.user");
        let group = owner("unix_sockets.group");
        let mode = self.parse("unix_sockets.mode", |text| {
            let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
            mode.ok_or("an octal mode such as \"0660\"")
        });
        UnixSockets { mode, user, group }
    }

    /// Checks that listeners of the same transport protocol do not conflict.
    fn check_port_conflicts(&mut self, addresses: &AgentAddresses) {
        let dns: Vec<_> = addresses.dns.iter().map(|addr| ("ports.dns", *addr)).collect();
        let mut udp = vec![("ports.serf_lan", addresses.lan.bind)];
        if addresses.link.bind.port() > 0 {
            udp.push(("ports.server", addresses.link.bind));
        }
        udp.extend(addresses.wan.map(|wan| ("ports.serf_wan", wan.bind)));
        udp.extend(self.segment_listeners(addresses).into_iter().map(|addr| ("segments", addr)));
        udp.extend(&dns);
        let mut all_tcp = Vec::new();
        for (name, listeners) in [
            ("ports.http", &addresses.http),
            ("ports.https", &addresses.https),
            ("ports.remote_http", &addresses.remote_http),
            ("ports.remote_https", &addresses.remote_https),
            ("ports.serves", &addresses.serves),
        ] {
            all_tcp.extend(listeners.iter().filter_map(|listener| Some((name, listener.tcp()?))));
        }
        all_tcp.extend(dns);
        for listeners in [udp, all_tcp] {
            let mut used: BTreeMap<u16, (&str, IpAddr)> = BTreeMap::new();
            for (name, addr) in listeners {
                let overlaps = |ip: &IpAddr| {
                    *ip == addr.ip() || ip.is_unspecified() || addr.ip().is_unspecified()
                };
                match used.get(&addr.port()) {
                    Some((other, ip)) if *other != name && overlaps(ip) => self.add_rule_violation(
                        format!("{name}: address {addr} already configured for {other}"),
                    ),
                    _ => {
                        used.insert(addr.port(), (name, addr.ip()));
                    }
                }
            }
        }
    }
}

fn parse_ip(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text).parse().ok()
}

fn endpoint(bind: IpAddr, advertise: IpAddr, port: u16) -> AdvertisedEndpoint {
    AdvertisedEndpoint {
        bind: SocketAddr::new(bind, port),
        advertise: SocketAddr::new(advertise, port),
    }
}
