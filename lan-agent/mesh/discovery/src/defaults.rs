//! The settings of a proxy in the `service-defaults` of its service and in `proxy-defaults`, and how
//! they combine with those of its registration. The most specific setting wins.

use std::time::Duration;

use api::{
    catalog::CONNECT_PROXY,
    config_entry::{GLOBAL, MESH, PROXY_DEFAULTS, SERVICE_DEFAULTS, mesh::MeshSettings},
    gateway_mode::GatewayMode,
    protocol::Protocol,
};
use serde_json::{Map, Value};
use topology::letter_case::is_same_name;
use tracing::error;

use crate::{
    query::AgentApi,
    records::{field, list, milliseconds, text, watch_entry},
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

/// Entries that are missing are `null`.
#[derive(Debug, Default, PartialEq)]
pub struct Defaults {
    pub service: Value,
    pub global: Value,
}

/// The settings of a proxy for one upstream. Those that are missing come from its discovery chain.
#[derive(Debug, Clone, Copy)]
pub struct UpstreamSettings<'a> {
    /// The most specific one first.
    layers: [&'a Value; 3],
    pub gateway_mode: Option<GatewayMode>,
}

impl Defaults {
    pub fn watch(agent: &AgentApi, service: &str) -> Watched<Self> {
        let mut service = watch_entry(agent, SERVICE_DEFAULTS, service);
        let mut global = watch_entry(agent, PROXY_DEFAULTS, GLOBAL);
        Watched::computed(|publisher| async move {
            loop {
                publisher.set_if_different(Self {
                    service: Value::clone(&*service.latest().await),
                    global: Value::clone(&*global.latest().await),
                });
                tokio::select! {
                    () = service.changed() => {}
                    () = global.changed() => {}
                }
            }
        })
    }

    /// Returns a registration with the defaults for all that it does not set. Proxies only read this form.
    pub fn apply(&self, registration: &Value) -> Value {
        let own = &registration["Proxy"];
        let mut config = config_of(&self.global);
        config.retain(|key, _| {
            registration["Kind"] == CONNECT_PROXY || !SIDECAR_KEYS.contains(&key.as_str())
        });
        for key in SERVICE_KEYS {
            let value = field(&self.service, key);
            if is_set(value) && *value != 0 {
                config.insert(key.to_owned(), value.clone());
            }
        }
        config.extend(config_of(own));

        let layers = [own, &self.service, &self.global];
        let mut merged = registration.clone();
        let proxy = &mut merged["Proxy"];
        proxy["Config"] = config.into();
        proxy["Mode"] = first_set(layers.map(|it| &it["Mode"])).clone();
        let mut logs = layers.into_iter().map(|it| &it["AccessLogs"]);
        proxy["AccessLogs"] = logs.find(|it| *field(it, "enabled") == true).cloned().into();
        // The paths that the agent has added for checks do not replace the defaults.
        let mut paths = Vec::<Value>::new();
        for layer in layers {
            if paths.iter().all(|path| path["ParsedFromCheck"] == true) {
                paths.extend_from_slice(list(&layer["Expose"]["Paths"]));
            }
        }
        proxy["Expose"]["Paths"] = paths.into();
        merged
    }

    /// `proxy` and `upstream` are objects of the registration, or `null`.
    pub fn upstream<'a>(
        &'a self,
        name: &str,
        proxy: &Value,
        upstream: &'a Value,
    ) -> UpstreamSettings<'a> {
        let config = &self.service["UpstreamConfig"];
        let has_name = |it: &&Value| text(&it["Name"]).is_some_and(|it| is_same_name(it, name));
        let named = list(&config["Overrides"]).iter().find(has_name).unwrap_or(&Value::Null);
        let modes = [upstream, proxy, named, &config["Defaults"], &self.service];
        UpstreamSettings {
            layers: [&upstream["Config"], named, &config["Defaults"]],
            gateway_mode: modes.into_iter().find_map(GatewayMode::of),
        }
    }
}

impl<'a> UpstreamSettings<'a> {
    /// Returns a setting by its name in registrations, such as `passive_health_check`.
    pub fn get(&self, name: &str) -> &'a Value {
        first_set(self.layers.map(|layer| field(layer, name)))
    }

    pub fn protocol(&self) -> Option<Protocol> {
        Protocol::parse(text(self.get("protocol"))?).ok()
    }

    pub fn connect_timeout(&self) -> Option<Duration> {
        milliseconds(self.get("connect_timeout_ms"))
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

fn config_of(object: &Value) -> Map<String, Value> {
    let mut config = object["Config"].as_object().cloned().unwrap_or_default();
    config.retain(|_, value| is_set(value));
    config
}

fn is_set(value: &Value) -> bool {
    !value.is_null() && value != ""
}

fn first_set<const N: usize>(values: [&Value; N]) -> &Value {
    values.into_iter().find(|value| is_set(value)).unwrap_or(&Value::Null)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
        let defaults = Defaults { service, global: Value::Null };
        let settings = |name, upstream: Value| {
            let found = defaults.upstream(name, &Value::Null, &upstream);
            (found.gateway_mode.unwrap(), found.connect_timeout().unwrap().as_millis())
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
        let defaults = Defaults { service: json!({ "Protocol": "http" }), global };
        let protocol = |defaults: &Defaults, own: &str| {
            let registration = json!({ "Proxy": { "Config": { "protocol": own } } });
            defaults.apply(&registration)["Proxy"]["Config"]["protocol"].clone()
        };
        assert_eq!(protocol(&defaults, ""), "http");
        assert_eq!(protocol(&defaults, "tcp"), "tcp");
        assert_eq!(protocol(&Defaults { service: Value::Null, ..defaults }, ""), "grpc");
    }
}
