//! Envoy's bootstrap file: who it is, where its agent is, and what it needs before it can ask.
//!
//! The tags of statistics have the names that dashboards for Consul use.

use std::{collections::BTreeMap, net::SocketAddr};

use anyhow::{Context, bail};
use discovery::settings::ProxySettings;
use serde_json::{Value, json};

/// A key in the metadata of the node: this file enables internal listeners.
pub(crate) const RELAYS_KEY: &str = "causeway_relays";

/// A key in the metadata of the node: this file has [`AGENT_CLUSTER`], to which listeners can send their failures.
pub(crate) const FAILURE_LOGS_KEY: &str = "causeway_failure_logs";

pub(crate) const AGENT_CLUSTER: &str = "local_agent";
const ADMIN_CLUSTER: &str = "self_admin";
const PROMETHEUS_CLUSTER: &str = "prometheus_backend";

/// Parts of the name of a cluster, `[N~][SUBSET.]SERVICE.default.DC.internal.TRUST-DOMAIN`, as tags.
const CLUSTER_TAGS: [(&str, &str); 3] = [
    ("consul.destination.service_subset", r"([^.~]+)\.[^.]+\.default\.[^.]+"),
    ("consul.destination.service", r"(?:[^.]+\.)?([^.~]+)\.default\.[^.]+"),
    ("consul.destination.datacenter", r"(?:[^.]+\.)?[^.]+\.default\.([^.]+)"),
];

pub struct Bootstrap<'a> {
    pub settings: &'a ProxySettings,
    /// For variables in the URLs of statistics.
    pub environment: &'a BTreeMap<String, String>,
    pub agent: AgentAddress,
    pub tls: Option<AgentTrust>,
    pub token: Option<String>,
    pub admin: SocketAddr,
    pub admin_access_log: Option<&'a str>,
    /// Serves `/ready`, in addition to `envoy_ready_bind_addr`.
    pub ready: Option<SocketAddr>,
    /// The path on `envoy_prometheus_bind_addr`.
    pub scrape_path: &'a str,
    /// A local port that answers these requests instead of Envoy.
    pub scrape_backend: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AgentAddress {
    Tcp(SocketAddr),
    Unix(String),
}

/// How Envoy verifies the certificate of the agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentTrust {
    /// In PEM form.
    pub authorities: String,
    /// `None`: any certificate of these authorities.
    pub server_name: Option<String>,
}

impl Bootstrap<'_> {
    pub fn to_json(&self) -> anyhow::Result<Value> {
        let ProxySettings { registration, options, .. } = self.settings;
        let mut clusters =
            vec![self.agent_cluster(), static_cluster(ADMIN_CLUSTER, address(self.admin))];
        clusters.extend(self.scrape_backend.map(|port| {
            static_cluster(PROMETHEUS_CLUSTER, address(([127, 0, 0, 1], port).into()))
        }));
        let extra = &options.envoy_extra_static_clusters_json;
        clusters.extend(objects("envoy_extra_static_clusters_json", extra)?);
        // Without a timeout, Envoy is not ready before it has its configuration.
        let from_stream =
            json!({ "ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": "0s" });
        let access_log = self
            .admin_access_log
            .map(|path| extension("access_loggers.file.v3.FileAccessLog", json!({ "path": path })));
        let mut file = json!({
            "node": {
                "id": registration.id,
                "cluster": registration.represented_service(),
                "metadata": {
                    "namespace": "default", "partition": "default", RELAYS_KEY: "1", FAILURE_LOGS_KEY: "1",
                },
            },
            "admin": { "address": address(self.admin), "access_log": Vec::from_iter(access_log) },
            "bootstrap_extensions": [extension("bootstrap.internal_listener.v3.InternalListener", json!({}))],
            "layered_runtime": { "layers": [{ "name": "base", "static_layer": {
                // By default, Envoy rejects all but short regular expressions.
                "re2.max_program_size.error_level": 1 << 20,
                // Otherwise, one value of a repeated header would satisfy an allow for all of them.
                "envoy.reloadable_features.rbac_match_headers_individually": false,
            } }] },
            "static_resources": { "clusters": clusters, "listeners": self.listeners()? },
            "dynamic_resources": {
                "ads_config": self.agent_api("DELTA_GRPC"),
                "cds_config": from_stream,
                "lds_config": from_stream,
            },
            "cluster_manager": { "load_stats_config": self.agent_api("GRPC") },
            "stats_config": { "stats_tags": self.stats_tags(), "use_all_default_tags": true },
            "stats_sinks": self.stats_sinks()?,
        });
        if !options.envoy_stats_flush_interval.is_empty() {
            let interval = primitives::duration::parse(&options.envoy_stats_flush_interval)
                .context("envoy_stats_flush_interval")?;
            file["stats_flush_interval"] = format!("{}s", interval.as_secs_f64()).into();
        }
        if let Some(tracing) = objects("envoy_tracing_json", &options.envoy_tracing_json)?.pop() {
            file["tracing"] = tracing;
        }
        Ok(file)
    }

    /// As in Consul, a URL may be `$VARIABLE`, or contain `${HOST_IP}`.
    fn expand(&self, url: &str) -> anyhow::Result<String> {
        let variable = |name: &str| {
            self.environment
                .get(name)
                .with_context(|| format!("the environment variable {name} is not set"))
        };
        match url.strip_prefix('$') {
            Some(name) => variable(name.trim_matches(['{', '}'])).cloned(),
            None if url.contains("${HOST_IP}") => {
                Ok(url.replace("${HOST_IP}", variable("HOST_IP")?))
            }
            None => Ok(url.to_owned()),
        }
    }

    fn agent_cluster(&self) -> Value {
        let agent = match &self.agent {
            AgentAddress::Tcp(addr) => address(*addr),
            AgentAddress::Unix(path) => json!({ "pipe": { "path": path } }),
        };
        let mut cluster = static_cluster(AGENT_CLUSTER, agent);
        let http2 = json!({ "connection_keepalive": { "interval": "30s", "timeout": "30s" } });
        let options = json!({ "explicit_http_config": { "http2_protocol_options": http2 } });
        let options = extension("upstreams.http.v3.HttpProtocolOptions", options);
        cluster["typed_extension_protocol_options"] = json!({ "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": options["typed_config"] });
        if let Some(AgentTrust { authorities, server_name }) = &self.tls {
            let names = server_name.iter().map(|name| {
                let kind =
                    if name.parse::<std::net::IpAddr>().is_ok() { "IP_ADDRESS" } else { "DNS" };
                json!({ "san_type": kind, "matcher": { "exact": name } })
            });
            let context = json!({ "common_tls_context": {
                "tls_params": { "tls_maximum_protocol_version": "TLSv1_3" },
                "alpn_protocols": ["h2"],
                "validation_context": {
                    "trusted_ca": { "inline_string": authorities },
                    "match_typed_subject_alt_names": names.collect::<Value>(),
                },
            } });
            cluster["transport_socket"] =
                extension("transport_sockets.tls.v3.UpstreamTlsContext", context);
        }
        cluster
    }

    fn agent_api(&self, api_type: &str) -> Value {
        let token = self
            .token
            .iter()
            .map(|token| json!({ "key": "x-consul-token", "value": token.replace('%', "%%") }));
        // By default, Envoy would wait up to 30 s after the agent has been away.
        let retries =
            json!({ "retry_back_off": { "base_interval": "0.25s", "max_interval": "2s" } });
        json!({
            "api_type": api_type,
            "transport_api_version": "V3",
            "set_node_on_first_message_only": true,
            "grpc_services": [{
                "initial_metadata": token.collect::<Value>(),
                "envoy_grpc": { "cluster_name": AGENT_CLUSTER, "retry_policy": retries },
            }],
        })
    }

    /// Returns the listeners that publish single pages of the admin interface.
    fn listeners(&self) -> anyhow::Result<Vec<Value>> {
        let options = &self.settings.options;
        let configured = |key: &str, addr: &str| {
            let parsed = (!addr.is_empty()).then(|| {
                addr.parse().with_context(|| format!("{key}: {addr:?} is not of the form IP:port"))
            });
            parsed.transpose()
        };
        // The admin interface only changes something for this method.
        let no_change =
            json!({ "name": ":method", "string_match": { "exact": "POST" }, "invert_match": true });
        let route = |condition: &str, path: &str, cluster: &str, rewritten: &str| json!({ "match": { condition: path, "headers": [no_change] }, "route": { "cluster": cluster, "prefix_rewrite": rewritten } });
        let backend =
            if self.scrape_backend.is_some() { PROMETHEUS_CLUSTER } else { ADMIN_CLUSTER };
        let pages = [
            (
                "ready",
                self.ready.or(configured("envoy_ready_bind_addr", &options.envoy_ready_bind_addr)?),
                route("path", "/ready", ADMIN_CLUSTER, "/ready"),
            ),
            (
                "prometheus_metrics",
                configured("envoy_prometheus_bind_addr", &options.envoy_prometheus_bind_addr)?,
                route("path", self.scrape_path, backend, "/stats/prometheus"),
            ),
            (
                "metrics",
                configured("envoy_stats_bind_addr", &options.envoy_stats_bind_addr)?,
                route("path_separated_prefix", "/stats", ADMIN_CLUSTER, "/stats"),
            ),
        ];
        Ok(pages
            .into_iter()
            .filter_map(|(name, addr, route)| Some(page_listener(name, addr?, route)))
            .collect())
    }

    fn stats_tags(&self) -> Vec<Value> {
        let ProxySettings { registration, options, .. } = self.settings;
        let service = registration.represented_service();
        let own = options.envoy_stats_tags.iter().map(String::as_str).filter(|tag| !tag.is_empty());
        let mut fixed: Vec<_> = own.map(|tag| tag.split_once('=').unwrap_or((tag, "1"))).collect();
        fixed.extend([
            ("local_cluster", service),
            ("consul.source.service", service),
            ("consul.source.datacenter", registration.datacenter.as_str()),
        ]);
        let fixed = fixed
            .into_iter()
            .map(|(name, value)| json!({ "tag_name": name, "fixed_value": value }));
        let of_clusters = CLUSTER_TAGS.map(|(name, parts)| {
            json!({ "tag_name": name, "regex": format!(r"^cluster\.((?:\d+~)?{parts}\.internal\.[^.]+\.consul\.)") })
        });
        let upstream = r"^(?:tcp|http)\.upstream\.(([^.]+)\.default\.default\.[^.]+\.)";
        let mut tags: Vec<Value> = fixed
            .chain(of_clusters)
            .chain([json!({ "tag_name": "consul.upstream.service", "regex": upstream })])
            .collect();
        // Envoy does not start with two tags of the same name.
        let mut seen = std::collections::BTreeSet::new();
        tags.retain(|tag| seen.insert(tag["tag_name"].to_string()));
        tags
    }

    fn stats_sinks(&self) -> anyhow::Result<Vec<Value>> {
        let mut sinks = Vec::new();
        let options = &self.settings.options;
        for (key, url, name, message) in [
            ("envoy_statsd_url", &options.envoy_statsd_url, "statsd", "StatsdSink"),
            ("envoy_dogstatsd_url", &options.envoy_dogstatsd_url, "dog_statsd", "DogStatsdSink"),
        ] {
            if url.is_empty() {
                continue;
            }
            let expanded = self.expand(url).context(key)?;
            let udp = expanded.strip_prefix("udp://").map(str::parse);
            let address = match (udp, expanded.strip_prefix("unix://")) {
                (Some(Ok(addr)), _) => address(addr),
                (_, Some(path)) => json!({ "pipe": { "path": path } }),
                _ => bail!("{key}: {url:?} is not of the form udp://IP:port or unix://path"),
            };
            let config = json!({ "@type": format!("type.googleapis.com/envoy.config.metrics.v3.{message}"), "address": address });
            sinks.push(
                json!({ "name": format!("envoy.stat_sinks.{name}"), "typed_config": config }),
            );
        }
        Ok(sinks)
    }
}

/// Reads a setting whose text is objects of JSON, separated by commas.
fn objects(key: &str, setting: &Value) -> anyhow::Result<Vec<Value>> {
    anyhow::ensure!(setting.is_null() || setting.is_string(), "{key}: expected JSON in a string");
    let objects = format!("[{}]", setting.as_str().unwrap_or_default());
    serde_json::from_str(&objects).with_context(|| format!("{key}: invalid JSON"))
}

fn address(addr: SocketAddr) -> Value {
    json!({ "socket_address": { "address": addr.ip(), "port_value": addr.port() } })
}

/// `message` is a name within `envoy.extensions`.
fn extension(message: &str, mut config: Value) -> Value {
    config["@type"] = format!("type.googleapis.com/envoy.extensions.{message}").into();
    json!({ "name": message, "typed_config": config })
}

fn static_cluster(name: &str, address: Value) -> Value {
    let endpoints = json!([{ "lb_endpoints": [{ "endpoint": { "address": address } }] }]);
    json!({ "name": name, "connect_timeout": "5s", "load_assignment": { "cluster_name": name, "endpoints": endpoints } })
}

fn page_listener(name: &str, addr: SocketAddr, route: Value) -> Value {
    let timeout = format!("{}s", discovery::ingress_ports::HEAD_TIMEOUT.as_secs());
    let http = json!({
        "stat_prefix": format!("envoy_{name}"),
        "common_http_protocol_options": { "idle_timeout": timeout },
        "request_headers_timeout": timeout,
        "normalize_path": true,
        "route_config": { "virtual_hosts": [{ "name": name, "domains": ["*"], "routes": [route] }] },
        "http_filters": [extension("filters.http.router.v3.Router", json!({}))],
    });
    let filter =
        extension("filters.network.http_connection_manager.v3.HttpConnectionManager", http);
    json!({ "name": format!("envoy_{name}_listener"), "address": address(addr), "filter_chains": [{ "filters": [filter] }] })
}
