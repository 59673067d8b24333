//! Parses definitions with field names in any spelling.

use serde::de::Error as _;
use serde_json::{Map, Value, json};

use super::{QueryFields, QueryTargetFields};
use crate::json_record::spelling::{check_unknown, normalized};

/// Names that a definition does not have, but that would change its answer: parameters of lookups, and
/// features of Consul that are not supported.
const WITHOUT_EFFECT: [&str; 6] =
    ["dc", "filter", "meta", "passing", "passingonly", "samenessgroup"];

/// Parses a definition. `null` values are ignored, and so are unknown fields that are not mistakes.
pub(super) fn parse(text: &str) -> Result<QueryFields, serde_json::Error> {
    let value: Value = serde_json::from_str(text)?;
    let example = example();
    let names = field_names(&example);
    let misplaced: Vec<&str> = names.iter().map(String::as_str).chain(WITHOUT_EFFECT).collect();
    let named = normalize("a prepared query", value, &example, &misplaced);
    serde_json::from_value(named.map_err(serde_json::Error::custom)?)
}

/// Returns a definition that contains all field names.
fn example() -> Value {
    let mut fields = QueryFields::default();
    let any = || "any".to_owned();
    let target = QueryTargetFields { peer: any(), service: any(), datacenter: any() };
    fields.service.failover.targets = Some(vec![target]);
    let mut example = json!(fields);
    example["ID"] = json!("");
    example
}

/// Returns the normalized names at all levels.
fn field_names(value: &Value) -> Vec<String> {
    match value {
        Value::Object(fields) => {
            let own = fields.keys().map(|name| normalized(name));
            own.chain(fields.values().flat_map(field_names)).collect()
        }
        Value::Array(items) => items.iter().flat_map(field_names).collect(),
        _ => Vec::new(),
    }
}

/// Corrects the spelling of the field names. Arrays in place of objects are rejected; serde would read
/// them by position.
fn normalize(
    what: &str,
    value: Value,
    example: &Value,
    misplaced: &[&str],
) -> Result<Value, String> {
    match (example, value) {
        (Value::Object(known), Value::Object(object)) => {
            let own: Vec<String> = known.keys().map(|name| normalized(name)).collect();
            let mut found = Map::new();
            for (written, value) in object.into_iter().filter(|(_, value)| !value.is_null()) {
                let name = normalized(&written);
                match own.iter().zip(known).find(|(own_name, _)| **own_name == name) {
                    Some((_, (field, example))) => {
                        found.insert(field.clone(), normalize(field, value, example, misplaced)?);
                    }
                    None => {
                        check_unknown(&written, &value, own.iter().map(String::as_str), misplaced)
                            .map_err(|error| error.to_string())?;
                    }
                }
            }
            Ok(Value::Object(found))
        }
        (Value::Object(_), _) => Err(format!("{what} is an object")),
        (Value::Array(known), Value::Array(items)) => {
            items.into_iter().map(|item| normalize(what, item, &known[0], misplaced)).collect()
        }
        (Value::Array(_), _) => Err(format!("{what} is a list of objects")),
        (_, value) => Ok(value),
    }
}
