//! Tells mistakes from names of later versions, where unknown names are accepted.
//!
//! A client of a later Consul sends fields that this version does not know, and must keep working. But a
//! request with `Tag` instead of `Tags`, or with `Failover` one level too high, would be stored
//! with another meaning than its author wants. So an unknown name is rejected if it resembles a name of
//! its object, or if it is known from another place and has a value.

use serde_json::Value;

use super::FieldError;

/// Shorter names resemble too many others.
const SIMILAR_LEN_MIN: usize = 3;

/// The fields of registrations in the catalog, at any level.
pub(super) const CATALOG_FIELDS: &[&str] = &[
    "address",
    "body",
    "check",
    "checkid",
    "checks",
    "config",
    "connect",
    "datacenter",
    "dc",
    "definition",
    "destinationname",
    "destinationserviceid",
    "destinationservicename",
    "destinationtype",
    "enabletagoverride",
    "expose",
    "header",
    "http",
    "id",
    "interval",
    "kind",
    "listenerport",
    "localbindaddress",
    "localbindport",
    "localpathport",
    "localserviceaddress",
    "localserviceport",
    "meshgateway",
    "meta",
    "method",
    "mode",
    "native",
    "node",
    "nodemeta",
    "notes",
    "output",
    "passing",
    "paths",
    "port",
    "protocol",
    "proxy",
    "service",
    "serviceaddress",
    "serviceid",
    "servicemeta",
    "servicename",
    "serviceport",
    "servicetags",
    "skipnodeupdate",
    "status",
    "taggedaddresses",
    "tags",
    "tcp",
    "timeout",
    "ttl",
    "upstreams",
    "verb",
    "warning",
    "weights",
];

/// Returns a name in lower case and without underscores, so that all spellings are equal.
pub fn normalized(name: &str) -> String {
    name.chars().filter(|c| *c != '_').flat_map(char::to_lowercase).collect()
}

/// Tells whether two [`normalized`] names differ at most in one letter, or in the order of two.
pub fn resembles(name: &str, known: &str) -> bool {
    let may_differ = known.len() >= SIMILAR_LEN_MIN && name.len().abs_diff(known.len()) <= 1;
    name == known || (may_differ && strsim::osa_distance(name, known) == 1)
}

/// Rejects an unknown field that is a mistake. `own` has the [`normalized`] names of its object, and
/// `misplaced` those that belong elsewhere.
pub fn check_unknown<'a>(
    written: &str,
    value: &Value,
    own: impl IntoIterator<Item = &'a str>,
    misplaced: &[&str],
) -> Result<(), FieldError> {
    let name = normalized(written);
    let advice = match own.into_iter().find(|known| resembles(&name, known)) {
        Some(known) if !value.is_null() => format!("did you mean {known:?}?"),
        _ if misplaced.contains(&name.as_str()) && !is_empty(value) => {
            "it has no effect in this place; move or remove it".to_owned()
        }
        _ => return Ok(()),
    };
    Err(FieldError::new(format!("json: unknown field {written:?}: {advice}")))
}

/// Clients in Go send the zero value for fields that were not set.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn error(written: &str, value: &Value) -> Option<String> {
        let checked = check_unknown(written, value, ["id", "tags"], &["failover"]);
        checked.err().map(|error| error.to_string())
    }

    #[test]
    fn misspelled_name_is_rejected_with_the_right_one() {
        for written in ["Tag", "Tgas", "tag_s1", "Tabs"] {
            let expected = format!("json: unknown field {written:?}: did you mean \"tags\"?");
            assert_eq!(error(written, &json!([])), Some(expected));
        }
    }

    #[test]
    fn misplaced_name_is_rejected_if_it_has_a_value() {
        assert!(error("Failover", &json!({ "NearestN": 3 })).is_some());
        assert_eq!(error("Failover", &json!({ "NearestN": 0, "Datacenters": null })), None);
    }

    #[test]
    fn other_names_are_accepted() {
        assert_eq!([error("Locality", &json!("a")), error("IP", &json!("a"))], [None, None]);
        assert_eq!(error("Tag", &Value::Null), None);
    }
}
