//! Tests of rules and their precedence.

use std::sync::Arc;

use primitives::msgpack;
use proptest::prelude::*;

use super::*;
use crate::rpc::RpcError;

fn rules(rules: &[(Resource, RuleName, Rule)]) -> Arc<RuleSet> {
    let mut set = RuleSet::default();
    rules.iter().for_each(|(resource, name, rule)| set.add(*resource, name.clone(), *rule));
    Arc::new(set)
}

fn exact(name: &str) -> RuleName {
    RuleName::Exact(name.into())
}

fn prefix(name: &str) -> RuleName {
    RuleName::Prefix(name.into())
}

fn token(accessor: &str) -> TokenInfo {
    TokenInfo { accessor: accessor.into(), expires_ms: None, is_local: false }
}

fn deny_by_default(policies: &[Arc<RuleSet>]) -> Authorizer {
    Authorizer::new(token("a1"), policies.iter().cloned(), DefaultPolicy::Deny)
}

fn allow_by_default(policies: &[Arc<RuleSet>]) -> Authorizer {
    Authorizer::new(token("a1"), policies.iter().cloned(), DefaultPolicy::Allow)
}

#[test]
fn exact_rules_win_over_prefixes_and_long_prefixes_over_short_ones() {
    let authorizer = deny_by_default(&[rules(&[
        (Resource::Key, prefix(""), Rule::Read),
        (Resource::Key, prefix("a/"), Rule::Write),
        (Resource::Key, prefix("a/b/"), Rule::Deny),
        (Resource::Key, exact("a/b/c"), Rule::Write),
    ])]);
    let may_write = |key| authorizer.allows(&Permission::exact(Resource::Key, Access::Write, key));
    assert!(authorizer.may_read(Resource::Key, "z") && !may_write("z"));
    assert!(may_write("a/") && may_write("a/x"));
    assert!(!authorizer.may_read(Resource::Key, "a/b/x"));
    assert!(may_write("a/b/c") && !may_write("a/b/c/d"));
}

#[test]
fn names_of_services_ignore_case_like_the_catalog() {
    let authorizer = deny_by_default(&[rules(&[
        (Resource::Service, prefix(""), Rule::Write),
        (Resource::Service, exact("Db"), Rule::Deny),
        (Resource::Key, exact("Db"), Rule::Read),
    ])]);
    assert!(!authorizer.may_read(Resource::Service, "dB"));
    assert!(!authorizer.may_read(Resource::Key, "db"));
}

#[test]
fn deny_wins_then_write_then_list_then_read() {
    let key = |rule| rules(&[(Resource::Key, exact("a"), rule)]);
    let allows = |policies: &[Arc<RuleSet>], access| {
        deny_by_default(policies).allows(&Permission::exact(Resource::Key, access, "a"))
    };
    assert!(allows(&[key(Rule::Read), key(Rule::Write)], Access::Write));
    assert!(allows(&[key(Rule::List), key(Rule::Read)], Access::List));
    assert!(!allows(&[key(Rule::Read)], Access::List));
    assert!(!allows(&[key(Rule::Write), key(Rule::Deny), key(Rule::Write)], Access::Read));
}

#[test]
fn default_policy_allow_excludes_acls() {
    let authorizer = allow_by_default(&[]);
    for resource in Resource::ALL {
        let name = if resource.has_names() { Name::Exact("x") } else { Name::None };
        let write = Permission { resource, access: Access::Write, name };
        assert_eq!(authorizer.allows(&write), resource != Resource::Acl, "{write}");
        assert!(Authorizer::unrestricted().allows(&write));
        assert!(deny_by_default(&[Arc::new(RuleSet::management())]).allows(&write));
    }
}

#[test]
fn intentions_are_readable_with_their_service_unless_a_rule_says_otherwise() {
    let service = |name: &str, rule| (Resource::Service, exact(name), rule);
    let authorizer = deny_by_default(&[
        rules(&[service("a", Rule::Write), service("b", Rule::Deny), service("c", Rule::Write)]),
        rules(&[(Resource::Intention, exact("b"), Rule::Write)]),
        rules(&[(Resource::Intention, exact("c"), Rule::Deny)]),
    ]);
    let allows =
        |access, name| authorizer.allows(&Permission::exact(Resource::Intention, access, name));
    assert!(allows(Access::Read, "a") && !allows(Access::Write, "a"));
    assert!(allows(Access::Write, "b"));
    assert!(!allows(Access::Read, "c"));
}

#[test]
fn mesh_and_peering_follow_operator_without_a_rule() {
    let operator = (Resource::Operator, RuleName::None, Rule::Write);
    let authorizer =
        deny_by_default(&[rules(&[operator, (Resource::Mesh, RuleName::None, Rule::Read)])]);
    let may_write = |resource| authorizer.allows(&Permission::new(resource, Access::Write));
    assert!(may_write(Resource::Peering));
    assert!(!may_write(Resource::Mesh));
    assert!(!may_write(Resource::Keyring));
}

#[test]
fn denied_requests_name_the_accessor_and_the_permission() {
    let message = |authorizer: &Authorizer, permission| match authorizer.require(&permission) {
        Err(RpcError::Denied(text)) => text,
        other => panic!("{other:?}"),
    };
    let authorizer = deny_by_default(&[]);
    assert_eq!(
        message(&authorizer, Permission::exact(Resource::Key, Access::Read, "a")),
        "Permission denied: token with AccessorID 'a1' lacks permission 'key:read' on \"a\""
    );
    assert_eq!(
        message(&authorizer, Permission::new(Resource::Operator, Access::Write)),
        "Permission denied: token with AccessorID 'a1' lacks permission 'operator:write'"
    );
    let anonymous =
        Authorizer::new(TokenInfo::anonymous(), std::iter::empty(), DefaultPolicy::Deny);
    let text = message(&anonymous, Permission::exact(Resource::Node, Access::Write, "n1"));
    assert!(text.contains("anonymous token lacks permission 'node:write' on \"n1\""), "{text}");
}

#[test]
fn secrets_are_hidden_in_debug_output() {
    assert_eq!(format!("{:?}", Secret::new("s3cret")), "Secret(hidden)");
}

#[test]
fn tokens_that_read_the_same_names_share_a_view() {
    let view = |authorizer: &Authorizer| authorizer.view(&[Resource::Node, Resource::Service]);
    let service = |name: RuleName, rule| (Resource::Service, name, rule);
    let all = (Resource::Node, prefix(""), Rule::Read);
    let everything = [service(prefix(""), Rule::Read), all.clone()];
    assert_eq!(view(&deny_by_default(&[rules(&everything)])), 0);
    assert_eq!(view(&allow_by_default(&[])), 0);
    // A permission to write does not change what is readable.
    let writer = rules(&[service(exact("web"), Rule::Write)]);
    assert_eq!(view(&deny_by_default(&[rules(&everything), writer.clone()])), 0);
    let web = view(&deny_by_default(&[writer]));
    let nothing = view(&deny_by_default(&[]));
    assert!(web != 0 && nothing != 0 && web != nothing);
    let reader = rules(&[service(exact("web"), Rule::Read), service(prefix("x"), Rule::Deny)]);
    assert_eq!(view(&deny_by_default(&[reader])), web);
}

#[test]
fn unknown_resources_and_rules_of_later_versions_are_safe() {
    let encoded = serde_json::json!({
        "vault": [["none", "read"]],
        "key": [[{ "exact": "a" }, "append"], [{ "prefix": "b" }, "write"]],
    });
    let set: RuleSet = serde_json::from_value(encoded).unwrap();
    let expected = rules(&[
        (Resource::Key, exact("a"), Rule::Deny),
        (Resource::Key, prefix("b"), Rule::Write),
    ]);
    assert_eq!(set, *expected);
}

/// The rule for a name, found by looking at every rule.
fn reference_rule(policies: &[RuleSet], default: DefaultPolicy, name: &str) -> Rule {
    let rules = || policies.iter().flat_map(RuleSet::iter);
    let strongest = |wanted: &RuleName| {
        let equal =
            rules().filter(|(resource, name, _)| *resource == Resource::Key && *name == wanted);
        equal.map(|(.., rule)| rule).max()
    };
    let prefixes = (0..=name.len()).rev().map(|len| prefix(&name[..len]));
    let found = [exact(name)].into_iter().chain(prefixes).find_map(|name| strongest(&name));
    found.unwrap_or(match default {
        DefaultPolicy::Allow => Rule::Write,
        DefaultPolicy::Deny => Rule::Deny,
    })
}

/// All names with up to four letters. No rule contains a "c", which stands for all other letters.
fn names() -> Vec<String> {
    let mut names = vec![String::new()];
    for at in 0.. {
        if names[at].len() == 4 {
            return names;
        }
        names.extend(["a", "b", "c"].map(|letter| format!("{}{letter}", names[at])));
    }
    names
}

fn policies() -> impl Strategy<Value = Vec<RuleSet>> {
    let rule = prop_oneof![Just(Rule::Read), Just(Rule::List), Just(Rule::Write), Just(Rule::Deny)];
    let named = ("[ab]{0,3}", any::<bool>(), rule).prop_map(|(name, is_exact, rule)| {
        (if is_exact { exact(&name) } else { prefix(&name) }, rule)
    });
    let policy = proptest::collection::vec(named, 0..6).prop_map(|rules| {
        let mut set = RuleSet::default();
        rules.into_iter().for_each(|(name, rule)| set.add(Resource::Key, name, rule));
        set
    });
    proptest::collection::vec(policy, 0..4)
}

proptest! {
    #[test]
    fn random_rules_match_the_reference(policies in policies(), allow: bool) {
        let default = if allow { DefaultPolicy::Allow } else { DefaultPolicy::Deny };
        let shared = policies.iter().cloned().map(Arc::new);
        let authorizer = Authorizer::new(token("a1"), shared, default);
        let names = names();
        let rule = |name: &String| reference_rule(&policies, default, name);
        for access in [Access::Read, Access::List, Access::Write] {
            let allows = |name| authorizer.allows(&Permission { resource: Resource::Key, access, name });
            for name in &names {
                prop_assert_eq!(allows(Name::Exact(name)), rule(name).allows(access), "{}", name);
                let mut below = names.iter().filter(|other| other.starts_with(name.as_str()));
                prop_assert_eq!(
                    allows(Name::Below(name)),
                    below.all(|other| rule(other).allows(access)),
                    "below {}", name
                );
            }
            prop_assert_eq!(allows(Name::Any), names.iter().any(|name| rule(name).allows(access)));
            prop_assert_eq!(
                authorizer.allows_all(Resource::Key, access),
                names.iter().all(|name| rule(name).allows(access))
            );
        }
    }

    #[test]
    fn equal_views_mean_equal_answers(one in policies(), two in policies()) {
        let of = |policies: &[RuleSet]| deny_by_default(
            &policies.iter().cloned().map(Arc::new).collect::<Vec<_>>(),
        );
        let one = of(&one);
        let two = of(&two);
        let readable = |it: &Authorizer| {
            names().into_iter().filter(|name| it.may_read(Resource::Key, name)).collect::<Vec<_>>()
        };
        let same_view = one.view(&[Resource::Key]) == two.view(&[Resource::Key]);
        prop_assert_eq!(same_view, readable(&one) == readable(&two));
    }

    #[test]
    fn rules_round_trip(policies in policies()) {
        for policy in policies {
            let bytes = msgpack::encode(&policy).unwrap();
            prop_assert_eq!(msgpack::decode::<RuleSet>(&bytes).unwrap(), policy);
        }
    }
}
