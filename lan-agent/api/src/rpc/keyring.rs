//! Requests about the gossip keys of a datacenter.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{acl::Confidential, rebuild::ClusterFingerprint};
use crate::catalog::Text;

/// Keys are in base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyringRequest {
    /// Lists the keys, and how many nodes have each of them.
    List,
    /// Adds a key that is only accepted at first.
    Install(Confidential<Text>),
    /// Encrypts with an installed key from now on.
    Use(Confidential<Text>),
    /// Removes a key that is no longer used.
    Remove(Confidential<Text>),
    /// Like `Use`, but goes ahead without the agents that are not ready in time.
    ForceUse(Confidential<Text>),
    /// Like `Remove`, but goes ahead without the agents that are not ready in time.
    ForceRemove(Confidential<Text>),
}

impl KeyringRequest {
    pub fn is_read_only(&self) -> bool {
        matches!(self, KeyringRequest::List)
    }

    pub fn is_forced(&self) -> bool {
        matches!(self, KeyringRequest::ForceUse(_) | KeyringRequest::ForceRemove(_))
    }

    pub fn into_forced(self) -> Self {
        match self {
            KeyringRequest::Use(key) => KeyringRequest::ForceUse(key),
            KeyringRequest::Remove(key) => KeyringRequest::ForceRemove(key),
            other => other,
        }
    }
}

/// Gossip keys of a datacenter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexedKeys {
    /// Index of the last change; 0 if there was none.
    #[serde(rename = "i")]
    pub index: u64,
    /// The keys in base64. The first one encrypts.
    #[serde(rename = "k")]
    pub keys: Confidential<Vec<Text>>,
}

/// The gossip keys that an agent uses when it asks the servers for the valid ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyOffer {
    pub keys: IndexedKeys,
    /// `None` from servers, and from agents that have not met a cluster yet.
    pub first_cluster: Option<ClusterFingerprint>,
}

/// The keys of a gossip pool, in Consul's format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PoolKeys {
    /// Always false: the servers of all datacenters authenticate with certificates only.
    #[serde(rename = "WAN")]
    pub wan: bool,
    pub datacenter: String,
    pub segment: String,
    /// Number of nodes that have each key.
    pub keys: BTreeMap<String, usize>,
    /// Number of nodes that encrypt with each key.
    pub primary_keys: BTreeMap<String, usize>,
    pub num_nodes: usize,
}
