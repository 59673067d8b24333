//! JSON encoder for Consul's formats, which writes directly into a buffer.
//!
//! Field names, their order and `null` for empty values are the same as in Consul.

pub(super) mod catalog;
pub(super) mod session;

use std::sync::Arc;

use answers::{CreatedRecord, coordinates::NodeCoordinate};
use api::go_json;
use bytes::Bytes;
use serde::Serialize;
use state::{
    config_entries,
    coordinates::StoredCoordinate,
    kv::{KeyLock, KvEntry},
    txn,
};
use topology::Datacenter;

/// Upper estimate of an entry's length without key and value.
const ENTRY_FRAME_LEN: usize = 160;

/// Why an operation of a transaction failed.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct FailureJson<'a> {
    op_index: usize,
    what: &'a str,
}

/// Whether the answer to a transaction contains the freshness fields. As in Consul, it does if the
/// transaction only reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FreshnessFields {
    Included,
    Omitted,
}

pub(super) fn entries<'a>(entries: impl Iterator<Item = (&'a str, &'a KvEntry)> + Clone) -> Bytes {
    let len = |(key, entry): (&str, &KvEntry)| {
        ENTRY_FRAME_LEN + key.len() + entry.value.len().div_ceil(3) * 4
    };
    let mut out = Vec::with_capacity(2 + entries.clone().map(len).sum::<usize>());
    list(&mut out, entries, |out, (key, entry)| {
        let indexes = (entry.create_index, entry.modify_index);
        let lock = entry.lock.as_deref();
        kv_entry(out, key, entry.flags, Some(&entry.value), lock, indexes);
    });
    out.into()
}

/// Encodes the ID of a created record.
pub(super) fn created(id: &str) -> Bytes {
    go_json::to_string(&CreatedRecord { id: id.to_owned() }).into()
}

pub(super) fn config_entry(entry: &config_entries::ConfigEntry) -> Bytes {
    let mut out = Vec::with_capacity(ENTRY_FRAME_LEN + entry.definition.body.len());
    put_config_entry(&mut out, entry);
    out.into()
}

pub(super) fn config_entries<'a>(
    entries: impl Iterator<Item = &'a Arc<config_entries::ConfigEntry>>,
) -> Bytes {
    let mut out = Vec::new();
    list(&mut out, entries, |out, entry| put_config_entry(out, entry));
    out.into()
}

fn put_config_entry(out: &mut Vec<u8>, entry: &config_entries::ConfigEntry) {
    let body = entry.definition.body.as_bytes();
    // The body is a non-empty object, so the indexes can be appended with a comma.
    out.extend_from_slice(body.strip_suffix(b"}").unwrap_or(body));
    out.push(b',');
    put_indexes(out, entry.create_index, entry.modify_index);
}

/// Appends the last fields of a record, and closes its object.
fn put_indexes(out: &mut Vec<u8>, create_index: u64, modify_index: u64) {
    number(out, b"\"CreateIndex\":", create_index);
    number(out, b",\"ModifyIndex\":", modify_index);
    out.push(b'}');
}

/// Encodes coordinates with the LAN segments of their nodes.
pub(super) fn coordinates<'a>(
    coordinates: impl Iterator<Item = (&'a str, &'a StoredCoordinate)>,
) -> Bytes {
    let coordinate = |(segment, stored): (&'a str, &'a StoredCoordinate)| NodeCoordinate {
        node: stored.node.to_string(),
        segment: segment.to_owned(),
        coord: stored.coordinate,
    };
    go_json::to_string(&coordinates.map(coordinate).collect::<Vec<_>>()).into()
}

pub(super) fn transaction(
    home: &Datacenter,
    outcome: &txn::TxnOutcome,
    freshness: FreshnessFields,
) -> Bytes {
    let mut out = Vec::with_capacity(128 + outcome.memory_size() * 2);
    out.extend_from_slice(b"{\"Results\":");
    if outcome.failures.is_empty() {
        list(&mut out, outcome.results.iter(), |out, result| put_result(out, home, result));
        out.extend_from_slice(b",\"Errors\":null");
    } else {
        out.extend_from_slice(b"null,\"Errors\":");
        list(&mut out, outcome.failures.iter(), |out, failure| {
            go_json::write(out, &FailureJson { op_index: failure.op, what: &failure.what });
        });
    }

    if freshness == FreshnessFields::Included {
        out.extend_from_slice(
            b",\"Index\":0,\"LastContact\":0,\"KnownLeader\":true,\"ConsistencyLevel\":\"\"",
        );
    }
    out.push(b'}');
    out.into()
}

fn put_result(out: &mut Vec<u8>, home: &Datacenter, result: &txn::TxnResult) {
    match result {
        txn::TxnResult::Entry(entry) => {
            out.extend_from_slice(b"{\"KV\":");
            let indexes = (entry.create_index, entry.modify_index);
            let value = entry.value.as_ref();
            let lock = entry.lock.as_deref();
            kv_entry(out, &entry.key, entry.flags, value, lock, indexes);
        }
        txn::TxnResult::Record(record) => catalog::found(out, home, record),
    }
    out.push(b'}');
}

/// A JSON list of strings that is being built.
#[derive(Debug, Default)]
pub(super) struct StringList {
    out: Vec<u8>,
}

impl StringList {
    pub(super) fn push(&mut self, text: &str) {
        self.out.push(if self.out.is_empty() { b'[' } else { b',' });
        go_json::write_text(&mut self.out, text);
    }

    /// Returns `None` if the list is empty.
    pub(super) fn finish(mut self) -> Option<Bytes> {
        if self.out.is_empty() {
            return None;
        }
        self.out.push(b']');
        Some(self.out.into())
    }
}

fn kv_entry(
    out: &mut Vec<u8>,
    key: &str,
    flags: u64,
    value: Option<&Bytes>,
    lock: Option<&KeyLock>,
    (create_index, modify_index): (u64, u64),
) {
    number(out, b"{\"LockIndex\":", lock.map_or(0, |lock| lock.acquisitions));
    out.extend_from_slice(b",\"Key\":");
    go_json::write_text(out, key);
    number(out, b",\"Flags\":", flags);
    out.extend_from_slice(b",\"Value\":");
    go_json::write(out, &value.filter(|value| !value.is_empty()));
    if let Some(holder) = lock.and_then(|lock| lock.holder.as_ref()) {
        out.extend_from_slice(b",\"Session\":");
        go_json::write_text(out, &holder.session);
        number(out, b",\"LockFence\":", holder.fence);
    }
    out.push(b',');
    put_indexes(out, create_index, modify_index);
}

fn number(out: &mut Vec<u8>, label: &[u8], number: u64) {
    out.extend_from_slice(label);
    go_json::write(out, &number);
}

/// Appends a list; `write` appends an item.
fn list<T>(out: &mut Vec<u8>, items: impl Iterator<Item = T>, write: impl Fn(&mut Vec<u8>, T)) {
    out.push(b'[');
    for (position, item) in items.enumerate() {
        if position > 0 {
            out.push(b',');
        }
        write(out, item);
    }
    out.push(b']');
}
