//! Reads of coordinates, blocking queries, and lists sorted by distance.

use std::{sync::Arc, time::Duration};

use api::{
    acl::Authorizer,
    catalog::{
        AnswerFormat, CatalogLookup, CatalogNode, CatalogService, LookupSubject, Registration,
        Selection,
    },
    rpc::{
        Blocking, Operation, RecordRead,
        coordinate::{CoordinateRead, CoordinateUpdate},
    },
};
use expect_test::expect;
use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp, view::StateView};
use topology::Coordinate;

use super::check_in;
use crate::query::{QueryEngine, blocking, check};

fn apply(state: &mut ReplicatedState, op: &WriteOp) -> ChangeSet {
    let mut touched = ChangeSet::default();
    let index = state.applied() + 1;
    state.apply(index, &LogCommand::new(None, op), &mut touched).unwrap();
    touched
}

fn moved(places: &[(&str, f64)]) -> WriteOp {
    let update = |(node, millis): &(&str, f64)| {
        let vec = std::array::from_fn(|i| if i == 0 { millis / 1000.0 } else { 0.0 });
        CoordinateUpdate {
            node: (*node).into(),
            coordinate: Coordinate { vec, ..Coordinate::ORIGIN },
        }
    };
    WriteOp::Coordinates { updates: places.iter().map(update).collect() }
}

/// `web` on the nodes a to d; d has no coordinate.
fn state() -> ReplicatedState {
    let mut state = ReplicatedState::default();
    for name in ["a", "b", "c", "d"] {
        let node = CatalogNode { name: name.into(), ..CatalogNode::default() };
        let service =
            CatalogService { id: "web".into(), name: "web".into(), ..CatalogService::default() };
        let registration = Registration { node, service: Some(service), ..Default::default() };
        apply(&mut state, &WriteOp::Register(Arc::new(registration)));
    }
    apply(&mut state, &moved(&[("a", 9.0), ("b", 1.0), ("c", 3.0)]));
    state
}

fn read(node: Option<&str>) -> Operation {
    Operation::Read(RecordRead::CoordinateRead(CoordinateRead { node: node.map(Into::into) }))
}

/// Returns the nodes in the answer to a lookup with `near`, in order.
fn near(answers: &QueryEngine, view: &StateView, subject: LookupSubject, near: &str) -> String {
    let selection = Selection { near: near.into(), ..Selection::default() };
    let lookup = CatalogLookup { subject, selection, format: AnswerFormat::Json };
    let answer = answers
        .answer(&view.load(), &Operation::Lookup(lookup), &Authorizer::unrestricted())
        .unwrap();
    let rows: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
    let name = |row: &serde_json::Value| {
        let node = row["Node"].as_str().or(row["Node"]["Node"].as_str()).unwrap();
        node.to_owned()
    };
    rows.as_array().unwrap().iter().map(name).collect::<Vec<_>>().join(" ")
}

fn view(state: ReplicatedState) -> StateView {
    let view = StateView::default();
    view.publish(state);
    view
}

#[test]
fn coordinates_have_consuls_format() {
    let one = r#"{"Node":"b","Segment":"","Coord":{"Vec":[0.001,0.0,0.0,0.0,0.0,0.0,0.0,0.0],"Error":1.5,"Adjustment":0.0,"Height":0.00001}}"#;
    let mut state = state();
    apply(&mut state, &moved(&[("a", 9.0), ("b", 1.0), ("c", 4.0)]));
    let home = QueryEngine::new("dc1".parse().unwrap());
    let answer =
        home.answer(&state.clone().into(), &read(Some("B")), &Authorizer::unrestricted()).unwrap();
    assert_eq!((answer.meta.index, &*answer.body), (5, format!("[{one}]").as_bytes()));
    let answer =
        home.answer(&state.clone().into(), &read(None), &Authorizer::unrestricted()).unwrap();
    assert_eq!(answer.meta.index, 6);
    assert!(String::from_utf8(answer.body.to_vec()).unwrap().contains(one));
    check_in(state.clone(), read(Some("d")), expect!["404 index 6 "]);
    check_in(ReplicatedState::default(), read(None), expect!["200 index 1 []"]);
}

#[test]
fn results_are_sorted_by_distance_with_unknown_nodes_last() {
    let answers = QueryEngine::new("dc1".parse().unwrap());
    let view = view(state());
    let health = || LookupSubject::Health { service: "web".into(), passing: false };
    for subject in [LookupSubject::Nodes, LookupSubject::Service("web".into()), health()] {
        assert_eq!(near(&answers, &view, subject.clone(), "a"), "a c b d");
        assert_eq!(near(&answers, &view, subject.clone(), "B"), "b c a d");
        assert_eq!(near(&answers, &view, subject.clone(), "d"), "d a b c");
        assert_eq!(near(&answers, &view, subject, "unknown"), "a b c d");
    }
}

#[test]
fn the_order_changes_with_the_coordinates() {
    let mut state = state();
    let answers = QueryEngine::new("dc1".parse().unwrap());
    let view = view(state.clone());
    assert_eq!(near(&answers, &view, LookupSubject::Nodes, "b"), "b c a d");
    apply(&mut state, &moved(&[("a", 2.0), ("d", 1.5)]));
    view.publish(state);
    assert_eq!(near(&answers, &view, LookupSubject::Nodes, "b"), "b d a c");
}

#[test]
fn an_invalid_coordinate_is_rejected() {
    let mut coordinate = Coordinate::ORIGIN;
    assert_eq!(
        check(&Operation::CoordinateUpdate(CoordinateUpdate { node: "a".into(), coordinate })),
        Ok(())
    );
    coordinate.height = f64::NAN;
    check(&Operation::CoordinateUpdate(CoordinateUpdate { node: "a".into(), coordinate }))
        .unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_query_for_one_node_is_only_woken_by_its_updates() {
    let mut state = state();
    let view = view(state.clone());
    let wait = |node: Option<&'static str>| {
        let view = view.clone();
        tokio::spawn(async move {
            let answers = QueryEngine::new("dc1".parse().unwrap());
            let blocking = Some(Blocking { index: 5, wait: Duration::from_secs(60) });
            let contact = || Duration::ZERO;
            let operation = read(node);
            let answer = blocking::answer(
                &view,
                &answers,
                &operation,
                &Authorizer::unrestricted(),
                blocking,
                1,
                contact,
            )
            .await;
            answer.unwrap().meta.index
        })
    };
    let all = wait(None);
    let one = wait(Some("a"));
    let other = wait(Some("b"));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let touched = apply(&mut state, &moved(&[("a", 8.0)]));
    view.publish(state);
    view.watches().wake(&touched);
    assert_eq!((all.await.unwrap(), one.await.unwrap()), (6, 6));
    assert!(!other.is_finished());
}
