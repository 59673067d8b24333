//! What becomes of each setting of a Consul agent (`causeway validate -consul`).
//!
//! ```text
//! keys ──▶ accepted, ignored with the effect, or invalid
//! settings ──▶ corrections: what Causeway needs in addition ──▶ errors that remain
//! ```

use std::path::{Path, PathBuf};

use api::{catalog::to_json, config_entry::ConfigEntryDefinition, definition::ServiceDefinition};
use cli::config_text::{ConfigTextError, SourceText};
use discovery::{defaults::Defaults, registration::Registration};
use serde_json::{Value, json};
use topology::NodeRole;

use super::{
    build::{self, BuiltConfig},
    check,
    error::ConfigError,
    host::HostInfo,
    keys::{self, KeySupport},
    settings::{MergedSettings, Setting, SettingValue},
};
use crate::{
    auto_join::{self, exec_line},
    data_dir,
};

#[derive(Debug, Default)]
pub struct ConsulReport {
    /// In the order of the files.
    pub settings: Vec<ReportedSetting>,
    pub corrections: Vec<Correction>,
    /// Errors that need a decision of the operator.
    pub errors: Vec<ConfigError>,
    /// Settings that the agent accepts, but that do not work.
    pub unsupported: Vec<String>,
    /// Values that the agent adjusts, or that have no effect with the other settings.
    pub warnings: Vec<String>,
}

/// A setting as it is written in a file.
#[derive(Debug)]
pub struct ReportedSetting {
    /// The current name of the key.
    pub path: &'static str,
    pub location: String,
    pub effect: SettingEffect,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingEffect {
    Accepted,
    /// A [`Correction`] replaces it.
    Corrected,
    /// Accepted under this old name.
    Renamed(&'static str),
    /// For this reason.
    Ignored(&'static str),
}

/// A line that Causeway needs.
#[derive(Debug, PartialEq, Eq)]
pub struct Correction {
    pub reason: String,
    /// In HCL.
    pub line: String,
}

/// Settings of the TLS connections between agents.
const CERTIFICATE_KEYS: [(&str, &str); 3] = [
    ("tls.defaults.ca_file", "/etc/causeway/ca.pem"),
    ("tls.defaults.cert_file", "/etc/causeway/agent.pem"),
    ("tls.defaults.key_file", "/etc/causeway/agent-key.pem"),
];

impl ConsulReport {
    pub fn new(texts: &[SourceText], host: &HostInfo) -> Result<Self, ConfigTextError> {
        let mut report = Self::default();
        let mut settings = MergedSettings::default();
        for text in texts {
            let checked = check::content(&text.parse()?);
            report.errors.extend(checked.errors);
            for setting in checked.settings {
                report.settings.push(ReportedSetting::new(&setting));
                settings.merge(setting);
            }
        }
        report.errors.extend(settings.evaluate_templates(&host.addresses));
        report.correct_data_dir(&mut settings);
        report.correct_joins(&mut settings);
        report.correct_certificates(&mut settings, host);
        let BuiltConfig { agent, errors, warnings, disabled } =
            build::agent(&settings, host, false);
        report.errors.extend(errors);
        report.warnings = warnings;
        report.unsupported = disabled;
        if let Some(agent) = agent {
            let services = agent.definitions.services.iter();
            report.unsupported.extend(services.flat_map(unsupported_settings));
            report.unsupported.extend(agent.config_entries.iter().flat_map(unsupported_defaults));
        }
        Ok(report)
    }

    /// Whether the files must be changed before Causeway can start with them.
    pub fn needs_changes(&self) -> bool {
        !self.corrections.is_empty() || !self.errors.is_empty() || !self.unsupported.is_empty()
    }

    fn correct_data_dir(&mut self, settings: &mut MergedSettings) {
        let role = if is_true(settings, "server") { NodeRole::Server } else { NodeRole::Client };
        match settings.get("data_dir").map(|setting| &setting.value) {
            // It can be a flag of the agent.
            None => set(settings, "data_dir", SettingValue::Text("/opt/causeway".to_owned())),
            Some(SettingValue::Text(path)) => {
                if let Err(error) = data_dir::check(Path::new(path), role) {
                    let mut name = PathBuf::from(path).into_os_string();
                    name.push("-causeway");
                    let value = SettingValue::Text(name.to_string_lossy().into_owned());
                    self.correct(settings, error.to_string(), "data_dir", value);
                }
            }
            Some(_) => {}
        }
    }

    fn correct_joins(&mut self, settings: &mut MergedSettings) {
        for key in ["retry_join", "retry_join_wan"] {
            let Some(SettingValue::TextList(addresses)) = settings.get(key).map(|it| &it.value)
            else {
                continue;
            };
            if addresses.iter().any(|entry| exec_line(entry).is_some()) {
                let entries = addresses
                    .iter()
                    .map(|it| exec_line(it).unwrap_or_else(|| auto_join::without_secrets(it)));
                let value = SettingValue::TextList(entries.collect());
                self.correct(settings, auto_join::OTHER_PROVIDER.to_owned(), key, value);
            }
        }
    }

    fn correct_certificates(&mut self, settings: &mut MergedSettings, host: &HostInfo) {
        let issues = ["auto_encrypt.allow_tls", "auto_config.authorization.enabled"];
        let issues = issues.iter().find(|key| is_true(settings, key));
        let has_secret = settings.paths().any(|path| path.starts_with("tls.shared_secret"));
        let ca_key = "tls.defaults.ca_key_file";
        if let Some(issues) = issues.filter(|_| settings.get(ca_key).is_none() && !has_secret) {
            let reason = format!("{issues}: servers sign certificates with the key of the CA");
            let value = SettingValue::Text("/etc/causeway/ca-key.pem".to_owned());
            self.correct(settings, reason, ca_key, value);
        }
        let agent = build::agent(settings, host, false).agent;
        if let Some(reason) = agent.and_then(|agent| agent.missing_certificate()) {
            for (key, file) in CERTIFICATE_KEYS {
                if settings.get(key).is_none() {
                    let value = SettingValue::Text(file.to_owned());
                    self.correct(settings, reason.clone(), key, value);
                }
            }
        }
    }

    fn correct(
        &mut self,
        settings: &mut MergedSettings,
        reason: String,
        path: &'static str,
        value: SettingValue,
    ) {
        self.corrections.push(Correction { reason, line: to_hcl(path, &value) });
        for setting in self.settings.iter_mut().filter(|setting| setting.path == path) {
            setting.effect = SettingEffect::Corrected;
        }
        set(settings, path, value);
    }
}

impl ReportedSetting {
    fn new(setting: &Setting) -> Self {
        let effect = match (setting.key.support, setting.alias) {
            (KeySupport::Ignored(reason), _) => SettingEffect::Ignored(reason),
            (_, Some(alias)) => SettingEffect::Renamed(alias),
            _ => SettingEffect::Accepted,
        };
        Self { path: setting.key.path, location: setting.location.clone(), effect }
    }
}

fn unsupported_settings(definition: &ServiceDefinition) -> Vec<String> {
    let mut found = Vec::new();
    for service in definition.services() {
        let registration = Registration::parse(&to_json(&service.fields()));
        let settings = xds::unsupported::settings(&registration, &Defaults::default());
        found.extend(settings.iter().map(|setting| format!("service {}: {setting}", service.id)));
    }
    found
}

/// Returns what the proxies that follow an entry cannot do.
fn unsupported_defaults(entry: &ConfigEntryDefinition) -> Vec<String> {
    let body: Value = serde_json::from_str(&entry.body).unwrap_or_default();
    let defaults = match &*entry.kind {
        "proxy-defaults" => Defaults::parse(&Value::Null, &body),
        "service-defaults" => Defaults::parse(&body, &Value::Null),
        _ => return Vec::new(),
    };
    let sidecar =
        Registration::parse(&json!({ "Proxy": { "DestinationServiceName": &*entry.name } }));
    let settings = xds::unsupported::settings(&sidecar, &defaults).into_iter();
    settings.map(|setting| format!("entry {}/{}: {setting}", entry.kind, entry.name)).collect()
}

fn is_true(settings: &MergedSettings, path: &str) -> bool {
    settings.get(path).is_some_and(|setting| setting.value == SettingValue::Bool(true))
}

/// Replaces a setting.
fn set(settings: &mut MergedSettings, path: &'static str, value: SettingValue) {
    let key = keys::find(path).expect("corrections only set known keys");
    let location = path.to_owned();
    settings.set(Setting { key, alias: None, value, location, block_locations: Vec::new() });
}

/// Returns a setting in HCL: `tls { defaults { ca_file = "ca.pem" } }`.
fn to_hcl(path: &str, value: &SettingValue) -> String {
    let (blocks, name) = path.rsplit_once('.').unwrap_or(("", path));
    let blocks: Vec<&str> = blocks.split('.').filter(|block| !block.is_empty()).collect();
    let open: String = blocks.iter().map(|block| format!("{block} {{ ")).collect();
    format!("{open}{name} = {}{}", value.to_json(), " }".repeat(blocks.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(body: &str) -> ConsulReport {
        let text = SourceText::new("a.hcl", body.to_owned());
        let host = HostInfo { name: Some("n1".to_owned()), addresses: Vec::new() };
        ConsulReport::new(&[text], &host).unwrap()
    }

    #[test]
    fn every_setting_has_an_effect() {
        let report = report(
            "datacenter = \"dc1\"\nacl_datacenter = \"dc1\"\npeering { enabled = true }\nbind_addr = \"127.0.0.1\"",
        );
        let found: Vec<_> =
            report.settings.iter().map(|it| (&*it.location, it.path, it.effect)).collect();
        let expected = [
            ("a.hcl:1:1", "datacenter", SettingEffect::Accepted),
            ("a.hcl:2:1", "primary_datacenter", SettingEffect::Renamed("acl_datacenter")),
            (
                "a.hcl:3:11",
                "peering.enabled",
                SettingEffect::Ignored(
                    "Causeway connects datacenters through the WAN pool, not through peering",
                ),
            ),
            ("a.hcl:4:1", "bind_addr", SettingEffect::Accepted),
        ];
        assert_eq!(found, expected);
        assert!(!report.needs_changes(), "{report:?}");
    }

    #[test]
    fn features_that_will_not_work_need_a_change() {
        let entry = |fields: &str| format!("config_entries {{ bootstrap = [{{ {fields} }}] }}");
        for (body, expected) in [
            ("connect { ca_provider = \"vault\" }".to_owned(), "the service mesh is disabled"),
            (
                "connect { ca_config { leaf_cert_ttl = \"1m\" } }".to_owned(),
                "the service mesh is disabled",
            ),
            (entry("kind = \"http-route\" name = \"a\""), "http-route is ignored"),
            (
                entry("kind = \"proxy-defaults\" name = \"global\" mode = \"transparent\""),
                "transparent proxy",
            ),
            (
                entry(
                    "kind = \"proxy-defaults\" name = \"global\" config { envoy_public_listener_json = \"{}\" }",
                ),
                "raw Envoy",
            ),
            (
                entry("kind = \"service-defaults\" name = \"a\" mode = \"transparent\""),
                "transparent proxy",
            ),
        ] {
            let found = report(&format!("bind_addr = \"127.0.0.1\" {body}"));
            assert!(matches!(&found.unsupported[..], [it] if it.contains(expected)), "{found:?}");
        }
        let adjusted = report("bind_addr = \"127.0.0.1\" acl { enable_token_replication = false }");
        assert!(adjusted.warnings[0].contains("has no effect") && !adjusted.needs_changes());
    }

    #[test]
    fn corrected_settings_are_valid() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("raft/raft.db")).unwrap();
        let data_dir = dir.path().to_str().unwrap();
        let body = format!(
            "server = true data_dir = {data_dir:?} advertise_addr = \"192.0.2.1\" \
             retry_join = [\"provider=gce tag_value=x\"] auto_encrypt {{ allow_tls = true }}"
        );
        let found = report(&body);
        let lines: Vec<&str> = found.corrections.iter().map(|it| &*it.line).collect();
        let expected = [
            &*format!("data_dir = \"{data_dir}-causeway\""),
            "retry_join = [\"exec=discover -q addrs provider=gce tag_value=x\"]",
            "tls { defaults { ca_key_file = \"/etc/causeway/ca-key.pem\" } }",
            "tls { defaults { ca_file = \"/etc/causeway/ca.pem\" } }",
            "tls { defaults { cert_file = \"/etc/causeway/agent.pem\" } }",
            "tls { defaults { key_file = \"/etc/causeway/agent-key.pem\" } }",
        ];
        assert_eq!(lines, expected);
        assert_eq!(found.errors, []);
        let effects: Vec<_> = found.settings.iter().map(|it| it.effect).collect();
        use SettingEffect::{Accepted, Corrected};
        assert_eq!(effects, [Accepted, Corrected, Accepted, Corrected, Accepted]);
        let unknown = report("bind_addr = \"127.0.0.1\" data_dri = \"/d\"");
        assert!(matches!(&unknown.errors[..], [ConfigError::UnknownKey { .. }]), "{unknown:?}");
    }
}
