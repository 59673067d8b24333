//! The settings of a proxy in the `service-defaults` of its service and in `proxy-defaults`, and how
//! they combine with those of its registration. The most specific setting wins.

use std::time::Duration;

use api::{
    config_entry::{GLOBAL, PROXY_DEFAULTS, SERVICE_DEFAULTS},
    discovery_chain::Protocol,
    gateway_mode::GatewayMode,
    intention::is_same_name,
};
use serde_json::Value;

use crate::{
    query::AgentApi,
    records::{field, list, milliseconds, text, watch_entry},
    watch::Watched,
};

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

    /// Returns a key of `Config`. `proxy` is the field `Proxy` of the registration.
    pub fn config<'a>(&'a self, proxy: &'a Value, key: &str) -> &'a Value {
        first_set([&proxy["Config"][key], &self.global["Config"][key]])
    }

    /// Returns a key of `Config` that `service-defaults` have as a field.
    pub fn inbound<'a>(&'a self, proxy: &'a Value, key: &str) -> &'a Value {
        first_set([&proxy["Config"][key], field(&self.service, key), &self.global["Config"][key]])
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

fn first_set<const N: usize>(values: [&Value; N]) -> &Value {
    values.into_iter().find(|value| !value.is_null() && *value != "").unwrap_or(&Value::Null)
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
        assert_eq!(defaults.inbound(&Value::Null, "protocol"), "http");
        assert_eq!(
            defaults.inbound(&json!({ "Config": { "protocol": "tcp" } }), "protocol"),
            "tcp"
        );
        assert_eq!(defaults.config(&Value::Null, "protocol"), "grpc");
    }
}
