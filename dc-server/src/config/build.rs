//! Reads settings into typed options: applies defaults, checks values and converts types.
//!
//! The functions that read the options of a topic are next to them, in the modules of `agent`. They read all of their
//! settings, whatever the values of others are, so that a test finds paths that are not in the tables.
//!
//! Collects all errors, so that a single start reports all of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    path::PathBuf,
    time::Duration,
};

use topology::NodeRole;

use super::{
    agent::AgentConfig,
    error::ConfigError,
    host::HostInfo,
    keys::{self, DefaultValue},
    settings::{MergedSettings, SettingValue},
};

pub(super) struct BuiltConfig {
    /// Also exists despite errors, unless required settings are invalid.
    pub(super) agent: Option<AgentConfig>,
    pub(super) errors: Vec<ConfigError>,
    /// About settings that have no effect or were adjusted.
    pub(super) warnings: Vec<String>,
    /// Warnings about features that are configured, but will not work.
    pub(super) disabled: Vec<String>,
}

pub(super) fn agent(settings: &MergedSettings, host: &HostInfo, dev: bool) -> BuiltConfig {
    let mut build = ConfigBuilder::new(settings, host, dev);
    let agent = build.agent();
    let ConfigBuilder { errors, warnings, disabled, .. } = build;
    BuiltConfig { agent, errors, warnings, disabled }
}

pub(super) struct ConfigBuilder<'a> {
    pub(super) host: &'a HostInfo,
    pub(super) dev: bool,
    pub(super) role: NodeRole,
    pub(super) warnings: Vec<String>,
    /// Warnings about features that will not work.
    pub(super) disabled: Vec<String>,
    errors: Vec<ConfigError>,
    pub(super) settings: &'a MergedSettings,
    #[cfg(test)]
    pub(super) keys_read: std::cell::RefCell<BTreeSet<&'static str>>,
}

impl<'a> ConfigBuilder<'a> {
    pub(super) fn new(settings: &'a MergedSettings, host: &'a HostInfo, dev: bool) -> Self {
        let mut build = Self {
            host,
            dev,
            role: NodeRole::Client,
            warnings: Vec::new(),
            disabled: Vec::new(),
            errors: Vec::new(),
            settings,
            #[cfg(test)]
            keys_read: Default::default(),
        };
        if build.optional_bool("server").unwrap_or(dev) {
            build.role = NodeRole::Server;
        }
        build
    }

    /// Returns the value of a setting; `None` if it is not set. Ignores the default.
    pub(super) fn value(&self, path: &str) -> Option<&'a SettingValue> {
        assert!(keys::find(path).is_some(), "{path} must be in the tables of settings");
        #[cfg(test)]
        self.keys_read.borrow_mut().extend(keys::find(path).map(|key| key.path));
        self.settings.get(path).map(|setting| &setting.value)
    }

    fn default(path: &str) -> DefaultValue {
        keys::find(path).map_or(DefaultValue::Empty, |key| key.default)
    }

    pub(super) fn optional_bool(&self, path: &str) -> Option<bool> {
        match self.value(path)? {
            SettingValue::Bool(value) => Some(*value),
            _ => None,
        }
    }

    pub(super) fn bool(&self, path: &str) -> bool {
        self.optional_bool(path).unwrap_or(Self::default(path) == DefaultValue::True)
    }

    pub(super) fn integer(&self, path: &str) -> i64 {
        match (self.value(path), Self::default(path)) {
            (Some(SettingValue::Integer(value)), _) => *value,
            (_, DefaultValue::Integer(value)) => value,
            _ => 0,
        }
    }

    /// Returns a number that cannot be negative.
    pub(super) fn count<T: TryFrom<i64> + Default>(&mut self, path: &str) -> T {
        let number = self.integer(path);
        T::try_from(number).unwrap_or_else(|_| {
            self.add_rule_violation(format!(
                "{path} cannot be {number}. Must be greater than or equal to zero"
            ));
            T::default()
        })
    }

    /// Returns a number of bytes or entries; `None` if it is 0 or not set.
    pub(super) fn positive_count(&mut self, path: &str) -> Option<u64> {
        Some(self.count(path)).filter(|count| *count > 0)
    }

    /// Returns a port; `None` if it is disabled.
    pub(super) fn port(&self, path: &str) -> Option<u16> {
        u16::try_from(self.integer(path)).ok().filter(|port| *port > 0)
    }

    pub(super) fn duration(&self, path: &str) -> Duration {
        match (self.value(path), Self::default(path)) {
            (Some(SettingValue::Time(value)), _) => *value,
            (_, DefaultValue::Time(value)) => value,
            _ => Duration::ZERO,
        }
    }

    /// Returns a duration of which zero selects the default.
    pub(super) fn positive_duration(&self, path: &str) -> Duration {
        match (self.duration(path), Self::default(path)) {
            (Duration::ZERO, DefaultValue::Time(default)) => default,
            (configured, _) => configured,
        }
    }

    /// Returns a text as it is written, even if it is empty.
    pub(super) fn optional_text(&self, path: &str) -> Option<&'a str> {
        match self.value(path)? {
            SettingValue::Text(value) => Some(value),
            _ => None,
        }
    }

    /// Returns a text; its default if it is empty.
    pub(super) fn text(&self, path: &str) -> Option<&'a str> {
        let configured = self.optional_text(path).filter(|text| !text.is_empty());
        match Self::default(path) {
            DefaultValue::Text(default) => configured.or(Some(default)),
            _ => configured,
        }
    }

    pub(super) fn path(&self, path: &str) -> Option<PathBuf> {
        self.text(path).map(PathBuf::from)
    }

    /// Converts a text. Returns `None` if it is missing, empty or invalid. For an invalid one, `parse` returns what is
    /// expected.
    pub(super) fn parse<T, E: Into<String>>(
        &mut self,
        path: &str,
        parse: impl FnOnce(&'a str) -> Result<T, E>,
    ) -> Option<T> {
        let text = self.text(path)?;
        let parsed = parse(text);
        parsed.map_err(|expected| self.add_bad_value(path, expected, format!("{text:?}"))).ok()
    }

    /// Returns the value with the configured name; the default one if the name is missing or invalid.
    pub(super) fn one_of<T: Copy + Default, const N: usize>(
        &mut self,
        path: &str,
        values: [T; N],
        name: impl Fn(T) -> &'static str,
    ) -> T {
        let found = self.parse(path, |text| {
            values.into_iter().find(|value| name(*value) == text).ok_or_else(|| {
                format!("one of {}", values.map(|value| format!("{:?}", name(value))).join(", "))
            })
        });
        found.unwrap_or_default()
    }

    pub(super) fn texts(&self, path: &str) -> Vec<String> {
        match self.value(path) {
            Some(SettingValue::TextList(value)) => value.clone(),
            _ => Vec::new(),
        }
    }

    /// Parses all texts of a list. For an invalid one, `parse` returns what is expected.
    pub(super) fn parse_each<T, E: Into<String>>(
        &mut self,
        path: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Vec<T> {
        let mut values = Vec::new();
        for text in self.texts(path) {
            match parse(&text) {
                Ok(value) => values.push(value),
                Err(expected) => self.add_bad_value(path, expected, format!("{text:?}")),
            }
        }
        values
    }

    pub(super) fn text_map(&self, path: &str) -> BTreeMap<String, String> {
        match self.value(path) {
            Some(SettingValue::TextMap(value)) => value.clone(),
            _ => BTreeMap::new(),
        }
    }

    /// Returns uninterpreted definitions: a list, or a single one.
    pub(super) fn definitions(&self, path: &str) -> &'a [serde_json::Value] {
        match self.value(path) {
            Some(SettingValue::Raw(serde_json::Value::Array(list))) => list,
            Some(SettingValue::Raw(single)) => std::slice::from_ref(single),
            _ => &[],
        }
    }

    /// Returns where one of the [`Self::definitions`] of a key is written.
    pub(super) fn definition_location(&self, path: &str, index: usize) -> String {
        let location =
            self.settings.get(path).and_then(|setting| setting.block_locations.get(index));
        location.cloned().unwrap_or_else(|| self.location(path))
    }

    /// Returns the location of a setting; the path of the key if it is not set.
    pub(super) fn location(&self, path: &str) -> String {
        self.settings.get(path).map_or_else(|| path.to_owned(), |setting| setting.location.clone())
    }

    /// Reduces a value to its maximum, with a warning.
    pub(super) fn at_most<T: Ord + Debug>(&mut self, path: &str, configured: T, max: T) -> T {
        if configured > max {
            self.warnings.push(format!(
                "{path} is {configured:?}, which exceeds the maximum: using {max:?} instead"
            ));
        }
        configured.min(max)
    }

    pub(super) fn add_bad_value(
        &mut self,
        path: &str,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) {
        let location = self.location(path);
        let key = path.to_owned();
        let expected = expected.into();
        let found = found.into();
        let error = ConfigError::BadValue { location, key, expected, found };
        // Several listeners read the same keys.
        if !self.errors.iter().any(|known| known.to_string() == error.to_string()) {
            self.errors.push(error);
        }
    }

    /// Adds a [rule violation](Self::add_rule_violation) if the condition holds.
    pub(super) fn reject_if(&mut self, is_violated: bool, rule: impl Into<String>) {
        if is_violated {
            self.add_rule_violation(rule);
        }
    }

    pub(super) fn warn(&mut self, warning: impl Into<String>) {
        self.warnings.push(warning.into());
    }

    /// Adds an error about conflicting or missing settings.
    pub(super) fn add_rule_violation(&mut self, rule: impl Into<String>) {
        let error = ConfigError::Rule(rule.into());
        if !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }
}

/// Keeps the first of equal values, and their order.
pub(super) fn without_repeats<T: Ord + Clone>(mut values: Vec<T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    values.retain(|value| seen.insert(value.clone()));
    values
}
