//! Typed settings, and how the layers are merged.
//!
//! A later layer overrides an earlier one. Lists are concatenated and objects of strings are
//! merged by key, as in Consul.

use std::{collections::BTreeMap, fmt, path::PathBuf, time::Duration};

use primitives::duration;
use serde_json::{Value, json};

use super::{
    error::ConfigError,
    host::HostAddress,
    keys::{ChangeEffect, ConfigKey, KeySupport, Templates, ValueKind},
    sockaddr,
};
use crate::auto_join::JoinSource;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum SettingValue {
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    Time(Duration),
    TextList(Vec<String>),
    TextMap(BTreeMap<String, String>),
    Raw(Value),
}

impl SettingValue {
    /// Returns the value as it would be written in a file.
    pub(super) fn to_json(&self) -> Value {
        match self {
            SettingValue::Bool(value) => json!(value),
            SettingValue::Integer(value) => json!(value),
            SettingValue::Float(value) => json!(value),
            SettingValue::Text(value) => json!(value),
            SettingValue::Time(value) => json!(duration::format(*value)),
            SettingValue::TextList(value) => json!(value),
            SettingValue::TextMap(value) => json!(value),
            SettingValue::Raw(value) => value.clone(),
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Setting {
    pub(super) key: &'static ConfigKey,
    /// Old name that was used instead of the key's current name.
    pub(super) alias: Option<&'static str>,
    pub(super) value: SettingValue,
    /// File with line and column if known, or flag.
    pub(super) location: String,
    /// Where each block of a raw value is written. After a merge, the blocks come from several files.
    pub(super) block_locations: Vec<String>,
}

/// Settings of all layers so far, by path. `Debug` prints only the paths.
#[derive(Clone, Default, PartialEq)]
pub struct MergedSettings {
    by_path: BTreeMap<&'static str, Setting>,
    /// Location of keys that were set by an old name.
    aliases: BTreeMap<&'static str, String>,
}

impl MergedSettings {
    /// Adds a setting of a later layer.
    pub(super) fn merge(&mut self, setting: Setting) {
        if let Some(alias) = setting.alias {
            self.aliases.insert(alias, setting.location.clone());
        }
        match self.by_path.get_mut(setting.key.path) {
            Some(existing) => merge_setting(existing, setting),
            None => self.set(setting),
        }
    }

    /// Adds a setting, or replaces it as a whole.
    pub(super) fn set(&mut self, setting: Setting) {
        self.by_path.insert(setting.key.path, setting);
    }

    /// Evaluates the templates in addresses.
    pub(super) fn evaluate_templates(&mut self, host: &[HostAddress]) -> Vec<ConfigError> {
        let mut errors = Vec::new();
        for setting in
            self.by_path.values_mut().filter(|setting| setting.key.templates == Templates::Required)
        {
            if let Err((found, reason)) = evaluate(&mut setting.value, host) {
                errors.push(ConfigError::BadValue {
                    location: setting.location.clone(),
                    key: setting.key.path.to_owned(),
                    expected: format!("a template that yields an address ({reason})"),
                    found: format!("{found:?}"),
                });
            }
        }
        errors
    }

    pub(super) fn get(&self, path: &str) -> Option<&Setting> {
        self.by_path.get(path)
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &'static str> {
        self.by_path.keys().copied()
    }

    /// Returns the files and directories with certificates, keys and secrets.
    pub fn certificate_paths(&self) -> Vec<PathBuf> {
        let is_file = |key: &ConfigKey| {
            key.effect == ChangeEffect::AfterReloadOfCertificates && key.kind == ValueKind::Text
        };
        let path = |setting: &Setting| match &setting.value {
            SettingValue::Text(path) if is_file(setting.key) => Some(path.into()),
            _ => None,
        };
        self.by_path.values().filter_map(path).collect()
    }

    /// Returns where an old name was used, for old names that imply more than the new one.
    pub(super) fn alias_location(&self, alias: &str) -> Option<&str> {
        self.aliases.get(alias).map(String::as_str)
    }

    /// Returns the keys that have an effect and whose values differ, in alphabetical order.
    pub(super) fn changed_keys(&self, other: &Self) -> Vec<&'static ConfigKey> {
        let value = |settings: &Self, key: &ConfigKey| Some(settings.get(key.path)?.value.clone());
        let all: BTreeMap<_, _> = self.by_path.iter().chain(&other.by_path).collect();
        let keys = all.into_values().map(|setting| setting.key);
        let effective = keys.filter(|key| !matches!(key.support, KeySupport::Ignored(_)));
        effective.filter(|key| value(self, key) != value(other, key)).collect()
    }

    /// Replaces the selected settings by those of `new`.
    pub(super) fn replace(&mut self, new: &Self, selected: impl Fn(&ConfigKey) -> bool) {
        self.by_path.retain(|_, setting| !selected(setting.key));
        let replaced = new.by_path.iter().filter(|(_, setting)| selected(setting.key));
        self.by_path.extend(replaced.map(|(path, setting)| (*path, setting.clone())));
    }
}

impl fmt::Debug for MergedSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.paths()).finish()
    }
}

/// Evaluates templates. On errors, returns the text and the reason.
fn evaluate(value: &mut SettingValue, host: &[HostAddress]) -> Result<(), (String, String)> {
    let evaluate =
        |text: &String| sockaddr::evaluate(text, host).map_err(|reason| (text.clone(), reason));
    let is_template = |text: &String| text.contains("{{") && !JoinSource::is_source(text);
    match value {
        SettingValue::Text(text) if is_template(text) => {
            let result = evaluate(text)?;
            if result.trim().is_empty() {
                let reason = "no interface of this machine matches".to_owned();
                return Err((text.clone(), reason));
            }
            *text = result;
        }
        SettingValue::TextList(list) if list.iter().any(is_template) => {
            let mut results = Vec::new();
            for text in &*list {
                if is_template(text) {
                    // A template can yield several addresses, or none.
                    results.extend(evaluate(text)?.split_whitespace().map(str::to_owned));
                } else {
                    results.push(text.clone());
                }
            }
            *list = results;
        }
        SettingValue::TextMap(map) => {
            for text in map.values_mut() {
                *text = evaluate(text)?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn merge_setting(existing: &mut Setting, setting: Setting) {
    existing.location = setting.location;
    existing.block_locations.extend(setting.block_locations);
    match (&mut existing.value, setting.value) {
        (SettingValue::TextList(list), SettingValue::TextList(more)) => list.extend(more),
        (SettingValue::TextMap(map), SettingValue::TextMap(more)) => map.extend(more),
        (SettingValue::Raw(value), SettingValue::Raw(more)) => append_definitions(value, more),
        (value, new) => *value = new,
    }
}

/// Combines the definitions of several files in a list.
fn append_definitions(existing: &mut Value, more: Value) {
    let list = |definitions| match definitions {
        Value::Array(list) => list,
        single => vec![single],
    };
    *existing = [list(existing.take()), list(more)].concat().into();
}
