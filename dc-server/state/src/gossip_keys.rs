//! The gossip keys of the datacenter, once an operator has changed them. Until then, every agent uses
//! the key in its configuration.
//!
//! Each change has an index, which agents announce when they use the changed keys. So the index since
//! which a key is installed tells which agents have it.

use api::{
    catalog::Text,
    rpc::{acl::Confidential, keyring::IndexedKeys},
};
use serde::{Deserialize, Serialize};

/// Maximum number of remembered former keys. Only the configuration of a server that was not updated
/// during as many changes could bring an old key back.
const FORMER_KEYS_MAX: usize = 256;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipKeys {
    /// Index of the last change; 0 if there was none.
    #[serde(rename = "i", default)]
    index: u64,
    /// The first one encrypts, the others are also accepted.
    #[serde(rename = "k", default)]
    keys: Vec<InstalledKey>,
    /// Index since which the first key encrypts.
    #[serde(rename = "p", default)]
    primary_since: u64,
    /// Keys that encrypted earlier or were removed.
    #[serde(rename = "f", default)]
    former: Confidential<Vec<Text>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstalledKey {
    /// In base64.
    #[serde(rename = "k")]
    pub key: Confidential<Text>,
    /// Index of the change that installed it; 0 if it is from the configuration.
    #[serde(rename = "s")]
    pub since: u64,
}

impl GossipKeys {
    /// Returns the keys before the first change: the one in the configuration.
    pub fn configured(key: Option<Text>) -> Self {
        let key = key.map(|key| InstalledKey { key: Confidential(key), since: 0 });
        Self { keys: Vec::from_iter(key), ..Self::default() }
    }

    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns all keys. The first one encrypts.
    pub fn keys(&self) -> &[InstalledKey] {
        &self.keys
    }

    pub fn primary_since(&self) -> u64 {
        self.primary_since
    }

    /// Returns the keys as agents get them.
    pub fn shared(&self) -> IndexedKeys {
        let keys: Vec<Text> = self.keys.iter().map(|it| it.key.0.clone()).collect();
        IndexedKeys { index: self.index, keys: keys.into() }
    }

    /// Returns whether a key has never encrypted in this datacenter.
    pub fn is_new(&self, key: &str) -> bool {
        let is_primary = self.keys.first().is_some_and(|primary| **primary.key == *key);
        !is_primary && !self.former.iter().any(|former| **former == *key)
    }

    /// Replaces the keys if `index` is that of the last change. Otherwise another change came first,
    /// and nothing happens. The primary key of the first change counts as configured.
    pub fn replace(
        &mut self,
        at: u64,
        index: u64,
        Confidential(keys): Confidential<Vec<Text>>,
    ) -> bool {
        if self.index != index {
            return false;
        }
        if self.index == 0 {
            *self = Self::configured(keys.first().cloned());
        }
        let primary = self.keys.first().map(|primary| primary.key.clone());
        if primary.as_deref() != keys.first() {
            self.primary_since = at;
            self.add_former(primary);
        }
        let removed = self.keys.iter().filter(|it| !keys.contains(&it.key));
        self.add_former(removed.map(|it| it.key.clone()).collect::<Vec<_>>());
        let since = |key: &Text| self.keys.iter().find(|it| *it.key == *key).map(|it| it.since);
        let install =
            |key: Text| InstalledKey { since: since(&key).unwrap_or(at), key: Confidential(key) };
        self.keys = keys.into_iter().map(install).collect();
        self.index = at;
        true
    }

    fn add_former(&mut self, keys: impl IntoIterator<Item = Confidential<Text>>) {
        let Confidential(former) = &mut self.former;
        for Confidential(key) in keys {
            former.retain(|known| *known != key);
            former.push(key);
        }
        former.drain(..former.len().saturating_sub(FORMER_KEYS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(keys: &[&str]) -> Confidential<Vec<Text>> {
        Confidential(keys.iter().map(|key| Text::from(*key)).collect())
    }

    #[test]
    fn concurrent_changes_are_rejected() {
        let mut keys = GossipKeys::default();
        assert!(keys.replace(7, 0, ring(&["a", "b"])));
        assert!(!keys.replace(8, 0, ring(&["a", "c"])));
        assert!(keys.replace(9, 7, ring(&["a", "c"])));
        assert_eq!(keys.shared(), IndexedKeys { index: 9, keys: ring(&["a", "c"]) });
    }

    #[test]
    fn index_tells_since_when_agents_have_a_key() {
        let mut keys = GossipKeys::default();
        let since = |keys: &GossipKeys| {
            let installed: Vec<u64> = keys.keys().iter().map(|it| it.since).collect();
            (keys.primary_since(), installed)
        };
        keys.replace(5, 0, ring(&["a", "b"]));
        assert_eq!(since(&keys), (0, vec![0, 5]), "all agents have the configured key");
        keys.replace(6, 5, ring(&["b", "a"]));
        assert_eq!(since(&keys), (6, vec![5, 0]));
        keys.replace(7, 6, ring(&["b"]));
        assert_eq!(since(&keys), (6, vec![5]));
        keys.replace(8, 7, ring(&["b", "a"]));
        assert_eq!(since(&keys), (6, vec![5, 8]), "a key that returns is installed again");
    }

    #[test]
    fn former_keys_are_remembered() {
        let mut keys = GossipKeys::default();
        keys.replace(5, 0, ring(&["a", "b", "c"]));
        assert_eq!(["a", "b", "x"].map(|key| keys.is_new(key)), [false, true, true]);
        keys.replace(6, 5, ring(&["b", "a"]));
        keys.replace(7, 6, ring(&["b"]));
        assert_eq!(["a", "b", "c", "x"].map(|key| keys.is_new(key)), [false, false, false, true]);
        for index in 7..7 + FORMER_KEYS_MAX as u64 {
            keys.replace(index + 1, index, ring(&[&format!("k{index}")]));
        }
        assert_eq!(keys.former.len(), FORMER_KEYS_MAX);
    }
}
