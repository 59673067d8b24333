//! Transactions: all operations are applied or none.
//!
//! The operations run one after the other on a copy of the state, and each one sees the changes of
//! the previous ones. All failures are collected, as in Consul. If there are any, the copy is
//! discarded.

mod keys;
mod locks;
mod records;

use std::sync::Arc;

use api::{
    catalog::{CatalogNode, CatalogService, HealthCheck, Text},
    rpc::TxnOp,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    ChangeSet, ReplicatedState,
    catalog::{Catalog, IndexedRecord},
    kv::{KeyLock, KvEntry, KvKey, KvTable},
};

/// The outcome of a transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnOutcome {
    /// What was read or written, in the order of the operations. Empty if there are failures.
    #[serde(default)]
    pub results: Vec<TxnResult>,
    /// Why nothing was changed. Empty if all operations succeeded.
    #[serde(default)]
    pub failures: Vec<TxnFailure>,
}

/// The result of an operation. The variants are distinguished by their fields: key/value entries
/// existed first, and are encoded without a type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum TxnResult {
    Entry(TxnKvResult),
    Record(TxnCatalogResult),
}

/// A catalog record in the results of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TxnCatalogResult {
    Node(IndexedRecord<CatalogNode>),
    Service(IndexedRecord<CatalogService>),
    /// A check, with the fields that depend on its node and its service.
    Check {
        node: Text,
        /// The tags of the service.
        tags: Vec<Text>,
        check: IndexedRecord<HealthCheck>,
    },
}

/// A key/value entry in the results of a transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnKvResult {
    pub key: KvKey,
    /// `None` for a write, because the client knows the value.
    #[serde(default)]
    pub value: Option<Bytes>,
    /// An arbitrary number that the client has chosen.
    #[serde(default)]
    pub flags: u64,
    #[serde(default)]
    pub create_index: u64,
    /// The index of the last change of value, flags or lock.
    #[serde(default)]
    pub modify_index: u64,
    /// `None` if the key was never locked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock: Option<Arc<KeyLock>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnFailure {
    /// The position of the operation, starting at 0.
    pub op: usize,
    /// The error message, in Consul's words.
    pub what: String,
}

impl TxnOutcome {
    /// Returns the approximate size in memory, in bytes.
    pub fn memory_size(&self) -> usize {
        let found = |found: &TxnResult| 64 + found.text_len();
        let failed = |failure: &TxnFailure| 32 + failure.what.len();
        self.results.iter().map(found).sum::<usize>()
            + self.failures.iter().map(failed).sum::<usize>()
    }
}

impl TxnResult {
    fn text_len(&self) -> usize {
        match self {
            TxnResult::Entry(entry) => entry.key.len() + entry.value.as_ref().map_or(0, Bytes::len),
            TxnResult::Record(TxnCatalogResult::Node(node)) => node.value.text_len(),
            TxnResult::Record(TxnCatalogResult::Service(service)) => service.value.text_len(),
            TxnResult::Record(TxnCatalogResult::Check { node, tags, check }) => {
                let tags = tags.iter().map(|tag| tag.len()).sum::<usize>();
                node.len() + tags + check.value.text_len()
            }
        }
    }
}

impl TxnKvResult {
    /// Returns the result of a read.
    pub fn with_value(key: &str, entry: &KvEntry) -> Self {
        Self { value: Some(entry.value.clone()), ..Self::without_value(key, entry) }
    }

    /// Returns the result of a write or of a check.
    fn without_value(key: &str, entry: &KvEntry) -> Self {
        Self {
            key: key.into(),
            value: None,
            flags: entry.flags,
            create_index: entry.create_index,
            modify_index: entry.modify_index,
            lock: entry.lock.clone(),
        }
    }
}

/// Runs a transaction. The state stays unchanged if an operation fails.
pub(super) fn run(
    state: &mut ReplicatedState,
    index: u64,
    ops: Vec<TxnOp>,
    touched: &mut ChangeSet,
) -> TxnOutcome {
    let mut copy = state.clone();
    let mut changes = ChangeSet::default();
    let mut outcome = TxnOutcome::default();
    for (op_index, op) in ops.into_iter().enumerate() {
        let results = &mut outcome.results;
        let result = match op {
            TxnOp::Kv(op) => keys::apply(&mut copy.kv, index, op, results, &mut changes),
            TxnOp::Lock(op) => locks::apply(&mut copy, index, op, results, &mut changes),
            TxnOp::Catalog(op) => {
                let first_change = changes.catalog_parts.len();
                let result = records::apply(&mut copy.catalog, index, *op, results, &mut changes);
                copy.end_invalid_sessions(index, first_change, &mut changes);
                result
            }
        };
        if let Err(what) = result {
            outcome.failures.push(TxnFailure { op: op_index, what });
        }
    }
    if outcome.failures.is_empty() {
        *state = copy;
        touched.append(changes);
    } else {
        outcome.results.clear();
    }
    outcome
}

/// Runs a transaction that only reads.
pub fn read(kv: &KvTable, catalog: &Catalog, ops: &[TxnOp]) -> TxnOutcome {
    let mut state =
        ReplicatedState { kv: kv.clone(), catalog: catalog.clone(), ..ReplicatedState::default() };
    run(&mut state, 0, ops.to_vec(), &mut ChangeSet::default())
}
