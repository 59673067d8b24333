//! Records that are stored as JSON. All spellings of a record have one stored form: Consul's field
//! names, in the order of the schema, without empty fields.

use std::{collections::BTreeMap, time::Duration};

use primitives::duration;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{
    FieldError, FromJson, JsonField, RecordFields, RecordFormat::Converted, limits, normalized,
    timeout::negative_duration,
};
use crate::catalog::{StrMap, Text};

/// Field names with their types, in the order in which they are returned.
pub type ObjectSchema = &'static [(&'static str, FieldType)];

#[derive(Debug, Clone, Copy)]
pub enum FieldType {
    /// A name or an ID. Unlike other texts, it has a [limit](super::limits).
    Name,
    Text,
    /// A text that Consul stores as a time.
    Time,
    /// With a default.
    TextOr(&'static str),
    TextList,
    /// Stored as given, also if it is empty.
    KeptTextList,
    TextMap,
    /// Lists of texts by name.
    TextLists,
    /// Stored as given, also if it is false.
    Bool,
    /// Stored only if it is true.
    Flag,
    /// Always stored, also if it is missing.
    FixedFlag,
    /// A whole number that is not negative. Stored as given, also if it is 0.
    Number,
    /// From 0 to 65535. Stored only if it is not 0.
    SmallNumber,
    SmallNumberList,
    /// From 0 to 100, rounded to two decimal places. Always stored.
    Percent,
    /// Stored as text, such as `10s`.
    Duration,
    /// The same, also if it is 0. It always needs a unit, because no client of Consul sends it as nanoseconds.
    KeptDuration,
    /// Like [`FieldType::Duration`], but it may be negative, which turns the timeout off.
    Timeout,
    /// A duration, stored as a number.
    Nanoseconds,
    /// Any value. It is not interpreted.
    Any,
    /// An object that is not interpreted.
    Opaque,
    /// The same, but Consul has these types for some of its fields.
    OpaqueWith(ObjectSchema),
    Object(ObjectSchema),
    /// Always stored, also if it is missing.
    FixedObject(ObjectSchema),
    ObjectList(ObjectSchema),
    /// A map from names to objects.
    ObjectMap(ObjectSchema),
    /// A field for a feature that is not supported, named here for the error message. It must be
    /// empty.
    Unsupported(&'static str),
    /// Like [`FieldType::Unsupported`], but it may also be `default`.
    OnlyDefault(&'static str),
    /// Accepted, but not stored.
    Ignored,
}

/// The fields that any record of Consul may have.
const SHARED: ObjectSchema = &[
    ("Namespace", FieldType::OnlyDefault("namespaces")),
    ("Partition", FieldType::OnlyDefault("partitions")),
    ("CreateIndex", FieldType::Ignored),
    ("ModifyIndex", FieldType::Ignored),
    ("Hash", FieldType::Ignored),
];

/// Normalizes a configuration entry or a record of access control.
pub fn normalize(
    record: &Map<String, Value>,
    schema: ObjectSchema,
) -> Result<Map<String, Value>, FieldError> {
    RecordFields::of_object(record, Converted).normalize(schema)
}

impl RecordFields<'_> {
    /// Returns the stored form of a record.
    pub fn normalize(mut self, schema: ObjectSchema) -> Result<Map<String, Value>, FieldError> {
        if let Some(name) = self.repeated.filter(|_| self.format == Converted) {
            return Err(FieldError::new("set twice, in two spellings").in_field(name));
        }
        let mut record = Map::new();
        let shared = if self.format == Converted { SHARED } else { &[] };
        for (name, field_type) in schema.iter().chain(shared) {
            let value = self.take(&normalized(name), |value| field_type.normalize(value))?;
            record.extend(value.map(|value| ((*name).to_owned(), value)));
        }
        if self.format != Converted {
            return self.finish(&[]).map(|()| record);
        }
        let unknown = self.unknown();
        let Some(unknown) = unknown.first() else { return Ok(record) };
        let accepted = schema.iter().filter(|(_, it)| !matches!(it, FieldType::Ignored));
        let names: Vec<_> = accepted.map(|(name, _)| *name).collect();
        let reason = format!("unknown field, expected one of {}", names.join(", "));
        Err(FieldError::new(reason).in_field(unknown))
    }
}

impl FieldType {
    /// Returns a value as it is stored; `None` if it is omitted.
    fn normalize(self, value: JsonField<'_>) -> Result<Option<Value>, FieldError> {
        Ok(match self {
            FieldType::Name => filled(value.text(limits::NAME_LEN_MAX)?),
            FieldType::Text | FieldType::Time => filled(Text::from_json(value)?),
            FieldType::TextOr(default) => {
                filled(Text::from_json(value)?).or_else(|| Some(default.into()))
            }
            FieldType::TextList => filled(Vec::<Text>::from_json(value)?),
            FieldType::TextMap => filled(StrMap::from_json(value)?),
            FieldType::TextLists => filled(BTreeMap::<Text, Vec<Text>>::from_json(value)?),
            FieldType::Flag => filled(bool::from_json(value)?),
            FieldType::FixedFlag => Some(bool::from_json(value)?.into()),
            FieldType::SmallNumber => filled(u16::from_json(value)?),
            FieldType::SmallNumberList => filled(Vec::<u16>::from_json(value)?),
            FieldType::Percent => Some(percent(value)?),
            FieldType::Duration => {
                let time = Duration::from_json(value)?;
                (!time.is_zero()).then(|| duration::format(time).into())
            }
            FieldType::Timeout => match negative_duration(value.json) {
                Some(time) => Some(format!("-{}", duration::format(time)).into()),
                None => FieldType::Duration.normalize(value)?,
            },
            FieldType::Nanoseconds => {
                let nanos = Duration::from_json(value)?.as_nanos();
                filled(u64::try_from(nanos).unwrap_or(u64::MAX))
            }
            FieldType::FixedObject(schema) => Some(record(value, schema)?.into()),
            FieldType::ObjectList(schema) => filled(value.list(|item| record(item, schema))?),
            FieldType::ObjectMap(schema) => filled(value.map(|item| record(item, schema))?),
            FieldType::OnlyDefault(_) if value.json == "default" => None,
            FieldType::OnlyDefault(what) | FieldType::Unsupported(what) => {
                if !value.json.is_null() && value.json != "" {
                    return Err(FieldError::new(format!("{what} are not supported")));
                }
                None
            }
            FieldType::Ignored => None,
            _ if value.json.is_null() => None,
            FieldType::KeptTextList | FieldType::KeptDuration if value.json == "" => None,
            FieldType::KeptTextList => Some(json!(Vec::<Text>::from_json(value)?)),
            FieldType::KeptDuration if value.json.is_number() && value.json != 0 => {
                return Err(value.missing_unit());
            }
            FieldType::KeptDuration => Some(duration::format(Duration::from_json(value)?).into()),
            FieldType::Bool => Some(bool::from_json(value)?.into()),
            FieldType::Number => Some(u64::from_json(value)?.into()),
            FieldType::Any => limits::check_opaque(value.json).map(|()| Some(value.any()))?,
            FieldType::Opaque | FieldType::OpaqueWith(_) => {
                limits::check_opaque(value.json)?;
                Some(json!(value.map(|item| Ok(item.any()))?))
            }
            FieldType::Object(schema) => Some(record(value, schema)?.into()),
        })
    }
}

fn record(value: JsonField<'_>, schema: ObjectSchema) -> Result<Map<String, Value>, FieldError> {
    RecordFields::from_json(value)?.normalize(schema)
}

fn percent(value: JsonField<'_>) -> Result<Value, FieldError> {
    let number = match value.json {
        Value::Null => Some(0.0),
        Value::String(text) => text.parse().ok(),
        other => other.as_f64(),
    };
    let number = number.filter(|number| (0.0..=100.0).contains(number));
    let hundredths = number.ok_or_else(|| value.mismatch("a number from 0 to 100"))? * 100.0;
    Ok(match hundredths.round() as u32 {
        whole if whole % 100 == 0 => (whole / 100).into(),
        hundredths => (f64::from(hundredths) / 100.0).into(),
    })
}

/// Returns a value as JSON, unless it is the zero value of its type.
fn filled<T: Serialize + Default + PartialEq>(value: T) -> Option<Value> {
    (value != T::default()).then(|| json!(value))
}
