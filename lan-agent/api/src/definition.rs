//! Parses definitions of services and checks, from the API and from configuration files.
//!
//! ```text
//! API        {"Name": "web", "Check": {"HTTP": ..., "Interval": "10s"}}   ─┐
//! file       service { name = "web" check { http = ... interval = "10s" } } ─┴─▶ ServiceDefinition
//! ```
//!
//! Missing fields get Consul's defaults here. Unknown fields and invalid values are rejected
//! ([`DefinitionError`]). Fields of Consul that have no meaning in Causeway are ignored.

mod check;
mod operation;
mod proxy;
mod registration;
mod service;
mod sidecar;

use serde_json::Value;

use crate::{
    catalog::{Deregistration, Registration, Text},
    json_record::{FieldError, RecordFields, RecordFormat, ignored::IgnoredFields},
    rpc::CatalogOp,
};

pub use check::{
    CheckDefinition, CheckTlsOptions, DEREGISTER_AFTER_MIN, DockerCommand, HttpProbe, INTERVAL_MIN,
    OUTPUT_LEN_MAX, Probe, TargetProbe, Thresholds,
};
#[cfg(test)]
pub(crate) use proxy::PROXY;
pub use service::ServiceDefinition;
pub use sidecar::{SIDECAR_PORTS, sidecar_id};

/// Without its checks, an instance would get requests after it has failed.
const CHECKS: &[&str] = &["check", "checks"];

/// Without its service, a check that fails would take all instances of its node out of the answers.
const SERVICE_OF_CHECK: &[&str] = &["serviceid", "service"];

/// The kinds of operations on the catalog. A transaction would succeed without a second operation in the same object.
pub const OPERATION_KINDS: &[&str] = &["node", "service", "check"];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DefinitionError {
    /// The value has the wrong type or format.
    #[error("Request decode failed: {0}")]
    Malformed(#[from] FieldError),
    /// The value is well-formed but not allowed.
    #[error("{0}")]
    Invalid(String),
}

impl DefinitionError {
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::Invalid(message.into())
    }

    /// Returns the message without the prefix of HTTP answers.
    pub fn message(self) -> String {
        match self {
            Self::Malformed(error) => error.to_string(),
            Self::Invalid(message) => message,
        }
    }
}

/// Parses a service with its checks, from the API of the agent.
pub fn service(value: &Value) -> Result<ServiceDefinition, DefinitionError> {
    service_with_warnings(value, &IgnoredFields::default())
}

/// Like [`service()`], and adds the fields without effect to `ignored`.
pub fn service_with_warnings(
    value: &Value,
    ignored: &IgnoredFields,
) -> Result<ServiceDefinition, DefinitionError> {
    let definition =
        service::read(RecordFields::new(value, RecordFormat::Agent)?.reporting_to(ignored))?;
    if definition.checks.is_empty() {
        ignored.guard(CHECKS, &Value::Null)?;
    }
    Ok(definition)
}

/// Parses a service with its checks, from a configuration file.
pub fn service_in_file(value: &Value) -> Result<ServiceDefinition, DefinitionError> {
    service::read(RecordFields::new(value, RecordFormat::File)?)
}

/// Parses a check that is not part of a service definition, from the API of the agent.
pub fn check(value: &Value) -> Result<CheckDefinition, DefinitionError> {
    check::read_standalone(RecordFields::new(value, RecordFormat::Agent)?)
}

/// Parses a check that is not part of a service definition, from a configuration file.
pub fn check_in_file(value: &Value) -> Result<CheckDefinition, DefinitionError> {
    check::read_standalone(RecordFields::new(value, RecordFormat::File)?)
}

/// Parses a registration in the catalog. Also returns the datacenter that it names, or an empty
/// text.
pub fn registration(value: &Value) -> Result<(Text, Registration), DefinitionError> {
    registration_with_warnings(value, &IgnoredFields::default())
}

/// Like [`registration()`], and adds the fields without effect to `ignored`.
pub fn registration_with_warnings(
    value: &Value,
    ignored: &IgnoredFields,
) -> Result<(Text, Registration), DefinitionError> {
    let fields = RecordFields::new(value, RecordFormat::Catalog)?.reporting_to(ignored);
    let (dc, registration) = registration::read(fields)?;

    // The registration would overwrite the node.
    ignored.guard(&["skipnodeupdate"], &registration.skip_node_update.into())?;
    if registration.checks.is_empty() {
        ignored.guard(CHECKS, &Value::Null)?;
    }
    if registration.checks.iter().any(|check| check.service_id.is_empty()) {
        ignored.guard(SERVICE_OF_CHECK, &Value::Null)?;
    }
    Ok((dc, registration))
}

/// Parses a deregistration from the catalog. Also returns the datacenter that it names, or an empty
/// text.
pub fn deregistration(value: &Value) -> Result<(Text, Deregistration), DefinitionError> {
    // Unknown fields are rejected, unlike in a registration.
    let fields = RecordFields::new(value, RecordFormat::Agent)?;
    registration::read_deregistration(fields)
}

/// Parses a transaction's operation on the catalog; `None` if it is about something else.
pub fn operation(value: &Value) -> Result<Option<CatalogOp>, DefinitionError> {
    operation_with_warnings(value, &IgnoredFields::default())
}

/// Like [`operation()`], and adds the fields without effect to `ignored`, which must be empty.
pub fn operation_with_warnings(
    value: &Value,
    ignored: &IgnoredFields,
) -> Result<Option<CatalogOp>, DefinitionError> {
    operation::read(RecordFields::new(value, RecordFormat::Catalog)?.reporting_to(ignored), ignored)
}

#[cfg(test)]
mod tests;
