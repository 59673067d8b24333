//! Values for tests of this crate and of others (feature `fixtures`): records and commands with the
//! fields that matter to most tests, random commands that affect each other, and states.

#![allow(clippy::unwrap_used, reason = "only tests use this module")]

pub mod catalog_commands;
pub mod lock_commands;

use api::{
    acl::Secret,
    acl_record::{AclDefinition, Token},
    catalog::{CatalogNode, CatalogService, CheckStatus, HealthCheck, Registration},
    config_entry::ConfigEntryDefinition,
    prepared_query::PreparedQueryDefinition,
    rpc::{
        KvOp, KvVerb, RequestId, TxnOp,
        session::{KvLock, LockVerb, SessionDefinition},
    },
};
use bytes::Bytes;
use uuid::Uuid;

use crate::{ChangeSet, LogCommand, ReplicatedState, WriteOp, kv::KvKey};

/// Returns the command that sets a key.
pub fn set_key(key: impl Into<KvKey>, value: impl Into<Bytes>) -> WriteOp {
    WriteOp::KvSet { key: key.into(), value: value.into(), flags: 0, cas: None }
}

/// Returns a registration of a node without services and checks.
pub fn node(name: &str) -> Registration {
    let node = CatalogNode { name: name.into(), ..CatalogNode::default() };
    Registration { node, ..Registration::default() }
}

pub fn service(id: &str, name: &str) -> CatalogService {
    CatalogService { id: id.into(), name: name.into(), ..CatalogService::default() }
}

/// Returns a check of a node.
pub fn check(id: &str, status: CheckStatus) -> HealthCheck {
    HealthCheck { id: id.into(), status, ..HealthCheck::default() }
}

pub fn register(registration: Registration) -> WriteOp {
    WriteOp::Register(registration.into())
}

/// Returns the command that sets a configuration entry.
pub fn set_entry(json: &str) -> WriteOp {
    WriteOp::ConfigSet { definition: ConfigEntryDefinition::parse(json).unwrap(), cas: None }
}

/// Returns the command that creates a token.
pub fn create_token(id: &str, secret: &str, local: bool) -> WriteOp {
    let accessor_id = id.into();
    let secret_id = Secret::new(secret);
    let token = Token { accessor_id, secret_id, local, ..Token::default() };
    WriteOp::AclSet { definition: AclDefinition::token(token), new: true }
}

/// Returns the command that creates a session of a node in another datacenter, which needs no
/// registration, with a lock delay.
pub fn create_session(id: &str) -> WriteOp {
    let definition = SessionDefinition {
        node: "n.dc2".into(),
        remote: true,
        lock_delay_ms: 15_000,
        ..SessionDefinition::default()
    };
    WriteOp::SessionCreate { id: id.into(), definition }
}

pub fn lock(verb: LockVerb, key: &str, session: &str) -> KvLock {
    KvLock { verb, key: key.to_owned(), session: session.into(), value: "v".into(), flags: 0 }
}

/// Returns the state after these commands.
pub fn state_after(ops: &[WriteOp]) -> ReplicatedState {
    let mut state = ReplicatedState::default();
    for (index, op) in (1..).zip(ops) {
        state.apply(index, &LogCommand::new(None, op), &mut ChangeSet::default()).unwrap();
    }
    state
}

/// Returns a state with this many keys, after a few other commands.
pub fn state(keys: u64, value_len: usize) -> ReplicatedState {
    let mut state = ReplicatedState::default();
    let mut apply = |index: u64, op: &WriteOp| {
        let request = Some(RequestId(Uuid::from_u128(u128::from(index))));
        let stamp_ms = Some(1_000_000 + index * 40);
        let command = LogCommand { stamp_ms, ..LogCommand::new(request, op) };
        state.apply(index, &command, &mut ChangeSet::default()).unwrap();
    };
    for index in 1..=keys {
        let key = format!("k/{:06}", index * 7919 % keys.max(1)).into();
        let value = vec![index as u8; value_len].into();
        apply(index, &WriteOp::KvSet { key, value, flags: index % 3, cas: None });
    }
    apply(keys + 1, &WriteOp::KvDelete { key: "k/000001".into(), cas: None });
    let get = KvOp {
        verb: KvVerb::GetTree,
        key: "k/00000".to_owned(),
        value: Default::default(),
        flags: 0,
        index: 0,
    };
    apply(keys + 2, &WriteOp::Txn { ops: vec![TxnOp::Kv(get)] });
    apply(keys + 3, &WriteOp::ReapTombstones { upto: keys / 2 });
    apply(keys + 4, &WriteOp::SetClusterId { cluster: Uuid::from_u128(7) });
    let query = r#"{"Name":"q","Service":{"Service":"web"}}"#;
    let definition = Some(Box::new(PreparedQueryDefinition::parse(query, true).unwrap()));
    apply(keys + 5, &WriteOp::QuerySet { id: "i".into(), definition, new: true });
    let primary = topology::Primary { epoch: 3, dc: "dc2".parse().unwrap() };
    apply(keys + 6, &WriteOp::Promote(primary));
    apply(keys + 7, &WriteOp::ReportRestored { names: vec!["service-resolver/web".into()] });
    state
}
