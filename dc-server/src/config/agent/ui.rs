//! Settings of the web UI.

use std::{collections::BTreeMap, path::PathBuf};

use serde::Serialize;

use crate::config::{
    build::ConfigBuilder,
    keys::{
        ConfigKey, IGNORED_FLAG, NO_CLOUD,
        ValueKind::{Block, Bool, Raw, Text, TextList, TextMap},
        alias, ignored, used,
    },
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("ui_config", Block),
    used("ui_config.enabled", Bool).flag("ui", "Serve the web UI."),
    ignored("ui_config.dir", Text, "the web UI is part of the program")
        .flag("ui-dir=path", IGNORED_FLAG),
    used("ui_config.content_path", Text)
        .flag("ui-content-path=path", "Path of the web UI. The default is /ui/."),
    ignored("ui_config.metrics_provider", Text, NO_UI_METRICS),
    ignored("ui_config.metrics_provider_files", TextList, NO_UI_METRICS),
    ignored("ui_config.metrics_provider_options_json", Text, NO_UI_METRICS),
    ignored("ui_config.metrics_proxy", Block, NO_UI_METRICS),
    ignored("ui_config.metrics_proxy.base_url", Text, NO_UI_METRICS),
    ignored("ui_config.metrics_proxy.path_allowlist", TextList, NO_UI_METRICS),
    ignored("ui_config.metrics_proxy.add_headers", Raw, NO_UI_METRICS),
    used("ui_config.dashboard_url_templates", TextMap),
    used("ui_config.drill_reports", Text),
    ignored("ui_config.hcp_enabled", Bool, NO_CLOUD),
    alias("ui", Bool, "ui_config.enabled"),
    alias("ui_dir", Text, "ui_config.dir"),
    alias("ui_content_path", Text, "ui_config.content_path"),
];

const NO_UI_METRICS: &str =
    "the web UI links to dashboards instead: see ui_config.dashboard_url_templates";

/// Default of Consul.
const CONTENT_PATH: &str = "/ui/";

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UiOptions {
    /// The path of the start page, with a slash at both ends.
    pub content_path: String,
    /// URLs of dashboards, by kind of record.
    pub dashboard_url_templates: BTreeMap<String, String>,
    /// Directory with reports of drills.
    pub drill_reports: Option<PathBuf>,
}

impl ConfigBuilder<'_> {
    /// Returns `None` if the web UI is disabled. It is enabled in development mode.
    pub(super) fn ui(&mut self) -> Option<UiOptions> {
        let options = UiOptions {
            content_path: self.ui_path(),
            dashboard_url_templates: self.dashboards(),
            drill_reports: self.path("ui_config.drill_reports"),
        };
        let is_enabled = self.optional_bool("ui_config.enabled").unwrap_or(self.dev);
        is_enabled.then_some(options)
    }

    fn ui_path(&mut self) -> String {
        const PATH: &str = "ui_config.content_path";
        let Some(text) = self.text(PATH) else { return CONTENT_PATH.to_owned() };
        let name = text.trim_matches('/');
        let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '/');
        if name.is_empty() || name == "v1" || name.starts_with("v1/") || !name.chars().all(is_valid)
        {
            let expected = "a path such as \"/ui/\", of letters, digits, dashes and underscores, and not below /v1";
            self.add_bad_value(PATH, expected, format!("{text:?}"));
        }
        format!("/{name}/")
    }

    fn dashboards(&mut self) -> BTreeMap<String, String> {
        const PATH: &str = "ui_config.dashboard_url_templates";
        let templates = self.text_map(PATH);
        let is_url = |url: &str| url.starts_with("https://") || url.starts_with("http://");
        for (kind, url) in &templates {
            if !is_url(url) {
                let expected = "URLs that begin with https:// or http://";
                self.add_bad_value(PATH, expected, format!("{kind} = {url:?}"));
            }
        }
        templates
    }
}
