//! Validation of binding rules, and names with variables.

use serde_json::{Value, json};

use super::{TestKey, method};
use crate::acl::login::{AuthMethod, Binding, BindingRule, LoginError, bind};

fn jwt_method() -> AuthMethod {
    let config = json!({
        "JWTValidationPubKeys": [TestKey::ec().pem()],
        "ClaimMappings": { "t": "team", "r": "region" },
        "ListClaimMappings": { "g": "groups" },
    });
    method("jwt", config).unwrap()
}

fn rule(kind: &str, name: &str, selector: &str) -> Value {
    json!({ "ID": "r1", "BindType": kind, "BindName": name, "Selector": selector })
}

/// Binds an identity whose values are all `value`.
fn bind_name(kind: &str, name: &str, value: &str) -> Result<Vec<Binding>, LoginError> {
    let method = jwt_method();
    let rule = BindingRule::parse(&rule(kind, name, ""), &method).unwrap();
    bind(&[rule], &method.example_identity(value))
}

#[test]
fn variables_are_replaced_in_lower_case() {
    for (name, expected) in [
        ("web", "web"),
        ("${value.team}", "ops"),
        ("a-${ value.team }-${value.region}-z", "a-ops-ops-z"),
    ] {
        let bound = bind_name("service", name, "Ops").unwrap();
        assert_eq!(bound, [Binding::Service(expected.to_owned())], "{name}");
    }
}

#[test]
fn rules_need_the_claims_in_their_names() {
    let method = jwt_method();
    let mut identity = method.example_identity("ops");
    identity.values.remove("region");
    let rules = ["${value.team}", "nomad-${value.region}-tasks"]
        .map(|name| BindingRule::parse(&rule("role", name, ""), &method).unwrap());
    assert_eq!(bind(&rules, &identity).unwrap(), [Binding::Role("ops".to_owned())]);
}

#[test]
fn names_that_become_invalid_are_errors() {
    for (kind, value) in [("service", "a b"), ("service", "-"), ("node", ""), ("role", "a/b")] {
        let error = bind_name(kind, "${value.team}", value).unwrap_err();
        let reason = format!("invalid bind name: {value:?}");
        assert_eq!(error, LoginError::Binding { rule: "r1".to_owned(), reason });
    }
}

#[test]
fn invalid_rules_are_rejected_with_the_reason() {
    for (rule, reason) in [
        (rule("group", "a", ""), "BindType: \"group\" is not one of service, node, role"),
        (rule("service", "", ""), "BindName: required"),
        (rule("service", "${value.team", ""), "missing \"}\""),
        (rule("service", "$${value.team}", ""), "invalid bind name: \"${value.team}\""),
        (
            rule("service", "${list.groups}", ""),
            "unknown variable \"list.groups\": the auth method has value.region, value.team",
        ),
        (rule("service", "Web", ""), "invalid bind name: \"Web\""),
        (rule("policy", &"a".repeat(129), ""), "invalid bind name"),
        (rule("service", "a", "value.team ="), "Selector: 1:"),
        (rule("service", "a", "team == a"), "Selector: Selector \"team\" is not valid"),
        (rule("service", "a", "list.groups == a"), "it supports in, contains, is empty"),
    ] {
        let error = BindingRule::parse(&rule, &jwt_method()).unwrap_err().to_string();
        assert!(error.starts_with("Invalid Binding Rule: ") && error.contains(reason), "{error}");
    }
}
