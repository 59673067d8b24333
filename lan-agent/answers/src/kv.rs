//! `/v1/kv` and `/v1/session`: keys, and the sessions that lock them.

use api::{catalog::Text, rpc::session::SessionBehavior};
use serde::{Deserialize, Serialize};

use crate::null_as_default;

/// An entry of `/v1/kv`. Servers write it directly into a buffer, as they do the types in [`crate::catalog`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KvEntry {
    pub key: String,
    pub flags: u64,
    /// In base64; `None` if the value is empty.
    pub value: Option<String>,
    /// How often the key has been locked.
    pub lock_index: u64,
    /// The session that has locked the key.
    pub session: Option<String>,
    pub create_index: u64,
    pub modify_index: u64,
    /// The fencing number while the key is locked. Agents of Consul do not send it.
    pub lock_fence: Option<u64>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Session {
    #[serde(rename = "ID")]
    pub id: Text,
    pub name: Text,
    pub node: Text,
    #[serde(rename = "LockDelay")]
    pub lock_delay_ns: u64,
    pub behavior: SessionBehavior,
    /// As the client wrote it; empty if the session does not expire.
    #[serde(rename = "TTL")]
    pub ttl: Text,
    #[serde(deserialize_with = "null_as_default")]
    pub node_checks: Vec<Text>,
    /// `None` instead of an empty list, as in Consul.
    pub service_checks: Option<Vec<ServiceCheck>>,
    pub create_index: u64,
    pub modify_index: u64,
    /// The keys that the session has locked, as far as the token may read them. Consul lacks this field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub locked_keys: Vec<Text>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceCheck {
    #[serde(rename = "ID")]
    pub id: Text,
    /// Always empty.
    pub namespace: String,
}

impl KvEntry {
    pub fn base64(&self) -> &str {
        self.value.as_deref().unwrap_or_default()
    }

    pub fn is_locked(&self) -> bool {
        self.session.as_ref().is_some_and(|session| !session.is_empty())
    }

    pub fn is_locked_by(&self, session: &str) -> bool {
        self.session.as_deref() == Some(session)
    }
}

impl Session {
    /// Returns the name, or the ID of a session without one.
    pub fn title(&self) -> &str {
        if self.name.is_empty() { &self.id } else { &self.name }
    }
}
