//! Causeway's options of a failover policy in the `Meta` of a service-resolver, as in `causeway-failover-return = "manual"`.
//!
//! Terraform's provider drops the fields that Consul's Go library does not know, but keeps `Meta`. The options are moved into
//! each entry of `Failover` before the resolver is parsed, so they have the same syntax and rules. The stored entry stays as written.

use serde_json::{Map, Value};

use super::{kinds::FAILOVER, resolver::ANY_SUBSET};
use crate::json_record::{
    FieldError, normalize,
    spelling::{normalized, resembles},
};

/// Any other key with this beginning is a misspelled option.
const RESERVED_PREFIX: &str = "causeway";

/// The beginning of the keys, without hyphens.
const OPTION_PREFIX: &str = "causewayfailover";

/// Returns a normalized entry with the options of its `Meta` in its `Failover`.
pub(super) fn apply(entry: &Map<String, Value>) -> Result<Map<String, Value>, FieldError> {
    let mut applied = entry.clone();
    for (key, text) in entry.get("Meta").and_then(Value::as_object).into_iter().flatten() {
        add_option(&mut applied, key, text).map_err(|error| error.in_key(key).in_field("Meta"))?;
    }
    Ok(applied)
}

fn add_option(entry: &mut Map<String, Value>, key: &str, text: &Value) -> Result<(), FieldError> {
    let name = normalized(&key.trim().replace('-', ""));
    let name_of = |field: &str| format!("{OPTION_PREFIX}{}", normalized(field));
    let Some(field) = options().find(|field| name == name_of(field)) else {
        let is_misspelled = name.starts_with(RESERVED_PREFIX)
            || options().any(|field| resembles(&name, &name_of(field)));
        return if is_misspelled { Err(unknown_option()) } else { Ok(()) };
    };

    // Meta only has texts, so numbers, lists and maps are written as JSON.
    let value = text.as_str().and_then(|text| serde_json::from_str(text).ok());
    let written = Map::from_iter([(field.to_owned(), value.unwrap_or_else(|| text.clone()))]);
    let value = normalize(&written, FAILOVER)?.remove(field);
    let value = value.ok_or_else(|| FieldError::new("empty: set a value, or remove the key"))?;

    let any_subset = || Map::from_iter([(ANY_SUBSET.to_owned(), Map::new().into())]).into();
    let policies = entry.entry("Failover").or_insert_with(any_subset).as_object_mut();
    for (subset, policy) in policies.into_iter().flatten() {
        if policy.get(field).is_some_and(|other| *other != value) {
            let reason = format!("conflicts with {field} in Failover[{subset:?}]: remove one");
            return Err(FieldError::new(reason));
        }
        policy[field] = value.clone();
    }
    Ok(())
}

/// Returns the fields that the provider drops. It also drops an empty `Datacenters`, which turns the failover off.
fn options() -> impl Iterator<Item = &'static str> {
    let extensions = FAILOVER.iter().map(|(name, _)| *name).skip_while(|name| *name != "Policy");
    extensions.skip(1).chain(["Datacenters"])
}

fn unknown_option() -> FieldError {
    let word = |c: char| if c.is_uppercase() { format!("-{}", c.to_lowercase()) } else { c.into() };
    let key =
        |field: &str| format!("causeway-failover{}", String::from_iter(field.chars().map(word)));
    let keys = Vec::from_iter(options().map(key)).join(", ");
    FieldError::new(format!("unknown option, expected one of {keys}"))
}
