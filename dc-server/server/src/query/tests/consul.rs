//! Compares answers with those recorded from Consul 1.8.7 (`consul.txt`).
//!
//! ```text
//! PUT INDEX PATH BODY     INDEX: log index in Consul
//! STATUS BODY             only the status if Consul rejects a registration
//!
//! GET PATH
//! BODY
//! ```

use std::sync::Arc;

use api::{
    acl::Authorizer,
    catalog::{AnswerFormat, CatalogLookup, CheckStatus, LookupSubject, Selection, Text},
    definition::{self, DefinitionError},
    rpc::{AnswerOutcome, Operation, RecordWrite, TxnOp},
};
use serde_json::Value;
use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp};

use super::super::QueryEngine;

const RECORDED: &str = include_str!("consul.txt");

/// Converts a path to a lookup, as the HTTP interface does.
fn lookup(path: &str) -> CatalogLookup {
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let mut selection = Selection::default();
    let mut passing = false;
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = value.replace("%3C", "<").replace("%26", "&").replace("%3E", ">");
        match name {
            "node-meta" => {
                let (key, value) = value.split_once(':').unwrap();
                selection.node_meta.insert(key.into(), value.into());
            }
            "tag" => selection.tags.push(value.into()),
            "near" => selection.near = value.into(),
            "passing" => passing = true,
            other => panic!("{other:?} was not recorded"),
        }
    }
    let parts: Vec<&str> = path.trim_start_matches("/v1/").split('/').collect();
    let name: Text = parts.get(2).copied().unwrap_or_default().into();
    let subject = match (parts[0], parts[1]) {
        ("catalog", "nodes") => LookupSubject::Nodes,
        ("catalog", "node") => LookupSubject::Node(name),
        ("catalog", "node-services") => LookupSubject::NodeServices(name),
        ("catalog", "services") => LookupSubject::Services,
        ("catalog", "service") => LookupSubject::Service(name),
        ("health", "node") => LookupSubject::NodeChecks(name),
        ("health", "checks") => LookupSubject::ServiceChecks(name),
        ("health", "service") => LookupSubject::Health { service: name, passing },
        ("health", "state") => LookupSubject::State(CheckStatus::from_name(&name)),
        other => panic!("{other:?} was not recorded"),
    };
    CatalogLookup { subject, selection, format: AnswerFormat::Json }
}

/// Executes a `PUT`. Returns the status and, if it succeeds, the body.
fn put(
    answers: &QueryEngine,
    state: &mut ReplicatedState,
    index: u64,
    path: &str,
    body: &str,
) -> String {
    let Ok(value) = serde_json::from_str(body) else { return "400".to_owned() };
    let operation = match path {
        "/v1/catalog/register" => definition::registration(&value)
            .map(|(_, it)| Operation::Write(RecordWrite::Register(Arc::new(it)))),
        "/v1/catalog/deregister" => definition::deregistration(&value)
            .map(|(_, it)| Operation::Write(RecordWrite::Deregister(it))),
        _ => transaction(&value),
    };
    let operation = match operation {
        Ok(operation) => operation,
        Err(DefinitionError::Malformed(_)) => return "400".to_owned(),
        Err(DefinitionError::Invalid(_)) => return "500".to_owned(),
    };
    let answer = match WriteOp::from_operation(&operation).unwrap() {
        None => answers.answer(&state.clone().into(), &operation, &Authorizer::unrestricted()),
        Some(op) => {
            let command = LogCommand::new(None, &op);
            let applied = state.apply(index, &command, &mut ChangeSet::default()).unwrap();
            answers.write_answer(&applied, &Authorizer::unrestricted())
        }
    };
    let Ok(answer) = answer else { return "500".to_owned() };
    let status = if answer.outcome == AnswerOutcome::Conflict { 409 } else { 200 };
    format!("{status} {}", std::str::from_utf8(&answer.body).unwrap())
}

fn transaction(value: &Value) -> Result<Operation, DefinitionError> {
    let ops =
        value.as_array().unwrap().iter().map(|op| {
            Ok(TxnOp::Catalog(Box::new(definition::operation(op)?.expect("an operation"))))
        });
    Ok(Operation::Txn { ops: ops.collect::<Result<_, DefinitionError>>()? })
}

#[test]
fn answers_are_identical_to_consuls() {
    let answers = QueryEngine::new("dc1".parse().unwrap());
    let mut state = ReplicatedState::default();
    let mut lines = RECORDED.lines();
    let mut compared = 0;
    while let Some(line) = lines.next() {
        let expected = lines.next().unwrap();
        if let Some(path) = line.strip_prefix("GET ") {
            let operation = Operation::Lookup(lookup(path));
            let answer = answers
                .answer(&state.clone().into(), &operation, &Authorizer::unrestricted())
                .unwrap();
            let body = String::from_utf8(answer.body.to_vec()).unwrap();
            assert_eq!(body, expected, "\n{path}");
        } else {
            let mut words = line.strip_prefix("PUT ").unwrap().splitn(3, ' ');
            let index = words.next().unwrap().parse().unwrap();
            let path = words.next().unwrap();
            let body = words.next().unwrap_or_default();
            assert_eq!(put(&answers, &mut state, index, path, body), expected, "{line}");
        }
        compared += 1;
        assert_eq!(lines.next().unwrap_or_default(), "");
    }
    assert!(compared > 100);
}
