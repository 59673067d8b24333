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

impl<T: Copy> OpenEnum<T> {
    /// Returns `None` for a variant that this version does not know.
    pub fn known(&self) -> Option<T> {
        match self {
            Self::Known(known) => Some(*known),
            Self::Unknown(_) => None,
        }
    }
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

impl<T: DeserializeOwned> From<&str> for OpenEnum<T> {
    fn from(name: &str) -> Self {
        let known = T::deserialize(StrDeserializer::<Error>::new(name));
        known.map_or_else(|_| Self::Unknown(name.to_owned()), Self::Known)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for OpenEnum<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        Ok(Self::from(name.as_str()))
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
