//! Parses the rules of a policy, in HCL or JSON.
//!
//! ```text
//! acl = "read"                                         a resource without names
//! key "a" { policy = "write" }                         one name
//! key_prefix "a/" { policy = "list" }                  every name with this prefix
//! service "web" { policy = "read" intentions = "write" }
//! ```
//!
//! In JSON, blocks are objects or lists of objects. Unknown resources are rejected, because a typing
//! error in a rule would otherwise go unnoticed. Rules for features of Consul Enterprise have no
//! effect. They are parsed, because stored policies may have them, but servers reject them in a write.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::{
    acl::{Resource, Rule, RuleName, RuleSet},
    hcl,
};

/// Ends the names of rules for prefixes.
const PREFIX: &str = "_prefix";

/// Rules for workload identities belong to a feature that Causeway does not have. They are accepted,
/// because a built-in template contains one.
const IDENTITY: &str = "identity";

/// Rules for features of Consul Enterprise.
const ENTERPRISE: [&str; 3] = ["namespace", "partition", "sentinel"];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Failed to parse {rules}: {0}", rules = crate::error_text::ACL_RULES)]
pub struct RuleError(String);

/// The rules of a policy.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PolicyRules {
    pub rules: RuleSet,
    /// Names with capital letters whose case is ignored, as the policy spells them.
    pub folded_names: BTreeSet<String>,
    /// Names of rules for Consul Enterprise, such as `namespace_prefix`.
    pub enterprise: BTreeSet<String>,
}

/// Parses the text of a policy.
pub fn parse(text: &str) -> Result<PolicyRules, RuleError> {
    let value = if text.trim_start().starts_with('{') {
        serde_json::from_str(text).map_err(|error| RuleError(error.to_string()))?
    } else {
        hcl::parse(text).map_err(|error| RuleError(error.to_string()))?.value
    };
    let Value::Object(resources) = value else {
        return Err(RuleError("expected an object with rules".to_owned()));
    };
    let mut parsed = PolicyRules::default();
    for (key, value) in &resources {
        add_resource(&mut parsed, key, value)
            .map_err(|reason| RuleError(format!("{key}{reason}")))?;
    }
    Ok(parsed)
}

/// Adds the rules for one key. Errors start where the key ends.
fn add_resource(parsed: &mut PolicyRules, key: &str, value: &Value) -> Result<(), String> {
    let (name, is_prefix) = match key.strip_suffix(PREFIX) {
        Some(name) => (name, true),
        None => (key, false),
    };
    if ENTERPRISE.contains(&name) {
        parsed.enterprise.insert(key.to_owned());
        return Ok(());
    }
    // Intentions are set within the rules of services.
    let resource = Resource::from_name(name).filter(|resource| *resource != Resource::Intention);
    match resource {
        Some(resource) if !resource.has_names() && !is_prefix => {
            if let Some(rule) = parse_rule(value, false).map_err(|reason| format!(": {reason}"))? {
                parsed.rules.add(resource, RuleName::None, rule);
            }
            Ok(())
        }
        Some(resource) if resource.has_names() => each_block(value, &mut |label, block| {
            if resource.fold_name(label) != label {
                parsed.folded_names.insert(label.to_owned());
            }
            let name = if is_prefix {
                RuleName::Prefix(label.into())
            } else {
                RuleName::Exact(label.into())
            };
            add_block(parsed, resource, name, block).map_err(|reason| format!(" {label:?}{reason}"))
        }),
        None if name == IDENTITY => Ok(()),
        _ => Err(format!(": unknown resource, expected one of {}", known_keys())),
    }
}

/// Adds the rule in a block such as `{ policy = "read" }`.
fn add_block(
    parsed: &mut PolicyRules,
    resource: Resource,
    name: RuleName,
    block: &Map<String, Value>,
) -> Result<(), String> {
    let mut has_policy = false;
    for (field, value) in block {
        let within = |reason: String| format!(".{field}: {reason}");
        match field.as_str() {
            "policy" => {
                let rule = parse_rule(value, resource == Resource::Key).map_err(within)?;
                let rule = rule.ok_or_else(|| within("it is empty".to_owned()))?;
                parsed.rules.add(resource, name.clone(), rule);
                has_policy = true;
            }
            "intentions" if resource == Resource::Service => {
                if let Some(rule) = parse_rule(value, false).map_err(within)? {
                    parsed.rules.add(Resource::Intention, name.clone(), rule);
                }
            }
            field if ENTERPRISE.contains(&field) => {
                parsed.enterprise.insert(field.to_owned());
            }
            _ => return Err(within("unknown field, expected policy".to_owned())),
        }
    }
    if has_policy { Ok(()) } else { Err(": policy is missing".to_owned()) }
}

/// Parses the text of a rule; `None` if it is empty. Only keys have the rule `list`.
fn parse_rule(value: &Value, may_list: bool) -> Result<Option<Rule>, String> {
    if value == "" {
        return Ok(None);
    }
    let rule = value.as_str().and_then(Rule::from_name);
    match rule.filter(|rule| may_list || *rule != Rule::List) {
        Some(rule) => Ok(Some(rule)),
        None => {
            let list = if may_list { ", list" } else { "" };
            Err(format!("expected one of read{list}, write, deny, found {value}"))
        }
    }
}

/// Calls `add` with the label and the content of each block. Blocks with different labels may be in
/// one object or in several ones.
fn each_block(
    value: &Value,
    add: &mut impl FnMut(&str, &Map<String, Value>) -> Result<(), String>,
) -> Result<(), String> {
    for labels in objects(value).ok_or(": expected a name and a block")? {
        for (label, blocks) in labels {
            let blocks = objects(blocks).ok_or_else(|| format!(" {label:?}: expected a block"))?;
            blocks.into_iter().try_for_each(|block| add(label, block))?;
        }
    }
    Ok(())
}

/// Returns the objects in a list, or the value itself if it is an object.
fn objects(value: &Value) -> Option<Vec<&Map<String, Value>>> {
    match value {
        Value::Object(object) => Some(vec![object]),
        Value::Array(items) => items.iter().map(Value::as_object).collect(),
        _ => None,
    }
}

fn known_keys() -> String {
    let keys = Resource::ALL.into_iter().filter(|it| *it != Resource::Intention).map(|resource| {
        if resource.has_names() {
            format!("{0}, {0}{PREFIX}", resource.as_str())
        } else {
            resource.as_str().to_owned()
        }
    });
    keys.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::acl::{Access, Authorizer, DefaultPolicy, Permission, TokenInfo};

    fn exact(name: &str) -> RuleName {
        RuleName::Exact(name.into())
    }

    fn prefix(name: &str) -> RuleName {
        RuleName::Prefix(name.into())
    }

    fn rules(list: &[(Resource, RuleName, Rule)]) -> RuleSet {
        let mut rules = RuleSet::default();
        list.iter().for_each(|(resource, name, rule)| rules.add(*resource, name.clone(), *rule));
        rules
    }

    #[test]
    fn hcl_and_json_give_the_same_rules() {
        let hcl = r#"
            # comment
            key_prefix "" { policy = "read" }
            key_prefix "foo/" { policy = "list" }
            key "foo/secret" { policy = "deny" }
            service "web" { policy = "write" intentions = "read" }
            service "" { policy = "read" }
            operator = "read"
            keyring = ""
        "#;
        let nested = r#"{
            "key_prefix": [{"": [{"policy": "read"}]}, {"foo/": [{"policy": "list"}]}],
            "key": [{"foo/secret": [{"policy": "deny"}]}],
            "service": [{"web": [{"policy": "write", "intentions": "read"}], "": [{"policy": "read"}]}],
            "operator": "read"
        }"#;
        let plain = r#" {
            "key_prefix": {"": {"policy": "read"}, "foo/": {"policy": "list"}},
            "key": {"foo/secret": {"policy": "deny"}},
            "service": {"web": {"policy": "write", "intentions": "read"}, "": {"policy": "read"}},
            "operator": "read"
        }"#;
        let expected = rules(&[
            (Resource::Key, prefix(""), Rule::Read),
            (Resource::Key, prefix("foo/"), Rule::List),
            (Resource::Key, exact("foo/secret"), Rule::Deny),
            (Resource::Service, exact("web"), Rule::Write),
            (Resource::Intention, exact("web"), Rule::Read),
            (Resource::Service, exact(""), Rule::Read),
            (Resource::Operator, RuleName::None, Rule::Read),
        ]);
        for text in [hcl, nested, plain] {
            assert_eq!(parse(text).map(|it| it.rules), Ok(expected.clone()), "{text}");
        }
        assert_eq!(parse(""), Ok(PolicyRules::default()));
    }

    #[test]
    fn enterprise_rules_are_listed_and_leave_the_others_valid() {
        let text = r#"
            namespace_prefix "" { key "a" { policy = "write" } }
            partition "b" { }
            key "c" { policy = "write" sentinel { code = "main = rule { true }" } }
        "#;
        let parsed = parse(text).unwrap();
        assert_eq!(parsed.rules, rules(&[(Resource::Key, exact("c"), Rule::Write)]));
        assert_eq!(
            Vec::from_iter(parsed.enterprise),
            ["namespace_prefix", "partition", "sentinel"]
        );
    }

    #[test]
    fn errors_name_the_invalid_rule() {
        let error = |text: &str| parse(text).unwrap_err().to_string();
        for (text, expected) in [
            (
                r#"key "a" { policy = "reed" }"#,
                r#"key "a".policy: expected one of read, list, write, deny, found "reed""#,
            ),
            (
                r#"node "a" { policy = "list" }"#,
                r#"node "a".policy: expected one of read, write, deny, found "list""#,
            ),
            (r#"node "a" { }"#, r#"node "a": policy is missing"#),
            (r#"node "a" { polcy = "read" }"#, r#"node "a".polcy: unknown field, expected policy"#),
            (r#"acl = "list""#, r#"acl: expected one of read, write, deny, found "list""#),
            (r#"key = "read""#, "key: expected a name and a block"),
            ("key \"a\" {", "1:10: expected a key or \"}\", found end of input"),
            ("[]", "1:1: expected a key, found \"[\""),
        ] {
            assert_eq!(error(text), format!("Failed to parse ACL rules: {expected}"));
        }
        for unknown in
            ["servce \"a\" { policy = \"read\" }", "acl_prefix = \"read\"", "intention = \"read\""]
        {
            assert!(
                error(unknown)
                    .contains("unknown resource, expected one of acl, agent, agent_prefix")
            );
        }
    }

    #[test]
    fn unreadable_policies_deny_everything() {
        let deny = RuleSet::for_everything(Rule::Deny).into();
        let authorizer =
            Authorizer::new(TokenInfo::anonymous(), [deny].into_iter(), DefaultPolicy::Allow);
        for resource in Resource::ALL {
            let permission = if resource.has_names() {
                Permission::exact(resource, Access::Read, "a")
            } else {
                Permission::new(resource, Access::Read)
            };
            assert!(!authorizer.allows(&permission), "{permission}");
        }
    }

    proptest! {
        #[test]
        fn rules_read_back_from_both_formats(
            rows in prop::collection::btree_map(
                ("(agent|event|key|node|query|session)(_prefix)?", "[a-z/\"\\\\ ]{0,5}"),
                "read|write|deny",
                0..12,
            ),
        ) {
            let mut hcl = String::new();
            let mut json = Map::new();
            let mut expected = RuleSet::default();
            for ((key, name), rule) in &rows {
                let quoted = Value::from(name.as_str());
                hcl += &format!("{key} {quoted} {{ policy = \"{rule}\" }}\n");
                let named = json.entry(key.as_str()).or_insert_with(|| Value::Object(Map::new()));
                named[name.as_str()] = serde_json::json!({ "policy": rule });
                let (resource, name) = match key.strip_suffix(PREFIX) {
                    Some(resource) => (resource, prefix(name)),
                    None => (key.as_str(), exact(name)),
                };
                let rule = Rule::from_name(rule).unwrap();
                expected.add(Resource::from_name(resource).unwrap(), name, rule);
            }
            let expected = Ok(PolicyRules { rules: expected, ..PolicyRules::default() });
            prop_assert_eq!(&parse(&hcl), &expected, "{}", hcl);
            prop_assert_eq!(parse(&Value::Object(json).to_string()), expected);
        }

        #[test]
        fn invalid_text_does_not_panic(text in "[a-z{}\\[\\]\"=:, ]{0,40}") {
            let _parsed = parse(&text);
        }
    }
}
