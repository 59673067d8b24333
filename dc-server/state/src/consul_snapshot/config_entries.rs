//! Configuration entries.
//!
//! Go writes all fields of an entry, also those without a value. Causeway stores an entry as clients
//! have sent it. Kinds that this version does not know are stored unchanged.

use std::{io, time::Duration};

use api::config_entry::{ConfigEntryDefinition, PROXY_DEFAULTS, is_used_kind};
use bytes::Bytes;
use rmp::encode::write_map_len;
use serde::Deserialize;
use serde_json::{Map, Value};
use topology::duration;

use super::{
    record::split_value,
    value::{self, GoType, GoValue, encode_bytes},
};

/// Fields that are different from 0 if they are missing.
const OPTIONAL_NUMBERS: [&str; 4] =
    ["EnforcingConsecutive5xx", "MaxConcurrentRequests", "MaxConnections", "MaxPendingRequests"];

/// The request that has written an entry.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EntryRequest {
    entry: EntryValue,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum EntryValue {
    /// The encoded entry.
    Encoded(Bytes),
    Plain(GoValue),
}

/// Returns the entry in a record, which consists of the kind and a request.
pub(super) fn decode(record: &[u8]) -> Option<Map<String, Value>> {
    let inner: Bytes = rmp_serde::from_slice(record).ok()?;
    let (_, request) = split_value(&inner).ok()?;
    let entry = match rmp_serde::from_slice::<EntryRequest>(request).ok()?.entry {
        EntryValue::Encoded(entry) => value::decode(&entry).ok()?,
        EntryValue::Plain(GoValue(entry)) => entry,
    };
    if let Value::Object(entry) = entry { Some(entry) } else { None }
}

/// Appends the content of a record.
pub(super) fn encode(out: &mut Vec<u8>, kind: &str, entry: &Value) -> io::Result<()> {
    encode_bytes(out, kind.as_bytes())?;
    write_map_len(out, 1)?;
    encode_bytes(out, b"Entry")?;
    if kind != PROXY_DEFAULTS {
        return value::encode(out, entry);
    }
    let mut encoded = Vec::new();
    value::encode(&mut encoded, entry)?;
    encode_bytes(out, &encoded)
}

/// Returns a definition, and why it has no effect or only a part of it.
pub(super) fn import(entry: Map<String, Value>) -> Option<(ConfigEntryDefinition, Option<String>)> {
    let mut entry = without_zero_values(entry);
    entry.retain(|name, _| !matches!(name.as_str(), "CreateIndex" | "ModifyIndex" | "Hash"));
    let kind = entry.get("Kind").and_then(Value::as_str).unwrap_or_default();
    if !is_used_kind(kind) {
        let note = "stored, but Causeway does not use this kind".to_owned();
        return Some((ConfigEntryDefinition::from_remote(entry)?, Some(note)));
    }
    let entry = Value::Object(entry);
    match (ConfigEntryDefinition::from_json(&entry), entry) {
        (Ok(definition), _) => Some((definition, None)),
        (Err(error), Value::Object(entry)) => {
            let definition = ConfigEntryDefinition::from_remote(entry)?;
            Some((definition, Some(format!("stored without effect: {error}"))))
        }
        _ => None,
    }
}

/// Removes the fields without a value, and formats durations.
pub(super) fn without_zero_values(fields: Map<String, Value>) -> Map<String, Value> {
    let kept = fields.into_iter().filter_map(|(name, value)| {
        let value = match (GoType::of(&name), value) {
            (Some(GoType::Opaque), Value::Null) => return None,
            (Some(GoType::Opaque), value) => value,
            (Some(GoType::Duration), Value::Number(nanos)) => {
                let time = Duration::from_nanos(nanos.as_u64().filter(|nanos| *nanos > 0)?);
                duration::format(time).into()
            }
            (_, Value::Number(number)) => {
                let is_zero = number.as_f64() == Some(0.0);
                if is_zero && !OPTIONAL_NUMBERS.contains(&name.as_str()) {
                    return None;
                }
                Value::Number(number)
            }
            (_, value) => simplify(value)?,
        };
        Some((name, value))
    });
    kept.collect()
}

/// Returns a value without empty parts; `None` if it is empty.
fn simplify(value: Value) -> Option<Value> {
    match value {
        Value::Null | Value::Bool(false) => None,
        Value::String(text) if text.is_empty() => None,
        Value::Array(items) if items.is_empty() => None,
        Value::Array(items) => Some(items.into_iter().map(without_zero_values_inside).collect()),
        Value::Object(fields) => Some(without_zero_values(fields).into()),
        other => Some(other),
    }
}

/// An item of a list remains, even if it is empty.
fn without_zero_values_inside(item: Value) -> Value {
    match item {
        Value::Object(fields) => without_zero_values(fields).into(),
        other => other,
    }
}
