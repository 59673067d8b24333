//! Parses definitions with case-insensitive field names, as Go's decoder does.

use serde::de::Error as _;
use serde_json::{Map, Value, json};

use super::{QueryFields, QueryTargetFields};

/// Parses a definition. Unknown fields and `null` values are ignored.
pub(super) fn parse(text: &str) -> Result<QueryFields, serde_json::Error> {
    let value: Value = serde_json::from_str(text)?;
    let named = normalize("a prepared query", value, &example());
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

/// Corrects the case of the field names. Arrays in place of objects are rejected; serde would read
/// them by position.
fn normalize(what: &str, value: Value, example: &Value) -> Result<Value, String> {
    match (example, value) {
        (Value::Object(known), Value::Object(object)) => {
            let mut found = Map::new();
            for (name, value) in object.into_iter().filter(|(_, value)| !value.is_null()) {
                let known = known.iter().find(|(known, _)| known.eq_ignore_ascii_case(&name));
                if let Some((known, example)) = known {
                    found.insert(known.clone(), normalize(known, value, example)?);
                }
            }
            Ok(Value::Object(found))
        }
        (Value::Object(_), _) => Err(format!("{what} is an object")),
        (Value::Array(known), Value::Array(items)) => {
            items.into_iter().map(|item| normalize(what, item, &known[0])).collect()
        }
        (Value::Array(_), _) => Err(format!("{what} is a list of objects")),
        (_, value) => Ok(value),
    }
}
