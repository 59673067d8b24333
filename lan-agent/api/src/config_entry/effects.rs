//! Finds the fields that are accepted and stored, but have no effect, so that their writer gets a warning.
//!
//! A test of the crate `xds` shows that each of the other fields changes what a proxy does.

use serde_json::Value;

use super::{INGRESS_GATEWAY, MESH, PROXY_DEFAULTS, SERVICE_DEFAULTS, SERVICE_RESOLVER, schema_of};
use crate::json_record::{RecordFields, RecordFormat};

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
    let entry = Value::from(normalized);
    let [kind, name] = ["Kind", "Name"].map(|field| entry[field].as_str().unwrap_or_default());
    let paths = find(&entry, &unused_paths(kind), &PROXY_KEYS);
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

fn find(object: &Value, unused: &[&str], used_keys: &[&str]) -> Vec<String> {
    let fields = unused.iter().filter(|path| is_set(object, path)).map(|path| (*path).to_owned());
    let keys = object["Config"].as_object().into_iter().flat_map(|config| config.keys());
    let unknown = keys.filter(|key| !used_keys.contains(&key.as_str()));
    fields.chain(unknown.map(|key| format!("Config.{key}"))).collect()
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
