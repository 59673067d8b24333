//! Answers for tokens that may not read everything.

use std::{sync::Arc, time::Duration};

use api::{
    acl::{
        ANONYMOUS_ACCESSOR, Authorizer, DefaultPolicy, Resource, Rule, RuleName, RuleSet, TokenInfo,
    },
    catalog::{
        AnswerFormat, CatalogLookup, CatalogNode, CatalogService, HealthCheck, LookupSubject,
        Registration, Selection,
    },
    config_entry::ConfigEntryDefinition,
    prepared_query::PreparedQueryDefinition,
    rpc::{
        Answer, AnswerOutcome, Blocking, Operation, RecordRead, RpcError,
        coordinate::CoordinateRead,
    },
};
use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp, view::StateView};
use tokio::{task::JoinHandle, time::Instant};

use super::{get, keys, list};
use crate::query::{QueryEngine, blocking};

/// Permits to read what is listed, as in `service:web node:` (prefixes).
fn token(permissions: &str) -> Arc<Authorizer> {
    authorizer("a1", permissions)
}

pub(super) fn authorizer(accessor: &str, permissions: &str) -> Arc<Authorizer> {
    let mut rules = RuleSet::default();
    for permission in permissions.split_whitespace() {
        let (resource, prefix) = permission.split_once(':').unwrap();
        let resource = Resource::from_name(resource).unwrap();
        rules.add(resource, RuleName::Prefix(prefix.into()), Rule::Read);
    }
    let token = TokenInfo { accessor: accessor.into(), expires_ms: None, is_local: false };
    Arc::new(Authorizer::new(token, [Arc::new(rules)].into_iter(), DefaultPolicy::Deny))
}

fn write(view: &StateView, op: &WriteOp) {
    let mut state = ReplicatedState::clone(&view.load());
    let mut touched = ChangeSet::default();
    state.apply(state.applied() + 1, &LogCommand::new(None, op), &mut touched).unwrap();
    view.publish(state);
    view.watches().wake(&touched);
}

fn set(view: &StateView, key: &str) {
    let op = WriteOp::KvSet { key: key.into(), value: "v".into(), flags: 0, cas: None };
    write(view, &op);
}

/// Registers an instance of a service with a check.
fn register(view: &StateView, node: &str, service: &str, port: u16) {
    let node = CatalogNode { name: node.into(), address: "10.0.0.1".into(), ..Default::default() };
    let check = HealthCheck {
        id: format!("check-{service}").into(),
        service_id: service.into(),
        ..HealthCheck::default()
    };
    let service = CatalogService {
        id: service.into(),
        name: service.into(),
        port,
        ..CatalogService::default()
    };
    let service = Some(service);
    let checks = vec![check];
    let registration = Registration { node, service, checks, ..Registration::default() };
    write(view, &WriteOp::Register(Arc::new(registration)));
}

/// Nodes `n1` and `n2` run `web`, `n1` also runs `db`.
fn catalog() -> StateView {
    let view = StateView::default();
    register(&view, "n1", "web", 1);
    register(&view, "n2", "web", 2);
    register(&view, "n1", "db", 3);
    view
}

fn lookup(subject: LookupSubject) -> Operation {
    let selection = Selection::default();
    Operation::Lookup(CatalogLookup { subject, selection, format: AnswerFormat::Json })
}

fn health(service: &str) -> Operation {
    lookup(LookupSubject::Health { service: service.into(), passing: false })
}

fn engine() -> QueryEngine {
    QueryEngine::new("dc1".parse().unwrap())
}

fn answer(view: &StateView, operation: &Operation, token: &Authorizer) -> Answer {
    engine().answer(&view.load(), operation, token).unwrap()
}

fn body(answer: &Answer) -> String {
    String::from_utf8(answer.body.to_vec()).unwrap()
}

#[test]
fn lookups_contain_only_visible_nodes_and_services() {
    let view = catalog();
    let token = token("service:web node:n1");
    for (subject, visible, hidden) in [
        (LookupSubject::Nodes, "n1", "n2"),
        (LookupSubject::Services, "web", "db"),
        (LookupSubject::Node("n1".into()), "web", "db"),
        (LookupSubject::NodeServices("n1".into()), "web", "db"),
        (LookupSubject::Service("web".into()), "n1", "n2"),
        (LookupSubject::Health { service: "web".into(), passing: false }, "n1", "n2"),
        (LookupSubject::NodeChecks("n1".into()), "check-web", "check-db"),
        (LookupSubject::State(None), "check-web", "check-db"),
    ] {
        for format in [AnswerFormat::Json, AnswerFormat::Records] {
            let subject = subject.clone();
            let selection = Selection::default();
            let lookup = Operation::Lookup(CatalogLookup { subject, selection, format });
            let answer = answer(&view, &lookup, &token);
            let text = String::from_utf8_lossy(&answer.body);
            assert!(text.contains(visible) && !text.contains(hidden), "{lookup:?}: {text}");
            assert!(answer.meta.filtered, "{lookup:?}");
        }
    }
    let checks = answer(&view, &lookup(LookupSubject::ServiceChecks("web".into())), &token);
    assert!(body(&checks).contains("n1") && !body(&checks).contains("n2"));
    let owners = CatalogLookup {
        subject: LookupSubject::Address("10.0.0.1".into()),
        selection: Selection::default(),
        format: AnswerFormat::Records,
    };
    let owners = answer(&view, &Operation::Lookup(owners), &token);
    assert!(!String::from_utf8_lossy(&owners.body).contains("n2"));
}

#[test]
fn hidden_nodes_and_services_look_like_unknown_ones() {
    let view = catalog();
    let nothing = token("");
    let n1 = token("node:n1");
    let of = |subject, token: &Authorizer| body(&answer(&view, &lookup(subject), token));
    for name in ["n2", "none"] {
        assert_eq!(of(LookupSubject::Node(name.into()), &n1), "null");
    }
    assert_eq!(body(&answer(&view, &health("web"), &nothing)), "[]");
    assert_eq!(of(LookupSubject::Services, &nothing), "{}");
}

#[test]
fn service_names_reveal_nothing_about_hidden_nodes() {
    let view = catalog();
    for (node, is_visible) in [("n1", true), ("n2", false)] {
        let selection =
            Selection { filter: format!("Node == {node}").into(), ..Selection::default() };
        let subject = LookupSubject::Services;
        let format = AnswerFormat::Json;
        let lookup = Operation::Lookup(CatalogLookup { subject, selection, format });
        let names = body(&answer(&view, &lookup, &token("service: node:n1")));
        assert_eq!(names.contains("web"), is_visible, "{node}: {names}");
    }
}

#[test]
fn the_anonymous_token_does_not_learn_that_answers_are_filtered() {
    let view = catalog();
    let anonymous = authorizer(api::acl::ANONYMOUS_ACCESSOR, "node: service:web");
    let engine = engine();
    let filtered = |token: &Authorizer| {
        let services = lookup(LookupSubject::Services);
        engine.answer(&view.load(), &services, token).unwrap().meta.filtered
    };
    assert!(!filtered(&anonymous));
    assert!(filtered(&token("node: service:web")), "also if the answer was cached");
    assert!(!filtered(&token("node: service:")));
}

#[test]
fn cached_answers_are_only_shared_by_tokens_that_see_the_same() {
    let view = catalog();
    let engine = engine();
    let ask = |token: &Authorizer| engine.answer(&view.load(), &health("web"), token).unwrap().body;
    let all = ask(&Authorizer::unrestricted());
    assert_ne!(ask(&token("node:n1 service:")), all);
    assert_eq!(ask(&token("node: service:")).as_ptr(), all.as_ptr());
    let some = ask(&token("node:n2 service:"));
    assert_eq!(ask(&token("node:n2 service: key:a")).as_ptr(), some.as_ptr());
}

#[test]
fn lists_of_keys_contain_only_readable_ones() {
    let view = StateView::default();
    ["a/1", "a/x/1", "b/1", "b/x/1", "b/y"].iter().for_each(|key| set(&view, key));
    let token = token("key:a key:b/x");
    let keys_of = |prefix, separator| body(&answer(&view, &keys(prefix, separator), &token));
    assert_eq!(keys_of("", ""), r#"["a/1","a/x/1","b/x/1"]"#);
    assert_eq!(keys_of("", "/"), r#"["a/","b/"]"#);
    assert_eq!(keys_of("b/", "/"), r#"["b/x/"]"#);
    let all = answer(&view, &list(""), &token);
    assert!(all.meta.filtered && !body(&all).contains("b/y"));
    for hidden in ["b/y", "none"] {
        assert_eq!(answer(&view, &list(hidden), &token).outcome, AnswerOutcome::Absent);
    }
}

#[test]
fn other_lists_are_filtered_too() {
    let view = catalog();
    for (kind, name) in [("service-defaults", "web"), ("service-defaults", "db")] {
        let entry = format!(r#"{{"Kind":"{kind}","Name":"{name}"}}"#);
        let definition = ConfigEntryDefinition::parse(&entry).unwrap();
        write(&view, &WriteOp::ConfigSet { definition, cas: None });
    }
    let entries = Operation::Read(RecordRead::ConfigRead {
        kind: Some("service-defaults".into()),
        name: None,
        replicate: false,
        known: None,
    });
    let entries = answer(&view, &entries, &token("service:web"));
    assert!(body(&entries).contains("web") && !body(&entries).contains("db"));
    let coordinates = Operation::Read(RecordRead::CoordinateRead(CoordinateRead { node: None }));
    assert_eq!(body(&answer(&view, &coordinates, &token("node:n1"))), "[]");
}

#[test]
fn the_list_of_all_config_entries_only_has_the_visible_ones() {
    let view = StateView::default();
    let definition = ConfigEntryDefinition::parse(r#"{"Kind":"service-defaults","Name":"web"}"#);
    write(&view, &WriteOp::ConfigSet { definition: definition.unwrap(), cas: None });
    let all = Operation::Read(RecordRead::ConfigRead {
        kind: None,
        name: None,
        replicate: false,
        known: None,
    });
    let read = |accessor, permissions| {
        engine().answer(&view.load(), &all, &authorizer(accessor, permissions))
    };
    assert!(!body(&read(ANONYMOUS_ACCESSOR, "service:db").unwrap()).contains("web"));
    assert!(body(&read(ANONYMOUS_ACCESSOR, "service:web").unwrap()).contains("web"));
    assert!(read("a1", "service:db").unwrap().meta.filtered);
}

#[test]
fn prepared_queries_require_their_name_and_hide_their_token() {
    let view = StateView::default();
    for name in ["geo", "private"] {
        let query =
            format!(r#"{{"Name":"{name}","Token":"s3cret","Service":{{"Service":"web"}}}}"#);
        let definition = Some(Box::new(PreparedQueryDefinition::parse(&query, true).unwrap()));
        write(&view, &WriteOp::QuerySet { id: format!("id-{name}").into(), definition, new: true });
    }
    let token = token("query:geo");
    let all = body(&answer(&view, &Operation::Read(RecordRead::QueryRead { id: None }), &token));
    assert!(all.contains("geo") && !all.contains("private") && !all.contains("s3cret"), "{all}");
    assert!(all.contains(r#""Token":"<hidden>""#), "{all}");
    let one = Operation::Read(RecordRead::QueryRead { id: Some("id-private".into()) });
    let explained = Operation::Read(RecordRead::QueryExplain { name: "private".into() });
    for operation in [one, explained] {
        let denied = engine().answer(&view.load(), &operation, &token);
        assert!(matches!(denied, Err(RpcError::Denied(_))), "{denied:?}");
        let shown = answer(&view, &operation, &Authorizer::unrestricted());
        assert!(body(&shown).contains("s3cret"));
    }
}

fn wait(
    view: &StateView,
    engine: &QueryEngine,
    operation: &Operation,
    token: &Arc<Authorizer>,
    index: u64,
) -> JoinHandle<Answer> {
    let view = view.clone();
    let engine = engine.clone();
    let operation = operation.clone();
    let token = token.clone();
    let blocking = Some(Blocking { index, wait: Duration::from_secs(10) });
    tokio::spawn(async move {
        let contact = Duration::default;
        blocking::answer(&view, &engine, &operation, &token, blocking, 1, contact).await.unwrap()
    })
}

async fn settle() {
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn changes_of_hidden_instances_end_no_blocking_query() {
    let view = catalog();
    let engine = engine();
    let token = token("service: node:n1");
    let before = engine.read(&view, &health("web"), &token).await.unwrap();
    let waiting = wait(&view, &engine, &health("web"), &token, before.meta.index);
    settle().await;
    register(&view, "n2", "web", 22);
    settle().await;
    assert!(!waiting.is_finished());
    // A query that starts after the hidden change does not notice it either.
    let later = wait(&view, &engine, &health("web"), &token, before.meta.index);
    settle().await;
    assert!(!later.is_finished());
    register(&view, "n1", "web", 11);
    for waiting in [waiting, later] {
        let answer = waiting.await.unwrap();
        assert_eq!(answer.meta.index, view.load().applied());
        assert!(body(&answer).contains(r#""Port":11"#));
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocking_query_without_visible_changes_keeps_its_index() {
    let view = catalog();
    let engine = engine();
    let token = token("service: node:n1");
    let before = engine.read(&view, &health("web"), &token).await.unwrap();
    let waiting = wait(&view, &engine, &health("web"), &token, before.meta.index);
    settle().await;
    register(&view, "n2", "web", 22);
    assert_eq!(waiting.await.unwrap(), before, "the wait is over");
}

#[test]
fn index_does_not_reveal_hidden_services_and_nodes() {
    let view = catalog();
    let engine = engine();
    let token = token("");
    let index = |subject| engine.answer(&view.load(), &lookup(subject), &token).unwrap().meta.index;
    let subjects: [fn(&str) -> LookupSubject; 5] = [
        |name| LookupSubject::Service(name.into()),
        |name| LookupSubject::Health { service: name.into(), passing: true },
        |name| LookupSubject::ServiceChecks(name.into()),
        |name| LookupSubject::Node(name.into()),
        |name| LookupSubject::NodeChecks(name.into()),
    ];
    for (subject, hidden) in subjects.into_iter().zip(["web", "web", "web", "n2", "n2"]) {
        assert_eq!(index(subject(hidden)), index(subject("none")), "{:?}", subject(hidden));
    }
}

#[tokio::test(start_paused = true)]
async fn index_does_not_decrease_if_another_server_answers() {
    let view = catalog();
    let token = token("service: node:n1");
    let [first, other] = [engine(), engine()];
    let before = first.read(&view, &health("web"), &token).await.unwrap().meta.index;
    register(&view, "n3", "db", 1);
    let index = other.read(&view, &health("web"), &token).await.unwrap().meta.index;
    assert!(index > before);
    let waiting = wait(&view, &first, &health("web"), &token, index);
    assert_eq!(waiting.await.unwrap().meta.index, index, "nothing has changed");
    let waiting = wait(&view, &first, &health("web"), &token, index);
    settle().await;
    register(&view, "n1", "web", 11);
    assert_eq!(waiting.await.unwrap().meta.index, view.load().applied());
}

#[tokio::test(start_paused = true)]
async fn a_client_of_another_server_gets_content_that_was_restored() {
    let view = catalog();
    let token = token("service: node:n1");
    let [first, other] = [engine(), engine()];
    register(&view, "n1", "web", 1);
    first.read(&view, &health("web"), &token).await.unwrap();
    register(&view, "n1", "web", 2);
    let index = other.read(&view, &health("web"), &token).await.unwrap().meta.index;
    register(&view, "n1", "web", 1);
    let start = Instant::now();
    let answer = wait(&view, &first, &health("web"), &token, index).await.unwrap();
    assert_eq!((answer.meta.index, start.elapsed()), (view.load().applied(), Duration::ZERO));
    assert!(body(&answer).contains(r#""Port":1,"#), "{}", body(&answer));
    // From then on, only visible changes end the wait.
    register(&view, "n2", "web", 22);
    let waiting = wait(&view, &first, &health("web"), &token, answer.meta.index);
    settle().await;
    register(&view, "n2", "web", 23);
    settle().await;
    assert!(!waiting.is_finished());
}

#[tokio::test(start_paused = true)]
async fn changes_of_hidden_keys_end_no_blocking_query() {
    let view = StateView::default();
    let engine = engine();
    let token = token("key:a/b");
    set(&view, "a/b/1");
    for operation in [list("a/"), keys("a/", ""), list("a/b/none"), get("a/b/none")] {
        let before = engine.read(&view, &operation, &token).await.unwrap();
        let waiting = wait(&view, &engine, &operation, &token, before.meta.index);
        settle().await;
        set(&view, "a/hidden");
        write(&view, &WriteOp::KvDelete { key: "a/hidden".into(), cas: None });
        settle().await;
        assert!(!waiting.is_finished(), "{operation:?}");
        assert_eq!(waiting.await.unwrap().meta.index, before.meta.index, "{operation:?}");
    }
    let index = engine.read(&view, &list("a/"), &token).await.unwrap().meta.index;
    let waiting = wait(&view, &engine, &list("a/"), &token, index);
    settle().await;
    write(&view, &WriteOp::KvDelete { key: "a/b/1".into(), cas: None });
    let deleted = waiting.await.unwrap();
    assert_eq!(
        (deleted.outcome, deleted.meta.index),
        (AnswerOutcome::Absent, view.load().applied())
    );
}
