//! Valid definitions, and Consul's errors for invalid ones.

use std::time::Duration;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{
    CheckDefinition, DefinitionError, Probe, ServiceDefinition, Thresholds, service_in_file,
};
use crate::catalog::{CatalogService, CheckStatus};

fn service(value: Value) -> ServiceDefinition {
    super::service(&value).unwrap()
}

fn check(value: Value) -> CheckDefinition {
    super::check(&value).unwrap()
}

#[test]
fn camel_case_and_snake_case_are_equivalent() {
    let camel = service(json!({
        "ID": "web1", "Name": "web", "Port": 80, "EnableTagOverride": true, "Meta": {"v": "1"},
        "TaggedAddresses": {"lan": {"Address": "10.0.0.1", "Port": 5}},
        "Weights": {"Passing": 3, "Warning": 2},
        "Check": {"HTTP": "http://a/", "Interval": "10s", "TLSSkipVerify": true,
                  "DeregisterCriticalServiceAfter": "90m", "Header": {"Host": ["a"]}},
    }));
    let snake = service(json!({
        "id": "web1", "name": "web", "port": 80, "enable_tag_override": true, "meta": [{"v": "1"}],
        "tagged_addresses": {"lan": {"address": "10.0.0.1", "port": 5}},
        "weights": {"passing": 3, "warning": 2},
        "check": {"http": "http://a/", "interval": 10_000_000_000_u64, "tls_skip_verify": true,
                  "deregister_critical_service_after": "90m", "header": {"Host": ["a"]}},
    }));
    assert_eq!(camel, snake);
    assert_eq!(camel.checks[0].deregister_after, Duration::from_secs(5400));
}

#[test]
fn missing_fields_have_the_defaults_of_consul() {
    let it = service(json!({ "Name": "web", "Check": { "TTL": "10s" } }));
    assert_eq!((&*it.service.id, it.service.weights.passing), ("web", 1));
    let check = &it.checks[0];
    assert_eq!((&*check.id, &*check.name), ("service:web", "Service 'web' check"));
    assert_eq!((check.status, &*check.service_id), (CheckStatus::Critical, "web"));
    assert_eq!(check.probe, Probe::Ttl(Duration::from_secs(10)));
}

#[test]
fn checks_without_id_are_numbered() {
    let it = service(json!({
        "Name": "a", "Check": {},
        "Checks": [{"TTL": "1s"}, {"TTL": "2s", "Name": "n"}, {"CheckID": "c3", "TTL": "3s"}],
    }));
    let ids: Vec<&str> = it.checks.iter().map(|check| &*check.id).collect();
    assert_eq!(ids, ["service:a:1", "service:a:2", "c3"]);
    assert_eq!(&*it.checks[1].name, "n");
}

#[test]
fn all_probe_types_are_parsed() {
    for (mut value, kind) in [
        (json!({ "Args": ["a", "b"] }), "script"),
        (json!({ "ScriptArgs": ["a"] }), "script"),
        (json!({ "HTTP": "http://a" }), "http"),
        (json!({ "TCP": "a:1" }), "tcp"),
        (json!({ "UDP": "a:1" }), "udp"),
        (json!({ "GRPC": "a:1/s", "GRPCUseTLS": true }), "grpc"),
        (json!({ "H2PING": "a:1", "H2PingUseTLS": true }), "h2ping"),
        (json!({ "DockerContainerID": "c", "Shell": "/bin/sh", "Args": ["a"] }), "docker"),
        (json!({ "AliasService": "web" }), "alias"),
        (json!({ "OSService": "ssh" }), "os_service"),
    ] {
        value["Name"] = json!("c");
        value["Interval"] = json!("10s");
        assert_eq!(check(value.clone()).probe.kind(), kind, "{value}");
    }
}

#[test]
fn tls_is_opt_in_except_for_h2ping() {
    for (value, expected) in [
        (json!({ "TCP": "a:1" }), false),
        (json!({ "TCP": "a:1", "tcp_use_tls": true }), true),
        (json!({ "GRPC": "a:1" }), false),
        (json!({ "GRPC": "a:1", "GRPCUseTLS": true }), true),
        (json!({ "H2PING": "a:1" }), true),
        (json!({ "H2PING": "a:1", "h2ping_use_tls": false }), false),
    ] {
        let mut named = value.clone();
        (named["Name"], named["Interval"]) = (json!("c"), json!("10s"));
        let (Probe::Tcp(target) | Probe::Grpc(target) | Probe::H2Ping(target)) = check(named).probe
        else {
            panic!("{value} has another probe");
        };
        assert_eq!(target.use_tls, expected, "{value}");
    }
}

#[test]
fn check_can_only_lower_the_output_limit_of_the_agent() {
    let of = |own: Value| {
        let mut value = json!({ "Name": "c", "TTL": "1s" });
        value["OutputMaxSize"] = own;
        check(value).output_limit(100)
    };
    assert_eq!(
        [of(json!(null)), of(json!(0)), of(json!(10)), of(json!(1000))],
        [100, 100, 10, 100]
    );
}

#[test]
fn too_short_durations_are_raised_to_the_minimum() {
    let it = check(json!({ "Name": "c", "TCP": "a:1", "Interval": "1ms",
                           "DeregisterCriticalServiceAfter": "1s" }));
    assert_eq!(it.interval, Duration::from_secs(1));
    assert_eq!(it.deregister_after, Duration::from_secs(60));
}

#[test]
fn warning_threshold_defaults_to_critical_threshold() {
    let base = json!({ "Name": "c", "TCP": "a:1", "Interval": "1s", "FailuresBeforeCritical": 3 });
    let mut earlier = base.clone();
    earlier["failures_before_warning"] = json!(1);
    let all = Thresholds { passing: 0, warning: 3, critical: 3 };
    assert_eq!(check(base).thresholds, all);
    assert_eq!(check(earlier).thresholds, Thresholds { warning: 1, ..all });
}

#[test]
fn invalid_services_are_rejected_with_the_messages_of_consul() {
    let check = |check: Value| json!({ "Name": "a", "Check": check });
    for (value, sentence) in [
        (json!({}), "Missing service name"),
        (json!({ "Name": "a", "Foo": 1 }), r#"Request decode failed: json: unknown field "Foo""#),
        (json!([1]), "Request decode failed: expected an object, found a list"),
        (
            json!({ "Name": "a", "Port": "80" }),
            r#"Request decode failed: Port: expected a whole number from 0 to 65535, found the string "80""#,
        ),
        (
            check(json!({ "HTTP": "http://x" })),
            "Invalid check: Interval must be > 0 for Script, HTTP, or TCP checks",
        ),
        (
            check(json!({ "HTTP": "http://x", "TTL": "10s", "Interval": "10s" })),
            "Invalid check: Interval and TTL cannot both be specified",
        ),
        (
            check(json!({ "TTL": "bad" })),
            r#"Request decode failed: TTL: time: invalid duration "bad""#,
        ),
        (
            check(json!({ "TTL": "1s", "Status": "foo" })),
            "Status for checks must 'passing', 'warning', 'critical'",
        ),
        (
            json!({ "Name": "a", "Weights": { "Passing": 0, "Warning": 1 } }),
            "Invalid Weights: Passing must be greater than 0",
        ),
        (json!({ "Name": "a", "Address": "0.0.0.0" }), "Invalid service address"),
        (json!({ "Name": "a", "Address": "[::]" }), "Invalid service address"),
        (
            json!({ "Name": "a", "Meta": { "a b": "1" } }),
            "Invalid Service Meta: Couldn't load metadata pair ('a b', '1'): Key contains invalid characters",
        ),
    ] {
        let error = super::service(&value).unwrap_err();
        assert_eq!(error.to_string(), sentence, "{value}");
    }
}

#[test]
fn null_counts_as_missing_as_in_go() {
    let it = service(json!({
        "Name": "a", "Port": null, "Tags": [null, "x"], "Meta": {"k": null}, "Check": null,
        "TaggedAddresses": {"lan": null}, "Weights": null,
        "Checks": [{ "TTL": "10s", "Header": {"Host": null} }],
    }));
    assert_eq!(*it.service.tags, ["".into(), "x".into()]);
    assert_eq!((&*it.service.meta["k"], it.service.tagged_addresses["lan"].port), ("", 0));
    assert_eq!(super::service(&json!(null)).unwrap_err().to_string(), "Missing service name");
}

#[test]
fn missing_weights_have_the_defaults_of_consul() {
    let api = |weights: Value| {
        let weights = service(json!({ "Name": "a", "Weights": weights })).service.weights;
        (weights.passing, weights.warning)
    };
    assert_eq!(api(json!({ "Passing": 5 })), (5, 0));
    assert_eq!(api(json!({ "Warning": 5 })), (1, 5));
    assert_eq!(api(json!({})), (1, 1));
    let file = json!({ "name": "a", "weights": [{ "passing": 5 }] });
    let weights = service_in_file(&file).unwrap().service.weights;
    assert_eq!((weights.passing, weights.warning), (5, 1));
}

#[test]
fn single_block_is_a_list_of_one() {
    let it = service(json!({ "name": "a", "checks": { "ttl": "10s" } }));
    assert_eq!(&*it.checks[0].id, "service:a");
}

#[test]
fn durations_in_files_need_a_unit() {
    let value = json!({ "name": "a", "check": { "ttl": 30 } });
    assert_eq!(service(value.clone()).checks[0].probe, Probe::Ttl(Duration::from_nanos(30)));
    let error = service_in_file(&value).unwrap_err().to_string();
    assert!(error.ends_with("ttl: 30 has no unit: use \"30s\" for seconds"), "{error}");
    assert!(super::check_in_file(&json!({ "name": "a", "ttl": 30 })).is_err());
}

#[test]
fn port_in_a_file_can_be_a_whole_float() {
    let port = |port: f64| service_in_file(&json!({ "name": "a", "port": port }));
    assert_eq!(port(80.0).unwrap().service.port, 80);
    assert!(port(80.5).is_err() && port(65536.0).is_err() && port(-1.0).is_err());
}

#[test]
fn socket_path_replaces_the_port_of_a_proxy() {
    let proxy = json!({ "DestinationServiceName": "web" });
    let value = json!({ "Name": "a", "Kind": "connect-proxy", "SocketPath": "/s", "Proxy": proxy });
    assert_eq!(&*service(value).service.socket_path, "/s");
}

#[test]
fn names_and_ids_are_not_trimmed() {
    let it = service(json!({ "Name": " my service ", "ID": " a b " })).service;
    assert_eq!((&*it.name, &*it.id), (" my service ", " a b "));
}

#[test]
fn named_ports_have_a_default() {
    let ports = |value: Value| {
        let error = |error: DefinitionError| error.to_string();
        super::service(&value).map(|it| (it.service.port, it.service.ports.len())).map_err(error)
    };
    let two = json!([{"Name": "http", "Port": 80}, {"Name": "grpc", "Port": 81, "Default": true}]);
    assert_eq!(ports(json!({ "Name": "a", "Ports": two })), Ok((81, 2)));
    assert_eq!(ports(json!({ "Name": "a", "Port": 81, "Ports": two })), Ok((81, 2)));
    assert_eq!(ports(json!({ "Name": "a", "Ports": [two[0]] })), Ok((80, 1)));
    for (value, sentence) in [
        (
            json!({ "Name": "a", "Port": 5, "Ports": two }),
            "Port and Ports cannot both be specified",
        ),
        (
            json!({ "Name": "a", "Ports": [two[1], {"Name": "b", "Port": 1, "Default": true}] }),
            "Invalid Ports: only one port can be the default",
        ),
        (
            json!({ "Name": "a", "Ports": [two[1], two[1]] }),
            "Invalid Ports: port name \"grpc\" is specified twice",
        ),
        (
            json!({ "Name": "a", "Ports": [{ "Name": "b" }] }),
            "Invalid Ports: each port needs a Name and a Port greater than 0",
        ),
    ] {
        assert_eq!(ports(value), Err(sentence.to_owned()));
    }
}

#[test]
fn proxies_are_stored_with_the_field_names_of_consul() {
    let expected = json!({
        "DestinationServiceName": "web",
        "Config": {"a": 1, "b": {"c": 2}},
        "Upstreams": [{
            "DestinationType": "service", "DestinationName": "db", "LocalBindPort": 9000,
            "MeshGateway": {},
        }],
        "MeshGateway": {"Mode": "local"},
        "Expose": {"Paths": [{"Path": "/x", "ParsedFromCheck": false}]},
    });
    let in_file = json!({ "name": "p", "port": 1, "kind": "connect-proxy", "proxy": [{
        "destination_service_name": "web",
        "config": [{"a": 1, "b": [{"c": 2}]}],
        "upstreams": [{"destination_name": "db", "local_bind_port": 9000}],
        "mesh_gateway": [{"mode": "local"}],
        "expose": [{"paths": [{"path": "/x"}]}],
    }]});
    let in_file = service_in_file(&in_file).unwrap().service;
    assert_eq!(in_file.proxy.value(""), Some(&expected));
    let again = json!({ "Name": "p", "Port": 1, "Kind": "connect-proxy", "Proxy": expected });
    assert_eq!(service(again).service, in_file);
    assert_eq!(in_file.connect_service(), Some("web"));
}

#[test]
fn proxies_that_cannot_work_are_rejected() {
    let proxy = |proxy: Value| json!({ "Name": "p", "Service": "p", "Port": 1, "Kind": "connect-proxy", "Proxy": proxy });
    let web = json!({ "DestinationServiceName": "web" });
    let with = |mut value: Value, name: &str, field: Value| {
        value[name] = field;
        value
    };
    let upstreams = |list: Value| proxy(with(web.clone(), "Upstreams", list));
    let gateway = |proxy: Value| with(proxy, "Kind", json!("mesh-gateway"));
    for (value, sentence) in [
        (
            proxy(json!({})),
            "Proxy.DestinationServiceName must be non-empty for Connect proxy services",
        ),
        (with(proxy(web.clone()), "Port", json!(0)), "Port must be set for a Connect proxy"),
        (
            with(proxy(web.clone()), "Connect", json!({ "Native": true })),
            "A Proxy cannot also be Connect Native, only typical services",
        ),
        (upstreams(json!([{ "LocalBindPort": 1 }])), "upstream destination name cannot be empty"),
        (upstreams(json!([{ "DestinationName": "a" }])), "upstream local bind port cannot be zero"),
        (
            gateway(proxy(web.clone())),
            "The Proxy.DestinationServiceName configuration is invalid for a mesh-gateway",
        ),
        (
            gateway(with(proxy(json!({})), "Port", json!(0))),
            "Port must be non-zero for a mesh-gateway",
        ),
    ] {
        let expected = DefinitionError::Invalid(sentence.to_owned());
        let mut definition = value.clone();
        definition.as_object_mut().unwrap().remove("Service");
        assert_eq!(super::service(&definition).unwrap_err(), expected, "{value}");
        let registration = json!({ "Node": "n", "Address": "a", "Service": value });
        assert_eq!(super::registration(&registration).unwrap_err(), expected, "{value}");
    }
}

#[test]
fn sidecar_has_the_values_of_its_service() {
    let it = service(json!({
        "Name": "web", "ID": "web1", "Port": 8080, "Tags": ["a"], "Meta": {"m": "1"},
        "Connect": {"SidecarService": {"Proxy": {"LocalServicePort": 5}}},
    }));
    let sidecar = *it.sidecar.unwrap();
    assert!(sidecar.is_sidecar && sidecar.checks.is_empty());
    let CatalogService { id, name, tags, meta, port, proxy, .. } = &sidecar.service;
    assert_eq!((&**id, &**name, *port), ("web1-sidecar-proxy", "web-sidecar-proxy", 0));
    assert_eq!((tags, meta), (&it.service.tags, &it.service.meta));
    let expected = json!({
        "DestinationServiceName": "web", "DestinationServiceID": "web1",
        "LocalServiceAddress": "127.0.0.1", "LocalServicePort": 5, "MeshGateway": {}, "Expose": {},
    });
    assert_eq!(proxy.value(""), Some(&expected));
    let checks = sidecar.with_sidecar_port(21000).checks;
    let shown: Vec<_> = checks.iter().map(|it| (&*it.id, &*it.name, it.probe.kind())).collect();
    let expected = [
        ("service:web1-sidecar-proxy:1", "Connect Sidecar Listening", "tcp"),
        ("service:web1-sidecar-proxy:2", "Connect Sidecar Aliasing web1", "alias"),
    ];
    assert_eq!(shown, expected);
    for (sidecar, sentence) in [
        (json!({ "ID": "x" }), "A SidecarService cannot specify an ID"),
        (
            json!({ "Connect": { "SidecarService": {} } }),
            "A SidecarService cannot have a nested SidecarService",
        ),
    ] {
        let value = json!({ "Name": "a", "Connect": { "SidecarService": sidecar } });
        let error = super::service(&value).unwrap_err().to_string();
        assert!(error.starts_with(sentence), "{error}");
    }
}

#[test]
fn invalid_checks_are_rejected_with_the_messages_of_consul() {
    for (value, sentence) in [
        (json!({ "TTL": "10s" }), "Missing check name"),
        (json!({ "Name": "c" }), "Invalid check: TTL must be > 0 for TTL checks"),
    ] {
        let error = super::check(&value).unwrap_err();
        assert_eq!(error, DefinitionError::Invalid(sentence.to_owned()), "{value}");
    }
}

fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        "[a-z0-9.:]{0,8}".prop_map(Value::from),
    ];
    let name = prop_oneof![
        Just("name"),
        Just("Check"),
        Just("checks"),
        Just("interval"),
        Just("ttl"),
        Just("tags"),
        Just("meta"),
        Just("weights"),
        Just("header"),
        Just("port"),
        Just("tcp"),
        Just("args"),
    ]
    .prop_map(str::to_owned);
    leaf.prop_recursive(3, 24, 4, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            prop::collection::btree_map(name.clone(), inner, 0..5)
                .prop_map(|map| Value::Object(map.into_iter().collect())),
        ]
    })
}

proptest! {
    #[test]
    fn arbitrary_json_does_not_panic(value in any_json()) {
        let _ = super::service(&value);
        let _ = super::check(&value);
    }

    #[test]
    fn arbitrary_registrations_have_valid_json_definitions(value in any_json()) {
        let _ = super::registration(&value);
        let _ = super::deregistration(&value);
        let check = json!({ "CheckID": "k", "Definition": value });
        let named = json!({ "Node": "n", "Address": "a", "Check": check, "Service": value });
        if let Ok((_, registration)) = super::registration(&named) {
            let shown = &registration.checks[0].definition;
            prop_assert!(shown.is_empty() || serde_json::from_str::<Value>(shown).is_ok());
        }
    }
}

#[test]
fn check_type_is_derived_from_the_definition() {
    for (definition, kind) in [
        (json!({ "GRPC": "x", "HTTP": "x", "Interval": "1s" }), "grpc"),
        (json!({ "HTTP": "x", "TTL": "1s", "Interval": "1s" }), "http"),
        (json!({ "HTTP": "x", "TTL": "1s" }), "ttl"),
        (json!({ "TCP": "x", "AliasNode": "x", "Interval": "1s" }), "tcp"),
        (json!({ "AliasNode": "x", "ScriptArgs": ["x"] }), "alias"),
        (json!({ "DockerContainerID": "x", "ScriptArgs": ["x"], "Interval": "1s" }), "docker"),
        (json!({ "DockerContainerID": "x", "ScriptArgs": ["x"] }), "script"),
        (json!({ "HTTP": "x" }), ""),
    ] {
        let check = json!({ "CheckID": "k", "Definition": definition });
        let value = json!({ "Node": "n", "Address": "a", "Check": check });
        let (_, registration) = super::registration(&value).unwrap();
        assert_eq!(&*registration.checks[0].kind, kind, "{value}");
    }
}

#[test]
fn extensions_that_would_restrict_access_are_refused() {
    let with = |extension| {
        let sidecar = json!({ "Proxy": { "EnvoyExtensions": [extension] } });
        super::service(&json!({ "Name": "web", "Connect": { "SidecarService": sidecar } }))
    };
    assert!(with(json!({ "Name": "builtin/lua" })).is_ok());
    assert!(with(json!({ "Name": "builtin/lua", "Required": true })).is_err());
    assert!(with(json!({ "name": "builtin/ext-authz" })).is_err());
}

#[test]
fn a_sidecar_forwards_to_the_socket_of_its_service() {
    let web = json!({ "Name": "web", "SocketPath": "/a", "Connect": { "SidecarService": {} } });
    let sidecar = super::service(&web).unwrap().sidecar.unwrap().service;
    assert_eq!(sidecar.proxy.text("/LocalServiceSocketPath"), "/a");
}
