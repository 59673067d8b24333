//! Services, checks and watches from configuration files, settings for checks, and configuration entries.

use std::{fmt, time::Duration};

use api::{
    config_entry::{ConfigEntryDefinition, is_kind, is_used_kind},
    definition::{self, CheckDefinition, DefinitionError, OUTPUT_LEN_MAX, ServiceDefinition},
    go_json,
    watch::{self, WatchConfig},
};
use serde::Serialize;
use serde_json::Value;

use crate::config::{
    build::ConfigBuilder,
    keys::{
        ConfigKey, NOT_IMPLEMENTED,
        ValueKind::{Block, Bool, Integer, Raw, Time},
        used,
    },
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("service", Raw).reloadable(),
    used("services", Raw).reloadable(),
    used("check", Raw).reloadable(),
    used("checks", Raw).reloadable(),
    used("watches", Raw).reloadable(),
    // Default of Consul.
    used("check_update_interval", Time).default_time(Duration::from_secs(300)),
    used("check_output_max_size", Integer)
        .default_integer(OUTPUT_LEN_MAX as i64)
        .flag("check_output_max_size=bytes", "Maximum size of check output. The default is 4096."),
    used("discard_check_output", Bool).reloadable(),
    used("enable_agent_tls_for_checks", Bool),
    used("enable_script_checks", Bool).flag(
        "enable-script-checks",
        "Allow script checks from configuration files and from the HTTP API.",
    ),
    used("enable_local_script_checks", Bool)
        .reloadable()
        .flag("enable-local-script-checks", "Allow script checks from configuration files."),
    used("config_entries", Block),
    used("config_entries.bootstrap", Raw),
];

const SCRIPTS_DISABLED: &str = "scripts are disabled on this agent; to enable, configure \
                          enable_script_checks or enable_local_script_checks to true";

/// Maximum of `check_output_max_size`. The agent and all servers keep check output in memory.
const OUTPUT_LEN_LIMIT: usize = 64 * 1024;

/// Services, checks and watches from the configuration files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Definitions {
    /// Keys `service` and `services`.
    pub services: Vec<ServiceDefinition>,
    /// Keys `check` and `checks`.
    pub checks: Vec<CheckDefinition>,
    /// Key `watches`.
    pub watches: Vec<WatchConfig>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct CheckOptions {
    /// Whether API clients may register script checks.
    pub remote_scripts: bool,
    /// Whether configuration files may define script checks.
    pub local_scripts: bool,
    /// Maximum delay before changed check output is sent to the catalog; zero: output changes
    /// alone are never sent.
    #[serde(serialize_with = "go_json::duration")]
    pub update_interval: Duration,
    pub discard_output: bool,
    /// Maximum size of check output in bytes.
    pub output_len_max: usize,
    /// Whether HTTPS checks trust the CAs of the agent and present its certificate.
    pub agent_tls: bool,
}

impl<'a> ConfigBuilder<'a> {
    pub(super) fn checks(&mut self) -> CheckOptions {
        let remote_scripts = self.bool("enable_script_checks");
        CheckOptions {
            output_len_max: self.output_len_max(),
            remote_scripts,
            local_scripts: self.bool("enable_local_script_checks") || remote_scripts,
            update_interval: self.duration("check_update_interval"),
            discard_output: self.bool("discard_check_output"),
            agent_tls: self.bool("enable_agent_tls_for_checks"),
        }
    }

    fn output_len_max(&mut self) -> usize {
        let configured = usize::try_from(self.integer("check_output_max_size")).unwrap_or_default();
        if !(1..=OUTPUT_LEN_LIMIT).contains(&configured) {
            self.add_rule_violation(format!(
                "check_output_max_size must be from 1 to {OUTPUT_LEN_LIMIT}: to discard all output, \
                 set discard_check_output"
            ));
        }
        configured
    }

    pub(super) fn service_definitions(&mut self, allowed: &CheckOptions) -> Definitions {
        let services = self.read_definitions(["service", "services"], |it| {
            definition::service_in_file(it).map_err(DefinitionError::message)
        });
        let checks = self.read_definitions(["check", "checks"], |it| {
            definition::check_in_file(it).map_err(DefinitionError::message)
        });
        let all = || services.iter().flat_map(ServiceDefinition::all_checks).chain(&checks);
        let script = |check: &&CheckDefinition| check.probe.runs_programs();
        if !allowed.local_scripts
            && let Some(check) = all().find(script)
        {
            self.add_rule_violation(format!("check {:?}: {SCRIPTS_DISABLED}", check.id));
        }
        for check in &checks {
            let owner = &check.service_id;
            if !owner.is_empty()
                && !services.iter().flat_map(ServiceDefinition::services).any(|it| it.id == *owner)
            {
                self.add_rule_violation(format!(
                    "check {:?}: service_id: no service {owner:?} is defined",
                    check.id
                ));
            }
        }
        let watches = self.read_definitions(["watches"], watch::definition::read);
        Definitions { services, checks, watches }
    }

    pub(super) fn config_entries(&mut self) -> Vec<ConfigEntryDefinition> {
        // `Err` is a kind without meaning here.
        let entries = self.read_definitions(["config_entries.bootstrap"], |value| {
            let kind = value.get("kind").or_else(|| value.get("Kind")).and_then(Value::as_str);
            match kind.filter(|kind| is_kind(kind) && !is_used_kind(kind)) {
                Some(kind) => Ok(Err(kind.to_owned())),
                None => ConfigEntryDefinition::from_json(value).map(Ok),
            }
        });
        let mut supported = Vec::new();
        for entry in entries {
            match entry {
                Ok(entry) => supported.push(entry),
                Err(kind) => self.disabled.push(format!(
                    "config_entries.bootstrap: an entry of kind {kind} is ignored: {NOT_IMPLEMENTED}"
                )),
            }
        }
        supported
    }

    /// Reads the definitions under all names of a key: a single one or a list.
    fn read_definitions<T, E: fmt::Display, const N: usize>(
        &mut self,
        names: [&'static str; N],
        read: impl Fn(&Value) -> Result<T, E>,
    ) -> Vec<T> {
        let mut definitions = Vec::new();
        for path in names {
            for (index, value) in self.definitions(path).iter().enumerate() {
                match read(value) {
                    Ok(definition) => definitions.push(definition),
                    Err(error) => {
                        let location = self.definition_location(path, index);
                        // Watches have a type instead of a name.
                        let name = value["name"].as_str().or(value["type"].as_str());
                        let name = name.unwrap_or_default();
                        self.add_rule_violation(format!("{location} ({name:?}): {error}"));
                    }
                }
            }
        }
        definitions
    }
}
