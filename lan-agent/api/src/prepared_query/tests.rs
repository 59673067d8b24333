//! Validation, lookups and templates of prepared queries.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

fn read(value: &Value) -> Result<PreparedQueryDefinition, String> {
    PreparedQueryDefinition::parse(&value.to_string(), true).map_err(|error| error.to_string())
}

/// Returns the error for an invalid definition.
fn refused(query: Value) -> String {
    read(&query).unwrap_err()
}

#[test]
fn invalid_queries_are_rejected_with_a_reason() {
    let web = json!({ "Service": "web" });
    let with = |fields: Value| {
        let mut query = json!({ "Name": "q", "Service": web });
        query.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        refused(query)
    };
    let failover =
        |failover: Value| with(json!({ "Service": { "Service": "web", "Failover": failover } }));
    let template = |regexp: &str, service: &str| {
        let template = json!({ "Type": "name_prefix_match", "Regexp": regexp });
        with(json!({ "Template": template, "Service": { "Service": service } }))
    };
    let table = [
        (refused(json!({ "Service": web })), "Invalid prepared query: Must be bound to a session"),
        (
            refused(json!({ "Name": "q" })),
            "Invalid prepared query: Must provide a Service name to query",
        ),
        (with(json!({ "ID": "x" })), "ID must be empty when creating a new prepared query"),
        (
            with(json!({ "DNS": { "TTL": "-1s" } })),
            "Invalid prepared query: DNS TTL '-1s', must be >=0",
        ),
        (
            failover(json!({ "NearestN": -1 })),
            "Invalid prepared query: Bad NearestN '-1', must be >= 0",
        ),
        (
            failover(json!({ "NearestN": 1, "Targets": [{ "Datacenter": "dc2" }] })),
            "Invalid prepared query: Targets cannot be populated with NearestN or Datacenters",
        ),
        (
            with(json!({ "Template": { "Type": "other" } })),
            "failed compiling template: Bad Template.Type 'other'",
        ),
        (template("", "${name"), "failed compiling template: Bad format '${name': a ${ has no }"),
        (
            template("", "${1 + 1}"),
            "failed compiling template: Bad evaluation for '${1 + 1}': \"1 + 1\" is none of name.full, \
             name.prefix, name.suffix, match(N), agent.segment",
        ),
    ];
    for (found, expected) in table {
        assert!(found.ends_with(expected), "{found}\n{expected}");
    }
    for (found, part) in [
        (with(json!({ "DNS": { "TTL": "x" } })), "Bad DNS TTL 'x'"),
        (failover(json!({ "Datacenters": ["a b"] })), "Failover: "),
        (failover(json!({ "Targets": [{ "Peer": "east" }] })), "peering is not supported"),
        (template("(", "web"), "Bad Regexp: "),
        (refused(json!({ "Name": 7 })), "Request decode failed: "),
        (refused(json!([])), "Request decode failed: a prepared query is an object"),
        (with(json!({ "Service": ["web"] })), "Request decode failed: Service is an object"),
        (failover(json!({ "Targets": {} })), "Request decode failed: Targets is a list of objects"),
    ] {
        assert!(found.contains(part), "{found}\n{part}");
    }
}

#[test]
fn field_names_ignore_case_and_unknown_fields_are_ignored() {
    let query = json!({
        "name": "Q", "dns": { "ttl": "10s" }, "Color": "red", "token": null,
        "service": {
            "SERVICE": "web", "onlypassing": true, "tags": ["a", "!b"], "ignorecheckids": ["c"],
            "nodemeta": { "Rack": "1" }, "servicemeta": { "v": "2" }, "near": "_agent",
            "failover": { "nearestn": 2, "datacenters": ["dc2"] },
        },
    });
    let definition = read(&query).unwrap();
    let spec = definition.spec();
    let texts = |text: &str| -> Vec<Text> { vec![text.into()] };
    assert_eq!((&*spec.service, spec.nearest), ("web", 2));
    assert_eq!(spec.datacenters, ["dc2".parse().unwrap()]);
    assert_eq!(spec.dns_ttl, Some(Duration::from_secs(10)));
    let selection = &spec.selection;
    assert_eq!((&selection.tags, &selection.without_tags), (&texts("a"), &texts("b")));
    assert_eq!(selection.ignored_checks, texts("c"));
    assert_eq!(selection.worst_status, Some(CheckStatus::Passing));
    assert_eq!(selection.node_meta, StrMap::from([("Rack".into(), "1".into())]));
    assert_eq!(selection.service_meta, StrMap::from([("v".into(), "2".into())]));
    assert_eq!(&*selection.near, "_agent");
    // The stored form is complete.
    let restored = PreparedQueryDefinition::from_stored(definition.body()).unwrap();
    assert_eq!((restored.spec(), restored.body()), (spec, definition.body()));
}

#[test]
fn a_lost_selection_or_failover_rule_is_rejected() {
    for (query, field) in [
        (json!({ "Service": { "Service": "web" }, "Failover": { "NearestN": 3 } }), "Failover"),
        (json!({ "Service": { "Service": "db", "Tag": "primary" } }), "Tag"),
        (json!({ "Service": { "Service": "db", "NearestN": 3 } }), "NearestN"),
        (json!({ "Service": { "Service": "db", "SamenessGroup": "all" } }), "SamenessGroup"),
    ] {
        let Err(RpcError::Bad(text)) = PreparedQueryDefinition::parse(&query.to_string(), true)
        else {
            panic!("{query} is not rejected as invalid");
        };
        assert!(text.contains(&format!("unknown field {field:?}")), "{text}");
    }
}

#[test]
fn a_misplaced_field_may_repeat_the_definition() {
    let failover = json!({ "NearestN": 3 });
    let service = json!({ "Service": "web", "Failover": failover, "Tags": ["a"], "Tag": "a" });
    let query = json!({ "Name": "a", "Service": service, "Failover": failover });
    assert_eq!(PreparedQueryDefinition::parse(&query.to_string(), true).unwrap().spec().nearest, 3);
}

#[test]
fn fields_of_current_consul_are_accepted() {
    let service = json!({
        "Service": "web", "only_passing": true, "SamenessGroup": "", "Peer": "", "Namespace": "default",
    });
    let definition = read(&json!({ "Name": "q", "Service": service, "CreateIndex": 7 })).unwrap();
    assert_eq!(definition.spec().selection.worst_status, Some(CheckStatus::Passing));
}

#[test]
fn queries_have_consuls_json_format() {
    let definition = read(&json!({ "Name": "q", "Service": { "Service": "web" } })).unwrap();
    let json: Value = serde_json::from_str(&definition.to_json("id", 3, 4).unwrap()).unwrap();
    let expected = json!({
        "ID": "id", "Name": "q", "Session": "", "Token": "",
        "Template": { "Type": "", "Regexp": "", "RemoveEmptyTags": false },
        "Service": {
            "Service": "web", "Failover": { "NearestN": 0, "Datacenters": null },
            "OnlyPassing": false, "IgnoreCheckIDs": null, "Near": "", "Tags": null,
            "NodeMeta": null, "ServiceMeta": null, "Connect": false,
        },
        "DNS": { "TTL": "" }, "CreateIndex": 3, "ModifyIndex": 4,
    });
    assert_eq!(json, expected);
    let targets = json!({ "Targets": [{ "Datacenter": "dc2" }] });
    let service = json!({ "Service": "web", "Failover": targets });
    let definition = read(&json!({ "Name": "q", "Service": service })).unwrap();
    assert!(
        definition.to_json("id", 3, 4).unwrap().contains(r#""Targets":[{"Datacenter":"dc2"}]"#)
    );
    assert_eq!(definition.spec().datacenters, ["dc2".parse().unwrap()]);
}

/// A template `geo-` whose service has the given tags.
fn template(regexp: &str, remove_empty_tags: bool, texts: &[&str]) -> PreparedQueryDefinition {
    let kind = "name_prefix_match";
    let template = json!({ "Type": kind, "Regexp": regexp, "RemoveEmptyTags": remove_empty_tags });
    let failover = json!({ "Datacenters": ["${match(2)}"] });
    let service = json!({ "Service": "${name.suffix}", "Tags": texts, "Failover": failover });
    read(&json!({ "Name": "geo-", "Template": template, "Service": service })).unwrap()
}

#[test]
fn a_template_is_rendered_with_the_name() {
    let texts = [
        "${name.full}",
        "${ name.prefix }x",
        "a${match(1)}b${match(9)}",
        "$${name.full}",
        "${agent.segment}",
    ];
    let spec =
        template("^geo-(.*)-([^-]+)$", true, &texts).render("Geo-web-dc2", "").unwrap().spec();
    let tags: Vec<&str> = spec.selection.tags.iter().map(|tag| &**tag).collect();
    // The regular expression is case-sensitive.
    assert_eq!(
        (&*spec.service, tags),
        ("web-dc2", vec!["Geo-web-dc2", "geo-x", "ab", "${name.full}"])
    );
    assert_eq!(spec.datacenters, []);
    let spec =
        template("^geo-(.*)-([^-]+)$", false, &texts).render("geo-web-dc2", "").unwrap().spec();
    assert_eq!((&*spec.selection.tags[2], &*spec.selection.tags[4]), ("awebb", ""));
    assert_eq!(spec.datacenters, ["dc2".parse().unwrap()]);
    let in_segment = template("", true, &["${agent.segment}"]).render("geo-web", "alpha");
    assert_eq!(&*in_segment.unwrap().spec().selection.tags[0], "alpha");
}

#[test]
fn the_length_of_a_rendered_query_is_limited() {
    let tags = vec!["${name.full}"; 4000];
    let template = json!({ "Type": "name_prefix_match" });
    let query =
        json!({ "Name": "", "Template": template, "Service": { "Service": "web", "Tags": tags } });
    let definition = read(&query).unwrap();
    assert_eq!(definition.render("short-name", "").unwrap().spec().selection.tags.len(), 4000);
    let refused = definition.render(&"x".repeat(30_000), "").unwrap_err().to_string();
    assert!(refused.contains("use a shorter name"), "{refused}");
}

#[test]
fn a_definition_above_the_limit_is_too_large() {
    let tags = ["t".repeat(DEFINITION_LEN_MAX)];
    let query = json!({ "Name": "q", "Service": { "Service": "web", "Tags": tags } });
    let error = PreparedQueryDefinition::parse(&query.to_string(), true).unwrap_err();
    assert!(matches!(&error, RpcError::TooLarge(text) if text.ends_with("max: 65536")), "{error}");
}

proptest! {
    #[test]
    fn any_template_is_rendered_or_rejected(regexp in ".{0,20}", text in "[${}a-z().0-9 ]{0,30}", name in ".{0,20}") {
        let template = json!({ "Type": "name_prefix_match", "Regexp": regexp });
        let service = json!({ "Service": "web", "Near": text, "Tags": [text], "NodeMeta": { "a": text } });
        let read = read(&json!({ "Name": "", "Template": template, "Service": service }));
        if let Ok(definition) = read {
            let restored = PreparedQueryDefinition::from_stored(definition.body()).unwrap();
            prop_assert_eq!(restored.render(&name, "").unwrap().spec(), definition.render(&name, "").unwrap().spec());
        }
    }
}
