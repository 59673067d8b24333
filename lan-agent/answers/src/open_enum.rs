//! An enum in an answer, which servers of later versions may extend.

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{
        DeserializeOwned,
        value::{Error, StrDeserializer},
    },
};

/// Keeps the name of an unknown variant, so that a reader can still show it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, derive_more::Display)]
#[serde(untagged)]
pub enum OpenEnum<T> {
    Known(T),
    Unknown(String),
}

impl<T> Default for OpenEnum<T> {
    fn default() -> Self {
        Self::Unknown(String::new())
    }
}

impl<T: PartialEq> PartialEq<T> for OpenEnum<T> {
    fn eq(&self, other: &T) -> bool {
        matches!(self, Self::Known(known) if known == other)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for OpenEnum<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        let known = T::deserialize(StrDeserializer::<Error>::new(&name));
        Ok(known.map_or(Self::Unknown(name), Self::Known))
    }
}

#[cfg(test)]
mod tests {
    use topology::drain::DrainState;

    use super::*;

    #[test]
    fn known_and_unknown_names_are_read_and_shown() {
        let json = r#"["drained","frozen"]"#;
        let states: [OpenEnum<DrainState>; 2] = serde_json::from_str(json).unwrap();
        assert_eq!(states[0], DrainState::Drained);
        assert_eq!(states[1].to_string(), "frozen");
        assert_eq!(serde_json::to_string(&states).unwrap(), json);
    }
}
