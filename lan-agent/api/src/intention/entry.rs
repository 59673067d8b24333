//! The configuration entry `service-intentions`: the intentions with one destination.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Intention, IntentionAction, WILDCARD, permission::HttpPermission, precedence};
use crate::{
    catalog::{StrMap, Text},
    http_route::Pattern,
    json_record::FieldError,
};

/// The only namespace.
pub(crate) const NAMESPACE: &str = "default";

/// The only type of sources: a service of the mesh.
const SOURCE_TYPE: &str = "consul";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceIntentions {
    pub(crate) name: Text,
    pub(crate) sources: Vec<IntentionSource>,
    pub(crate) meta: StrMap,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct IntentionSource {
    pub(crate) name: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) action: Option<IntentionAction>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) permissions: Vec<Value>,
    pub(crate) precedence: u8,
    #[serde(rename = "LegacyID", skip_serializing_if = "str::is_empty")]
    pub(crate) id: Text,
    #[serde(rename = "Type")]
    pub(crate) kind: Text,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(crate) description: Text,
    #[serde(rename = "LegacyMeta", skip_serializing_if = "StrMap::is_empty")]
    pub(crate) meta: StrMap,
    #[serde(rename = "LegacyCreateTime", skip_serializing_if = "str::is_empty")]
    pub(crate) created: Text,
    #[serde(rename = "LegacyUpdateTime", skip_serializing_if = "str::is_empty")]
    pub(crate) updated: Text,
    /// Only in entries from snapshots of Consul: the source is a service of another cluster.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(crate) peer: Text,
}

impl ServiceIntentions {
    /// Reads a stored entry. One that this version cannot read denies all sources.
    pub fn from_stored(name: &Text, body: &str) -> Self {
        serde_json::from_str(body).unwrap_or_else(|error| {
            tracing::warn!(%name, %error, "service-intentions not readable by this version, denying all sources");
            let action = Some(IntentionAction::Deny);
            let all = IntentionSource { name: WILDCARD.into(), action, ..Default::default() };
            Self { name: name.clone(), sources: vec![all], meta: StrMap::new() }
        })
    }

    pub fn source_names(&self) -> Vec<Text> {
        self.sources.iter().map(|source| source.name.clone()).collect()
    }

    /// Returns the intentions, with the indexes of the entry.
    pub fn intentions(
        &self,
        create_index: u64,
        modify_index: u64,
    ) -> impl Iterator<Item = Intention> + '_ {
        let sources = self.sources.iter().filter(|source| source.peer.is_empty());
        sources.map(move |source| {
            let meta = if source.id.is_empty() { &self.meta } else { &source.meta };
            Intention {
                id: source.id.clone(),
                description: source.description.clone(),
                source_namespace: NAMESPACE.into(),
                source_name: source.name.clone(),
                destination_namespace: NAMESPACE.into(),
                destination_name: self.name.clone(),
                source_type: SOURCE_TYPE.into(),
                action: source.action,
                permissions: source.permissions.clone(),
                meta: (!meta.is_empty()).then(|| meta.clone()),
                precedence: precedence(&source.name, &self.name),
                created_at: source.created.clone(),
                updated_at: source.updated.clone(),
                create_index,
                modify_index,
            }
        })
    }
}

/// Validates a normalized entry, and completes and sorts its sources.
pub(crate) fn complete(name: &str, entry: &mut Map<String, Value>) -> Result<(), FieldError> {
    check_name(name).map_err(|error| error.in_field("Name"))?;
    let Some(Value::Array(given)) = entry.get_mut("Sources") else {
        return Err(FieldError::new("at least one source is required").in_field("Sources"));
    };
    let mut sources = Vec::new();
    let mut names = BTreeSet::new();
    for (at, source) in given.iter().enumerate() {
        let locate = |error: FieldError| error.in_item(at).in_field("Sources");
        let source = read_source(name, source).map_err(locate)?;
        if !names.insert(source.name.to_lowercase()) {
            return Err(locate(FieldError::new(format!("{:?} is listed twice", source.name))));
        }
        sources.push(source);
    }
    let permissions = sources.iter().flat_map(|it| HttpPermission::parse_all(&it.permissions));
    let permissions: Vec<HttpPermission> = permissions.flatten().collect();
    Pattern::check_sizes(
        &permissions.iter().flat_map(|it| it.http.patterns()).collect::<Vec<_>>(),
    )?;
    sources.sort_by_key(|source| std::cmp::Reverse(source.precedence));
    *given = sources.iter().map(|source| serde_json::json!(source)).collect();
    Ok(())
}

fn read_source(destination: &str, source: &Value) -> Result<IntentionSource, FieldError> {
    let invalid = |field: &str, reason: &str| Err(FieldError::new(reason).in_field(field));
    match (source["Action"].as_str(), source.get("Permissions")) {
        (Some("allow" | "deny"), None) => {}
        (None, Some(_)) if destination != WILDCARD => {}
        (None, Some(_)) => return invalid("Permissions", "not possible for the destination \"*\""),
        (Some(_), Some(_)) => return invalid("Action", "not possible together with Permissions"),
        (_, None) => return invalid("Action", "must be \"allow\" or \"deny\""),
    }
    let source = IntentionSource::deserialize(source).map_err(FieldError::new)?;
    check_name(&source.name).map_err(|error| error.in_field("Name"))?;
    HttpPermission::parse_all(&source.permissions)?;
    if !["", SOURCE_TYPE].contains(&&*source.kind) {
        return invalid("Type", "must be \"consul\"");
    }
    let precedence = precedence(&source.name, destination);
    Ok(IntentionSource { precedence, kind: SOURCE_TYPE.into(), ..source })
}

fn check_name(name: &str) -> Result<(), FieldError> {
    match name {
        "" => Err(FieldError::new("required")),
        WILDCARD => Ok(()),
        _ if name.contains('*') => Err(FieldError::new("\"*\" is only possible as the whole name")),
        _ if name.chars().any(char::is_control) => {
            Err(FieldError::new("contains control characters"))
        }
        _ => Ok(()),
    }
}
