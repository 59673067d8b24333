//! The registration of a proxy or a gateway, as in `/v1/agent/service/:id`.
//!
//! Texts that are missing are empty, and ports 0 ([`crate::tolerant`]). Proxies first combine a registration
//! with its [defaults](crate::defaults).

use std::collections::BTreeMap;

use api::{
    config_entry::access_logs::AccessLogs, gateway_mode::GatewayMode, json_record::FieldError,
};
use serde::Deserialize;
use serde_json::Value;

use crate::{
    tolerant::{decode, gateway_mode},
    upstream::Upstream,
};

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub struct Registration {
    pub id: String,
    pub kind: String,
    pub service: String,
    pub datacenter: String,
    pub address: String,
    pub port: u16,
    pub tagged_addresses: NamedAddresses,
    pub proxy: ProxyDefinition,
}

pub type NamedAddresses = BTreeMap<String, Address>;

#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Address {
    /// A name or an IP address.
    #[serde(rename = "address")]
    pub host: String,
    pub port: u16,
}

/// The field `Proxy` of a registration.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub struct ProxyDefinition {
    /// Empty for gateways.
    pub destination_service_name: String,
    pub(crate) destination_service_id: String,
    pub(crate) local_service_address: String,
    pub(crate) local_service_port: u16,
    pub(crate) local_service_socket_path: String,
    pub upstreams: Vec<Upstream>,
    /// The services of a terminating gateway; empty for those of its configuration entry.
    pub linked_services: Vec<String>,
    #[serde(rename = ".layer")]
    pub layer: SettingsLayer,
}

/// The fields that a registration has in common with `service-defaults` and `proxy-defaults`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub struct SettingsLayer {
    pub(crate) mode: String,
    /// Layers are merged key by key, so only the result is decoded ([`crate::settings::ProxyOptions`]).
    pub config: Value,
    #[serde(rename = "mesh_gateway", deserialize_with = "gateway_mode")]
    pub gateway_mode: Option<GatewayMode>,
    pub(crate) expose: Expose,
    pub(crate) access_logs: AccessLogFields,
    /// The whole object, in which features that are not supported are found by the names of their fields.
    #[serde(rename = ".written")]
    pub written: Value,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub(crate) struct Expose {
    pub(crate) paths: Vec<PathDefinition>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct PathDefinition {
    pub(crate) listener_port: u16,
    pub(crate) path: String,
    pub(crate) local_path_port: u16,
    pub(crate) protocol: String,
    /// Whether the agent has added the path for a health check.
    pub(crate) parsed_from_check: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub(crate) struct AccessLogFields {
    pub(crate) enabled: bool,
    #[serde(rename = ".written")]
    written: Value,
}

/// `None` if access logs are off. Agents do not validate these settings in a registration.
pub type AccessLogSettings = Result<Option<AccessLogs>, FieldError>;

impl Registration {
    pub fn parse(service: &Value) -> Self {
        decode(service)
    }

    /// Returns the service of a sidecar, or the name of a gateway.
    pub fn represented_service(&self) -> &str {
        let destination = &self.proxy.destination_service_name;
        if destination.is_empty() { &self.service } else { destination }
    }
}

impl SettingsLayer {
    /// Reads a `proxy-defaults` entry, which is `null` if it is missing.
    pub fn parse(entry: &Value) -> Self {
        decode(entry)
    }

    pub fn access_logs(&self) -> AccessLogSettings {
        AccessLogs::parse(&self.access_logs.written)
    }
}
