//! The encoding of a definition as three fields of a command, with
//! `#[serde(flatten, with = "definition_fields")]`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{RecordDefinition, RecordText};

pub fn serialize<D: RecordDefinition, S: Serializer>(
    definition: &D,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let kind = definition.kind().clone();
    let name = definition.name().clone();
    RecordText { kind, name, body: definition.body().clone() }.serialize(serializer)
}

pub fn deserialize<'de, D: RecordDefinition, S: Deserializer<'de>>(
    deserializer: S,
) -> Result<D, S::Error> {
    let RecordText { kind, name, body } = Deserialize::deserialize(deserializer)?;
    Ok(D::from_stored(kind, name, body))
}
