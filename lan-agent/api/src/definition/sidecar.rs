//! Sidecars: proxies that are defined within their service (`Connect.SidecarService`).
//!
//! ```text
//! {"Name": "web", "Port": 8080, "Connect": {"SidecarService": {}}}
//!     ──▶ service web
//!     ──▶ service web-sidecar-proxy, with the first free port for sidecars and two checks
//! ```
//!
//! The agent registers both and removes them together.

use std::{ops::RangeInclusive, time::Duration};

use serde_json::{Map, Value, json};

use super::{
    CheckDefinition, DefinitionError, Probe, ServiceDefinition, TargetProbe,
    service::{self, ServiceParts},
};
use crate::{
    acl::Secret,
    catalog::{CONNECT_PROXY, CatalogService, ServiceProxy, Text},
    json_record::RecordFields,
};

/// Default ports for sidecars without a port of their own, as in Consul.
pub const SIDECAR_PORTS: RangeInclusive<u16> = 21000..=21255;

/// Interval of the check whether the sidecar listens, as in Consul.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

const LOCALHOST: &str = "127.0.0.1";

const ID_SUFFIX: &str = "-sidecar-proxy";

/// Returns the ID of a service's sidecar.
pub fn sidecar_id(service: &str) -> Text {
    format!("{service}{ID_SUFFIX}").into()
}

/// Parses the sidecar of a service. Missing values are those of the service.
pub(super) fn read(
    mut fields: RecordFields<'_>,
    parent: &CatalogService,
) -> Result<ServiceDefinition, DefinitionError> {
    let invalid = |message: &str| Err(DefinitionError::invalid(message));
    if !fields.text("id")?.is_empty() {
        return invalid("A SidecarService cannot specify an ID as this is managed by the agent");
    }
    let ServiceParts { service: mut sidecar, sidecar: nested } =
        service::read_parts(&mut fields, "name", CONNECT_PROXY)?;
    if nested.is_some() {
        return invalid("A SidecarService cannot have a nested SidecarService");
    }
    sidecar.id = sidecar_id(&parent.id);
    if sidecar.name.is_empty() {
        sidecar.name = sidecar_id(&parent.name);
    }
    if sidecar.tags.is_empty() {
        sidecar.tags.clone_from(&parent.tags);
    }
    if sidecar.meta.is_empty() {
        sidecar.meta.clone_from(&parent.meta);
    }
    if sidecar.address.is_empty() {
        sidecar.address = parent.address.clone();
    }
    if *sidecar.kind == *CONNECT_PROXY {
        sidecar.proxy = with_destination(&sidecar.proxy, parent);
    }
    // The agent chooses a missing port when it registers the sidecar.
    service::validate(&CatalogService { port: sidecar.port.max(1), ..sidecar.clone() })?;
    let token = Secret::new(fields.text("token")?);
    let checks = service::read_checks(fields, &sidecar)?;
    Ok(ServiceDefinition { service: sidecar, checks, sidecar: None, is_sidecar: true, token })
}

impl ServiceDefinition {
    /// Sets the port of a sidecar. If it has no checks, adds those of Consul: whether it listens,
    /// and the status of its service.
    pub fn with_sidecar_port(mut self, port: u16) -> Self {
        self.service.port = port;
        if !self.checks.is_empty() {
            return self;
        }
        let CatalogService { id, address, .. } = &self.service;
        let parent = id.strip_suffix(ID_SUFFIX).unwrap_or(id);
        let host = if address.is_empty() { LOCALHOST } else { address };
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let check = |number: u8, name: String, probe: Probe, interval: Duration| CheckDefinition {
            service_id: id.clone(),
            interval,
            ..CheckDefinition::new(format!("service:{id}:{number}").into(), name.into(), probe)
        };
        let target = format!("{host}:{port}").into();
        let listening = Probe::Tcp(TargetProbe { target, ..TargetProbe::default() });
        let alias = Probe::Alias { node: Text::default(), service: parent.into() };
        self.checks = vec![
            check(1, "Connect Sidecar Listening".to_owned(), listening, CHECK_INTERVAL),
            check(2, format!("Connect Sidecar Aliasing {parent}"), alias, Duration::ZERO),
        ];
        self
    }
}

/// Adds the service as the destination of its proxy.
fn with_destination(proxy: &ServiceProxy, parent: &CatalogService) -> ServiceProxy {
    let mut defaults = vec![
        ("DestinationServiceName", json!(parent.name)),
        ("DestinationServiceID", json!(parent.id)),
        ("LocalServiceAddress", json!(LOCALHOST)),
    ];
    if parent.port > 0 {
        defaults.push(("LocalServicePort", json!(parent.port)));
    } else if !parent.socket_path.is_empty() && proxy.value("/LocalServicePort").is_none() {
        defaults.push(("LocalServiceSocketPath", json!(parent.socket_path)));
    }
    let mut config = Map::new();
    let configured = proxy.value("").and_then(Value::as_object);
    for (name, value) in defaults {
        let own = configured.and_then(|configured| configured.get(name));
        config.insert(name.to_owned(), own.cloned().unwrap_or(value));
    }
    for (name, value) in configured.into_iter().flatten() {
        config.entry(name.clone()).or_insert_with(|| value.clone());
    }
    ServiceProxy::new(Value::Object(config))
}
