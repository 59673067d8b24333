//! Compares the results of filters with those recorded from Consul 1.8.7 (`filters.txt`).
//!
//! ```text
//! PUT REGISTRATION
//! GET PATH FILTER         the filter is a JSON string
//! 200 NAMES | 400 TEXT    Consul's status is 500
//! ```
//!
//! Errors begin with Consul's text and may continue with more details. Syntax errors of filters and
//! regular expressions have different texts.

use std::sync::Arc;

use api::{
    acl::Authorizer,
    catalog::{AnswerFormat, CatalogLookup, LookupSubject, Registration, Selection},
    definition,
    rpc::{Operation, RpcError},
};
use serde_json::Value;
use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp};

use super::super::QueryEngine;

const RECORDED: &str = include_str!("filters.txt");

fn registration(text: &str) -> Registration {
    definition::registration(&serde_json::from_str(text).unwrap()).unwrap().1
}

fn subject(path: &str) -> LookupSubject {
    let parts: Vec<&str> = path.split('/').collect();
    let name = || parts[2].into();
    match (parts[0], parts[1]) {
        ("catalog", "nodes") => LookupSubject::Nodes,
        ("catalog", "node") => LookupSubject::Node(name()),
        ("catalog", "node-services") => LookupSubject::NodeServices(name()),
        ("catalog", "service") => LookupSubject::Service(name()),
        ("health", "node") => LookupSubject::NodeChecks(name()),
        ("health", "checks") => LookupSubject::ServiceChecks(name()),
        ("health", "service") => LookupSubject::Health { service: name(), passing: false },
        ("health", "state") => LookupSubject::State(None),
        other => panic!("{other:?} was not recorded"),
    }
}

/// Returns the names of the records in an answer.
fn names(subject: &LookupSubject, answer: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let rows = || answer.as_array().unwrap().iter();
    match subject {
        LookupSubject::Nodes | LookupSubject::Service(_) => {
            rows().map(|row| text(&row["Node"])).collect()
        }
        LookupSubject::Node(_) => answer["Services"].as_object().unwrap().keys().cloned().collect(),
        LookupSubject::NodeServices(_) => {
            answer["Services"].as_array().unwrap().iter().map(|row| text(&row["ID"])).collect()
        }
        LookupSubject::Health { .. } => rows().map(|row| text(&row["Node"]["Node"])).collect(),
        _ => {
            rows().map(|row| format!("{}/{}", text(&row["Node"]), text(&row["CheckID"]))).collect()
        }
    }
}

/// Tells whether a text reports a syntax error, which is worded differently here.
fn is_about_form(text: &str) -> bool {
    ["no match found", "rule \"", "error parsing regexp"].iter().any(|sign| text.contains(sign))
}

#[test]
fn filters_select_the_same_records_as_in_consul() {
    let answers = QueryEngine::new("dc1".parse().unwrap());
    let mut state = ReplicatedState::default();
    let mut lines = RECORDED.lines();
    let mut compared = 0;
    while let Some(line) = lines.next() {
        if let Some(text) = line.strip_prefix("PUT ") {
            let command = LogCommand::new(None, &WriteOp::Register(Arc::new(registration(text))));
            state.apply(state.applied() + 1, &command, &mut ChangeSet::default()).unwrap();
            continue;
        }
        let (path, filter) = line.strip_prefix("GET ").unwrap().split_once(' ').unwrap();
        let filter: String = serde_json::from_str(filter).unwrap();
        let selection = Selection { filter: filter.as_str().into(), ..Selection::default() };
        let lookup =
            CatalogLookup { subject: subject(path), selection, format: AnswerFormat::Json };
        let expected = lines.next().unwrap();
        match answers.answer(
            &state.clone().into(),
            &Operation::Lookup(lookup.clone()),
            &Authorizer::unrestricted(),
        ) {
            Ok(answer) => {
                let found = names(&lookup.subject, &serde_json::from_slice(&answer.body).unwrap());
                let actual = format!("200 {}", found.join(" "));
                assert_eq!(actual.trim_end(), expected, "{path} {filter}");
            }
            Err(RpcError::Bad(text)) => {
                let expected = expected.strip_prefix("400 ").unwrap_or("an answer");
                let same = text.starts_with(expected) || is_about_form(expected);
                assert!(same, "{path} {filter}: {text}, not {expected}");
            }
            Err(other) => panic!("{path} {filter}: {other}"),
        }
        compared += 1;
    }
    assert!(compared > 200);
}
