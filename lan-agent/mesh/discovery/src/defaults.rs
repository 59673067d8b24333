//! The settings of a proxy in the `service-defaults` of its service and in `proxy-defaults`, and how
//! they combine with those of its registration. The most specific setting wins.

use api::{
    catalog::CONNECT_PROXY,
    config_entry::{GLOBAL, MESH, PROXY_DEFAULTS, SERVICE_DEFAULTS, mesh::MeshSettings},
    gateway_mode::GatewayMode,
};
use serde::Deserialize;
use serde_json::{Map, Value};
use topology::letter_case::is_same_name;
use tracing::error;

use crate::{
    query::AgentApi,
    records::watch_entry,
    registration::{PathDefinition, Registration, SettingsLayer},
    settings::{ProxyOptions, ProxySettings},
    tolerant::{decode, field, gateway_mode, is_set},
    upstream::{UpstreamOptions, UpstreamSettings},
    watch::Watched,
};

/// The keys of `Config` that `service-defaults` have as fields. There, 0 is the same as a missing field.
const SERVICE_KEYS: [&str; 6] = [
    "balance_inbound_connections",
    "local_connect_timeout_ms",
    "local_request_timeout_ms",
    "max_inbound_connections",
    "max_request_headers_kb",
    "protocol",
];

/// The keys of `proxy-defaults` that do not apply to gateways.
const SIDECAR_KEYS: [&str; 2] = ["bind_address", "bind_port"];

/// An entry that is missing is the same as one without fields.
#[derive(Debug, Default, PartialEq)]
pub struct Defaults {
    pub service: ServiceDefaults,
    pub global: SettingsLayer,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
pub struct ServiceDefaults {
    #[serde(rename = ".layer")]
    pub layer: SettingsLayer,
    pub upstream_config: UpstreamConfig,
}

/// The settings that a service has for the services that it calls.
#[derive(Debug, Default, PartialEq, Deserialize)]
pub struct UpstreamConfig {
    pub overrides: Vec<UpstreamDefaults>,
    pub defaults: UpstreamDefaults,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
pub struct UpstreamDefaults {
    /// The upstream that an override applies to.
    name: String,
    #[serde(rename = "mesh_gateway", deserialize_with = "gateway_mode")]
    gateway_mode: Option<GatewayMode>,
    #[serde(rename = ".options")]
    pub options: UpstreamOptions,
}

impl Defaults {
    /// Reads a `service-defaults` and a `proxy-defaults` entry. Each is `null` if it is missing.
    pub fn parse(service: &Value, global: &Value) -> Self {
        Self { service: decode(service), global: SettingsLayer::parse(global) }
    }

    pub fn watch(agent: &AgentApi, service: &str) -> Watched<Self> {
        let mut service = watch_entry(agent, SERVICE_DEFAULTS, service);
        let mut global = watch_entry(agent, PROXY_DEFAULTS, GLOBAL);
        Watched::computed(|publisher| async move {
            loop {
                let service_entry = service.latest().await;
                let global_entry = global.latest().await;
                publisher.set_if_different(Self::parse(&service_entry, &global_entry));
                tokio::select! {
                    () = service.changed() => {}
                    () = global.changed() => {}
                }
            }
        })
    }

    /// Completes a registration with the defaults for all that it does not set.
    pub fn apply(&self, registration: &Registration) -> ProxySettings {
        let layers = [&registration.proxy.layer, &self.service.layer, &self.global];
        let mode = layers.iter().map(|layer| layer.mode.as_str()).find(|mode| !mode.is_empty());
        let logging = layers.into_iter().find(|layer| layer.access_logs.enabled);
        // The paths that the agent has added for checks do not replace the defaults.
        let mut paths = Vec::<PathDefinition>::new();
        for layer in layers {
            if paths.iter().all(|path| path.parsed_from_check) {
                paths.extend_from_slice(&layer.expose.paths);
            }
        }
        ProxySettings {
            registration: registration.clone(),
            options: self.options(registration),
            is_transparent: mode == Some("transparent"),
            access_logs: logging.map_or(Ok(None), SettingsLayer::access_logs),
            paths,
        }
    }

    /// Completes the settings that a proxy has for the upstream `name`. `own_mode` is the mode of the
    /// upstream, or else of the proxy.
    pub fn upstream(
        &self,
        name: &str,
        own: &UpstreamOptions,
        own_mode: Option<GatewayMode>,
    ) -> UpstreamSettings {
        let UpstreamConfig { overrides, defaults } = &self.service.upstream_config;
        let named = overrides.iter().find(|upstream| is_same_name(&upstream.name, name));
        let named = named.unwrap_or(defaults);
        let modes =
            [own_mode, named.gateway_mode, defaults.gateway_mode, self.service.layer.gateway_mode];
        let mode = modes.into_iter().flatten().next();
        UpstreamSettings::merge(&[own, &named.options, &defaults.options], mode)
    }

    fn options(&self, registration: &Registration) -> ProxyOptions {
        let mut config = config_of(&self.global);
        if registration.kind != CONNECT_PROXY {
            config.retain(|key, _| !SIDECAR_KEYS.contains(&key.as_str()));
        }
        for key in SERVICE_KEYS {
            let value = field(&self.service.layer.written, key);
            if is_set(value) && *value != 0 {
                config.insert(key.to_owned(), value.clone());
            }
        }
        config.extend(config_of(&registration.proxy.layer));
        ProxyOptions::parse(config)
    }
}

/// Follows the entry `mesh`.
pub fn watch_mesh(agent: &AgentApi) -> Watched<MeshSettings> {
    watch_entry(agent, MESH, MESH).map(|entry| {
        let settings = MeshSettings::parse(entry);
        settings
            .inspect_err(|error| error!(%error, "the entry mesh is ignored: write it again"))
            .unwrap_or_default()
    })
}

/// Returns the keys of `Config` that are set.
fn config_of(layer: &SettingsLayer) -> Map<String, Value> {
    let mut config = layer.config.as_object().cloned().unwrap_or_default();
    config.retain(|_, value| is_set(value));
    config
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, UdpSocket};

    use api::protocol::Protocol;
    use serde_json::json;

    use super::*;

    fn without_defaults(registration: &Value) -> ProxySettings {
        Defaults::default().apply(&Registration::parse(registration))
    }

    #[test]
    fn the_most_specific_setting_of_an_upstream_applies() {
        let mode = |mode: &str| json!({ "Mode": mode });
        let service = json!({
            "MeshGateway": mode("local"),
            "UpstreamConfig": {
                "Defaults": { "ConnectTimeoutMs": 10, "Protocol": "grpc" },
                "Overrides": [{ "Name": "DB", "ConnectTimeoutMs": 20, "MeshGateway": mode("none") }],
            },
        });
        let defaults = Defaults::parse(&service, &Value::Null);
        let settings = |name, upstream: Value| {
            let proxy = Registration::parse(&json!({ "Proxy": { "Upstreams": [upstream] } })).proxy;
            let upstream = &proxy.upstreams[0];
            let found = defaults.upstream(name, &upstream.config, upstream.gateway_mode);
            (found.gateway_mode.unwrap(), found.connect_timeout.unwrap().as_millis())
        };
        assert_eq!(settings("api", json!({})), (GatewayMode::Local, 10));
        assert_eq!(settings("db", json!({ "MeshGateway": {} })), (GatewayMode::None, 20));
        let own =
            json!({ "MeshGateway": mode("remote"), "Config": { "connect_timeout_ms": "30" } });
        assert_eq!(settings("db", own), (GatewayMode::Remote, 30));
    }

    #[test]
    fn the_protocol_of_a_service_overrides_the_global_one() {
        let global = json!({ "Config": { "protocol": "grpc" } });
        let defaults = Defaults::parse(&json!({ "Protocol": "http" }), &global);
        let protocol = |defaults: &Defaults, own: &str| {
            let registration = json!({ "Proxy": { "Config": { "protocol": own } } });
            defaults.apply(&Registration::parse(&registration)).options.protocol
        };
        assert_eq!(protocol(&defaults, ""), Protocol::Http);
        assert_eq!(protocol(&defaults, "tcp"), Protocol::Tcp);
        assert_eq!(protocol(&Defaults::parse(&Value::Null, &global), ""), Protocol::Grpc);
    }

    #[test]
    fn paths_of_checks_do_not_replace_the_exposed_paths_of_the_defaults() {
        let expose = |port: u16, is_check: bool| json!({ "Expose": { "Paths": [{ "ListenerPort": port, "LocalPathPort": 80, "ParsedFromCheck": is_check }] } });
        let defaults = Defaults::parse(&expose(3, false), &expose(4, false));
        let ports = |is_check| {
            let registration =
                Registration::parse(&json!({ "Port": 1, "Proxy": expose(2, is_check) }));
            Vec::from_iter(
                defaults.apply(&registration).exposed_paths().keys().map(SocketAddr::port),
            )
        };
        assert_eq!(ports(true), [2, 3]);
        assert_eq!(ports(false), [2]);
    }

    #[test]
    fn a_proxy_with_the_address_of_its_node_also_listens_for_ipv6() {
        let mesh_addr = |registration| without_defaults(registration).mesh_addr().unwrap();
        let has_ipv6 = UdpSocket::bind("[::]:0").is_ok();
        let plain = json!({ "Port": 1 });
        assert_eq!(mesh_addr(&plain).is_ipv6(), has_ipv6);
        let bound = json!({ "Port": 1, "Proxy": { "Config": { "bind_address": "0.0.0.0" } } });
        assert!(mesh_addr(&bound).is_ipv4());
        let local = json!({ "Port": 1, "Proxy": { "Config": { "bind_address": "localhost" } } });
        assert_eq!(mesh_addr(&local).to_string(), "127.0.0.1:1");
    }

    #[test]
    fn an_exposed_path_does_not_take_the_port_of_the_mesh() {
        let paths = [1, 2].map(|port| json!({ "ListenerPort": port, "LocalPathPort": 80 }));
        let settings =
            without_defaults(&json!({ "Port": 1, "Proxy": { "Expose": { "Paths": paths } } }));
        assert_eq!(Vec::from_iter(settings.exposed_paths().keys().map(SocketAddr::port)), [2]);
    }

    #[test]
    fn a_proxy_without_a_local_address_listens_on_all_addresses() {
        let addr = |host| without_defaults(&json!({ "Address": host })).bind_addr(1).unwrap();
        assert_eq!(addr("127.0.0.2").to_string(), "127.0.0.2:1");
        assert_eq!([addr("web.example"), addr("")].map(|it| it.to_string()), ["0.0.0.0:1"; 2]);
    }
}
