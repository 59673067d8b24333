//! Parses the configuration of service mesh proxies and gateways.
//!
//! `Config` contains settings for the proxy itself, which are not interpreted.

use std::collections::BTreeSet;

use serde_json::Value;

use super::DefinitionError;
use crate::{
    catalog::{CONNECT_PROXY, CatalogService, ServiceProxy, TERMINATING_GATEWAY},
    config_entry::effects,
    intention::WILDCARD,
    json_record::{
        FieldType::{
            Any, FixedFlag, FixedObject, Flag, Name, ObjectList, SmallNumber, Text, TextList,
            TextOr,
        },
        ObjectSchema, RecordFields, RecordFormat, namespace,
    },
};

/// Address that upstreams without `LocalBindAddress` listen on.
const BIND_ADDRESS: &str = "127.0.0.1";

/// Each change of a check of the gateway changes the lookups of all these services.
const LINKED_SERVICES_MAX: usize = 256;

pub(crate) const PROXY: ObjectSchema = &[
    ("DestinationServiceName", Name),
    ("DestinationServiceID", Name),
    ("LocalServiceAddress", Text),
    ("LocalServicePort", SmallNumber),
    ("LocalServicePorts", Any),
    ("LocalServiceSocketPath", Text),
    ("Mode", Text),
    ("MutualTLSMode", Text),
    ("TransparentProxy", Any),
    ("Config", Any),
    ("EnvoyExtensions", Any),
    ("AccessLogs", Any),
    ("Upstreams", ObjectList(UPSTREAM)),
    ("MeshGateway", FixedObject(MESH_GATEWAY)),
    ("Expose", FixedObject(EXPOSE)),
    ("LinkedServices", TextList),
];

const UPSTREAM: ObjectSchema = &[
    ("DestinationType", TextOr("")),
    ("DestinationPartition", Text),
    ("DestinationNamespace", Text),
    ("DestinationPeer", Text),
    ("DestinationName", Name),
    ("DestinationPort", Text),
    ("Datacenter", Name),
    ("LocalBindAddress", Text),
    ("LocalBindPort", SmallNumber),
    ("LocalBindSocketPath", Text),
    ("LocalBindSocketMode", Text),
    ("Config", Any),
    ("MeshGateway", FixedObject(MESH_GATEWAY)),
    ("CentrallyConfigured", Flag),
];

const MESH_GATEWAY: ObjectSchema = &[("Mode", Text)];

const EXPOSE: ObjectSchema = &[("Checks", Flag), ("Paths", ObjectList(EXPOSED_PATH))];

const EXPOSED_PATH: ObjectSchema = &[
    ("ListenerPort", SmallNumber),
    ("Path", Text),
    ("LocalPathPort", SmallNumber),
    ("Protocol", Text),
    ("ParsedFromCheck", FixedFlag),
];

/// Parses the configuration of a proxy. Like Consul, ignores it for services of no `kind`.
pub(super) fn read(
    fields: &mut RecordFields<'_>,
    kind: &str,
) -> Result<ServiceProxy, DefinitionError> {
    let mut config = fields.get::<RecordFields<'_>>("proxy")?.normalize(PROXY)?;
    let upstreams = config.get("Upstreams").and_then(Value::as_array);
    upstreams.into_iter().flatten().try_for_each(namespace::check_fields)?;

    // As in Consul, only agents fill in the default.
    if fields.format() != RecordFormat::Catalog {
        let upstreams = config.get_mut("Upstreams").and_then(Value::as_array_mut);
        for upstream in upstreams.into_iter().flatten().filter(|it| it["DestinationType"] == "") {
            upstream["DestinationType"] = "service".into();
        }
    }
    Ok(match kind {
        "" => ServiceProxy::default(),
        _ => ServiceProxy::new(Value::Object(config)),
    })
}

/// Rejects proxies and gateways that cannot work, with Consul's messages.
pub(super) fn validate(service: &CatalogService) -> Result<(), DefinitionError> {
    let invalid = |message: &str| Err(DefinitionError::invalid(message));
    let kind = &*service.kind;
    let extensions = service.proxy.value("/EnvoyExtensions").unwrap_or(&Value::Null);
    if let Err(error) = effects::check_extensions(extensions) {
        return invalid(&error.in_field("Proxy").to_string());
    }
    if service.proxy.value("/LinkedServices").is_some() && kind != TERMINATING_GATEWAY {
        return invalid("Proxy.LinkedServices is only valid for a terminating-gateway");
    }
    if service.linked_services().count() > LINKED_SERVICES_MAX {
        return invalid(&format!(
            "Proxy.LinkedServices has more than {LINKED_SERVICES_MAX} names: use an entry"
        ));
    }
    if service.linked_services().any(|name| name.is_empty() || name == WILDCARD) {
        return invalid("Proxy.LinkedServices must name services: use an entry for the wildcard");
    }
    match kind {
        CONNECT_PROXY => {
            if service.proxy.text("/DestinationServiceName").trim().is_empty() {
                return invalid(
                    "Proxy.DestinationServiceName must be non-empty for Connect proxy services",
                );
            }
            if service.port == 0 && service.socket_path.is_empty() {
                return invalid("Port must be set for a Connect proxy");
            }
            if service.connect_native {
                return invalid("A Proxy cannot also be Connect Native, only typical services");
            }
            validate_upstreams(&service.proxy)
        }
        "mesh-gateway" | "terminating-gateway" | "ingress-gateway" => {
            if service.port == 0 && kind != "ingress-gateway" {
                return invalid(&format!("Port must be non-zero for a {kind}"));
            }
            let of_proxies = [
                "DestinationServiceName",
                "DestinationServiceID",
                "LocalServiceAddress",
                "LocalServicePort",
                "Upstreams",
            ];
            let set = |name: &&str| service.proxy.value(&format!("/{name}")).is_some();
            match of_proxies.iter().find(|name| set(name)) {
                Some(name) => {
                    invalid(&format!("The Proxy.{name} configuration is invalid for a {kind}"))
                }
                None => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

fn validate_upstreams(proxy: &ServiceProxy) -> Result<(), DefinitionError> {
    let upstreams = proxy.value("/Upstreams").and_then(Value::as_array);
    let mut listeners = BTreeSet::new();
    for upstream in upstreams.into_iter().flatten() {
        let text = |name: &str| upstream[name].as_str().filter(|text| !text.is_empty());
        if text("DestinationName").is_none() {
            return Err(DefinitionError::invalid("upstream destination name cannot be empty"));
        }
        if text("LocalBindSocketPath").is_some() {
            continue;
        }
        let port = upstream["LocalBindPort"].as_u64().unwrap_or(0);
        if port == 0 {
            return Err(DefinitionError::invalid("upstream local bind port cannot be zero"));
        }
        let listener = format!("{}:{port}", text("LocalBindAddress").unwrap_or(BIND_ADDRESS));
        if !listeners.insert(listener.clone()) {
            return Err(DefinitionError::invalid(format!(
                "upstreams cannot contain duplicates by local bind address and port; \
                 {listener:?} is specified twice"
            )));
        }
    }
    Ok(())
}
