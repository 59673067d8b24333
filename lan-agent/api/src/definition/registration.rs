//! Parses registrations that go directly to the catalog, without the agent of the node.
//!
//! Names, IDs and the address are required, with Consul's error messages. Unlike Consul, a registration
//! [ignores](crate::json_record::ignored) unknown fields, so that clients of later versions work. A
//! deregistration rejects all of them, because without its `ServiceID` it would remove the whole node.

use std::net::IpAddr;

use uuid::Uuid;

use super::{DefinitionError, proxy, service::read_parts};
use crate::{
    catalog::{
        CatalogNode, CatalogService, CheckStatus, Deregistration, DeregistrationTarget,
        HealthCheck, Registration, Text,
    },
    go_json,
    json_record::{FieldError, FieldType, ObjectSchema, RecordFields},
};

/// Fields of Consul that have no meaning in a deregistration.
const IGNORED_FIELDS: &[&str] =
    &["address", "namespace", "partition", "peername", "token", "writerequest"];

/// The fields of check definitions.
const DEFINITION: ObjectSchema = &[
    ("Interval", FieldType::Duration),
    ("OutputMaxSize", FieldType::SmallNumber),
    ("Timeout", FieldType::Duration),
    ("DeregisterCriticalServiceAfter", FieldType::Duration),
    ("HTTP", FieldType::Text),
    ("TLSServerName", FieldType::Text),
    ("TLSSkipVerify", FieldType::Flag),
    ("Header", FieldType::TextLists),
    ("Method", FieldType::Text),
    ("Body", FieldType::Text),
    ("DisableRedirects", FieldType::Flag),
    ("TCP", FieldType::Text),
    ("TCPUseTLS", FieldType::Flag),
    ("UDP", FieldType::Text),
    ("H2PING", FieldType::Text),
    ("H2PingUseTLS", FieldType::Flag),
    ("OSService", FieldType::Text),
    ("ScriptArgs", FieldType::TextList),
    ("DockerContainerID", FieldType::Text),
    ("Shell", FieldType::Text),
    ("GRPC", FieldType::Text),
    ("GRPCUseTLS", FieldType::Flag),
    ("AliasNode", FieldType::Text),
    ("AliasService", FieldType::Text),
    ("SessionName", FieldType::Text),
    ("TTL", FieldType::Nanoseconds),
];

/// Parses a registration and its datacenter.
pub(super) fn read(mut fields: RecordFields<'_>) -> Result<(Text, Registration), DefinitionError> {
    let dc = fields.text("datacenter")?;
    let node = node(&mut fields, "nodemeta")?;
    let skip_node_update: bool = fields.get("skipnodeupdate")?;
    check_node(&node)?;
    if node.address.is_empty() && !skip_node_update {
        return Err(DefinitionError::invalid("Must provide address if SkipNodeUpdate is not set"));
    }
    let service = fields.object("service")?.map(service).transpose()?;
    service.iter().try_for_each(check_service)?;
    let mut list: Vec<RecordFields<'_>> = fields.get("checks")?;
    list.extend(fields.object("check")?);
    fields.finish(&[])?;
    let checks = list.into_iter().map(|fields| {
        let (named, check) = check(fields)?;
        if !named.is_empty() && named != node.name {
            let named = &*named;
            let name = &*node.name;
            return Err(DefinitionError::invalid(format!(
                "check node {named:?} does not match node {name:?}"
            )));
        }
        Ok(check)
    });
    let checks = checks.collect::<Result<_, _>>()?;
    Ok((dc, Registration { node, skip_node_update, service, checks, has_started: false }))
}

/// Parses a deregistration: of a service if it names one, else of a check, else of the node.
pub(super) fn read_deregistration(
    mut fields: RecordFields<'_>,
) -> Result<(Text, Deregistration), DefinitionError> {
    let dc = fields.text("datacenter")?;
    let node = fields.text("node")?;
    let service = fields.text("serviceid")?;
    let check = fields.text("checkid")?;
    fields.finish(IGNORED_FIELDS)?;
    if node.is_empty() {
        return Err(DefinitionError::invalid("Must provide node"));
    }
    let target = match (service.is_empty(), check.is_empty()) {
        (false, _) => DeregistrationTarget::Service(service),
        (true, false) => DeregistrationTarget::Check(check),
        (true, true) => DeregistrationTarget::Node,
    };
    Ok((dc, Deregistration { node, target }))
}

/// Parses a node; `meta` is the name of its metadata field.
pub(super) fn node(
    fields: &mut RecordFields<'_>,
    meta: &str,
) -> Result<CatalogNode, DefinitionError> {
    Ok(CatalogNode {
        name: fields.id("node")?,
        id: fields.text("id")?,
        address: fields.text("address")?,
        tagged_addresses: fields.get("taggedaddresses")?,
        meta: fields.get(meta)?,
        unconfirmed: None,
        sync_failure: None,
    })
}

/// Rejects a node that cannot be registered.
pub(super) fn check_node(node: &CatalogNode) -> Result<(), DefinitionError> {
    if node.name.is_empty() {
        return Err(DefinitionError::invalid("Must provide node"));
    }
    if !node.id.is_empty() && (node.id.len() != 36 || Uuid::try_parse(&node.id).is_err()) {
        return Err(DefinitionError::invalid(format!("Bad node ID: {:?} is not a UUID", node.id)));
    }
    Ok(())
}

pub(super) fn service(mut fields: RecordFields<'_>) -> Result<CatalogService, DefinitionError> {
    let service = read_parts(&mut fields, "service", "")?.service;
    // Answers have these fields, and clients send them back.
    fields.finish(&["datacenter", "node"])?;
    Ok(service)
}

/// Rejects a service that cannot be registered.
pub(super) fn check_service(service: &CatalogService) -> Result<(), DefinitionError> {
    if service.name.is_empty() {
        return Err(DefinitionError::invalid("Must provide service name with ID"));
    }
    if service.address.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return Err(DefinitionError::invalid("Invalid service address"));
    }
    proxy::validate(service)
}

/// Parses a check and the name of its node.
pub(super) fn check(mut fields: RecordFields<'_>) -> Result<(Text, HealthCheck), DefinitionError> {
    let node = fields.id("node")?;
    let id = fields.id("checkid")?;
    let name = fields.id("name")?;
    let id = if id.is_empty() { name.clone() } else { id };
    if id.is_empty() {
        return Err(FieldError::new("a check needs a CheckID or a Name").into());
    }
    let status = fields.text("status")?;
    let status = match CheckStatus::from_name(&status) {
        Some(status) => status,
        None if status.is_empty() => CheckStatus::default(),
        None => {
            let reason = format!("{status:?} is not passing, warning or critical");
            return Err(FieldError::new(reason).in_field("Status").into());
        }
    };
    let (kind, definition) = match fields.object("definition")? {
        Some(inner) => definition(inner)?,
        None => Default::default(),
    };
    let given_type = fields.text("type")?;
    let check = HealthCheck {
        id,
        name,
        status,
        notes: fields.text("notes")?,
        output: fields.text("output")?,
        service_id: fields.text("serviceid")?,
        service_name: Text::default(),
        kind: if given_type.is_empty() { kind.into() } else { given_type },
        definition,
        // Only displayed, so other types than texts are no reason to refuse the check.
        interval: fields.name("interval").unwrap_or_default(),
        timeout: fields.name("timeout").unwrap_or_default(),
    };
    fields.finish(&["servicename", "servicetags"])?;
    Ok((node, check))
}

/// Parses a check definition that is only displayed. Returns the type of the check, and the
/// definition as JSON.
fn definition(fields: RecordFields<'_>) -> Result<(&'static str, Text), DefinitionError> {
    let displayed = fields.normalize(DEFINITION)?;
    let has = |name: &str| displayed.contains_key(name);
    let runs = has("Interval");
    let script = has("ScriptArgs");
    let kind = match () {
        () if has("GRPC") && runs => "grpc",
        () if has("HTTP") && runs => "http",
        () if has("TTL") => "ttl",
        () if has("TCP") && runs => "tcp",
        () if has("UDP") && runs => "udp",
        () if has("H2PING") && runs => "h2ping",
        () if has("OSService") && runs => "os_service",
        () if has("AliasNode") || has("AliasService") => "alias",
        () if has("DockerContainerID") && script && runs => "docker",
        () if script => "script",
        () => "",
    };
    if displayed.is_empty() {
        return Ok((kind, Text::default()));
    }
    Ok((kind, go_json::to_string(&displayed).into()))
}
