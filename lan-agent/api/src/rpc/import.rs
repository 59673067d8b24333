//! Requests of `causeway import`: who has written which records, and the locks of Consul.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::session::SessionDefinition;
use crate::catalog::Text;

/// Kinds of records that have no kind of their own, unlike configuration entries and ACLs.
pub const KEY: &str = "key";
pub const NODE: &str = "node";
pub const QUERY: &str = "query";

/// Who requests a write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Author {
    #[default]
    User,
    /// Refused if it would change a record that users have written.
    Import,
    /// Takes such records over.
    OverwritingImport,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImportRequest {
    /// Returns [`Authorship`] as JSON.
    Authorship,
    /// Begins an import, or continues it. Returns `false` if earlier ones had other servers as their
    /// source, unless it is forced.
    From {
        source: Vec<Text>,
        force: bool,
    },
    Locks(Arc<ImportedLocks>),
}

/// The records that users of a datacenter have created, changed or deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Authorship {
    /// Kinds and names; all but keys in lower case. `None` if there are too many: then any record may be
    /// one of them.
    pub written_by_users: Option<Vec<(Text, Text)>>,
    /// Those of them that had been copied from Consul before.
    #[serde(default)]
    pub changed_copies: Vec<(Text, Text)>,
}

/// The sessions of Consul, and what they hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImportedLocks {
    pub sessions: Vec<ImportedSession>,
    /// Keys that an unknown session may have lost, with its lock delay in milliseconds.
    pub delays: Vec<(Text, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImportedSession {
    #[serde(rename = "ID")]
    pub id: Text,
    pub definition: SessionDefinition,
    pub keys: Vec<Text>,
}

impl Author {
    pub fn is_user(&self) -> bool {
        *self == Self::User
    }
}

impl ImportRequest {
    /// Returns the approximate size in bytes.
    pub fn written_len(&self) -> usize {
        let sum = |texts: &[Text]| texts.iter().map(|text| text.len()).sum::<usize>();
        match self {
            Self::Authorship => 0,
            Self::From { source, .. } => sum(source),
            Self::Locks(locks) => {
                let session = |it: &ImportedSession| {
                    it.id.len() + it.definition.written_len() + sum(&it.keys)
                };
                let delays = locks.delays.iter().map(|(key, _)| key.len());
                locks.sessions.iter().map(session).chain(delays).sum()
            }
        }
    }
}
