//! Sessions and locked keys, compared with answers that were recorded from Consul 1.8.7.

use std::{sync::Arc, time::Duration};

use api::{
    acl::Authorizer,
    catalog::{CatalogNode, CheckStatus, HealthCheck, Registration},
    rpc::{
        Blocking, KvOp, KvVerb, Operation, RecordRead, TxnOp,
        session::{KvLock, LockVerb, SessionBehavior, SessionDefinition, SessionSelect},
    },
};
use expect_test::expect;
use state::{ApplyResult, ChangeSet, LogCommand, ReplicatedState, WriteOp, view::StateView};

use super::{access::authorizer, answer, check_in, get};
use crate::query::{QueryEngine, blocking};

fn apply(state: &mut ReplicatedState, op: &WriteOp) -> (ApplyResult, ChangeSet) {
    let mut touched = ChangeSet::default();
    let index = state.applied() + 1;
    let applied = state.apply(index, &LogCommand::new(None, op), &mut touched).unwrap();
    (applied, touched)
}

fn create(id: &str, node: &str) -> WriteOp {
    let definition = SessionDefinition {
        node: node.into(),
        lock_delay_ms: 15_000,
        node_checks: vec!["serfHealth".into()],
        ..SessionDefinition::default()
    };
    WriteOp::SessionCreate { id: id.into(), definition }
}

/// Two nodes, and a session on each of them.
fn state() -> ReplicatedState {
    let mut state = ReplicatedState::default();
    for name in ["n1", "n2"] {
        let node = CatalogNode { name: name.into(), ..CatalogNode::default() };
        let checks = ["serfHealth", "w1"].map(|id| HealthCheck {
            id: id.into(),
            status: CheckStatus::Passing,
            ..HealthCheck::default()
        });
        let registration = Registration { node, checks: checks.into(), ..Registration::default() };
        apply(&mut state, &WriteOp::Register(Arc::new(registration)));
    }
    apply(&mut state, &create("s1", "n1"));
    let definition = SessionDefinition {
        name: "x".into(),
        node: "n2".into(),
        lock_delay_ms: 2_000,
        behavior: SessionBehavior::Delete,
        ttl_ms: Some(10_000),
        ttl_text: "10s".into(),
        service_checks: vec!["w1".into()],
        ..SessionDefinition::default()
    };
    apply(&mut state, &WriteOp::SessionCreate { id: "s2".into(), definition });
    state
}

fn lock(verb: LockVerb, session: &str) -> KvLock {
    KvLock { verb, key: "k".to_owned(), session: session.into(), value: "a".into(), flags: 0 }
}

#[test]
fn sessions_have_consuls_format() {
    let read = |select| Operation::Read(RecordRead::SessionRead(select));
    check_in(
        state(),
        read(SessionSelect::All),
        expect![[
            r#"200 index 4 [{"ID":"s1","Name":"","Node":"n1","LockDelay":15000000000,"Behavior":"release","TTL":"","NodeChecks":["serfHealth"],"ServiceChecks":null,"CreateIndex":3,"ModifyIndex":3},{"ID":"s2","Name":"x","Node":"n2","LockDelay":2000000000,"Behavior":"delete","TTL":"10s","NodeChecks":[],"ServiceChecks":[{"ID":"w1","Namespace":""}],"CreateIndex":4,"ModifyIndex":4}]"#
        ]],
    );
    check_in(
        state(),
        read(SessionSelect::Node("N2".into())),
        expect![[
            r#"200 index 4 [{"ID":"s2","Name":"x","Node":"n2","LockDelay":2000000000,"Behavior":"delete","TTL":"10s","NodeChecks":[],"ServiceChecks":[{"ID":"w1","Namespace":""}],"CreateIndex":4,"ModifyIndex":4}]"#
        ]],
    );
    check_in(
        state(),
        read(SessionSelect::Id("s1".into())),
        expect![[
            r#"200 index 4 [{"ID":"s1","Name":"","Node":"n1","LockDelay":15000000000,"Behavior":"release","TTL":"","NodeChecks":["serfHealth"],"ServiceChecks":null,"CreateIndex":3,"ModifyIndex":3}]"#
        ]],
    );
    check_in(state(), read(SessionSelect::Id("s3".into())), expect![[r#"200 index 4 []"#]]);
    let (created, _) = apply(&mut state(), &create("s3", "n1"));
    let answers = QueryEngine::new("dc1".parse().unwrap());
    let answer = answers.write_answer(&created, &Authorizer::unrestricted()).unwrap();
    assert_eq!(&*answer.body, br#"{"ID":"s3"}"#);
}

#[test]
fn locked_keys_show_their_session_and_fencing_number() {
    let mut state = state();
    let (locked, _) = apply(&mut state, &WriteOp::KvLock(lock(LockVerb::Acquire, "s1")));
    let answers = QueryEngine::new("dc1".parse().unwrap());
    let written = answers.write_answer(&locked, &Authorizer::unrestricted()).unwrap();
    assert_eq!((&*written.body, written.meta.lock_fence), (&b"true"[..], Some(5)));
    check_in(
        state.clone(),
        get("k"),
        expect![[
            r#"200 index 5 [{"LockIndex":1,"Key":"k","Flags":0,"Value":"YQ==","Session":"s1","LockFence":5,"CreateIndex":5,"ModifyIndex":5}]"#
        ]],
    );
    let fence = |state: &ReplicatedState, raw| {
        let operation = Operation::Read(RecordRead::KvGet { key: "k".to_owned(), raw });
        answer(state.clone(), &operation).unwrap().meta.lock_fence
    };
    assert_eq!((fence(&state, false), fence(&state, true)), (Some(5), Some(5)));
    let read =
        KvOp { verb: KvVerb::Get, key: "k".to_owned(), value: "".into(), flags: 0, index: 0 };
    let ops = vec![TxnOp::Lock(lock(LockVerb::Check, "s1")), TxnOp::Kv(read)];
    check_in(
        state.clone(),
        Operation::Txn { ops },
        expect![[
            r#"200 index 0 {"Results":[{"KV":{"LockIndex":1,"Key":"k","Flags":0,"Value":null,"Session":"s1","LockFence":5,"CreateIndex":5,"ModifyIndex":5}},{"KV":{"LockIndex":1,"Key":"k","Flags":0,"Value":"YQ==","Session":"s1","LockFence":5,"CreateIndex":5,"ModifyIndex":5}}],"Errors":null,"Index":0,"LastContact":0,"KnownLeader":true,"ConsistencyLevel":""}"#
        ]],
    );
    apply(&mut state, &WriteOp::KvLock(lock(LockVerb::Release, "s1")));
    check_in(
        state.clone(),
        get("k"),
        expect![[
            r#"200 index 6 [{"LockIndex":1,"Key":"k","Flags":0,"Value":"YQ==","CreateIndex":5,"ModifyIndex":6}]"#
        ]],
    );
    assert_eq!(fence(&state, false), None);
}

#[tokio::test(start_paused = true)]
async fn a_token_sees_the_sessions_of_its_nodes_and_only_their_changes() {
    let mut state = state();
    let view = StateView::default();
    view.publish(state.clone());
    let wait = |permissions: &str, select| {
        let view = view.clone();
        let authorizer = authorizer("a1", permissions);
        let answers = QueryEngine::new("dc1".parse().unwrap());
        let operation = Operation::Read(RecordRead::SessionRead(select));
        tokio::spawn(async move {
            let first = answers.read(&view, &operation, &authorizer).await.unwrap();
            let wait = Duration::from_secs(600);
            let blocking = Some(Blocking { index: first.meta.index, wait });
            let contact = || Duration::ZERO;
            blocking::answer(&view, &answers, &operation, &authorizer, blocking, 1, contact)
                .await
                .unwrap()
        })
    };
    let restricted = wait("session:n2", SessionSelect::All);
    let everything = wait("session:", SessionSelect::All);
    let one = wait("session:", SessionSelect::Id("s2".into()));
    tokio::time::sleep(Duration::from_secs(1)).await;
    for (op, all_done) in
        [(create("s3", "n1"), false), (WriteOp::SessionDestroy { ids: vec!["s2".into()] }, true)]
    {
        let (_, touched) = apply(&mut state, &op);
        view.publish(state.clone());
        view.watches().wake(&touched);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(everything.is_finished());
        assert_eq!((restricted.is_finished(), one.is_finished()), (all_done, all_done));
    }
    let answer = restricted.await.unwrap();
    assert_eq!((&*answer.body, answer.meta.index, answer.meta.filtered), (&b"[]"[..], 6, true));
}
