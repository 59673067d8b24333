//! What a sidecar proxy listens on and connects to, from its registration or from flags.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use api::gateway_mode::GatewayMode;
use discovery::{
    instance::HostPort,
    settings::{ExposedPath, LocalTarget, ProxySettings},
    upstream::{Upstream, UpstreamName, UpstreamOptions},
};
use tracing::warn;

use crate::inbound::HANDSHAKE_TIMEOUT;

/// Default time to connect to the local service. It allows for one lost packet.
const LOCAL_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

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
    pub(super) target: LocalTarget,
    pub(super) exposed: BTreeMap<SocketAddr, Vec<ExposedPath>>,
    pub(super) handshake_timeout: Duration,
    pub(super) connect_timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpstreamListener {
    pub(super) addr: SocketAddr,
    pub(super) name: UpstreamName,
    pub(super) options: UpstreamOptions,
    pub(super) gateway_mode: Option<GatewayMode>,
}

impl SidecarPlan {
    /// Leaves out, with a warning, what the built-in proxy cannot do.
    pub(super) fn from_settings(settings: &ProxySettings) -> Self {
        let proxy = &settings.registration.proxy;
        let options = &settings.options;
        let public = settings.mesh_addr().map(|addr| PublicListener {
            addr,
            target: settings.local_target(),
            exposed: settings.exposed_paths(),
            handshake_timeout: options.handshake_timeout.unwrap_or(HANDSHAKE_TIMEOUT),
            connect_timeout: options.local_connect_timeout.unwrap_or(LOCAL_CONNECT_TIMEOUT),
        });
        if public.is_none() {
            warn!("not accepting inbound connections: the registration has no Port");
        }
        let upstreams = proxy.upstreams.iter().filter_map(|upstream| {
            let name = &upstream.destination_name;
            let listener = UpstreamListener::from_registration(upstream);
            listener.inspect_err(|reason| warn!(upstream = name, reason, "upstream ignored")).ok()
        });
        Self {
            service: proxy.destination_service_name.clone(),
            public,
            upstreams: upstreams.collect(),
            gateway_mode: proxy.layer.gateway_mode,
        }
    }
}

impl PublicListener {
    pub fn new(addr: SocketAddr, service_addr: HostPort) -> Self {
        Self {
            addr,
            target: LocalTarget::Tcp(service_addr),
            exposed: BTreeMap::new(),
            handshake_timeout: HANDSHAKE_TIMEOUT,
            connect_timeout: LOCAL_CONNECT_TIMEOUT,
        }
    }
}

impl UpstreamListener {
    /// As in Consul, `NAME.query` is a prepared query, and `NAME.service` the same as `NAME`.
    pub fn new(name: &str, addr: SocketAddr) -> Self {
        let query = name.strip_suffix(".query");
        let name = query.or(name.strip_suffix(".service")).unwrap_or(name).to_owned();
        let name = UpstreamName { name, is_query: query.is_some(), dc: None };
        Self { addr, name, options: UpstreamOptions::default(), gateway_mode: None }
    }

    fn from_registration(upstream: &Upstream) -> Result<Self, &'static str> {
        Ok(Self {
            addr: upstream.bind_addr()?,
            name: upstream.name()?,
            options: upstream.config.clone(),
            gateway_mode: upstream.gateway_mode,
        })
    }
}

#[cfg(test)]
mod tests {
    use discovery::{defaults::Defaults, registration::Registration};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_registration_sets_listeners_timeouts_and_modes() {
        let registration = Registration::parse(&json!({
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
        let plan = SidecarPlan::from_settings(&Defaults::default().apply(&registration));
        let service_addr = HostPort { host: "127.0.0.1".to_owned(), port: 80 };
        let public = PublicListener {
            connect_timeout: Duration::from_millis(50),
            ..PublicListener::new("127.0.0.9:21001".parse().unwrap(), service_addr)
        };
        assert_eq!((&*plan.service, plan.public), ("web", Some(public)));
        assert_eq!(plan.gateway_mode, Some(GatewayMode::Local));
        let [db, near] = &plan.upstreams[..] else { panic!("{:?}", plan.upstreams) };
        assert_eq!(db.name, UpstreamListener::new("db.service", db.addr).name);
        assert_eq!([db.addr.to_string(), near.addr.to_string()], ["127.0.0.1:1", "[::1]:2"]);
        assert!(near.name.is_query && near.name.dc == "dc2".parse().ok());
    }
}
