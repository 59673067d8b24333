//! Finds the fields of configuration entries that Consul 1.8 drops when it restores a snapshot.

use std::collections::BTreeSet;

use api::json_record::FieldType;
use serde_json::Value;

use super::value::inner_type;

/// The fields of Consul 1.8.7, by the name of the field that contains them. It knows all of other objects.
const KNOWN: [(&str, &str); 10] = [
    (
        "",
        "Kind Name Meta Protocol MeshGateway Expose ExternalSNI Config Routes Splits DefaultSubset Subsets \
         Redirect Failover ConnectTimeout TLS Listeners Services",
    ),
    ("Redirect", "Service ServiceSubset Datacenter"),
    ("Failover", "Service ServiceSubset Datacenters"),
    ("HTTP", "PathExact PathPrefix PathRegex Header QueryParam Methods"),
    ("Header", "Name Present Exact Prefix Suffix Regex Invert"),
    (
        "Destination",
        "Service ServiceSubset PrefixRewrite RequestTimeout NumRetries RetryOnConnectFailure RetryOnStatusCodes",
    ),
    ("Splits", "Weight Service ServiceSubset"),
    ("TLS", "Enabled"),
    ("Listeners", "Port Protocol Services"),
    ("Services", "Name Hosts CAFile CertFile KeyFile SNI"),
];

/// Returns the unknown fields in the value of the field `parent`, which is empty for a whole entry. The
/// schema limits the depth.
pub(super) fn find(parent: &str, value: &Value, field_type: FieldType) -> BTreeSet<String> {
    let inside = |parent, name, value| {
        inner_type(field_type, name).map(|inner| find(parent, value, inner)).unwrap_or_default()
    };
    let is_known = |name: &str| {
        let known = KNOWN.iter().find(|(object, _)| *object == parent);
        known.is_none_or(|(_, names)| names.split(' ').any(|it| it == name))
    };
    match value {
        Value::Array(items) => items.iter().flat_map(|item| inside(parent, None, item)).collect(),
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(name, value)| match field_type {
                FieldType::ObjectMap(_) => inside(parent, Some(name.as_str()), value),
                _ if is_known(name) => inside(name, Some(name.as_str()), value),
                _ => [format!("{parent}.{name}").trim_start_matches('.').to_owned()].into(),
            })
            .collect(),
        _ => BTreeSet::new(),
    }
}
