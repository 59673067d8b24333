//! An upstream: what it connects to, where a proxy listens for it, and the settings of its connections.
//!
//! Texts that are missing are empty, and numbers 0 ([`crate::tolerant`]).

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use api::{gateway_mode::GatewayMode, protocol::Protocol};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use topology::Datacenter;

use crate::tolerant::{gateway_mode, milliseconds, number};

/// The value of `balance_inbound_connections` and `balance_outbound_connections` with which Envoy gives each
/// of its threads the same number of connections.
pub const EXACT_BALANCE: &str = "exact_balance";

/// An item of `Proxy.Upstreams` in a registration.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Upstream {
    pub destination_name: String,
    destination_type: String,
    pub destination_peer: String,
    datacenter: String,
    local_bind_address: String,
    local_bind_port: u16,
    pub local_bind_socket_path: String,
    /// In octal digits.
    pub local_bind_socket_mode: String,
    pub config: UpstreamOptions,
    #[serde(rename = "mesh_gateway", deserialize_with = "gateway_mode")]
    pub gateway_mode: Option<GatewayMode>,
}

/// What an upstream of a registration connects to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UpstreamName {
    pub name: String,
    /// Whether the name is that of a prepared query.
    pub is_query: bool,
    /// `None` for the own datacenter, with failover.
    pub dc: Option<Datacenter>,
}

/// The settings of an upstream in one place: its `Config`, or an object in `UpstreamConfig` of
/// `service-defaults`. A field that is set hides those of less specific places, even if its value is invalid.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct UpstreamOptions {
    pub(crate) protocol: Option<String>,
    pub(crate) connect_timeout_ms: Option<u64>,
    pub(crate) limits: Option<Limits>,
    pub(crate) passive_health_check: Option<PassiveHealthCheck>,
    pub(crate) balance_outbound_connections: Option<String>,
    /// The whole object, in which features that are not supported are found by the names of their fields.
    #[serde(rename = ".written")]
    pub written: Value,
}

/// The settings of a proxy for one upstream, from all places. Where one is `None`, the discovery chain or
/// the proxy has a default.
pub struct UpstreamSettings {
    pub protocol: Option<Protocol>,
    pub connect_timeout: Option<Duration>,
    pub limits: Option<Limits>,
    pub passive_health_check: Option<PassiveHealthCheck>,
    pub has_exact_balance: bool,
    pub gateway_mode: Option<GatewayMode>,
}

/// The circuit breakers of Envoy. 0 stands for the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Limits {
    pub max_connections: u64,
    pub max_pending_requests: u64,
    pub max_concurrent_requests: u64,
    /// Only compared: two upstreams share a cluster, and its limits, if their settings are written identically.
    #[serde(rename = ".written")]
    pub written: Value,
}

/// When Envoy avoids an instance. A count of 0 stands for the default, but a percentage of 0 is a value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct PassiveHealthCheck {
    pub max_failures: u64,
    pub consecutive_5xx: u64,
    pub consecutive_gateway_failure: u64,
    #[serde(deserialize_with = "percent")]
    pub enforcing_consecutive_5xx: Option<u32>,
    #[serde(deserialize_with = "percent")]
    pub enforcing_consecutive_gateway_failure: Option<u32>,
    #[serde(deserialize_with = "percent")]
    pub max_ejection_percent: Option<u32>,
    #[serde(deserialize_with = "duration")]
    pub interval: Option<Duration>,
    #[serde(deserialize_with = "duration")]
    pub base_ejection_time: Option<Duration>,
    /// Only compared, like [`Limits::written`].
    #[serde(rename = ".written")]
    written: Value,
}

impl Upstream {
    /// The error continues a message that has named the upstream.
    pub fn name(&self) -> Result<UpstreamName, &'static str> {
        if !self.destination_peer.is_empty() {
            return Err("cluster peers are not supported");
        }
        if self.destination_name.is_empty() {
            return Err("it has no name");
        }
        let dc = (!self.datacenter.is_empty()).then(|| Datacenter::new(&self.datacenter));
        Ok(UpstreamName {
            name: self.destination_name.clone(),
            is_query: self.destination_type == "prepared_query",
            dc: dc.transpose().map_err(|_| "its Datacenter is no valid name")?,
        })
    }

    /// Returns where a proxy listens for the upstream, unless that is a Unix socket.
    pub fn bind_addr(&self) -> Result<SocketAddr, &'static str> {
        if self.local_bind_port == 0 {
            return Err("it has no LocalBindPort");
        }
        let ip = match self.local_bind_address.as_str() {
            "" => Ipv4Addr::LOCALHOST.into(),
            host => parse_ip(host).ok_or("its LocalBindAddress is no IP address")?,
        };
        Ok(SocketAddr::new(ip, self.local_bind_port))
    }
}

impl UpstreamSettings {
    /// Takes each setting from the first of the `layers` that has it.
    pub(crate) fn merge(layers: &[&UpstreamOptions], gateway_mode: Option<GatewayMode>) -> Self {
        let protocol = layers.iter().find_map(|layer| layer.protocol.as_deref());
        let timeout_ms = layers.iter().find_map(|layer| layer.connect_timeout_ms);
        let balance = layers.iter().find_map(|layer| layer.balance_outbound_connections.as_deref());
        Self {
            protocol: protocol.and_then(|name| Protocol::parse(name).ok()),
            connect_timeout: timeout_ms.and_then(milliseconds),
            limits: layers.iter().find_map(|layer| layer.limits.clone()),
            passive_health_check: layers
                .iter()
                .find_map(|layer| layer.passive_health_check.clone()),
            has_exact_balance: balance == Some(EXACT_BALANCE),
            gateway_mode,
        }
    }
}

/// Parses an address to listen on. The only name that is accepted is `localhost`.
pub(crate) fn parse_ip(host: &str) -> Option<IpAddr> {
    if host == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { host.parse().ok() }
}

fn percent<'de, D: Deserializer<'de>>(setting: D) -> Result<Option<u32>, D::Error> {
    Ok(Value::deserialize(setting)?.as_u64().map(|percent| percent.min(100) as u32))
}

/// Decodes nanoseconds, or a text such as `10s`. Envoy counts milliseconds, and rejects 0.
fn duration<'de, D: Deserializer<'de>>(setting: D) -> Result<Option<Duration>, D::Error> {
    let value = Value::deserialize(setting)?;
    let time = match number(&value) {
        0 => value.as_str().and_then(|text| primitives::duration::parse(text).ok()),
        nanoseconds => Some(Duration::from_nanos(nanoseconds)),
    };
    Ok(time.filter(|time| time.as_millis() > 0))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tolerant::decode;

    #[test]
    fn a_passive_health_check_takes_both_forms_of_durations_and_a_percentage_of_zero() {
        let check: PassiveHealthCheck = decode(&json!([{
            "Interval": "2s", "base_ejection_time": 3e9, "MaxFailures": "4",
            "EnforcingConsecutive5xx": 0, "max_ejection_percent": 200,
        }]));
        assert_eq!(check.interval, Some(Duration::from_secs(2)));
        assert_eq!(check.base_ejection_time, Some(Duration::from_secs(3)));
        assert_eq!(check.max_failures, 4);
        assert_eq!(check.enforcing_consecutive_5xx, Some(0));
        assert_eq!(check.max_ejection_percent, Some(100));
        assert_eq!(check.enforcing_consecutive_gateway_failure, None);
    }

    #[test]
    fn an_invalid_setting_hides_less_specific_ones_but_an_empty_one_does_not() {
        let own = decode(&json!({ "protocol": "", "connect_timeout_ms": "soon", "limits": {} }));
        let defaults = decode(
            &json!({ "Protocol": "GRPC", "ConnectTimeoutMs": 5, "Limits": { "MaxConnections": 1 } }),
        );
        let settings = UpstreamSettings::merge(&[&own, &defaults], None);
        assert_eq!(settings.protocol, Some(Protocol::Grpc));
        assert_eq!(settings.connect_timeout, None);
        assert_eq!(settings.limits.unwrap().max_connections, 0);
    }
}
