//! Compares a reloaded configuration with that of the running agent.
//!
//! Compares the values of keys after all layers are merged. A value that a flag overrides, or that
//! is written differently, is not a change. Keys that require a restart keep their initial values,
//! and are reported as long as they differ from them. A new value that a flag or a variable overrides is reported once.

use super::{
    LoadedConfig,
    agent::AgentConfig,
    build,
    error::ConfigError,
    keys::{ChangeEffect, ConfigKey},
};

/// Result of comparing configurations.
#[derive(Debug, Clone, PartialEq)]
pub struct ReloadPlan {
    /// Configuration of the agent after the reload.
    pub agent: AgentConfig,
    /// Keys that changed since the last reload and take effect now.
    pub changed: Vec<&'static str>,
    /// Keys that differ from their initial values and take effect after a restart.
    pub needs_restart: Vec<&'static str>,
}

/// Returns a warning for each setting that has changed, but that a flag or a variable overrides.
///
/// Fails for the shared secret: the operator must not believe that the previous one is no longer accepted.
pub fn check_overrides(
    last: &LoadedConfig,
    new: &LoadedConfig,
) -> Result<Vec<String>, ConfigError> {
    let mut warnings = Vec::new();
    for setting in &new.overridden {
        if last.overridden.iter().any(|known| known.is_same_setting(setting)) {
            continue;
        }
        if setting.key.starts_with("tls.shared_secret") {
            return Err(ConfigError::Rule(format!(
                "{setting}. The previous secret is still accepted"
            )));
        }
        warnings.push(setting.to_string());
    }
    Ok(warnings)
}

/// Determines what a new configuration changes. `started` is the configuration at startup, `last` the active one with
/// the settings of the last reload.
pub fn plan(started: &LoadedConfig, last: &LoadedConfig, new: &LoadedConfig) -> ReloadPlan {
    let current = &last.agent;
    let has_grpc_files =
        |it: &AgentConfig| it.tls.grpc.as_ref().is_some_and(|it| it.files.is_some());
    let has_link_keys = |it: &AgentConfig| it.tls.link.is_some() || it.tls.shared_secret.is_some();
    let serves_https = current.addresses.tls_http().next().is_some();
    // Switching between configured certificates and the development CA requires a restart.
    let same_tls_source = has_link_keys(current) == has_link_keys(&new.agent)
        && (!serves_https
            || current.tls.https.files.is_some() == new.agent.tls.https.files.is_some())
        && has_grpc_files(current) == has_grpc_files(&new.agent);
    let is_reloadable = |key: &ConfigKey| match key.effect {
        ChangeEffect::AfterRestart => false,
        ChangeEffect::AfterReload => true,
        ChangeEffect::AfterReloadOfCertificates => same_tls_source,
    };
    let changed = last.settings.changed_keys(&new.settings).into_iter();
    let needs_restart = started.settings.changed_keys(&new.settings).into_iter();
    let mut settings = started.settings.clone();
    settings.replace(&new.settings, is_reloadable);
    // Conflicts between old and new settings end with the restart that is reported.
    let agent = build::agent(&settings, &started.host, current.dev).agent;
    let mut agent = agent.unwrap_or_else(|| current.clone());
    // The key can be from the data directory.
    agent.encrypt.clone_from(&current.encrypt);
    // It can be within the configured one.
    agent.data_dir.clone_from(&current.data_dir);
    if !same_tls_source {
        agent.tls.clone_from(&current.tls);
    }
    ReloadPlan {
        agent,
        changed: changed.filter(|key| is_reloadable(key)).map(|key| key.path).collect(),
        needs_restart: needs_restart
            .filter(|key| !is_reloadable(key))
            .map(|key| key.path)
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use cli::config_text::{ConfigFormat, SourceText};

    use super::*;
    use crate::config::{HostInfo, build, flags::ConfigSources};

    fn loaded(body: &str) -> LoadedConfig {
        let text = SourceText {
            name: "a.hcl".to_owned(),
            format: ConfigFormat::Hcl,
            body: body.to_owned(),
        };
        let host = HostInfo { name: Some("n1".to_owned()), addresses: Vec::new() };
        let flags = vec![("log-json".to_owned(), "true".to_owned())];
        build(&ConfigSources { dev: true, flags, ..ConfigSources::default() }, &[text], &host)
            .unwrap()
    }

    fn planned(old: &str, new: &str) -> ReloadPlan {
        let old = loaded(old);
        plan(&old, &old, &loaded(new))
    }

    #[test]
    fn equivalent_configuration_is_no_change() {
        let plan = planned("log_level = \"info\"", "/* a */ \"log_level\" = \"info\"");
        assert!(plan.changed.is_empty() && plan.needs_restart.is_empty(), "{plan:?}");
        let plan = planned("", "log_json = false");
        assert!(plan.needs_restart.is_empty(), "the flag takes precedence: {plan:?}");
        let plan = planned("", "disable_update_check = true");
        assert!(plan.needs_restart.is_empty(), "ignored keys never require a restart: {plan:?}");
    }

    #[test]
    fn change_that_a_flag_overrides_is_reported_once() {
        let changed = loaded("log_json = false");
        let warnings = check_overrides(&loaded(""), &changed).unwrap();
        assert!(
            warnings.concat().contains("log_json has no effect, because -log-json"),
            "{warnings:?}"
        );
        assert!(check_overrides(&changed, &loaded("\nlog_json = false")).unwrap().is_empty());
    }

    #[test]
    fn only_reloadable_keys_change() {
        let old = "datacenter = \"dc1\" log_level = \"info\" ports { http = 8500 }";
        let new = r#"
            datacenter = "dc2" log_level = "debug" ports { http = 8700 } node_meta { a = "b" }
            service { name = "web" } limits { http_max_conns_per_client = 7 kv_max_value_size = 9 }
            discard_check_output = true enable_script_checks = true"#;
        let plan = planned(old, new);
        assert_eq!(
            plan.changed,
            [
                "discard_check_output",
                "limits.http_max_conns_per_client",
                "log_level",
                "node_meta",
                "service"
            ]
        );
        let needs_restart =
            ["datacenter", "enable_script_checks", "limits.kv_max_value_size", "ports.http"];
        assert_eq!(plan.needs_restart, needs_restart);
        let old = loaded(old).agent;
        let new = loaded(new).agent;
        assert_eq!((plan.agent.datacenter, plan.agent.addresses), (old.datacenter, old.addresses));
        assert_eq!(plan.agent.limits.kv_max_value_size, old.limits.kv_max_value_size);
        assert_eq!(plan.agent.limits.http_max_conns_per_client, 7);
        assert!(plan.agent.checks.discard_output && !plan.agent.checks.remote_scripts);
        assert_eq!(plan.agent.log.level, tracing::Level::DEBUG);
        assert_eq!(plan.agent.node_meta, new.node_meta);
        assert_eq!(plan.agent.definitions, new.definitions);
    }

    #[test]
    fn request_rates_are_reloadable() {
        let new = "limits { request_limits { mode = \"enforcing\" read_rate = 5 } rpc_rate = 7 }";
        let plan = planned("", new);
        let changed =
            ["limits.request_limits.mode", "limits.request_limits.read_rate", "limits.rpc_rate"];
        assert_eq!((plan.changed.as_slice(), plan.needs_restart.len()), (&changed[..], 0));
        assert_eq!(plan.agent.request_rates, loaded(new).agent.request_rates);
    }

    #[test]
    fn restart_requirement_persists_across_reloads() {
        let start = loaded("domain = \"a\"");
        let first = loaded("domain = \"b\"");
        let ReloadPlan { agent, needs_restart, .. } = plan(&start, &start, &first);
        assert_eq!(needs_restart, ["domain"]);
        let last = LoadedConfig { agent, ..first.clone() };
        let second = plan(&start, &last, &first);
        assert_eq!((second.changed, second.needs_restart), (vec![], vec!["domain"]));
        assert_eq!(second.agent.domain, "a");
        assert!(plan(&start, &last, &start).needs_restart.is_empty(), "initial values restored");
    }

    #[test]
    fn dns_answers_are_reloadable_but_zones_are_not() {
        let new = "alt_domain = \"b\" dns_config { only_passing = true soa { min_ttl = 9 } }";
        let plan = planned("alt_domain = \"a\"", new);
        assert_eq!(plan.changed, ["dns_config.only_passing", "dns_config.soa.min_ttl"]);
        assert_eq!(plan.needs_restart, ["alt_domain"]);
        let dns = plan.agent.dns;
        assert_eq!((dns.alt_domain, dns.soa.min_ttl), ("a".parse().ok(), 9));
        assert!(dns.only_passing);
    }

    #[test]
    fn tokens_are_reloadable_but_other_acl_settings_are_not() {
        let new = "acl { enabled = true tokens { agent = \"b\" initial_management = \"c\" } }";
        let plan = planned("acl { tokens { agent = \"a\" } }", new);
        assert_eq!(plan.changed, ["acl.tokens.agent"]);
        assert_eq!(plan.needs_restart, ["acl.enabled", "acl.tokens.initial_management"]);
        let acl = plan.agent.acl;
        assert_eq!((acl.tokens.agent.expose(), acl.settings.enabled), ("b", false));
        assert!(acl.initial_management.is_empty());
    }

    #[test]
    fn certificate_files_may_change_but_not_appear_or_disappear() {
        let files = |dir: &str| {
            format!(
                "tls {{ defaults {{ ca_file = \"{dir}/ca\" cert_file = \"{dir}/c\" key_file = \"{dir}/k\" }} }}"
            )
        };
        let keys = ["tls.defaults.ca_file", "tls.defaults.cert_file", "tls.defaults.key_file"];
        let changed_files = planned(&files("/a"), &files("/b"));
        assert_eq!(
            (changed_files.changed.as_slice(), changed_files.needs_restart.as_slice()),
            (&keys[..], &[][..])
        );
        assert_eq!(changed_files.agent.tls, loaded(&files("/b")).agent.tls);
        let removed = planned(&files("/a"), "");
        assert_eq!(
            (removed.changed.as_slice(), removed.needs_restart.as_slice()),
            (&[][..], &keys[..])
        );
        assert_eq!(removed.agent.tls, loaded(&files("/a")).agent.tls);
    }
}
