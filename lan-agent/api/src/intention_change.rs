//! Changes of single intentions (`/v1/connect/intentions`), as changes of their entries.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use topology::letter_case::is_same_name;

use crate::{
    catalog::Text,
    config_entry::{ConfigEntryDefinition, SERVICE_INTENTIONS},
    error::RpcError,
    intention::entry::{IntentionSource, NAMESPACE, ServiceIntentions},
    json_record::{
        FieldError,
        FieldType::{self, Any, Ignored, OnlyDefault, TextMap, Unsupported},
        ObjectSchema, RecordFields, RecordFormat,
    },
    timestamp::Timestamp,
};

/// What clients send. They may send back all that they have read.
const INTENTION: ObjectSchema = &[
    ("ID", Ignored),
    ("SourceName", FieldType::Text),
    ("DestinationName", FieldType::Text),
    ("SourceType", FieldType::Text),
    ("Action", FieldType::Text),
    ("Permissions", Any),
    ("Description", FieldType::Text),
    ("Meta", TextMap),
    ("SourceNS", OnlyDefault("namespaces")),
    ("DestinationNS", OnlyDefault("namespaces")),
    ("SourcePartition", OnlyDefault("partitions")),
    ("DestinationPartition", OnlyDefault("partitions")),
    ("SourcePeer", Unsupported("cluster peers")),
    ("SourceSamenessGroup", Unsupported("sameness groups")),
    ("JWT", Unsupported("JSON web tokens")),
    ("Precedence", Ignored),
    ("DefaultAddr", Ignored),
    ("DefaultPort", Ignored),
    ("CreatedAt", Ignored),
    ("UpdatedAt", Ignored),
];

/// Identifies one intention.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IntentionKey {
    Id(Text),
    Names { source: Text, destination: Text },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IntentionChange {
    /// Creates an intention with an ID. There must be no other one with its names.
    Create {
        id: Text,
        body: Text,
    },
    /// Replaces an intention. One that is identified by its names is created if it does not exist.
    Set {
        key: IntentionKey,
        body: Text,
    },
    Delete(IntentionKey),
}

impl IntentionChange {
    /// Returns the size in bytes.
    pub fn written_len(&self) -> usize {
        match self {
            Self::Create { body, .. } | Self::Set { body, .. } => body.len(),
            Self::Delete(_) => 0,
        }
    }

    /// Returns the destination whose entry changes. `find` returns that of an intention with an ID.
    pub fn destination(&self, find: impl FnOnce(&str) -> Option<Text>) -> Result<Text, RpcError> {
        match self {
            Self::Create { body, .. } => Ok(text(&parse(body)?, "DestinationName")),
            Self::Set { key, .. } | Self::Delete(key) => match key {
                IntentionKey::Names { destination, .. } => Ok(destination.clone()),
                IntentionKey::Id(id) => find(id).ok_or_else(|| not_found(id)),
            },
        }
    }

    /// Returns the changed entry; `None` if no source remains.
    pub fn apply(
        &self,
        destination: &Text,
        current: Option<ServiceIntentions>,
        now: Timestamp,
    ) -> Result<Option<ConfigEntryDefinition>, RpcError> {
        let new = || ServiceIntentions { name: destination.clone(), ..Default::default() };
        let ServiceIntentions { name, sources, meta } = current.unwrap_or_else(new);
        let (key, body) = match self {
            Self::Create { id, body } => (&IntentionKey::Id(id.clone()), Some(body)),
            Self::Set { key, body } => (key, Some(body)),
            Self::Delete(key) => (key, None),
        };
        let (replaced, others): (Vec<_>, Vec<_>) = sources.into_iter().partition(|it| match key {
            IntentionKey::Id(id) => it.id == *id,
            IntentionKey::Names { source, .. } => is_same_name(&it.name, source),
        });
        let mut sources: Vec<Value> = others.iter().map(|source| json!(source)).collect();
        if let Some(body) = body {
            let source = new_source(key, destination, &parse(body)?, replaced.first(), now)?;
            let name = text(&source, "Name");
            if others.iter().any(|other| is_same_name(&other.name, &name)) {
                return Err(RpcError::Failed(format!(
                    "duplicate intention found: there is one from {name} to {destination}; replace it instead"
                )));
            }
            sources.push(source);
        }
        if sources.is_empty() {
            return Ok(None);
        }
        let entry =
            json!({ "Kind": SERVICE_INTENTIONS, "Name": name, "Sources": sources, "Meta": meta });
        ConfigEntryDefinition::from_json(&entry).map(Some).map_err(invalid)
    }
}

/// Returns the name of a service without the prefixes for its namespace and partition.
pub fn service_name(name: &str) -> Result<Text, RpcError> {
    // The name of a service may contain slashes.
    match name.splitn(3, '/').collect::<Vec<_>>()[..] {
        [name] | [NAMESPACE, name] | [NAMESPACE, NAMESPACE, name] if !name.is_empty() => {
            Ok(name.into())
        }
        _ => Err(RpcError::Bad(format!(
            "{name:?} is not the name of a service; namespaces and peers are not supported. \
             Write a name with slashes as default/default/NAME"
        ))),
    }
}

/// Converts an intention to a source of its entry.
fn new_source(
    key: &IntentionKey,
    destination: &str,
    intention: &Value,
    replaced: Option<&IntentionSource>,
    now: Timestamp,
) -> Result<Value, RpcError> {
    let (id, name) = match key {
        IntentionKey::Id(id) => {
            if !is_same_name(&text(intention, "DestinationName"), destination) {
                let reason =
                    "the destination of an intention cannot be changed: create another one";
                return Err(RpcError::Bad(reason.to_owned()));
            }
            (id.clone(), text(intention, "SourceName"))
        }
        IntentionKey::Names { source, .. } => {
            (replaced.map(|it| it.id.clone()).unwrap_or_default(), source.clone())
        }
    };
    let mut source = json!({
        "Name": name,
        "Type": intention["SourceType"],
        "Action": intention["Action"],
        "Permissions": intention["Permissions"],
        "Description": intention["Description"],
    });
    if !id.is_empty() {
        let created = replaced.map(|it| &it.created).filter(|it| !it.is_empty());
        source["LegacyID"] = json!(id);
        source["LegacyMeta"] = intention["Meta"].clone();
        source["LegacyCreateTime"] = created.map_or(json!(now), |created| json!(created));
        source["LegacyUpdateTime"] = json!(now);
    } else if intention.get("Meta").is_some() {
        let reason = "Meta belongs to the entry service-intentions: set it with /v1/config";
        return Err(RpcError::Bad(reason.to_owned()));
    }
    Ok(source)
}

fn parse(body: &str) -> Result<Value, RpcError> {
    let value: Value = serde_json::from_str(body)
        .map_err(|error| RpcError::Bad(format!("Request decode failed: {error}")))?;
    let fields = RecordFields::new(&value, RecordFormat::Converted).map_err(invalid)?;
    fields.normalize(INTENTION).map(Value::Object).map_err(invalid)
}

fn text(record: &Value, field: &str) -> Text {
    record[field].as_str().unwrap_or_default().into()
}

fn invalid(error: FieldError) -> RpcError {
    RpcError::Bad(format!("invalid intention: {error}"))
}

fn not_found(id: &str) -> RpcError {
    RpcError::Failed(format!("Cannot modify non-existent intention: '{id}'"))
}
