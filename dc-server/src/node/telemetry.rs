//! Starts the export of metrics and traces according to the configuration.

pub mod environment;

use std::fs;

use anyhow::Context;
use certs::resolver::HostResolver;
use cli::{logging::SpanExport, release};
use client::forward_proxy::ForwardProxies;
use host::metrics::statsd::{StatsdDialect, StatsdFormat};
use lan_agent::telemetry::{
    sink::{MetricsSink, SinkTransport},
    traces::{self, ExportConfig},
};
use primitives::text;
use tokio_util::task::AbortOnDropHandle;

use super::Environment;
use crate::config::agent::{AgentConfig, telemetry::OtlpOptions};

/// Starts all configured exporters. Dropping their tasks stops the export.
pub fn start(
    config: &AgentConfig,
    environment: &Environment,
    spans: &SpanExport,
) -> anyhow::Result<Vec<AbortOnDropHandle<()>>> {
    let Environment { process, proxies, .. } = environment;
    let resolver = HostResolver::default();
    let mut tasks = Vec::new();
    for sink in sinks(config) {
        let export = sink.run(process.registry.clone(), resolver.clone());
        tasks.push(AbortOnDropHandle::new(tokio::spawn(export)));
    }
    if let Some(options) = &config.telemetry.otlp {
        let (queue, exporter) = traces::exporter(export_config(config, options, proxies)?);
        tasks.push(AbortOnDropHandle::new(tokio::spawn(exporter.run())));
        spans.start(queue);
    }
    Ok(tasks)
}

/// Returns the receivers of metrics.
fn sinks(config: &AgentConfig) -> Vec<MetricsSink> {
    let options = &config.telemetry;
    let plain = StatsdFormat {
        dialect: StatsdDialect::Plain,
        prefix: options.metrics_prefix.clone(),
        node: (!options.disable_hostname).then(|| config.node_name.to_string()),
        tags: Vec::new(),
        filter: options.filter.clone(),
    };
    let tagged = StatsdFormat {
        dialect: StatsdDialect::DogStatsd,
        node: None,
        tags: options.dogstatsd_tags.clone(),
        ..plain.clone()
    };
    let all = [
        (&options.statsd_address, SinkTransport::Datagram, plain.clone()),
        (&options.statsite_address, SinkTransport::Stream, plain),
        (&options.dogstatsd_addr, SinkTransport::Datagram, tagged),
    ];
    let configured = all.into_iter().filter_map(|(address, transport, format)| {
        Some(MetricsSink { address: address.clone()?, transport, format })
    });
    configured.collect()
}

fn export_config(
    config: &AgentConfig,
    options: &OtlpOptions,
    proxies: &ForwardProxies,
) -> anyhow::Result<ExportConfig> {
    let authorities = match &options.ca_file {
        None => String::new(),
        Some(path) => fs::read(path)
            .map(text::decode_lossy)
            .with_context(|| format!("cannot read telemetry.otlp.ca_file {}", path.display()))?,
    };
    let own = [
        ("service.name", options.service_name.as_str()),
        ("service.version", release::VERSION),
        ("service.instance.id", config.node_name.as_str()),
        ("causeway.datacenter", config.datacenter.as_str()),
    ];
    let is_own = |name: &str| own.iter().any(|(own, _)| *own == name);
    let further = options.resource_attributes.iter().filter(|(name, _)| !is_own(name));
    let further = further.map(|(name, value)| (name.as_str(), value.as_str()));
    let resource = own.into_iter().chain(further);
    Ok(ExportConfig {
        url: options.url.clone(),
        headers: options.headers.clone(),
        authorities,
        proxies: proxies.clone(),
        resource: resource.map(|(name, value)| (name.to_owned(), value.into())).collect(),
        sample_ratio: options.sample_ratio,
    })
}
