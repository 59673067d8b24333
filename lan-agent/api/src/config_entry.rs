//! Configuration entries: settings for services that apply in all datacenters.
//!
//! ```text
//! JSON ──normalize, validate──▶ ConfigEntryDefinition { kind, name, body, resolver }
//!                                   body: normalized JSON, as stored and returned
//!                                   resolver: parsed form that lookups use
//! ```
//!
//! Field names are accepted in either spelling (`DefaultSubset`, `default_subset`) and returned in
//! Consul's. All fields that Consul knows are stored. Errors
//! contain the path of the invalid field. Entries read back from storage are not validated again
//! ([`ConfigEntryDefinition::from_stored`]): a later version may have written them.

pub mod access_logs;
pub mod effects;
mod ingress;
mod kinds;
pub mod mesh;
mod meta_options;
mod resolution;
mod resolver;
mod rules;
mod traffic;

use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Map, Value};
use topology::letter_case::is_same_name;

pub use resolution::ServiceTarget;
pub use resolver::{ResolverFailover, ResolverTarget, ServiceResolver, ServiceSubset};
pub(crate) use traffic::TrafficEntry;

use crate::{
    catalog::Text,
    error::RpcError,
    gateway_mode::GatewayMode,
    go_json,
    http_route::check_each,
    intention,
    json_record::{FieldError, ObjectSchema, RecordFields, RecordFormat, repeated_keys},
};

/// Kind of the entries that define how a service is resolved.
pub const SERVICE_RESOLVER: &str = "service-resolver";

/// Kind of the entries that send HTTP requests to services by their path, method and headers.
pub const SERVICE_ROUTER: &str = "service-router";

/// Kind of the entries that divide HTTP requests by weight.
pub const SERVICE_SPLITTER: &str = "service-splitter";

/// Kind of the entries with defaults for the instances of a service.
pub const SERVICE_DEFAULTS: &str = "service-defaults";

/// Kind of the entry with defaults for all services.
pub const PROXY_DEFAULTS: &str = "proxy-defaults";

/// Kind of the entries with the [`intention`]s of a destination.
pub const SERVICE_INTENTIONS: &str = "service-intentions";

/// Kind of the entries with the listeners of an ingress gateway.
pub const INGRESS_GATEWAY: &str = "ingress-gateway";

/// Kind of the entries with the services behind a terminating gateway.
pub const TERMINATING_GATEWAY: &str = "terminating-gateway";

/// Kind and name of the entry with the TLS and HTTP settings of all proxies.
pub const MESH: &str = "mesh";

/// The kinds that have an effect, with their fields.
pub const KINDS: [(&str, ObjectSchema); 9] = [
    (SERVICE_RESOLVER, kinds::SERVICE_RESOLVER),
    (SERVICE_ROUTER, kinds::SERVICE_ROUTER),
    (SERVICE_SPLITTER, kinds::SERVICE_SPLITTER),
    (SERVICE_DEFAULTS, kinds::SERVICE_DEFAULTS),
    (PROXY_DEFAULTS, kinds::PROXY_DEFAULTS),
    (SERVICE_INTENTIONS, kinds::SERVICE_INTENTIONS),
    (INGRESS_GATEWAY, kinds::INGRESS_GATEWAY),
    (TERMINATING_GATEWAY, kinds::TERMINATING_GATEWAY),
    (MESH, kinds::MESH),
];

/// Kinds that this version does not use. Snapshots of Consul may contain them: they are stored, and can
/// be read and deleted.
pub const UNUSED_KINDS: [&str; 10] = [
    "api-gateway",
    "bound-api-gateway",
    "control-plane-request-limit",
    "exported-services",
    "file-system-certificate",
    "http-route",
    "inline-certificate",
    "jwt-provider",
    "sameness-group",
    "tcp-route",
];

/// Returns whether Consul has entries of this kind.
pub fn is_kind(name: &str) -> bool {
    is_used_kind(name) || UNUSED_KINDS.contains(&name)
}

/// The only valid name for `proxy-defaults`.
pub const GLOBAL: &str = "global";

/// Why a custom resource of Consul on Kubernetes is rejected.
pub const NO_KUBERNETES: &str = "Kubernetes resources are not supported: write a configuration entry \
    in HCL or JSON, with Kind, Name and the fields of spec";

/// The longest DNS name.
const NAME_LEN_MAX: usize = 253;

/// A configuration entry without the indexes that the state assigns.
#[derive(Debug, Clone)]
pub struct ConfigEntryDefinition {
    pub kind: Text,
    /// Name of a service, or `global`.
    pub name: Text,
    /// The whole entry as compact JSON with a fixed order of fields, including `Kind` and `Name`.
    pub body: Text,
    resolver: Option<Arc<ServiceResolver>>,
}

/// A set of entries.
pub trait ConfigEntries {
    /// `name` is case-insensitive.
    fn entry(&self, kind: &str, name: &str) -> Option<&ConfigEntryDefinition>;

    fn resolver(&self, service: &str) -> Option<&ServiceResolver> {
        self.entry(SERVICE_RESOLVER, service)?.resolver.as_deref()
    }
}

impl ConfigEntries for Vec<ConfigEntryDefinition> {
    fn entry(&self, kind: &str, name: &str) -> Option<&ConfigEntryDefinition> {
        self.iter().find(|it| *it.kind == *kind && is_same_name(&it.name, name))
    }
}

impl ConfigEntryDefinition {
    /// Parses and validates an entry that a client sent.
    pub fn parse(text: &str) -> Result<Self, RpcError> {
        let failed = |error| RpcError::Bad(format!("Request decode failed: {error}"));
        let value: Value = serde_json::from_str(text).map_err(failed)?;
        repeated_keys::check(text).map_err(failed)?;
        Self::from_json(&value).map_err(|error| RpcError::Bad(error.to_string()))
    }

    /// Validates an entry and brings it into its normalized form.
    pub fn from_json(value: &Value) -> Result<Self, FieldError> {
        if value.get("apiVersion").is_some() {
            return Err(FieldError::new(NO_KUBERNETES));
        }
        let fields = RecordFields::new(value, RecordFormat::Converted)?;
        let (kind, schema) = kind_schema(&fields.clone().text("kind")?)?;
        let given = fields.clone().text("name").unwrap_or_default();
        let name = if kind == MESH && given.is_empty() { MESH.into() } else { given };
        let at = |error: FieldError| {
            let separator = if name.is_empty() { "" } else { "/" };
            FieldError::new(format!("{kind}{separator}{name}: {error}"))
        };
        let mut entry = fields.normalize(schema).map_err(at)?;
        check_name(kind, &name).map_err(at)?;
        let traffic = |entry| TrafficEntry::deserialize(entry).map_err(FieldError::new);
        let checked = match kind {
            SERVICE_INTENTIONS => intention::entry::complete(&name, &mut entry),
            SERVICE_ROUTER => traffic(&entry).and_then(|router| router.check_router()),
            SERVICE_SPLITTER => traffic(&entry).and_then(|splitter| splitter.check_splitter()),
            INGRESS_GATEWAY => ingress::check(&Value::Object(entry.clone())),
            TERMINATING_GATEWAY => check_terminating(&Value::Object(entry.clone())),
            MESH => mesh::MeshSettings::parse(&Value::Object(entry.clone())).map(drop),
            PROXY_DEFAULTS => entry
                .get("AccessLogs")
                .map_or(Ok(()), |logs| access_logs::AccessLogs::parse(logs).map(drop)),
            _ => Ok(()),
        };
        checked.map_err(at)?;
        check_gateway_modes(&entry).map_err(at)?;
        entry.get("EnvoyExtensions").map_or(Ok(()), effects::check_extensions).map_err(at)?;
        let resolver = match kind {
            SERVICE_RESOLVER => {
                let entry = meta_options::apply(&entry).map_err(at)?;
                let resolver = ServiceResolver::parse(&entry).map_err(at)?;
                rules::check(&name, &entry, &resolver).map_err(at)?;
                Some(Arc::new(resolver))
            }
            _ => None,
        };
        let body = go_json::to_string(&entry).into();
        Ok(Self { kind: kind.into(), name, body, resolver })
    }

    /// Restores an entry from storage. If this version can't parse the body, the entry is kept
    /// without a resolver.
    pub fn from_stored(kind: Text, name: Text, body: Text) -> Self {
        let resolver =
            if &*kind == SERVICE_RESOLVER { parse_stored_resolver(&name, &body) } else { None };
        Self { kind, name, body, resolver }
    }

    /// Restores an entry that another datacenter sent, possibly from a later version. Returns
    /// `None` if the kind or the name is missing.
    pub fn from_remote(entry: Map<String, Value>) -> Option<Self> {
        let text = |field: &str| entry.get(field).and_then(Value::as_str).map(Text::from);
        let kind = text("Kind")?;
        let name = text("Name")?;
        Some(Self::from_stored(kind, name, go_json::to_string(&entry).into()))
    }

    /// Returns the parsed form of a service-resolver; `None` for other kinds.
    pub fn resolver(&self) -> Option<&Arc<ServiceResolver>> {
        self.resolver.as_ref()
    }

    /// Returns the services that the entry sends lookups or requests to, as far as it names them.
    pub fn target_services(&self) -> Vec<Text> {
        match &*self.kind {
            SERVICE_ROUTER | SERVICE_SPLITTER => {
                let entry = serde_json::from_str::<TrafficEntry>(&self.body);
                entry.into_iter().flat_map(TrafficEntry::services).collect()
            }
            _ => self.resolver.iter().flat_map(|it| it.target_services()).cloned().collect(),
        }
    }
}

/// The resolver is derived from the body.
impl PartialEq for ConfigEntryDefinition {
    fn eq(&self, other: &Self) -> bool {
        (&self.kind, &self.name, &self.body) == (&other.kind, &other.name, &other.body)
    }
}

impl Eq for ConfigEntryDefinition {}

/// Rejects kinds that no stored entry has.
pub fn check_kind(kind: &str) -> Result<(), RpcError> {
    if UNUSED_KINDS.contains(&kind) {
        return Ok(());
    }
    kind_schema(kind).map(|_| ()).map_err(|error| RpcError::Bad(error.to_string()))
}

/// Returns the canonical name of a kind and its schema.
fn kind_schema(kind: &str) -> Result<(&'static str, ObjectSchema), FieldError> {
    KINDS.into_iter().find(|(name, _)| *name == kind).ok_or_else(|| match kind {
        "" => FieldError::new("Kind: required"),
        _ => {
            let kinds = KINDS.map(|(name, _)| name).join(", ");
            FieldError::new(format!("unsupported config entry kind {kind:?}: use one of {kinds}"))
        }
    })
}

/// Returns the fields of a kind; `None` unless it has an effect.
pub fn schema_of(kind: &str) -> Option<ObjectSchema> {
    kind_schema(kind).ok().map(|(_, schema)| schema)
}

/// Tells whether entries of a kind have an effect.
pub fn is_used_kind(kind: &str) -> bool {
    kind_schema(kind).is_ok()
}

fn check_name(kind: &str, name: &str) -> Result<(), FieldError> {
    let reason = match name {
        "" => "required".to_owned(),
        _ if kind == PROXY_DEFAULTS && name != GLOBAL => {
            format!("the name must be {GLOBAL:?}")
        }
        _ if kind == MESH && name != MESH => format!("the name must be {MESH:?}"),
        _ if name.len() > NAME_LEN_MAX => format!("longer than {NAME_LEN_MAX} bytes"),
        _ if name.chars().any(char::is_control) => "contains control characters".to_owned(),
        _ => return Ok(()),
    };
    Err(FieldError::new(reason).in_field("Name"))
}

/// A proxy would ignore a misspelled mode, and bypass the mesh gateways.
fn check_gateway_modes(entry: &Map<String, Value>) -> Result<(), FieldError> {
    let upstreams = entry.get("UpstreamConfig").unwrap_or(&Value::Null);
    let upstreams = list(&upstreams["Overrides"]).iter().chain([&upstreams["Defaults"]]);
    let blocks = upstreams.map(|upstream| &upstream["MeshGateway"]).chain(entry.get("MeshGateway"));
    for mode in blocks.filter_map(|block| block["Mode"].as_str()) {
        GatewayMode::parse(mode).map_err(FieldError::new)?;
    }
    Ok(())
}

fn check_terminating(entry: &Value) -> Result<(), FieldError> {
    check_each("Services", list(&entry["Services"]), mesh::check_link_tls)
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn parse_stored_resolver(name: &str, body: &str) -> Option<Arc<ServiceResolver>> {
    let entry = serde_json::from_str(body).map_err(FieldError::new);
    // Stored entries may use the keys for something else, or have options of a later version.
    let parse = |entry| {
        let with_options = meta_options::apply(&entry).and_then(|all| ServiceResolver::parse(&all));
        with_options.or_else(|_| ServiceResolver::parse(&entry))
    };
    match entry.and_then(parse) {
        Ok(resolver) => Some(Arc::new(resolver)),
        Err(reason) => {
            tracing::warn!(
                name,
                %reason,
                "service-resolver not readable by this version, lookups ignore it"
            );
            None
        }
    }
}

#[cfg(test)]
mod tests;
