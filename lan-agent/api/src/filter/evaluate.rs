//! Evaluates compiled filters on records, without copying them.

use std::{collections::BTreeMap, iter};

use serde_json::Value;

use crate::catalog::{CatalogService, CheckView, Field, FieldValue, NodeView, StrMap, Text};

use super::{
    program::{FieldMatcher, FieldTest},
    schema::{FilterFieldType, Subject},
};

/// A record that can be filtered. It returns the parts that its schema has.
pub trait FilterRecord {
    fn node(&self) -> Option<NodeView<'_>> {
        None
    }

    fn service(&self) -> Option<&CatalogService> {
        None
    }

    fn checks(&self) -> impl Iterator<Item = CheckView<'_>> {
        iter::empty()
    }

    fn identity(&self) -> Option<IdentityView<'_>> {
        None
    }
}

/// What an auth method has verified about a client, by name.
#[derive(Debug, Clone, Copy)]
pub struct IdentityView<'a> {
    pub values: &'a StrMap,
    pub lists: &'a BTreeMap<Text, Vec<Text>>,
}

impl<'a> IdentityView<'a> {
    pub(super) fn fields(self) -> [Field<'a>; 2] {
        [
            Field::new("value", FieldValue::Map(self.values)),
            Field::new("list", FieldValue::Lists(self.lists)),
        ]
    }
}

impl FilterRecord for NodeView<'_> {
    fn node(&self) -> Option<NodeView<'_>> {
        Some(*self)
    }
}

impl FilterRecord for CatalogService {
    fn service(&self) -> Option<&CatalogService> {
        Some(self)
    }
}

impl FilterRecord for CheckView<'_> {
    fn checks(&self) -> impl Iterator<Item = CheckView<'_>> {
        iter::once(*self)
    }
}

impl FieldTest {
    /// Returns whether a record passes.
    pub(super) fn matches(&self, record: &impl FilterRecord) -> bool {
        let service = record.service();
        let value = match self.subject {
            Subject::Node(at) => record.node().map(|node| node.fields()[at].value),
            Subject::Service(at) => service.map(|service| service.fields()[at].value),
            Subject::Identity(at) => record.identity().map(|identity| identity.fields()[at].value),
            Subject::Check(at) => {
                return record.checks().any(|it| self.matches_value(Some(it.fields()[at].value)));
            }
            Subject::Checks => return record.checks().next().is_none() != self.negated,
            Subject::Proxy("", field) => {
                let value = service.and_then(|service| service.proxy.value(field));
                return self.matches_json(value);
            }
            Subject::Proxy(list, field) => {
                let list = service.and_then(|service| service.proxy.value(list));
                let mut records = list.and_then(Value::as_array).into_iter().flatten();
                return records.any(|record| self.matches_json(record.pointer(field)));
            }
        };
        self.matches_value(value.and_then(|value| part(value, &self.parts)))
    }

    /// Missing fields of proxies have the zero value of their type, as in Go.
    fn matches_json(&self, value: Option<&Value>) -> bool {
        self.matches_value(Some(match self.field_type {
            FilterFieldType::Number => {
                FieldValue::Number(value.and_then(Value::as_u64).unwrap_or_default())
            }
            FilterFieldType::Flag => {
                FieldValue::Flag(value.and_then(Value::as_bool).unwrap_or_default())
            }
            FilterFieldType::Records => {
                let is_empty = value.and_then(Value::as_array).is_none_or(Vec::is_empty);
                return is_empty != self.negated;
            }
            FilterFieldType::Text | FilterFieldType::Texts | FilterFieldType::Map => {
                FieldValue::Text(value.and_then(Value::as_str).unwrap_or_default())
            }
        }))
    }

    /// A missing value only matches "is empty" and negated tests.
    fn matches_value(&self, value: Option<FieldValue<'_>>) -> bool {
        let passes = match value {
            Some(value) => self.test.passes(value),
            None => matches!(self.test, FieldMatcher::Empty),
        };
        passes != self.negated
    }
}

impl FieldMatcher {
    fn passes(&self, value: FieldValue<'_>) -> bool {
        match (self, value) {
            (FieldMatcher::Text(wanted), FieldValue::Text(text)) => text == wanted,
            (FieldMatcher::Number(wanted), FieldValue::Number(number)) => {
                i64::try_from(number) == Ok(*wanted)
            }
            (FieldMatcher::Flag(wanted), FieldValue::Flag(flag)) => flag == *wanted,
            (FieldMatcher::Contains(part), FieldValue::Text(text)) => text.contains(part.as_str()),
            (FieldMatcher::Contains(wanted), FieldValue::Texts(texts)) => {
                texts.iter().any(|text| **text == **wanted)
            }
            (FieldMatcher::Contains(key), FieldValue::Map(map)) => map.contains_key(key.as_str()),
            (FieldMatcher::Contains(key), FieldValue::Addresses(map)) => {
                map.contains_key(key.as_str())
            }
            (FieldMatcher::Contains(key), FieldValue::Lists(map)) => map.contains_key(key.as_str()),
            (FieldMatcher::Matches(pattern), FieldValue::Text(text)) => {
                pattern.matches(text) == Some(true)
            }
            (FieldMatcher::Empty, value) => value.is_empty(),
            // The compiler only creates tests of the right type.
            _ => false,
        }
    }
}

/// Returns the part of a value that these names refer to: a key of a map, or a field of an object.
fn part<'a>(value: FieldValue<'a>, names: &[String]) -> Option<FieldValue<'a>> {
    let Some(name) = names.first() else { return Some(value) };
    Some(match value {
        FieldValue::Map(map) => FieldValue::Text(map.get(name.as_str())?),
        FieldValue::Lists(lists) => FieldValue::Texts(lists.get(name.as_str())?),
        FieldValue::Addresses(all) => {
            let found = all.get(name.as_str())?;
            match names.last()?.as_str() {
                "Port" => FieldValue::Number(found.port.into()),
                _ => FieldValue::Text(&found.address),
            }
        }
        FieldValue::Weights(weights) => FieldValue::Number(match name.as_str() {
            "Passing" => weights.passing.into(),
            _ => weights.warning.into(),
        }),
        FieldValue::Native(native) => FieldValue::Flag(native),
        _ => return None,
    })
}
