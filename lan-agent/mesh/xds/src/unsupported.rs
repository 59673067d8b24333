//! Features of Consul's mesh that Causeway leaves out.
//!
//! Registrations and entries with them are stored as before. No Envoy is started with them, because it
//! would not do what they say: an extension may be all that protects a service.

use api::{config_entry::effects::PROXY_KEYS, protocol::Protocol};
use discovery::{
    defaults::Defaults,
    registration::{Registration, SettingsLayer},
    tolerant::field,
};
use serde_json::Value;

const NO_PEERING: &str = "cluster peering is not supported: use Datacenter";

/// Returns a message for each setting of a proxy that is not supported.
pub fn settings(registration: &Registration, defaults: &Defaults) -> Vec<String> {
    let proxy = &registration.proxy;
    let mut found = of_layer("the registration", &proxy.layer);
    for upstream in &proxy.upstreams {
        if !upstream.destination_peer.is_empty() {
            found.push(format!("DestinationPeer in an upstream: {NO_PEERING}"));
        }
        found.extend(of_object("an upstream", &upstream.config.written));
    }
    found.extend(of_layer("service-defaults", &defaults.service.layer));
    found.extend(of_layer("proxy-defaults", &defaults.global));
    let upstream_config = &defaults.service.upstream_config;
    for upstream in upstream_config.overrides.iter().chain([&upstream_config.defaults]) {
        found.extend(of_object("UpstreamConfig of service-defaults", &upstream.options.written));
    }
    let settings = defaults.apply(registration);
    found.extend(settings.access_logs.err().map(|error| error.to_string()));
    let is_sidecar = !proxy.destination_service_name.is_empty();
    if is_sidecar && settings.is_transparent {
        found.push(
            "Mode: transparent proxy is not supported: use \"direct\", and define upstreams"
                .to_owned(),
        );
    }
    found
}

fn of_layer(place: &str, layer: &SettingsLayer) -> Vec<String> {
    [of_object(place, &layer.written), of_object(place, &layer.config)].concat()
}

/// Looks at the names of all fields, because raw Envoy configuration has many keys, and only a common pattern.
fn of_object(place: &str, object: &Value) -> Vec<String> {
    let fields = object.as_object().into_iter().flatten();
    let set = fields.filter(|(_, value)| {
        !value.is_null() && *value != "" && *value != &Value::Array(Vec::new())
    });
    set.filter_map(|(key, value)| {
        let reason = reason(&key.to_lowercase(), value)?;
        Some(format!("{key} in {place}: {reason}"))
    })
    .collect()
}

fn reason(key: &str, value: &Value) -> Option<String> {
    match key {
        "protocol" => Protocol::parse(value.as_str()?).err(),
        "destinationpeer" => Some(NO_PEERING.to_owned()),
        "envoyextensions" => {
            let name = field(value, "name").as_str().unwrap_or_default();
            Some(format!("extensions such as Lua and Wasm are not supported: remove {name}"))
        }
        _ if PROXY_KEYS.contains(&key) => None,
        _ if key.starts_with("envoy") && (key.ends_with("json") || key.ends_with("json_tpl")) => {
            Some("raw Envoy configuration is not supported: remove it".to_owned())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn found(mut proxy: Value, service: Value, global: Value) -> String {
        proxy["DestinationServiceName"] = "web".into();
        let registration = Registration::parse(&json!({ "Proxy": proxy }));
        settings(&registration, &Defaults::parse(&service, &global)).join("; ")
    }

    #[test]
    fn each_feature_that_is_left_out_is_named() {
        let upstream = |upstream: Value| json!({ "Upstreams": [upstream] });
        for (proxy, start) in [
            (json!({ "Mode": "transparent" }), "Mode: transparent proxy is not"),
            (
                json!({ "Config": { "protocol": "UDP" } }),
                "protocol in the registration: UDP is not",
            ),
            (
                json!({ "Config": { "envoy_public_listener_json": "{}" } }),
                "envoy_public_listener_json in the registration: raw",
            ),
            (
                upstream(json!({ "Config": { "envoy_cluster_json": "{}" } })),
                "envoy_cluster_json in an upstream: raw",
            ),
            (
                upstream(json!({ "DestinationPeer": "a" })),
                "DestinationPeer in an upstream: cluster peering",
            ),
        ] {
            let found = found(proxy, Value::Null, Value::Null);
            assert!(found.starts_with(start), "{found}");
        }
        let lua = json!({ "EnvoyExtensions": [{ "Name": "builtin/lua" }] });
        assert!(found(json!({}), lua, Value::Null).ends_with("not supported: remove builtin/lua"));
    }

    #[test]
    fn empty_and_overridden_settings_are_no_reason() {
        let proxy = json!({ "Mode": "direct", "EnvoyExtensions": [], "Config": { "envoy_stats_tags": ["a=b"] } });
        assert_eq!(
            found(proxy, json!({ "Protocol": "http" }), json!({ "Mode": "transparent" })),
            ""
        );
    }
}
