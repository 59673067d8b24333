//! Access to the HTTP API, and its headers.

use std::collections::BTreeMap;

use hyper::header::{HeaderName, HeaderValue};
use lan_agent::agent::ClientFailover;
use lan_agent::http::{network::Network, rules::HEAD_LEN_MAX};
use serde::Serialize;
use topology::Datacenter;

use crate::config::{
    build::ConfigBuilder,
    keys::{
        ConfigKey, NOT_IMPLEMENTED,
        ValueKind::{Block, Bool, Integer, Text, TextList, TextMap, Time},
        alias, ignored, used,
    },
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("http_config", Block),
    used("http_config.response_headers", TextMap),
    // Removed in Consul 1.0, but still in many files.
    alias("http_api_response_headers", TextMap, "http_config.response_headers"),
    used("http_config.block_endpoints", TextList),
    used("http_config.allow_write_http_from", TextList).flag(
        "allow-write-http-from=network",
        "Network that may write through the HTTP API. Can be repeated.",
    ),
    used("http_config.max_header_bytes", Integer),
    used("http_config.catalog_failover", Bool),
    used("http_config.failover", Bool),
    used("http_config.remote_datacenter", Text),
    ignored("http_config.use_cache", Bool, NOT_IMPLEMENTED),
    ignored("http_config.read_timeout", Time, FIXED_HTTP_TIMEOUTS),
    ignored("http_config.read_header_timeout", Time, FIXED_HTTP_TIMEOUTS),
    ignored("http_config.write_timeout", Time, FIXED_HTTP_TIMEOUTS),
    ignored("http_config.idle_timeout", Time, FIXED_HTTP_TIMEOUTS),
    ignored("disable_http_unprintable_char_filter", Bool, NOT_IMPLEMENTED),
    ignored("disable_kv_key_validation", Bool, NOT_IMPLEMENTED),
];

const FIXED_HTTP_TIMEOUTS: &str =
    "Causeway always closes connections whose clients neither send nor receive for two minutes";

/// Minimum of `max_header_bytes`. Requests of real clients would not fit below it.
const HEAD_LEN_MIN: usize = 8 * 1024;

/// Maximum of `max_header_bytes`. Every connection may use this much memory.
const HEAD_LEN_CAP: usize = 1024 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HttpOptions {
    /// Added to every response.
    pub response_headers: BTreeMap<String, String>,
    /// Path prefixes that return 403.
    pub block_endpoints: Vec<String>,
    /// Networks that may write; empty: all.
    pub allow_write_http_from: Vec<Network>,
    /// Bytes. Smaller request headers are always accepted, headers of twice the size never.
    pub max_header_bytes: usize,
    /// Whether lookups follow failovers and drains.
    pub failover: bool,
    /// Whether the catalog shows the instances that answer lookups, instead of the registered ones.
    pub catalog_failover: bool,
    /// Whose keys, transactions and sessions the listeners `remote_http` and `remote_https` serve.
    pub remote_datacenter: Option<Datacenter>,
}

impl HttpOptions {
    pub fn client_failover(&self) -> ClientFailover {
        match (self.failover, self.catalog_failover) {
            (false, _) => ClientFailover::Off,
            (true, false) => ClientFailover::Lookups,
            (true, true) => ClientFailover::LookupsAndCatalog,
        }
    }
}

impl ConfigBuilder<'_> {
    pub(super) fn http(&mut self) -> HttpOptions {
        let mut allow_write_http_from = Vec::new();
        for text in self.texts("http_config.allow_write_http_from") {
            match text.parse() {
                Ok(network) => allow_write_http_from.push(network),
                Err(error) => {
                    self.add_bad_value("http_config.allow_write_http_from", "networks", error)
                }
            }
        }
        let response_headers = self.text_map("http_config.response_headers");
        for (name, value) in &response_headers {
            let is_valid =
                name.parse::<HeaderName>().is_ok() && value.parse::<HeaderValue>().is_ok();
            if !is_valid {
                let found = format!("{name:?} = {value:?}");
                self.add_bad_value("http_config.response_headers", "valid HTTP headers", found);
            }
        }
        HttpOptions {
            response_headers,
            block_endpoints: self.texts("http_config.block_endpoints"),
            allow_write_http_from,
            max_header_bytes: self.head_len(),
            failover: self.has_failover(),
            catalog_failover: self.bool("http_config.catalog_failover"),
            remote_datacenter: self.remote_datacenter(),
        }
    }

    fn has_failover(&mut self) -> bool {
        const PATH: &str = "http_config.failover";
        let is_off = self.optional_bool(PATH) == Some(false);
        if is_off && self.bool("http_config.catalog_failover") {
            self.add_rule_violation(format!(
                "http_config.catalog_failover has no effect with {PATH} = false: remove one"
            ));
        }
        !is_off
    }

    fn remote_datacenter(&mut self) -> Option<Datacenter> {
        const PATH: &str = "http_config.remote_datacenter";
        let has_port = self.port("ports.remote_http").or(self.port("ports.remote_https")).is_some();
        if has_port != self.text(PATH).is_some() {
            self.add_rule_violation(format!(
                "{PATH} and ports.remote_http (or ports.remote_https) need each other: set both"
            ));
        }
        self.datacenter(PATH)
    }

    fn head_len(&mut self) -> usize {
        const PATH: &str = "http_config.max_header_bytes";
        // Zero and negative values select the default, as in Consul.
        let configured = match usize::try_from(self.integer(PATH)) {
            Ok(0) | Err(_) => return HEAD_LEN_MAX,
            Ok(configured) => configured,
        };
        let effective = configured.clamp(HEAD_LEN_MIN, HEAD_LEN_CAP);
        if effective != configured {
            self.warn(format!("{PATH} is {configured}: using {effective} instead"));
        }
        effective
    }
}
