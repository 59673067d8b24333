//! Decodes Consul's JSON into structs without rejecting anything. Agents store settings such as `Proxy.Config`
//! unchecked, and one wrong value must not cost a proxy all its other settings.
//!
//! | type of the field | accepts | anything else, also a missing field |
//! | --- | --- | --- |
//! | `String` | a string | empty |
//! | `u16`, `u64` | a whole number in its range, also as `"5"` or `5.0` | 0 |
//! | `bool` | `true` | `false` |
//! | `Vec` | a list | empty |
//! | struct, map | an object, or the list of one object that a block of HCL becomes | like `{}` |
//! | `Option` | whatever is not `null` or `""` | `None` |
//!
//! The field `max_failures` also reads `MaxFailures`: letter case and underscores are ignored. A field with
//! `#[serde(rename = ".NAME")]` reads the enclosing object. It replaces `flatten`, which would bypass these rules.

use std::time::Duration;

use api::{config_entry::effects, gateway_mode::GatewayMode};
use serde::{
    Deserialize, Deserializer,
    de::{
        DeserializeOwned, IntoDeserializer, Visitor,
        value::{MapDeserializer, SeqDeserializer},
    },
};
use serde_json::{Error, Value};
use tracing::error;

/// Longest timeout in a registration.
const TIMEOUT_MAX: Duration = Duration::from_hours(24 * 365);

/// Decodes a struct whose fields have the types above, or are a `Value`.
pub(crate) fn decode<T: DeserializeOwned + Default>(value: &Value) -> T {
    T::deserialize(Tolerant(value))
        .inspect_err(|error| error!(%error, "settings ignored: a field has an unsupported type"))
        .unwrap_or_default()
}

/// Returns a field of an object in any spelling; `null` if it is missing.
pub fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
    }
    let found = entries(object).find(|(key, _)| letters(key).eq(letters(name)));
    found.map_or(&Value::Null, |(_, value)| value)
}

/// Tells whether a setting replaces those of less specific places.
pub(crate) fn is_set(value: &Value) -> bool {
    !value.is_null() && value != ""
}

/// Returns a whole number that is not negative; 0 for any other value.
pub(crate) fn number(value: &Value) -> u64 {
    effects::whole_number(value).and_then(|number| number.try_into().ok()).unwrap_or_default()
}

/// Converts a timeout; `None` for 0, which stands for the default.
pub(crate) fn milliseconds(count: u64) -> Option<Duration> {
    (count > 0).then(|| Duration::from_millis(count).min(TIMEOUT_MAX))
}

/// Decodes the object `MeshGateway`; `None` if it has no valid `Mode`.
pub(crate) fn gateway_mode<'de, D: Deserializer<'de>>(
    object: D,
) -> Result<Option<GatewayMode>, D::Error> {
    #[derive(Deserialize)]
    struct MeshGateway {
        mode: String,
    }
    Ok(GatewayMode::from_name(&MeshGateway::deserialize(object)?.mode))
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.get(0).unwrap_or(object).as_object().into_iter().flatten()
}

struct Tolerant<'a>(&'a Value);

/// The items of a list, or the fields of a struct.
type Sequence<'a> = SeqDeserializer<std::vec::IntoIter<Tolerant<'a>>, Error>;

impl<'a> Tolerant<'a> {
    fn items(self) -> Sequence<'a> {
        let items = self.0.as_array().into_iter().flatten().map(Tolerant);
        SeqDeserializer::new(Vec::from_iter(items).into_iter())
    }

    /// Returns a value for each field of a struct, in the order of its declaration.
    fn fields(self, names: &[&str]) -> Sequence<'a> {
        let value = |name: &&str| if name.starts_with('.') { self.0 } else { field(self.0, name) };
        SeqDeserializer::new(Vec::from_iter(names.iter().map(value).map(Tolerant)).into_iter())
    }
}

impl<'de> Deserializer<'de> for Tolerant<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_any(visitor)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(self.0.as_str().unwrap_or_default())
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_u16<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u16(number(self.0).try_into().unwrap_or_default())
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u64(number(self.0))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(*self.0 == true)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if is_set(self.0) { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.items())
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let entries = entries(self.0).map(|(key, value)| (key.as_str(), Tolerant(value)));
        visitor.visit_map(MapDeserializer::new(entries))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self.fields(names))
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u32 f32 f64 char bytes byte_buf unit unit_struct newtype_struct tuple
        tuple_struct enum identifier ignored_any
    }
}

impl<'de> IntoDeserializer<'de, Error> for Tolerant<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    struct Example {
        name: String,
        port: u16,
        is_on: bool,
        hosts: Vec<String>,
        ports: BTreeMap<String, u16>,
        limit: Option<u64>,
        inner: Inner,
        #[serde(rename = ".outer")]
        outer: Inner,
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    struct Inner {
        max_failures: u64,
    }

    #[test]
    fn a_value_of_another_type_only_loses_its_own_field() {
        for wrong in [json!(null), json!(-1), json!(1.5), json!([]), json!({}), json!(false)] {
            let object = json!({
                "name": wrong, "port": wrong, "is_on": wrong, "hosts": wrong, "ports": wrong,
                "inner": wrong, "limit": 7,
            });
            let expected = Example { limit: Some(7), ..Example::default() };
            assert_eq!(decode::<Example>(&object), expected, "{wrong}");
        }
    }

    #[test]
    fn a_wrong_item_does_not_remove_the_others() {
        let found: Example = decode(&json!({ "hosts": [1, "a"], "ports": { "a": [], "b": 2 } }));
        assert_eq!(found.hosts, ["", "a"]);
        assert_eq!(Vec::from_iter(found.ports.into_values()), [0, 2]);
    }

    #[test]
    fn numbers_may_be_strings_but_must_be_whole_and_in_range() {
        let port = |value: Value| decode::<Example>(&json!({ "port": value })).port;
        assert_eq!([json!(80), json!("80"), json!(80.0), json!("8e1")].map(port), [80; 4]);
        assert_eq!([json!(65616), json!("80.5"), json!("http"), json!(true)].map(port), [0; 4]);
    }

    #[test]
    fn names_may_have_any_spelling_and_objects_may_be_blocks() {
        let found: Example = decode(&json!({ "INNER": [{ "maxFailures": 1 }], "MaxFailures": 2 }));
        assert_eq!((found.inner.max_failures, found.outer.max_failures), (1, 2));
    }

    #[test]
    fn an_option_is_set_by_invalid_values_but_not_by_empty_ones() {
        let limit = |value: Value| decode::<Example>(&json!({ "limit": value })).limit;
        assert_eq!([json!(null), json!("")].map(limit), [None; 2]);
        assert_eq!([json!(0), json!("many")].map(limit), [Some(0); 2]);
    }
}
