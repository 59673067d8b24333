//! Large answers: shared bodies, size limits, and encoding in the background.

use api::{
    acl::{ANONYMOUS_ACCESSOR, Authorizer},
    catalog::{AnswerFormat, CatalogLookup, LookupSubject, Selection},
    rpc::{KvOp, KvVerb, Operation, RpcError, TxnOp},
};
use bytes::Bytes;
use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp, view::StateView};

use super::{access::authorizer, keys, list};
use crate::query::{QueryEngine, check, check_room, keys::visited};

/// Number of keys below `a/`, with values of 1 KiB.
const KEYS: usize = 2000;

fn set(view: &StateView, index: u64, key: &str) {
    let value = Bytes::from(vec![b'x'; 1024]);
    let op = WriteOp::KvSet { key: key.into(), value, flags: 0, cas: None };
    let mut state = ReplicatedState::clone(&view.load());
    state.apply(index, &LogCommand::new(None, &op), &mut ChangeSet::default()).unwrap();
    view.publish(state);
}

fn filled() -> StateView {
    let mut state = ReplicatedState::default();
    for number in 0..KEYS {
        let key = format!("a/{number:05}").into();
        let op = WriteOp::KvSet { key, value: vec![b'x'; 1024].into(), flags: 0, cas: None };
        let command = LogCommand::new(None, &op);
        state.apply(number as u64 + 1, &command, &mut ChangeSet::default()).unwrap();
    }
    let view = StateView::default();
    view.publish(state);
    view
}

#[tokio::test]
async fn identical_requests_share_one_body() {
    let view = filled();
    let answers = QueryEngine::new("dc1".parse().unwrap());
    let first = answers.read(&view, &list("a/"), &Authorizer::unrestricted()).await.unwrap();
    assert!(first.body.len() > KEYS * 1024 && first.meta.index == KEYS as u64);
    set(&view, 10_000, "b");
    let second = answers.read(&view, &list("a/"), &Authorizer::unrestricted()).await.unwrap();
    assert_eq!((second.body.as_ptr(), &second.meta), (first.body.as_ptr(), &first.meta));
    assert_eq!(
        answers.answer(&view.load(), &list("a/"), &Authorizer::unrestricted()).unwrap(),
        first
    );
    set(&view, 10_001, "a/new");
    let third = answers.read(&view, &list("a/"), &Authorizer::unrestricted()).await.unwrap();
    assert!(third.body.len() > first.body.len() && third.meta.index == 10_001);
}

#[tokio::test]
async fn a_shared_body_is_marked_as_filtered_for_each_token() {
    let view = filled();
    let answers = QueryEngine::new("dc1".parse().unwrap());
    set(&view, 10_000, "hidden");
    let mut sent = Vec::new();
    for (accessor, filtered) in [(ANONYMOUS_ACCESSOR, false), ("a1", true), ("a2", true)] {
        let token = authorizer(accessor, "key:a/");
        sent.push(answers.read(&view, &list(""), &token).await.unwrap());
        assert_eq!(sent.last().unwrap().meta.filtered, filtered, "{accessor}");
    }
    assert_eq!(sent[1].body.as_ptr(), sent[2].body.as_ptr());
}

/// Runs a test in which no long work starts, and so none ends, until it drops the argument.
fn with_long_work_delayed(test: impl AsyncFnOnce(std::sync::mpsc::Sender<()>)) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().max_blocking_threads(1).build().unwrap();
    let (gate, opened) = std::sync::mpsc::channel();
    runtime.spawn_blocking(move || opened.recv());
    runtime.block_on(test(gate));
}

#[test]
fn encoding_a_large_answer_does_not_block_other_requests() {
    with_long_work_delayed(async |gate| {
        let view = filled();
        let answers = QueryEngine::new("dc1".parse().unwrap());
        // The test has only one thread. If the answer were encoded on it, it would be ready at once.
        let operation = list("a/");
        let everything = Authorizer::unrestricted();
        let mut large = Box::pin(answers.read(&view, &operation, &everything));
        assert!(futures::poll!(&mut large).is_pending());
        assert!(
            futures::poll!(Box::pin(answers.read(
                &view,
                &keys("a/0000", ""),
                &Authorizer::unrestricted()
            )))
            .is_ready()
        );
        drop(gate);
        assert!(large.await.is_ok());
    });
}

#[test]
fn compiling_a_regular_expression_does_not_block_other_requests() {
    with_long_work_delayed(async |gate| {
        let view = StateView::default();
        let answers = QueryEngine::new("dc1".parse().unwrap());
        let filter = r"Node matches `\pL{99}`".into();
        let selection = Selection { filter, ..Selection::default() };
        let lookup =
            CatalogLookup { subject: LookupSubject::Nodes, selection, format: AnswerFormat::Json };
        let operation = Operation::Lookup(lookup);
        let everything = Authorizer::unrestricted();
        assert_eq!(check(&operation), Ok(()));
        let mut read = Box::pin(answers.read(&view, &operation, &everything));
        assert!(futures::poll!(&mut read).is_pending());
        drop(gate);
        assert!(read.await.unwrap_err().to_string().contains("exceeds size limit"));
    });
}

#[test]
fn checking_the_keys_of_a_large_tree_does_not_block_other_requests() {
    with_long_work_delayed(async |gate| {
        let view = filled();
        let answers = QueryEngine::new("dc1".parse().unwrap());
        let operation = list("a/");
        let restricted = authorizer("a1", "key:a/00001");
        let mut head = Box::pin(answers.head(&view, &operation, &restricted));
        assert!(futures::poll!(&mut head).is_pending());
        drop(gate);
        assert_eq!(head.await.unwrap().index, 2);
        let everything = Authorizer::unrestricted();
        let head = Box::pin(answers.head(&view, &operation, &everything));
        assert!(futures::poll!(head).is_ready());
    });
}

#[test]
fn a_list_of_groups_visits_one_key_of_each() {
    let view = filled();
    for (key, index) in ["a/b/1", "a/b/2", "a/c", "b"].into_iter().zip(10_000..) {
        set(&view, index, key);
    }
    let state = view.load();
    let visited = |prefix, separator| visited(state.kv(), prefix, separator).count();
    assert_eq!([visited("", "/"), visited("a/b", "/"), visited("c", "/")], [2, 1, 0]);
    assert_eq!([visited("a/", "/"), visited("", "")], [KEYS + 2, KEYS + 4]);
}

#[tokio::test]
async fn the_size_of_a_reading_transaction_is_limited() {
    let view = filled();
    let answers = QueryEngine::new("dc1".parse().unwrap());
    let op = |verb, key: &str| {
        TxnOp::Kv(KvOp { verb, key: key.to_owned(), value: Bytes::new(), flags: 0, index: 0 })
    };
    let trees = |count| vec![op(KvVerb::GetTree, "a/"); count];
    let few = Operation::Txn { ops: trees(3) };
    assert!(
        answers.read(&view, &few, &Authorizer::unrestricted()).await.unwrap().body.len()
            > 3 * KEYS * 1024
    );
    let refused = answers
        .read(&view, &Operation::Txn { ops: trees(100) }, &Authorizer::unrestricted())
        .await
        .unwrap_err();
    assert!(matches!(refused, RpcError::TooLarge(_)), "{refused}");
    let mut ops = trees(100);
    ops.push(op(KvVerb::Set, "c"));
    let refused = check_room(&view.load(), &WriteOp::Txn { ops }).unwrap_err();
    assert!(matches!(refused, RpcError::TooLarge(_)), "{refused}");
}
