//! Logins with keys that are generated for the tests, and with mock servers on this machine.

mod binding_rules;
mod config;
mod jwt;
mod kubernetes;
mod mock_server;
mod published_keys;

use std::time::Duration;

use api::acl_record::{AclDefinition, LoginRecord, Policy, Role};
use serde_json::{Value, json};
use state::record_table::changes::ChangeTime;

use super::{test_issuer::TestKey, *};

/// More than any test needs.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The time in all tests, as Unix time.
const NOW: i64 = 1_800_000_000;

fn now() -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp(NOW).unwrap()
}

fn method(kind: &str, config: Value) -> Result<AuthMethod, RpcError> {
    AuthMethod::parse(&json!({ "Name": "test", "Type": kind, "Config": config }))
}

async fn verify_token(
    method: &AuthMethod,
    token: &str,
    key_sets: &KeySets,
) -> Result<VerifiedIdentity, LoginError> {
    let deadline = Instant::now() + TEST_TIMEOUT;
    verify(method, &Secret::new(token), now(), key_sets, deadline).await
}

/// Logs in with the auth method `ci` and a token for the team `Web`. There are a role `Ops` and a
/// policy `kv-read`.
async fn login_with(fields: Value, rules: &[Value], meta: Value) -> Result<Value, RpcError> {
    let key = TestKey::ec();
    let config = json!({
        "JWTValidationPubKeys": [key.pem()],
        "ClaimMappings": { "team": "team" },
    });
    let mut method = json!({ "Name": "ci", "Type": "jwt", "Config": config });
    method.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    let mut acl = AclTable::default();
    let mut add = |definition: AclDefinition| {
        let index = acl.index() + 1;
        acl.set(index, ChangeTime::CONFIGURED, &definition, true, &mut Vec::new()).unwrap();
    };
    let record = |value: &Value| LoginRecord(value.as_object().unwrap().clone());
    add(AclDefinition::auth_method(record(&method)));
    add(AclDefinition::role(Role { id: "r".into(), name: "Ops".into(), ..Role::default() }));
    add(AclDefinition::policy(Policy {
        id: "p".into(),
        name: "kv-read".into(),
        ..Policy::default()
    }));
    for (id, rule) in rules.iter().enumerate() {
        let mut rule = record(rule);
        rule.0.extend([
            ("ID".to_owned(), id.to_string().into()),
            ("AuthMethod".to_owned(), "ci".into()),
        ]);
        add(AclDefinition::binding_rule(rule));
    }
    let token = key.sign("", &json!({ "exp": NOW + 60, "team": "Web" }));
    let cx = LoginContext {
        acl: &acl,
        datacenter: &"dc1".parse().unwrap(),
        now: now(),
        deadline: Instant::now() + TEST_TIMEOUT,
        key_sets: &KeySets::default(),
    };
    login(&json!({ "AuthMethod": "ci", "BearerToken": token, "Meta": meta }).to_string(), cx).await
}

#[tokio::test]
async fn token_is_linked_to_everything_that_rules_bind() {
    let rule = |kind: &str, name: &str| json!({ "BindType": kind, "BindName": name });
    let rules = [
        rule("service", "${value.team}"),
        rule("service", "web"),
        rule("node", "n-${value.team}"),
        rule("role", "Ops"),
        rule("role", "missing"),
        rule("policy", "kv-read"),
        rule("policy", "missing"),
        json!({
            "BindType": "templated-policy",
            "BindName": "builtin/service",
            "BindVars": { "Name": "api-${value.team}" },
        }),
        json!({ "BindType": "service", "BindName": "x", "Selector": "value.team != Web" }),
    ];
    let fields = json!({ "MaxTokenTTL": "90m", "TokenLocality": "global" });
    let token = login_with(fields, &rules, json!({ "pod": "a", "node": "b" })).await.unwrap();
    let expected = json!({
        "Description": "token created via login: {\"node\":\"b\",\"pod\":\"a\"}",
        "AuthMethod": "ci",
        "Local": false,
        "ExpirationTTL": "1h30m0s",
        "ServiceIdentities": [{ "ServiceName": "web" }],
        "NodeIdentities": [{ "NodeName": "n-web", "Datacenter": "dc1" }],
        "Roles": [{ "Name": "Ops" }],
        "Policies": [{ "Name": "kv-read" }],
        "TemplatedPolicies": [
            { "TemplateName": "builtin/service", "TemplateVariables": { "Name": "api-web" } },
        ],
    });
    assert_eq!(token, expected);
}

#[tokio::test]
async fn tokens_are_local_and_do_not_expire_by_default() {
    let rules = [json!({ "BindType": "service", "BindName": "web" })];
    let token = login_with(json!({}), &rules, json!({})).await.unwrap();
    let expected = json!({
        "Description": "token created via login",
        "AuthMethod": "ci",
        "Local": true,
        "ServiceIdentities": [{ "ServiceName": "web" }],
    });
    assert_eq!(token, expected);
}

#[tokio::test]
async fn login_without_permissions_is_denied() {
    let other =
        json!({ "BindType": "service", "BindName": "web", "Selector": "value.team == web" });
    let missing = json!({ "BindType": "role", "BindName": "missing" });
    for (rules, reason) in [
        (&[other.clone()][..], "no binding rule of the auth method \"ci\" matches the client"),
        (
            &[other, missing],
            "the matching binding rules refer to missing records: role \"missing\"",
        ),
    ] {
        let error = login_with(json!({}), rules, json!({})).await.unwrap_err();
        assert_eq!(error, RpcError::Denied(format!("Permission denied: {reason}")));
    }
}

#[test]
fn login_requests_are_validated() {
    for (body, reason) in [
        ("{", "line 1, column 1"),
        (r#"{"BearerToken":"s3cret"}"#, "AuthMethod is required"),
        (r#"{"AuthMethod":"a"}"#, "BearerToken is required"),
        (r#"{"AuthMethod":"a","BearerToken":"s3cret","Token":"s3cret"}"#, "Token: unknown field"),
        (r#"{"AuthMethod":"a","BearerToken":["s3cret"]}"#, "BearerToken: expected a string"),
    ] {
        let error = LoginRequest::parse(body).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        assert!(!error.contains("s3cret"), "{error}");
    }
    let request = LoginRequest::parse(r#"{"authmethod":"a","bearertoken":"s3cret"}"#).unwrap();
    assert!(!format!("{request:?}").contains("s3cret"));
}
