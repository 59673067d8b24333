//! Finds the fields that are accepted and stored, but have no effect, so that their writer gets a warning.
//! That includes values that no proxy can use. Fields that would restrict access are refused instead.
//!
//! A test of the crate `xds` shows that each of the other fields changes what a proxy does.

use std::{
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
};

use serde_json::Value;

use super::{
    INGRESS_GATEWAY, MESH, PROXY_DEFAULTS, SERVICE_DEFAULTS, SERVICE_RESOLVER, mesh::ListenerTls,
    meta_options, schema_of,
};
use crate::{
    json_record::{FieldError, RecordFields, RecordFormat},
    protocol::Protocol,
};

/// The keys of `Proxy.Config` that have an effect.
pub const PROXY_KEYS: [&str; 26] = [
    "balance_inbound_connections",
    "bind_address",
    "bind_port",
    "connect_timeout_ms",
    "envoy_dogstatsd_url",
    "envoy_extra_static_clusters_json",
    "envoy_gateway_bind_addresses",
    "envoy_gateway_bind_tagged_addresses",
    "envoy_gateway_no_default_bind",
    "envoy_mesh_gateway_bind_addresses",
    "envoy_mesh_gateway_bind_tagged_addresses",
    "envoy_mesh_gateway_no_default_bind",
    "envoy_prometheus_bind_addr",
    "envoy_ready_bind_addr",
    "envoy_stats_bind_addr",
    "envoy_stats_flush_interval",
    "envoy_stats_tags",
    "envoy_statsd_url",
    "envoy_tracing_json",
    "handshake_timeout_ms",
    "local_connect_timeout_ms",
    "local_idle_timeout_ms",
    "local_request_timeout_ms",
    "max_inbound_connections",
    "max_request_headers_kb",
    "protocol",
];

/// The same for `Config` of an upstream.
const UPSTREAM_KEYS: [&str; 5] = [
    "balance_outbound_connections",
    "connect_timeout_ms",
    "limits",
    "passive_health_check",
    "protocol",
];

/// Returns the paths of the fields of a kind that have no effect. `*` is any item of a list or a map.
pub fn unused_paths(kind: &str) -> Vec<&'static str> {
    let defaults = [
        "EnvoyExtensions",
        "Expose.Checks",
        "Expose.Paths.*.ParsedFromCheck",
        "MutualTLSMode",
        "TransparentProxy",
    ];
    match kind {
        SERVICE_RESOLVER => vec!["Failover.*.Policy", "PrioritizeByLocality"],
        SERVICE_DEFAULTS => [
            "Destination",
            "ExternalSNI",
            "RateLimits",
            "UpstreamConfig.Defaults.Name",
            "UpstreamConfig.Defaults.EnvoyClusterJSON",
            "UpstreamConfig.Defaults.EnvoyListenerJSON",
            "UpstreamConfig.Overrides.*.EnvoyClusterJSON",
            "UpstreamConfig.Overrides.*.EnvoyListenerJSON",
        ]
        .into_iter()
        .chain(defaults)
        .collect(),
        PROXY_DEFAULTS => {
            ["FailoverPolicy", "PrioritizeByLocality"].into_iter().chain(defaults).collect()
        }
        INGRESS_GATEWAY => vec!["TLS.SDS", "Listeners.*.TLS.SDS", "Listeners.*.Services.*.TLS"],
        MESH => vec![
            "AllowEnablingPermissiveMutualTLS",
            "Peering",
            "TransparentProxy",
            "ValidateClusters",
        ],
        _ => Vec::new(),
    }
}

/// Returns the fields of an entry that are set and have no effect, each after the kind and the name.
pub fn of_entry(written: &Value) -> Vec<String> {
    let normalized = RecordFields::new(written, RecordFormat::Converted).ok().and_then(|fields| {
        let schema = schema_of(&fields.clone().text("kind").ok()?)?;
        fields.normalize(schema).ok()
    });
    let with_options = normalized.map(|entry| meta_options::apply(&entry).unwrap_or(entry));
    let entry = Value::from(with_options);
    let [kind, name] = ["Kind", "Name"].map(|field| entry[field].as_str().unwrap_or_default());
    let mut paths = find(&entry, &unused_paths(kind), &PROXY_KEYS);
    if kind == INGRESS_GATEWAY {
        paths.extend(policies_without_tls(&entry));
    }
    let mut policies = entry["Failover"].as_object().into_iter().flat_map(|all| all.values());
    if policies.any(|policy| {
        policy["Spill"] == true && policy["Weights"].as_object().is_some_and(|all| !all.is_empty())
    }) {
        paths.push("Failover.*.Weights (with Spill)".to_owned());
    }
    paths.iter().map(|path| format!("{kind}/{name}: {path}")).collect()
}

/// The same for the field `Proxy` of a registration.
pub fn of_proxy(proxy: &Value) -> Vec<String> {
    let mut found = find(
        proxy,
        &["EnvoyExtensions", "LocalServicePorts", "MutualTLSMode", "TransparentProxy"],
        &PROXY_KEYS,
    );
    for upstream in items(&proxy["Upstreams"]) {
        let unused = find(upstream, &["DestinationPort"], &UPSTREAM_KEYS);
        found.extend(unused.iter().map(|path| format!("Upstreams.*.{path}")));
    }
    found
}

/// Reads a number of an opaque setting, which may also be `"5"` or `5.0`.
pub fn whole_number(value: &Value) -> Option<i64> {
    let number = value.as_f64().or_else(|| value.as_str()?.parse().ok())?;
    (number.fract() == 0.0).then_some(number as i64)
}

/// Refuses `EnvoyExtensions` that a service may depend on for its protection.
pub(crate) fn check_extensions(extensions: &Value) -> Result<(), FieldError> {
    let restricts_access = |(field, value): (&String, &Value)| {
        (field.eq_ignore_ascii_case("required") && *value == true)
            || (field.eq_ignore_ascii_case("name") && *value == "builtin/ext-authz")
    };
    if items(extensions).filter_map(Value::as_object).flatten().any(restricts_access) {
        let reason = "extensions are not applied, so one that is Required or authorizes requests is \
                      refused: use intentions";
        return Err(FieldError::new(reason).in_field("EnvoyExtensions"));
    }
    Ok(())
}

fn find(object: &Value, unused: &[&str], used_keys: &[&str]) -> Vec<String> {
    let set = unused.iter().filter(|path| is_set(object, path));
    let mut found: Vec<String> = set.map(|path| (*path).to_owned()).collect();
    let unusable = |path: &str, key: &str, value: &Value| {
        Some(format!("{path} = {value} (expected {})", expected_instead(key, value)?))
    };
    for (field, key) in [
        ("BalanceInboundConnections", "balance_inbound_connections"),
        ("Mode", "mode"),
        ("Protocol", "protocol"),
    ] {
        found.extend(unusable(field, key, &object[field]));
    }
    for (key, value) in object["Config"].as_object().into_iter().flatten() {
        let path = format!("Config.{key}");
        if used_keys.contains(&key.as_str()) {
            found.extend(unusable(&path, key, value))
        } else {
            found.push(path)
        }
    }
    found
}

/// Describes the values that a key needs; `None` if proxies can use this one.
fn expected_instead(key: &str, value: &Value) -> Option<&'static str> {
    let text = value.as_str().unwrap_or_default();
    let number = whole_number(value);
    let is_within = |range: RangeInclusive<i64>| number.is_some_and(|it| range.contains(&it));
    let (is_usable, expected) = match key {
        _ if value.is_null() || value == "" => return None,
        "mode" => (text == "direct", "direct"),
        "protocol" => (Protocol::parse(text).is_ok(), "tcp, http, http2 or grpc"),
        "bind_address" => (text == "localhost" || text.parse::<IpAddr>().is_ok(), "an IP address"),
        "envoy_stats_flush_interval" => (primitives::duration::parse(text).is_ok(), "a duration"),
        _ if key.starts_with("balance_") => (text == "exact_balance", "exact_balance"),
        "bind_port" => (is_within(0..=u16::MAX.into()), "a port"),
        "max_request_headers_kb" => (is_within(0..=8192), "a whole number up to 8192"),
        // A negative number turns them off.
        "local_idle_timeout_ms" | "local_request_timeout_ms" => {
            (number.is_some(), "a whole number")
        }
        _ if key.starts_with("max_") || key.ends_with("_ms") => {
            (is_within(0..=i64::MAX), "a whole number from 0")
        }
        _ if key.ends_with("_bind_addr") => (text.parse::<SocketAddr>().is_ok(), "IP:port"),
        _ if key.ends_with("_url") => {
            let is_url = ["udp://", "unix://", "$"].iter().any(|start| text.starts_with(start));
            (is_url, "udp://IP:port, unix://path or $VARIABLE")
        }
        _ if key.ends_with("_json") => {
            let is_json = serde_json::from_str::<Value>(&format!("[{text}]")).is_ok();
            (value.is_string() && is_json, "JSON in a string")
        }
        _ => return None,
    };
    (!is_usable).then_some(expected)
}

/// Returns the versions and ciphers of an ingress gateway that no listener with TLS uses.
fn policies_without_tls(entry: &Value) -> Vec<String> {
    let is_plain = |listener: &&Value| matches!(ListenerTls::parse(entry, listener), Ok(None));
    let plain: Vec<&Value> = items(&entry["Listeners"]).filter(is_plain).collect();
    let has_only_plain = plain.len() == items(&entry["Listeners"]).count();
    let is_unused = |path: &&str| {
        (has_only_plain && is_set(entry, path)) || plain.iter().any(|it| is_set(it, path))
    };
    let unused = ["TLS.TLSMinVersion", "TLS.TLSMaxVersion", "TLS.CipherSuites"].into_iter();
    unused.filter(is_unused).map(|path| format!("{path} (without TLS.Enabled)")).collect()
}

/// Clients send zero values for fields that are not set.
fn is_set(value: &Value, path: &str) -> bool {
    match (path.split_once('.').unwrap_or((path, "")), value) {
        (("" | "*", rest), Value::Array(_) | Value::Object(_)) => {
            items(value).any(|it| is_set(it, rest))
        }
        (("", _), _) => !(value.is_null() || *value == false || *value == 0 || *value == ""),
        ((name, rest), _) => is_set(&value[name], rest),
    }
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    let of_map = value.as_object().into_iter().flat_map(|map| map.values());
    value.as_array().into_iter().flatten().chain(of_map)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config_entry::ConfigEntryDefinition;

    #[test]
    fn values_that_no_proxy_can_use_are_reported() {
        for (key, usable, unusable) in [
            ("protocol", json!("HTTP"), json!("htpp")),
            ("bind_address", json!("::1"), json!("eth0")),
            ("local_request_timeout_ms", json!("-1"), json!("30s")),
            ("handshake_timeout_ms", json!(5000.0), json!(-5)),
            ("bind_port", json!(1), json!(70_000)),
            ("balance_inbound_connections", json!("exact_balance"), json!(true)),
            ("envoy_stats_bind_addr", json!("0.0.0.0:1"), json!(":1")),
            ("envoy_statsd_url", json!("$URL"), json!("tcp://10.0.0.1:1")),
            ("envoy_extra_static_clusters_json", json!("{}, {}"), json!("{")),
        ] {
            assert_eq!(of_proxy(&json!({ "Config": { key: usable } })), [""; 0]);
            let found = of_proxy(&json!({ "Config": { key: unusable } })).concat();
            assert!(found.starts_with(&format!("Config.{key} = {unusable} (expected ")), "{found}");
        }
        let entry = json!({ "Kind": "service-defaults", "Name": "a", "Protocol": "udp", "Mode": "transparent" });
        assert_eq!(of_entry(&entry).len(), 2);
    }

    #[test]
    fn a_tls_version_is_reported_while_no_listener_uses_it() {
        let found = |is_enabled: bool| {
            let listeners = json!([{ "Port": 1 }, { "Port": 2, "TLS": { "Enabled": is_enabled } }]);
            let tls = json!({ "TLSMinVersion": "TLSv1_3" });
            of_entry(
                &json!({ "Kind": "ingress-gateway", "Name": "a", "TLS": tls, "Listeners": listeners }),
            )
        };
        assert_eq!(found(false), ["ingress-gateway/a: TLS.TLSMinVersion (without TLS.Enabled)"]);
        assert_eq!(found(true), [""; 0]);
    }

    #[test]
    fn entries_whose_protection_would_not_apply_are_refused() {
        for (kind, field, item) in [
            ("service-defaults", "EnvoyExtensions", json!({ "Name": "builtin/ext-authz" })),
            (
                "proxy-defaults",
                "EnvoyExtensions",
                json!({ "Name": "builtin/lua", "Required": true }),
            ),
            ("terminating-gateway", "Services", json!({ "Name": "db", "SNI": "db.example" })),
        ] {
            let entry = json!({ "Kind": kind, "Name": "global", field: [item] });
            let error = ConfigEntryDefinition::from_json(&entry).unwrap_err().to_string();
            assert!(error.contains(field), "{error}");
        }
    }
}
