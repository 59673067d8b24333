//! Reads and blocking queries of configuration entries.

use std::time::Duration;

use api::{
    acl::Authorizer,
    config_entry::ConfigEntryDefinition,
    rpc::{Blocking, Operation, RecordRead, RpcError},
};
use expect_test::expect;
use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp, view::StateView};

use super::check_in;
use crate::query::{QueryEngine, blocking, check};

fn set(json: &str) -> WriteOp {
    WriteOp::ConfigSet { definition: ConfigEntryDefinition::parse(json).unwrap(), cas: None }
}

fn state() -> ReplicatedState {
    let mut state = ReplicatedState::default();
    for (index, op) in [
        (
            4,
            set(
                r#"{"Kind":"service-resolver","Name":"Web","Subsets":{"a":{"Filter":"Service.ID != \"<\""}}}"#,
            ),
        ),
        (5, set(r#"{"Kind":"service-resolver","Name":"api","ConnectTimeout":"5s"}"#)),
        (6, set(r#"{"Kind":"proxy-defaults","Name":"global"}"#)),
        (8, set(r#"{"Kind":"service-resolver","Name":"api","ConnectTimeout":"6s"}"#)),
        (
            9,
            WriteOp::ConfigDelete {
                kind: "proxy-defaults".into(),
                name: "global".into(),
                cas: None,
            },
        ),
    ] {
        state.apply(index, &LogCommand::new(None, &op), &mut ChangeSet::default()).unwrap();
    }
    state
}

fn read(kind: Option<&str>, name: Option<&str>) -> Operation {
    Operation::Read(RecordRead::ConfigRead {
        kind: kind.map(Into::into),
        name: name.map(Into::into),
        replicate: false,
        known: None,
    })
}

#[test]
fn entries_contain_their_indexes() {
    let resolver = Some("service-resolver");
    check_in(
        state(),
        read(resolver, Some("web")),
        expect![[
            r#"200 index 4 {"Kind":"service-resolver","Name":"Web","Subsets":{"a":{"Filter":"Service.ID != \"\u003c\""}},"CreateIndex":4,"ModifyIndex":4}"#
        ]],
    );
    check_in(
        state(),
        read(resolver, None),
        expect![[
            r#"200 index 8 [{"Kind":"service-resolver","Name":"api","ConnectTimeout":"6s","CreateIndex":5,"ModifyIndex":8},{"Kind":"service-resolver","Name":"Web","Subsets":{"a":{"Filter":"Service.ID != \"\u003c\""}},"CreateIndex":4,"ModifyIndex":4}]"#
        ]],
    );
    check_in(state(), read(resolver, Some("none")), expect!["404 index 8 "]);
    check_in(state(), read(Some("proxy-defaults"), None), expect!["200 index 9 []"]);
    check_in(state(), read(Some("service-defaults"), None), expect!["200 index 9 []"]);
    check_in(
        state(),
        read(None, None),
        expect![[
            r#"200 index 9 [{"Kind":"service-resolver","Name":"api","ConnectTimeout":"6s","CreateIndex":5,"ModifyIndex":8},{"Kind":"service-resolver","Name":"Web","Subsets":{"a":{"Filter":"Service.ID != \"\u003c\""}},"CreateIndex":4,"ModifyIndex":4}]"#
        ]],
    );
}

#[test]
fn an_unknown_kind_is_rejected() {
    let refused = check(&read(Some("other"), None)).unwrap_err();
    assert!(
        matches!(refused, RpcError::Bad(text) if text.contains("unsupported config entry kind \"other\""))
    );
}

/// Tells which requests were answered because of the change, not by timeout.
async fn woken(op: WriteOp, operations: &[Operation]) -> Vec<bool> {
    let view = StateView::default();
    let answers = QueryEngine::new("dc1".parse().unwrap());
    view.publish(state());
    let waiting = operations.iter().map(|operation| {
        let view = &view;
        let answers = &answers;
        async move {
            let blocking = Some(Blocking { index: 9, wait: Duration::from_secs(60) });
            let started = tokio::time::Instant::now();
            let contact = || Duration::ZERO;
            blocking::answer(
                view,
                answers,
                operation,
                &Authorizer::unrestricted(),
                blocking,
                1,
                contact,
            )
            .await
            .unwrap();
            started.elapsed() < Duration::from_secs(50)
        }
    });
    let change = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let mut state = state();
        let mut touched = ChangeSet::default();
        state.apply(10, &LogCommand::new(None, &op), &mut touched).unwrap();
        view.publish(state);
        view.watches().wake(&touched);
    };
    futures::join!(futures::future::join_all(waiting), change).0
}

#[tokio::test(start_paused = true)]
async fn a_change_only_wakes_affected_queries() {
    let resolver = Some("service-resolver");
    let operations = [
        read(resolver, Some("WEB")),
        read(resolver, Some("api")),
        read(resolver, Some("none")),
        read(resolver, None),
        read(Some("proxy-defaults"), None),
        read(None, None),
        Operation::CONFIG_REPLICATE,
    ];
    let change = set(r#"{"Kind":"service-resolver","Name":"web","ConnectTimeout":"1s"}"#);
    assert_eq!(woken(change, &operations).await, [true, false, false, true, false, true, true]);
    let delete =
        WriteOp::ConfigDelete { kind: "service-resolver".into(), name: "web".into(), cas: None };
    assert_eq!(woken(delete, &operations).await, [true, false, false, true, false, true, true]);
    let new = set(r#"{"Kind":"service-resolver","Name":"none"}"#);
    assert_eq!(woken(new, &operations).await, [false, false, true, true, false, true, true]);
}

#[tokio::test(start_paused = true)]
async fn replication_notices_a_rebuilt_datacenter_immediately() {
    let view = StateView::default();
    let answers = QueryEngine::new("dc1".parse().unwrap());
    view.publish(state());
    for (operation, at_once) in [(Operation::CONFIG_REPLICATE, true), (read(None, None), false)] {
        let blocking = Some(Blocking { index: 70, wait: Duration::from_secs(60) });
        let started = tokio::time::Instant::now();
        let contact = || Duration::ZERO;
        blocking::answer(
            &view,
            &answers,
            &operation,
            &Authorizer::unrestricted(),
            blocking,
            1,
            contact,
        )
        .await
        .unwrap();
        assert_eq!(started.elapsed().is_zero(), at_once, "{operation:?}");
    }
}
