//! Features of Consul's mesh that Causeway leaves out.
//!
//! Registrations and entries with them are stored as before. No Envoy is started with them, because it
//! would not do what they say: an extension may be all that protects a service.

use api::{
    config_entry::{access_logs::AccessLogs, effects::PROXY_KEYS},
    protocol::Protocol,
};
use discovery::{
    defaults::Defaults,
    records::{field, list, text},
};
use serde_json::Value;

/// Returns a message for each setting of a proxy that is not supported.
pub fn settings(registration: &Value, defaults: &Defaults) -> Vec<String> {
    let proxy = &registration["Proxy"];
    let mut found = Vec::new();
    let upstream_config = &defaults.service["UpstreamConfig"];
    let upstream_defaults =
        list(&upstream_config["Overrides"]).iter().chain([&upstream_config["Defaults"]]);
    let places = [("the registration", proxy)]
        .into_iter()
        .chain(list(&proxy["Upstreams"]).iter().map(|upstream| ("an upstream", upstream)))
        .chain([("service-defaults", &defaults.service), ("proxy-defaults", &defaults.global)])
        .chain(upstream_defaults.map(|upstream| ("UpstreamConfig of service-defaults", upstream)));
    for (place, object) in places {
        let reasons = reasons(object).into_iter().chain(reasons(&object["Config"]));
        found.extend(reasons.map(|(key, reason)| format!("{key} in {place}: {reason}")));
    }
    let merged = &defaults.apply(registration)["Proxy"];
    found.extend(AccessLogs::parse(&merged["AccessLogs"]).err().map(|error| error.to_string()));
    let is_sidecar = text(&proxy["DestinationServiceName"]).is_some();
    if is_sidecar && merged["Mode"] == "transparent" {
        found.push(
            "Mode: transparent proxy is not supported: use \"direct\", and define upstreams"
                .to_owned(),
        );
    }
    found
}

fn reasons(object: &Value) -> Vec<(&str, String)> {
    let fields = object.as_object().into_iter().flatten();
    let set = fields.filter(|(_, value)| {
        !value.is_null() && *value != "" && *value != &Value::Array(Vec::new())
    });
    set.filter_map(|(key, value)| Some((key.as_str(), reason(&key.to_lowercase(), value)?)))
        .collect()
}

fn reason(key: &str, value: &Value) -> Option<String> {
    match key {
        "protocol" => Protocol::parse(value.as_str()?).err(),
        "destinationpeer" => Some("cluster peering is not supported: use Datacenter".to_owned()),
        "envoyextensions" => {
            let name = text(field(value, "name")).unwrap_or_default();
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
        settings(&json!({ "Proxy": proxy }), &Defaults { service, global }).join("; ")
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
