//! Configuration of an agent from HCL and JSON files, flags and defaults.
//!
//! ```text
//! files, -hcl --> hcl / JSON --> check (keys) --\
//! flags -------------------------------- check --> settings (layers) --> build --> AgentConfig
//! ```
//!
//! Later layers override earlier ones: defaults (other ones with `-dev`), settings from the servers
//! (`auto_config`), files in the given order, `-hcl` fragments, the [`environment`], flags. Lists are concatenated
//! instead, starting with the values of the flags. A flag or a variable that hides another setting causes a warning ([`overrides`]).
//!
//! The result is a valid [`AgentConfig`] with warnings, or a list of all errors: unknown keys,
//! invalid values and conflicting settings. Only [`load`], [`ConfigSources::read`] and [`host`] access the machine.

pub mod agent;
pub mod consul_report;
pub mod environment;
pub mod error;
pub mod flags;
pub mod host;
pub mod keys;
pub mod overrides;
pub mod reload;

mod build;
mod check;
mod insecure;
mod settings;
mod sockaddr;
mod unsupported;

use std::hash::{DefaultHasher, Hash, Hasher};

use cli::config_text::SourceText;

pub use agent::AgentConfig;
pub use error::{ConfigError, ConfigErrors};
pub use host::HostInfo;

use self::{
    flags::ConfigSources,
    overrides::{Origin, OverriddenSetting, OverrideFinder},
    settings::{MergedSettings, Setting, SettingValue},
};
use crate::data_dir::consul_client::agent_directory;

/// Valid configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct LoadedConfig {
    pub agent: AgentConfig,
    /// Settings that have no effect or were adjusted; one sentence each.
    /// [`AgentConfig::insecure_settings`] are separate.
    pub warnings: Vec<String>,
    /// Settings that flags or variables override. Each one also has a warning.
    pub overridden: Vec<OverriddenSetting>,
    /// What the configuration was built from, for comparison when it is reloaded.
    pub settings: MergedSettings,
    pub host: HostInfo,
    /// The [`digest`] of the files.
    pub digest: u64,
}

/// Returns a number that changes with the content of files.
pub fn digest(texts: &[SourceText]) -> u64 {
    let mut hasher = DefaultHasher::new();
    texts.iter().for_each(|text| text.body.hash(&mut hasher));
    hasher.finish()
}

/// Evaluates the templates in an address, such as `{{ GetInterfaceIP "eth0" }}`.
pub fn expand_address(text: &str) -> Result<String, String> {
    sockaddr::evaluate(text, &HostInfo::detect().addresses)
}

/// Reads the configuration files and builds the configuration.
pub fn load(sources: &ConfigSources, host: &HostInfo) -> Result<LoadedConfig, ConfigErrors> {
    let texts = sources.read()?;
    let mut loaded = build(sources, &texts, host)?;
    let LoadedConfig { agent, warnings, .. } = &mut loaded;
    warnings.extend(sources.environment.check_local_file());
    agent.data_dir = agent.data_dir.take().map(|dir| agent_directory(dir, agent.role));
    Ok(loaded)
}

/// Builds the configuration from texts that were already read. Does not access the machine.
pub fn build(
    sources: &ConfigSources,
    texts: &[SourceText],
    host: &HostInfo,
) -> Result<LoadedConfig, ConfigErrors> {
    sources.environment.check_interfaces(host)?;
    let mut settings = MergedSettings::default();
    let mut warnings = Vec::from_iter(sources.environment.warning.clone());
    let mut errors = Vec::new();
    let flags = sources.check_flags();
    let (lists, single): (Vec<_>, Vec<_>) =
        flags.settings.into_iter().partition(|s| matches!(s.value, SettingValue::TextList(_)));
    let mut overrides = OverrideFinder::default();
    let mut merge = |layer: Vec<Setting>, origin| {
        for setting in layer {
            overrides.add(&setting, origin);
            settings.merge(setting);
        }
    };
    merge(lists, Origin::Process);
    let of_servers = sources.defaults.iter().map(|text| (text, Origin::Servers));
    let of_files = texts.iter().map(|text| (text, environment::origin(text)));
    let of_process = sources.fragments.iter().chain(&sources.environment.settings);
    let of_process = of_process.map(|text| (text, Origin::Process));
    for (text, origin) in of_servers.chain(of_files).chain(of_process) {
        match text.parse() {
            Err(error) => errors.push(error.into()),
            Ok(content) => {
                let checked = check::content(&content);
                merge(checked.settings, origin);
                warnings.extend(checked.warnings);
                errors.extend(checked.errors);
            }
        }
    }
    merge(single, Origin::Process);
    warnings.extend(overrides.found.iter().map(ToString::to_string));
    warnings.extend(flags.warnings);
    errors.extend(flags.errors);
    errors.extend(settings.evaluate_templates(&host.addresses));
    if !errors.is_empty() {
        return Err(ConfigErrors(errors));
    }
    let built = build::agent(&settings, host, sources.dev);
    let Some(agent) = built.agent.filter(|_| built.errors.is_empty()) else {
        return Err(ConfigErrors(built.errors));
    };
    warnings.extend(built.warnings.into_iter().chain(built.disabled));
    Ok(LoadedConfig {
        agent,
        warnings,
        overridden: overrides.found,
        settings,
        host: host.clone(),
        digest: digest(texts),
    })
}

#[cfg(test)]
mod tests;
