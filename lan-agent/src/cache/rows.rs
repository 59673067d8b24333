//! Reads and changes the list of instances in the answer to a lookup, in each of its formats.
//!
//! Answers to other lookups, and bodies that cannot be decoded, have no instances and stay unchanged.

use api::{
    catalog::{
        AnswerFormat, CatalogLookup, InstanceWithChecks, LookupSubject, PreparedQueryResult, Text,
    },
    rpc::Answer,
};
use bytes::Bytes;
use primitives::msgpack;
use serde_json::{Value, value::RawValue};
use topology::Datacenter;

/// JSON pointers to the datacenter, the node name and the service ID in an instance with its checks.
const HEALTH_LOCATION: [&str; 3] = ["/Node/Datacenter", "/Node/Node", "/Service/ID"];

/// The same in an instance without its checks.
const SERVICE_LOCATION: [&str; 3] = ["/Datacenter", "/Node", "/ServiceID"];

/// Identifies an instance in an answer.
pub(crate) struct RowKey<'a> {
    /// `None` if the answer does not name it, because it is the one that was asked.
    pub(crate) dc: Option<&'a str>,
    pub(crate) node: &'a str,
    pub(crate) service_id: &'a str,
}

type RowFilter<'a> = &'a mut dyn FnMut(RowKey<'_>) -> bool;

/// Returns the node name and the service ID of each instance.
pub fn instances(answer: &Answer, lookup: &CatalogLookup) -> Vec<(Text, Text)> {
    let mut found = Vec::new();
    retain(&answer.body, lookup, &mut |row| {
        found.push((row.node.into(), row.service_id.into()));
        true
    });
    found
}

/// Returns the body with the instances that `keep` accepts; `None` if that changes nothing.
pub(crate) fn retain(body: &[u8], lookup: &CatalogLookup, keep: RowFilter<'_>) -> Option<Bytes> {
    match (&lookup.subject, lookup.format) {
        (LookupSubject::Health { .. }, AnswerFormat::Json) => {
            retain_json(body, HEALTH_LOCATION, keep)
        }
        (LookupSubject::Service(_), AnswerFormat::Json) => {
            retain_json(body, SERVICE_LOCATION, keep)
        }
        (LookupSubject::Health { .. } | LookupSubject::Service(_), AnswerFormat::Records) => {
            let remaining = retain_records(msgpack::decode(body).ok()?, keep)?;
            Some(msgpack::encode(&remaining).ok()?.into())
        }
        (LookupSubject::Query(_), AnswerFormat::Records) => {
            let result: PreparedQueryResult = msgpack::decode(body).ok()?;
            let instances = retain_records(result.instances, keep)?;
            Some(msgpack::encode(&PreparedQueryResult { instances, ..result }).ok()?.into())
        }
        (LookupSubject::Query(_), AnswerFormat::Json) => {
            let mut result: Value = serde_json::from_slice(body).ok()?;
            let nodes = result.get_mut("Nodes")?;
            let remaining = retain_json(nodes.to_string().as_bytes(), HEALTH_LOCATION, keep)?;
            *nodes = serde_json::from_slice(&remaining).ok()?;
            Some(result.to_string().into())
        }
        _ => None,
    }
}

/// Returns the instances of two bodies as one list; `None` unless both are plain lists.
pub(crate) fn concat(bodies: [&[u8]; 2], format: AnswerFormat) -> Option<Bytes> {
    match format {
        AnswerFormat::Json => {
            let [first, second] = bodies.map(serde_json::from_slice::<Vec<&RawValue>>);
            Some(serde_json::to_vec(&[first.ok()?, second.ok()?].concat()).ok()?.into())
        }
        AnswerFormat::Records => {
            let [first, second] = bodies.map(msgpack::decode::<Vec<InstanceWithChecks>>);
            Some(msgpack::encode(&[first.ok()?, second.ok()?].concat()).ok()?.into())
        }
    }
}

/// Copies the remaining rows unchanged. `location` has the JSON pointers to the parts of a [`RowKey`].
fn retain_json(body: &[u8], location: [&str; 3], keep: RowFilter<'_>) -> Option<Bytes> {
    let mut rows: Vec<&RawValue> = serde_json::from_slice(body).ok()?;
    let count = rows.len();
    rows.retain(|row| {
        let row: Value = serde_json::from_str(row.get()).unwrap_or_default();
        match location.map(|pointer| row.pointer(pointer).and_then(Value::as_str)) {
            [dc, Some(node), Some(service_id)] => keep(RowKey { dc, node, service_id }),
            _ => true,
        }
    });
    if rows.len() == count {
        return None;
    }
    Some(serde_json::to_vec(&rows).ok()?.into())
}

fn retain_records(
    mut rows: Vec<InstanceWithChecks>,
    keep: RowFilter<'_>,
) -> Option<Vec<InstanceWithChecks>> {
    let count = rows.len();
    rows.retain(|row| {
        keep(RowKey {
            dc: row.dc.as_ref().map(Datacenter::as_str),
            node: &row.node.name,
            service_id: &row.service.id,
        })
    });
    (rows.len() < count).then_some(rows)
}
