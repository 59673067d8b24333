//! Validation rules for service-resolvers that involve more than one field.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::resolver::{ANY_SUBSET, ResolverTarget, ServiceResolver};
use crate::{
    catalog::Text,
    filter::{Filter, FilterSchema},
    json_record::{FieldError, RecordFields, RecordFormat, limits::check_count},
};

/// Subset names are DNS labels.
const SUBSET_LEN_MAX: usize = 63;

/// Maximum number of items in a list or a map. It bounds the cost of a lookup and is far above
/// practical use.
const ITEMS_MAX: usize = 128;

/// Largest size of the compiled regular expressions of a subset. Its lookups compile them.
const PATTERNS_LEN_MAX: usize = 128 * 1024;

/// Validates the service-resolver of the service `name`. `fields` is the normalized entry,
/// `resolver` its parsed form.
pub(super) fn check(
    name: &str,
    entry: &Map<String, Value>,
    resolver: &ServiceResolver,
) -> Result<(), FieldError> {
    if let Some(redirect) = &resolver.redirect {
        check_redirect(name, entry, redirect).map_err(|error| error.in_field("Redirect"))?;
    }
    check_subsets(resolver)?;
    check_count(resolver.failovers().count(), ITEMS_MAX)
        .map_err(|error| error.in_field("Failover"))?;
    let all = entry.get("Failover").and_then(Value::as_object).into_iter().flatten();
    for (subset, entry) in all {
        check_failover(name, subset, entry, resolver)
            .map_err(|error| error.in_key(subset).in_field("Failover"))?;
    }
    Ok(())
}

fn check_redirect(
    name: &str,
    entry: &Map<String, Value>,
    redirect: &ResolverTarget,
) -> Result<(), FieldError> {
    if entry.contains_key("Failover") {
        let reason = "Failover has no effect together with a redirect: remove one of them";
        return Err(FieldError::new(reason));
    }
    if *redirect == ResolverTarget::default() {
        let reason = "empty: set Service, Datacenter or both";
        return Err(FieldError::new(reason));
    }
    if redirect.subset.is_some() && is_same_service(redirect, name) {
        let reason = "a redirected service has no subsets: name another service in Service";
        return Err(FieldError::new(reason).in_field("ServiceSubset"));
    }
    if is_same_service(redirect, name) && redirect.datacenter.is_none() {
        return Err(FieldError::new("redirects to the service itself").in_field("Service"));
    }
    Ok(())
}

fn check_subsets(resolver: &ServiceResolver) -> Result<(), FieldError> {
    check_count(resolver.subsets.len(), ITEMS_MAX).map_err(|error| error.in_field("Subsets"))?;
    for (name, subset) in &resolver.subsets {
        let filter = &subset.filter_text;
        Filter::compile_within(filter, FilterSchema::Health, PATTERNS_LEN_MAX).map_err(
            |error| FieldError::new(error).in_field("Filter").in_key(name).in_field("Subsets"),
        )?;
        if !is_label(name) {
            let reason = "the name of a subset must be a DNS label: \
                       at most 63 letters, digits and hyphens, no hyphen at either end";
            return Err(FieldError::new(reason).in_key(name).in_field("Subsets"));
        }
    }
    match &resolver.default_subset {
        Some(default) => {
            check_defined(default, resolver).map_err(|error| error.in_field("DefaultSubset"))
        }
        None => Ok(()),
    }
}

fn check_failover(
    name: &str,
    subset: &str,
    entry: &Value,
    resolver: &ServiceResolver,
) -> Result<(), FieldError> {
    if subset != ANY_SUBSET {
        check_defined(subset, resolver)?;
    }
    check_whole_numbers(entry)?;

    let is_empty = |value: &Value| value.as_array().is_some_and(Vec::is_empty);
    let has = |field: &str| entry.get(field).is_some_and(|value| !is_empty(value));
    let sources = ["Service", "ServiceSubset", "Datacenters"];
    if has("Targets") {
        if let Some(field) = sources.into_iter().find(|field| has(field)) {
            let reason =
                format!("{field} has no effect together with Targets: set it in each target");
            return Err(FieldError::new(reason).in_field(field));
        }
    } else if !sources.into_iter().any(has) {
        let reason = "no target: set Targets, Service, ServiceSubset or Datacenters. \
                      Datacenters = [] turns the failover off; with Terraform, set \
                      causeway-failover-datacenters = \"[]\" in Meta";
        return entry.get("Datacenters").map(drop).ok_or_else(|| FieldError::new(reason));
    }
    let Some(failover) = resolver.failovers().find(|(of, _)| ***of == *subset) else {
        return Ok(());
    };
    let targets = &failover.1.targets;
    let locate = |at: usize, field: &str, error: FieldError| match (has("Targets"), field) {
        (true, "") => error.in_item(at).in_field("Targets"),
        (true, field) => error.in_field(field).in_item(at).in_field("Targets"),
        (false, "") => error,
        (false, field) => error.in_field(field),
    };
    check_count(targets.len(), ITEMS_MAX)?;
    for (at, target) in targets.iter().enumerate() {
        if let (true, Some(of)) = (is_same_service(target, name), &target.subset) {
            check_defined(of, resolver).map_err(|error| locate(at, "ServiceSubset", error))?;
        }
        if target.datacenter.is_none() && leads_back(target, name, subset) {
            let reason = "same as the failed instances: name another service, subset or datacenter";
            return Err(locate(at, "", FieldError::new(reason)));
        }
    }
    Ok(())
}

/// Lookups would cut off fractions, so the weights 0.9 and 0.1 would both be 0.
fn check_whole_numbers(failover: &Value) -> Result<(), FieldError> {
    let mut fields = RecordFields::new(failover, RecordFormat::Converted)?;
    for name in ["weights", "normalsize"] {
        fields.get::<BTreeMap<Text, u64>>(name)?;
    }
    Ok(())
}

/// Tells whether a target refers to the service that the entry belongs to.
fn is_same_service(target: &ResolverTarget, name: &str) -> bool {
    target.service.as_ref().is_none_or(|service| service.to_lowercase() == name.to_lowercase())
}

/// Tells whether a target in the same datacenter is the very subset that it would replace.
fn leads_back(target: &ResolverTarget, name: &str, subset: &str) -> bool {
    is_same_service(target, name) && target.subset.as_ref().is_none_or(|of| **of == *subset)
}

fn check_defined(subset: &str, resolver: &ServiceResolver) -> Result<(), FieldError> {
    if resolver.subsets.contains_key(subset) {
        return Ok(());
    }
    let names: Vec<_> = resolver.subsets.keys().map(|name| &**name).collect();
    let defined = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    let reason = format!("subset {subset:?} is not defined in Subsets (defined: {defined})");
    Err(FieldError::new(reason))
}

fn is_label(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let ends = !name.starts_with('-') && !name.ends_with('-');
    !name.is_empty() && name.len() <= SUBSET_LEN_MAX && ends && name.chars().all(plain)
}
