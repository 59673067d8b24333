//! Parses definitions with field names in any spelling.

use serde::de::Error as _;
use serde_json::{Map, Value, json};

use super::{QueryFields, QueryTargetFields};
use crate::json_record::{
    ignored::{IgnoredFields, Place},
    spelling::normalized,
};

/// The settings without which a query would select more instances, fail over differently, or outlive its session: the
/// names that a client may mean them by, and their place in a definition. `None` stands for a feature that queries lack.
const GUARDED: [(&[&str], Option<&str>); 11] = [
    (&["failover"], Some("/Service/Failover")),
    (&["nearestn"], Some("/Service/Failover/NearestN")),
    (&["datacenters"], Some("/Service/Failover/Datacenters")),
    (&["targets"], Some("/Service/Failover/Targets")),
    (&["onlypassing", "passing", "passingonly"], Some("/Service/OnlyPassing")),
    (&["tags", "tag"], Some("/Service/Tags")),
    (&["nodemeta"], Some("/Service/NodeMeta")),
    (&["servicemeta", "meta"], Some("/Service/ServiceMeta")),
    (&["connect"], Some("/Service/Connect")),
    (&["session"], Some("/Session")),
    (&["filter", "samenessgroup"], None),
];

/// Parses a definition. `null` values are left out, and unknown fields are added to `ignored`.
pub(super) fn parse(text: &str, ignored: &IgnoredFields) -> Result<QueryFields, serde_json::Error> {
    let mut value: Value = serde_json::from_str(text)?;
    // Beside the name of the query, `Meta` is an annotation. Within `Service`, it is meant to select instances.
    let annotation = value.as_object_mut().and_then(|fields| fields.shift_remove("Meta"));
    let named = normalize("a prepared query", value, &example(), ignored)
        .map_err(serde_json::Error::custom)?;

    for (names, place) in GUARDED {
        let effective = place.and_then(|pointer| named.pointer(pointer)).unwrap_or(&Value::Null);
        ignored.guard(names, effective).map_err(serde_json::Error::custom)?;
    }
    ignored.add(Place::Body, "Meta", &annotation.unwrap_or_default(), []);
    serde_json::from_value(named)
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

/// Corrects the spelling of the field names. Arrays in place of objects are rejected; serde would read
/// them by position.
fn normalize(
    what: &str,
    value: Value,
    example: &Value,
    ignored: &IgnoredFields,
) -> Result<Value, String> {
    match (example, value) {
        (Value::Object(known), Value::Object(object)) => {
            let own: Vec<String> = known.keys().map(|name| normalized(name)).collect();
            let mut found = Map::new();
            for (written, value) in object.into_iter().filter(|(_, value)| !value.is_null()) {
                let name = normalized(&written);
                match own.iter().zip(known).find(|(own_name, _)| **own_name == name) {
                    Some((_, (field, example))) => {
                        found.insert(field.clone(), normalize(field, value, example, ignored)?);
                    }
                    None => {
                        ignored.add(Place::Body, &written, &value, known.keys().map(String::as_str))
                    }
                }
            }
            Ok(Value::Object(found))
        }
        (Value::Object(_), _) => Err(format!("{what} is an object")),
        (Value::Array(known), Value::Array(items)) => {
            items.into_iter().map(|item| normalize(what, item, &known[0], ignored)).collect()
        }
        (Value::Array(_), _) => Err(format!("{what} is a list of objects")),
        (_, value) => Ok(value),
    }
}
