//! The settings with which a proxy runs: its registration, completed by its [defaults](crate::defaults).

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use api::{
    config_entry::effects::PROXY_KEYS, json_record::timeout::NO_TIMEOUT, protocol::Protocol,
};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use tracing::warn;

use crate::{
    instance::HostPort,
    records::own_or_any,
    registration::{AccessLogSettings, NamedAddresses, PathDefinition, Registration},
    tolerant::{decode, milliseconds, number},
    upstream::parse_ip,
};

#[derive(Debug, PartialEq)]
pub struct ProxySettings {
    /// As registered. The other fields include the defaults.
    pub registration: Registration,
    pub options: ProxyOptions,
    pub is_transparent: bool,
    pub access_logs: AccessLogSettings,
    pub(crate) paths: Vec<PathDefinition>,
}

/// The keys of `Proxy.Config` that have an effect ([`PROXY_KEYS`]). Texts that are missing or invalid are
/// empty, and numbers 0.
#[derive(Debug, Default, PartialEq, Deserialize)]
pub struct ProxyOptions {
    #[serde(deserialize_with = "protocol")]
    pub protocol: Protocol,
    bind_address: String,
    bind_port: u16,
    pub balance_inbound_connections: String,
    pub max_inbound_connections: u64,
    pub max_request_headers_kb: u64,

    /// For the connections of a gateway to the next hop.
    #[serde(rename = "connect_timeout_ms", deserialize_with = "timeout")]
    pub connect_timeout: Option<Duration>,
    #[serde(rename = "handshake_timeout_ms", deserialize_with = "timeout")]
    pub handshake_timeout: Option<Duration>,
    #[serde(rename = "local_connect_timeout_ms", deserialize_with = "timeout")]
    pub local_connect_timeout: Option<Duration>,
    #[serde(rename = "local_idle_timeout_ms", deserialize_with = "optional_timeout")]
    pub local_idle_timeout: Option<Duration>,
    #[serde(rename = "local_request_timeout_ms", deserialize_with = "optional_timeout")]
    pub local_request_timeout: Option<Duration>,

    envoy_gateway_bind_addresses: Option<NamedAddresses>,
    envoy_gateway_bind_tagged_addresses: Value,
    envoy_gateway_no_default_bind: Value,
    // Older names of the three keys above.
    envoy_mesh_gateway_bind_addresses: Option<NamedAddresses>,
    envoy_mesh_gateway_bind_tagged_addresses: Value,
    envoy_mesh_gateway_no_default_bind: Value,

    pub envoy_prometheus_bind_addr: String,
    pub envoy_ready_bind_addr: String,
    pub envoy_stats_bind_addr: String,
    pub envoy_stats_flush_interval: String,
    pub envoy_stats_tags: Vec<String>,
    pub envoy_statsd_url: String,
    pub envoy_dogstatsd_url: String,
    /// JSON in a string. The bootstrap file reports any other type, instead of ignoring it.
    pub envoy_extra_static_clusters_json: Value,
    /// Like `envoy_extra_static_clusters_json`.
    pub envoy_tracing_json: Value,
}

/// Where a sidecar finds its service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocalTarget {
    Tcp(HostPort),
    Socket(String),
    /// The service only calls others. Its sidecar still listens, for its health check.
    None,
}

/// A path of a service that is served without TLS and intentions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExposedPath {
    pub path: String,
    pub target: HostPort,
    pub is_http2: bool,
}

impl ProxySettings {
    /// Returns where the proxy listens if it is registered with `port`; `None` if that is 0 and there is
    /// no `bind_port`.
    pub fn bind_addr(&self, port: u16) -> Option<SocketAddr> {
        let port = [self.options.bind_port, port].into_iter().find(|port| *port != 0)?;
        if let Some(ip) = parse_ip(&self.options.bind_address) {
            return Some(SocketAddr::new(ip, port));
        }
        Some(match self.registration.address.parse() {
            Ok(ip) => own_or_any(SocketAddr::new(ip, port)),
            Err(_) => (Ipv4Addr::UNSPECIFIED, port).into(),
        })
    }

    /// Returns where the proxy accepts mutual TLS. A proxy without an IP address has that of its node, so it
    /// listens for both IPv4 and IPv6.
    pub fn mesh_addr(&self) -> Option<SocketAddr> {
        let addr = self.bind_addr(self.registration.port)?;
        let given = [&self.options.bind_address, &self.registration.address];
        let is_ipv4 = given.into_iter().any(|ip| ip.parse::<Ipv4Addr>().is_ok());
        let any = Ipv6Addr::UNSPECIFIED;
        let is_dual = addr.ip().is_unspecified() && !is_ipv4 && UdpSocket::bind((any, 0)).is_ok();
        Some(if is_dual { (any, addr.port()).into() } else { addr })
    }

    pub fn local_target(&self) -> LocalTarget {
        let proxy = &self.registration.proxy;
        if proxy.local_service_socket_path.is_empty() {
            self.local_addr(proxy.local_service_port).map_or(LocalTarget::None, LocalTarget::Tcp)
        } else {
            LocalTarget::Socket(proxy.local_service_socket_path.clone())
        }
    }

    /// Returns the exposed paths of a sidecar, by the address of their listener.
    pub fn exposed_paths(&self) -> BTreeMap<SocketAddr, Vec<ExposedPath>> {
        let mut listeners = BTreeMap::<_, Vec<_>>::new();
        for definition in self.paths.iter().filter(|path| path.listener_port != 0) {
            let Some(proxy_addr) = self.bind_addr(self.registration.port) else { break };
            let Some(target) = self.local_addr(definition.local_path_port) else { continue };
            let path = if definition.path.is_empty() { "/" } else { &definition.path };
            let is_http2 = definition.protocol == "http2";
            let exposed = ExposedPath { path: path.to_owned(), target, is_http2 };
            let addr = SocketAddr::new(proxy_addr.ip(), definition.listener_port);
            if addr == proxy_addr {
                warn!(%addr, path.path = path, "path not exposed: its ListenerPort is the port of the proxy");
                continue;
            }
            listeners.entry(addr).or_default().push(exposed);
        }
        listeners
    }

    /// Returns a port of the service of a sidecar; `None` for port 0.
    fn local_addr(&self, port: u16) -> Option<HostPort> {
        let host = match self.registration.proxy.local_service_address.as_str() {
            "" => "127.0.0.1",
            host => host,
        };
        (port != 0).then(|| HostPort { host: host.to_owned(), port })
    }
}

impl ProxyOptions {
    /// Unlike other names, these keys have only one spelling: writers are warned that others have no effect.
    pub(crate) fn parse(mut config: Map<String, Value>) -> Self {
        config.retain(|key, _| PROXY_KEYS.contains(&key.as_str()));
        decode(&config.into())
    }

    /// Returns the addresses on which a gateway listens in addition to its registered one.
    pub fn gateway_bind_addresses(&self) -> Option<&NamedAddresses> {
        self.envoy_gateway_bind_addresses
            .as_ref()
            .or(self.envoy_mesh_gateway_bind_addresses.as_ref())
    }

    pub fn gateway_binds_tagged_addresses(&self) -> bool {
        is_on(
            &self.envoy_gateway_bind_tagged_addresses,
            &self.envoy_mesh_gateway_bind_tagged_addresses,
        )
    }

    pub fn gateway_binds_registered_address(&self) -> bool {
        !is_on(&self.envoy_gateway_no_default_bind, &self.envoy_mesh_gateway_no_default_bind)
    }
}

/// Reads a switch that also has an older name. The current name wins, even if it turns the switch off.
fn is_on(current: &Value, older: &Value) -> bool {
    let value = if current.is_null() { older } else { current };
    *value == true || *value == "true"
}

fn protocol<'de, D: Deserializer<'de>>(setting: D) -> Result<Protocol, D::Error> {
    Ok(Protocol::parse(&String::deserialize(setting)?).unwrap_or_default())
}

fn timeout<'de, D: Deserializer<'de>>(setting: D) -> Result<Option<Duration>, D::Error> {
    u64::deserialize(setting).map(milliseconds)
}

/// Decodes a timeout that 0 or less turns off ([`NO_TIMEOUT`]).
fn optional_timeout<'de, D: Deserializer<'de>>(setting: D) -> Result<Option<Duration>, D::Error> {
    let value = Value::deserialize(setting)?;
    Ok(match value.as_f64().or_else(|| value.as_str()?.parse().ok()) {
        None => None,
        Some(count) if count > 0.0 => milliseconds(number(&value)),
        Some(_) => Some(NO_TIMEOUT),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn options(config: Value) -> ProxyOptions {
        ProxyOptions::parse(serde_json::from_value(config).unwrap())
    }

    #[test]
    fn each_key_with_an_effect_has_a_field() {
        for key in PROXY_KEYS {
            let samples = [json!("7"), json!("http"), json!(["a=b"])];
            let is_read = |value: &Value| options(json!({ key: value })) != ProxyOptions::default();
            assert!(samples.iter().any(is_read), "{key}");
        }
    }

    #[test]
    fn keys_in_another_spelling_have_no_effect() {
        let config = json!({ "Protocol": "http", "BindPort": 1, "bindaddress": "::1" });
        assert_eq!(options(config), ProxyOptions::default());
    }

    #[test]
    fn zero_turns_the_timeout_of_requests_off_but_is_the_default_for_connecting() {
        let timeouts = |value: Value| {
            let found =
                options(json!({ "local_request_timeout_ms": value, "connect_timeout_ms": value }));
            (found.local_request_timeout, found.connect_timeout)
        };
        let five = Some(Duration::from_millis(5));
        assert_eq!([json!(5), json!("5")].map(timeouts), [(five, five); 2]);
        assert_eq!([json!(0), json!("-1")].map(timeouts), [(Some(NO_TIMEOUT), None); 2]);
        assert_eq!([json!(0.5), json!("5s"), json!([])].map(timeouts), [(None, None); 3]);
    }

    #[test]
    fn the_current_name_of_a_switch_overrides_the_older_one() {
        let mut config = json!({ "envoy_mesh_gateway_no_default_bind": "true" });
        assert!(!options(config.clone()).gateway_binds_registered_address());
        config["envoy_gateway_no_default_bind"] = false.into();
        assert!(options(config).gateway_binds_registered_address());
    }
}
