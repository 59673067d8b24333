//! Decodes JSON bodies as leniently as Go: only the first value counts, and the case of field names does not
//! matter. Unlike Go, rejects text that is not UTF-8, because different names would become the same.

use api::json_record::{
    ignored::{IgnoredFields, Place},
    spelling::normalized,
};
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::{Deserializer, Value};

use super::error::RequestError;

/// Editors on Windows write this mark at the beginning of a file.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Returns the text of the first value.
pub(super) fn first_value(body: &[u8]) -> Result<&str, RequestError> {
    let text = str::from_utf8(body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body))
        .map_err(|error| decode_error(format!("{error}: send the body as UTF-8")))?;
    let mut values = Deserializer::from_str(text);
    match IgnoredAny::deserialize(&mut values) {
        Ok(IgnoredAny) => Ok(&text[..values.into_iter::<IgnoredAny>().byte_offset()]),
        Err(_) if text.trim_ascii().is_empty() => Err(decode_error("EOF")),
        Err(error) => Err(decode_error(error)),
    }
}

pub(super) fn value(body: &[u8]) -> Result<Value, RequestError> {
    serde_json::from_str(first_value(body)?).map_err(decode_error)
}

/// Decodes an object, or a list of objects, whose type accepts field names in lower case. Null counts as missing.
/// `names` has its fields at all levels. Other fields are added to `ignored`.
pub(super) fn decode<T: DeserializeOwned>(
    body: &[u8],
    names: &[&str],
    ignored: &IgnoredFields,
) -> Result<T, RequestError> {
    let value = value(body)?;
    find_ignored(&value, names, ignored);
    serde_json::from_value(with_lowercase_names(value)).map_err(decode_error)
}

/// Adds the fields whose [`normalized`] names are not among `names` to `ignored`.
pub(super) fn find_ignored(value: &Value, names: &[&str], ignored: &IgnoredFields) {
    match value {
        Value::Object(object) => {
            // `Note` beside `Node` is no misspelling.
            let present: Vec<String> = object.keys().map(|name| normalized(name)).collect();
            let absent = names.iter().filter(|name| !present.iter().any(|it| it == *name));
            let absent: Vec<&str> = absent.copied().collect();
            for (written, inner) in object {
                if names.contains(&normalized(written).as_str()) {
                    find_ignored(inner, names, ignored);
                } else {
                    ignored.add(Place::Body, written, inner, absent.iter().copied());
                }
            }
        }
        Value::Array(items) => items.iter().for_each(|item| find_ignored(item, names, ignored)),
        _ => {}
    }
}

fn with_lowercase_names(value: Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (normalized(&name), with_lowercase_names(value)))
            .collect(),
        Value::Array(values) => values.into_iter().map(with_lowercase_names).collect(),
        other => other,
    }
}

pub(super) fn decode_error(error: impl std::fmt::Display) -> RequestError {
    RequestError::bad_request(format!("Request decode failed: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_value_counts() {
        for (body, expected) in [
            (&b"{\"a\": 1}"[..], "{\"a\": 1}"),
            (b"{\"a\": 1} trailing", "{\"a\": 1}"),
            (b"{} {}", "{}"),
            (b"\xef\xbb\xbf{}", "{}"),
        ] {
            assert_eq!(first_value(body).unwrap(), expected);
        }
        for body in [&b""[..], b" \n"] {
            assert_eq!(first_value(body).unwrap_err().text, "Request decode failed: EOF");
        }
        assert!(first_value(b"{\"a\"").is_err());
    }

    #[test]
    fn text_that_is_not_utf8_is_rejected() {
        let error = first_value(b"{\"Name\": \"K\xf6ln\"}").unwrap_err();
        assert!(error.text.ends_with("send the body as UTF-8"), "{}", error.text);
    }

    #[test]
    fn case_and_null_do_not_matter() {
        #[derive(Deserialize)]
        struct Body {
            name: String,
            #[serde(default)]
            size: u8,
        }
        let body: Body = decode(
            br#"{"NAME": "Web", "Size": null}"#,
            &["name", "size"],
            &IgnoredFields::default(),
        )
        .unwrap();
        assert_eq!((body.name.as_str(), body.size), ("Web", 0));
    }
}
