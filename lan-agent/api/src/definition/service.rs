//! Parses definitions of services.

use std::{collections::BTreeSet, iter, net::IpAddr};

use serde::{Deserialize, Serialize};

use super::{CheckDefinition, DefinitionError, check, proxy, sidecar};
use crate::{
    acl::Secret,
    catalog::{CatalogService, ServiceAddress, ServicePort, StrMap, Weights},
    json_record::{FieldError, FromJson, JsonField, RecordFields, RecordFormat},
};

/// Most metadata entries, as in Consul.
const META_PAIRS_MAX: usize = 64;

/// Longest metadata key, as in Consul.
const META_KEY_LEN_MAX: usize = 128;

/// Longest metadata value, as in Consul.
const META_VALUE_LEN_MAX: usize = 512;

/// Fields of Consul that have no meaning here: the enterprise version, and fields that Consul adds to
/// its responses.
const IGNORED_FIELDS: &[&str] = &[
    "contenthash",
    "createindex",
    "datacenter",
    "enterprisemeta",
    "modifyindex",
    "namespace",
    "partition",
    "peername",
];

/// A service with the checks that belong to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceDefinition {
    pub service: CatalogService,
    #[serde(default)]
    pub checks: Vec<CheckDefinition>,
    /// The proxy that is registered and removed with the service.
    #[serde(default)]
    pub sidecar: Option<Box<ServiceDefinition>>,
    /// Whether this is the sidecar of another service.
    #[serde(default)]
    pub is_sidecar: bool,
    /// The token to register it and its checks with; empty for that of the agent.
    #[serde(default, skip_serializing_if = "Secret::is_empty")]
    pub token: Secret,
}

/// A service without its checks.
pub(super) struct ServiceParts<'a> {
    pub(super) service: CatalogService,
    /// The definition of its sidecar.
    pub(super) sidecar: Option<RecordFields<'a>>,
}

impl ServiceDefinition {
    /// Returns the service and its sidecar.
    pub fn services(&self) -> impl Iterator<Item = &CatalogService> {
        iter::once(&self.service).chain(self.sidecar.iter().map(|sidecar| &sidecar.service))
    }

    /// Returns the checks of the service and of its sidecar.
    pub fn all_checks(&self) -> impl Iterator<Item = &CheckDefinition> {
        self.checks.iter().chain(self.sidecar.iter().flat_map(|sidecar| &sidecar.checks))
    }

    /// Sets the token of the service, and of its sidecar if that has none.
    pub fn set_token(&mut self, token: Secret) {
        if let Some(sidecar) = self.sidecar.as_mut().filter(|sidecar| sidecar.token.is_empty()) {
            sidecar.token = token.clone();
        }
        self.token = token;
    }

    /// Sets the token of the service for its checks.
    pub fn with_check_tokens(mut self) -> Self {
        self.checks.iter_mut().for_each(|check| check.token = self.token.clone());
        self
    }
}

pub(super) fn read(mut fields: RecordFields<'_>) -> Result<ServiceDefinition, DefinitionError> {
    let ServiceParts { service, sidecar } = read_parts(&mut fields, "name", "")?;
    validate(&service)?;
    let token = token(&mut fields)?;
    let checks = read_checks(fields, &service)?;
    let sidecar = sidecar.map(|fields| sidecar::read(fields, &service)).transpose()?;
    let sidecar = sidecar.map(Box::new);
    let mut definition =
        ServiceDefinition { service, checks, sidecar, is_sidecar: false, token: Secret::default() };
    definition.set_token(token);
    Ok(definition)
}

/// Parses the token of a service or a check from a file. The API uses the token of the request
/// instead, as in Consul.
pub(super) fn token(fields: &mut RecordFields<'_>) -> Result<Secret, DefinitionError> {
    let token = fields.text("token")?;
    Ok(if fields.format() == RecordFormat::File { Secret::new(token) } else { Secret::default() })
}

/// Parses everything but the checks. The API of the catalog has another name for the field with the
/// name of the service.
pub(super) fn read_parts<'a>(
    fields: &mut RecordFields<'a>,
    name_field: &str,
    default_kind: &str,
) -> Result<ServiceParts<'a>, DefinitionError> {
    let id = fields.id("id")?;
    let name = fields.name(name_field)?;
    let kind = fields.text("kind")?;
    let kind = if kind.is_empty() { default_kind.into() } else { kind };
    let proxy = proxy::read(fields, &kind)?;
    let mut connect: RecordFields<'_> = fields.get("connect")?;
    let connect_native = connect.get("native")?;
    let sidecar = connect.object("sidecarservice")?;
    if fields.format() == RecordFormat::File {
        connect.finish(&[]).map_err(|error| error.in_field("connect"))?;
    } else {
        connect.ignore_rest(&[]);
    }
    let ports = ports(fields)?;
    let service = CatalogService {
        id: if id.is_empty() { name.clone() } else { id },
        name,
        kind,
        address: fields.text("address")?,
        tagged_addresses: fields.get("taggedaddresses")?,
        port: default_port(fields.get("port")?, &ports)?,
        socket_path: fields.text("socketpath")?,
        tags: fields.get("tags")?,
        meta: fields.get("meta")?,
        weights: weights(fields)?,
        enable_tag_override: fields.get("enabletagoverride")?,
        ports,
        proxy,
        connect_native,
    };
    Ok(ServiceParts { service, sidecar })
}

/// Parses the checks, and rejects unknown fields.
pub(super) fn read_checks(
    mut fields: RecordFields<'_>,
    owner: &CatalogService,
) -> Result<Vec<CheckDefinition>, DefinitionError> {
    let mut checks: Vec<_> = fields.get("check")?;
    checks.extend(fields.get::<Vec<_>>("checks")?);
    fields.ignore("locality");
    fields.finish(IGNORED_FIELDS)?;
    check::read_for_service(owner, checks)
}

impl FromJson<'_> for ServiceAddress {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        let mut fields = RecordFields::from_json(value)?;
        let read = Self { address: fields.get("address")?, port: fields.get("port")? };
        fields.finish(&[]).map(|()| read)
    }
}

impl FromJson<'_> for ServicePort {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        let mut fields = RecordFields::from_json(value)?;
        let name = fields.get("name")?;
        let port = fields.get("port")?;
        let read = Self { name, port, is_default: fields.get("default")? };
        fields.finish(&[]).map(|()| read)
    }
}

fn ports(fields: &mut RecordFields<'_>) -> Result<Vec<ServicePort>, DefinitionError> {
    let ports: Vec<ServicePort> = fields.get("ports")?;
    let mut names = BTreeSet::new();
    let message = match ports.iter().find(|it| it.name.is_empty() || it.port == 0) {
        Some(_) => "each port needs a Name and a Port greater than 0".to_owned(),
        None => match ports.iter().find(|it| !names.insert(&it.name)) {
            Some(twice) => format!("port name {:?} is specified twice", twice.name),
            None if ports.iter().filter(|it| it.is_default).count() > 1 => {
                "only one port can be the default".to_owned()
            }
            None => return Ok(ports),
        },
    };
    Err(DefinitionError::invalid(format!("Invalid Ports: {message}")))
}

/// Returns the port of clients that ask for none by name: `Port`, the default of the named ports, or
/// the first one.
fn default_port(port: u16, ports: &[ServicePort]) -> Result<u16, DefinitionError> {
    let named = ports.iter().find(|it| it.is_default).or(ports.first());
    match named {
        Some(named) if port != 0 && port != named.port => {
            Err(DefinitionError::invalid("Port and Ports cannot both be specified"))
        }
        Some(named) => Ok(named.port),
        None => Ok(port),
    }
}

/// Parses weights. Missing ones are 1, except for `Warning` in the APIs, which is 0 beside
/// `Passing`. The catalog ignores invalid weights. Everything as in Consul.
fn weights(fields: &mut RecordFields<'_>) -> Result<Weights, DefinitionError> {
    let Some(mut inner) = fields.object("weights")? else { return Ok(Weights::default()) };
    let passing = inner.get("passing");
    let warning = inner.get::<Option<u16>>("warning");
    inner.finish(&[])?;
    if fields.format() == RecordFormat::Catalog {
        return Ok(match (passing, warning) {
            (Ok(Some(passing @ 1..)), Ok(warning)) => {
                Weights { passing, warning: warning.unwrap_or(0) }
            }
            _ => Weights::default(),
        });
    }
    let passing = passing?;
    let warning = warning?;
    if passing == Some(0) {
        return Err(DefinitionError::invalid("Invalid Weights: Passing must be greater than 0"));
    }
    let is_zero = passing.is_some() && fields.format() == RecordFormat::Agent;
    let missing_warning = if is_zero { 0 } else { 1 };
    Ok(Weights { passing: passing.unwrap_or(1), warning: warning.unwrap_or(missing_warning) })
}

pub(super) fn validate(service: &CatalogService) -> Result<(), DefinitionError> {
    let invalid = |message: &str| Err(DefinitionError::invalid(message));
    if service.name.is_empty() {
        return invalid("Missing service name");
    }
    let unspecified = |address: &str| {
        let bare = address.trim_start_matches('[').trim_end_matches(']');
        bare.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    };
    if unspecified(&service.address) {
        return invalid("Invalid service address");
    }
    validate_meta(&service.meta)
        .map_err(|why| DefinitionError::invalid(format!("Invalid Service Meta: {why}")))?;
    proxy::validate(service)
}

/// Validates metadata, with Consul's error messages.
fn validate_meta(meta: &StrMap) -> Result<(), String> {
    if meta.len() > META_PAIRS_MAX {
        return Err(format!(
            "Node metadata cannot contain more than {META_PAIRS_MAX} key/value pairs"
        ));
    }
    for (key, value) in meta {
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let why = if key.is_empty() {
            "Key cannot be blank".to_owned()
        } else if !key.chars().all(plain) {
            "Key contains invalid characters".to_owned()
        } else if key.len() > META_KEY_LEN_MAX {
            format!("Key is too long (limit: {META_KEY_LEN_MAX} characters)")
        } else if value.len() > META_VALUE_LEN_MAX {
            format!("Value is too long (limit: {META_VALUE_LEN_MAX} characters)")
        } else {
            continue;
        };
        return Err(format!("Couldn't load metadata pair ('{key}', '{value}'): {why}"));
    }
    Ok(())
}
