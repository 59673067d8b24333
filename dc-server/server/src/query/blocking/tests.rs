//! Blocking queries on a paused clock.

use std::{sync::Arc, time::Duration};

use api::{
    acl::Authorizer,
    catalog::{
        AnswerFormat, CatalogLookup, CatalogService, LookupSubject, Registration, Selection,
    },
    rpc::{Answer, AnswerOutcome, Blocking, Operation, RecordRead, RpcRequest},
};
use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp, view::StateView};
use tokio::time::{Instant, advance};

use super::{JITTER_FRACTION, UNKNOWN_INDEX_WAIT, WaitLimits, answer, with_jitter};
use crate::{
    dispatch::{Dispatcher, route::Origin},
    query::QueryEngine,
};

fn get(key: &str) -> Operation {
    Operation::Read(RecordRead::KvGet { key: key.to_owned(), raw: true })
}

fn list(prefix: &str) -> Operation {
    Operation::Read(RecordRead::KvKeys { prefix: prefix.to_owned(), separator: String::new() })
}

fn write(view: &StateView, index: u64, op: WriteOp) {
    let mut state = ReplicatedState::clone(&view.load());
    let mut touched = ChangeSet::default();
    state.apply(index, &LogCommand::new(None, &op), &mut touched).unwrap();
    view.publish(state);
    view.watches().wake(&touched);
}

fn set(view: &StateView, index: u64, key: &str) {
    let value = index.to_string().into();
    write(view, index, WriteOp::KvSet { key: key.into(), value, flags: 0, cas: None });
}

fn wait(view: &StateView, operation: Operation, index: u64) -> tokio::task::JoinHandle<Answer> {
    let view = view.clone();
    let blocking = Some(Blocking { index, wait: Duration::from_secs(10) });
    let answers = QueryEngine::new("dc1".parse().unwrap());
    let everything = Authorizer::unrestricted();
    tokio::spawn(async move {
        answer(&view, &answers, &operation, &everything, blocking, 1, Duration::default)
            .await
            .unwrap()
    })
}

async fn settle() {
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_newer_result_is_returned_immediately() {
    let view = StateView::default();
    set(&view, 7, "a");
    let start = Instant::now();
    assert_eq!(wait(&view, get("a"), 6).await.unwrap().meta.index, 7);
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn an_index_of_another_cluster_does_not_hide_changes() {
    let view = StateView::default();
    set(&view, 7, "a");
    set(&view, 8, "b");
    let start = Instant::now();
    assert_eq!(wait(&view, get("a"), 500_000).await.unwrap().meta.index, 7);
    assert_eq!(start.elapsed(), UNKNOWN_INDEX_WAIT);
    wait(&view, get("a"), 8).await.unwrap();
    assert!(start.elapsed() > Duration::from_secs(10), "another key had the index");
}

#[tokio::test(start_paused = true)]
async fn only_changes_of_the_watched_key_wake() {
    let view = StateView::default();
    set(&view, 7, "a");
    let waiting = wait(&view, get("a"), 7);
    settle().await;
    assert_eq!(view.watches().len(), 1);
    set(&view, 8, "b");
    settle().await;
    assert!(!waiting.is_finished());
    set(&view, 9, "a");
    assert_eq!(waiting.await.unwrap().meta.index, 9);
    assert!(view.watches().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_deletion_wakes_queries_of_the_prefix() {
    let view = StateView::default();
    set(&view, 7, "a/1");
    set(&view, 8, "a/2");
    let waiting = wait(&view, list("a/"), 8);
    settle().await;
    write(&view, 9, WriteOp::KvDelete { key: "a/1".into(), cas: None });
    let answer = waiting.await.unwrap();
    assert_eq!((answer.meta.index, &answer.body[..]), (9, &b"[\"a/2\"]"[..]));
}

#[tokio::test(start_paused = true)]
async fn creating_an_absent_key_wakes() {
    let view = StateView::default();
    set(&view, 7, "b");
    let waiting = wait(&view, get("a"), 7);
    settle().await;
    set(&view, 8, "a");
    let answer = waiting.await.unwrap();
    assert_eq!((answer.outcome, answer.meta.index), (AnswerOutcome::Found, 8));
}

#[tokio::test(start_paused = true)]
async fn a_key_that_was_created_and_deleted_between_checks_does_not_wake() {
    let view = StateView::default();
    set(&view, 7, "b");
    let waiting = wait(&view, get("a"), 7);
    settle().await;
    set(&view, 8, "a");
    write(&view, 9, WriteOp::KvDelete { key: "a".into(), cas: None });
    settle().await;
    assert!(!waiting.is_finished());
    advance(Duration::from_secs(11)).await;
    let answer = waiting.await.unwrap();
    assert_eq!((answer.outcome, answer.meta.index), (AnswerOutcome::Absent, 9));
}

#[tokio::test(start_paused = true)]
async fn the_current_state_is_returned_after_the_timeout() {
    let view = StateView::default();
    set(&view, 7, "a");
    let start = Instant::now();
    let answer = wait(&view, get("a"), 7).await.unwrap();
    assert_eq!((&answer.body[..], answer.meta.index), (&b"7"[..], 7));
    let wait = Duration::from_secs(10);
    let waited = start.elapsed();
    assert!(waited >= wait && waited <= wait + wait / JITTER_FRACTION + Duration::from_millis(1));
}

#[tokio::test(start_paused = true)]
async fn a_restored_snapshot_ends_all_waits() {
    let view = StateView::default();
    set(&view, 7, "a");
    let waiting = wait(&view, get("a"), 7);
    settle().await;
    view.replace(state::ReplicatedState::default());
    assert_eq!(waiting.await.unwrap().outcome, AnswerOutcome::Absent);
}

#[tokio::test(start_paused = true)]
async fn dropping_a_query_removes_its_registration() {
    let view = StateView::default();
    set(&view, 7, "a");
    let waiting = wait(&view, get("a"), 7);
    settle().await;
    assert_eq!(view.watches().len(), 1);
    waiting.abort();
    settle().await;
    assert!(view.watches().is_empty());
}

#[tokio::test(start_paused = true)]
async fn one_write_wakes_ten_thousand_queries() {
    let view = StateView::default();
    set(&view, 7, "a");
    let waiting: Vec<_> = (0..10_000).map(|_| wait(&view, get("a"), 7)).collect();
    while view.watches().len() < 10_000 {
        tokio::task::yield_now().await;
    }
    set(&view, 8, "a");
    for waiting in waiting {
        assert_eq!(waiting.await.unwrap().meta.index, 8);
    }
}

#[tokio::test(start_paused = true)]
async fn wait_times_have_a_default_and_a_limit_and_end_before_the_deadline() {
    let [default, max] = [20, 90].map(Duration::from_secs);
    for (requested, left, expected) in
        [(0, 100, 20), (1, 100, 1), (90, 100, 90), (10_000, 100, 90), (90, 18, 16)]
    {
        let [requested, left, expected] = [requested, left, expected].map(Duration::from_secs);
        let request = RpcRequest {
            blocking: Some(Blocking { index: 7, wait: requested }),
            ..RpcRequest::new(get("a"), uuid::Uuid::nil(), Instant::now() + left)
        };
        assert_eq!(
            WaitLimits { default, max }.apply(&request),
            Some(Blocking { index: 7, wait: expected })
        );
    }
}

#[test]
fn wait_times_have_a_jitter() {
    let wait = Duration::from_secs(600);
    for seed in 0..50 {
        let stretched = with_jitter(wait, seed);
        assert!(stretched >= wait && stretched <= wait + wait / JITTER_FRACTION);
    }
    assert_ne!(with_jitter(wait, 1), with_jitter(wait, 2));
}

fn service(name: &str) -> Operation {
    let subject = LookupSubject::Health { service: name.into(), passing: true };
    Operation::Lookup(CatalogLookup {
        subject,
        selection: Selection::default(),
        format: AnswerFormat::Json,
    })
}

fn register(view: &StateView, index: u64, node: &str, id: &str, name: &str) {
    let mut registration = Registration::default();
    registration.node.name = node.into();
    registration.node.id = id.into();
    registration.service =
        Some(CatalogService { id: name.into(), name: name.into(), ..CatalogService::default() });
    write(view, index, WriteOp::Register(Arc::new(registration)));
}

#[tokio::test(start_paused = true)]
async fn a_registration_only_wakes_queries_of_its_service() {
    let view = StateView::default();
    register(&view, 7, "a", "", "web");
    let waiting = wait(&view, service("web"), 7);
    let absent = wait(&view, service("db"), 1);
    settle().await;
    register(&view, 8, "a", "", "cache");
    settle().await;
    assert!(!waiting.is_finished() && !absent.is_finished());
    register(&view, 9, "b", "", "web");
    assert_eq!(waiting.await.unwrap().meta.index, 9);
    register(&view, 10, "b", "", "db");
    assert_eq!(absent.await.unwrap().meta.index, 10);
    assert!(view.watches().is_empty());
}

#[tokio::test(start_paused = true)]
async fn watched_topics_are_updated_with_the_state() {
    let view = StateView::default();
    let subject = LookupSubject::Node("0a".into());
    let lookup =
        CatalogLookup { subject, selection: Selection::default(), format: AnswerFormat::Json };
    let waiting = wait(&view, Operation::Lookup(lookup), 100);
    settle().await;
    let by_id = view.watches().len();
    register(&view, 7, "0a", "", "web");
    settle().await;
    assert!(view.watches().len() < by_id, "an existing node is watched by its name only");
    register(&view, 101, "0a", "", "db");
    assert_eq!(waiting.await.unwrap().meta.index, 101);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_lookup_is_rejected_immediately() {
    let view = StateView::default();
    let selection = Selection { filter: "?".into(), ..Selection::default() };
    let lookup =
        CatalogLookup { subject: LookupSubject::Nodes, selection, format: AnswerFormat::Json };
    let blocking = Some(Blocking { index: 7, wait: Duration::from_secs(10) });
    let answers = QueryEngine::new("dc1".parse().unwrap());
    let everything = Authorizer::unrestricted();
    let start = Instant::now();
    let operation = Operation::Lookup(lookup);
    assert!(
        answer(&view, &answers, &operation, &everything, blocking, 1, Duration::default)
            .await
            .is_err()
    );
    assert_eq!(start.elapsed(), Duration::ZERO);
}

/// The future of a request has room for its largest branch, and is copied several times before it
/// runs. Rare branches with large futures must be boxed.
#[test]
fn a_waiting_query_takes_little_memory() {
    fn len<'a, F: Future>(_: impl FnOnce(&'a Dispatcher, RpcRequest) -> F) -> usize {
        size_of::<F>()
    }
    let len = len(|dispatcher, request| dispatcher.call(request, Origin::Agent));
    assert!(len < 10 * 1024, "{len} bytes");
}
