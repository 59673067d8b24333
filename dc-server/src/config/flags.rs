//! Flags of `causeway agent`. Each one sets a configuration key or names a configuration source.

use std::path::PathBuf;

use cli::{
    config_text::{ConfigFormat, SourceText},
    flags::{Flag, ParsedArgs},
};
use serde_json::{Value, json};

use super::{
    check::{self, CheckedKeys},
    environment::EnvironmentSources,
    error::{ConfigError, ConfigErrors},
    keys::{self, ConfigKey, ValueKind},
};

/// Flags that name configuration sources.
const SOURCE_FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "dev" => "Development mode: a single server on loopback addresses, with all state in memory.",
    "config-file=path" => "HCL or JSON file to read. Can be repeated.",
    "config-dir=path" =>
        "Directory of .hcl and .json files to read in alphabetical order. Can be repeated.",
    CONFIG_FORMAT,
    "hcl=fragment" => "HCL configuration that is applied after the files. Can be repeated.",
};

pub const CONFIG_FORMAT: Flag = Flag::new(
    "config-format=format",
    "Format of all files, regardless of their extension: hcl or json.",
);

pub fn all() -> Vec<Flag> {
    SOURCE_FLAGS().into_iter().chain(keys::all().filter_map(ConfigKey::command_line_flag)).collect()
}

/// Configuration sources from the command line and the environment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigSources {
    pub dev: bool,
    /// Files and directories in the given order.
    pub paths: Vec<PathBuf>,
    /// Format of all files, regardless of their extension.
    pub format: Option<ConfigFormat>,
    /// Values of `-hcl`.
    pub fragments: Vec<SourceText>,
    /// Settings that a client agent got from the servers (`auto_config`). All others override them.
    pub defaults: Option<SourceText>,
    /// Name and value of the flags that set keys, in the given order.
    pub flags: Vec<(String, String)>,
    pub environment: EnvironmentSources,
}

impl ConfigSources {
    /// Collects the sources from a command line that was parsed with the flags of [`all`].
    pub fn from_args(line: &ParsedArgs) -> Result<Self, ConfigErrors> {
        let mut sources = Self::default();
        for (name, value) in &line.flags {
            match *name {
                "dev" => sources.dev = value == "true",
                "config-file" | "config-dir" => sources.paths.push(value.into()),
                "config-format" => sources.format = Some(parse_format(value)?),
                "hcl" => sources.fragments.push(SourceText {
                    name: "-hcl".to_owned(),
                    format: ConfigFormat::Hcl,
                    body: value.clone(),
                }),
                name => sources.flags.push((name.to_owned(), value.clone())),
            }
        }
        Ok(sources)
    }

    /// Validates the flags that set keys.
    pub(super) fn check_flags(&self) -> CheckedKeys {
        let mut all = CheckedKeys::default();
        for (name, value) in &self.flags {
            let is_set =
                |key: &&ConfigKey| key.command_line_flag().is_some_and(|it| it.name == name);
            let Some(key) = keys::all().find(is_set) else { continue };
            let checked =
                check::value(key.target(), &to_json(key.kind, value), &format!("-{name}"));
            all.settings.extend(checked.settings);
            all.warnings.extend(checked.warnings);
            all.errors.extend(checked.errors);
        }
        all
    }
}

pub fn parse_format(name: &str) -> Result<ConfigFormat, ConfigError> {
    ConfigFormat::from_name(name).ok_or_else(|| {
        ConfigError::Rule("-config-format must be either 'hcl' or 'json'".to_owned())
    })
}

/// Converts the value of a flag to the JSON that a file would contain. A value that cannot be
/// converted remains a string, which validation rejects.
fn to_json(kind: ValueKind, value: &str) -> Value {
    let text = || Value::String(value.to_owned());
    match kind {
        ValueKind::Bool => value.parse().map_or_else(|_| text(), Value::Bool),
        ValueKind::Integer | ValueKind::Port => {
            value.parse::<i64>().map_or_else(|_| text(), Value::from)
        }
        ValueKind::Float => value.parse::<f64>().map_or_else(|_| text(), Value::from),
        ValueKind::TextList => Value::Array(vec![text()]),
        ValueKind::TextMap => {
            let (key, value) = value.split_once(':').unwrap_or((value, ""));
            json!({ key: value })
        }
        ValueKind::Text
        | ValueKind::Secret
        | ValueKind::Time
        | ValueKind::Block
        | ValueKind::Raw => text(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_boolean_settings_have_boolean_flags() {
        for key in keys::all() {
            let Some(flag) = key.command_line_flag() else { continue };
            assert_eq!(key.kind == ValueKind::Bool, flag.value_name.is_none(), "-{}", flag.name);
        }
    }

    #[test]
    fn flag_names_are_unique() {
        let mut names: Vec<_> = all().iter().map(|flag| flag.name).collect();
        names.sort_unstable();
        let count = names.len();
        names.dedup();
        assert_eq!(names.len(), count);
    }
}
