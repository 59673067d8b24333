//! Settings for the export of metrics and traces.

use std::{collections::BTreeMap, path::PathBuf};

use api::acl::Secret;
use host::metrics::{prefix_filter::PrefixFilter, statsd::NAME_PREFIX};
use hyper::Uri;
use lan_agent::telemetry::sink::SinkAddress;
use serde::{Serialize, Serializer};

use crate::config::{
    build::ConfigBuilder,
    keys::{
        ConfigKey, ENTERPRISE, OBSOLETE,
        ValueKind::{Block, Bool, Float, Text, TextList, TextMap, Time},
        ignored, used,
    },
    settings::SettingValue,
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("enable_debug", Bool),
    used("telemetry", Block),
    used("telemetry.statsd_address", Text),
    used("telemetry.statsite_address", Text),
    used("telemetry.dogstatsd_addr", Text),
    used("telemetry.dogstatsd_tags", TextList),
    used("telemetry.metrics_prefix", Text),
    used("telemetry.disable_hostname", Bool),
    used("telemetry.prefix_filter", TextList),
    used("telemetry.filter_default", Bool).default_true(),
    used("telemetry.otlp", Block),
    used("telemetry.otlp.endpoint", Text),
    used("telemetry.otlp.traces_endpoint", Text),
    used("telemetry.otlp.headers", TextMap),
    used("telemetry.otlp.service_name", Text),
    used("telemetry.otlp.resource_attributes", TextMap),
    used("telemetry.otlp.sample_ratio", Float),
    used("telemetry.otlp.ca_file", Text),
    ignored("telemetry.prometheus_retention_time", Time, ALWAYS_PROMETHEUS),
    ignored("telemetry.retry_failed_connection", Bool, ALWAYS_RETRIED),
    ignored("telemetry.enable_host_metrics", Bool, HOST_METRICS),
    ignored("telemetry.disable_compat_1.9", Bool, OBSOLETE),
    ignored("telemetry.disable_per_tenancy_usage_metrics", Bool, ENTERPRISE),
];

const ALWAYS_PROMETHEUS: &str =
    "metrics are always available to Prometheus, at /v1/agent/metrics?format=prometheus";
const ALWAYS_RETRIED: &str =
    "agents start without the receivers of their metrics, and always retry to reach them";
const HOST_METRICS: &str = "use an agent for host metrics, such as the node exporter of Prometheus";

/// Path of the collector's endpoint for traces (OTLP specification).
const TRACES_PATH: &str = "/v1/traces";

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TelemetryOptions {
    /// Whether CPU profiles are allowed without ACLs.
    pub enable_debug: bool,
    pub statsd_address: Option<SinkAddress>,
    /// Like statsd, but over TCP.
    pub statsite_address: Option<SinkAddress>,
    pub dogstatsd_addr: Option<SinkAddress>,
    pub dogstatsd_tags: Vec<String>,
    /// First part of the names that these receivers see.
    pub metrics_prefix: String,
    /// Whether the names of gauges do not contain the name of the node.
    pub disable_hostname: bool,
    /// Selects the metrics for these receivers.
    pub filter: PrefixFilter,
    /// `None`: traces are not exported.
    pub otlp: Option<OtlpOptions>,
}

/// Export of traces to an OpenTelemetry collector.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct OtlpOptions {
    /// Complete URL for traces. Shown without its path and parameters, which can be credentials.
    #[serde(serialize_with = "origin")]
    pub url: String,
    /// Shown without their values, which are often credentials.
    #[serde(serialize_with = "names")]
    pub headers: BTreeMap<String, Secret>,
    pub service_name: String,
    /// Further attributes of the agent.
    pub resource_attributes: BTreeMap<String, String>,
    /// Part of the traces that is exported, from 0 to 1.
    pub sample_ratio: f64,
    /// Trusted authorities; `None`: those of the system.
    pub ca_file: Option<PathBuf>,
}

/// Returns whether requests can be sent to a collector at this URL. Credentials belong in headers.
pub fn is_collector_url(text: &str) -> bool {
    let Ok(uri) = text.parse::<Uri>() else { return false };
    let has_host = uri.authority().is_some_and(|authority| !authority.as_str().contains('@'));
    has_host && matches!(uri.scheme_str(), Some("http" | "https"))
}

fn origin<S: Serializer>(url: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&primitives::loggable::origin(url))
}

fn names<S: Serializer>(
    headers: &BTreeMap<String, Secret>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(headers.keys())
}

impl ConfigBuilder<'_> {
    pub(super) fn telemetry(&mut self) -> TelemetryOptions {
        let prefix = self.optional_text("telemetry.metrics_prefix").unwrap_or(NAME_PREFIX);
        TelemetryOptions {
            enable_debug: self.optional_bool("enable_debug").unwrap_or(self.dev),
            metrics_prefix: prefix.trim_end_matches('.').to_owned(),
            disable_hostname: self.bool("telemetry.disable_hostname"),
            dogstatsd_tags: self.texts("telemetry.dogstatsd_tags"),
            statsd_address: self.sink_address("telemetry.statsd_address"),
            statsite_address: self.sink_address("telemetry.statsite_address"),
            dogstatsd_addr: self.sink_address("telemetry.dogstatsd_addr"),
            filter: self.prefix_filter(),
            otlp: self.otlp(),
        }
    }

    fn sink_address(&mut self, path: &str) -> Option<SinkAddress> {
        self.parse(path, |text| {
            SinkAddress::parse(text)
                .ok_or("an address such as \"127.0.0.1:8125\" or \"unix:///run/statsd.socket\"")
        })
    }

    /// Reads rules such as `+causeway.http`. Like Consul, skips invalid ones with a warning.
    fn prefix_filter(&mut self) -> PrefixFilter {
        let mut filter =
            PrefixFilter { default: self.bool("telemetry.filter_default"), ..Default::default() };
        for rule in self.texts("telemetry.prefix_filter") {
            match rule.split_at_checked(1) {
                Some(("+", prefix)) => filter.allowed.push(prefix.to_owned()),
                Some(("-", prefix)) => filter.blocked.push(prefix.to_owned()),
                _ => self.warn(format!(
                    "telemetry.prefix_filter: rule {rule:?} is ignored: it must begin with + or -"
                )),
            }
        }
        filter
    }

    fn otlp(&mut self) -> Option<OtlpOptions> {
        let headers = self.text_map("telemetry.otlp.headers");
        let service_name = self.optional_text("telemetry.otlp.service_name").unwrap_or("causeway");
        let ca_file = self.path("telemetry.otlp.ca_file");
        let resource_attributes = self.text_map("telemetry.otlp.resource_attributes");
        let sample_ratio = self.sample_ratio();
        let url = self.traces_url()?;
        Some(OtlpOptions {
            url,
            headers: headers.into_iter().map(|(name, value)| (name, Secret::new(value))).collect(),
            service_name: service_name.to_owned(),
            resource_attributes,
            sample_ratio,
            ca_file,
        })
    }

    /// Returns the URL for traces; `None` if they are not exported.
    fn traces_url(&mut self) -> Option<String> {
        if let Some(url) = self.collector_url("telemetry.otlp.traces_endpoint") {
            return Some(url);
        }
        let endpoint = self.collector_url("telemetry.otlp.endpoint")?;
        let base = endpoint.trim_end_matches('/');
        Some(format!("{}{TRACES_PATH}", base.strip_suffix(TRACES_PATH).unwrap_or(base)))
    }

    fn collector_url(&mut self, path: &str) -> Option<String> {
        let url = self.text(path)?;
        if !is_collector_url(url) {
            // It may contain a password.
            let expected = "a URL such as \"http://127.0.0.1:4318\", without user and password (use \
                            telemetry.otlp.headers)";
            self.add_bad_value(path, expected, "another value");
            return None;
        }
        Some(url.to_owned())
    }

    fn sample_ratio(&mut self) -> f64 {
        let path = "telemetry.otlp.sample_ratio";
        let Some(SettingValue::Float(ratio)) = self.value(path) else { return 1.0 };
        if !(0.0..=1.0).contains(ratio) {
            self.add_bad_value(path, "a number from 0 to 1", ratio.to_string());
        }
        *ratio
    }
}

#[cfg(test)]
mod tests {
    use cli::config_text::{ConfigFormat, SourceText};
    use serde_json::json;

    use crate::config::{HostInfo, LoadedConfig, error::ConfigErrors, flags::ConfigSources, load};

    fn loaded(telemetry: &str) -> Result<LoadedConfig, ConfigErrors> {
        let body = format!("node_name = \"a\" telemetry {{ {telemetry} }}");
        let source = SourceText { name: "a.hcl".to_owned(), format: ConfigFormat::Hcl, body };
        let sources = ConfigSources { dev: true, fragments: vec![source], ..Default::default() };
        load(&sources, &HostInfo::default())
    }

    #[test]
    fn all_keys_are_applied() {
        let loaded = loaded(
            r#"statsd_address = "statsd:9125" statsite_address = "10.0.0.1" dogstatsd_addr = "unix:///a"
            dogstatsd_tags = ["env:x"] metrics_prefix = "consul" disable_hostname = true
            prefix_filter = ["+consul.http", "-consul", "consul.dns"] filter_default = false
            otlp { endpoint = "https://otel:4318/" headers = { authorization = "s3cret" } sample_ratio = 0.25
                resource_attributes = { env = "x" } }"#,
        )
        .unwrap();
        assert_eq!(
            loaded.warnings,
            ["telemetry.prefix_filter: rule \"consul.dns\" is ignored: it must begin with + or -"]
        );
        assert!(!format!("{:?}", loaded.agent).contains("s3cret"));
        assert_eq!(
            loaded.agent.to_redacted_json()["telemetry"],
            json!({
                "enable_debug": true,
                "statsd_address": "statsd:9125",
                "statsite_address": "10.0.0.1:8125",
                "dogstatsd_addr": "unix:///a",
                "dogstatsd_tags": ["env:x"],
                "metrics_prefix": "consul",
                "disable_hostname": true,
                "filter": { "allowed": ["consul.http"], "blocked": ["consul"], "default": false },
                "otlp": {
                    "url": "https://otel:4318",
                    "headers": ["authorization"],
                    "service_name": "causeway",
                    "resource_attributes": { "env": "x" },
                    "sample_ratio": 0.25,
                    "ca_file": null,
                },
            })
        );
    }

    #[test]
    fn endpoint_for_traces_is_used_as_it_is() {
        let url = |otlp: &str| loaded(&format!("otlp {{ {otlp} }}")).unwrap().agent.telemetry.otlp;
        let url = |otlp: &str| url(otlp).map(|options| options.url);
        let expected = Some("http://a/v1/traces".to_owned());
        assert_eq!(url("endpoint = \"http://a\""), expected);
        assert_eq!(url("endpoint = \"http://a/v1/traces\" traces_endpoint = \"\""), expected);
        let own = "endpoint = \"http://a\" traces_endpoint = \"http://b/in\"";
        assert_eq!(url(own).as_deref(), Some("http://b/in"));
        assert_eq!(url("headers = { a = \"b\" }"), None);
    }

    #[test]
    fn invalid_values_are_errors() {
        for (telemetry, error) in [
            ("statsd_address = \"a:b\"", "an address such as"),
            ("otlp { endpoint = \"localhost:4318\" }", "a URL such as"),
            ("otlp { endpoint = \"http://user:s3cret@otel\" }", "a URL such as"),
            ("otlp { sample_ratio = 1.5 }", "a number from 0 to 1"),
        ] {
            let errors = loaded(telemetry).unwrap_err().to_string();
            assert!(errors.contains(error) && !errors.contains("s3cret"), "{errors}");
        }
    }
}
