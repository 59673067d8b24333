//! Precedence, validation and changes of intentions.

use serde_json::json;

use super::{entry::ServiceIntentions, *};
use crate::{
    acl_record::Timestamp,
    config_entry::ConfigEntryDefinition,
    intention_change::{IntentionChange, IntentionKey, service_name},
};

fn entry(name: &str, sources: Value) -> Result<ConfigEntryDefinition, String> {
    let entry = json!({ "Kind": "service-intentions", "Name": name, "Sources": sources });
    ConfigEntryDefinition::from_json(&entry).map_err(|error| error.to_string())
}

fn parsed(entry: &ConfigEntryDefinition) -> ServiceIntentions {
    ServiceIntentions::from_stored(&entry.name, &entry.body)
}

fn intentions(entry: &ConfigEntryDefinition) -> Vec<Intention> {
    parsed(entry).intentions(1, 1).collect()
}

fn apply(
    current: Option<&ConfigEntryDefinition>,
    change: IntentionChange,
) -> Result<Option<ConfigEntryDefinition>, String> {
    change.apply(&"db".into(), current.map(parsed), Timestamp(0)).map_err(|error| error.to_string())
}

fn create(id: &str, source: &str) -> IntentionChange {
    let body = json!({ "SourceName": source, "DestinationName": "db", "Action": "allow" });
    IntentionChange::Create { id: id.into(), body: body.to_string().into() }
}

fn names(source: &str) -> IntentionKey {
    IntentionKey::Names { source: source.into(), destination: "db".into() }
}

#[test]
fn the_most_specific_destination_decides_and_then_the_source() {
    let rule = |name: &str, action: &str| json!({ "Name": name, "Action": action });
    let of_db = entry("db", json!([rule("*", "deny"), rule("Web", "allow")])).unwrap();
    let of_all = entry("*", json!([rule("admin", "allow"), rule("*", "deny")])).unwrap();
    let all = [intentions(&of_all), intentions(&of_db)].concat();
    for (source, destination, expected) in [
        ("web", "DB", (true, 9)),
        ("admin", "db", (false, 8)),
        ("admin", "cache", (true, 6)),
        ("web", "cache", (false, 5)),
    ] {
        let decision = decide(&all, source, destination, DefaultPolicy::Allow);
        assert_eq!((decision.is_allowed, decision.intention.unwrap().precedence), expected);
    }
}

#[test]
fn the_default_policy_decides_without_a_match() {
    assert!(decide(&[], "web", "db", DefaultPolicy::Allow).is_allowed);
    assert!(!decide(&[], "web", "db", DefaultPolicy::Deny).is_allowed);
}

#[test]
fn rules_for_requests_and_unreadable_entries_deny_connections() {
    let permissions = json!([{ "Action": "allow", "HTTP": { "PathPrefix": "/" } }]);
    let with_rules = entry("db", json!([{ "Name": "web", "Permissions": permissions }])).unwrap();
    let body = r#"{"Name":"db","Sources":[{"Name":"web","Action":"audit"}]}"#.into();
    let newer = ConfigEntryDefinition::from_stored(with_rules.kind.clone(), "db".into(), body);
    for entry in [with_rules, newer] {
        assert!(!decide(&intentions(&entry), "web", "db", DefaultPolicy::Allow).is_allowed);
    }
}

#[test]
fn invalid_entries_name_the_field() {
    let allow = |name: &str| json!({ "Name": name, "Action": "allow" });
    for (name, sources, expected) in [
        ("db", json!([]), "Sources: at least one source is required"),
        ("db", json!([{ "Name": "web" }]), "Sources[0].Action: must be \"allow\" or \"deny\""),
        ("db", json!([allow("web"), allow("WEB")]), "Sources[1]: \"WEB\" is listed twice"),
        ("db", json!([allow("web-*")]), "Sources[0].Name: \"*\" is only possible as the whole"),
        ("db*", json!([allow("web")]), "Name: \"*\" is only possible as the whole"),
        ("db", json!([{ "Name": "a", "Action": "deny", "Peer": "p" }]), "peers are not supported"),
    ] {
        let error = entry(name, sources).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_change_leaves_the_other_sources_and_keeps_the_id() {
    let one = apply(None, create("1", "web")).unwrap();
    let two = apply(one.as_ref(), create("2", "api")).unwrap();
    let deny = IntentionChange::Set { key: names("WEB"), body: r#"{"Action":"deny"}"#.into() };
    let changed = apply(two.as_ref(), deny).unwrap().unwrap();
    let found: Vec<_> = intentions(&changed).into_iter().map(|it| (it.id, it.action)).collect();
    let allow = Some(IntentionAction::Allow);
    let deny = Some(IntentionAction::Deny);
    assert_eq!(found, [("2".into(), allow), ("1".into(), deny)]);
}

#[test]
fn a_repeated_creation_is_no_duplicate() {
    let one = apply(None, create("1", "web")).unwrap();
    assert_eq!(apply(one.as_ref(), create("1", "web")).unwrap(), one);
    let error = apply(one.as_ref(), create("2", "web")).unwrap_err();
    assert!(error.contains("duplicate intention found"), "{error}");
}

#[test]
fn the_entry_is_deleted_with_its_last_source() {
    let one = apply(None, create("1", "web")).unwrap();
    assert_eq!(apply(one.as_ref(), IntentionChange::Delete(names("api"))).unwrap(), one);
    assert_eq!(apply(one.as_ref(), IntentionChange::Delete(names("web"))), Ok(None));
}

#[test]
fn names_may_have_the_default_namespace() {
    for name in ["web", "default/web", "default/default/web"] {
        assert_eq!(&*service_name(name).unwrap(), "web");
    }
    for name in ["", "team/web", "default/"] {
        assert!(service_name(name).is_err(), "{name}");
    }
}
