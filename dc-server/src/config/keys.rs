//! The settings of an agent: one row for each key that Consul documents since version 1.8.
//!
//! A row has everything about a setting that is data: its dotted path, type and default, its flag, whether its
//! value can contain templates, and whether a reload applies it. A key can also be the old name of another one, or
//! be ignored with a reason, which the agent logs as a warning. Unknown keys are errors that suggest the most
//! similar key.
//!
//! The tables are next to the options that are read from them, in the modules of [`agent`].

use std::time::Duration;

use cli::flags::Flag;

use super::{agent, unsupported};

/// Type of the value of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    Bool,
    Integer,
    /// Zero and negative values disable the listener.
    Port,
    Float,
    Text,
    /// Never printed.
    Secret,
    /// Duration as a string in Go's syntax.
    Time,
    /// List of strings. Lists of several files are concatenated.
    TextList,
    /// Object with string values. Objects of several files are merged.
    TextMap,
    /// Object whose keys are in the tables.
    Block,
    /// Any value, not interpreted.
    Raw,
}

impl ValueKind {
    /// Describes the type for error messages.
    pub fn expected(self) -> &'static str {
        match self {
            ValueKind::Bool => "true or false",
            ValueKind::Integer => "an integer",
            ValueKind::Port => "a port number (1 to 65535, or -1 to disable it)",
            ValueKind::Float => "a number",
            ValueKind::Text | ValueKind::Secret => "a string",
            ValueKind::Time => "a duration in quotes, such as \"10s\" or \"1h30m\"",
            ValueKind::TextList => "a list of strings, such as [\"a\", \"b\"]",
            ValueKind::TextMap => "a block of strings, such as { name = \"value\" }",
            ValueKind::Block => "a block, such as { key = value }",
            ValueKind::Raw => "a value",
        }
    }
}

/// How Causeway handles a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeySupport {
    Used,
    /// Old name of the key with this path.
    Alias(&'static str),
    /// Accepted without effect, for this reason.
    Ignored(&'static str),
}

/// Value of a setting that is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DefaultValue {
    /// False, 0 or empty, unless it depends on other settings.
    Empty,
    True,
    Integer(i64),
    Time(Duration),
    Text(&'static str),
}

/// When a changed value takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeEffect {
    AfterRestart,
    AfterReload,
    /// Certificate files can be replaced by a reload, but not added or removed.
    AfterReloadOfCertificates,
}

/// Row of a table of settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigKey {
    /// Dotted path, such as `ports.http`.
    pub path: &'static str,
    pub kind: ValueKind,
    pub support: KeySupport,
    pub default: DefaultValue,
    flag: Option<Flag>,
    /// Whether the value can contain templates, such as `{{ GetInterfaceIP "eth0" }}`.
    pub templates: Templates,
    pub effect: ChangeEffect,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Templates {
    None,
    /// A template that yields no address is an error. It is evaluated when the settings are merged.
    Required,
    /// The agent works without the address. The code that reads the key evaluates the template, and only warns.
    Optional,
}

impl ConfigKey {
    const fn new(path: &'static str, kind: ValueKind, support: KeySupport) -> Self {
        let default = DefaultValue::Empty;
        let effect = ChangeEffect::AfterRestart;
        Self { path, kind, support, default, flag: None, templates: Templates::None, effect }
    }

    pub(super) const fn default_true(self) -> Self {
        Self { default: DefaultValue::True, ..self }
    }

    pub(super) const fn default_integer(self, value: i64) -> Self {
        Self { default: DefaultValue::Integer(value), ..self }
    }

    pub(super) const fn default_time(self, value: Duration) -> Self {
        Self { default: DefaultValue::Time(value), ..self }
    }

    pub(super) const fn default_text(self, value: &'static str) -> Self {
        Self { default: DefaultValue::Text(value), ..self }
    }

    /// Adds a flag in the form of the help, such as `bind=address`. Boolean flags have no value.
    pub(super) const fn flag(self, usage: &'static str, about: &'static str) -> Self {
        Self { flag: Some(Flag::new(usage, about)), ..self }
    }

    pub(super) const fn templates(self) -> Self {
        Self { templates: Templates::Required, ..self }
    }

    pub(super) const fn optional_templates(self) -> Self {
        Self { templates: Templates::Optional, ..self }
    }

    /// Changes take effect when the configuration is reloaded. `node::reload` passes them to components that have
    /// copies of their settings.
    pub(super) const fn reloadable(self) -> Self {
        Self { effect: ChangeEffect::AfterReload, ..self }
    }

    /// Same for the name of a certificate file.
    pub(super) const fn certificate(self) -> Self {
        Self { effect: ChangeEffect::AfterReloadOfCertificates, ..self }
    }

    /// Returns the flag of `causeway agent` that sets the key.
    pub fn command_line_flag(&self) -> Option<Flag> {
        self.flag
    }

    /// Returns the key that an old name stands for, otherwise the key itself.
    pub(super) fn target(&'static self) -> &'static Self {
        match self.support {
            KeySupport::Alias(path) => find(path).unwrap_or(self),
            KeySupport::Used | KeySupport::Ignored(_) => self,
        }
    }
}

/// Creates a row for a setting that has an effect.
pub(super) const fn used(path: &'static str, kind: ValueKind) -> ConfigKey {
    ConfigKey::new(path, kind, KeySupport::Used)
}

/// Creates a row for the old name of a setting.
pub(super) const fn alias(path: &'static str, kind: ValueKind, of: &'static str) -> ConfigKey {
    ConfigKey::new(path, kind, KeySupport::Alias(of))
}

/// Creates a row for a setting that has no effect.
pub(super) const fn ignored(
    path: &'static str,
    kind: ValueKind,
    reason: &'static str,
) -> ConfigKey {
    ConfigKey::new(path, kind, KeySupport::Ignored(reason))
}

pub(super) const NOT_IMPLEMENTED: &str = "not implemented in this version of Causeway";
pub(super) const NO_ENVOY: &str = "Causeway does not implement this setting for Envoy";
pub(super) const ENTERPRISE: &str = "it is a feature of Consul Enterprise";
pub(super) const OBSOLETE: &str = "current versions of Consul ignore it as well";
pub(super) const NO_CLOUD: &str = "Causeway does not support HashiCorp Cloud Platform";
pub(super) const CONSUL_INTERNAL: &str = "it configures an internal component of Consul";
pub(super) const ALWAYS_TLS: &str = "connections between agents always use mutual TLS";
pub(super) const WAN_GATEWAYS: &str = "Causeway has its own gateways between datacenters. Run 'causeway gateway -datacenter=DC \
    -server=NAME=ADDRESS' in each one, and set federation { gateways = [\"OWN_GATEWAY:8302\"] } and \
    retry_join_wan = [\"PRIMARY_GATEWAY:8302\"] on the servers";
/// Help of flags for settings without effect.
pub(super) const IGNORED_FLAG: &str = "Accepted and ignored.";

const TABLES: [&[ConfigKey]; 17] = [
    agent::KEYS,
    agent::cluster::KEYS,
    agent::log::KEYS,
    agent::federation::KEYS,
    agent::tls::KEYS,
    agent::limits::KEYS,
    agent::telemetry::KEYS,
    agent::addresses::KEYS,
    agent::http::KEYS,
    agent::dns::KEYS,
    agent::ui::KEYS,
    agent::mesh::KEYS,
    agent::segments::KEYS,
    agent::acl::KEYS,
    agent::enrolment::KEYS,
    agent::services::KEYS,
    unsupported::KEYS,
];

pub fn all() -> impl Iterator<Item = &'static ConfigKey> {
    TABLES.iter().flat_map(|table| table.iter())
}

/// Finds a key by its path. Not case-sensitive, as in Consul.
pub fn find(path: &str) -> Option<&'static ConfigKey> {
    all().find(|key| key.path.eq_ignore_ascii_case(path))
}

/// Returns the known path that is most similar to an unknown one.
///
/// Prefers keys of the same block. Returns `None` if no key is similar enough.
pub fn nearest(path: &str) -> Option<&'static str> {
    let last = |path: &str| path.rsplit('.').next().unwrap_or_default().to_ascii_lowercase();
    let block = |path: &str| path.rsplit_once('.').map_or(String::new(), |(b, _)| b.to_owned());
    let name = last(path);
    let name_block = block(path);
    all()
        .map(|key| {
            let similarity = strsim::jaro_winkler(&name, &last(key.path));
            let bonus = if block(key.path) == name_block { SAME_BLOCK_BONUS } else { 0.0 };
            (similarity, similarity + bonus, key.path)
        })
        .filter(|(similarity, ..)| *similarity >= SIMILARITY_MIN)
        .max_by(|a, b| a.1.total_cmp(&b.1))
        .map(|(_, _, path)| path)
}

/// Minimum similarity of a suggestion.
const SIMILARITY_MIN: f64 = 0.8;
/// Added to the similarity of keys in the same block.
const SAME_BLOCK_BONUS: f64 = 0.2;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn key_paths_are_unique() {
        let mut seen = BTreeSet::new();
        for key in all() {
            assert!(seen.insert(key.path), "{} is defined twice", key.path);
        }
    }

    #[test]
    fn every_key_belongs_to_a_known_block() {
        for key in all() {
            // Split at the first dot: the key `telemetry.disable_compat_1.9` contains a dot.
            if let Some((block, _)) = key.path.split_once('.') {
                assert_eq!(find(block).map(|k| k.kind), Some(ValueKind::Block), "{}", key.path);
            }
        }
    }

    #[test]
    fn aliases_have_the_type_of_their_target() {
        for key in all() {
            if let KeySupport::Alias(of) = key.support {
                let target = find(of).unwrap();
                assert_eq!(target.kind, key.kind, "{}", key.path);
                assert!(!matches!(target.support, KeySupport::Alias(_)), "{}", key.path);
            }
        }
    }

    #[test]
    fn typos_find_the_nearest_key() {
        assert_eq!(nearest("ports.htpp"), Some("ports.http"));
        assert_eq!(nearest("datacentre"), Some("datacenter"));
        assert_eq!(nearest("bootstrap_expected"), Some("bootstrap_expect"));
        assert_eq!(nearest("retryjoin"), Some("retry_join"));
        assert_eq!(nearest("zzz"), None);
    }
}
