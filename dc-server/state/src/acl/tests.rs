//! The table compared with a model, and its rules one by one.

use std::collections::BTreeMap;

use api::{
    acl::{Access, Authorizer, DefaultPolicy, Permission, Resource},
    acl_record::{
        GLOBAL_KINDS, GLOBAL_MANAGEMENT_ID, Grants, Link, Policy, Role, Timestamp, builtins,
    },
};
use proptest::prelude::*;
use topology::Datacenter;

use super::*;
use crate::{ApplyResult, ChangeSet, LogCommand, ReplicatedState, WriteOp};

fn token(accessor: &str, secret: &str, local: bool) -> Token {
    Token {
        accessor_id: accessor.into(),
        secret_id: Secret::new(secret),
        local,
        ..Token::default()
    }
}

fn policy(id: &str, name: &str, rules: &str) -> AclDefinition {
    let policy =
        Policy { id: id.into(), name: name.into(), rules: rules.into(), ..Policy::default() };
    let definition = AclDefinition::policy(policy);
    // As after the log was read.
    AclDefinition::from_stored(
        definition.kind().clone(),
        definition.id().clone(),
        definition.body().clone(),
    )
}

fn apply(state: &mut ReplicatedState, command: WriteOp) -> ApplyResult {
    let index = state.applied() + 1;
    let command = LogCommand { written_ms: Some(1_000 + index), ..LogCommand::new(None, &command) };
    state.apply(index, &command, &mut ChangeSet::default()).unwrap()
}

fn create(state: &mut ReplicatedState, definition: AclDefinition) -> ApplyResult {
    apply(state, WriteOp::AclSet { definition, new: true })
}

fn delete(state: &mut ReplicatedState, kind: &str, id: &str) {
    apply(state, WriteOp::AclDelete { keys: vec![RecordKey::new(&kind.into(), id)] });
}

fn is_written(result: &ApplyResult) -> bool {
    matches!(result, ApplyResult::AclRecord(_))
}

fn dc1() -> Datacenter {
    "dc1".parse().unwrap()
}

/// Tells whether a secret permits to write a key; `None` if it is unknown.
fn may_write(state: &ReplicatedState, secret: &str, key: &str) -> Option<bool> {
    let resolved = state.acl().resolve(&Secret::new(secret), &dc1(), 0)?;
    let authorizer =
        Authorizer::new(resolved.info, resolved.rules.into_iter(), DefaultPolicy::Deny);
    Some(authorizer.allows(&Permission::exact(Resource::Key, Access::Write, key)))
}

#[test]
fn tokens_have_the_rules_of_their_policies_and_roles_until_these_are_deleted() {
    let mut state = ReplicatedState::default();
    let link = |id: &str| Grants { policies: vec![Link::to_id(&id.into())], ..Grants::default() };
    create(&mut state, policy("p1", "a", r#"key "a" { policy = "write" }"#));
    create(&mut state, policy("p2", "b", r#"key "b" { policy = "write" }"#));
    let role = Role { id: "r".into(), name: "r".into(), grants: link("p2"), ..Role::default() };
    create(&mut state, AclDefinition::role(role));
    let roles = vec![Link::to_id(&"r".into())];
    let token = Token { grants: link("p1"), roles, ..token("t", "s", false) };
    create(&mut state, AclDefinition::token(token));
    assert_eq!(
        ["a", "b", "c"].map(|key| may_write(&state, "s", key)),
        [Some(true), Some(true), Some(false)]
    );
    delete(&mut state, POLICY, "p1");
    assert_eq!(["a", "b"].map(|key| may_write(&state, "s", key)), [Some(false), Some(true)]);
    delete(&mut state, ROLE, "r");
    assert_eq!(["a", "b"].map(|key| may_write(&state, "s", key)), [Some(false), Some(false)]);
    delete(&mut state, TOKEN, "T");
    assert_eq!(may_write(&state, "s", "a"), None);
}

#[test]
fn policies_are_valid_only_in_their_datacenters() {
    let mut state = ReplicatedState::default();
    let text = r#"{"ID":"p","Name":"p","Rules":"acl = \"read\"","Datacenters":["dc2"]}"#;
    create(&mut state, AclDefinition::from_stored(POLICY.into(), "p".into(), text.into()));
    let grants = Grants { policies: vec![Link::to_id(&"p".into())], ..Grants::default() };
    create(&mut state, AclDefinition::token(Token { grants, ..token("t", "s", false) }));
    let rules = |dc: &str| {
        let dc = dc.parse().unwrap();
        state.acl().resolve(&Secret::new("s"), &dc, 0).unwrap().rules.len()
    };
    assert_eq!((rules("dc1"), rules("dc2")), (0, 1));
}

#[test]
fn requests_without_a_token_have_the_permissions_of_the_anonymous_one() {
    let mut state = ReplicatedState::default();
    assert_eq!([may_write(&state, "", "a"), may_write(&state, "anonymous", "a")], [Some(false); 2]);
    create(&mut state, policy("p", "a", r#"key "a" { policy = "write" }"#));
    let built_in = &builtins(TOKEN)[0];
    let grants = Grants { policies: vec![Link::to_id(&"p".into())], ..Grants::default() };
    let changed = Token { grants, ..Token::clone(built_in.as_token().unwrap()) };
    let definition = AclDefinition::token(changed);
    assert!(is_written(&apply(&mut state, WriteOp::AclSet { definition, new: false })));
    assert_eq!([may_write(&state, "", "a"), may_write(&state, "anonymous", "a")], [Some(true); 2]);
    assert_eq!(state.acl().all(AclKind::Token).count(), 1);
}

#[test]
fn expired_tokens_are_rejected_and_listed_for_deletion() {
    let mut state = ReplicatedState::default();
    for (id, local, time) in [("a", false, 100), ("b", true, 200), ("c", true, 300)] {
        let expiration_time = Some(Timestamp(time));
        let token = Token { expiration_time, ..token(id, id, local) };
        create(&mut state, AclDefinition::token(token));
    }
    let resolve = |now_ms| state.acl().resolve(&Secret::new("a"), &dc1(), now_ms).is_some();
    assert!(resolve(99) && !resolve(100));
    let expired = |now_ms, is_primary| {
        state.acl().expired(now_ms, is_primary).map(|id| id.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(expired(250, true), ["a", "b"]);
    assert_eq!(expired(250, false), ["b"]);
    assert!(expired(99, true).is_empty());
}

#[test]
fn records_that_conflict_with_others_are_refused() {
    let mut state = ReplicatedState::default();
    assert!(is_written(&create(&mut state, policy("p", "Web", ""))));
    assert!(is_written(&create(&mut state, AclDefinition::token(token("t", "s", true)))));
    for (definition, new, expected) in [
        (policy("P", "db", ""), true, "acl-policy P already exists"),
        (policy("q", "web", ""), true, "another acl-policy has the name \"web\""),
        (policy("q", "global-management", ""), true, "another acl-policy has the name"),
        (policy("q", "db", ""), false, "cannot find acl-policy q"),
        (AclDefinition::token(token("u", "s", false)), true, "SecretID is already in use"),
    ] {
        let before = state.acl().clone();
        let result = apply(&mut state, WriteOp::AclSet { definition, new });
        let ApplyResult::Refused(rejection) = result else { panic!("{result:?}") };
        assert!(rejection.sentence.contains(expected), "{}", rejection.sentence);
        assert_eq!(*state.acl(), before);
    }
    assert!(is_written(&apply(
        &mut state,
        WriteOp::AclSet { definition: policy("p", "web", ""), new: false }
    )));
}

#[test]
fn the_first_management_token_is_created_once_unless_it_is_reset() {
    let mut state = ReplicatedState::default();
    let bootstrap = |state: &mut ReplicatedState, id: &str, reset_index| {
        let grants = Grants {
            policies: vec![Link::to_id(&GLOBAL_MANAGEMENT_ID.into())],
            ..Grants::default()
        };
        let token = AclDefinition::token(Token { grants, ..token(id, id, false) });
        is_written(&apply(state, WriteOp::bootstrap_acl(&token, reset_index)))
    };
    assert_eq!(state.acl().reset_index(), None);
    assert!(bootstrap(&mut state, "a", 0) && !bootstrap(&mut state, "b", 0));
    assert_eq!(may_write(&state, "a", "k"), Some(true));
    let reset_index = state.acl().reset_index().unwrap();
    assert!(
        !bootstrap(&mut state, "b", reset_index + 1) && bootstrap(&mut state, "b", reset_index)
    );
    assert!(!bootstrap(&mut state, "c", reset_index), "the index can be used once");
}

#[test]
fn a_datacenter_with_replicated_tokens_has_its_management_token() {
    let mut primary = ReplicatedState::default();
    let mut secondary = ReplicatedState::default();
    create(&mut primary, AclDefinition::token(token("t", "s", false)));
    let mut changes = RecordChanges::default();
    primary.acl().global().all().for_each(|record| {
        changes.set(&**record);
    });
    apply(&mut secondary, WriteOp::AclReplicate(changes));
    assert_eq!(secondary.acl().reset_index(), Some(1));
    assert!(may_write(&secondary, "s", "a").is_some());
}

#[test]
fn deleting_an_auth_method_deletes_its_rules_and_tokens() {
    let mut state = ReplicatedState::default();
    let login = |kind: &str, id: &str, text: &str| {
        AclDefinition::from_stored(kind.into(), id.into(), text.into())
    };
    create(&mut state, login(AUTH_METHOD, "K8s", r#"{"Name":"K8s"}"#));
    create(&mut state, login(AUTH_METHOD, "jwt", r#"{"Name":"jwt"}"#));
    create(&mut state, login(BINDING_RULE, "r1", r#"{"ID":"r1","AuthMethod":"k8s"}"#));
    create(&mut state, login(BINDING_RULE, "r2", r#"{"ID":"r2","AuthMethod":"jwt"}"#));
    for (id, method, local) in [("a", "K8s", true), ("b", "", true), ("c", "K8s", false)] {
        let token = Token { auth_method: method.into(), ..token(id, id, local) };
        create(&mut state, AclDefinition::token(token));
    }
    assert_eq!(state.acl().binding_rules("K8S").len(), 1);
    delete(&mut state, AUTH_METHOD, "k8s");
    let left: Vec<_> =
        state.acl().all(AclKind::Token).map(|it| it.definition.id().to_string()).collect();
    // The global token belongs to an auth method of another datacenter.
    assert_eq!(left, [api::acl::ANONYMOUS_ACCESSOR, "c", "b"]);
    assert_eq!(state.acl().all(AclKind::BindingRule).count(), 1);
    // Only replicated tables need deletions, and remembering thousands is slow.
    assert_eq!(state.acl().local().deletions().count(), 0);

    // They may have been prepared before the auth method was deleted.
    let token = Token { auth_method: "K8s".into(), ..token("d", "d", true) };
    let rule = login(BINDING_RULE, "r3", r#"{"ID":"r3","AuthMethod":"k8s"}"#);
    for late in [AclDefinition::token(token), rule] {
        assert!(matches!(create(&mut state, late), ApplyResult::Refused(_)));
    }
}

fn commands() -> impl Strategy<Value = WriteOp> {
    let id = || prop::sample::select(&["a", "b", "c"][..]);
    let set = (id(), id(), 0..4_u8, any::<bool>()).prop_map(|(id, name, what, new)| {
        let definition = match what {
            0 => policy(id, name, ""),
            1 => {
                let id = id.into();
                let name = name.into();
                AclDefinition::role(Role { id, name, ..Role::default() })
            }
            what => AclDefinition::token(token(id, name, what == 2)),
        };
        WriteOp::AclSet { definition, new }
    });
    let kind = prop::sample::select(&GLOBAL_KINDS[..]);
    let delete = (kind, id())
        .prop_map(|(kind, id)| WriteOp::AclDelete { keys: vec![RecordKey::new(&kind.into(), id)] });
    prop_oneof![3 => set, 1 => delete]
}

proptest! {
    /// Secrets and names always lead to the records that have them, and a table that was restored
    /// from its parts is equal.
    #[test]
    fn lookups_match_the_records(commands in prop::collection::vec(commands(), 1..40)) {
        let mut state = ReplicatedState::default();
        for command in commands {
            let before = state.acl().index();
            let mut touched = ChangeSet::default();
            let index = state.applied() + 1;
            state.apply(index, &LogCommand::new(None, &command), &mut touched).unwrap();
            let table = state.acl();
            prop_assert_eq!(table.index(), if touched.acl.is_empty() { before } else { index });
            let records: Vec<_> = table.global().all().chain(table.local().all()).collect();
            let mut secrets = BTreeMap::new();
            for record in &records {
                if let Some(token) = record.definition.as_token() {
                    prop_assert_eq!(&table.token(&token.secret_id).unwrap(), *record);
                    secrets.insert(token.secret_id.clone(), ());
                }
                if let Some(name) = record.definition.unique_name() {
                    let kind = match &**record.definition.kind() {
                        POLICY => AclKind::Policy,
                        _ => AclKind::Role,
                    };
                    prop_assert_eq!(&table.find(kind, name).unwrap(), *record);
                }
            }
            for name in ["a", "b", "c"] {
                let secret = Secret::new(name);
                prop_assert_eq!(table.token(&secret).is_some(), secrets.contains_key(&secret));
            }
            let parts = (table.global().clone(), table.local().clone(), table.indexes());
            prop_assert_eq!(&AclTable::from_parts(parts.0, parts.1, parts.2), table);
        }
    }
}
