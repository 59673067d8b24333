//! Limits of fields, far above real use. Only new records are checked: stored ones always open.
//!
//! Other texts, lists and maps are only limited by the size of their request. A further limit would reject what
//! released versions accept, which `make compare` reports.

use serde_json::Value;

use super::FieldError;

/// Names, which become parts of certificates, URLs and regular expressions.
pub const NAME_LEN_MAX: usize = 512;

/// What identifies a node, an instance or a check. Answers repeat it, and no URL can name a longer one.
pub const ID_LEN_MAX: usize = 64 * 1024;

/// Objects in a list, such as checks. A server applies all of them before the next write.
pub const RECORDS_MAX: usize = 10_000;

/// Levels of a value that is not interpreted. Answers add further ones, and parsers stop at 128.
pub const DEPTH_MAX: usize = 100;

pub(super) fn check_len(text: &str, len_max: usize) -> Result<(), FieldError> {
    if text.len() > len_max {
        return Err(FieldError::new(format!("longer than {len_max} bytes")));
    }
    Ok(())
}

pub(crate) fn check_count(count: usize, count_max: usize) -> Result<(), FieldError> {
    if count > count_max {
        return Err(FieldError::new(format!("more than {count_max} items")));
    }
    Ok(())
}

/// Checks a value that is not interpreted.
pub(super) fn check_opaque(value: &Value) -> Result<(), FieldError> {
    let mut pending = vec![(value, 0)];
    while let Some((value, depth)) = pending.pop() {
        match value {
            Value::Array(_) | Value::Object(_) if depth == DEPTH_MAX => {
                return Err(FieldError::new(format!("more than {DEPTH_MAX} levels")));
            }
            Value::Array(items) => pending.extend(items.iter().map(|item| (item, depth + 1))),
            Value::Object(fields) => pending.extend(fields.values().map(|it| (it, depth + 1))),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Map, json};

    use super::*;
    use crate::{
        acl_record::fields,
        config_entry::KINDS,
        definition::PROXY,
        json_record::{FieldType, ObjectSchema, normalize},
    };

    /// Returns values of a field that exceed one of its limits by `excess`.
    fn large_values(field_type: FieldType, excess: usize) -> Vec<Value> {
        let text = |len: usize| json!("a".repeat(len + excess));
        let nested = (0..DEPTH_MAX + excess).fold(json!(1), |inner, _| json!({ "a": inner }));
        match field_type {
            FieldType::Name => vec![text(NAME_LEN_MAX)],
            FieldType::Any | FieldType::Opaque | FieldType::OpaqueWith(_) => vec![nested],
            FieldType::Object(schema) | FieldType::FixedObject(schema) => {
                large_records(schema, excess)
            }
            FieldType::ObjectList(schema) => {
                let items = large_records(schema, excess).into_iter().map(|item| json!([item]));
                items.chain([json!(vec![json!({}); RECORDS_MAX + excess])]).collect()
            }
            FieldType::ObjectMap(schema) => {
                large_records(schema, excess).into_iter().map(|item| json!({ "a": item })).collect()
            }
            FieldType::Text
            | FieldType::TextOr(_)
            | FieldType::Time
            | FieldType::TextList
            | FieldType::KeptTextList
            | FieldType::TextMap
            | FieldType::TextLists
            | FieldType::SmallNumberList
            | FieldType::Bool
            | FieldType::Flag
            | FieldType::FixedFlag
            | FieldType::Number
            | FieldType::SmallNumber
            | FieldType::Percent
            | FieldType::Duration
            | FieldType::KeptDuration
            | FieldType::Timeout
            | FieldType::Nanoseconds
            | FieldType::Unsupported(_)
            | FieldType::OnlyDefault(_)
            | FieldType::Ignored => Vec::new(),
        }
    }

    fn large_records(schema: ObjectSchema, excess: usize) -> Vec<Value> {
        let with_field = |(name, field_type): &'static (&str, FieldType)| {
            large_values(*field_type, excess).into_iter().map(|value| json!({ *name: value }))
        };
        schema.iter().flat_map(with_field).collect()
    }

    #[test]
    fn every_field_accepts_its_limit_and_nothing_beyond() {
        let acl = [
            fields::TOKEN,
            fields::POLICY,
            fields::ROLE,
            fields::AUTH_METHOD,
            fields::BINDING_RULE,
        ];
        for schema in KINDS.map(|(_, schema)| schema).into_iter().chain(acl).chain([PROXY]) {
            let read =
                |record: &Value| normalize(record.as_object().unwrap_or(&Map::new()), schema);
            for record in large_records(schema, 0) {
                read(&record).map(drop).unwrap();
            }
            for record in large_records(schema, 1) {
                let error = read(&record).map(drop).unwrap_err().to_string();
                assert!(
                    error.contains(": longer than") || error.contains(": more than"),
                    "{error}"
                );
            }
        }
    }
}
