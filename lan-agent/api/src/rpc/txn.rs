//! The operations of a transaction.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::session::{KvLock, LockVerb};
use crate::catalog::{CatalogNode, CatalogService, HealthCheck, Text};

/// One operation of a transaction.
///
/// The variants are distinguished by their fields, on the wire and in the log: KV operations
/// existed first and have no tag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum TxnOp {
    Kv(KvOp),
    Lock(KvLock),
    Catalog(Box<CatalogOp>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvOp {
    pub verb: KvVerb,
    /// The key, or the prefix of a tree.
    pub key: String,
    /// Used only by writes.
    #[serde(default)]
    pub value: Bytes,
    /// Application-defined.
    #[serde(default)]
    pub flags: u64,
    /// Modify index for comparisons.
    #[serde(default)]
    pub index: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogOp {
    #[serde(rename = "do")]
    pub verb: CatalogVerb,
    /// Complete for writes; otherwise only the identifying fields.
    #[serde(rename = "with")]
    pub record: CatalogRecord,
    /// Modify index for comparisons.
    #[serde(rename = "i", default)]
    pub index: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatalogRecord {
    /// Identified by ID or name.
    Node(CatalogNode),
    /// A service on the node with this name.
    Service(Text, CatalogService),
    /// A check on the node with this name.
    Check(Text, HealthCheck),
}

primitives::named_enum! {
    /// The verbs of KV operations, with Consul's names.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum KvVerb {
        Set = "set",
        /// Sets a key if its modify index matches.
        Cas = "cas",
        /// Reads a key; fails if it does not exist.
        Get = "get",
        /// Reads a key; null if it does not exist.
        GetOrEmpty = "get-or-empty",
        GetTree = "get-tree",
        /// Fails if the modify index differs.
        CheckIndex = "check-index",
        /// Fails if the key exists.
        CheckNotExists = "check-not-exists",
        Delete = "delete",
        DeleteTree = "delete-tree",
        /// Deletes a key if its modify index matches.
        DeleteCas = "delete-cas",
    }
}

primitives::named_enum! {
    /// The verbs of catalog operations, with Consul's names.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum CatalogVerb {
        Set = "set",
        /// Sets the record if its modify index matches; 0: only if it does not exist.
        Cas = "cas",
        /// Fails if the record does not exist.
        Get = "get",
        /// Like `Get`, without a result if the record does not exist. Clients cannot request it:
        /// servers use it for restricted tokens.
        GetOrEmpty = "get-or-empty",
        /// Also removes dependent records.
        Delete = "delete",
        /// Like `Delete`, if the modify index matches.
        DeleteCas = "delete-cas",
    }
}

impl CatalogVerb {
    pub fn is_read_only(self) -> bool {
        matches!(self, CatalogVerb::Get | CatalogVerb::GetOrEmpty)
    }
}

impl TxnOp {
    pub fn is_read_only(&self) -> bool {
        match self {
            TxnOp::Kv(op) => op.verb.is_read_only(),
            TxnOp::Lock(lock) => lock.verb == LockVerb::Check,
            TxnOp::Catalog(op) => op.verb.is_read_only(),
        }
    }

    /// Returns the size of the written keys, values and texts in bytes.
    pub fn written_len(&self) -> usize {
        match self {
            TxnOp::Kv(op) => op.key.len() + op.value.len(),
            TxnOp::Lock(lock) => lock.written_len(),
            TxnOp::Catalog(op) => match &op.record {
                CatalogRecord::Node(node) => node.text_len(),
                CatalogRecord::Service(node, service) => node.len() + service.text_len(),
                CatalogRecord::Check(node, check) => node.len() + check.text_len(),
            },
        }
    }
}

impl KvVerb {
    pub fn is_read_only(self) -> bool {
        match self {
            KvVerb::Get
            | KvVerb::GetOrEmpty
            | KvVerb::GetTree
            | KvVerb::CheckIndex
            | KvVerb::CheckNotExists => true,
            KvVerb::Set | KvVerb::Cas | KvVerb::Delete | KvVerb::DeleteTree | KvVerb::DeleteCas => {
                false
            }
        }
    }
}
