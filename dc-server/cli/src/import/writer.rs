//! Writes records to Causeway: keys and external services in transactions, all others in requests of their own.
//!
//! Each key is only written if it is still the one that was compared, so that no change of an application is lost.

use std::collections::BTreeSet;

use anyhow::Context;
use futures::future::try_join_all;
use hyper::{Method, StatusCode};
use lan_agent::wrapped_base64;
use serde_json::{Value, json};

use super::{
    cluster::{Cluster, RESPONSE_TIMEOUT},
    record::{Record, RecordContent, RecordKind},
};
use crate::{
    client::{AgentConnection, ApiRequest},
    response::{list, text},
};

/// Maximum number of operations in a transaction, as in Consul.
const OPERATIONS_MAX: usize = 128;

/// Length of the values in a transaction, as base64. The limit for requests is 512 KiB.
const VALUES_LEN_MAX: usize = 256 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeVerb {
    Write,
    Delete,
}

#[derive(Debug, Clone)]
pub(super) struct Change {
    pub(super) verb: ChangeVerb,
    /// The record of Consul, or the one to delete.
    pub(super) record: Record,
    /// Index of the record in Causeway; 0 if it does not exist.
    pub(super) index: u64,
}

/// What happened to a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// With the new index of a key; 0 if it is not known.
    Done(u64),
    Failed(String),
}

/// Applies changes of one kind. The outcomes have the order of the changes. Fails if Causeway is not reachable.
pub(super) async fn apply(
    cluster: &mut Cluster,
    kind: RecordKind,
    changes: &[Change],
) -> anyhow::Result<Vec<Outcome>> {
    let batches: Vec<&[Change]> = match kind {
        RecordKind::Key | RecordKind::External => batches(changes),
        _ => changes.chunks(1).collect(),
    };
    // Services must follow their node, and routers and splitters the defaults and resolvers.
    let is_ordered = matches!(kind, RecordKind::External | RecordKind::ConfigEntry);
    let count = if is_ordered { 1 } else { cluster.connections.len() };
    let batches = &batches;
    let shares =
        cluster.connections[..count].iter_mut().enumerate().map(|(at, connection)| async move {
            let mut outcomes = Vec::new();
            for (position, batch) in batches.iter().enumerate().skip(at).step_by(count) {
                outcomes.push((position, apply_batch(connection, kind, batch).await?));
            }
            anyhow::Ok(outcomes)
        });
    let shares = try_join_all(shares).await.context("cannot write to Causeway")?;
    let mut outcomes: Vec<_> = shares.into_iter().flatten().collect();
    outcomes.sort_by_key(|(position, _)| *position);
    Ok(outcomes.into_iter().flat_map(|(_, outcomes)| outcomes).collect())
}

/// Splits changes into transactions. A large value is alone.
fn batches(mut changes: &[Change]) -> Vec<&[Change]> {
    let mut batches = Vec::new();
    while !changes.is_empty() {
        let mut len = 0;
        let fits = changes.iter().take(OPERATIONS_MAX).take_while(|change| {
            len += value_len(change);
            len <= VALUES_LEN_MAX
        });
        let (batch, rest) = changes.split_at(fits.count().max(1));
        batches.push(batch);
        changes = rest;
    }
    batches
}

/// Returns the length of the base64 value of a key; 0 for other records.
fn value_len(change: &Change) -> usize {
    match &change.record.content {
        RecordContent::Key { value, .. } => value.len(),
        RecordContent::Json(_) | RecordContent::Forgotten => 0,
    }
}

async fn apply_batch(
    connection: &mut AgentConnection,
    kind: RecordKind,
    batch: &[Change],
) -> anyhow::Result<Vec<Outcome>> {
    match (kind, batch) {
        (RecordKind::Key, [change]) if value_len(change) > VALUES_LEN_MAX => {
            put_key(connection, change).await.map(|outcome| vec![outcome])
        }
        (RecordKind::Key | RecordKind::External, _) => transaction(connection, batch).await,
        _ => {
            let mut outcomes = Vec::new();
            for change in batch {
                outcomes.push(request(connection, kind, change).await?);
            }
            Ok(outcomes)
        }
    }
}

/// Applies changes in one transaction. Repeats it without those that Causeway rejects.
async fn transaction(
    connection: &mut AgentConnection,
    batch: &[Change],
) -> anyhow::Result<Vec<Outcome>> {
    let mut outcomes = vec![Outcome::Done(0); batch.len()];
    let mut remaining: Vec<usize> = (0..batch.len()).collect();
    while !remaining.is_empty() {
        let operations: Vec<Value> = remaining.iter().map(|at| operation(&batch[*at])).collect();
        let body = json!(operations).to_string().into();
        let request = ApiRequest { method: Method::PUT, path: "/v1/txn", query: &[], body };
        let response = connection.send(request, RESPONSE_TIMEOUT).await?;
        if response.status != StatusCode::CONFLICT {
            let result: Value = response.json()?;
            // Only written keys have a result. They have the order of the operations.
            let written = remaining.iter().filter(|at| batch[**at].verb == ChangeVerb::Write);
            for (at, result) in written.zip(list(&result, "Results")) {
                outcomes[*at] = Outcome::Done(result["KV"]["ModifyIndex"].as_u64().unwrap_or(0));
            }
            return Ok(outcomes);
        }
        let result: Value = serde_json::from_slice(&response.body)?;
        let errors = list(&result, "Errors");
        let mut rejected = BTreeSet::new();
        for error in errors {
            let position = error["OpIndex"].as_u64().and_then(|at| usize::try_from(at).ok());
            let at = position.and_then(|position| remaining.get(position));
            let at = *at.context("a transaction failed without naming an operation")?;
            outcomes[at] = Outcome::Failed(text(error, "What").to_owned());
            rejected.insert(at);
        }
        anyhow::ensure!(!rejected.is_empty(), "a transaction failed without a reason");
        remaining.retain(|at| !rejected.contains(at));
    }
    Ok(outcomes)
}

fn operation(change: &Change) -> Value {
    let Change { verb, record, index } = change;
    let key = &record.id;
    match (&record.content, verb) {
        (RecordContent::Key { value, flags }, ChangeVerb::Write) => json!({
            "KV": { "Verb": "cas", "Key": key, "Value": value, "Flags": flags, "Index": index }
        }),
        (RecordContent::Key { .. } | RecordContent::Forgotten, _) => {
            json!({ "KV": { "Verb": "delete-cas", "Key": key, "Index": index } })
        }
        (RecordContent::Json(operation), ChangeVerb::Write) => operation.clone(),
        (RecordContent::Json(operation), ChangeVerb::Delete) => {
            let mut operation = operation.clone();
            for (_, fields) in operation.as_object_mut().into_iter().flatten() {
                fields["Verb"] = "delete".into();
            }
            operation
        }
    }
}

/// Writes or deletes a key whose value may be too large for a transaction.
async fn put_key(connection: &mut AgentConnection, change: &Change) -> anyhow::Result<Outcome> {
    let Change { verb, record, index } = change;
    let (path, index) = (format!("/v1/kv/{}", record.id), index.to_string());
    let (method, flags, body) = match (&record.content, verb) {
        (RecordContent::Key { value, flags }, ChangeVerb::Write) => {
            (Method::PUT, flags.to_string(), wrapped_base64::decode(value)?)
        }
        _ => (Method::DELETE, String::new(), Vec::new()),
    };
    let query = [("cas", index.as_str()), ("flags", &flags)];
    let query = &query[..if flags.is_empty() { 1 } else { 2 }];
    let request = ApiRequest { method, path: &path, query, body: body.into() };
    let response = connection.send(request, RESPONSE_TIMEOUT).await?;
    Ok(match response.ok() {
        Ok(body) if body.trim_ascii() == b"true" => Outcome::Done(0),
        Ok(_) => Outcome::Failed("it has changed in the meantime".to_owned()),
        Err(error) => Outcome::Failed(format!("{error:#}")),
    })
}

/// Writes or deletes a record that transactions do not support.
async fn request(
    connection: &mut AgentConnection,
    kind: RecordKind,
    change: &Change,
) -> anyhow::Result<Outcome> {
    let id = &change.record.id;
    let is_write = change.verb == ChangeVerb::Write;
    let path = match kind {
        RecordKind::Policy => format!("/v1/acl/policy/{id}"),
        RecordKind::Role => format!("/v1/acl/role/{id}"),
        RecordKind::AuthMethod => format!("/v1/acl/auth-method/{id}"),
        RecordKind::BindingRule => format!("/v1/acl/binding-rule/{id}"),
        RecordKind::Token => format!("/v1/acl/token/{id}"),
        RecordKind::Query => format!("/v1/query/{id}"),
        RecordKind::ConfigEntry | RecordKind::Intention if is_write => "/v1/config".to_owned(),
        RecordKind::ConfigEntry | RecordKind::Intention => format!("/v1/config/{id}"),
        RecordKind::Key | RecordKind::External => anyhow::bail!("{id} belongs into a transaction"),
    };
    let is_entry = matches!(kind, RecordKind::ConfigEntry | RecordKind::Intention);
    let import = [("import", "")];
    let request = ApiRequest {
        method: if is_write { Method::PUT } else { Method::DELETE },
        path: &path,
        query: if is_write && !is_entry { &import } else { &[] },
        body: if is_write { change.record.json().to_string().into() } else { Default::default() },
    };
    let response = connection.send(request, RESPONSE_TIMEOUT).await?;
    Ok(match response.ok() {
        Ok(_) => Outcome::Done(0),
        Err(error) => Outcome::Failed(format!("{error:#}")),
    })
}

#[cfg(test)]
mod tests {
    use super::{super::record::KeyEntry, *};

    fn written_key(id: &str, value: &str) -> Change {
        let json = json!({ "Key": id, "Value": value, "Flags": 7, "ModifyIndex": 3 });
        let entry: KeyEntry = serde_json::from_value(json).unwrap();
        Change { verb: ChangeVerb::Write, record: entry.into(), index: 5 }
    }

    #[test]
    fn transactions_respect_both_limits() {
        let large = "a".repeat(VALUES_LEN_MAX / 2 + 4);
        let mut changes = vec![written_key("k", "YQ=="); OPERATIONS_MAX + 1];
        changes.extend([written_key("l", &large), written_key("m", &large)]);
        changes.push(written_key("n", &"a".repeat(VALUES_LEN_MAX * 2)));
        let lens: Vec<usize> = batches(&changes).into_iter().map(<[_]>::len).collect();
        assert_eq!(lens, [OPERATIONS_MAX, 2, 1, 1]);
        assert!(batches(&[]).is_empty());
    }

    #[test]
    fn keys_are_written_only_if_they_have_not_changed() {
        let change = written_key("a/b", "YQ==");
        assert_eq!(
            operation(&change),
            json!({ "KV": { "Verb": "cas", "Key": "a/b", "Value": "YQ==", "Flags": 7, "Index": 5 } })
        );
        let change = Change { verb: ChangeVerb::Delete, ..change };
        assert_eq!(
            operation(&change),
            json!({ "KV": { "Verb": "delete-cas", "Key": "a/b", "Index": 5 } })
        );
    }
}
