//! Answers compared with Consul's format.

use api::{
    acl_record::{AclDefinition, GLOBAL_MANAGEMENT_ID, ServiceIdentity, Timestamp},
    catalog::Text,
};
use expect_test::{Expect, expect};
use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp};

use super::*;

/// A policy, a role that links to it, and a token that links to both and to a missing policy.
fn state() -> ReplicatedState {
    let link =
        |ids: &[&str]| ids.iter().map(|id| Link::to_id(&Text::from(*id))).collect::<Vec<_>>();
    let policy =
        r#"{"ID":"p","Name":"keys","Description":"","Rules":"key \"a\" { policy = \"read\" }"}"#;
    let role = Role {
        id: "r".into(),
        name: "reader".into(),
        grants: Grants { policies: link(&["p"]), ..Grants::default() },
        ..Role::default()
    };
    let identity = ServiceIdentity { service_name: "web".into(), datacenters: Vec::new() };
    let token = Token {
        accessor_id: "t".into(),
        secret_id: Secret::new("s3cret"),
        grants: Grants {
            policies: link(&["p", "gone"]),
            service_identities: vec![identity],
            ..Grants::default()
        },
        roles: link(&["r"]),
        create_time: Timestamp(1_700_000_000_000),
        expiration_time: Some(Timestamp(1_700_000_060_000)),
        ..Token::default()
    };
    let definitions = [
        AclDefinition::from_stored("acl-policy".into(), "p".into(), policy.into()),
        AclDefinition::role(role),
        AclDefinition::token(token),
    ];
    let mut state = ReplicatedState::default();
    for (index, definition) in (5..).zip(definitions) {
        let op = WriteOp::AclSet { definition, new: true };
        state.apply(index, &LogCommand::new(None, &op), &mut ChangeSet::default()).unwrap();
    }
    state
}

fn read(kind: AclKind, select: AclSelect) -> AclRead {
    AclRead { kind, select, expanded: false }
}

fn json(read: &AclRead, secret: &str, sees_secrets: bool) -> Option<String> {
    let cx = ReadContext {
        token: &Secret::new(secret),
        sees_secrets,
        now_ms: 1_700_000_000_000,
        dc: None,
    };
    let answer = answer(state().acl(), read, cx).unwrap()?;
    Some(String::from_utf8(answer.into()).unwrap())
}

fn check(read: &AclRead, expected: Expect) {
    expected.assert_eq(&json(read, "", false).unwrap());
}

#[test]
fn answers_have_consuls_format() {
    let one = |kind, id: &str| read(kind, AclSelect::Id(id.into()));
    check(
        &one(AclKind::Token, "T"),
        expect![[
            r#"{"AccessorID":"t","SecretID":"<hidden>","Description":"","Policies":[{"ID":"p","Name":"keys"}],"ServiceIdentities":[{"ServiceName":"web"}],"Roles":[{"ID":"r","Name":"reader"}],"Local":false,"ExpirationTime":"2023-11-14T22:14:20Z","CreateTime":"2023-11-14T22:13:20Z","Hash":"JZ5vndCPsTGXCPw1HXQTcP0Y+tU1pWMM6j6SFD2Z89o=","CreateIndex":7,"ModifyIndex":7}"#
        ]],
    );
    check(
        &one(AclKind::Role, "r"),
        expect![[
            r#"{"ID":"r","Name":"reader","Description":"","Policies":[{"ID":"p","Name":"keys"}],"Hash":"WI0h77lRsCVwpzwSVlt0vSI/KwO+3ryBRC/HeDWCS1g=","CreateIndex":6,"ModifyIndex":6}"#
        ]],
    );
    check(
        &read(AclKind::Policy, AclSelect::Name("keys".into())),
        expect![[
            r#"{"ID":"p","Name":"keys","Description":"","Rules":"key \"a\" { policy = \"read\" }","Hash":"mPXgbIvKRjegWAmQdBZhw4ufw5irLegtjhI1wCgPADg=","CreateIndex":5,"ModifyIndex":5}"#
        ]],
    );
    check(
        &read(AclKind::Policy, AclSelect::all()),
        expect![[
            r#"[{"ID":"00000000-0000-0000-0000-000000000001","Name":"global-management","Description":"Built-in policy that permits everything","Hash":"wLqB+GwCKGaqTHRgum2nhYRrb8HAwJzBxBp0vYrAp0w=","CreateIndex":1,"ModifyIndex":1},{"ID":"00000000-0000-0000-0000-000000000002","Name":"builtin/global-read-only","Description":"Built-in policy that permits reading everything, except secrets","Hash":"0+Y9/OqAMarzfo8wWYnWEatK0hdMM9y4aGkrIWL0Gf4=","CreateIndex":1,"ModifyIndex":1},{"ID":"p","Name":"keys","Description":"","Hash":"mPXgbIvKRjegWAmQdBZhw4ufw5irLegtjhI1wCgPADg=","CreateIndex":5,"ModifyIndex":5}]"#
        ]],
    );
    check(&read(AclKind::AuthMethod, AclSelect::all()), expect!["[]"]);
    assert_eq!(json(&one(AclKind::Token, "x"), "", true), None);
}

#[test]
fn secrets_are_shown_to_their_holder_and_to_those_who_may_change_tokens() {
    let by_id = read(AclKind::Token, AclSelect::Id("t".into()));
    let own = read(AclKind::Token, AclSelect::Self_);
    let list = read(AclKind::Token, AclSelect::all());
    for (read, sees_secrets, expected) in [
        (&by_id, false, false),
        (&by_id, true, true),
        (&own, false, true),
        (&list, false, false),
        (&list, true, true),
    ] {
        let shown = json(read, "s3cret", sees_secrets).unwrap();
        assert_eq!(shown.contains("s3cret"), expected, "{shown}");
    }
}

#[test]
fn expired_tokens_are_not_returned() {
    let state = state();
    let token = &Secret::new("s3cret");
    let now_ms = 1_700_000_060_000;
    let cx = ReadContext { token, sees_secrets: true, now_ms, dc: None };
    let read = |select| answer(state.acl(), &read(AclKind::Token, select), cx);
    assert_eq!(read(AclSelect::Id("t".into())), Ok(None));
    assert_eq!(read(AclSelect::Self_), Err(RpcError::token_not_found()));
}

#[test]
fn lists_are_filtered() {
    let count = |kind, filter: AclFilter| {
        let shown = json(&read(kind, AclSelect::All(filter)), "", false).unwrap();
        serde_json::from_str::<Vec<Value>>(&shown).unwrap().len()
    };
    let none = AclFilter::default;
    for (kind, filter, expected) in [
        (AclKind::Token, none(), 2),
        (AclKind::Token, AclFilter { policy: "P".into(), ..none() }, 1),
        (AclKind::Token, AclFilter { policy: GLOBAL_MANAGEMENT_ID.into(), ..none() }, 0),
        (AclKind::Token, AclFilter { role: "r".into(), ..none() }, 1),
        (AclKind::Token, AclFilter { service_name: "web".into(), ..none() }, 1),
        (AclKind::Token, AclFilter { service_name: "db".into(), ..none() }, 0),
        (AclKind::Token, AclFilter { auth_method: "k8s".into(), ..none() }, 0),
        (AclKind::Role, AclFilter { policy: "p".into(), ..none() }, 1),
        (AclKind::Role, AclFilter { policy: "x".into(), ..none() }, 0),
    ] {
        assert_eq!(count(kind, filter.clone()), expected, "{kind:?} {filter:?}");
    }
}

#[test]
fn expanded_tokens_contain_their_policies_and_roles() {
    let read = AclRead { expanded: true, ..read(AclKind::Token, AclSelect::Id("t".into())) };
    let token: Value = serde_json::from_str(&json(&read, "", false).unwrap()).unwrap();
    let names = |field: &str| {
        let all = token[field].as_array().unwrap().iter();
        all.map(|it| it["Name"].as_str().unwrap().chars().take(16).collect())
            .collect::<Vec<String>>()
    };
    assert_eq!(names("ExpandedRoles"), ["reader"]);
    let mut policies = names("ExpandedPolicies");
    policies.sort();
    assert_eq!(policies, ["keys", "synthetic-policy"]);
    let key = json!({ "Resource": "key", "Match": "exact", "Name": "a", "Rule": "read" });
    assert!(token["EffectiveRules"].as_array().unwrap().contains(&key), "{token}");
}

#[test]
fn templated_policies_are_listed_and_previewed() {
    let text = |read| {
        let answer = templated_policy(&read).unwrap();
        answer.map(|it| String::from_utf8(it.into()).unwrap())
    };
    assert!(text(TemplatedPolicyRead::All).unwrap().starts_with(r#"{"builtin/api-gateway":{"#));
    assert_eq!(text(TemplatedPolicyRead::Name("x".into())), None);
    let preview = |body: &str| TemplatedPolicyRead::Preview {
        name: "builtin/node".into(),
        body: body.into(),
    };
    expect![[r#"{"ID":"def63357ab0d5debdae9fad6b09c2e5dc38622e2c78924c61bbe424e624154aa","Name":"synthetic-policy-def63357ab0d5debdae9fad6b09c2e5dc38622e2c78924c61bbe424e624154aa","Description":"synthetic policy generated from templated policy: builtin/node","Rules":"node \"n1\" {\n  policy = \"write\"\n}\nservice_prefix \"\" {\n  policy = \"read\"\n}","Hash":"8dKSSw9flWNiWLhAgzwEdsAK6aOILmdNhWNlObdX0h8=","CreateIndex":0,"ModifyIndex":0}"#]].assert_eq(&text(preview(r#"{"Name":"n1"}"#)).unwrap());
    assert!(matches!(templated_policy(&preview("{}")), Err(RpcError::Bad(_))));
}

#[test]
fn variables_have_consuls_name() {
    let stored = json!({
        "TemplateName": "builtin/service",
        "TemplateVariables": { "Name": "web" },
    });
    let templated_policies = vec![serde_json::from_value(stored).unwrap()];
    let grants = Grants { templated_policies, ..Grants::default() };
    let role = role(state().acl(), &Role { grants, ..Role::default() }, (1, 1));
    assert_eq!(role["TemplatedPolicies"][0]["TemplateVariables"], json!({ "name": "web" }));
}
