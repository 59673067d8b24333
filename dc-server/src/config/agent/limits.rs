//! Limits for requests: sizes, timeouts, and rates.

use std::time::Duration;

use api::{
    go_json,
    rpc::{
        operation::{VALUE_LEN_MAX, WRITE_LEN_MAX},
        wire::DEADLINE_MAX,
    },
};
use certs::https::HANDSHAKE_TIMEOUT;
use lan_agent::{
    agent::REQUEST_TIMEOUT,
    http::rules::{WAIT_DEFAULT, WAIT_MAX},
};
use serde::Serialize;
use server::{
    dispatch::request_rates::{RPC_BURST, RateLimitMode, RequestRates},
    query::blocking::JITTER_FRACTION,
};
use transport::progress::EXTENSION_MAX;

use crate::config::{
    build::ConfigBuilder,
    keys::{
        ConfigKey,
        ValueKind::{Block, Float, Integer, Text, Time},
        ignored, used,
    },
    settings::SettingValue,
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("default_query_time", Time).default_time(WAIT_DEFAULT).flag(
        "default-query-time=duration",
        "Wait time of blocking queries that do not specify one. The default is 300s.",
    ),
    used("max_query_time", Time).default_time(WAIT_MAX).flag(
        "max-query-time=duration",
        "Maximum wait time of blocking queries. The default is 600s.",
    ),
    used("limits", Block),
    used("limits.http_max_conns_per_client", Integer).default_integer(200).reloadable(),
    used("limits.kv_max_value_size", Integer),
    used("limits.txn_max_req_len", Integer),
    used("limits.rpc_client_timeout", Time).default_time(REQUEST_TIMEOUT),
    used("limits.rpc_transfer_timeout", Time).default_time(EXTENSION_MAX),
    ignored("limits.rpc_max_conns_per_client", Integer, SINGLE_CONNECTION),
    used("limits.https_handshake_timeout", Time).default_time(HANDSHAKE_TIMEOUT),
    ignored("limits.rpc_handshake_timeout", Time, FIXED_HANDSHAKE_TIMEOUT),
    used("limits.rpc_rate", Float).reloadable(),
    used("limits.rpc_max_burst", Integer).default_integer(RPC_BURST as i64).reloadable(),
    used("limits.request_limits", Block),
    used("limits.request_limits.mode", Text).reloadable(),
    used("limits.request_limits.read_rate", Float).reloadable(),
    used("limits.request_limits.write_rate", Float).reloadable(),
];

const SINGLE_CONNECTION: &str = "agents use a single connection per server, and one address may use at most half of all handshakes";

const FIXED_HANDSHAKE_TIMEOUT: &str =
    "handshakes between agents have fixed timeouts of 2 s within a datacenter and 4 s between them";

/// Maximum wait time of a blocking query whose response arrives before the RPC deadline of the
/// agents. The jitter is added to the wait time, and the same amount is reserved for transmission.
fn longest_query_time() -> Duration {
    DEADLINE_MAX * JITTER_FRACTION / (JITTER_FRACTION + 2)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RequestLimits {
    /// Maximum connections from one address; 0: unlimited.
    pub http_max_conns_per_client: u32,
    #[serde(serialize_with = "go_json::duration")]
    pub https_handshake_timeout: Duration,
    /// Timeout of requests to servers, except for blocking queries and long transfers that advance.
    #[serde(serialize_with = "go_json::duration")]
    pub rpc_client_timeout: Duration,
    /// How much longer such a transfer may take; may be zero.
    #[serde(serialize_with = "go_json::duration")]
    pub rpc_transfer_timeout: Duration,
    /// In bytes.
    pub kv_max_value_size: usize,
    /// In bytes.
    pub txn_max_req_len: usize,
    /// Wait time of blocking queries that do not specify one.
    #[serde(serialize_with = "go_json::duration")]
    pub default_query_time: Duration,
    /// Maximum wait time of blocking queries.
    #[serde(serialize_with = "go_json::duration")]
    pub max_query_time: Duration,
}

impl ConfigBuilder<'_> {
    pub(super) fn limits(&mut self) -> RequestLimits {
        let kv_max_value_size = self.write_len("limits.kv_max_value_size");
        // As in Consul, the larger value limits transactions.
        let txn_max_req_len = self.write_len("limits.txn_max_req_len").max(kv_max_value_size);
        RequestLimits {
            http_max_conns_per_client: {
                // As in Consul, a negative number means no limit, like 0.
                let limit = self.integer("limits.http_max_conns_per_client").max(0);
                u32::try_from(limit).unwrap_or(u32::MAX)
            },
            https_handshake_timeout: self.timeout("limits.https_handshake_timeout", Duration::MAX),
            rpc_client_timeout: self.timeout("limits.rpc_client_timeout", DEADLINE_MAX),
            rpc_transfer_timeout: self.at_most(
                "limits.rpc_transfer_timeout",
                self.duration("limits.rpc_transfer_timeout"),
                EXTENSION_MAX,
            ),
            kv_max_value_size,
            txn_max_req_len,
            default_query_time: self.timeout("default_query_time", longest_query_time()),
            max_query_time: self.timeout("max_query_time", longest_query_time()),
        }
    }

    /// Returns a size limit for writes.
    fn write_len(&mut self, path: &str) -> usize {
        let Some(configured) = self.positive_count(path) else { return VALUE_LEN_MAX };
        self.at_most(path, usize::try_from(configured).unwrap_or(usize::MAX), WRITE_LEN_MAX)
    }

    /// Returns a duration, reduced to `max`. Zero selects the default.
    pub(super) fn timeout(&mut self, path: &str, max: Duration) -> Duration {
        self.at_most(path, self.positive_duration(path), max)
    }

    pub(super) fn request_rates(&mut self) -> RequestRates {
        let mode = self.parse("limits.request_limits.mode", |text| {
            RateLimitMode::from_name(text).ok_or("disabled, permissive or enforcing")
        });
        RequestRates {
            mode: mode.unwrap_or_default(),
            read_rate: self.rate("limits.request_limits.read_rate"),
            write_rate: self.rate("limits.request_limits.write_rate"),
            rpc_rate: self.rate("limits.rpc_rate"),
            rpc_max_burst: self.count("limits.rpc_max_burst"),
        }
    }

    /// Returns a number of requests per second. Negative numbers mean unlimited, as in Consul.
    fn rate(&mut self, path: &str) -> Option<f64> {
        let Some(SettingValue::Float(rate)) = self.value(path) else { return None };
        if *rate == 0.0 {
            let expected = "a number above 0, or -1 for no limit: 0 would reject all requests";
            self.add_bad_value(path, expected, "0");
        }
        Some(*rate).filter(|rate| *rate > 0.0)
    }
}

#[cfg(test)]
mod tests {
    use cli::config_text::{ConfigFormat, SourceText};

    use super::*;
    use crate::config::{HostInfo, build, flags::ConfigSources};

    fn rates(limits: &str) -> Result<RequestRates, String> {
        let text = SourceText {
            name: "a.hcl".to_owned(),
            format: ConfigFormat::Hcl,
            body: format!("limits {{ {limits} }}"),
        };
        let host = HostInfo { name: Some("n1".to_owned()), addresses: Vec::new() };
        let loaded =
            build(&ConfigSources { dev: true, ..ConfigSources::default() }, &[text], &host);
        loaded.map(|loaded| loaded.agent.request_rates).map_err(|errors| errors.to_string())
    }

    #[test]
    fn rates_are_unlimited_unless_configured() {
        assert_eq!(rates(""), Ok(RequestRates::default()));
        let unlimited = "request_limits { mode = \"disabled\" read_rate = -1 write_rate = -1 }";
        assert_eq!(rates(unlimited), Ok(RequestRates::default()));
        let limited = "request_limits { mode = \"enforcing\" read_rate = 500 write_rate = 0.5 } \
                       rpc_rate = 100 rpc_max_burst = 9";
        let expected = RequestRates {
            mode: RateLimitMode::Enforcing,
            read_rate: Some(500.0),
            write_rate: Some(0.5),
            rpc_rate: Some(100.0),
            rpc_max_burst: 9,
        };
        assert_eq!(rates(limited), Ok(expected));
    }

    #[test]
    fn invalid_limits_are_errors() {
        let error = rates("request_limits { mode = \"strict\" write_rate = 0 }").unwrap_err();
        assert!(error.contains("disabled, permissive or enforcing"), "{error}");
        assert!(error.contains("0 would reject all requests"), "{error}");
    }
}
