//! Values as Go encodes them, and as JSON.
//!
//! Structures are maps with the names of the fields in Consul's JSON. Some fields have another form:
//!
//! | field | JSON | MessagePack |
//! | --- | --- | --- |
//! | durations | `"10s"` | nanoseconds |
//! | times | `"2026-01-02T03:04:05Z"` | 15 or 16 bytes |
//! | other bytes | base64 | bytes |
//!
//! Consul's decoder treats texts and bytes alike, and does not know the types of MessagePack that were
//! added in 2013 (`str 8`, `bin`). They are read, but not written.

use std::{fmt, io::Write};

use api::json_record::{FieldType, ObjectSchema};
use base64::{Engine, engine::general_purpose::STANDARD};
use primitives::{duration, msgpack};
use rmp::{Marker, encode};
use serde::{
    Deserialize, Deserializer,
    de::{Error, MapAccess, SeqAccess, Visitor},
};
use serde_json::{Map, Number, Value};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Seconds from the year 1, where Go's times start, to 1970.
const UNIX_EPOCH: i64 = 62_135_596_800;

/// Length of a time up to its time zone.
const TIME_LEN: usize = 13;

/// The time zone of times in UTC.
const UTC: [u8; 2] = [0xff, 0xff];

/// Returns a value as JSON. Durations remain numbers.
pub(super) fn decode(data: &[u8]) -> Result<Value, msgpack::DecodeError> {
    msgpack::decode::<GoValue>(data).map(|value| value.0)
}

/// Appends a record. `types` must contain its durations and times.
pub(super) fn encode(
    out: &mut Vec<u8>,
    record: &Value,
    types: ObjectSchema,
) -> std::io::Result<()> {
    encode_value(out, record, FieldType::Object(types))
}

/// Returns the type of a field in an object of this type, or of an item if it has no name.
pub(super) fn inner_type(outer: FieldType, name: Option<&str>) -> Option<FieldType> {
    use FieldType::{FixedObject, Object, ObjectList, ObjectMap, OpaqueWith};
    match (outer, name) {
        (Object(schema) | FixedObject(schema) | OpaqueWith(schema), Some(name)) => {
            schema.iter().find(|field| field.0 == name).map(|field| field.1)
        }
        (ObjectList(schema), None) | (ObjectMap(schema), Some(_)) => Some(Object(schema)),
        _ => None,
    }
}

fn encode_value(out: &mut Vec<u8>, value: &Value, field_type: FieldType) -> std::io::Result<()> {
    let inner = |name| inner_type(field_type, name).unwrap_or(FieldType::Any);
    match (value, field_type) {
        (Value::String(text), FieldType::Timeout) if text.starts_with('-') => {
            let nanos = duration::parse(&text[1..]).unwrap_or_default().as_nanos();
            encode::write_sint(out, -i64::try_from(nanos).unwrap_or(i64::MAX))?;
        }
        (Value::String(text), FieldType::Duration | FieldType::Timeout) => {
            let nanos = duration::parse(text).unwrap_or_default().as_nanos();
            encode::write_uint(out, u64::try_from(nanos).unwrap_or(u64::MAX))?;
        }
        (Value::String(text), FieldType::Time) => encode_bytes(out, &time_bytes(text))?,
        (Value::String(text), _) => encode_bytes(out, text.as_bytes())?,
        (Value::Null, _) => encode::write_nil(out)?,
        (Value::Bool(flag), _) => encode::write_bool(out, *flag)?,
        (Value::Number(number), _) => encode_number(out, number)?,
        (Value::Array(items), _) => {
            encode::write_array_len(out, items.len() as u32)?;
            items.iter().try_for_each(|item| encode_value(out, item, inner(None)))?;
        }
        (Value::Object(fields), _) => {
            encode::write_map_len(out, fields.len() as u32)?;
            for (name, value) in fields {
                encode_bytes(out, name.as_bytes())?;
                encode_value(out, value, inner(Some(name)))?;
            }
        }
    }
    Ok(())
}

fn encode_number(out: &mut Vec<u8>, number: &Number) -> std::io::Result<()> {
    match (number.as_u64(), number.as_i64()) {
        (Some(number), _) => _ = encode::write_uint(out, number)?,
        (None, Some(number)) => _ = encode::write_sint(out, number)?,
        (None, None) => encode::write_f64(out, number.as_f64().unwrap_or_default())?,
    }
    Ok(())
}

/// Appends a text or bytes.
pub(super) fn encode_bytes(out: &mut Vec<u8>, bytes: &[u8]) -> std::io::Result<()> {
    let len = bytes.len() as u32;
    match len {
        0..32 => out.push(Marker::FixStr(len as u8).to_u8()),
        32..0x1_0000 => {
            out.push(Marker::Str16.to_u8());
            out.write_all(&(len as u16).to_be_bytes())?;
        }
        _ => {
            out.push(Marker::Str32.to_u8());
            out.write_all(&len.to_be_bytes())?;
        }
    }
    out.write_all(bytes)
}

/// Returns a time as text. `None` if these bytes are not a time.
fn time_text(bytes: &[u8]) -> Option<Value> {
    let is_time = matches!((bytes.first(), bytes.len()), (Some(1), 15) | (Some(2), 16));
    let (seconds, rest) = bytes.get(1..)?.split_first_chunk().filter(|_| is_time)?;
    let nanos = u32::from_be_bytes(*rest.first_chunk()?);
    let seconds = i64::from_be_bytes(*seconds);
    if (seconds, nanos) == (0, 0) {
        // Go's zero value.
        return Some(Value::Null);
    }
    let time = OffsetDateTime::from_unix_timestamp(seconds.checked_sub(UNIX_EPOCH)?).ok()?;
    let time = time.replace_nanosecond(nanos).ok()?;
    time.format(&Rfc3339).ok().map(Value::String)
}

/// Returns the bytes of a time; that of Go's zero value if the text is invalid.
fn time_bytes(text: &str) -> Vec<u8> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok();
    let seconds = time.map_or(0, |time| time.unix_timestamp() + UNIX_EPOCH);
    let nanos = time.map_or(0, |time| time.nanosecond());
    let mut bytes = Vec::with_capacity(TIME_LEN + UTC.len());
    bytes.push(1);
    bytes.extend(seconds.to_be_bytes());
    bytes.extend(nanos.to_be_bytes());
    bytes.extend(UTC);
    bytes
}

/// A value as JSON.
pub(super) struct GoValue(pub(super) Value);

struct GoValueVisitor;

impl<'de> Deserialize<'de> for GoValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(GoValueVisitor).map(Self)
    }
}

impl<'de> Visitor<'de> for GoValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of Consul")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, flag: bool) -> Result<Value, E> {
        Ok(flag.into())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Value, E> {
        Ok(number.into())
    }

    /// In its shortest form, like Go.
    fn visit_f32<E: Error>(self, number: f32) -> Result<Value, E> {
        self.visit_f64(number.to_string().parse().unwrap_or(number.into()))
    }

    /// Go decodes all numbers in the JSON of users as floating-point numbers.
    fn visit_f64<E: Error>(self, number: f64) -> Result<Value, E> {
        let is_whole = number.fract() == 0.0 && number.abs() < 1e15;
        Ok(if is_whole { (number as i64).into() } else { number.into() })
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        Ok(time_text(text.as_bytes()).unwrap_or_else(|| text.into()))
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Value, E> {
        if let Some(time) = time_text(bytes) {
            return Ok(time);
        }
        let text = std::str::from_utf8(bytes).map(str::to_owned);
        Ok(text.unwrap_or_else(|_| STANDARD.encode(bytes)).into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(GoValue(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(list.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some((GoValue(name), GoValue(value))) = entries.next_entry()? {
            let name = match name {
                Value::String(name) => name,
                // As text, each level of such keys would double the escapes of the next one.
                Value::Array(_) | Value::Object(_) => {
                    return Err(A::Error::custom("the key of a map is a list or a map"));
                }
                other => other.to_string(),
            };
            map.insert(name, value);
        }
        Ok(map.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn map_as_a_key_is_rejected() {
        // {{1: nil}: nil}
        let error = decode(&[0x81, 0x81, 1, 0xc0, 0xc0]).unwrap_err();
        assert_eq!(error.to_string(), "the key of a map is a list or a map");
        assert_eq!(decode(&[0x81, 1, 0xc0]).unwrap(), serde_json::json!({ "1": null }));
    }
}
