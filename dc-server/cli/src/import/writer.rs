//! Writes records to Causeway: keys and the catalog in transactions, all others in requests of their own.
//!
//! The servers refuse a write of the import if their own users have written the record, so that no change of an
//! application is lost.
//!
//! An instance without its checks would be healthy. So the changes of a node share a transaction, and if Causeway rejects
//! that transaction, the changes of each instance still do.

use answers::failure::Failure;
use anyhow::Context;
use api::wrapped_base64;
use bytes::Bytes;
use client::{AgentConnection, ApiRequest};
use hyper::Method;
use serde_json::{Value, json};

use super::{
    cluster::{Cluster, RESPONSE_TIMEOUT, distribute},
    record::{Record, RecordContent, RecordKind},
};

/// Maximum number of operations in a transaction, as in Consul.
const OPERATIONS_MAX: usize = 128;

/// Length of the records in a transaction, with values as base64. The limit for requests is 512 KiB.
const VALUES_LEN_MAX: usize = 256 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeVerb {
    Write,
    Delete,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) verb: ChangeVerb,
    /// The record of Consul, or the one to delete.
    pub(super) record: &'a Record,
    /// Whether it may replace what users have written.
    pub(super) overwrites: bool,
}

/// The error is the reason why Causeway has rejected a change.
pub(super) type Outcome = Result<(), String>;

/// Applies changes of one kind. The outcomes have the order of the changes. Fails if Causeway is not reachable.
pub(super) async fn apply(
    cluster: &mut Cluster,
    kind: RecordKind,
    changes: &[Change<'_>],
) -> anyhow::Result<Vec<Outcome>> {
    let batches: Vec<&[Change<'_>]> = match kind {
        RecordKind::Key | RecordKind::Catalog => batches(changes, is_same_node),
        _ => changes.chunks(1).collect(),
    };
    // Services must follow their node, and routers and splitters the defaults and resolvers.
    let is_ordered = matches!(kind, RecordKind::Catalog | RecordKind::ConfigEntry);
    let count = if is_ordered { 1 } else { cluster.connections.len() };
    let send = async |connection: &mut _, batch: &&[Change<'_>]| {
        apply_batch(connection, kind, batch).await
    };
    let outcomes = distribute(&mut cluster.connections[..count], &batches, send).await;
    Ok(outcomes.context("cannot write to Causeway")?.concat())
}

/// Splits changes into transactions, but not between neighbours that belong together. A group or a value that exceeds the
/// limits is alone.
fn batches<'a>(
    changes: &'a [Change<'a>],
    belong_together: fn(&Change<'_>, &Change<'_>) -> bool,
) -> Vec<&'a [Change<'a>]> {
    let mut batches = Vec::new();
    let mut batch = 0..0;
    let mut len = 0;
    for group in changes.chunk_by(belong_together) {
        let group_len: usize = group.iter().map(value_len).sum();
        let fits = batch.len() + group.len() <= OPERATIONS_MAX && len + group_len <= VALUES_LEN_MAX;
        if !fits && !batch.is_empty() {
            batches.push(&changes[batch.clone()]);
            batch.start = batch.end;
            len = 0;
        }
        batch.end += group.len();
        len += group_len;
    }
    batches.extend((!batch.is_empty()).then(|| &changes[batch]));
    batches
}

/// Splits a batch into its nodes or keys, or else into its instances. Only an instance that exceeds the limits of a
/// transaction is split further. The result has one part if the batch must stay whole.
fn split<'a>(batch: &'a [Change<'a>]) -> Vec<&'a [Change<'a>]> {
    for belong_together in [is_same_node, is_same_instance] {
        let parts = Vec::from_iter(batch.chunk_by(belong_together));
        if parts.len() > 1 {
            return parts;
        }
    }
    batches(batch, |_, _| false)
}

/// Keys have no node.
fn is_same_node(one: &Change<'_>, other: &Change<'_>) -> bool {
    !one.record.node().is_empty() && one.record.node_key() == other.record.node_key()
}

fn is_same_instance(one: &Change<'_>, other: &Change<'_>) -> bool {
    one.record.part() == other.record.part()
}

/// Returns the approximate length of a change in a transaction.
fn value_len(change: &Change<'_>) -> usize {
    match &change.record.content {
        RecordContent::Key { value, .. } => change.record.id.len() + value.len(),
        RecordContent::Json(operation) => operation.to_string().len(),
    }
}

async fn apply_batch(
    connection: &mut AgentConnection,
    kind: RecordKind,
    batch: &[Change<'_>],
) -> anyhow::Result<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    let mut pending = vec![batch];
    while let Some(changes) = pending.pop() {
        let request = match changes {
            [change] => request(kind, change)?,
            _ => transaction(changes),
        };
        let outcome = send(connection, request, changes[0].overwrites).await?;

        // Smaller parts show which of the changes Causeway rejects.
        let parts = if outcome.is_err() { split(changes) } else { Vec::new() };
        if parts.len() > 1 {
            pending.extend(parts.into_iter().rev());
        } else {
            outcomes.extend(vec![outcome; changes.len()]);
        }
    }
    Ok(outcomes)
}

struct WriteRequest {
    method: Method,
    path: String,
    /// The flags of a key that is written outside of a transaction.
    flags: Option<String>,
    body: Bytes,
}

async fn send(
    connection: &mut AgentConnection,
    WriteRequest { method, path, flags, body }: WriteRequest,
    overwrites: bool,
) -> anyhow::Result<Outcome> {
    let mut query = vec![("import", if overwrites { "overwrite" } else { "" })];
    query.extend(flags.as_deref().map(|flags| ("flags", flags)));
    let request = ApiRequest { method, path: &path, query: &query, body };
    let response = connection.send(request, RESPONSE_TIMEOUT).await?;
    let Some(failure) = response.failure() else { return Ok(Ok(())) };
    // The status does not tell a rejection from an outage: this read fails only in an outage.
    let probe = ApiRequest::get("/v1/catalog/service/consul", &[("consistent", "")]);
    connection.send(probe, RESPONSE_TIMEOUT).await?.ok()?;
    let advice = if failure == Failure::AlreadyExists {
        "; rename or delete the one in Causeway"
    } else {
        ""
    };
    Ok(Err(format!("{:#}{advice}", response.error())))
}

fn transaction(batch: &[Change<'_>]) -> WriteRequest {
    let operations: Vec<Value> = batch.iter().map(operation).collect();
    let body = json!(operations).to_string().into();
    WriteRequest { method: Method::PUT, path: "/v1/txn".to_owned(), flags: None, body }
}

fn operation(Change { verb, record, .. }: &Change<'_>) -> Value {
    let key = &record.id;
    match (&record.content, verb) {
        (RecordContent::Key { value, flags, .. }, ChangeVerb::Write) => {
            json!({ "KV": { "Verb": "set", "Key": key, "Value": value, "Flags": flags } })
        }
        (RecordContent::Key { .. }, ChangeVerb::Delete) => {
            json!({ "KV": { "Verb": "delete", "Key": key } })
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

/// Returns the request for a single change.
fn request(kind: RecordKind, change: &Change<'_>) -> anyhow::Result<WriteRequest> {
    let id = &change.record.id;
    let is_write = change.verb == ChangeVerb::Write;
    let method = if is_write { Method::PUT } else { Method::DELETE };
    let path = match (kind, &change.record.content) {
        // Too large for a transaction.
        (_, RecordContent::Key { value, flags, .. })
            if is_write && value.len() > VALUES_LEN_MAX =>
        {
            let flags = Some(flags.to_string());
            let body = wrapped_base64::decode(value)?.into();
            return Ok(WriteRequest { method, path: format!("/v1/kv/{id}"), flags, body });
        }
        (RecordKind::Key | RecordKind::Catalog, _) => return Ok(transaction(&[*change])),
        (RecordKind::Policy, _) => format!("/v1/acl/policy/{id}"),
        (RecordKind::Role, _) => format!("/v1/acl/role/{id}"),
        (RecordKind::AuthMethod, _) => format!("/v1/acl/auth-method/{id}"),
        (RecordKind::BindingRule, _) => format!("/v1/acl/binding-rule/{id}"),
        (RecordKind::Token, _) => format!("/v1/acl/token/{id}"),
        (RecordKind::Query, _) => format!("/v1/query/{id}"),
        (RecordKind::ConfigEntry | RecordKind::Intention, _) if is_write => "/v1/config".to_owned(),
        (RecordKind::ConfigEntry | RecordKind::Intention, _) => format!("/v1/config/{id}"),
    };
    let body = if is_write { change.record.json().to_string().into() } else { Bytes::new() };
    Ok(WriteRequest { method, path, flags: None, body })
}

#[cfg(test)]
mod tests {
    use answers::kv::KvEntry;

    use super::*;
    use crate::import::record;

    fn key(value: &str) -> Record {
        let json = json!({ "Key": "k", "Value": value, "Flags": 7 });
        serde_json::from_value::<KvEntry>(json).unwrap().into()
    }

    #[test]
    fn transactions_respect_both_limits() {
        let mut keys = vec![key("YQ=="); OPERATIONS_MAX + 1];
        keys.extend([VALUES_LEN_MAX / 2 + 4; 2].map(|len| key(&"a".repeat(len))));
        keys.push(key(&"a".repeat(VALUES_LEN_MAX * 2)));
        let write = |record| Change { verb: ChangeVerb::Write, record, overwrites: false };
        let changes: Vec<_> = keys.iter().map(write).collect();
        let lens: Vec<usize> =
            batches(&changes, is_same_node).into_iter().map(<[_]>::len).collect();
        assert_eq!(lens, [OPERATIONS_MAX, 2, 1, 1]);
        assert!(batches(&[], is_same_node).is_empty());
    }

    /// Returns an instance, followed by its checks.
    fn instance(node: &str, id: &str, checks: usize) -> Vec<Record> {
        let service =
            json!({ "Verb": "set", "Node": node, "Service": { "ID": id, "Service": "web" } });
        let check = |number| {
            let check =
                json!({ "Node": node, "CheckID": format!("{id}-{number}"), "ServiceID": id });
            json!({ "Check": { "Verb": "set", "Check": check } })
        };
        let operations = [json!({ "Service": service })].into_iter().chain((0..checks).map(check));
        operations.map(|operation| record::catalog(&operation).unwrap()).collect()
    }

    #[test]
    fn an_instance_stays_with_its_checks_unless_they_exceed_a_transaction() {
        let instances = [("a", "1", 125), ("b", "1", 1), ("b", "2", 2), ("c", "1", 130)];
        let records = instances.map(|(node, id, checks)| instance(node, id, checks)).concat();
        let write = |record| Change { verb: ChangeVerb::Write, record, overwrites: false };
        let changes = Vec::from_iter(records.iter().map(write));
        let lens = |parts: &[&[Change<'_>]]| Vec::from_iter(parts.iter().map(|part| part.len()));

        let nodes = batches(&changes, is_same_node);
        assert_eq!(lens(&nodes), [126, 5, 131]);
        assert_eq!(lens(&split(nodes[0])), [126]);
        assert_eq!(lens(&split(nodes[1])), [2, 3]);
        assert_eq!(lens(&split(nodes[2])), [OPERATIONS_MAX, 3]);
    }
}
