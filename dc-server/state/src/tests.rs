//! The state compared with a simple model, and its rules one by one.

mod commands;
mod requests;

use std::{collections::BTreeMap, sync::Arc};

use api::{
    acl_record::AclDefinition,
    catalog::{
        CatalogNode, CatalogService, CheckStatus, Deregistration, DeregistrationTarget,
        HealthCheck, Registration, ServiceAddress, Weights,
    },
    config_entry::ConfigEntryDefinition,
    prepared_query,
    rpc::{
        CatalogOp, CatalogRecord, CatalogVerb, KvOp, KvVerb, Operation, RequestId, TxnOp,
        coordinate::CoordinateUpdate,
        operation::{TXN_OPS_MAX, WRITE_LEN_MAX},
        session::{KvLock, LockVerb, SessionBehavior, SessionDefinition},
    },
};
use bytes::Bytes;
use primitives::msgpack;
use proptest::prelude::*;
use topology::Coordinate;
use uuid::Uuid;

use super::{
    ApplyError, ApplyResult, ChangeSet, LogCommand, ReplicatedState, WriteOp,
    command::{self, COMMAND_LEN_MAX},
    config_entries::ConfigEntry,
    fixtures::set_key as set,
    kv::KeyRow,
    record_table::{
        RecordKey,
        changes::{ChangeTime, RecordChanges},
    },
    restore::RestoreScope,
    txn::{TxnFailure, TxnOutcome},
    watch::WatchRegistry,
    watch::WatchTopic,
};

#[derive(Debug, Clone, Default, PartialEq)]
struct KvModel {
    keys: BTreeMap<String, KvModelRow>,
    tombstones: BTreeMap<String, u64>,
    index: u64,
}

#[derive(Debug, Clone, PartialEq)]
struct KvModelRow {
    value: Bytes,
    flags: u64,
    create: u64,
    modify: u64,
}

impl KvModel {
    fn apply(&mut self, index: u64, op: &WriteOp) -> bool {
        match op {
            WriteOp::KvSet { key, value, flags, cas } => {
                let found = self.keys.get(&**key).cloned();
                if cas.is_some_and(|cas| cas != found.as_ref().map_or(0, |row| row.modify)) {
                    return false;
                }
                let same = found.as_ref().is_some_and(|r| r.value == *value && r.flags == *flags);
                if !same {
                    let create = found.map_or(index, |row| row.create);
                    let row =
                        KvModelRow { value: value.clone(), flags: *flags, create, modify: index };
                    self.keys.insert(key.to_string(), row);
                    self.index = index;
                }
                true
            }
            WriteOp::KvDelete { key, cas } => {
                let Some(row) = self.keys.get(&**key) else { return true };
                if cas.is_some_and(|cas| cas != row.modify) {
                    return false;
                }
                self.replace_with_tombstone(index, key);
                true
            }
            WriteOp::KvDeleteTree { prefix } => {
                let below = |key: &&String| key.starts_with(&**prefix);
                let keys: Vec<String> = self.keys.keys().filter(below).cloned().collect();
                keys.iter().for_each(|key| self.replace_with_tombstone(index, key));
                true
            }
            WriteOp::ReapTombstones { upto } => {
                self.tombstones.retain(|_, index| *index > *upto);
                true
            }
            _ => unreachable!("not generated here"),
        }
    }

    fn replace_with_tombstone(&mut self, index: u64, key: &str) {
        self.keys.remove(key);
        self.tombstones.insert(key.to_owned(), index);
        self.index = index;
    }

    fn index_below(&self, prefix: &str) -> u64 {
        let changed =
            self.keys.iter().filter(|(k, _)| k.starts_with(prefix)).map(|(_, r)| r.modify);
        let deleted =
            self.tombstones.iter().filter(|(k, _)| k.starts_with(prefix)).map(|(_, i)| *i);
        let known = changed.chain(deleted).max().filter(|_| !prefix.is_empty());
        known.unwrap_or(self.index)
    }

    fn of(state: &ReplicatedState) -> Self {
        let rows = state.kv().entries_below("").map(|(key, entry)| {
            let row = KvModelRow {
                value: entry.value.clone(),
                flags: entry.flags,
                create: entry.create_index,
                modify: entry.modify_index,
            };
            (key.to_string(), row)
        });
        let tombstones = state.kv().tombstones("").map(|(key, index)| (key.to_string(), index));
        Self { keys: rows.collect(), tombstones: tombstones.collect(), index: state.kv().index() }
    }
}

fn keys() -> impl Strategy<Value = String> {
    "[aäb/]{0,4}"
}

fn ops() -> impl Strategy<Value = WriteOp> {
    let cas = || proptest::option::weighted(0.4, 0u64..12);
    prop_oneof![
        6 => (keys(), 0u8..3, 0u64..2, cas()).prop_map(|(key, value, flags, cas)| WriteOp::KvSet {
            key: key.into(),
            value: Bytes::from(vec![value; value as usize]),
            flags,
            cas,
        }),
        2 => (keys(), cas()).prop_map(|(key, cas)| WriteOp::KvDelete { key: key.into(), cas }),
        1 => keys().prop_map(|prefix| WriteOp::KvDeleteTree { prefix: prefix.into() }),
        1 => (0u64..12).prop_map(|upto| WriteOp::ReapTombstones { upto }),
    ]
}

fn apply(state: &mut ReplicatedState, index: u64, op: &WriteOp) -> (ApplyResult, Vec<String>) {
    let mut touched = ChangeSet::default();
    let applied = state.apply(index, &LogCommand::new(None, op), &mut touched).unwrap();
    (applied, touched.keys.iter().map(|key| key.to_string()).collect())
}

proptest! {
    #[test]
    fn the_table_matches_the_model(ops in prop::collection::vec(ops(), 1..40)) {
        let mut state = ReplicatedState::default();
        let mut model = KvModel::default();
        for (index, op) in (1..).zip(&ops) {
            let before = model.clone();
            let expected = model.apply(index, op);
            let (applied, touched) = apply(&mut state, index, op);
            if !matches!(op, WriteOp::ReapTombstones { .. }) {
                prop_assert_eq!(applied, ApplyResult::Done(expected));
            }
            prop_assert_eq!(&KvModel::of(&state), &model);
            let changed: Vec<String> = before.keys.keys().chain(model.keys.keys())
                .filter(|key| before.keys.get(*key) != model.keys.get(*key))
                .cloned()
                .collect::<std::collections::BTreeSet<_>>()
                .into_iter()
                .collect();
            prop_assert_eq!(touched, changed);
            for prefix in ["", "a", "a/", "ä", "b/b"] {
                prop_assert_eq!(state.kv().index_below(prefix), model.index_below(prefix));
            }
        }
    }

    #[test]
    fn only_watchers_of_the_key_or_its_prefixes_are_woken(
        topics in prop::collection::vec((any::<bool>(), keys()), 0..12),
        written in keys(),
    ) {
        let watches = WatchRegistry::default();
        let watchers: Vec<_> = topics.iter().map(|(prefix, text)| {
            let topic = if *prefix { WatchTopic::Prefix(text.as_str().into()) } else { WatchTopic::Key(text.as_str().into()) };
            let watch = watches.watch(vec![topic]);
            let changed = watch.changed();
            (watch, changed)
        }).collect();
        prop_assert_eq!(watches.len(), topics.len());
        watches.wake(&ChangeSet { keys: vec![written.as_str().into()], ..ChangeSet::default() });
        for ((prefix, text), (watch, changed)) in topics.iter().zip(watchers) {
            let is_affected = if *prefix { written.starts_with(text) } else { written == *text };
            let mut changed = changed;
            let mut context = std::task::Context::from_waker(std::task::Waker::noop());
            let is_woken = std::future::Future::poll(changed.as_mut(), &mut context).is_ready();
            prop_assert_eq!(is_woken, is_affected, "{} {:?}", prefix, text);
            drop(watch);
        }
        prop_assert!(watches.is_empty());
    }
}

#[test]
fn setting_an_unchanged_value_changes_no_index() {
    let mut state = ReplicatedState::default();
    apply(&mut state, 5, &set("a", "1"));
    assert_eq!(apply(&mut state, 6, &set("a", "1")), (ApplyResult::Done(true), vec![]));
    let entry = state.kv().get("a").unwrap();
    assert_eq!((entry.create_index, entry.modify_index, state.kv().index()), (5, 5, 5));
    assert_eq!(state.applied(), 6);
}

#[test]
fn a_deletion_below_a_prefix_raises_its_index_until_it_is_reaped() {
    let mut state = ReplicatedState::default();
    apply(&mut state, 1, &set("a/1", "1"));
    apply(&mut state, 2, &set("a/2", "1"));
    apply(&mut state, 3, &set("b", "1"));
    apply(&mut state, 4, &WriteOp::KvDelete { key: "a/2".into(), cas: None });
    assert_eq!(state.kv().index_below("a/"), 4);
    assert_eq!(state.kv().index_below("b"), 3);
    apply(&mut state, 5, &WriteOp::ReapTombstones { upto: 4 });
    assert_eq!(state.kv().index_below("a/"), 1);
    assert_eq!(state.kv().index(), 4);
}

fn op(verb: KvVerb, key: &str, value: &'static str, index: u64) -> TxnOp {
    TxnOp::Kv(KvOp { verb, key: key.to_owned(), value: value.into(), flags: 0, index })
}

#[test]
fn a_transaction_changes_all_or_nothing() {
    let mut state = ReplicatedState::default();
    apply(&mut state, 1, &set("a", "1"));
    let before = KvModel::of(&state);
    let ops = vec![
        op(KvVerb::Set, "b", "2", 0),
        op(KvVerb::Get, "none", "", 0),
        op(KvVerb::Cas, "a", "3", 9),
    ];
    let (applied, touched) = apply(&mut state, 2, &WriteOp::Txn { ops });
    let ApplyResult::Txn(outcome) = applied else { panic!("not a transaction") };
    let failure = |op, what: &str| TxnFailure { op, what: what.to_owned() };
    assert_eq!(
        outcome.failures,
        [
            failure(1, "key \"none\" doesn't exist"),
            failure(2, "failed to set key \"a\", index is stale"),
        ]
    );
    assert!(outcome.results.is_empty() && touched.is_empty());
    assert_eq!(KvModel::of(&state), before);
    let ops = vec![
        op(KvVerb::Set, "b", "2", 0),
        op(KvVerb::Get, "b", "", 0),
        op(KvVerb::Delete, "a", "", 0),
        op(KvVerb::CheckNotExists, "a", "", 0),
    ];
    let (_, touched) = apply(&mut state, 3, &WriteOp::Txn { ops });
    assert_eq!(touched, ["b", "a"]);
}

/// A registration with all possible fields.
fn registration() -> Registration {
    let texts = |key: &str, value: &str| [(key.into(), value.into())].into();
    let node = CatalogNode {
        name: "n1".into(),
        id: "0a".into(),
        address: "10.0.0.1".into(),
        tagged_addresses: texts("lan", "10.0.0.1"),
        meta: texts("rack", "r1"),
        unconfirmed: None,
        sync_failure: None,
    };
    let wan = ServiceAddress { address: "1.2.3.4".into(), port: 81 };
    let service = CatalogService {
        id: "web-1".into(),
        name: "web".into(),
        kind: "k".into(),
        address: "10.0.0.2".into(),
        tagged_addresses: [("wan".into(), wan)].into(),
        port: 80,
        tags: vec!["v1".into()],
        meta: texts("team", "a"),
        weights: Weights { passing: 5, warning: 2 },
        enable_tag_override: true,
        ..CatalogService::default()
    };
    let check = HealthCheck {
        id: "k1".into(),
        name: "ping".into(),
        status: CheckStatus::Warning,
        notes: "no".into(),
        output: "out".into(),
        service_id: "web-1".into(),
        service_name: "web".into(),
        kind: "ttl".into(),
        definition: "{\"TTL\":1}".into(),
        ..HealthCheck::default()
    };
    Registration {
        node,
        skip_node_update: true,
        service: Some(service),
        checks: vec![check],
        has_started: false,
    }
}

fn deregistration(what: DeregistrationTarget) -> Deregistration {
    Deregistration { node: "n1".into(), target: what }
}

/// One operation for each kind of record.
fn catalog_ops() -> Vec<TxnOp> {
    let Registration { node, service, mut checks, .. } = registration();
    let service = service.unwrap();
    let records = [
        (CatalogVerb::Set, CatalogRecord::Node(node)),
        (CatalogVerb::Cas, CatalogRecord::Service("n1".into(), service)),
        (CatalogVerb::Set, CatalogRecord::Check("n1".into(), checks.remove(0))),
    ];
    let op = |(verb, record)| TxnOp::Catalog(Box::new(CatalogOp { verb, record, index: 0 }));
    records.map(op).into()
}

#[test]
fn a_transaction_changes_keys_and_the_catalog_together_or_neither() {
    let mut state = ReplicatedState::default();
    let set = op(KvVerb::Set, "a", "1", 0);
    let missing = op(KvVerb::Get, "none", "", 0);
    let all = [vec![set.clone()], catalog_ops()].concat();
    let mut touched = ChangeSet::default();
    let failing =
        LogCommand::new(None, &WriteOp::Txn { ops: [all.clone(), vec![missing]].concat() });
    let Ok(ApplyResult::Txn(outcome)) = state.apply(1, &failing, &mut touched) else { panic!() };
    assert_eq!(outcome.failures.len(), 1);
    assert_eq!(touched, ChangeSet::default());
    assert!(state.kv().is_empty() && state.catalog().is_empty());

    let done = LogCommand::new(None, &WriteOp::Txn { ops: all });
    let Ok(ApplyResult::Txn(outcome)) = state.apply(2, &done, &mut touched) else { panic!() };
    assert_eq!((outcome.failures.len(), outcome.results.len()), (0, 4));
    assert!(touched.keys.len() == 1 && !touched.catalog_parts.is_empty());
    let host = state.catalog().host(&"n1".into()).unwrap();
    assert_eq!((host.instances().count(), host.checks().count()), (1, 1));
    let bytes = msgpack::encode(&*outcome).unwrap();
    assert_eq!(msgpack::decode::<TxnOutcome>(&bytes).unwrap(), *outcome);
}

#[test]
fn an_unknown_command_stops_the_server_unless_it_is_optional() {
    let mut state = ReplicatedState::default();
    let mut command = LogCommand::new(None, &set("a", "1"));
    command.kind = 99;
    let refused = state.apply(1, &command, &mut ChangeSet::default());
    assert_eq!(refused, Err(ApplyError::UnknownKind { kind: 99 }));
    command.kind = 99 | command::OPTIONAL;
    assert_eq!(state.apply(1, &command, &mut ChangeSet::default()), Ok(ApplyResult::Nothing));
    assert_eq!((state.applied(), state.kv().len()), (1, 0));
}

#[test]
fn the_cluster_id_is_set_once() {
    let mut state = ReplicatedState::default();
    let [first, second] = [1, 2].map(Uuid::from_u128);
    for (index, cluster) in (1..).zip([first, second]) {
        apply(&mut state, index, &WriteOp::SetClusterId { cluster });
        assert_eq!(state.cluster(), Some(first));
    }
}
