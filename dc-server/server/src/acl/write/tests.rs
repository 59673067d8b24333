//! Requests like those of clients, applied to a state.

use api::{
    acl_record::GLOBAL_MANAGEMENT_ID,
    catalog::Text,
    rpc::acl::{AclRead, AclSelect},
};
use serde_json::{Value, json};
use state::{ApplyResult, ChangeSet, LogCommand, ReplicatedState};

use super::*;
use crate::acl::read::{self, ReadContext};

const NOW_MS: u64 = 1_700_000_000_000;

/// A datacenter whose leader handles the requests of one client.
struct TestDatacenter {
    state: ReplicatedState,
    is_primary: bool,
    random: StdRng,
}

impl TestDatacenter {
    fn new(is_primary: bool) -> Self {
        Self { state: ReplicatedState::default(), is_primary, random: StdRng::seed_from_u64(1) }
    }

    fn context(&self) -> WriteContext<'_> {
        static NONE: std::sync::LazyLock<Secret> = std::sync::LazyLock::new(Secret::default);
        let acl = self.state.acl();
        let is_primary = self.is_primary;
        WriteContext { acl, is_primary, token: &NONE, now_ms: NOW_MS }
    }

    fn prepare(&mut self, change: &AclWrite) -> Result<Prepared, RpcError> {
        let acl = self.state.acl();
        let is_primary = self.is_primary;
        let cx = WriteContext { acl, is_primary, token: &Secret::default(), now_ms: NOW_MS };
        prepare(change, cx, &mut self.random)
    }

    /// Applies a command and returns the answer.
    fn apply(&mut self, op: &WriteOp) -> Value {
        let index = self.state.applied() + 1;
        let command = LogCommand { written_ms: Some(NOW_MS), ..LogCommand::new(None, op) };
        match self.state.apply(index, &command, &mut ChangeSet::default()).unwrap() {
            ApplyResult::AclRecord(id) => {
                let written = read::written(self.state.acl(), &id, false).unwrap();
                serde_json::from_slice(&written).unwrap()
            }
            ApplyResult::Done(done) => done.into(),
            other => panic!("{other:?}"),
        }
    }

    fn write(&mut self, kind: AclKind, verb: AclVerb, id: &str, body: Value) -> Value {
        match self.prepare(&AclWrite::new(kind, verb, id, body.to_string())) {
            Ok(Prepared::Write(op)) => self.apply(&op),
            other => panic!("{other:?}"),
        }
    }

    fn create(&mut self, kind: AclKind, body: Value) -> Value {
        self.write(kind, AclVerb::Create, "", body)
    }

    fn error(&mut self, kind: AclKind, verb: AclVerb, id: &str, body: Value) -> String {
        match self.prepare(&AclWrite::new(kind, verb, id, body.to_string())) {
            Err(RpcError::Bad(text)) => text,
            other => panic!("{other:?}"),
        }
    }

    fn read(&self, kind: AclKind, id: &str) -> Option<Value> {
        let read = AclRead { kind, select: AclSelect::Id(id.into()), expanded: false };
        let cx =
            ReadContext { token: &Secret::default(), sees_secrets: true, now_ms: NOW_MS, dc: None };
        let answer = read::answer(self.state.acl(), &read, cx).unwrap()?;
        Some(serde_json::from_slice(&answer).unwrap())
    }
}

fn text<'a>(record: &'a Value, field: &str) -> &'a str {
    record[field].as_str().unwrap()
}

#[test]
fn records_are_created_changed_and_deleted() {
    let mut dc = TestDatacenter::new(true);
    let rules = r#"key "a" { policy = "read" }"#;
    let policy = dc.create(AclKind::Policy, json!({ "Name": "keys", "Rules": rules }));
    let role =
        json!({ "Name": "reader", "Policies": [{ "Name": "keys" }, { "ID": policy["ID"] }] });
    let role = dc.create(AclKind::Role, role);
    assert_eq!(role["Policies"], json!([{ "ID": policy["ID"], "Name": "keys" }]));
    let token =
        json!({ "Description": "d", "Roles": [{ "Name": "reader" }], "ExpirationTTL": "1h" });
    let token = dc.create(AclKind::Token, token);
    assert_eq!(token["Roles"], json!([{ "ID": role["ID"], "Name": "reader" }]));
    assert_eq!(token["CreateTime"], "2023-11-14T22:13:20Z");
    assert_eq!(token["ExpirationTime"], "2023-11-14T23:13:20Z");

    // Clients send back what they have read.
    let mut changed = policy.clone();
    changed["Name"] = "renamed".into();
    dc.write(AclKind::Policy, AclVerb::Update, text(&policy, "ID"), changed);
    let role = dc.read(AclKind::Role, text(&role, "ID")).unwrap();
    assert_eq!(role["Policies"][0]["Name"], "renamed");
    let accessor = text(&token, "AccessorID");
    let mut changed = token.clone();
    changed["Description"] = "other".into();
    let updated = dc.write(AclKind::Token, AclVerb::Update, accessor, changed);
    assert_eq!(
        (&updated["SecretID"], &updated["Description"]),
        (&token["SecretID"], &json!("other"))
    );
    assert_ne!(updated["Hash"], token["Hash"]);

    let clone = dc.write(AclKind::Token, AclVerb::Clone, accessor, json!({}));
    assert_eq!((&clone["Description"], &clone["Roles"]), (&json!("other"), &token["Roles"]));
    assert!(clone["SecretID"] != token["SecretID"] && clone["AccessorID"] != token["AccessorID"]);

    assert_eq!(dc.write(AclKind::Policy, AclVerb::Delete, text(&policy, "ID"), json!({})), true);
    let role = dc.read(AclKind::Role, text(&role, "ID")).unwrap();
    assert_eq!(role.get("Policies"), None);
    let missing = AclWrite::new(AclKind::Policy, AclVerb::Delete, text(&policy, "ID"), "");
    assert_eq!(dc.prepare(&missing), Ok(Prepared::Absent));
}

#[test]
fn imported_records_keep_their_ids_and_secrets() {
    let mut dc = TestDatacenter::new(true);
    let id = |digit: char| TAKEN_ID.replace('6', &digit.to_string());
    let policy = id('1');
    let role = id('2');
    let token = id('3');
    let method = AclDefinition::from_stored(
        "acl-auth-method".into(),
        "jwt".into(),
        r#"{"Name":"jwt"}"#.into(),
    );
    dc.apply(&WriteOp::AclSet { definition: method, new: true });
    let links = json!([{ "ID": policy }]);
    for _ in 0..2 {
        let written =
            dc.write(AclKind::Policy, AclVerb::Import, &policy, json!({ "Name": "keys" }));
        assert_eq!(written["ID"], *policy);
        let body = json!({ "ID": role, "Name": "reader", "Policies": links });
        assert_eq!(dc.write(AclKind::Role, AclVerb::Import, &role, body)["ID"], *role);
        // Longer than new tokens can be valid, and from a login.
        let body = json!({
            "AccessorID": token, "SecretID": id('4'), "AuthMethod": "jwt", "Policies": links,
            "Local": true, "ExpirationTime": "2033-11-14T22:13:20Z",
        });
        let written = dc.write(AclKind::Token, AclVerb::Import, &token, body);
        assert_eq!(
            (&written["AccessorID"], &written["SecretID"]),
            (&json!(token), &json!(id('4')))
        );
        assert_eq!(written["ExpirationTime"], "2033-11-14T22:13:20Z");
    }
    let secret = json!({ "SecretID": id('4') });
    let error = dc.error(AclKind::Token, AclVerb::Import, &id('5'), secret);
    assert_eq!(error, "Invalid Token: SecretID is already in use");
    let error = dc.error(AclKind::Policy, AclVerb::Import, "x", json!({ "Name": "x" }));
    assert_eq!(error, "Policy ID \"x\" is not a valid UUID");
    let body = json!({ "SecretID": id('5'), "ExpirationTime": "2003-11-14T22:13:20Z" });
    let error = dc.error(AclKind::Token, AclVerb::Import, &id('5'), body);
    assert_eq!(error, "ExpirationTime cannot be before CreateTime");
}

const TAKEN_ID: &str = "6a1253d2-1785-24fd-91c2-f8e78c745511";

#[track_caller]
fn check_rejections<const N: usize>(kind: AclKind, cases: [(Value, &str); N]) {
    let mut dc = TestDatacenter::new(true);
    dc.create(AclKind::Policy, json!({ "Name": "keys" }));
    dc.create(AclKind::Token, json!({ "AccessorID": TAKEN_ID }));
    for (body, expected) in cases {
        let error = dc.error(kind, AclVerb::Create, "", body);
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn invalid_policies_and_roles_are_rejected_with_the_reason() {
    check_rejections(
        AclKind::Policy,
        [
            (json!({}), "Invalid Policy: no Name is set"),
            (
                json!({ "Name": "a b" }),
                "Invalid Policy: invalid Name. Only alphanumeric characters",
            ),
            (
                json!({ "Name": "Keys" }),
                "Invalid Policy: A Policy with Name \"Keys\" already exists",
            ),
            (
                json!({ "Name": "a", "ID": TAKEN_ID }),
                "Cannot specify the Policy ID of a new record",
            ),
            (
                json!({ "Name": "a", "Rules": "acl = 1" }),
                "Failed to parse ACL rules: acl: expected one",
            ),
            (
                json!({ "Name": "a", "Rules": r#"namespace "default" { key "a" { policy = "deny" } }"# }),
                "Invalid Policy: namespace is a feature of Consul Enterprise",
            ),
            (
                json!({ "Name": "a", "Rules": r#"key "a" { policy = "write" sentinel { code = "" } }"# }),
                "Invalid Policy: sentinel is a feature of Consul Enterprise",
            ),
        ],
    );
    let unknown = json!({ "Name": "a", "Policies": [{ "Name": "x" }] });
    check_rejections(AclKind::Role, [(unknown, "No such ACL policy with name \"x\"")]);
}

#[test]
fn invalid_tokens_are_rejected_with_the_reason() {
    let reserved = "00000000-0000-0000-0000-000000000009";
    let identity = |name| json!([{ "ServiceName": name, "Datacenters": ["dc1"] }]);
    check_rejections(
        AclKind::Token,
        [
            (json!({ "Roles": [{ "ID": "x" }] }), "No such ACL role with ID \"x\""),
            (json!({ "AccessorID": TAKEN_ID }), "Invalid Token: AccessorID is already in use"),
            (json!({ "SecretID": TAKEN_ID }), "Invalid Token: SecretID is already in use"),
            (json!({ "SecretID": "x" }), "Invalid Token: SecretID - not a valid UUID"),
            (
                json!({ "AccessorID": reserved }),
                "Invalid Token: AccessorID - UUIDs with this prefix",
            ),
            (json!({ "AuthMethod": "a" }), "AuthMethod field is disallowed outside of login"),
            (
                json!({ "ServiceIdentities": identity("Web") }),
                "Service identity \"Web\" has an invalid",
            ),
            (
                json!({ "Local": true, "ServiceIdentities": identity("web") }),
                "Service identity \"web\"",
            ),
            (
                json!({ "TemplatedPolicies": [{ "TemplateName": "x" }] }),
                "no such ACL templated policy",
            ),
            (json!({ "Polices": [] }), "Request decode failed: Polices: unknown field"),
        ],
    );
}

#[test]
fn tokens_expire_after_a_minute_to_a_day() {
    check_rejections(
        AclKind::Token,
        [
            (json!({ "ExpirationTTL": "5s" }), "ExpirationTime cannot be less than"),
            (json!({ "ExpirationTTL": "25h" }), "ExpirationTime cannot be more than"),
            (
                json!({ "ExpirationTime": "2023-11-14T22:13:19Z" }),
                "ExpirationTime cannot be before",
            ),
        ],
    );
}

#[test]
fn identifying_fields_of_tokens_cannot_be_changed() {
    let mut dc = TestDatacenter::new(true);
    let token = dc.create(AclKind::Token, json!({}));
    let id = text(&token, "AccessorID").to_owned();
    for (body, expected) in [
        (json!({ "AccessorID": "x" }), "Token Accessor ID in URL and payload do not match"),
        (json!({ "SecretID": id }), "Changing a token's SecretID is not permitted"),
        (json!({ "Local": true }), "Cannot toggle local mode of"),
        (json!({ "AuthMethod": "a" }), "Cannot change AuthMethod of"),
        (json!({ "ExpirationTTL": "1h" }), "Cannot change expiration time of"),
    ] {
        let error = dc.error(AclKind::Token, AclVerb::Update, &id, body);
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn built_in_records_are_protected() {
    let mut dc = TestDatacenter::new(true);
    let mut policy = dc.read(AclKind::Policy, GLOBAL_MANAGEMENT_ID).unwrap();
    policy["Description"] = "mine".into();
    let changed = dc.write(AclKind::Policy, AclVerb::Update, GLOBAL_MANAGEMENT_ID, policy.clone());
    assert_eq!(changed["Description"], "mine");
    policy["Rules"] = "".into();
    let error = dc.error(AclKind::Policy, AclVerb::Update, GLOBAL_MANAGEMENT_ID, policy);
    assert!(error.contains("is not permitted"), "{error}");
    for (kind, id) in
        [(AclKind::Policy, GLOBAL_MANAGEMENT_ID), (AclKind::Token, api::acl::ANONYMOUS_ACCESSOR)]
    {
        let error = dc.error(kind, AclVerb::Delete, id, json!({}));
        assert!(error.starts_with("Delete operation not permitted"), "{error}");
    }
}

#[test]
fn a_secondary_datacenter_writes_only_its_own_tokens() {
    let mut dc = TestDatacenter::new(false);
    let local = dc.create(AclKind::Token, json!({ "Local": true }));
    let id = text(&local, "AccessorID");
    assert_eq!(dc.write(AclKind::Token, AclVerb::Update, id, json!({}))["Local"], true);
    assert_eq!(dc.write(AclKind::Token, AclVerb::Delete, id, json!({})), true);
    let other = AclWrite::new(AclKind::Token, AclVerb::Delete, id, "");
    let Ok(Prepared::ForPrimary(forwarded)) = dc.prepare(&other) else { panic!() };
    let global = AclWrite { scope: AclScope::Global, ..other };
    assert_eq!(forwarded, Operation::AclWrite(global));
    // The primary may have an auth method with the same name, which is another one.
    for kind in [AclKind::AuthMethod, AclKind::BindingRule] {
        let missing = AclWrite::new(kind, AclVerb::Delete, "k8s", "");
        assert_eq!(dc.prepare(&missing), Ok(Prepared::Absent));
    }
    let method = json!({ "Name": "a", "Type": "jwt", "TokenLocality": "global" });
    let rejected =
        dc.prepare(&AclWrite::new(AclKind::AuthMethod, AclVerb::Create, "", method.to_string()));
    assert!(matches!(rejected, Err(RpcError::Bad(_))), "{rejected:?}");
}

#[test]
fn the_token_of_the_request_is_deleted_only_by_a_logout() {
    let mut dc = TestDatacenter::new(true);
    let own = dc.create(AclKind::Token, json!({}));
    let secret = Secret::new(text(&own, "SecretID"));
    let cx = WriteContext { token: &secret, ..dc.context() };
    let delete = AclWrite::new(AclKind::Token, AclVerb::Delete, text(&own, "AccessorID"), "");
    assert!(prepare(&delete, cx, &mut StdRng::seed_from_u64(2)).is_err());
    assert!(matches!(prepare_logout(cx), Err(RpcError::Denied(_))));

    let method = r#"{"Name":"k8s"}"#.into();
    let definition = AclDefinition::from_stored("acl-auth-method".into(), "k8s".into(), method);
    dc.apply(&WriteOp::AclSet { definition, new: true });
    let login = json!({ "AuthMethod": "k8s", "Local": true, "ServiceIdentities": [{ "ServiceName": "web" }] });
    let op = prepare_login(login, dc.context(), &mut StdRng::seed_from_u64(3)).unwrap();
    let token = dc.apply(&op);
    let secret = Secret::new(text(&token, "SecretID"));
    let logout = prepare_logout(WriteContext { token: &secret, ..dc.context() });
    let Ok(Prepared::Write(op)) = logout else { panic!("{logout:?}") };
    assert_eq!(dc.apply(&op), true);
    assert_eq!(dc.read(AclKind::Token, text(&token, "AccessorID")), None);
}

#[test]
fn an_agent_gets_the_same_token_again() {
    let mut dc = TestDatacenter::new(false);
    let node = Text::from("n1");
    let home = "dc2".parse().unwrap();
    let mut random = StdRng::seed_from_u64(4);
    let first = prepare_agent_token(&node, &home, dc.context(), &mut random);
    let Ok(Prepared::Write(op)) = first else { panic!("{first:?}") };
    let token = dc.apply(&op);
    assert_eq!(token["NodeIdentities"], json!([{ "NodeName": "n1", "Datacenter": "dc2" }]));
    let again = prepare_agent_token(&node, &home, dc.context(), &mut random);
    let Ok(Prepared::Existing(id)) = again else { panic!("{again:?}") };
    assert_eq!(&*id.id, text(&token, "AccessorID"));
}

#[test]
fn a_bootstrap_hash_admits_only_its_secret() {
    // From `printf %s abc | sha256sum`.
    let hash = Some("ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    let body = |secret| json!({ "BootstrapSecret": secret }).to_string();
    assert_eq!(bootstrap::has_secret(&body("abc"), hash), Ok(true));
    for other in [body("abd"), body(""), String::new()] {
        assert_eq!(bootstrap::has_secret(&other, hash), Ok(false), "{other}");
        assert_eq!(bootstrap::has_secret(&other, None), Ok(true), "{other}");
    }
}

#[tokio::test]
async fn a_first_bootstrap_with_an_obstacle_needs_the_reset_index_0() {
    let dc = TestDatacenter::new(true);
    let dir = tempfile::tempdir().unwrap();
    let mut random = StdRng::seed_from_u64(5);
    let mut bootstrap = async || {
        let obstacle =
            Some(bootstrap::BootstrapObstacle::OtherDatacenter("dc2 does not answer".to_owned()));
        bootstrap::prepare("", dc.context(), obstacle, Some(dir.path()), &mut random).await
    };

    let refusal = bootstrap().await.unwrap_err().to_string();
    assert!(refusal.contains("dc2 does not answer") && refusal.contains("write 0"), "{refusal}");
    std::fs::write(dir.path().join("acl-bootstrap-reset"), "0\n").unwrap();
    bootstrap().await.unwrap();
    assert!(bootstrap().await.is_err(), "the file permits one bootstrap");
}

#[tokio::test]
async fn bootstrap_is_repeated_only_with_the_reset_index_on_the_leaders_disk() {
    let mut dc = TestDatacenter::new(true);
    let dir = tempfile::tempdir().unwrap();
    let mut random = StdRng::seed_from_u64(5);
    let secret = "45a3bd52-07c7-47a4-52fd-0745e0cfe967";
    let body = json!({ "BootstrapSecret": secret }).to_string();
    let op =
        bootstrap::prepare(&body, dc.context(), None, Some(dir.path()), &mut random).await.unwrap();
    let token = dc.apply(&op);
    assert_eq!(
        (text(&token, "SecretID"), text(&token, "Description")),
        (secret, "Bootstrap Token (Global Management)")
    );
    assert_eq!(
        token["Policies"],
        json!([{ "ID": GLOBAL_MANAGEMENT_ID, "Name": "global-management" }])
    );

    let mut repeat = async |dc: &TestDatacenter| {
        bootstrap::prepare("", dc.context(), None, Some(dir.path()), &mut random).await
    };
    let file = dir.path().join("acl-bootstrap-reset");
    for (content, expected) in [
        (None, "Permission denied: ACL bootstrap no longer allowed (reset index: 1)"),
        (
            Some("7"),
            "Permission denied: Invalid bootstrap reset index (specified 7, reset index: 1)",
        ),
    ] {
        content.iter().for_each(|content| std::fs::write(&file, content).unwrap());
        assert_eq!(repeat(&dc).await, Err(RpcError::Denied(expected.to_owned())));
    }
    std::fs::write(&file, "1\n").unwrap();
    let op = repeat(&dc).await.unwrap();
    assert!(!file.exists());
    assert_ne!(text(&dc.apply(&op), "SecretID"), secret);
}

#[test]
fn the_configured_management_token_is_created_once() {
    let mut dc = TestDatacenter::new(true);
    let secret = Secret::new("configured");
    let mut random = StdRng::seed_from_u64(6);
    let op = bootstrap::prepare_configured(&secret, dc.context(), &mut random).unwrap();
    assert_eq!(dc.apply(&op)["Description"], "Initial Management Token");
    assert!(dc.state.acl().reset_index().is_some());
    assert_eq!(bootstrap::prepare_configured(&secret, dc.context(), &mut random), None);
    assert_eq!(bootstrap::prepare_configured(&Secret::default(), dc.context(), &mut random), None);
}
