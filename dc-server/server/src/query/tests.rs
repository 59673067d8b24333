//! Exact answers, compared with those of Consul 1.8.

mod access;
mod config_entries;
mod consul;
mod coordinates;
mod filters;
mod gateways;
mod indexes;
mod large;
mod lookups;
mod sessions;

use api::{
    acl::Authorizer,
    rpc::{
        Answer, AnswerOutcome, KvOp, KvVerb, Operation, RecordRead, RecordWrite, RpcError, TxnOp,
    },
};
use bytes::Bytes;
use expect_test::{Expect, expect};
use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp};

use super::QueryEngine;

fn state() -> ReplicatedState {
    let mut state = ReplicatedState::default();
    let mut apply = |index, op: WriteOp| {
        state.apply(index, &LogCommand::new(None, &op), &mut ChangeSet::default()).unwrap();
    };
    let set = |key: &str, value: &'static [u8], flags| WriteOp::KvSet {
        key: key.into(),
        value: Bytes::from_static(value),
        flags,
        cas: None,
    };
    apply(13, set("a/1", b"one", 0));
    apply(15, set("a/1", b"one", 3));
    apply(16, set("b/x/1", b"two", 0));
    apply(17, set("b/x/2", b"two", 0));
    apply(18, set("b/y", b"", 0));
    apply(19, WriteOp::KvDelete { key: "b/x/2".into(), cas: None });
    apply(20, set("u<&>\u{2028}\"\\\u{1}\n\u{e9}", b"\xff", 0));
    state
}

fn answer(state: ReplicatedState, operation: &Operation) -> Result<Answer, RpcError> {
    QueryEngine::new("dc1".parse().unwrap()).answer(
        &state.into(),
        operation,
        &Authorizer::unrestricted(),
    )
}

/// Encodes a lookup without the cache.
fn lookup_body(state: &ReplicatedState, operation: &Operation) -> Bytes {
    let Operation::Lookup(lookup) = operation else { panic!("not a lookup") };
    let home = "dc1".parse().unwrap();
    let source = super::CatalogSource { home: &home, remote: None };
    let visibility = super::Visibility::unrestricted();
    super::lookup::body(state, source, lookup, super::InstanceSample::ALL, &visibility).unwrap()
}

fn check(operation: Operation, expected: Expect) {
    check_in(state(), operation, expected);
}

fn check_in(state: ReplicatedState, operation: Operation, expected: Expect) {
    let answer = answer(state, &operation).unwrap();
    let outcome = match answer.outcome {
        AnswerOutcome::Found => 200,
        AnswerOutcome::Absent => 404,
        AnswerOutcome::Conflict => 409,
    };
    let body = String::from_utf8(answer.body.to_vec()).unwrap();
    expected.assert_eq(&format!("{outcome} index {} {body}", answer.meta.index));
}

fn get(key: &str) -> Operation {
    Operation::Read(RecordRead::KvGet { key: key.to_owned(), raw: false })
}

fn list(prefix: &str) -> Operation {
    Operation::Read(RecordRead::KvList { prefix: prefix.to_owned() })
}

fn keys(prefix: &str, separator: &str) -> Operation {
    Operation::Read(RecordRead::KvKeys {
        prefix: prefix.to_owned(),
        separator: separator.to_owned(),
    })
}

#[test]
fn one_key_has_the_index_of_its_last_change() {
    check(
        get("a/1"),
        expect![[
            r#"200 index 15 [{"LockIndex":0,"Key":"a/1","Flags":3,"Value":"b25l","CreateIndex":13,"ModifyIndex":15}]"#
        ]],
    );
    check(
        Operation::Read(RecordRead::KvGet { key: "a/1".to_owned(), raw: true }),
        expect!["200 index 15 one"],
    );
}

#[test]
fn an_empty_value_is_null() {
    check(
        get("b/y"),
        expect![[
            r#"200 index 18 [{"LockIndex":0,"Key":"b/y","Flags":0,"Value":null,"CreateIndex":18,"ModifyIndex":18}]"#
        ]],
    );
}

#[test]
fn absent_keys_have_the_index_of_the_table() {
    check(get("zz"), expect!["404 index 20 "]);
    check(list("zz"), expect!["404 index 20 "]);
    check(keys("zz", ""), expect!["404 index 20 "]);
}

#[test]
fn the_index_is_never_zero() {
    let answer = answer(ReplicatedState::default(), &get("a")).unwrap();
    assert_eq!((answer.outcome, answer.meta.index), (AnswerOutcome::Absent, 1));
}

#[test]
fn a_prefix_has_the_index_of_the_last_deletion_below_it() {
    check(
        list("b/"),
        expect![[
            r#"200 index 19 [{"LockIndex":0,"Key":"b/x/1","Flags":0,"Value":"dHdv","CreateIndex":16,"ModifyIndex":16},{"LockIndex":0,"Key":"b/y","Flags":0,"Value":null,"CreateIndex":18,"ModifyIndex":18}]"#
        ]],
    );
    check(
        list("a"),
        expect![[
            r#"200 index 15 [{"LockIndex":0,"Key":"a/1","Flags":3,"Value":"b25l","CreateIndex":13,"ModifyIndex":15}]"#
        ]],
    );
}

#[test]
fn keys_are_grouped_by_the_separator() {
    check(keys("b/", "/"), expect![[r#"200 index 19 ["b/x/","b/y"]"#]]);
    check(keys("b", "/"), expect![[r#"200 index 19 ["b/"]"#]]);
    check(keys("a", ""), expect![[r#"200 index 15 ["a/1"]"#]]);
    check(
        keys("", "/"),
        expect![[r#"200 index 20 ["a/","b/","u\u003c\u0026\u003e\u2028\"\\\u0001\né"]"#]],
    );
}

#[test]
fn strings_are_escaped_as_in_go() {
    check(
        get("u<&>\u{2028}\"\\\u{1}\n\u{e9}"),
        expect![[
            r#"200 index 20 [{"LockIndex":0,"Key":"u\u003c\u0026\u003e\u2028\"\\\u0001\né","Flags":0,"Value":"/w==","CreateIndex":20,"ModifyIndex":20}]"#
        ]],
    );
}

fn op(verb: KvVerb, key: &str, index: u64) -> TxnOp {
    let value = Bytes::from_static(b"one");
    TxnOp::Kv(KvOp { verb, key: key.to_owned(), value, flags: 7, index })
}

#[test]
fn a_read_only_transaction_contains_freshness_fields() {
    check(
        Operation::Txn { ops: vec![op(KvVerb::Get, "a/1", 0), op(KvVerb::CheckIndex, "a/1", 15)] },
        expect![[
            r#"200 index 0 {"Results":[{"KV":{"LockIndex":0,"Key":"a/1","Flags":3,"Value":"b25l","CreateIndex":13,"ModifyIndex":15}},{"KV":{"LockIndex":0,"Key":"a/1","Flags":3,"Value":null,"CreateIndex":13,"ModifyIndex":15}}],"Errors":null,"Index":0,"LastContact":0,"KnownLeader":true,"ConsistencyLevel":""}"#
        ]],
    );
    check(
        Operation::Txn { ops: vec![op(KvVerb::CheckIndex, "none", 1), op(KvVerb::Get, "", 1)] },
        expect![[
            r#"409 index 0 {"Results":null,"Errors":[{"OpIndex":0,"What":"failed to check index, key \"none\" doesn't exist"},{"OpIndex":1,"What":"Must provide key"}],"Index":0,"LastContact":0,"KnownLeader":true,"ConsistencyLevel":""}"#
        ]],
    );
}

#[test]
fn a_writing_transaction_omits_written_values() {
    let ops = vec![op(KvVerb::Set, "t", 0), op(KvVerb::Get, "t", 0), op(KvVerb::Delete, "t", 0)];
    let command = LogCommand::new(None, &WriteOp::Txn { ops });
    let applied = state().apply(21, &command, &mut ChangeSet::default()).unwrap();
    let answer = QueryEngine::new("dc1".parse().unwrap())
        .write_answer(&applied, &Authorizer::unrestricted())
        .unwrap();
    expect![[r#"{"Results":[{"KV":{"LockIndex":0,"Key":"t","Flags":7,"Value":null,"CreateIndex":21,"ModifyIndex":21}},{"KV":{"LockIndex":0,"Key":"t","Flags":7,"Value":"b25l","CreateIndex":21,"ModifyIndex":21}}],"Errors":null}"#]]
        .assert_eq(std::str::from_utf8(&answer.body).unwrap());
}

#[test]
fn writes_and_status_requests_are_not_answered_from_the_state() {
    let put = Operation::Write(RecordWrite::KvPut {
        key: "a".to_owned(),
        value: Bytes::new(),
        flags: 0,
        cas: None,
    });
    assert!(answer(state(), &put).is_err());
    assert!(answer(state(), &Operation::StatusLeader).is_err());
}
