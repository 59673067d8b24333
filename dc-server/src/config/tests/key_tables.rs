//! The tables of keys.

use super::*;

#[test]
fn unsupported_keys_warn_once_each_even_if_null() {
    let body = r#"{"xds": {"update_max_per_second": 1}, "session_ttl_min": null, "acl_datacenter": "dc9", "acl": {"enabled": false}, "ui": true, "telemetry": {"enable_host_metrics": true}}"#;
    let loaded = built(&["-dev"], &[("a.json", body)]).unwrap();
    assert_eq!(loaded.agent.primary_datacenter.unwrap().as_str(), "dc9");
    expect![[r#"
        a.json: xds.update_max_per_second is ignored: Causeway does not implement this setting for Envoy
        a.json: session_ttl_min is ignored: the minimum TTL of sessions is 10s
        a.json: acl_datacenter is deprecated: use primary_datacenter
        a.json: ui is deprecated: use ui_config.enabled
        a.json: telemetry.enable_host_metrics is ignored: use an agent for host metrics, such as the node exporter of Prometheus"#]]
    .assert_eq(&loaded.warnings.join("\n"));
}

#[test]
fn every_used_key_is_read() {
    let mut settings = MergedSettings::default();
    let host = host();
    // `tls.grpc` is only read with this port.
    let flags = request(&["-grpc-tls-port=8503"]).check_flags();
    flags.settings.into_iter().for_each(|setting| settings.merge(setting));
    let mut build = build::ConfigBuilder::new(&settings, &host, false);
    build.agent().unwrap();
    let keys_read = build.keys_read.into_inner();
    for key in keys::all() {
        if key.support == keys::KeySupport::Used && key.kind != keys::ValueKind::Block {
            assert!(keys_read.contains(key.path), "{} is never read", key.path);
        }
    }
}

#[test]
fn every_key_accepts_a_value_of_its_type() {
    use serde_json::json;
    for key in keys::all() {
        let value = match key.kind {
            keys::ValueKind::Bool => json!(true),
            keys::ValueKind::Integer | keys::ValueKind::Port => json!(1),
            keys::ValueKind::Float => json!(1.5),
            keys::ValueKind::Text | keys::ValueKind::Secret => json!("x"),
            keys::ValueKind::Time => json!("1s"),
            keys::ValueKind::TextList => json!(["x"]),
            keys::ValueKind::TextMap => json!({"x": "y"}),
            keys::ValueKind::Block => continue,
            keys::ValueKind::Raw => json!({}),
        };
        let checked = check::value(key, &value, "here");
        assert_eq!(checked.errors, [], "{}", key.path);
        assert_eq!(checked.settings.len(), 1, "{}", key.path);
        assert_eq!(
            checked.warnings.len(),
            usize::from(key.support != keys::KeySupport::Used),
            "{}",
            key.path
        );
    }
}
