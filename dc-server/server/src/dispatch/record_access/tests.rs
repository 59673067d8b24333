//! What a token needs to register and deregister, and to run transactions.

use std::sync::Arc;

use api::{
    acl::{DefaultPolicy, Rule, RuleName, RuleSet, TokenInfo},
    catalog::{CONNECT_PROXY, CatalogService, HealthCheck, ServiceProxy},
    config_entry::ConfigEntryDefinition,
    rpc::session::SessionDefinition,
};
use serde_json::json;
use state::{ChangeSet, LogCommand, txn};

use super::*;

/// Node `n1` with ID `id1` runs `web` (ID `w`, with the check `cw`) and `db` (ID `d`).
fn state() -> ReplicatedState {
    let mut state = ReplicatedState::default();
    let ops = [
        Registration { service: Some(service("w", "web")), ..on("n1") },
        Registration { service: Some(service("d", "db")), ..on("n1") },
        Registration { checks: vec![check("cw", "w"), check("cn", "")], ..on("n1") },
    ];
    for (index, registration) in ops.into_iter().enumerate() {
        let op = WriteOp::Register(Arc::new(registration));
        let command = LogCommand::new(None, &op);
        state.apply(index as u64 + 1, &command, &mut ChangeSet::default()).unwrap();
    }
    state
}

fn on(name: &str) -> Registration {
    let node = CatalogNode { name: name.into(), id: "id1".into(), ..CatalogNode::default() };
    Registration { node, ..Registration::default() }
}

fn service(id: &str, name: &str) -> CatalogService {
    CatalogService { id: id.into(), name: name.into(), ..CatalogService::default() }
}

fn check(id: &str, service_id: &str) -> HealthCheck {
    HealthCheck { id: id.into(), service_id: service_id.into(), ..HealthCheck::default() }
}

/// Permits to write services, nodes and keys, as in `service:web node:n1`.
fn token(permissions: &str) -> Authorizer {
    let mut rules = RuleSet::default();
    for permission in permissions.split_whitespace() {
        let (resource, name) = permission.split_once(':').unwrap();
        let resource = Resource::from_name(resource).unwrap();
        rules.add(resource, RuleName::Exact(name.into()), Rule::Write);
    }
    let token = TokenInfo { accessor: "a1".into(), expires_ms: None, is_local: false };
    Authorizer::new(token, [Arc::new(rules)].into_iter(), DefaultPolicy::Deny)
}

/// Asserts that exactly these permissions are sufficient: without any of them, the write is denied.
#[track_caller]
fn requires(op: &WriteOp, permissions: &str) {
    let state = state();
    check_write(&token(permissions), &AclSettings::default(), &state, op).unwrap();
    for left_out in permissions.split_whitespace() {
        let others = permissions.split_whitespace().filter(|permission| *permission != left_out);
        let others = others.collect::<Vec<_>>().join(" ");
        let denied = check_write(&token(&others), &AclSettings::default(), &state, op).unwrap_err();
        assert!(matches!(denied, RpcError::Denied(_)), "without {left_out}: {denied}");
    }
}

fn register(registration: Registration) -> WriteOp {
    WriteOp::Register(Arc::new(registration))
}

#[test]
fn registering_a_service_requires_the_node_only_if_it_changes() {
    let web = |node| register(Registration { service: Some(service("w2", "web")), ..on(node) });
    requires(&web("n1"), "service:web");
    let WriteOp::Register(moved) = web("n1") else { panic!() };
    let mut moved = Registration::clone(&moved);
    moved.node.address = "10.0.0.1".into();
    requires(&register(moved.clone()), "service:web node:n1");
    requires(&register(Registration { skip_node_update: true, ..moved }), "service:web");
}

#[test]
fn replacing_another_service_requires_both() {
    let replaced = Registration { service: Some(service("d", "web")), ..on("n1") };
    requires(&register(replaced), "service:web service:db");
}

#[test]
fn a_proxy_requires_the_service_behind_it() {
    let proxy = json!({ "DestinationServiceName": "web" });
    let proxy = CatalogService {
        kind: CONNECT_PROXY.into(),
        proxy: ServiceProxy::new(proxy),
        ..service("p", "web-proxy")
    };
    let proxy = Registration { service: Some(proxy), ..on("n1") };
    requires(&register(proxy), "service:web-proxy service:web");
}

#[test]
fn checks_require_what_they_belong_to() {
    let with = |checks| register(Registration { checks, ..on("n1") });
    requires(&with(vec![check("new", "")]), "node:n1");
    requires(&with(vec![check("new", "w")]), "service:web");
    requires(&with(vec![check("cw", "d")]), "service:db service:web");
    requires(&with(vec![check("cn", "w")]), "service:web node:n1");
}

#[test]
fn an_existing_check_can_be_updated_with_its_service_or_its_node() {
    let update = register(Registration { checks: vec![check("cw", "w")], ..on("n1") });
    requires(&update, "service:web");
    requires(&update, "node:n1");
    let new = register(Registration { checks: vec![check("new", "w")], ..on("n1") });
    check_write(&token("node:n1"), &AclSettings::default(), &state(), &new).unwrap_err();
}

#[test]
fn renaming_a_node_requires_both_names() {
    requires(&register(on("n2")), "node:n1 node:n2");
}

#[test]
fn everything_on_a_node_can_be_deregistered_with_the_node() {
    let op = |target| WriteOp::Deregister(Deregistration { node: "n1".into(), target });
    let targets = [
        (DeregistrationTarget::Node, None),
        (DeregistrationTarget::Service("w".into()), Some("service:web")),
        (DeregistrationTarget::Check("cw".into()), Some("service:web")),
        (DeregistrationTarget::Check("cn".into()), None),
        (DeregistrationTarget::Service("unknown".into()), None),
    ];
    for (target, also) in targets {
        requires(&op(target.clone()), "node:n1");
        also.into_iter().for_each(|permission| requires(&op(target.clone()), permission));
    }
}

#[test]
fn a_resolver_requires_the_services_that_it_names() {
    let redirect = json!({ "Redirect": { "Service": "db" } });
    let targets = json!([{ "Service": "db" }, { "Datacenter": "dc2" }]);
    let failover = json!({ "Failover": { "*": { "Targets": targets } } });
    for mut entry in [redirect, failover] {
        entry["Kind"] = "service-resolver".into();
        entry["Name"] = "web".into();
        let definition = ConfigEntryDefinition::from_json(&entry).unwrap();
        requires(&WriteOp::ConfigSet { definition, cas: None }, "service:web service:db");
    }
}

#[test]
fn destroying_a_session_requires_its_node() {
    let mut state = state();
    let definition = SessionDefinition { node: "n1".into(), ..SessionDefinition::default() };
    let create = WriteOp::SessionCreate { id: "s1".into(), definition };
    state.apply(9, &LogCommand::new(None, &create), &mut ChangeSet::default()).unwrap();
    let destroy = |id: &str| WriteOp::SessionDestroy { ids: vec![id.into()] };
    let denied =
        check_write(&token("session:n2 node:n1"), &AclSettings::default(), &state, &destroy("s1"));
    assert!(matches!(denied, Err(RpcError::Denied(_))), "{denied:?}");
    check_write(&token("session:n1"), &AclSettings::default(), &state, &destroy("s1")).unwrap();
    check_write(&token(""), &AclSettings::default(), &state, &destroy("unknown")).unwrap();
}

#[test]
fn a_transaction_requires_the_keys_that_it_locks() {
    let lock = |verb| {
        let key = "k".to_owned();
        let session = "s1".into();
        TxnOp::Lock(KvLock { verb, key, session, value: Default::default(), flags: 0 })
    };
    let state = state();
    let ops = [LockVerb::Acquire, LockVerb::Release, LockVerb::Check].map(lock);
    let denied =
        check_txn(&token("key:other"), &AclSettings::default(), state.catalog(), &ops).unwrap_err();
    assert_eq!(denied.failures.len(), 3);
    assert_eq!(
        check_txn(&token("key:k"), &AclSettings::default(), state.catalog(), &ops).unwrap(),
        ops
    );
}

fn kv(verb: KvVerb, key: &str) -> TxnOp {
    let key = key.to_owned();
    let value = bytes::Bytes::new();
    TxnOp::Kv(KvOp { verb, key, value, flags: 0, index: 0 })
}

#[test]
fn transactions_report_every_denied_operation() {
    let state = state();
    let node = TxnOp::Catalog(Box::new(CatalogOp {
        verb: CatalogVerb::Delete,
        record: CatalogRecord::Service("n1".into(), service("d", "")),
        index: 0,
    }));
    let ops = [
        kv(KvVerb::Set, "a"),
        kv(KvVerb::Set, "b"),
        kv(KvVerb::Get, "b"),
        kv(KvVerb::CheckNotExists, "b"),
        node,
    ];
    let denied =
        check_txn(&token("key:a"), &AclSettings::default(), state.catalog(), &ops).unwrap_err();
    let denied: Vec<_> = denied.failures.iter().map(|it| (it.op, it.what.as_str())).collect();
    let reason = |permission: &str| {
        format!("Permission denied: token with AccessorID 'a1' lacks permission {permission}")
    };
    assert_eq!(
        denied,
        [
            (1, &*reason("'key:write' on \"b\"")),
            (3, &*reason("'key:read' on \"b\"")),
            (4, &*reason("'service:write' on \"db\"")),
        ]
    );
    assert!(
        check_txn(&token("key:a key:b service:db"), &AclSettings::default(), state.catalog(), &ops)
            .is_ok()
    );
}

#[test]
fn reading_a_tree_requires_the_list_permission_if_configured() {
    let state = state();
    let ops = [kv(KvVerb::Get, "a"), kv(KvVerb::GetTree, "a")];
    let mut rules = RuleSet::default();
    rules.add(Resource::Key, RuleName::Exact("a".into()), Rule::Read);
    let info = TokenInfo { accessor: "a1".into(), expires_ms: None, is_local: false };
    let reader = Authorizer::new(info, [Arc::new(rules)].into_iter(), DefaultPolicy::Deny);
    for (enable_key_list_policy, reader_is_denied) in [(true, true), (false, false)] {
        let settings = AclSettings { enable_key_list_policy, ..AclSettings::default() };
        let denied = check_txn(&reader, &settings, state.catalog(), &ops).err();
        let failed =
            denied.map(|denied| denied.failures.iter().map(|it| it.op).collect::<Vec<_>>());
        assert_eq!(failed, reader_is_denied.then(|| vec![1]));
        assert!(check_txn(&token("key:a"), &settings, state.catalog(), &ops).is_ok());
    }
}

#[test]
fn reading_a_hidden_key_does_not_reveal_whether_it_exists() {
    let ops = [kv(KvVerb::Get, "a"), kv(KvVerb::Get, "b")];
    let permitted =
        check_txn(&token("key:a"), &AclSettings::default(), state().catalog(), &ops).unwrap();
    assert_eq!(permitted, [kv(KvVerb::Get, "a"), kv(KvVerb::GetOrEmpty, "b")]);
}

#[test]
fn reading_a_hidden_catalog_record_does_not_reveal_whether_it_exists() {
    let state = state();
    let on_n1 = |id: &str| {
        let service = CatalogRecord::Service("n1".into(), service(id, ""));
        [service, CatalogRecord::Check("n1".into(), check(id, ""))]
    };
    let fails = |token: &Authorizer, record: CatalogRecord| {
        let op = CatalogOp { verb: CatalogVerb::Get, record, index: 0 };
        let ops = [TxnOp::Catalog(Box::new(op))];
        let ops = check_txn(token, &AclSettings::default(), state.catalog(), &ops).unwrap();
        !txn::read(state.kv(), state.catalog(), &ops).failures.is_empty()
    };
    for record in ["d", "cn", "none"].into_iter().flat_map(on_n1) {
        assert!(!fails(&token("service:web"), record.clone()), "{record:?}");
    }
    for record in on_n1("none") {
        assert!(fails(&Authorizer::unrestricted(), record));
    }
}
