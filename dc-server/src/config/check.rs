//! Looks up the keys of a configuration text, and converts each one to a typed setting, a warning
//! or an error.

use std::collections::BTreeMap;

use cli::config_text::ParsedSource;
use primitives::duration;
use serde_json::{Map, Value};

use super::{
    error::ConfigError,
    keys::{self, ConfigKey, KeySupport, ValueKind},
    settings::{Setting, SettingValue},
};

#[derive(Debug, Default)]
pub(super) struct CheckedKeys {
    pub(super) settings: Vec<Setting>,
    pub(super) warnings: Vec<String>,
    pub(super) errors: Vec<ConfigError>,
}

pub(super) fn content(content: &ParsedSource) -> CheckedKeys {
    let mut check = KeyChecker { source: content, checked: CheckedKeys::default() };
    if let Value::Object(items) = &content.value {
        check.block("", items);
    }
    check.checked
}

/// Checks a single value from another source, such as a flag.
pub(super) fn value(key: &'static ConfigKey, value: &Value, location: &str) -> CheckedKeys {
    let source = ParsedSource { name: location.to_owned(), ..ParsedSource::default() };
    let mut check = KeyChecker { source: &source, checked: CheckedKeys::default() };
    check.leaf(key, key.path, value);
    check.checked
}

struct KeyChecker<'a> {
    source: &'a ParsedSource,
    checked: CheckedKeys,
}

impl KeyChecker<'_> {
    fn block(&mut self, block: &str, items: &Map<String, Value>) {
        for (name, value) in items {
            let path = if block.is_empty() { name.clone() } else { format!("{block}.{name}") };
            match keys::find(&path) {
                None => self.checked.errors.push(ConfigError::UnknownKey {
                    location: self.source.location(&path),
                    key: path.clone(),
                    nearest: keys::nearest(&path),
                }),
                Some(key) if key.kind == ValueKind::Block => self.nested(key, &path, value),
                Some(key) => self.leaf(key, &path, value),
            }
        }
    }

    fn nested(&mut self, key: &'static ConfigKey, path: &str, value: &Value) {
        match value {
            Value::Object(items) => self.block(path, items),
            Value::Array(blocks) if blocks.iter().all(Value::is_object) => {
                for block in blocks {
                    self.nested(key, path, block);
                }
            }
            Value::Null => self.warn(key, path),
            other => self.add_bad_value(key, path, key.kind.expected().to_owned(), other),
        }
    }

    fn leaf(&mut self, key: &'static ConfigKey, path: &str, value: &Value) {
        self.warn(key, path);
        if value.is_null() {
            return;
        }
        let target = key.target();
        let alias = Some(key.path).filter(|path| *path != target.path);
        match parse_value(key.kind, value) {
            Ok(value) => {
                let location = self.source.location(path);
                let block_locations = match &value {
                    SettingValue::Raw(blocks) => self.source.block_locations(path, blocks),
                    _ => Vec::new(),
                };
                let setting = Setting { key: target, alias, value, location, block_locations };
                self.checked.settings.push(setting);
            }
            Err(expected) => self.add_bad_value(key, path, expected, value),
        }
    }

    fn warn(&mut self, key: &'static ConfigKey, path: &str) {
        let location = self.source.location(path);
        let warning = match (key.support, key.target().support) {
            (KeySupport::Used, _) => return,
            (KeySupport::Ignored(reason), _) => format!("{path} is ignored: {reason}"),
            (KeySupport::Alias(target), KeySupport::Ignored(reason)) => {
                format!("{path} is deprecated: use {target}; it is ignored: {reason}")
            }
            (KeySupport::Alias(target), _) => format!("{path} is deprecated: use {target}"),
        };
        self.checked.warnings.push(format!("{location}: {warning}"));
    }

    fn add_bad_value(
        &mut self,
        key: &'static ConfigKey,
        path: &str,
        expected: String,
        value: &Value,
    ) {
        let found = if key.kind == ValueKind::Secret {
            "a value of another type".to_owned()
        } else {
            describe(value)
        };
        let location = self.source.location(path);
        self.checked.errors.push(ConfigError::BadValue {
            location,
            key: path.to_owned(),
            expected,
            found,
        });
    }
}

/// Converts a value to the type of its key, or returns the expected type.
fn parse_value(kind: ValueKind, value: &Value) -> Result<SettingValue, String> {
    let parsed = match (kind, value) {
        (ValueKind::Bool, Value::Bool(value)) => Some(SettingValue::Bool(*value)),
        (ValueKind::Integer, Value::Number(number)) => {
            to_integer(number).map(SettingValue::Integer)
        }
        (ValueKind::Port, Value::Number(number)) => to_integer(number)
            .filter(|port| *port <= i64::from(u16::MAX))
            .map(SettingValue::Integer),
        (ValueKind::Float, Value::Number(number)) => number.as_f64().map(SettingValue::Float),
        (ValueKind::Text | ValueKind::Secret, Value::String(text)) => {
            Some(SettingValue::Text(text.clone()))
        }
        (ValueKind::Time, Value::String(text)) => match duration::parse(text) {
            Ok(time) => Some(SettingValue::Time(time)),
            Err(error) => return Err(format!("{} ({error})", kind.expected())),
        },
        (ValueKind::TextList, Value::Array(values)) => {
            let values = values.iter().filter(|value| !value.is_null());
            let texts: Option<_> = values.map(|value| value.as_str().map(str::to_owned)).collect();
            texts.map(SettingValue::TextList)
        }
        (ValueKind::TextMap, value) => text_map(value).map(SettingValue::TextMap),
        (ValueKind::Raw, value) => Some(SettingValue::Raw(value.clone())),
        _ => None,
    };
    parsed.ok_or_else(|| kind.expected().to_owned())
}

/// Truncates fractions, as Consul does.
fn to_integer(number: &serde_json::Number) -> Option<i64> {
    number.as_i64().or_else(|| number.as_f64().filter(|n| n.abs() < 9e15).map(|n| n as i64))
}

fn text_map(value: &Value) -> Option<BTreeMap<String, String>> {
    let mut map = BTreeMap::new();
    match value {
        Value::Object(items) => {
            for (name, value) in items {
                // As in Go, null is an empty string.
                let value = if value.is_null() { "" } else { value.as_str()? };
                map.insert(name.clone(), value.to_owned());
            }
        }
        Value::Array(blocks) => {
            for block in blocks {
                map.extend(text_map(Some(block).filter(|block| block.is_object())?)?);
            }
        }
        _ => return None,
    }
    Some(map)
}

/// Describes a value for error messages.
fn describe(value: &Value) -> String {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::String(text) => format!("the string {text:?}"),
        Value::Array(_) => "a list".to_owned(),
        Value::Object(_) => "a block".to_owned(),
    }
}
