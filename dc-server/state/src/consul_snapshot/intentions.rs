//! Converts intentions between Consul and Causeway, for snapshots and for `causeway import`.
//!
//! ```text
//! Consul 1.8             one intention for each pair of source and destination
//! Consul 1.9, Causeway   a `service-intentions` entry for each destination, with all sources
//! ```
//!
//! A conversion never allows more than the original: a condition that the other side cannot check becomes a deny.

use std::{cmp::Reverse, collections::BTreeMap};

use api::{
    config_entry::{ConfigEntryDefinition, SERVICE_INTENTIONS},
    intention::{Intention, IntentionAction, WILDCARD, entry::ServiceIntentions},
};
use serde_json::{Map, Value, json};

use super::config_entries::without_zero_values;

/// Fields of a source, with their names in an intention of Consul 1.8.
const SOURCE_FIELDS: [(&str, &str); 12] = [
    ("Name", "SourceName"),
    ("Namespace", "SourceNS"),
    ("Peer", "SourcePeer"),
    ("Action", "Action"),
    ("Permissions", "Permissions"),
    ("Precedence", "Precedence"),
    ("LegacyID", "ID"),
    ("Type", "SourceType"),
    ("Description", "Description"),
    ("LegacyMeta", "Meta"),
    ("LegacyCreateTime", "CreatedAt"),
    ("LegacyUpdateTime", "UpdatedAt"),
];

/// Fields of a source that say where its service is.
const ORIGIN_FIELDS: [&str; 4] = ["Namespace", "Partition", "Peer", "SamenessGroup"];

/// An intention that was left out, or that allows less than before.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("intention {name}: {reason}")]
pub struct IntentionNote {
    /// For example `web => db`.
    pub name: String,
    pub reason: &'static str,
}

impl IntentionNote {
    fn new(source: &str, destination: &str, reason: &'static str) -> Self {
        Self { name: format!("{source} => {destination}"), reason }
    }
}

/// Groups intentions of Consul 1.8 into entries as later versions have them.
pub fn group(intentions: &[Value], notes: &mut Vec<IntentionNote>) -> Vec<Map<String, Value>> {
    let mut by_destination: BTreeMap<String, (&str, Vec<Value>)> = BTreeMap::new();
    for intention in intentions {
        let destination = text(intention, "DestinationName");
        if !is_local(text(intention, "DestinationNS")) {
            let reason = "left out, because the destination is in another namespace";
            notes.push(IntentionNote::new(text(intention, "SourceName"), destination, reason));
            continue;
        }
        let fields = SOURCE_FIELDS.map(|(name, old)| (name.to_owned(), intention[old].clone()));
        let source = without_zero_values(
            fields.into_iter().collect(),
            &[("LegacyMeta", api::json_record::FieldType::TextMap)],
        );
        let entry = by_destination.entry(destination.to_lowercase());
        entry.or_insert((destination, Vec::new())).1.push(source.into());
    }
    let entry = |(name, sources): (&str, Vec<Value>)| {
        let fields = [
            ("Kind", json!(SERVICE_INTENTIONS)),
            ("Name", json!(name)),
            ("Sources", json!(sources)),
        ];
        fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    };
    by_destination.into_values().map(entry).collect()
}

/// Returns an entry of Consul without what Causeway cannot evaluate; `None` if no source remains.
pub fn restrict(
    mut entry: Map<String, Value>,
    notes: &mut Vec<IntentionNote>,
) -> Option<Map<String, Value>> {
    let needs_jwt = take_jwt(&mut entry);
    let destination = entry.get("Name")?.as_str()?.to_owned();
    let given = entry.get_mut("Sources")?.as_array_mut()?;
    given.sort_by_key(|it| (Reverse(it["Precedence"].as_u64()), it["Name"] == WILDCARD));
    let mut sources = BTreeMap::new();
    for mut source in std::mem::take(given).into_iter().filter(Value::is_object) {
        let name = text(&source, "Name").to_owned();
        let mut note = |reason| notes.push(IntentionNote::new(&name, &destination, reason));
        if !ORIGIN_FIELDS.iter().all(|field| is_local(text(&source, field))) {
            note("left out, because the source is in another namespace, partition or cluster");
            continue;
        }
        // The namespaces `default` and `*` are the same here, so that names can repeat.
        if sources.contains_key(&name.to_lowercase()) || sources.contains_key(WILDCARD) {
            note("left out, because one with a higher precedence always applies");
            continue;
        }
        let permissions = source.get_mut("Permissions").and_then(Value::as_array_mut);
        let permissions = permissions.into_iter().flatten().filter_map(Value::as_object_mut);
        let has_own_jwt = permissions.map(take_jwt).fold(false, |any, has_jwt| any | has_jwt);
        if (needs_jwt || has_own_jwt) && source["Action"] != "deny" {
            note("denies all connections, because proxies do not check JSON web tokens");
            source["Action"] = "deny".into();
            source.as_object_mut()?.shift_remove("Permissions");
        }
        source.as_object_mut()?.retain(|field, _| !ORIGIN_FIELDS.contains(&field.as_str()));
        sources.insert(name.to_lowercase(), source);
    }
    given.extend(sources.into_values());
    (!given.is_empty()).then_some(entry)
}

/// Removes the field `JWT`, and returns whether it has required one.
fn take_jwt(object: &mut Map<String, Value>) -> bool {
    let jwt = object.shift_remove("JWT").unwrap_or_default();
    jwt["Providers"].as_array().is_some_and(|providers| !providers.is_empty())
}

/// Returns the intentions of a stored entry for Consul 1.8.
pub(super) fn for_consul(
    entry: &ConfigEntryDefinition,
    (create_index, modify_index): (u64, u64),
    notes: &mut Vec<IntentionNote>,
) -> Vec<Value> {
    let convert = |mut intention: Intention| {
        let source = &intention.source_name;
        let destination = &intention.destination_name;
        if intention.id.is_empty() {
            intention.id = id(source, destination).into();
        }
        if intention.action.is_none() {
            let reason = "denies all connections, because Consul 1.8 has no HTTP permissions";
            notes.push(IntentionNote::new(source, destination, reason));
            intention.action = Some(IntentionAction::Deny);
            intention.permissions.clear();
        }
        json!(intention)
    };
    let entry = ServiceIntentions::from_stored(&entry.name, &entry.body);
    entry.intentions(create_index, modify_index).map(convert).collect()
}

/// Returns a UUID for an intention that was created without one. It is always the same.
fn id(source: &str, destination: &str) -> String {
    let content = format!("{source}\0{destination}");
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, content.as_bytes());
    let bytes = digest.as_ref().first_chunk().copied().unwrap_or_default();
    uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
}

/// Tells whether a namespace, a partition or a cluster includes the services of Causeway.
fn is_local(origin: &str) -> bool {
    matches!(origin, "" | "default" | WILDCARD)
}

fn text<'a>(record: &'a Value, field: &str) -> &'a str {
    record[field].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `source action` for each source that remains, and the names in the notes.
    fn restricted(entry: Map<String, Value>) -> (Vec<String>, Vec<String>) {
        let mut notes = Vec::new();
        let entry = Value::from(restrict(entry, &mut notes).unwrap());
        ConfigEntryDefinition::from_json(&entry).unwrap();
        let sources = entry["Sources"].as_array().unwrap().iter();
        let sources = sources.map(|it| format!("{} {}", text(it, "Name"), text(it, "Action")));
        (sources.collect(), notes.into_iter().map(|note| note.name).collect())
    }

    #[test]
    fn namespaces_neither_lose_a_deny_nor_widen_an_allow() {
        let intention = |source: &str, namespace: &str, action: &str, precedence: u8| {
            let (source_namespace, source) = source.split_once('/').unwrap();
            json!({
                "SourceNS": source_namespace, "SourceName": source, "DestinationNS": namespace,
                "DestinationName": "*", "Action": action, "Precedence": precedence,
            })
        };
        let all = [
            intention("*/*", "*", "allow", 1),
            intention("default/web", "*", "allow", 3),
            intention("*/*", "default", "deny", 4),
            intention("team/batch", "default", "allow", 6),
            intention("default/api", "default", "allow", 6),
            intention("default/other", "team", "allow", 6),
        ];
        let mut notes = Vec::new();
        let (sources, left_out) = restricted(group(&all, &mut notes).remove(0));
        assert_eq!(sources, ["* deny", "api allow"]);
        assert_eq!(left_out, ["batch => *", "web => *", "* => *"]);
        assert_eq!(notes.iter().map(|note| &note.name).collect::<Vec<_>>(), ["other => *"]);
    }

    #[test]
    fn conditions_that_proxies_do_not_check_deny() {
        let entry = json!({
            "Kind": SERVICE_INTENTIONS, "Name": "db", "JWT": { "Providers": [{ "Name": "okta" }] },
            "Sources": [
                { "Name": "api", "Permissions": [{ "Action": "allow", "HTTP": { "PathExact": "/" } }] },
                { "Name": "remote", "Peer": "other", "Action": "allow" },
                { "Name": "web", "Action": "allow" },
            ],
        });
        let (sources, notes) = restricted(entry.as_object().unwrap().clone());
        assert_eq!(sources, ["api deny", "web deny"]);
        assert_eq!(notes, ["api => db", "remote => db", "web => db"]);

        let permission = json!({ "Action": "allow", "HTTP": { "PathExact": "/" } });
        let mut with_jwt = permission.clone();
        with_jwt["JWT"] = entry["JWT"].clone();
        let entry = json!({
            "Kind": SERVICE_INTENTIONS, "Name": "db",
            "Sources": [
                { "Name": "api", "Permissions": [permission] },
                { "Name": "web", "Permissions": [permission, with_jwt] },
            ],
        });
        let (sources, notes) = restricted(entry.as_object().unwrap().clone());
        assert_eq!(sources, ["api ", "web deny"]);
        assert_eq!(notes, ["web => db"]);
    }
}
