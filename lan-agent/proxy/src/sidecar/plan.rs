//! What a sidecar proxy listens on and connects to, from its registration or from flags.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use serde_json::Value;
use tracing::warn;

use crate::{
    defaults::gateway_mode,
    inbound::HANDSHAKE_TIMEOUT,
    instance::{HostPort, Scope, Subject},
    pool::CONNECT_TIMEOUT,
    records::{list, number, port, registered_addr, text},
    routing::GatewayMode,
};

/// Default time to connect to the local service. It allows for one lost packet.
const LOCAL_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest timeout in a registration.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarPlan {
    /// The identity of the proxy.
    pub service: String,
    /// `None` for a service that only calls others.
    pub public: Option<PublicListener>,
    pub upstreams: Vec<UpstreamListener>,
    /// For upstreams without a mode of their own; `None`: as in configuration entries.
    pub gateway_mode: Option<GatewayMode>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicListener {
    pub(super) addr: SocketAddr,
    pub(super) service_addr: HostPort,
    pub(super) handshake_timeout: Duration,
    pub(super) connect_timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UpstreamListener {
    pub(crate) addr: SocketAddr,
    pub(crate) name: String,
    pub(super) subject: Subject,
    pub(crate) scope: Scope,
    pub(super) gateway_mode: Option<GatewayMode>,
    pub(super) connect_timeout: Duration,
}

impl SidecarPlan {
    /// Leaves out, with a warning, what the built-in proxy cannot do.
    pub(super) fn from_registration(registration: &Value) -> Self {
        let proxy = &registration["Proxy"];
        let config = &proxy["Config"];
        let public = registered_addr(registration).zip(port(&proxy["LocalServicePort"]));
        let public = public.map(|(addr, port)| {
            let host = text(&proxy["LocalServiceAddress"]).unwrap_or("127.0.0.1").to_owned();
            PublicListener {
                addr,
                service_addr: HostPort { host, port },
                handshake_timeout: timeout(&config["handshake_timeout_ms"], HANDSHAKE_TIMEOUT),
                connect_timeout: timeout(
                    &config["local_connect_timeout_ms"],
                    LOCAL_CONNECT_TIMEOUT,
                ),
            }
        });
        if public.is_none() {
            warn!("not accepting inbound connections: the registration has no LocalServicePort");
        }
        let upstreams = list(&proxy["Upstreams"]).iter().filter_map(|upstream| {
            let name = text(&upstream["DestinationName"])?;
            let listener = UpstreamListener::from_registration(name, upstream);
            listener.inspect_err(|reason| warn!(upstream = name, reason, "upstream ignored")).ok()
        });
        Self {
            service: text(&proxy["DestinationServiceName"]).unwrap_or_default().to_owned(),
            public,
            upstreams: upstreams.collect(),
            gateway_mode: gateway_mode(proxy),
        }
    }
}

impl PublicListener {
    pub fn new(addr: SocketAddr, service_addr: HostPort) -> Self {
        let (handshake_timeout, connect_timeout) = (HANDSHAKE_TIMEOUT, LOCAL_CONNECT_TIMEOUT);
        Self { addr, service_addr, handshake_timeout, connect_timeout }
    }
}

impl UpstreamListener {
    /// As in Consul, `NAME.query` is a prepared query, and `NAME.service` the same as `NAME`.
    pub fn new(name: &str, addr: SocketAddr) -> Self {
        let (name, subject) = match name.strip_suffix(".query") {
            Some(query) => (query, Subject::PreparedQuery),
            None => (name.strip_suffix(".service").unwrap_or(name), Subject::Mesh),
        };
        let (name, scope, connect_timeout) = (name.to_owned(), Scope::Nearest, CONNECT_TIMEOUT);
        Self { addr, name, subject, scope, gateway_mode: None, connect_timeout }
    }

    fn from_registration(name: &str, upstream: &Value) -> Result<Self, &'static str> {
        if text(&upstream["DestinationPeer"]).is_some() {
            return Err("cluster peers are not supported");
        }
        let port = port(&upstream["LocalBindPort"]).ok_or("it has no LocalBindPort")?;
        let ip = match text(&upstream["LocalBindAddress"]) {
            None | Some("localhost") => Ipv4Addr::LOCALHOST.into(),
            Some(ip) => ip.parse().map_err(|_| "its LocalBindAddress is no IP address")?,
        };
        let is_query = upstream["DestinationType"] == "prepared_query";
        let dc = text(&upstream["Datacenter"]);
        Ok(Self {
            addr: SocketAddr::new(ip, port),
            name: name.to_owned(),
            subject: if is_query { Subject::PreparedQuery } else { Subject::Mesh },
            scope: dc.map_or(Scope::Nearest, |dc| Scope::Datacenter(dc.to_owned())),
            gateway_mode: gateway_mode(upstream),
            connect_timeout: timeout(&upstream["Config"]["connect_timeout_ms"], CONNECT_TIMEOUT),
        })
    }
}

fn timeout(milliseconds: &Value, default: Duration) -> Duration {
    number(milliseconds).map_or(default, Duration::from_millis).min(TIMEOUT_MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_registration_sets_listeners_timeouts_and_modes() {
        let plan = SidecarPlan::from_registration(&json!({
            "Address": "127.0.0.9", "Port": 21000,
            "Proxy": {
                "DestinationServiceName": "web", "LocalServicePort": 80,
                "MeshGateway": { "Mode": "local" },
                "Config": { "bind_port": "21001", "local_connect_timeout_ms": 50 },
                "Upstreams": [
                    { "DestinationName": "db", "LocalBindPort": 1, "MeshGateway": {} },
                    { "DestinationName": "socket", "LocalBindSocketPath": "/run/db" },
                    { "DestinationName": "peer", "DestinationPeer": "a", "LocalBindPort": 3 },
                    {
                        "DestinationName": "near", "DestinationType": "prepared_query",
                        "Datacenter": "dc2", "LocalBindAddress": "::1", "LocalBindPort": 2,
                        "MeshGateway": { "Mode": "none" }, "Config": { "connect_timeout_ms": 70 },
                    },
                ],
            },
        }));
        let service_addr = HostPort { host: "127.0.0.1".to_owned(), port: 80 };
        let public = PublicListener {
            connect_timeout: Duration::from_millis(50),
            ..PublicListener::new("127.0.0.9:21001".parse().unwrap(), service_addr)
        };
        let query = UpstreamListener {
            scope: Scope::Datacenter("dc2".to_owned()),
            gateway_mode: Some(GatewayMode::None),
            connect_timeout: Duration::from_millis(70),
            ..UpstreamListener::new("near.query", "[::1]:2".parse().unwrap())
        };
        let expected = SidecarPlan {
            service: "web".to_owned(),
            public: Some(public),
            upstreams: vec![UpstreamListener::new("db", "127.0.0.1:1".parse().unwrap()), query],
            gateway_mode: Some(GatewayMode::Local),
        };
        assert_eq!(plan, expected);
    }
}
