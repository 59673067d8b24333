//! Rejects the namespaces and admin partitions of Consul Enterprise, except for `default`.
//!
//! Ignoring them would let two teams overwrite each other's keys and services.

use serde_json::Value;

use super::{FieldError, spelling::normalized};

/// The fields, parameters, headers, flags and variables that select a namespace or a partition, in [`normalized`] form.
const SELECTORS: [&str; 9] = [
    "ns",
    "namespace",
    "partition",
    "destinationnamespace",
    "destinationpartition",
    "x-consul-namespace",
    "x-consul-partition",
    "consulnamespace",
    "consulpartition",
];

/// Fails if the setting `name` selects another namespace or partition than the default one.
pub fn check(name: &str, value: &str) -> Result<(), FieldError> {
    let is_default = value.is_empty() || value.eq_ignore_ascii_case("default");
    if is_default || !SELECTORS.contains(&normalized(name).as_str()) {
        return Ok(());
    }
    let reason = format!(
        "Causeway has no namespaces or partitions, so {value:?} would share its data with all others: \
         use \"default\", and separate teams by the prefixes of their names"
    );
    Err(FieldError::new(reason).in_field(name))
}

/// Checks a field of a record.
pub fn check_field(name: &str, value: &Value) -> Result<(), FieldError> {
    check(name, value.as_str().unwrap_or_default())
}

/// Checks all fields of a record, but not the objects within it.
pub fn check_fields(record: &Value) -> Result<(), FieldError> {
    record.as_object().into_iter().flatten().try_for_each(|(name, value)| check_field(name, value))
}
