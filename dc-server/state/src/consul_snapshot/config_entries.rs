//! Configuration entries.
//!
//! Go writes all fields of an entry, also those without a value. Causeway stores an entry as clients
//! have sent it. Kinds that this version does not know are stored unchanged.

use std::{io, time::Duration};

use api::{
    config_entry::{ConfigEntryDefinition, PROXY_DEFAULTS, schema_of},
    json_record::{FieldType, ObjectSchema},
};
use bytes::Bytes;
use primitives::{duration, msgpack};
use rmp::encode::write_map_len;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{
    record::split_value,
    value::{self, GoValue, encode_bytes, inner_type},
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
    let inner: Bytes = msgpack::decode(record).ok()?;
    let (kind, request) = split_value(&inner).ok()?;
    let kind = value::decode(&kind).ok()?;
    let request = split_value(request).ok()?.0;
    let entry = match msgpack::decode::<EntryRequest>(&request).ok()?.entry {
        EntryValue::Encoded(entry) => value::decode(&split_value(&entry).ok()?.0).ok()?,
        EntryValue::Plain(GoValue(entry)) => entry,
    };
    let Value::Object(mut entry) = entry else { return None };
    // Some kinds do not have these fields. There is only one entry of a kind without names.
    entry.entry("Name").or_insert(kind.clone());
    entry.insert("Kind".to_owned(), kind);
    Some(entry)
}

/// Appends the content of a record.
pub(super) fn encode(out: &mut Vec<u8>, kind: &str, entry: &Value) -> io::Result<()> {
    encode_bytes(out, kind.as_bytes())?;
    write_map_len(out, 1)?;
    encode_bytes(out, b"Entry")?;
    let types = schema_of(kind).unwrap_or_default();
    if kind != PROXY_DEFAULTS {
        return value::encode(out, entry, types);
    }
    let mut encoded = Vec::new();
    value::encode(&mut encoded, entry, types)?;
    encode_bytes(out, &encoded)
}

/// Returns a definition, and why it has no effect or only a part of it.
pub(super) fn import(entry: Map<String, Value>) -> Option<(ConfigEntryDefinition, Option<String>)> {
    let kind = entry.get("Kind").and_then(Value::as_str).unwrap_or_default().to_owned();
    let mut cleaner = Cleaner::default();
    let mut entry = cleaner.object(entry, FieldType::Object(schema_of(&kind).unwrap_or_default()));
    // Consul derives the protocol of proxy-defaults from their `Config`.
    let is_derived = |name: &str| name == "Protocol" && kind == PROXY_DEFAULTS;
    entry.retain(|name, _| {
        !matches!(&**name, "CreateIndex" | "ModifyIndex" | "Hash") && !is_derived(name)
    });
    if schema_of(&kind).is_none() {
        let note = "stored, but Causeway does not use this kind".to_owned();
        return Some((ConfigEntryDefinition::from_remote(entry)?, Some(note)));
    }
    match ConfigEntryDefinition::from_json(&Value::Object(entry.clone())) {
        Ok(definition) => {
            let note = |name| format!("{name} is negative, and is left out");
            Some((definition, cleaner.negative.map(note)))
        }
        Err(error) => {
            let definition = ConfigEntryDefinition::from_remote(entry)?;
            Some((definition, Some(format!("stored without effect: {error}"))))
        }
    }
}

/// Removes the fields without a value, and formats durations.
pub(super) fn without_zero_values(
    fields: Map<String, Value>,
    schema: ObjectSchema,
) -> Map<String, Value> {
    Cleaner::default().object(fields, FieldType::Object(schema))
}

/// Returns an entry without the fields that Consul adds to its answers, for comparisons.
pub fn without_defaults(kind: &str, entry: Map<String, Value>) -> Map<String, Value> {
    let mut cleaner = Cleaner { removes_empty_objects: true, negative: None };
    cleaner.object(entry, FieldType::Object(schema_of(kind).unwrap_or_default()))
}

#[derive(Default)]
struct Cleaner {
    removes_empty_objects: bool,
    /// A duration that was removed because it is negative.
    negative: Option<String>,
}

impl Cleaner {
    fn object(&mut self, fields: Map<String, Value>, outer: FieldType) -> Map<String, Value> {
        let kept = fields.into_iter().filter_map(|(name, value)| {
            let value = self.field(&name, value, inner_type(outer, Some(&name)))?;
            let is_default =
                self.removes_empty_objects && !matches!(outer, FieldType::ObjectMap(_));
            (!is_default || value.as_object().is_none_or(|it| !it.is_empty()))
                .then_some((name, value))
        });
        kept.collect()
    }

    /// `field_type` is `None` for a field that this version does not know.
    fn field(&mut self, name: &str, value: Value, field_type: Option<FieldType>) -> Option<Value> {
        // What users have written keeps its empty values.
        let is_written =
            matches!(field_type, Some(FieldType::Opaque | FieldType::Any | FieldType::TextMap));
        let outer = field_type.unwrap_or(FieldType::Ignored);
        match value {
            Value::Null => None,
            value if is_written => Some(value),
            Value::Number(nanos) if matches!(outer, FieldType::Timeout) && !nanos.is_u64() => {
                Some(nanos.into())
            }
            Value::Number(nanos) if matches!(outer, FieldType::Duration | FieldType::Timeout) => {
                if nanos.as_i64().is_some_and(|nanos| nanos < 0) {
                    self.negative = Some(name.to_owned());
                }
                let time = Duration::from_nanos(nanos.as_u64().filter(|nanos| *nanos > 0)?);
                Some(duration::format(time).into())
            }
            Value::Number(number)
                if number.as_f64() == Some(0.0) && !OPTIONAL_NUMBERS.contains(&name) =>
            {
                None
            }
            Value::Bool(false) => None,
            Value::String(text) if text.is_empty() => None,
            Value::Array(items) if items.is_empty() => None,
            Value::Array(items) => {
                let item_type = inner_type(outer, None).unwrap_or(FieldType::Ignored);
                // An item remains, even if it is empty.
                let item = |item| match item {
                    Value::Object(fields) => self.object(fields, item_type).into(),
                    other => other,
                };
                Some(items.into_iter().map(item).collect())
            }
            Value::Object(fields) => Some(self.object(fields, outer).into()),
            other => Some(other),
        }
    }
}
