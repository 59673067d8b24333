//! The records in a frame of a snapshot, in the form of the HTTP API.

use api::{
    acl::Authorizer,
    acl_record::{AUTH_METHOD, BINDING_RULE, POLICY, ROLE, TOKEN},
    catalog::Text,
    mesh_ca::{CaRoot, MeshCa},
};
use primitives::msgpack;
use raft::protocol::SnapshotMeta;
use serde::Serialize;
use serde_json::{Map, Value, json};
use server::query::{QueryEngine, describe_session};
use state::{
    catalog::{IndexedRecord, NodeRow, RecordRow},
    kv::KeyRow,
    record_table::{Record, RecordDefinition, RecordText, StoredRecord},
    sessions::Session,
    snapshot::{MAGIC, frames::Frame, sections::FrameContent},
    txn::{TxnCatalogResult, TxnKvResult, TxnOutcome, TxnResult},
};

/// A record without its content.
pub(super) struct RecordSummary {
    /// The name of the type in Consul's snapshots.
    pub(super) kind: &'static str,
    /// For keys.
    pub(super) key: Option<String>,
    /// Size in the snapshot, in bytes.
    pub(super) size: usize,
}

/// A record for output: the name of its type, and its content.
pub(super) type RecordValue = (&'static str, Value);

/// Returns what identifies a snapshot; `None` if this is not its first frame.
pub(super) fn metadata(frame: &Frame) -> anyhow::Result<Option<Map<String, Value>>> {
    let Some(header) = frame.header::<SnapshotMeta>()? else { return Ok(None) };
    let last = header.meta().last_log_id;
    let (index, term) = last.map_or((0, 0), |last| (last.index, last.committed_leader_id().term));
    let values = [
        ("ID", json!(format!("{term}-{index}"))),
        ("Index", json!(index)),
        ("Term", json!(term)),
        ("Version", json!(MAGIC[MAGIC.len() - 1])),
    ];
    let datacenter = header.datacenter().map(|name| ("Datacenter", json!(name)));
    let values = values.into_iter().chain(datacenter);
    Ok(Some(values.map(|(name, value)| (name.to_owned(), value)).collect()))
}

/// Lists the records of a frame.
pub(super) fn summaries(content: &FrameContent) -> Vec<RecordSummary> {
    match content {
        FrameContent::Header | FrameContent::Unknown => Vec::new(),
        FrameContent::Keys(rows) => {
            let with_key = |row: &KeyRow| RecordSummary {
                key: Some(row.key().to_string()),
                ..summary("KVS", row)
            };
            rows.iter().map(with_key).collect()
        }
        FrameContent::Tombstones(rows) => summarize("Tombstone", rows),
        FrameContent::Nodes(rows) => summarize("Register", rows),
        FrameContent::Services(rows) => summarize("Register", rows),
        FrameContent::Checks(rows) => summarize("Register", rows),
        FrameContent::ServiceIndexes(rows) => summarize("Index", rows),
        FrameContent::ConfigEntries(rows) => summarize("ConfigEntry", rows),
        FrameContent::Queries(rows) => summarize("PreparedQuery", rows),
        FrameContent::Coordinates(rows) => summarize("CoordinateBatchUpdate", rows),
        FrameContent::AclGlobal(rows) | FrameContent::AclLocal(rows) => {
            rows.iter().map(|row| summary(acl_type(&row.key().kind), row)).collect()
        }
        FrameContent::Sessions(rows) => summarize("Session", rows),
        FrameContent::LockDelays(rows) => summarize("LockDelay", rows),
        FrameContent::Requests(rows) => {
            rows.0.iter().map(|(id, _)| summary("Request", id)).collect()
        }
        FrameContent::Maintenance(content) => summarize("Autopilot", &[content]),
        FrameContent::StagedPart(part) => summarize("StagedSnapshot", &[part]),
        FrameContent::Failovers(rows) => summarize("Failover", rows),
        FrameContent::Sizes(rows) => summarize("ServiceSize", rows),
        FrameContent::CallerLimits(rows) => summarize("CallerLimit", rows),
        FrameContent::Drains(rows) => summarize("Drain", rows),
        FrameContent::MeshCa(record) => summarize("ConnectCA", &[record]),
        FrameContent::Import(import) => summarize("Import", &[import]),
    }
}

/// Returns the records of a frame that the HTTP API knows.
pub(super) fn values(
    content: FrameContent,
    queries: &QueryEngine,
) -> anyhow::Result<Vec<RecordValue>> {
    Ok(match content {
        FrameContent::Keys(rows) => {
            let entry = |row: KeyRow| {
                let (key, entry) = row.into_parts();
                TxnResult::Entry(TxnKvResult::with_value(&key, &entry))
            };
            let rows = rows.into_iter().map(entry).collect();
            let values = api_values(rows, queries)?.into_iter();
            values.map(|mut value| ("KVS", value["KV"].take())).collect()
        }
        FrameContent::Nodes(rows) => {
            let record = |row: NodeRow<_>| TxnCatalogResult::Node(row.into_record());
            let rows = rows.into_iter().map(|row| TxnResult::Record(record(row))).collect();
            let values = api_values(rows, queries)?.into_iter();
            values.map(|mut value| ("Register", value["Node"].take())).collect()
        }
        FrameContent::Services(rows) => {
            on_nodes("Service", rows, |_, row| TxnCatalogResult::Service(row), queries)?
        }
        FrameContent::Checks(rows) => {
            let check = |node: &Text, check| TxnCatalogResult::Check {
                node: node.clone(),
                tags: Vec::new(),
                check,
            };
            on_nodes("Check", rows, check, queries)?
        }
        FrameContent::ConfigEntries(rows) => records(rows, |_| "ConfigEntry")?,
        FrameContent::AclGlobal(rows) | FrameContent::AclLocal(rows) => records(rows, acl_type)?,
        FrameContent::Queries(rows) => rows
            .iter()
            .map(|row| Ok(("PreparedQuery", row.value()?)))
            .collect::<anyhow::Result<_>>()?,
        FrameContent::Coordinates(rows) => {
            let value = |node: &Text, coordinate| json!({ "Node": &**node, "Coord": coordinate });
            rows.iter()
                .map(|row| ("CoordinateBatchUpdate", value(&row.node, &row.coordinate)))
                .collect()
        }
        FrameContent::Sessions(rows) => {
            rows.iter().map(|session| ("Session", session_value(session))).collect()
        }
        FrameContent::Tombstones(rows) => rows
            .iter()
            .map(|row| ("Tombstone", json!({ "Key": &**row.key(), "Index": row.index() })))
            .collect(),
        FrameContent::Maintenance(content) => {
            let settings = content.autopilot().settings().map(serde_json::to_value).transpose()?;
            settings.map(|settings| ("Autopilot", settings)).into_iter().collect()
        }
        FrameContent::MeshCa(record) => {
            record.get().map(|ca| ("ConnectCA", authority_value(ca))).into_iter().collect()
        }
        FrameContent::Header
        | FrameContent::ServiceIndexes(_)
        | FrameContent::LockDelays(_)
        | FrameContent::Requests(_)
        | FrameContent::StagedPart(_)
        | FrameContent::Failovers(_)
        | FrameContent::Sizes(_)
        | FrameContent::CallerLimits(_)
        | FrameContent::Drains(_)
        | FrameContent::Import(_)
        | FrameContent::Unknown => Vec::new(),
    })
}

/// Returns services or checks with their nodes.
fn on_nodes<T>(
    name: &'static str,
    rows: Vec<RecordRow<T>>,
    result: impl Fn(&Text, IndexedRecord<T>) -> TxnCatalogResult,
    queries: &QueryEngine,
) -> anyhow::Result<Vec<RecordValue>> {
    let mut nodes = Vec::new();
    let mut results = Vec::new();
    for (node, record) in rows.into_iter().map(RecordRow::into_parts) {
        results.push(TxnResult::Record(result(&node, record)));
        nodes.push(node);
    }
    let values = nodes.into_iter().zip(api_values(results, queries)?);
    let value = |(node, mut value): (Text, Value)| {
        ("Register", json!({ "Node": &*node, name: value[name].take() }))
    };
    Ok(values.map(value).collect())
}

fn summarize<T: Serialize>(kind: &'static str, rows: &[T]) -> Vec<RecordSummary> {
    rows.iter().map(|row| summary(kind, row)).collect()
}

fn summary(kind: &'static str, row: &impl Serialize) -> RecordSummary {
    let encoded = msgpack::encode(row).expect("the rows of a snapshot can be encoded again");
    RecordSummary { kind, key: None, size: encoded.len() }
}

/// Encodes records like the results of a transaction.
fn api_values(results: Vec<TxnResult>, queries: &QueryEngine) -> anyhow::Result<Vec<Value>> {
    let outcome = TxnOutcome { results, failures: Vec::new() };
    let answer = queries.read_txn_answer(&outcome, &Authorizer::unrestricted());
    let mut body: Value = serde_json::from_slice(&answer.body)?;
    match body["Results"].take() {
        Value::Array(values) => Ok(values),
        _ => Ok(Vec::new()),
    }
}

/// Adds the indexes to the bodies of records, which are JSON.
fn records(
    rows: Vec<StoredRecord>,
    kind: fn(&str) -> &'static str,
) -> anyhow::Result<Vec<RecordValue>> {
    let value = |row: StoredRecord| {
        let record: Record<RecordText> = row.record();
        let mut value: Value = serde_json::from_str(record.definition.body())?;
        value["CreateIndex"] = json!(record.create_index);
        value["ModifyIndex"] = json!(record.modify_index);
        Ok((kind(record.definition.kind()), value))
    };
    rows.into_iter().map(value).collect()
}

/// Returns the certificates of the service mesh, without their keys.
fn authority_value(ca: &MeshCa) -> Value {
    let root = |root: &CaRoot| json!({ "ID": root.id, "RootCert": root.certificate, "NotAfter": root.validity.expires });
    json!({
        "ActiveRootID": ca.bundle.active.id,
        "TrustDomain": ca.bundle.trust_domain,
        "Roots": ca.bundle.roots().map(root).collect::<Vec<_>>(),
        "IntermediateCert": ca.intermediate.certificate,
        "HasRootKey": ca.root_key.is_some(),
    })
}

fn session_value(session: &Session) -> Value {
    let mut value = json!(describe_session(session, Vec::new()));
    value["ServiceChecks"] = json!(session.definition.service_checks);
    value
}

fn acl_type(kind: &str) -> &'static str {
    match kind {
        TOKEN => "ACLToken",
        POLICY => "ACLPolicy",
        ROLE => "ACLRole",
        AUTH_METHOD => "ACLAuthMethod",
        BINDING_RULE => "ACLBindingRule",
        _ => "ACL",
    }
}
