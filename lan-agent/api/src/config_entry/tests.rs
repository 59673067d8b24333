//! Parsing, normalized output, and the path in each validation error.

use std::time::Duration;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{ConfigEntryDefinition, ResolverFailover, ResolverTarget};
use crate::{
    failover_policy::{FailoverMode, FailoverPolicy, MinHealthy, Percentage, ReturnMode},
    rpc::RpcError,
};

fn read(value: &Value) -> Result<ConfigEntryDefinition, String> {
    ConfigEntryDefinition::from_json(value).map_err(|error| error.to_string())
}

/// A service-resolver `web` with additional fields.
fn resolver(fields: &Value) -> Value {
    let mut entry = json!({ "Kind": "service-resolver", "Name": "web" });
    entry.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    entry
}

fn body(value: &Value) -> Value {
    serde_json::from_str(&read(value).unwrap().body).unwrap()
}

fn target(service: Option<&str>, subset: Option<&str>, dc: Option<&str>) -> ResolverTarget {
    ResolverTarget {
        service: service.map(Into::into),
        subset: subset.map(Into::into),
        datacenter: dc.map(|name| name.parse().unwrap()),
    }
}

#[test]
fn both_spellings_are_accepted_and_consuls_is_returned() {
    let camel = json!({
        "Kind": "service-resolver",
        "Name": "web",
        "DefaultSubset": "v1",
        "Subsets": { "v1": { "Filter": "Service.Meta.version == v1", "OnlyPassing": true } },
        "Failover": { "*": {
            "Targets": [{ "Service": "web-alt", "Datacenter": "dc2" }],
            "MinHealthy": "50%",
            "Spill": true,
            "HoldDown": "1m30s",
        } },
        "ConnectTimeout": "15s",
        "LoadBalancer": {
            "Policy": "ring_hash",
            "HashPolicies": [{ "Field": "cookie", "FieldValue": "id", "CookieConfig": { "TTL": "10s" }, "SourceIP": true }],
        },
        "Meta": { "some_Key": "as it is" },
    });
    let snake = json!({
        "kind": "service-resolver",
        "name": "web",
        "modify_index": 7,
        "meta": { "some_Key": "as it is" },
        "namespace": "default",
        "load_balancer": [{
            "hash_policies": { "source_ip": true, "cookie_config": { "ttl": 10_000_000_000_u64 }, "field_value": "id", "field": "cookie" },
            "policy": "ring_hash",
        }],
        "connect_timeout": "15000ms",
        "failover": [{ "*": [{
            "hold_down": "90s",
            "spill": true,
            "min_healthy": "50%",
            "targets": [{ "datacenter": "dc2", "service": "web-alt", "peer": "" }],
            "policy": null,
        }] }],
        "subsets": { "v1": { "only_passing": true, "filter": "Service.Meta.version == v1" } },
        "default_subset": "v1",
    });
    assert_eq!(body(&camel), camel);
    assert_eq!(read(&snake).unwrap().body, read(&camel).unwrap().body);
}

#[test]
fn a_resolver_is_parsed() {
    let entry = resolver(&json!({
        "DefaultSubset": "v1",
        "Subsets": { "v1": { "Filter": "Service.ID == a" }, "v2": { "OnlyPassing": true } },
        "Failover": {
            "v1": { "ServiceSubset": "v2" },
            "*": { "Service": "alt", "Datacenters": ["dc2", "DC3"], "MinHealthy": 3, "HoldDown": "30s",
                "Return": "manual", "ReturnHealthy": "50%", "ReturnOver": "5m", "Weights": { "dc2": 1 } },
        },
    }));
    let read = read(&entry).unwrap();
    let resolver = read.resolver().unwrap();
    assert_eq!(resolver.default_subset.as_deref(), Some("v1"));
    assert_eq!(&*resolver.subsets["v1"].filter_text, "Service.ID == a");
    assert!(!resolver.subsets["v1"].only_passing && resolver.subsets["v2"].only_passing);
    let other = ResolverFailover {
        targets: vec![target(None, Some("v2"), None)],
        policy: FailoverPolicy::default(),
    };
    assert_eq!(resolver.failover(Some("v1")), Some(&other));
    let any = ResolverFailover {
        targets: vec![
            target(Some("alt"), None, Some("dc2")),
            target(Some("alt"), None, Some("dc3")),
        ],
        policy: FailoverPolicy {
            min_healthy: MinHealthy::Instances(3),
            returns: ReturnMode::Manual,
            return_healthy: Percentage(50),
            return_over: Some(Duration::from_secs(300)),
            mode: FailoverMode::Weights([("dc2".parse().unwrap(), 1)].into()),
            ..FailoverPolicy::default()
        },
    };
    for subset in [None, Some("v2"), Some("none")] {
        assert_eq!(resolver.failover(subset), Some(&any));
    }
    assert!(resolver.redirect.is_none());
}

#[test]
fn a_redirect_is_parsed() {
    let redirect =
        json!({ "Redirect": { "Service": "alt", "ServiceSubset": "v1", "Datacenter": "dc2" } });
    let read = read(&resolver(&redirect)).unwrap();
    let expected = target(Some("alt"), Some("v1"), Some("dc2"));
    assert_eq!(read.resolver().unwrap().redirect, Some(expected));
}

#[test]
fn defaults_are_stored_unchanged() {
    for entry in [
        json!({ "Kind": "service-defaults", "Name": "web", "Protocol": "http",
                "UpstreamConfig": { "Overrides": [{ "Name": "db", "Limits": { "MaxConnections": 3 } }] },
                "MaxInboundConnections": 0, "MeshGateway": {}, "Expose": { "Checks": false } }),
        json!({ "Kind": "proxy-defaults", "Name": "global",
                "Config": { "a": { "local_connect_timeout_ms": 1.5, "z": [null, true] }, "b_c": "D" },
                "AccessLogs": { "Enabled": true, "JSONFormat": "{}" } }),
    ] {
        assert_eq!(body(&entry), entry);
        assert!(read(&entry).unwrap().resolver().is_none());
    }
}

#[test]
fn empty_fields_are_omitted() {
    let entry = resolver(&json!({
        "Namespace": "", "Partition": "default", "DefaultSubset": "", "Subsets": {}, "Failover": null,
        "ConnectTimeout": "0s", "RequestTimeout": 0, "Meta": {}, "CreateIndex": 1, "ModifyIndex": 2, "Hash": 3,
    }));
    assert_eq!(body(&entry), resolver(&json!({})));
}

#[test]
fn scalars_are_converted_to_the_type_of_their_field() {
    let entry = resolver(&json!({
        "DefaultSubset": 1,
        "Subsets": { "1": { "OnlyPassing": "true" }, "v2": { "OnlyPassing": 0 } },
        "Failover": { "v2": { "Datacenters": "dc2" } },
    }));
    let expected = resolver(&json!({
        "DefaultSubset": "1",
        "Subsets": { "1": { "OnlyPassing": true }, "v2": { "OnlyPassing": false } },
        "Failover": { "v2": { "Datacenters": ["dc2"] } },
    }));
    assert_eq!(body(&entry), expected);
    assert_eq!(body(&json!({ "Kind": "service-defaults", "Name": 5 }))["Name"], "5");
}

#[test]
fn strings_are_escaped_as_in_go() {
    let entry = resolver(&json!({ "Meta": { "a": "<&>\u{2028}" } }));
    let read = read(&entry).unwrap();
    assert!(read.body.contains(r#""a":"\u003c\u0026\u003e\u2028""#), "{}", read.body);
    assert_eq!(body(&entry), entry);
}

/// Fields of `web`, and the expected error.
const MISTAKES: &[(&str, &str)] = &[
    (r#"{"Nmae":"x"}"#, "service-resolver/web: Nmae: unknown field, expected one of Kind, Name, "),
    (r#"{"DefaultSubset":[]}"#, "DefaultSubset: expected a string, found a list"),
    (r#"{"Subsets":[1]}"#, "Subsets: expected an object, found a list"),
    (
        r#"{"Subsets":{"v1":{"OnlyPassing":"yes"}}}"#,
        r#"Subsets["v1"].OnlyPassing: expected true or false, found the string "yes""#,
    ),
    (
        r#"{"Subsets":{"v1":{"filter":"Nope == 1"}}}"#,
        r#"Subsets["v1"].Filter: Selector "Nope" is not valid"#,
    ),
    (r#"{"Subsets":{"v1":{"filter":"(("}}}"#, r#"Subsets["v1"].Filter: 1:"#),
    (r#"{"Subsets":{"v.1":{}}}"#, r#"Subsets["v.1"]: the name of a subset must be a DNS label"#),
    (
        r#"{"DefaultSubset":"v2","Subsets":{"v1":{}}}"#,
        r#"DefaultSubset: subset "v2" is not defined in Subsets (defined: v1)"#,
    ),
    (
        r#"{"DefaultSubset":"v1","default_subset":"v1"}"#,
        "default_subset: set twice, in two spellings",
    ),
    (r#"{"ConnectTimeout":"5"}"#, "ConnectTimeout: time: missing unit in duration"),
    (r#"{"ConnectTimeout":-5}"#, "ConnectTimeout: expected a duration such as \"10s\", found -5"),
    (r#"{"Redirect":{}}"#, "Redirect: empty"),
    (r#"{"Redirect":{"Service":""}}"#, "Redirect: empty"),
    (r#"{"Redirect":{"Service":"WEB"}}"#, "Redirect.Service: redirects to the service itself"),
    (
        r#"{"Redirect":{"ServiceSubset":"v1","Datacenter":"dc2"}}"#,
        "Redirect.ServiceSubset: a redirected service has no subsets",
    ),
    (
        r#"{"Redirect":{"Datacenter":"d c"}}"#,
        "Redirect.Datacenter: datacenter name \"d c\" can't hold ' '",
    ),
    (
        r#"{"Redirect":{"Service":"a"},"Failover":{"*":{"Datacenters":["dc2"]}}}"#,
        "Redirect: Failover has no effect together with a redirect",
    ),
    (
        r#"{"Redirect":{"Service":"a","Peer":"p"}}"#,
        "Redirect.Peer: cluster peers are not supported",
    ),
    (
        r#"{"Redirect":{"SamenessGroup":"g"}}"#,
        "Redirect.SamenessGroup: sameness groups are not supported",
    ),
    (
        r#"{"Failover":{"*":{"Datacenters":["dc2"],"HoldDown":3600000}}}"#,
        r#"Failover["*"].HoldDown: 3600000 has no unit: use "3600000s" for seconds"#,
    ),
    (r#"{"ConnectTimeout":15}"#, r#"ConnectTimeout: 15 has no unit: use "15s" for seconds"#),
    (
        r#"{"Failover":{"*":{"Datacenters":["dc2"],"Weights":{"dc1":0.9,"dc2":0.1}}}}"#,
        r#"Failover["*"].Weights["dc1"]: expected a whole number that is not negative, found 0.9"#,
    ),
    (r#"{"Meta":{"version":1.10}}"#, r#"Meta["version"]: expected a string, found 1.1"#),
    (r#"{"Namespace":"n"}"#, "Namespace: namespaces are not supported"),
    (r#"{"Partition":"p"}"#, "Partition: partitions are not supported"),
    (
        r#"{"Failover":{"v1":{"Datacenters":["dc2"]}}}"#,
        r#"Failover["v1"]: subset "v1" is not defined in Subsets (defined: none)"#,
    ),
    (r#"{"Failover":{"*":{}}}"#, r#"Failover["*"]: no target"#),
    (r#"{"Failover":{"*":{"MinHealthy":2}}}"#, r#"Failover["*"]: no target"#),
    (
        r#"{"Failover":{"*":{"Datacenters":["dc2",""]}}}"#,
        r#"Failover["*"].Datacenters[1]: a datacenter name can't be empty"#,
    ),
    (
        r#"{"Failover":{"*":{"Datacenters":["dc2",{}]}}}"#,
        r#"Failover["*"].Datacenters[1]: expected a string, found an object"#,
    ),
    (
        r#"{"Failover":{"*":{"Targets":[{"Datacenter":"dc2"}],"Service":"a"}}}"#,
        r#"Failover["*"].Service: Service has no effect together with Targets"#,
    ),
    (
        r#"{"Failover":{"*":{"Targets":[{"Datacenter":"dc2"}],"Datacenters":["dc3"]}}}"#,
        r#"Failover["*"].Datacenters: Datacenters has no effect together with Targets"#,
    ),
    (
        r#"{"Failover":{"*":{"Targets":[{"Datacenter":"dc2"},{"Service":"web"}]}}}"#,
        r#"Failover["*"].Targets[1]: same as the failed instances"#,
    ),
    (
        r#"{"Failover":{"*":{"Targets":[{}]}}}"#,
        r#"Failover["*"].Targets[0]: same as the failed instances"#,
    ),
    (
        r#"{"Failover":{"*":{"Targets":[{"Datacenter":"dc2"},{"Peer":"p"}]}}}"#,
        r#"Failover["*"].Targets[1].Peer: cluster peers are not supported"#,
    ),
    (
        r#"{"Failover":{"*":{"Targets":[{"ServiceSubset":"v1"}]}}}"#,
        r#"Failover["*"].Targets[0].ServiceSubset: subset "v1" is not defined in Subsets"#,
    ),
    (
        r#"{"Failover":{"*":{"Targets":[{"Datacentre":"dc2"}]}}}"#,
        r#"Failover["*"].Targets[0].Datacentre: unknown field, expected one of Service, "#,
    ),
    (
        r#"{"Failover":{"*":{"ServiceSubset":"v1"}}}"#,
        r#"Failover["*"].ServiceSubset: subset "v1" is not defined in Subsets"#,
    ),
    (r#"{"Failover":{"*":{"Service":"web"}}}"#, r#"Failover["*"]: same as the failed instances"#),
    (
        r#"{"Subsets":{"v1":{}},"Failover":{"v1":{"ServiceSubset":"v1"}}}"#,
        r#"Failover["v1"]: same as the failed instances"#,
    ),
    (
        r#"{"Failover":{"*":{"Datacenters":["dc2"],"MinHealthy":0}}}"#,
        r#"Failover["*"].MinHealthy: expected a number of at least 1, or a percentage from "1%" to "100%", found 0"#,
    ),
    (
        r#"{"Failover":{"*":{"Datacenters":["dc2"],"MinHealthy":"101%"}}}"#,
        r#"Failover["*"].MinHealthy: expected a number of at least 1, or a percentage"#,
    ),
    (
        r#"{"Failover":{"*":{"Datacenters":["dc2"],"MinHealthy":true}}}"#,
        r#"Failover["*"].MinHealthy: expected a number of at least 1, or a percentage"#,
    ),
    (
        r#"{"Failover":{"*":{"Datacenters":["dc2"],"HoldDown":"soon"}}}"#,
        r#"Failover["*"].HoldDown: time: invalid duration"#,
    ),
    (
        r#"{"Failover":{"*":{"Datacenters":["dc2"],"Namespace":"n"}}}"#,
        r#"Failover["*"].Namespace: namespaces are not supported"#,
    ),
    (
        r#"{"LoadBalancer":{"HashPolicies":[{"Terminal":[]}]}}"#,
        "LoadBalancer.HashPolicies[0].Terminal: expected true or false, found a list",
    ),
    (r#"{"Meta":{"a":{}}}"#, r#"Meta["a"]: expected a string, found an object"#),
];

#[test]
fn regular_expressions_of_subsets_are_small() {
    let with = |pattern: &str| {
        let filter = format!("Service.ID matches `{pattern}`");
        read(&resolver(&json!({ "Subsets": { "v1": { "Filter": filter } } })))
    };
    assert!(with(r"(?i)^\pL+-[a-z0-9-]{1,63}\..*$").is_ok());
    let error = with(r"\pL{10}").unwrap_err();
    assert!(error.ends_with("exceeds size limit of 131072 bytes."), "{error}");
}

#[test]
fn every_error_contains_the_path() {
    for (fields, expected) in MISTAKES {
        let error = read(&resolver(&serde_json::from_str(fields).unwrap())).unwrap_err();
        let entry = "service-resolver/web: ";
        let expected = format!("{entry}{}", expected.trim_start_matches(entry));
        assert!(error.starts_with(&expected), "\n{fields}\n{error}\n{expected}");
    }
}

#[test]
fn resolvers_that_consul_accepts_are_valid() {
    for fields in [
        json!({ "Failover": { "*": { "Datacenters": ["dc2", "dc3", "dc2"] } } }),
        json!({ "Redirect": { "Service": "a" }, "Subsets": { "v1": {} }, "DefaultSubset": "v1" }),
    ] {
        assert_eq!(read(&resolver(&fields)).err(), None, "{fields}");
    }
}

#[test]
fn invalid_kinds_and_names_are_rejected() {
    for (entry, expected) in [
        (json!([]), "expected an object, found a list"),
        (json!({ "Name": "x" }), "Kind: required"),
        (json!({ "kind": [] }), "kind: expected a string, found a list"),
        (
            json!({ "Kind": "tcp-route", "Name": "x" }),
            "unsupported config entry kind \"tcp-route\": use one of service-resolver, service-router, service-splitter, service-defaults, proxy-defaults, service-intentions, ingress-gateway, terminating-gateway, mesh",
        ),
        (json!({ "Kind": "service-defaults" }), "service-defaults: Name: required"),
        (
            json!({ "Kind": "service-defaults", "Name": "a\n" }),
            "service-defaults/a\n: Name: contains control characters",
        ),
        (
            json!({ "Kind": "proxy-defaults", "Name": "web" }),
            "proxy-defaults/web: Name: the name must be \"global\"",
        ),
    ] {
        assert_eq!(read(&entry).unwrap_err(), expected);
    }
    let refused = ConfigEntryDefinition::parse("{").unwrap_err();
    assert!(
        matches!(&refused, RpcError::Bad(text) if text.starts_with("Request decode failed: EOF"))
    );
}

#[test]
fn entries_of_later_versions_are_kept_and_parsed_if_possible() {
    let body = r#"{"Kind":"service-resolver","Name":"web","Invented":[1],"Redirect":{"Service":"a","New":2}}"#;
    let restored =
        ConfigEntryDefinition::from_stored("service-resolver".into(), "web".into(), body.into());
    assert_eq!(&*restored.body, body);
    assert_eq!(restored.resolver().unwrap().redirect, Some(target(Some("a"), None, None)));
    let other = r#"{"Redirect":"an other form"}"#;
    let restored =
        ConfigEntryDefinition::from_stored("service-resolver".into(), "web".into(), other.into());
    assert!(restored.resolver().is_none() && &*restored.body == other);
}

/// Generates objects that are almost valid.
fn nearly() -> impl Strategy<Value = Value> {
    let name = prop::sample::select(
        &["web", "v1", "v2", "*", "dc2", "dc3", "", "50%", "10s", "ID == a"][..],
    );
    let leaf = prop_oneof![
        4 => name.clone().prop_map(Value::from),
        1 => any::<bool>().prop_map(Value::from),
        1 => (0..4_u32).prop_map(Value::from),
        1 => Just(Value::Null),
    ];
    leaf.prop_recursive(5, 60, 5, move |inner| {
        let field = prop::sample::select(
            &[
                "Subsets",
                "Failover",
                "Redirect",
                "Targets",
                "Datacenters",
                "Service",
                "ServiceSubset",
                "Datacenter",
                "DefaultSubset",
                "Filter",
                "MinHealthy",
                "HoldDown",
                "Spill",
                "v1",
                "v2",
                "*",
                "Meta",
            ][..],
        );
        prop_oneof![
            1 => prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            4 => prop::collection::vec((field, inner), 0..4).prop_map(|fields| {
                fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect::<Value>()
            }),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Normalizing is idempotent, stored entries are restored unchanged, and every error contains a
    /// path.
    #[test]
    fn accepted_entries_are_stable(fields in nearly()) {
        let Some(fields) = fields.as_object() else { return Ok(()) };
        let entry = resolver(&Value::Object(fields.clone()));
        match read(&entry) {
            Ok(first) => {
                let second = read(&serde_json::from_str(&first.body).unwrap()).unwrap();
                prop_assert_eq!(&second, &first);
                let restored = ConfigEntryDefinition::from_stored(first.kind.clone(), first.name.clone(), first.body.clone());
                prop_assert_eq!(
                    format!("{:?}", restored.resolver()),
                    format!("{:?}", first.resolver())
                );
                let resolver = first.resolver().unwrap();
                prop_assert!(resolver.redirect.is_none() || resolver.failovers().next().is_none());
                prop_assert!(resolver.failovers().all(|(_, failover)| !failover.targets.is_empty()));
            }
            Err(error) => prop_assert!(error.matches(": ").count() >= 2, "{}", error),
        }
    }
}

#[test]
fn a_repeated_key_is_rejected() {
    let text = r#"{"Kind":"service-resolver","Name":"web","Name":"api"}"#;
    let error = ConfigEntryDefinition::parse(text).unwrap_err().to_string();
    assert!(error.contains(r#""Name" is set twice"#), "{error}");
}

#[test]
fn settings_that_proxies_would_not_follow_are_rejected() {
    let ingress =
        |listeners| json!({ "Kind": "ingress-gateway", "Name": "a", "Listeners": listeners });
    let any = json!({ "Name": "*", "Hosts": ["a.example"] });
    let misspelled = json!({ "Defaults": { "MeshGateway": { "Mode": "locl" } } });
    for (entry, expected) in [
        (ingress(json!([{}])), "a port of its own"),
        (ingress(json!([{ "Port": 1 }, { "Port": 1 }])), "a port of its own"),
        (ingress(json!([{ "Port": 1, "Protocol": "htp" }])), "Listeners[0].Protocol"),
        (
            ingress(json!([{ "Port": 1, "Services": [{ "Name": "a" }, { "Name": "b" }] }])),
            "one service",
        ),
        (ingress(json!([{ "Port": 1, "Services": [{ "Name": "*" }] }])), "one service"),
        (ingress(json!([{ "Port": 1, "Protocol": "http", "Services": [any] }])), "Hosts"),
        (json!({ "Kind": "service-defaults", "Name": "a", "UpstreamConfig": misspelled }), "locl"),
        (
            json!({ "Kind": "service-resolver", "Name": "a", "Failover": { "*": { "Datacenters": "" } } }),
            "no target",
        ),
    ] {
        let error = read(&entry).unwrap_err().to_string();
        assert!(error.contains(expected), "{entry}: {error}");
    }
}

#[test]
fn options_in_meta_act_like_the_fields_and_are_stored_as_written() {
    let meta = json!({
        "causeway-failover-return": "manual",
        "causeway-failover-min-healthy": "2",
        "Causeway_Failover_HoldDown": "60s",
        "causeway-failover-by-capacity": "true",
        "causeway-failover-normal-size": r#"{"dc1": 4}"#,
        "owner": "shop",
    });
    let targets = json!({ "*": { "Datacenters": ["dc2"], "HoldDown": "1m0s" } });
    let in_meta = resolver(&json!({ "Failover": targets, "Meta": meta }));
    let in_fields = resolver(&json!({ "Failover": { "*": {
        "Datacenters": ["dc2"], "Return": "manual", "MinHealthy": 2, "HoldDown": "1m",
        "ByCapacity": true, "NormalSize": { "dc1": 4 },
    } } }));
    let failover = |entry: ConfigEntryDefinition| entry.resolver().unwrap().failover(None).cloned();

    let written = read(&in_meta).unwrap();
    assert_eq!(body(&in_meta), in_meta);
    let ConfigEntryDefinition { kind, name, body, .. } = written.clone();
    for entry in [written, ConfigEntryDefinition::from_stored(kind, name, body)] {
        assert_eq!(failover(entry), failover(read(&in_fields).unwrap()));
    }

    let off = resolver(&json!({ "Meta": { "causeway-failover-datacenters": "[]" } }));
    assert_eq!(failover(read(&off).unwrap()).unwrap().targets, [ResolverTarget::default()]);
}

#[test]
fn an_unknown_invalid_or_conflicting_option_in_meta_is_rejected() {
    for (key, value, reason) in [
        ("causeway-failover-retrun", "manual", "expected one of causeway-failover-min-healthy, "),
        ("causeway-return", "manual", "unknown option"),
        ("causway-failover-return", "manual", "unknown option"),
        ("causeway-failover-service", "other", "unknown option"),
        ("causeway-failover-hold-down", "30", "unit"),
        ("causeway-failover-on-errors", "sometimes", "\"off\", \"report\" or \"move\""),
        ("causeway-failover-on-errors", "", "empty"),
        ("causeway-failover-return", "manual", "conflicts with Return"),
    ] {
        let failover = json!({ "*": { "Datacenters": ["dc2"], "Return": "auto" } });
        let entry = resolver(&json!({ "Failover": failover, "Meta": { key: value } }));
        let error = read(&entry).unwrap_err();
        assert!(error.contains(reason), "{error}");

        let kind = "service-resolver".into();
        let stored =
            ConfigEntryDefinition::from_stored(kind, "web".into(), entry.to_string().into());
        assert!(stored.resolver().is_some(), "a stored policy must keep working");
    }
}
