//! The environment variables of OpenTelemetry, as settings below `telemetry.otlp`.
//!
//! They are often set for all programs of a machine or cluster, so some are meant for exporters that
//! this program does not have, such as gRPC. Such values are ignored with a warning, as the
//! specification requires; they never keep the agent from starting. A variable for traces
//! (`OTEL_EXPORTER_OTLP_TRACES_...`) takes precedence over the one for all signals.

use cli::config_text::{ConfigFormat, SourceText};
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

use crate::config::agent::telemetry::is_collector_url;

const DISABLED: &str = "OTEL_SDK_DISABLED";
const EXPORTER: &str = "OTEL_TRACES_EXPORTER";
const SAMPLER: &str = "OTEL_TRACES_SAMPLER";
const SAMPLER_ARG: &str = "OTEL_TRACES_SAMPLER_ARG";
const SERVICE_NAME: &str = "OTEL_SERVICE_NAME";
const RESOURCE_ATTRIBUTES: &str = "OTEL_RESOURCE_ATTRIBUTES";

/// What the environment contributes to the configuration.
#[derive(Debug, Default)]
pub struct OtelEnvironment {
    /// `None` if no variable has an effect.
    pub settings: Option<SourceText>,
    /// Values that are ignored, with the reason.
    pub warnings: Vec<String>,
}

/// Collects the settings. `F` returns the value of a variable.
struct Reader<F> {
    variable: F,
    otlp: Map<String, Value>,
    /// Variables that have an effect.
    names: Vec<String>,
    warnings: Vec<String>,
}

impl OtelEnvironment {
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let (otlp, names, warnings) = Default::default();
        let mut reader = Reader { variable, otlp, names, warnings };
        reader.read();
        let Reader { otlp, names, warnings, .. } = reader;
        let settings = (!names.is_empty()).then(|| SourceText {
            name: names.join(", "),
            format: ConfigFormat::Json,
            body: json!({ "telemetry": { "otlp": otlp } }).to_string(),
        });
        Self { settings, warnings }
    }
}

impl<F: Fn(&str) -> Option<String>> Reader<F> {
    fn read(&mut self) {
        if self.get(DISABLED).is_some_and(|text| text.eq_ignore_ascii_case("true")) {
            return self.disable(DISABLED);
        }
        let exporters = self.get(EXPORTER).unwrap_or_else(|| "otlp".to_owned());
        if !exporters.split(',').any(|exporter| exporter.trim() == "otlp") {
            if exporters != "none" {
                self.warnings.push(format!(
                    "traces are not exported: {EXPORTER} is {exporters:?}, and Causeway only \
                     supports \"otlp\""
                ));
            }
            return self.disable(EXPORTER);
        }
        self.exporter();
        self.resource();
        self.sampler();
    }

    /// Returns the value of a variable. Empty values count as missing (specification).
    fn get(&self, name: &str) -> Option<String> {
        let value = (self.variable)(name)?.trim().to_owned();
        Some(value).filter(|value| !value.is_empty())
    }

    fn set(&mut self, name: &str, key: &str, value: impl Into<Value>) {
        self.otlp.insert(key.to_owned(), value.into());
        self.names.push(name.to_owned());
    }

    /// Also replaces the endpoint in configuration files.
    fn disable(&mut self, name: &str) {
        self.set(name, "endpoint", "");
        self.otlp.insert("traces_endpoint".to_owned(), "".into());
    }

    /// Returns the name and the value of a variable of the exporter.
    fn exporter_variable(&self, name: &str) -> Option<(String, String)> {
        let names =
            [format!("OTEL_EXPORTER_OTLP_TRACES_{name}"), format!("OTEL_EXPORTER_OTLP_{name}")];
        names.into_iter().find_map(|name| {
            let value = self.get(&name)?;
            Some((name, value))
        })
    }

    fn exporter(&mut self) {
        let endpoint = self.exporter_variable("ENDPOINT");
        if let Some((name, protocol)) = self.exporter_variable("PROTOCOL")
            && !protocol.starts_with("http/")
        {
            // Headers and certificates are meant for the same collector.
            self.warnings.extend(endpoint.map(|(endpoint, _)| {
                format!(
                    "{endpoint} is ignored: {name} is {protocol:?}, and Causeway only supports \
                     http/json. To export traces, set OTEL_EXPORTER_OTLP_TRACES_PROTOCOL to it and \
                     OTEL_EXPORTER_OTLP_TRACES_ENDPOINT to a URL"
                )
            }));
            return;
        }
        match endpoint {
            Some((name, url)) if !is_collector_url(&url) => {
                // It may contain a password.
                self.warnings.push(format!(
                    "{name} is ignored: it is not a URL such as http://127.0.0.1:4318, without user \
                     and password (use OTEL_EXPORTER_OTLP_HEADERS)"
                ));
                return;
            }
            Some((name, url)) if name.contains("_TRACES_") => {
                self.set(&name, "traces_endpoint", url);
            }
            Some((name, url)) => {
                self.set(&name, "endpoint", url);
                self.otlp.insert("traces_endpoint".to_owned(), "".into());
            }
            None => {}
        }
        if let Some((name, text)) = self.exporter_variable("HEADERS") {
            let headers = self.pairs(&name, &text);
            self.set(&name, "headers", headers);
        }
        if let Some((name, path)) = self.exporter_variable("CERTIFICATE") {
            self.set(&name, "ca_file", path);
        }
    }

    fn resource(&mut self) {
        let mut service = self.get(SERVICE_NAME).map(|name| (SERVICE_NAME, Value::from(name)));
        if let Some(text) = self.get(RESOURCE_ATTRIBUTES) {
            let mut attributes = self.pairs(RESOURCE_ATTRIBUTES, &text);
            let name = attributes.remove("service.name");
            service = service.or(name.map(|name| (RESOURCE_ATTRIBUTES, name)));
            self.set(RESOURCE_ATTRIBUTES, "resource_attributes", attributes);
        }
        if let Some((variable, name)) = service {
            self.set(variable, "service_name", name);
        }
    }

    /// All agents choose the same traces by their IDs, so samplers with and without `parentbased_`
    /// have the same effect.
    fn sampler(&mut self) {
        let sampler = self.get(SAMPLER);
        let name = sampler.as_deref().map(|name| name.trim_start_matches("parentbased_"));
        let argument = self.get(SAMPLER_ARG);
        match (name, argument) {
            (Some("always_on"), _) => self.set(SAMPLER, "sample_ratio", 1.0),
            (Some("always_off"), _) => self.set(SAMPLER, "sample_ratio", 0.0),
            (None | Some("traceidratio"), Some(text)) => {
                match text.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio)) {
                    Some(ratio) => self.set(SAMPLER_ARG, "sample_ratio", ratio),
                    None => self.warnings.push(format!(
                        "{SAMPLER_ARG} is ignored: {text:?} is not a number from 0 to 1"
                    )),
                }
            }
            (None | Some("traceidratio"), None) => {}
            (Some(other), _) => self.warnings.push(format!(
                "{SAMPLER} is ignored: Causeway does not support {other:?}. Use \"traceidratio\" with \
                 {SAMPLER_ARG}"
            )),
        }
    }

    /// Parses `name=value,name=value`, with percent-encoded values.
    fn pairs(&mut self, variable: &str, text: &str) -> Map<String, Value> {
        let mut pairs = Map::new();
        for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
            let Some((name, value)) = pair.split_once('=') else {
                // It may be a secret.
                self.warnings.push(format!("{variable}: a part without \"=\" is ignored"));
                continue;
            };
            let value = percent_decode_str(value.trim()).decode_utf8_lossy().into_owned();
            pairs.insert(name.trim().to_owned(), value.into());
        }
        pairs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the settings below `telemetry.otlp`, and the warnings.
    fn read(variables: &[(&str, &str)]) -> (Value, Vec<String>) {
        let environment = OtelEnvironment::read(|name| {
            let found = variables.iter().find(|(variable, _)| *variable == name);
            found.map(|(_, value)| (*value).to_owned())
        });
        let settings = environment.settings.map(|text| {
            let mut body: Value = serde_json::from_str(&text.body).unwrap();
            body["telemetry"]["otlp"].take()
        });
        (settings.unwrap_or_default(), environment.warnings)
    }

    #[test]
    fn standard_variables_configure_the_export() {
        let (settings, warnings) = read(&[
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://otel:4318"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Basic%20YTpi, x = 1"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
            ("OTEL_TRACES_SAMPLER_ARG", "0.5"),
            ("OTEL_SERVICE_NAME", ""),
            ("OTEL_RESOURCE_ATTRIBUTES", "service.name=a,deployment.environment=b"),
        ]);
        let expected = json!({
            "endpoint": "http://otel:4318",
            "traces_endpoint": "",
            "headers": { "authorization": "Basic YTpi", "x": "1" },
            "resource_attributes": { "deployment.environment": "b" },
            "service_name": "a",
            "sample_ratio": 0.5,
        });
        assert_eq!((settings, warnings), (expected, Vec::new()));
        assert_eq!(read(&[]), (Value::Null, Vec::new()));
    }

    #[test]
    fn variables_for_traces_take_precedence() {
        let (settings, warnings) = read(&[
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "otel:4317"),
            ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/json"),
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://otel/in"),
        ]);
        let expected = json!({ "traces_endpoint": "http://otel/in" });
        assert_eq!((settings, warnings), (expected, Vec::new()));
    }

    #[test]
    fn export_can_be_disabled() {
        let disabled = json!({ "endpoint": "", "traces_endpoint": "" });
        let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://otel:4318");
        for (variable, warnings) in [
            (("OTEL_SDK_DISABLED", "True"), 0),
            (("OTEL_TRACES_EXPORTER", "none"), 0),
            (("OTEL_TRACES_EXPORTER", "zipkin,console"), 1),
        ] {
            let (settings, found) = read(&[endpoint, variable]);
            assert_eq!((settings, found.len()), (disabled.clone(), warnings), "{variable:?}");
        }
        for variable in [("OTEL_SDK_DISABLED", "1"), ("OTEL_TRACES_EXPORTER", "console, otlp")] {
            assert_eq!(read(&[endpoint, variable]).0["endpoint"], "http://otel:4318");
        }
    }

    #[test]
    fn values_for_other_exporters_are_ignored_with_a_warning() {
        let grpc =
            [("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"), ("OTEL_EXPORTER_OTLP_ENDPOINT", "a:1")];
        for (variables, warning) in [
            (
                &grpc[..],
                "OTEL_EXPORTER_OTLP_ENDPOINT is ignored: OTEL_EXPORTER_OTLP_PROTOCOL is \"grpc\"",
            ),
            (
                &[("OTEL_EXPORTER_OTLP_ENDPOINT", "http://user:s3cret@a")],
                "OTEL_EXPORTER_OTLP_ENDPOINT is ignored: it is not a URL",
            ),
            (
                &[("OTEL_TRACES_SAMPLER", "jaeger_remote"), ("OTEL_TRACES_SAMPLER_ARG", "a=b")],
                "OTEL_TRACES_SAMPLER is ignored: Causeway does not support \"jaeger_remote\"",
            ),
            (&[("OTEL_TRACES_SAMPLER_ARG", "2")], "OTEL_TRACES_SAMPLER_ARG is ignored: \"2\""),
        ] {
            let (settings, warnings) = read(variables);
            assert_eq!(settings, Value::Null);
            let [found] = warnings.as_slice() else { panic!("{warnings:?}") };
            assert!(found.starts_with(warning) && !found.contains("s3cret"), "{found}");
        }
    }
}
